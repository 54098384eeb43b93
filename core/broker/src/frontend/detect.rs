//! Chooses the protocol of a socket, and constructs its front end.
//!
//! A socket begins with the front end of its listener, which times the handshake and may speak
//! first. Core and AMQP 0-9-1 have no listeners of their own. Their front ends replace that one
//! when the client's first bytes arrive.

use super::AnyFrontend;
use packhorse_engine::greeting::Greeting;
use packhorse_engine::io::{Endpoint, Protocol, Security};
use packhorse_engine::mail::{DialPlan, LinkRef};
use packhorse_frontends::{amqp10, amqp091, artemis, openwire, stomp};
use packhorse_session::frontend::Frontend;
use packhorse_session::links::Broker;
use packhorse_session::session::{Output, Session};

/// A protocol that is served on the listeners of other protocols.
#[derive(Clone, Copy, Debug)]
enum Detected {
    Core,
    Amqp091,
}

impl AnyFrontend {
    /// Creates the front end for a socket that a listener has accepted. `origin` is the template
    /// for the addresses of its links, which fill in `link` and `generation`. `secret` must never
    /// be revealed to a peer.
    pub(crate) fn accept(
        broker: &Broker<'_>,
        origin: LinkRef,
        endpoint: Endpoint,
        security: Security,
        secret: u64,
    ) -> AnyFrontend {
        let config = broker.config();
        let new_session =
            |options| Session::new(broker, origin, &endpoint, &security, secret, options);

        match security.protocol {
            Protocol::Amqp10 => {
                let session = new_session(amqp10::Connection::session_options(config));
                let connection =
                    amqp10::Connection::accepted(broker, session, endpoint, &security, secret);
                AnyFrontend::Amqp10(Box::new(connection))
            }
            Protocol::OpenWire => {
                let session = new_session(openwire::Connection::session_options(config));
                let is_websocket = false;
                let output = Output::with_limit(config.max_output_bytes, is_websocket);
                let connection = openwire::Connection::new(
                    broker,
                    session,
                    output,
                    &endpoint,
                    security.encrypted,
                );
                AnyFrontend::OpenWire(Box::new(connection))
            }
            Protocol::Stomp => {
                let session = new_session(stomp::Connection::session_options(config));
                let output = Output::with_limit(config.max_output_bytes, security.websocket);
                let connection =
                    stomp::Connection::new(broker, session, output, security.websocket);
                AnyFrontend::Stomp(Box::new(connection))
            }
        }
    }

    /// As [`AnyFrontend::accept`], for a socket that this broker has dialed.
    pub(crate) fn dialed(
        broker: &Broker<'_>,
        origin: LinkRef,
        endpoint: Endpoint,
        token: u64,
        plan: DialPlan,
        secret: u64,
    ) -> AnyFrontend {
        let options = amqp10::Connection::session_options(broker.config());
        let security = Security::default();
        let session = Session::new(broker, origin, &endpoint, &security, secret, options);
        let connection = amqp10::Connection::dialed(broker, session, endpoint, token, plan, secret);
        AnyFrontend::Amqp10(Box::new(connection))
    }

    /// Returns whether the first bytes should be an AMQP header, of either version.
    pub(crate) fn expects_amqp(&self) -> bool {
        matches!(self, AnyFrontend::Amqp10(_))
    }

    /// Inspects a client's first bytes before the front end gets them. If they begin another
    /// protocol that this listener serves, replaces the front end. Otherwise tells the front end
    /// which protocol they look like, so that a refusal can name it.
    #[cold]
    pub(crate) fn check_greeting(&mut self, broker: &mut Broker<'_>, bytes: &[u8]) {
        match self.detect(bytes) {
            Some(protocol) => *self = self.construct(broker, protocol),
            None => self.on_greeting(broker, Greeting::detect(bytes)),
        }
    }

    /// Returns the protocol to switch to, if the first bytes call for one.
    ///
    /// Both the OpenWire and the AMQP listener serve Core, so that a Core client can fail over to
    /// any advertised address.
    fn detect(&self, bytes: &[u8]) -> Option<Detected> {
        match self {
            AnyFrontend::OpenWire(_) if begins_core_handshake(bytes) => Some(Detected::Core),
            AnyFrontend::Amqp10(connection) if connection.is_for_nodes() => None,
            // One byte cannot tell "AMQP" from "ARTEMIS".
            AnyFrontend::Amqp10(connection) if bytes.len() > 1 && !connection.is_dialed() => {
                if begins_core_handshake(bytes) {
                    Some(Detected::Core)
                } else if bytes.starts_with(&packhorse_amqp091::PROTOCOL_HEADER[..6]) {
                    // The sixth byte is the first in which the two versions of AMQP differ.
                    Some(Detected::Amqp091)
                } else {
                    None
                }
            }
            _ => None,
        }
    }

    /// Returns a front end of `protocol` for this connection's socket.
    fn construct(&self, broker: &mut Broker<'_>, protocol: Detected) -> AnyFrontend {
        let is_websocket = false;
        let output = Output::with_limit(broker.config().max_output_bytes, is_websocket);
        match protocol {
            Detected::Core => {
                let options = artemis::Connection::session_options(broker.config());
                let session = self.session().restart(broker, options);
                let seed = u128::from_be_bytes(broker.nonce()) as u64;
                AnyFrontend::Core(Box::new(artemis::Connection::new(session, output, seed)))
            }
            Detected::Amqp091 => {
                let options = amqp091::Connection::session_options(broker.config());
                let session = self.session().restart(broker, options);
                AnyFrontend::Amqp091(Box::new(amqp091::Connection::new(session, output)))
            }
        }
    }
}

/// Returns whether `bytes` match Core's handshake as far as they go.
fn begins_core_handshake(bytes: &[u8]) -> bool {
    let mut pairs = bytes.iter().zip(packhorse_artemis::HANDSHAKE);
    !bytes.is_empty() && pairs.all(|(received, expected)| received == expected)
}
