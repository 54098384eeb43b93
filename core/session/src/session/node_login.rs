//! The login between nodes of a cluster: each proves that it knows the secret, which is never sent.
//!
//! Both sides introduce themselves with a fresh nonce. A proof is an HMAC over both introductions,
//! the prover's role and the binding of the TLS session, so it is valid on no other connection and in
//! no other direction. A node refuses a peer that claims the node's own broker id.

use crate::links::Broker;
use packhorse_engine::command::Stall;
use packhorse_engine::options::Secret;
use packhorse_lane::wire::{MIN_NODE_VERSION, Trailing, VERSION, Wire};
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, QueueName};
use packhorse_sasl::scram::{Key, hmac, keys_equal};

wire_struct! {
    struct Introduction {
        cluster: QueueName,
        broker: BrokerId,
        incarnation: u64,
        nonce: [u8; 16],
        /// The version of the lane protocol. Nodes of 0.3.0 and earlier omit it.
        version: Trailing<u16>,
        /// The sender requires encryption on this connection, which has none.
        lacks_tls: Trailing<bool>,
    }
}

impl Introduction {
    fn is_outdated(&self) -> bool {
        self.version.0 < MIN_NODE_VERSION
    }
}

/// What protects a connection between nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Protection {
    pub(super) is_loopback: bool,
    /// The connection has come in through a TLS listener.
    pub(super) has_tls_listener: bool,
    pub(super) binding: Option<Box<[u8; 32]>>,
}

/// One side of a login between nodes. The side that dials proves itself first.
#[derive(Debug)]
pub struct NodeLogin {
    secret: Secret,
    key: Secret,
    binding: Option<Box<[u8; 32]>>,
    dials: bool,
    own: Introduction,
    peer: Option<Introduction>,
}

impl NodeLogin {
    /// The name of the SASL mechanism.
    pub const MECHANISM: &str = "PACKHORSE-CLUSTER";

    /// Begins a login, as the side that `dials` or as the other. Returns `None` unless this broker
    /// is in a cluster.
    pub(super) fn new(
        broker: &mut Broker<'_>,
        dials: bool,
        protection: Protection,
    ) -> Option<NodeLogin> {
        let nonce = broker.nonce();
        let env = broker.env();
        let cluster = env.network.cluster.as_ref()?;

        let has_certificate = if dials {
            cluster.tls.is_some()
        } else {
            protection.has_tls_listener
        };
        let is_encrypted = has_certificate || protection.binding.is_some();
        let lacks_tls = !is_encrypted && cluster.encryption.is_required(protection.is_loopback);
        let own = Introduction {
            cluster: QueueName::new(&cluster.name).ok()?,
            broker: env.id,
            incarnation: env.incarnation,
            nonce,
            version: Trailing(VERSION),
            lacks_tls: Trailing(lacks_tls),
        };

        Some(NodeLogin {
            secret: cluster.secret.clone(),
            key: cluster.key.as_ref().unwrap_or(&cluster.secret).clone(),
            binding: protection.binding,
            dials,
            own,
            peer: None,
        })
    }

    pub(super) fn introduction(&self) -> Vec<u8> {
        self.own.encode()
    }

    /// Takes in the peer's introduction. Only the first valid one counts.
    pub(super) fn on_introduction(&mut self, introduction: &[u8]) {
        if self.peer.is_none() {
            self.peer = Introduction::decode(introduction).ok();
        }
    }

    pub(super) fn proof(&self) -> Result<Key, Stall> {
        Ok(self.sign(self.dials, &self.own, self.peer()?))
    }

    /// Checks the peer's proof, and returns its broker id.
    pub(super) fn verify(&self, proof: &[u8]) -> Result<BrokerId, Stall> {
        let peer = self.peer()?;
        let is_valid = Key::try_from(proof)
            .is_ok_and(|proof| keys_equal(&proof, &self.sign(!self.dials, peer, &self.own)));
        if !is_valid {
            return Err(NodeLogin::wrong_secret());
        }
        Ok(peer.broker)
    }

    pub(super) fn wrong_secret() -> Stall {
        Stall::new(
            "wrong-secret",
            "wrong cluster secret: cluster.secret must be the same on every node",
        )
    }

    /// Returns the peer's introduction, if it is that of another broker in the same cluster.
    fn peer(&self) -> Result<&Introduction, Stall> {
        match &self.peer {
            None => Err(Stall::new(
                "protocol-error",
                "the peer's cluster login is malformed",
            )),
            Some(peer) if peer.broker == self.own.broker => {
                Err(Stall::same_broker(peer.incarnation == self.own.incarnation))
            }
            Some(peer) if peer.cluster != self.own.cluster => {
                let text = format!(
                    "the peer is in cluster \"{}\", and this node in \"{}\"",
                    peer.cluster, self.own.cluster
                );
                Err(Stall::new("wrong-cluster", text))
            }
            Some(peer) if peer.is_outdated() && self.dials => {
                let text = format!(
                    "the peer runs version 0.3.0 or earlier, which cannot share a cluster with this version; {}",
                    Stall::UPGRADE_STEP
                );
                Err(Stall::new("node-outdated", text))
            }
            // Such a caller is refused at its `Hello`, because a failed login cannot tell it why.
            Some(peer) if peer.is_outdated() => Ok(peer),
            Some(peer) if peer.lacks_tls.0 || self.own.lacks_tls.0 => Err(Stall::new(
                "login-refused",
                "the connection between the nodes must be encrypted; if it passes through a proxy on \
                 loopback, set cluster.always_tls on every node",
            )),
            Some(peer) => Ok(peer),
        }
    }

    fn sign(&self, prover_dials: bool, prover: &Introduction, verifier: &Introduction) -> Key {
        let role = (NodeLogin::MECHANISM, prover_dials).encode();

        if prover.is_outdated() || verifier.is_outdated() {
            let [prover, verifier] = [prover, verifier].map(|introduction| Introduction {
                version: Trailing::default(),
                lacks_tls: Trailing::default(),
                ..introduction.clone()
            });
            let message = [role, prover.encode(), verifier.encode()].concat();
            return hmac(self.secret.expose().as_bytes(), &message);
        }

        let mut message = [role, prover.encode(), verifier.encode()].concat();
        if let Some(binding) = &self.binding {
            message.extend_from_slice(binding.as_slice());
        }
        hmac(self.key.expose().as_bytes(), &message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn side(broker: u8, nonce: u8, secret: &str, dials: bool) -> NodeLogin {
        let cluster = QueueName::new("c").unwrap();
        let broker = BrokerId([broker; 16]);
        let own = Introduction {
            cluster,
            broker,
            incarnation: 1,
            nonce: [nonce; 16],
            version: Trailing(VERSION),
            lacks_tls: Trailing(false),
        };
        NodeLogin {
            secret: Secret::new(secret),
            key: Secret::new(format!("key of {secret}")),
            binding: None,
            dials,
            own,
            peer: None,
        }
    }

    fn introduce(mut dialer: NodeLogin, mut acceptor: NodeLogin) -> (NodeLogin, NodeLogin) {
        acceptor.on_introduction(&dialer.introduction());
        dialer.on_introduction(&acceptor.introduction());
        (dialer, acceptor)
    }

    #[test]
    fn a_proof_is_valid_for_one_secret_connection_and_direction() {
        let (dialer, acceptor) = introduce(side(1, 1, "s", true), side(2, 2, "s", false));
        let proof = dialer.proof().unwrap();
        assert_eq!(acceptor.verify(&proof), Ok(BrokerId([1; 16])));
        assert_eq!(
            dialer.verify(&acceptor.proof().unwrap()),
            Ok(BrokerId([2; 16]))
        );
        assert_eq!(
            dialer.verify(&proof),
            Err(NodeLogin::wrong_secret()),
            "reflected"
        );
        for (what, other) in [
            ("replayed", side(2, 3, "s", false)),
            ("secret", side(2, 2, "t", false)),
            ("role", side(2, 2, "s", true)),
        ] {
            assert_eq!(
                introduce(side(1, 1, "s", true), other).1.verify(&proof),
                Err(NodeLogin::wrong_secret()),
                "{what}"
            );
        }
    }

    #[test]
    fn a_proof_is_valid_for_one_tls_session() {
        for (binding, is_valid) in [(Some([1; 32]), true), (Some([2; 32]), false), (None, false)] {
            let (mut dialer, mut acceptor) =
                introduce(side(1, 1, "s", true), side(2, 2, "s", false));
            dialer.binding = Some(Box::new([1; 32]));
            acceptor.binding = binding.map(Box::new);
            assert_eq!(acceptor.verify(&dialer.proof().unwrap()).is_ok(), is_valid);
        }
    }

    #[test]
    fn nothing_is_proved_if_either_end_misses_encryption() {
        for lacks_tls in [[true, false], [false, true]] {
            let mut dialer = side(1, 1, "s", true);
            let mut acceptor = side(2, 2, "s", false);
            [dialer.own.lacks_tls, acceptor.own.lacks_tls] = lacks_tls.map(Trailing);

            let (dialer, acceptor) = introduce(dialer, acceptor);
            assert_eq!(dialer.proof().unwrap_err().code, "login-refused");
            assert_eq!(acceptor.verify(&[0; 32]).unwrap_err().code, "login-refused");
        }
    }

    #[test]
    fn a_dialer_proves_nothing_to_an_outdated_node() {
        let mut outdated = side(2, 2, "s", false);
        outdated.own.version = Trailing::default();

        let stall = introduce(side(1, 1, "s", true), outdated)
            .0
            .proof()
            .unwrap_err();
        assert_eq!(stall.code, "node-outdated");
        assert!(stall.text.ends_with(Stall::UPGRADE_STEP));
    }

    #[test]
    fn a_node_proves_nothing_to_itself() {
        let (dialer, acceptor) = introduce(side(1, 1, "s", true), side(1, 2, "s", false));
        assert_eq!(dialer.proof(), Err(Stall::same_broker(true)));
        assert_eq!(acceptor.verify(&[0; 32]), Err(Stall::same_broker(true)));
    }
}
