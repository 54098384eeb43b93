//! The client's side of the SASL exchange and of `open`, on a connection that this broker has
//! dialed.

use super::plain::Plain;
use super::remote::Remote;
use super::tunnel::{self, Tunnel};
use packhorse_amqp10::codec::{Open, SaslCode, Symbols};
use packhorse_amqp10::engine::{Connection, Event};
use packhorse_engine::command::Stall;
use packhorse_engine::mail::DialPlan;
use packhorse_engine::options::BridgeProtocol;
use packhorse_session::links::Broker;
use packhorse_session::session::{DialReply, DialStep, Peer};

pub(super) struct Dialing {
    pub(super) token: u64,
    pub(super) plan: DialPlan,
}

impl Dialing {
    fn protocol(&self) -> BridgeProtocol {
        if let DialPlan::Bridge(bridge) = &self.plan {
            bridge.protocol
        } else {
            BridgeProtocol::Lanes
        }
    }

    fn open<'a>(&'a self, container_id: &'a str) -> Open<'a> {
        let hostname = match &self.plan {
            DialPlan::Bridge(bridge) => bridge.hostname.as_ref().unwrap_or(&bridge.peer.host),
            DialPlan::Node(address, _) => &address.host,
        };
        let wants_lanes = self.protocol() != BridgeProtocol::Amqp;
        let desired_capabilities = if wants_lanes {
            Symbols::one(tunnel::CAPABILITY)
        } else {
            Symbols::default()
        };
        Open {
            container_id,
            hostname: Some(hostname),
            desired_capabilities,
            ..Open::default()
        }
    }
}

impl Remote {
    pub(super) fn on_dial_event(
        &mut self,
        broker: &mut Broker<'_>,
        engine: &mut Connection,
        peer: &mut Peer,
        event: &Event<'_>,
    ) -> Result<(), Stall> {
        let Some(dialing) = &self.dialing else {
            return Ok(());
        };

        let step = match event {
            Event::SaslMechanisms(frame) => DialStep::Mechanisms(
                &dialing.plan,
                frame.decode().sasl_server_mechanisms.iter().collect(),
            ),
            Event::SaslChallenge(challenge) => DialStep::Challenge(challenge),
            Event::SaslOutcome {
                code: SaslCode::Ok,
                additional_data,
            } => DialStep::Accepted(*additional_data),
            Event::SaslOutcome {
                code: SaslCode::Auth,
                ..
            } => DialStep::Refused,
            Event::SaslOutcome { .. } => DialStep::Unavailable,
            Event::Opened(frame) => {
                return self.on_open_reply(broker, engine, peer, &frame.decode());
            }
            _ => return Ok(()),
        };

        match self.login.log_in_at_peer(broker, step)? {
            DialReply::Begin(mechanism, response) => {
                _ = engine.sasl_init(mechanism, Some(&response), None)
            }
            DialReply::Response(response) => _ = engine.sasl_response(&response),
            DialReply::Open(id) => engine
                .open(&dialing.open(&id), broker.env().mono_ms)
                .map_err(tunnel::misused)?,
        }
        Ok(())
    }

    /// Chooses between lanes and a plain bridge, by the plan and by what the peer's `open` offers.
    fn on_open_reply(
        &mut self,
        broker: &mut Broker<'_>,
        engine: &mut Connection,
        peer: &mut Peer,
        open: &Open<'_>,
    ) -> Result<(), Stall> {
        let Some(dialing) = &self.dialing else {
            return Ok(());
        };
        let property = |key| open.properties.and_then(|properties| properties.get(key));
        let broker_id =
            property(packhorse_amqp10::transaction::BROKER_PROPERTY).map(|id| id.as_bytes());
        if property("amqp:connection-establishment-failed").is_some() {
            // The `close` with the reason follows.
            return Ok(());
        }

        let offers_lanes = open.offered_capabilities.contains(tunnel::CAPABILITY);
        match (dialing.protocol(), offers_lanes, &dialing.plan) {
            (BridgeProtocol::Auto | BridgeProtocol::Lanes, true, _) => {
                self.tunnel = Some(Tunnel::dial(engine, broker.env().mono_ms)?)
            }
            _ if broker_id.is_some_and(|id| id.ends_with(&broker.env().id.0)) => {
                return Err(Stall::same_broker(true));
            }
            (BridgeProtocol::Auto | BridgeProtocol::Amqp, _, DialPlan::Bridge(bridge)) => {
                let product = property("product").and_then(|text| text.as_text());
                let version = property("version").and_then(|text| text.as_text());
                self.plain = Some(Plain::new(
                    bridge,
                    product.unwrap_or_default(),
                    version.unwrap_or_default(),
                ));
            }
            _ => {
                return Err(Stall::new(
                    "protocol-error",
                    "the peer does not support the lane protocol; set the protocol to auto or amqp",
                ));
            }
        }

        peer.client_id = open.container_id.into();
        self.report_opened(broker, peer);
        Ok(())
    }
}
