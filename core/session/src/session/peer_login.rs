//! Logins between brokers: a bridge's SASL client, and both sides of the login between cluster
//! nodes.

use super::login::refusal;
use super::node_login::Protection;
use super::{LoginStep, NodeLogin};
use crate::links::Broker;
use packhorse_engine::command::Stall;
use packhorse_engine::error::Error;
use packhorse_engine::io::Endpoint;
use packhorse_engine::mail::{DialPlan, Principal};
use packhorse_engine::options::{Bridge, BridgeProtocol};
use packhorse_model::BrokerId;
use packhorse_sasl::{Credentials, Negotiator};

/// The most SCRAM iterations that a peer may ask for. They run on the shard's thread.
const MAX_ITERATIONS: u32 = 100_000;

/// What a broker that this one has dialed says during the login.
pub enum DialStep<'a> {
    /// The peer has offered these SASL mechanisms.
    Mechanisms(&'a DialPlan, Vec<&'a str>),
    /// The peer has sent a SASL challenge.
    Challenge(&'a [u8]),
    /// The login has succeeded, with the mechanism's final data.
    Accepted(Option<&'a [u8]>),
    /// The peer has refused the login.
    Refused,
    /// The peer cannot check logins now.
    Unavailable,
}

/// What to send to a dialed broker next.
pub enum DialReply {
    /// A mechanism and its initial response.
    Begin(&'static str, Vec<u8>),
    /// Answers a SASL challenge.
    Response(Vec<u8>),
    /// The login is complete, and the connection is to be opened under this client id.
    Open(String),
}

/// The login of one connection between brokers.
#[derive(Default)]
pub struct PeerLogin {
    node: Option<NodeLogin>,
    bridge: Option<Negotiator>,
    /// Set on a connection that this broker has dialed.
    protection: Protection,
    /// The node that has proved that it knows the cluster's secret.
    pub member: Option<BrokerId>,
}

impl PeerLogin {
    /// Returns the login for a connection that this broker has dialed.
    pub fn dialed(endpoint: &Endpoint) -> PeerLogin {
        let protection = Protection {
            is_loopback: endpoint.loopback,
            has_tls_listener: false,
            binding: endpoint.binding.clone(),
        };
        PeerLogin {
            protection,
            ..PeerLogin::default()
        }
    }

    /// Takes one step of the login at a broker that this one has dialed.
    pub fn log_in_at_peer(
        &mut self,
        broker: &mut Broker<'_>,
        step: DialStep<'_>,
    ) -> Result<DialReply, Stall> {
        // `node` is set during a login at a cluster node, and `None` during a bridge's.
        match (step, &mut self.node) {
            (DialStep::Mechanisms(DialPlan::Bridge(bridge), offered), _) => {
                let started = Negotiator::start(
                    &credentials(bridge),
                    offered.iter().copied(),
                    broker.nonce(),
                );
                let (negotiator, response) = started.map_err(login_refused)?;
                let mechanism = negotiator.mechanism().name();
                self.bridge = Some(negotiator);
                Ok(DialReply::Begin(mechanism, response))
            }
            (DialStep::Mechanisms(DialPlan::Node(..), offered), node) => {
                let dials = true;
                let login = match NodeLogin::new(broker, dials, self.protection.clone()) {
                    Some(login) if offered.contains(&NodeLogin::MECHANISM) => login,
                    _ => {
                        let text = "the peer is in no cluster; start it with --cluster";
                        return Err(Stall::new("wrong-cluster", text));
                    }
                };

                let introduction = login.introduction();
                *node = Some(login);
                Ok(DialReply::Begin(NodeLogin::MECHANISM, introduction))
            }
            (DialStep::Challenge(challenge), Some(login)) => {
                login.on_introduction(challenge);
                Ok(DialReply::Response(login.proof()?.into()))
            }
            (DialStep::Challenge(challenge), None) => self
                .negotiator()?
                .respond(challenge)
                .map(DialReply::Response)
                .map_err(login_refused),
            (DialStep::Accepted(data), node) => {
                match node.take() {
                    Some(login) => self.member = Some(login.verify(data.unwrap_or_default())?),
                    None => self.negotiator()?.finish(data).map_err(login_refused)?,
                }

                Ok(DialReply::Open(unique_client_id(broker)))
            }
            (DialStep::Refused, Some(_)) => Err(NodeLogin::wrong_secret()),
            (DialStep::Refused, None) => Err(login_refused(
                "the peer refused the login; check the user and password",
            )),
            (DialStep::Unavailable, _) => Err(login_refused("the peer cannot check logins now")),
        }
    }

    fn negotiator(&mut self) -> Result<&mut Negotiator, Stall> {
        self.bridge
            .as_mut()
            .ok_or_else(|| login_refused("the peer offered no mechanism"))
    }

    /// Takes the introduction of a node that has dialed this one, and returns the challenge.
    pub(super) fn challenge_node(
        &mut self,
        broker: &mut Broker<'_>,
        introduction: &[u8],
        protection: Protection,
    ) -> Result<LoginStep, Error> {
        let dials = false;
        let mut login = NodeLogin::new(broker, dials, protection)
            .ok_or_else(|| refusal("this broker is in no cluster"))?;
        // Send the challenge even to a node that will be refused, such as one of another cluster.
        // It needs this node's introduction to tell its operator what is wrong.
        login.on_introduction(introduction);

        let challenge = login.introduction();
        self.node = Some(login);
        Ok(LoginStep::Challenge(challenge))
    }

    /// Checks a node's response to the challenge.
    pub(super) fn check_node(&mut self, proof: &[u8]) -> Result<LoginStep, Error> {
        let login = self
            .node
            .take()
            .ok_or_else(|| refusal("a response without a challenge"))?;
        self.member = Some(login.verify(proof).map_err(|why| refusal(why.text))?);

        let own_proof = login.proof().map_err(|why| refusal(why.text))?;
        Ok(LoginStep::Accepted(
            Principal::System,
            Some(own_proof.into()),
        ))
    }
}

/// Returns a new client id for a connection to another broker. Some brokers refuse a second
/// connection with the same id, even while the first is half-open.
fn unique_client_id(broker: &mut Broker<'_>) -> String {
    let unique = u128::from_be_bytes(broker.nonce()) as u32;
    let node = &broker.env().config.broker_name;
    format!(
        "{}-bridge-{unique:08x}",
        &node[..node.floor_char_boundary(100)]
    )
}

fn login_refused(why: impl std::fmt::Display) -> Stall {
    Stall::new("login-refused", format!("authentication failed: {why}"))
}

/// Returns a bridge's SASL credentials. Many brokers offer only PLAIN, so that is allowed even
/// without TLS, unless the bridge's protocol requires a Packhorse peer.
fn credentials(bridge: &Bridge) -> Credentials {
    let password = bridge
        .password
        .as_ref()
        .map_or("", |password| password.expose());
    Credentials {
        password: bridge.user.clone().map(|user| (user, password.into())),
        certificate: bridge
            .tls
            .as_ref()
            .is_some_and(|tls| tls.cert_file.is_some()),
        allow_plain: bridge.tls.is_some() || bridge.protocol != BridgeProtocol::Lanes,
        max_iterations: MAX_ITERATIONS,
        ..Credentials::default()
    }
}
