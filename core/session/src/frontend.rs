//! The interface between a shard and the front end of a protocol.

use crate::links::{Broker, Event};
use crate::session::{Notice, Part, Session, SessionOptions, Status};
use packhorse_amqp10::engine::Chunks;
use packhorse_engine::command::ClientKind;
use packhorse_engine::config::Config;
use packhorse_engine::greeting::Greeting;
use packhorse_engine::mail::LinkRef;

/// Why the shard closes a connection.
#[derive(Clone, Copy, Debug)]
pub enum Closing<'a> {
    /// The socket is gone, for this reason.
    Lost(&'a str),
    /// The broker is stopping.
    Shutdown,
}

/// A connection's statistics.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// The number of sessions or channels.
    pub sessions: usize,
    /// The number of producers and consumers.
    pub links: usize,
    /// The number of open transactions.
    pub transactions: usize,
}

/// One connection in one protocol. It decodes, encodes and maps errors, and leaves the rest to its
/// [`Session`].
pub trait Frontend: Inspect {
    /// Returns the options with which the connection's session must be created.
    fn session_options(config: &Config) -> SessionOptions;

    /// Returns the connection's session.
    fn session(&self) -> &Session;

    /// Returns the connection's session for changing.
    fn session_mut(&mut self) -> &mut Session;

    /// Tells a listener's front end that the first bytes have arrived, and which protocol they
    /// begin, if that is known. [`Frontend::receive`] gets the bytes next.
    fn on_greeting(&mut self, _broker: &mut Broker<'_>, _greeting: Option<Greeting>) {}

    /// Takes bytes from the socket.
    fn receive(&mut self, broker: &mut Broker<'_>, bytes: &[u8]);

    /// Handles an event of the link layer.
    fn on_event(&mut self, broker: &mut Broker<'_>, event: Event);

    /// Handles what the session has concluded from an event or a timeout.
    fn on_notice(&mut self, broker: &mut Broker<'_>, notice: Notice);

    /// Runs the protocol's own timers. It may be called before any is due.
    fn tick(&mut self, _broker: &mut Broker<'_>) {}

    /// Completes the turn's output and tells the shell what to do with the socket.
    fn end_turn(&mut self, broker: &mut Broker<'_>) -> Status;

    /// Returns the bytes that wait for the socket.
    fn output(&self) -> Unwritten<'_>;

    /// Drops the first `count` bytes of output. Returns whether the connection needs another turn.
    fn written(&mut self, broker: &mut Broker<'_>, count: usize) -> bool;

    /// Begins to end the connection. [`Frontend::end_turn`] reports when it has ended.
    fn close(&mut self, broker: &mut Broker<'_>, why: Closing<'_>);

    /// Returns whether the connection can move to another shard. It is asked while its first link
    /// is opening, and must await no other answer, because that would go to its old address.
    fn is_movable(&self) -> bool {
        false
    }

    /// Changes every address that the front end has stored outside its session, after a move to
    /// `origin`.
    fn on_moved(&mut self, _origin: LinkRef) {}

    /// Frees the spare memory of an idle connection.
    fn shrink(&mut self) {}
}

/// What operators can see of a connection, and do to it.
pub trait Inspect {
    /// Returns the protocol's name in reports.
    fn protocol_name(&self) -> &'static str;

    /// Counts the connection's parts, except for the transactions that its [`Session`] counts.
    fn report(&self) -> Report;

    /// Lists the connection itself, its sessions or its links.
    fn parts(&self, kind: ClientKind) -> Vec<Part<'_>>;

    /// Closes the part with this number, or what contains it if the protocol cannot close it alone.
    fn dismiss(&mut self, broker: &mut Broker<'_>, kind: ClientKind, number: u32, reason: &str);
}

/// The output of a connection, as slices for a vectored write.
pub enum Unwritten<'a> {
    /// One buffer.
    Contiguous(&'a [u8]),
    /// The buffers of the AMQP 1.0 engine.
    Chunks(Chunks<'a>),
}

impl<'a> Iterator for Unwritten<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        match self {
            Unwritten::Contiguous([]) => None,
            Unwritten::Contiguous(bytes) => Some(std::mem::take(bytes)),
            Unwritten::Chunks(chunks) => chunks.next(),
        }
    }
}
