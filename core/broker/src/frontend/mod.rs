//! Front ends, which translate between a protocol and the link layer.
//!
//! Each protocol implements [`Frontend`]. The shard sees only [`AnyFrontend`], which `detect`
//! constructs. Start with `test.rs`, a minimal front end.

mod amqp091;
mod amqp10;
mod any;
mod artemis;
mod detect;
mod names;
mod openwire;
mod stomp;
mod store_outbox;
mod takeovers;
#[cfg(test)]
pub(crate) mod test;

pub(crate) use any::AnyFrontend;
pub(crate) use names::LinkNames;
pub(crate) use store_outbox::StoreOutbox;

use crate::command::ClientKind;
use crate::config::Config;
use crate::greeting::Greeting;
use crate::links::{Broker, Event};
use crate::session::{Notice, Part, Session, SessionOptions, Status, clip};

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

/// One connection in one protocol. It decodes, encodes and maps errors, and leaves the rest to its
/// [`Session`].
trait Frontend: Inspect {
    /// Returns the options with which the connection's session must be created.
    fn session_options(config: &Config) -> SessionOptions;

    fn session(&self) -> &Session;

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

    /// Frees the spare memory of an idle connection.
    fn shrink(&mut self) {}
}

/// What operators can see of a connection, and do to it.
trait Inspect {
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
pub(crate) enum Unwritten<'a> {
    Contiguous(&'a [u8]),
    Chunks(amqp10::Chunks<'a>),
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
