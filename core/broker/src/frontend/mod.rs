//! Front ends, which translate between a protocol and the link layer. The shard sees only [`Frontend`].

mod amqp091;
mod amqp10;
mod artemis;
mod names;
mod openwire;
mod stomp;
mod store_outbox;
mod takeovers;
#[cfg(test)]
pub(crate) mod test;

pub(crate) use names::LinkNames;
pub(crate) use store_outbox::StoreOutbox;

use crate::command::{ClientFilter, ClientKind, ClientReport};
use crate::error::{Error, ErrorKind};
use crate::greeting::Greeting;
use crate::io::{Endpoint, Protocol, Security};
use crate::links::{Broker, Event};
use crate::mail::{CloseReason, DialPlan, LinkRef};
use crate::session::{Notice, Output, Session, Status, clip};

/// Why the shard closes a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Closing<'a> {
    /// The socket is gone, for this reason.
    Lost(&'a str),
    Shutdown,
}

/// A connection's statistics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub(crate) sessions: usize,
    pub(crate) links: usize,
    pub(crate) transactions: usize,
}

/// One connection, by protocol.
pub(crate) enum Frontend {
    Amqp10(Box<amqp10::Connection>),
    OpenWire(Box<openwire::Connection>),
    Stomp(Box<stomp::Connection>),
    Core(Box<artemis::Connection>),
    Amqp091(Box<amqp091::Connection>),
    #[cfg(test)]
    Test(Box<test::Connection>),
}

macro_rules! dispatch {
    ($frontend:expr, $connection:ident => $call:expr) => {
        match $frontend {
            Frontend::Amqp10($connection) => $call,
            Frontend::OpenWire($connection) => $call,
            Frontend::Stomp($connection) => $call,
            Frontend::Core($connection) => $call,
            Frontend::Amqp091($connection) => $call,
            #[cfg(test)]
            Frontend::Test($connection) => $call,
        }
    };
}

/// Borrows a front end's session with `&` or `&mut`.
macro_rules! session_of {
    ($frontend:expr, $($borrow:tt)+) => {
        match $frontend {
            Frontend::Amqp10(connection) => $($borrow)+ connection.session,
            Frontend::OpenWire(connection) => $($borrow)+ connection.session,
            Frontend::Stomp(connection) => $($borrow)+ connection.channel.session,
            Frontend::Core(connection) => $($borrow)+ connection.shared.session,
            Frontend::Amqp091(connection) => $($borrow)+ connection.shared.session,
            #[cfg(test)]
            Frontend::Test(connection) => $($borrow)+ connection.session,
        }
    };
}

impl Frontend {
    /// Serves a new socket. Its links share all of `origin` but link and generation. No peer may know `secret`.
    pub(crate) fn accept(
        broker: &Broker<'_>,
        origin: LinkRef,
        endpoint: Endpoint,
        security: Security,
        secret: u64,
    ) -> Frontend {
        let session = Session::new(broker, origin, &endpoint, &security, secret);
        let output = |separates_frames| {
            Output::with_limit(broker.env().config.max_output_bytes, separates_frames)
        };
        match security.protocol {
            Protocol::OpenWire => {
                let connection = openwire::Connection::new(
                    broker,
                    session,
                    output(false),
                    &endpoint,
                    security.encrypted,
                );
                Frontend::OpenWire(Box::new(connection))
            }
            Protocol::Stomp => {
                let connection = stomp::Connection::new(
                    broker,
                    session,
                    output(security.websocket),
                    security.websocket,
                );
                Frontend::Stomp(Box::new(connection))
            }
            Protocol::Amqp10 => Frontend::Amqp10(Box::new(amqp10::Connection::accepted(
                broker, session, endpoint, &security, secret,
            ))),
        }
    }

    /// As [`Frontend::accept`], for a socket that this broker has dialed.
    pub(crate) fn dialed(
        broker: &Broker<'_>,
        origin: LinkRef,
        endpoint: Endpoint,
        token: u64,
        plan: DialPlan,
        secret: u64,
    ) -> Frontend {
        let session = Session::new(broker, origin, &endpoint, &Security::default(), secret);
        Frontend::Amqp10(Box::new(amqp10::Connection::dialed(
            broker, session, endpoint, token, plan, secret,
        )))
    }

    fn session(&self) -> &Session {
        session_of!(self, &)
    }

    fn session_mut(&mut self) -> &mut Session {
        session_of!(self, &mut)
    }

    fn on_notice(&mut self, broker: &mut Broker<'_>, notice: Notice) {
        dispatch!(self, connection => connection.on_notice(broker, notice));
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.session().peer.is_authenticated
    }

    /// Looks at a client's first bytes before they are received, and refuses another protocol by name.
    ///
    /// The listeners of OpenWire and AMQP also serve Core, so that any advertised address suits a client that fails over.
    #[cold]
    pub(crate) fn check_greeting(&mut self, broker: &mut Broker<'_>, bytes: &[u8]) {
        let may_be_core = match self {
            Frontend::OpenWire(_) => true,
            Frontend::Amqp10(connection) => bytes.len() > 1 && !connection.is_dialed(),
            _ => false,
        };
        if may_be_core
            && !bytes.is_empty()
            && bytes
                .iter()
                .zip(packhorse_artemis::HANDSHAKE)
                .all(|(a, b)| a == b)
        {
            let (session, is_encrypted) = self.session().restart_without_credit(broker);
            let (output, seed) = (
                Output::with_limit(broker.env().config.max_output_bytes, false),
                u128::from_be_bytes(broker.nonce()) as u64,
            );
            *self = Frontend::Core(Box::new(artemis::Connection::new(
                session,
                output,
                is_encrypted,
                seed,
            )));
        } else if may_be_core
            && matches!(self, Frontend::Amqp10(_))
            && bytes.starts_with(&packhorse_amqp091::PROTOCOL_HEADER[..6])
        {
            let (session, output) = (
                self.session().restart_without_credit(broker).0,
                Output::with_limit(broker.env().config.max_output_bytes, false),
            );
            *self = Frontend::Amqp091(Box::new(amqp091::Connection::new(session, output)));
        } else if let Frontend::OpenWire(connection) = self {
            connection.send_offer();
        }
        let Some(greeting) = Greeting::detect(bytes) else {
            return;
        };
        match (self, greeting) {
            (Frontend::Amqp10(_), Greeting::Served(Protocol::Amqp10))
            | (Frontend::OpenWire(_), Greeting::Served(Protocol::OpenWire))
            | (Frontend::Stomp(_), Greeting::Served(Protocol::Stomp))
            | (Frontend::Core(_) | Frontend::Amqp091(_), _) => {}
            (Frontend::Amqp10(connection), _) => connection.expect_foreign(greeting),
            (Frontend::OpenWire(connection), _) => {
                connection.fail(
                    broker,
                    &Error::new(ErrorKind::NotImplemented, greeting.explain("OpenWire")),
                );
            }
            (Frontend::Stomp(connection), _) => connection.channel.fail_channel(
                broker,
                CloseReason::Failed,
                &greeting.explain("STOMP"),
            ),
            #[cfg(test)]
            (Frontend::Test(_), _) => {}
        }
    }

    pub(crate) fn receive(&mut self, broker: &mut Broker<'_>, bytes: &[u8]) {
        self.session_mut().on_received(broker);
        dispatch!(self, connection => connection.receive(broker, bytes));
    }

    #[inline]
    pub(crate) fn on_event(&mut self, broker: &mut Broker<'_>, mut event: Event) {
        if !matches!(event, Event::Link(..))
            && let Some(notice) = self.session_mut().on_event(broker, &mut event)
        {
            return self.on_notice(broker, notice);
        }
        dispatch!(self, connection => connection.on_event(broker, event));
    }

    pub(crate) fn tick(&mut self, broker: &mut Broker<'_>) {
        while let Some(notice) = self.session_mut().poll_timeout(broker) {
            self.on_notice(broker, notice);
        }
        match self {
            Frontend::Amqp10(connection) => connection.tick(broker),
            Frontend::OpenWire(connection) => connection.tick(broker),
            Frontend::Core(connection) => connection.tick(broker),
            Frontend::Amqp091(connection) => connection.tick(broker),
            _ => {}
        }
    }

    /// Completes the turn's output and tells the shell what to do with the socket.
    pub(crate) fn end_turn(&mut self, broker: &mut Broker<'_>) -> Status {
        dispatch!(self, connection => connection.end_turn(broker))
    }

    pub(crate) fn output(&self) -> impl Iterator<Item = &[u8]> {
        // The protocols have different iterator types, so each gets its own link of the chain.
        let (chunks, bytes) = match self {
            Frontend::Amqp10(connection) => (Some(connection.output()), &[][..]),
            Frontend::OpenWire(connection) => (None, connection.output.buffer.unwritten()),
            Frontend::Stomp(connection) => (None, connection.channel.output.unwritten()),
            Frontend::Core(connection) => (None, connection.shared.output.unwritten()),
            Frontend::Amqp091(connection) => (None, connection.shared.output.unwritten()),
            #[cfg(test)]
            Frontend::Test(connection) => (None, connection.output()),
        };
        chunks
            .into_iter()
            .flatten()
            .chain(Some(bytes).filter(|bytes| !bytes.is_empty()))
    }

    /// Drops the first `count` bytes of output. Returns whether the connection needs another turn.
    pub(crate) fn written(&mut self, broker: &mut Broker<'_>, count: usize) -> bool {
        match self {
            Frontend::Amqp10(connection) => connection.written(broker, count),
            Frontend::OpenWire(connection) => {
                let has_made_space = connection.output.buffer.consume(count);
                connection.on_written(broker, has_made_space);
                has_made_space
            }
            Frontend::Stomp(connection) => connection.channel.output.consume(count),
            Frontend::Core(connection) => connection.shared.output.consume(count),
            Frontend::Amqp091(connection) => connection.shared.output.consume(count),
            #[cfg(test)]
            Frontend::Test(connection) => connection.written(broker, count),
        }
    }

    pub(crate) fn close(&mut self, broker: &mut Broker<'_>, why: Closing<'_>) {
        self.session_mut().peer.is_lost |= matches!(why, Closing::Lost(_));
        dispatch!(self, connection => connection.close(broker, why));
    }

    /// Returns at most `limit` reports on the connection or its parts, in the order of their ids.
    pub(crate) fn inspect(
        &self,
        broker: &Broker<'_>,
        kind: ClientKind,
        filter: &ClientFilter,
        limit: usize,
    ) -> Vec<ClientReport> {
        let (protocol, parts) = match self {
            Frontend::Amqp10(connection) => ("amqp-1.0", connection.list_parts(kind)),
            Frontend::OpenWire(connection) => ("openwire", connection.parts(kind)),
            Frontend::Stomp(connection) => ("stomp", connection.channel.list_parts(kind)),
            Frontend::Core(connection) => ("core", connection.parts(kind)),
            Frontend::Amqp091(connection) => ("amqp-0-9-1", connection.parts(kind)),
            #[cfg(test)]
            Frontend::Test(_) => ("test", Vec::new()),
        };
        self.session()
            .describe_parts(broker, protocol, self.report().sessions, parts, filter)
            .take(limit)
            .collect()
    }

    /// Closes something that [`Frontend::inspect`] has reported, for an operator.
    pub(crate) fn dismiss(
        &mut self,
        broker: &mut Broker<'_>,
        kind: ClientKind,
        number: u32,
        reason: &str,
    ) {
        match self {
            Frontend::Amqp10(connection) => connection.dismiss(broker, kind, number, reason),
            Frontend::OpenWire(connection) => connection.dismiss(broker, kind, number, reason),
            Frontend::Core(connection) => connection.dismiss(broker, number, reason),
            Frontend::Amqp091(connection) => connection.dismiss(broker, number, reason),
            // STOMP cannot tell a client that one subscription has ended.
            Frontend::Stomp(connection) => {
                connection
                    .channel
                    .fail_channel(broker, CloseReason::Stolen, reason)
            }
            #[cfg(test)]
            Frontend::Test(_) => {}
        }
    }

    pub(crate) fn report(&self) -> Report {
        let own = match self {
            Frontend::Amqp10(connection) => connection.report(),
            Frontend::OpenWire(connection) => connection.report(),
            Frontend::Core(connection) => connection.report(),
            Frontend::Amqp091(connection) => connection.report(),
            Frontend::Stomp(connection) => Report {
                sessions: 0,
                links: connection.channel.count_links(),
                transactions: 0,
            },
            #[cfg(test)]
            Frontend::Test(connection) => connection.report(),
        };
        Report {
            transactions: own.transactions + self.session().txns.count_open(),
            ..own
        }
    }

    /// Frees the spare memory of an idle connection.
    pub(crate) fn shrink(&mut self) {
        match self {
            Frontend::Amqp10(connection) => connection.shrink(),
            Frontend::Amqp091(connection) => {
                connection.shared.output.free_spare();
                connection.shrink();
            }
            Frontend::Core(connection) => {
                connection.shared.output.free_spare();
                connection.shrink();
            }
            Frontend::OpenWire(connection) => {
                connection.output.buffer.free_spare();
                connection.shrink();
            }
            Frontend::Stomp(connection) => {
                connection.channel.free_spare();
                connection.sender.shrink();
            }
            #[cfg(test)]
            Frontend::Test(_) => {}
        }
    }
}
