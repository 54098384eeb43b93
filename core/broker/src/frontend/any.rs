//! A connection of any protocol, as the shard sees it.
//!
//! Input, events and timeouts go to the connection's session first, and then to its [`Frontend`].

#[cfg(test)]
use super::test;
use packhorse_engine::command::{ClientFilter, ClientKind, ClientReport};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::greeting::Greeting;
use packhorse_engine::mail::{Answer, Declaration, LinkRef};
use packhorse_frontends::{amqp10, amqp091, artemis, openwire, stomp};
use packhorse_session::frontend::{Closing, Frontend, Inspect, Report, Unwritten};
use packhorse_session::links::{Broker, Event, ProducerConnection};
use packhorse_session::session::{Notice, Session, Status};

/// One connection. This is an enum and not a trait object, so that the calls for each message can
/// be inlined.
pub(crate) enum AnyFrontend {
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
            AnyFrontend::Amqp10($connection) => $call,
            AnyFrontend::OpenWire($connection) => $call,
            AnyFrontend::Stomp($connection) => $call,
            AnyFrontend::Core($connection) => $call,
            AnyFrontend::Amqp091($connection) => $call,
            #[cfg(test)]
            AnyFrontend::Test($connection) => $call,
        }
    };
}

impl AnyFrontend {
    pub(crate) fn session(&self) -> &Session {
        dispatch!(self, connection => connection.session())
    }

    fn session_mut(&mut self) -> &mut Session {
        dispatch!(self, connection => connection.session_mut())
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.session().peer.is_authenticated
    }

    /// Returns whether the protocol has JMS clients that work with a transaction manager.
    pub(crate) fn has_jms_xa(&self) -> bool {
        matches!(self, AnyFrontend::OpenWire(_) | AnyFrontend::Core(_))
    }

    pub(crate) fn is_in_branch(&self, now_ms: u64) -> bool {
        self.session().txns.is_in_branch(now_ms)
    }

    /// Returns whether the client waits for the confirm of a send or a commit that has begun.
    pub(crate) fn owes_confirms(&self) -> bool {
        let owes_confirms = match self {
            AnyFrontend::Amqp10(connection) => connection.owes_confirms(),
            AnyFrontend::OpenWire(connection) => connection.owes_confirms(),
            AnyFrontend::Stomp(connection) => connection.owes_confirms(),
            AnyFrontend::Core(connection) => connection.owes_confirms(),
            AnyFrontend::Amqp091(connection) => connection.owes_confirms(),
            #[cfg(test)]
            AnyFrontend::Test(_) => false,
        };
        owes_confirms && !self.session().peer.is_lost
    }

    pub(crate) fn note_stopping_relay(&mut self) {
        self.session_mut().peer.is_relay_stopping = true;
    }

    /// See [`Session::stop_input`].
    pub(crate) fn stop_input(&mut self) -> bool {
        self.session_mut().stop_input()
    }

    pub(super) fn on_greeting(&mut self, broker: &mut Broker<'_>, greeting: Option<Greeting>) {
        dispatch!(self, connection => connection.on_greeting(broker, greeting));
    }

    fn on_notice(&mut self, broker: &mut Broker<'_>, notice: Notice) {
        if matches!(
            notice,
            Notice::Revoked(_) | Notice::Evicted | Notice::ClientIdUnavailable(_)
        ) {
            self.session().interrupt_transactions(broker);
        }
        dispatch!(self, connection => connection.on_notice(broker, notice));
    }

    pub(crate) fn receive(&mut self, broker: &mut Broker<'_>, bytes: &[u8]) {
        let session = self.session_mut();
        session.on_received(broker);
        if !session.hold_if_stopped(bytes) && !session.withhold(broker, bytes) {
            dispatch!(self, connection => connection.receive(broker, bytes));
        }
    }

    fn receive_withheld(&mut self, broker: &mut Broker<'_>) {
        if let Some(bytes) = self.session_mut().take_withheld(broker) {
            dispatch!(self, connection => connection.receive(broker, &bytes));
        }
    }

    #[inline]
    pub(crate) fn on_event(&mut self, broker: &mut Broker<'_>, mut event: Event) {
        if let Event::Link(_, Answer::Rejected { error, .. } | Answer::Discarded(error)) = &event {
            self.session_mut().txns.transmission.on_refused(error);
        }

        if let Event::ProducerOpened { producer, .. } = &mut event {
            producer.set_connection(self.as_producer_connection());
        }

        if !matches!(event, Event::Link(..))
            && let Some(notice) = self.session_mut().on_event(broker, &mut event)
        {
            return self.on_notice(broker, notice);
        }
        dispatch!(self, connection => connection.on_event(broker, event));
    }

    fn as_producer_connection(&self) -> ProducerConnection {
        let peer = &self.session().peer;
        ProducerConnection {
            protocol: dispatch!(self, connection => connection.protocol_name()),
            peer: peer.address.clone(),
            id: Some(peer.origin.connection),
            client: peer.client_id.clone(),
        }
    }

    pub(crate) fn tick(&mut self, broker: &mut Broker<'_>) {
        self.receive_withheld(broker);
        while let Some(notice) = self.session_mut().poll_timeout(broker) {
            self.on_notice(broker, notice);
        }
        dispatch!(self, connection => connection.tick(broker));
    }

    pub(crate) fn end_turn(&mut self, broker: &mut Broker<'_>) -> Status {
        dispatch!(self, connection => connection.end_turn(broker))
    }

    pub(crate) fn output(&self) -> Unwritten<'_> {
        dispatch!(self, connection => connection.output())
    }

    pub(crate) fn written(&mut self, broker: &mut Broker<'_>, count: usize) -> bool {
        self.session_mut().txns.transmission.on_written(count);
        dispatch!(self, connection => connection.written(broker, count))
    }

    pub(crate) fn discarded(&mut self, count: usize) {
        self.session_mut().txns.transmission.on_discarded(count);
    }

    /// Ends a connection through no fault of its client. Its messages use no delivery attempt, and
    /// do not count as given up if their queues end with it.
    pub(crate) fn keep_messages(&mut self, broker: &mut Broker<'_>, why: &str) {
        if !self.is_authenticated() {
            return;
        }

        let has_own_queues = matches!(
            self,
            AnyFrontend::Amqp091(_) | AnyFrontend::Stomp(_) | AnyFrontend::Core(_)
        );
        if has_own_queues {
            let peer = &self.session().peer;
            broker.declare(peer.origin, &peer.user, Declaration::Dismiss);
        }

        let error = Error::new(ErrorKind::NotJoined, why.to_owned());
        self.on_notice(broker, Notice::Revoked(error));
    }

    pub(crate) fn close(&mut self, broker: &mut Broker<'_>, why: Closing<'_>) {
        self.session_mut().peer.is_lost |= matches!(why, Closing::Lost(_));
        self.receive_withheld(broker);
        dispatch!(self, connection => connection.close(broker, why));

        // A closing front end starts no more work, but it may have to find the peer's answer.
        let held = self.session_mut().resume_input();
        if !held.is_empty() && matches!(why, Closing::Shutdown) {
            self.receive(broker, &held);
        }
    }

    /// Returns at most `limit` reports on the connection or its parts, in the order of their ids.
    pub(crate) fn inspect(
        &self,
        broker: &Broker<'_>,
        kind: ClientKind,
        filter: &ClientFilter,
        limit: usize,
    ) -> Vec<ClientReport> {
        let protocol = dispatch!(self, connection => connection.protocol_name());
        let parts = dispatch!(self, connection => connection.parts(kind));
        self.session()
            .describe_parts(broker, protocol, self.report().sessions, parts, filter)
            .take(limit)
            .collect()
    }

    /// Closes something that [`AnyFrontend::inspect`] has reported, for an operator.
    pub(crate) fn dismiss(
        &mut self,
        broker: &mut Broker<'_>,
        kind: ClientKind,
        number: u32,
        reason: &str,
    ) {
        if matches!(kind, ClientKind::Connection) {
            self.session().interrupt_transactions(broker);
        }
        dispatch!(self, connection => connection.dismiss(broker, kind, number, reason));
    }

    pub(crate) fn report(&self) -> Report {
        let mut report = dispatch!(self, connection => connection.report());
        report.transactions += self.session().txns.count_open();
        report
    }

    pub(crate) fn is_movable(&self) -> bool {
        self.session().is_movable() && dispatch!(self, connection => connection.is_movable())
    }

    pub(crate) fn on_moved(&mut self, origin: LinkRef) {
        self.session_mut().peer.origin = origin;
        dispatch!(self, connection => connection.on_moved(origin));
    }

    pub(crate) fn shrink(&mut self) {
        dispatch!(self, connection => connection.shrink());
    }
}
