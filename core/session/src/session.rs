//! The session layer: what a connection needs whatever its protocol. A front end decodes, encodes
//! and maps errors.
//!
//! | owner | state |
//! |---|---|
//! | [`Session`] | Login, client ids, admission, heartbeats, read pausing and uploads of one connection |
//! | [`Pump`] | The deliveries of one consumer on their way to the front end's [`Sink`] |
//! | [`Output`] | The encoded frames that wait for the socket, unless a protocol engine keeps them |

mod admission;
mod download;
mod heartbeats;
mod hosts;
mod inspect;
mod login;
mod node_login;
mod output;
mod peer_login;
mod publish;
mod pump;
mod reading;
mod split_frame;
mod transactions;

pub use admission::{Credentials, Introduction};
pub use heartbeats::Intervals;
pub use hosts::MessageAddresses;
pub use inspect::{LinkEnd, LinkPart, Part, clip};
pub use login::LoginStep;
pub use node_login::NodeLogin;
pub use output::{KEPT_BYTES, Output, Piece};
pub use packhorse_access::Permit;
pub use peer_login::{DialReply, DialStep, PeerLogin};
pub use publish::{Body, Message, Upload};
pub use pump::{Delivery, Pump, Sink, Stored, Unsent};
pub use split_frame::{MAX_FIELDS_BYTES, SplitFrame};
pub use transactions::{Concluded, ConsumerEnd, TxnCommand, TxnEvent, TxnLinks, Unfinished};

use crate::links::{Broker, Destination, Event, LinkSpec, Producer, TxnMark, TxnWork};
use admission::Admission;
use heartbeats::Heartbeats;
use login::Login;
use packhorse_engine::error::Error;
use packhorse_engine::io::{Effect, Endpoint, Security};
use packhorse_engine::mail::{ClientIdEvent, CloseReason, LinkRef, Principal};
use packhorse_txn::Cause;
use reading::Reading;
use std::sync::Arc;

/// What is known about the other end of a connection.
pub struct Peer {
    /// The address of the connection itself. Its links differ from this only in `link` and
    /// `generation`.
    pub origin: LinkRef,
    /// The network address.
    pub address: Arc<str>,
    /// See [`Security::relayed_by`].
    pub relayed_by: Option<Arc<str>>,
    /// That member is shutting down, so the client should return through another.
    pub is_relay_stopping: bool,
    /// The user whose permissions apply.
    pub user: Principal,
    /// The name under which operators and transactions know the client. The front end sets it.
    pub client_id: Arc<str>,
    /// What the client says about itself, such as its product and platform.
    pub properties: inspect::ClientProperties,
    /// The prefix of all names in the peer's virtual host.
    pub host_prefix: Box<str>,
    /// The login has succeeded.
    pub is_authenticated: bool,
    /// The client's generated id shows that it has outlived an earlier connection.
    pub has_reconnected: bool,
    /// The socket is gone. Commands that had arrived may still run.
    pub is_lost: bool,
    /// Why the socket is not being read, if it is paused.
    pub pause: Option<Pause>,
}

impl Peer {
    /// Describes a link of this peer.
    pub fn link_to<'a>(&self, address: Option<&'a str>, link_name: String) -> Destination<'a> {
        let client_id = self.client_id.clone();
        let peer = self.address.clone();
        Destination {
            address,
            bare_is_topic: false,
            client_id,
            link_name: link_name.into(),
            peer,
            is_in_host: !self.host_prefix.is_empty(),
        }
    }

    /// Begins to open a link that has no name in its protocol. `client_id` replaces the peer's own.
    pub fn open_link(
        &self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        address: Option<&str>,
        client_id: Option<String>,
        spec: LinkSpec,
    ) -> Result<(), Error> {
        let mut destination = self.link_to(address, link.id().to_string());
        if let Some(client_id) = client_id {
            destination.client_id = client_id.into();
        }
        broker.open_link(link, &self.user, destination, spec)
    }
}

/// Who is responsible for a socket not being read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// The broker applies back-pressure. The peer's silence does not count towards its idle
    /// timeout.
    Broker,
    /// The peer does not read its output, and its idle timeout keeps running.
    Peer,
}

/// Something that a session tells its front end.
#[derive(Debug)]
pub enum Notice {
    /// The result of a login that was pending.
    Login(Result<LoginStep, Error>),
    /// The peer has not completed its handshake, or was not admitted, in time.
    LoginTimeout,
    /// The login is no longer valid, and the connection must close.
    Revoked(Error),
    /// The client id that the connection has claimed last was granted.
    ClientIdGranted,
    /// The id of the latest claim is still in use after the grace period.
    ClientIdInUse,
    /// An unreachable node may have a holder of the client id. The connection must close, and its
    /// client may retry.
    ClientIdUnavailable(Error),
    /// A newer connection has taken over an id, and this one must close.
    Evicted,
    /// The front end must send a heartbeat. Either the interval has passed, or another connection
    /// wants this one's client id, and a write will show whether the socket is dead.
    HeartbeatDue,
    /// The peer has been silent for too long.
    IdleTimeout,
}

/// A front end's state at the end of a turn.
#[derive(Clone, Copy, Debug, Default)]
pub struct Turn {
    /// Bytes wait for the socket.
    pub has_output: bool,
    /// The front end's own reason to stop reading.
    pub pause: Option<Pause>,
    /// The monotonic time at which the front end needs a tick.
    pub deadline_ms: Option<u64>,
    /// All links are closed, and the socket is to be closed after the output.
    pub is_finished: bool,
}

/// A connection's state at the end of a turn.
#[derive(Clone, Copy, Debug)]
pub enum Status {
    /// The connection continues.
    Open {
        /// The monotonic time of the connection's next timer.
        deadline_ms: Option<u64>,
    },
    /// The connection has ended.
    Closed,
}

/// What a protocol asks of its session.
#[derive(Clone, Copy, Debug)]
pub struct SessionOptions {
    /// Whether the protocol limits producers by credit.
    pub uses_credit: bool,
    /// The time that the peer has for its handshake, if the session is to enforce one.
    pub handshake_timeout_ms: Option<u32>,
}

/// A link to close.
pub enum Link {
    /// It has not finished opening, or has failed to.
    Opening(LinkRef),
    /// The client sends messages.
    Producer(Box<Producer>),
    /// The client receives messages.
    Consumer(Pump),
}

/// The protocol-neutral state of one connection.
///
/// Its methods are of four kinds:
///
/// 1. **Inputs**, which `AnyFrontend` passes in before the protocol's code sees them:
///    [`Session::on_received`], [`Session::on_event`] and [`Session::poll_timeout`]. They produce
///    [`Notice`]s.
/// 2. **The handshake**: [`Session::log_in`], then [`Session::admit`] and
///    [`Session::claim_client_id`] in the order that the protocol needs, and
///    [`Session::start_heartbeats`].
/// 3. **Publishing**, for each message: [`Broker::check_message`], [`Session::upload`] if it is
///    large, and [`Session::publish`]. [`Session::on_signal`] continues with messages that had to
///    wait.
/// 4. **Ending**: [`Session::close_link`] for each link, then [`Session::log_out`].
///
/// Every turn that has touched the connection ends with [`Session::end_turn`].
pub struct Session {
    /// The other end of the connection.
    pub peer: Peer,
    /// The connection's work in transactions.
    pub txns: TxnWork,
    /// Puts the addresses of the peer's messages into its virtual host.
    pub addresses: MessageAddresses,
    login: Login,
    admission: Admission,
    heartbeats: Heartbeats,
    reading: Reading,
    /// The monotonic time at which the socket was accepted.
    began_ms: u64,
    /// Whether the protocol limits producers by credit.
    uses_credit: bool,
}

impl Session {
    /// Creates the session of a new connection. `secret` seeds the login's nonces, so it must be
    /// unique to the connection and unknown to peers.
    pub fn new(
        broker: &Broker<'_>,
        origin: LinkRef,
        endpoint: &Endpoint,
        security: &Security,
        secret: u64,
        options: SessionOptions,
    ) -> Session {
        let channel = packhorse_access::Channel {
            peer: Arc::from(&*endpoint.peer),
            loopback: endpoint.loopback,
            encrypted: security.encrypted,
            identity: security.identity.clone(),
        };
        let mut session = Session::on_channel(broker, origin, channel, secret, options);
        session.peer.relayed_by.clone_from(&security.relayed_by);
        session.login.binding.clone_from(&endpoint.binding);
        session
    }

    fn on_channel(
        broker: &Broker<'_>,
        origin: LinkRef,
        channel: packhorse_access::Channel,
        secret: u64,
        options: SessionOptions,
    ) -> Session {
        let now_ms = broker.mono_ms();
        let handshake_deadline_ms = options
            .handshake_timeout_ms
            .map(|timeout_ms| now_ms + u64::from(timeout_ms));

        Session {
            peer: Peer {
                properties: Default::default(),
                origin,
                address: channel.peer.clone(),
                user: Principal::Guest(None),
                client_id: Arc::default(),
                host_prefix: Box::default(),
                is_authenticated: false,
                has_reconnected: false,
                is_lost: false,
                relayed_by: None,
                is_relay_stopping: false,
                pause: None,
            },
            txns: TxnWork::default(),
            addresses: MessageAddresses::default(),
            login: Login::new(origin.connection, channel, secret),
            admission: Admission::new(handshake_deadline_ms),
            heartbeats: Heartbeats::default(),
            reading: Reading::default(),
            began_ms: now_ms,
            uses_credit: options.uses_credit,
        }
    }

    /// Returns a new session for the same socket, after its first bytes have shown another protocol
    /// than the listener's.
    pub fn restart(&self, broker: &Broker<'_>, options: SessionOptions) -> Session {
        let channel = self.login.channel.clone();
        let origin = self.peer.origin;
        let mut session = Session::on_channel(broker, origin, channel, self.login.secret, options);
        session.peer.relayed_by.clone_from(&self.peer.relayed_by);
        session
    }

    /// Returns whether the transport is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.login.channel.encrypted
    }

    /// Restarts the idle timeout, because bytes have arrived.
    pub fn on_received(&mut self, broker: &Broker<'_>) {
        self.heartbeats.on_received(broker.mono_ms());
    }

    /// Keeps input back while the user is paused, or another node may have granted the connection's
    /// client id. Returns whether it has done so.
    #[inline]
    pub fn withhold(&mut self, broker: &Broker<'_>, bytes: &[u8]) -> bool {
        let must_wait = !self.reading.withheld.is_empty() || self.must_withhold(broker);
        if must_wait {
            self.reading.withheld.extend_from_slice(bytes);
        }
        must_wait
    }

    /// Takes the input that was kept back, once it need not wait any longer.
    pub fn take_withheld(&mut self, broker: &Broker<'_>) -> Option<Vec<u8>> {
        if self.reading.withheld.is_empty() || self.must_withhold(broker) {
            return None;
        }
        Some(std::mem::take(&mut self.reading.withheld))
    }

    #[inline]
    fn must_withhold(&self, broker: &Broker<'_>) -> bool {
        let may_have_lost_client_id =
            broker.cx.is_unsure_of_claims() && self.admission.has_chosen_id;
        may_have_lost_client_id || broker.is_paused(&self.txns)
    }

    /// Handles the part of an event that concerns the session. If this returns a notice, the front
    /// end gets that in place of the event.
    pub fn on_event(&mut self, broker: &mut Broker<'_>, event: &mut Event) -> Option<Notice> {
        match event {
            Event::Login(verdict) => self.on_verdict(broker, *verdict),
            Event::AccessChanged if self.peer.is_authenticated => {
                let result = self.login.check_valid(broker, &self.peer.user);
                result.err().map(Notice::Revoked)
            }
            Event::ClientId(event) => {
                self.peer.has_reconnected |= matches!(event, ClientIdEvent::Reconnected);
                if let ClientIdEvent::Recovering { until_ms } = event {
                    self.txns.recovery.extend(*until_ms);
                }
                self.admission.on_client_id(*event, broker.mono_ms())
            }
            Event::ProducerOpened { producer, .. } => {
                if self.uses_credit {
                    self.reading.add_credited_producer();
                } else {
                    producer.waive_credit();
                }
                None
            }
            _ => None,
        }
    }

    /// Returns the timeout that has expired, if any.
    pub fn poll_timeout(&mut self, broker: &mut Broker<'_>) -> Option<Notice> {
        self.retry_renewal(broker);

        let now_ms = broker.mono_ms();
        self.admission
            .poll_timeout(now_ms)
            .or_else(|| self.heartbeats.poll_timeout(&self.peer, now_ms))
    }

    /// Ends the timeout of the handshake, and begins to send and expect heartbeats.
    pub fn start_heartbeats(&mut self, broker: &Broker<'_>, intervals: Intervals) {
        self.admission.end_handshake();
        self.heartbeats.start(intervals, broker.mono_ms());
    }

    /// Keeps the rollback of the open transactions from using delivery attempts. Call it before
    /// closing a connection for a cause that is no message's fault.
    pub fn interrupt_transactions(&self, broker: &mut Broker<'_>) {
        self.txns
            .mark_txn(broker, TxnMark::AllFailed(Cause::Disconnected));
        broker.transactions.interrupt_branches(
            broker.cx,
            broker.queues,
            self.peer.origin.connection,
        );
    }

    /// Recognizes the client's process, if its library has generated `id`. Call it after the login.
    pub fn identify_process(&mut self, broker: &mut Broker<'_>, id: &str) {
        self.txns
            .recovery
            .identify(broker, self.peer.origin, &self.peer.user, id);
    }

    /// Closes a link. Messages that arrived complete are still published.
    ///
    /// A producer that still has messages in its backlog is handed back, so that the front end can
    /// confirm them. Close it again when the backlog is empty or the connection is lost.
    pub fn close_link(
        &mut self,
        broker: &mut Broker<'_>,
        link: Link,
        reason: CloseReason,
    ) -> Option<Box<Producer>> {
        match link {
            Link::Opening(link) => broker.cancel_open(link),
            Link::Consumer(pump) => {
                if reason != CloseReason::Clean {
                    self.txns.recovery.begin(broker);
                }
                pump.close(broker, &mut self.txns, reason);
            }
            Link::Producer(producer) => {
                let link = producer.producer_state().link;
                let kept = broker.end_producer(producer, &mut self.txns, reason);
                let has_closed = kept.is_none();
                self.reading
                    .remove_producer(link, self.uses_credit && has_closed);
                return kept;
            }
        }
        None
    }

    /// Tells the shell what to do with the socket.
    pub fn end_turn(&mut self, broker: &mut Broker<'_>, turn: Turn) -> Status {
        let connection = self.peer.origin.connection;
        let now_ms = broker.mono_ms();
        let has_socket = !self.peer.is_lost;

        let retry_ms = if !turn.is_finished && has_socket {
            self.update_reading(broker, &turn, now_ms)
        } else {
            None
        };

        if turn.has_output && has_socket {
            self.heartbeats.on_sent(now_ms);
            broker.effect(Effect::Output { connection });
        }

        if turn.is_finished {
            broker.drop_spools(connection);
            self.log_out(broker);
            if has_socket {
                broker.effect(Effect::Close { connection });
            }
            return Status::Closed;
        }

        let own_ms = earliest(
            earliest(self.admission.deadline_ms(), self.renewal_due_ms()),
            self.heartbeats.deadline_ms(&self.peer),
        );
        Status::Open {
            deadline_ms: earliest(earliest(own_ms, retry_ms), turn.deadline_ms),
        }
    }

    /// Pauses or resumes reading from the socket. Returns when to decide again, if no event will
    /// end the pause.
    #[inline]
    fn update_reading(&mut self, broker: &mut Broker<'_>, turn: &Turn, now_ms: u64) -> Option<u64> {
        let connection = self.peer.origin.connection;
        let (pause, retry_ms) = self.reading.decide(broker, connection, turn);
        let previous = std::mem::replace(&mut self.peer.pause, pause);

        // The peer's silence during the broker's own pause must not count as idleness.
        if previous == Some(Pause::Broker) {
            self.heartbeats.on_received(now_ms);
        }

        let paused = pause.is_some();
        if paused != previous.is_some() {
            broker.effect(Effect::Reading { connection, paused });
        }
        retry_ms
    }
}

/// Returns the earlier of two optional deadlines.
#[inline]
pub fn earliest(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        _ => a.or(b),
    }
}
