//! The login between nodes of a cluster: each proves that it knows the secret, which is never sent.
//!
//! Both sides introduce themselves with a fresh nonce. A proof is an HMAC over both introductions
//! and the prover's role, so it is valid on no other connection and in no other direction. A node
//! refuses a peer that claims the node's own broker id.

use crate::links::Broker;
use packhorse_engine::command::Stall;
use packhorse_engine::options::Secret;
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, QueueName};
use packhorse_sasl::scram::{Key, hmac, keys_equal};

wire_struct! {
    struct Introduction {
        cluster: QueueName,
        broker: BrokerId,
        incarnation: u64,
        nonce: [u8; 16],
    }
}

/// One side of a login between nodes. The side that dials proves itself first.
#[derive(Debug)]
pub struct NodeLogin {
    secret: Secret,
    dials: bool,
    own: Introduction,
    peer: Option<Introduction>,
}

impl NodeLogin {
    /// The name of the SASL mechanism.
    pub const MECHANISM: &str = "PACKHORSE-CLUSTER";

    /// Begins a login, as the side that `dials` or as the other. Returns `None` unless this broker
    /// is in a cluster.
    pub(super) fn new(broker: &mut Broker<'_>, dials: bool) -> Option<NodeLogin> {
        let nonce = broker.nonce();
        let env = broker.env();
        let cluster = env.network.cluster.as_ref()?;
        let own = Introduction {
            cluster: QueueName::new(&cluster.name).ok()?,
            broker: env.id,
            incarnation: env.incarnation,
            nonce,
        };

        Some(NodeLogin {
            secret: cluster.secret.clone(),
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
            Some(peer) => Ok(peer),
        }
    }

    fn sign(&self, prover_dials: bool, prover: &Introduction, verifier: &Introduction) -> Key {
        let message = [
            (NodeLogin::MECHANISM, prover_dials).encode(),
            prover.encode(),
            verifier.encode(),
        ]
        .concat();
        hmac(self.secret.expose().as_bytes(), &message)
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
        };
        NodeLogin {
            secret: Secret::new(secret),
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
    fn a_node_proves_nothing_to_itself() {
        let (dialer, acceptor) = introduce(side(1, 1, "s", true), side(1, 2, "s", false));
        assert_eq!(dialer.proof(), Err(Stall::same_broker(true)));
        assert_eq!(acceptor.verify(&[0; 32]), Err(Stall::same_broker(true)));
    }
}
