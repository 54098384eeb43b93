//! The protocol engine of AMQP 1.0 without I/O, for both roles: connection, SASL framing, sessions,
//! links, flow, deliveries and their settlement.
//!
//! The engine keeps the protocol state and enforces its rules. It knows nothing of sockets, clocks,
//! SASL mechanisms, queues or messages. [`Connection::next`] parses input and returns [`Event`]s,
//! which borrow only from that input. [`Connection::output`] has the bytes to write. Commands may
//! be issued while an event is held.
//!
//! ```text
//! let mut input = Input { partial: &mut held, fresh: bytes_just_read };
//! while let Some(event) = conn.next(&mut input, now_ms)? {
//!     /* look at the event, command the connection */
//! }
//! /* end of the turn */
//! conn.flush(now_ms);
//! for chunk in conn.output() { /* write */ }
//! conn.advance_output(written);
//! if conn.wants_close() && conn.output_len() == 0 { /* close the socket */ }
//! ```
//!
//! # Commands
//!
//! | about | commands |
//! |---|---|
//! | login, server | [`Connection::sasl_mechanisms`] (before the first `next`), `sasl_challenge`, `sasl_outcome` |
//! | login, client | `sasl_init`, `sasl_response` |
//! | connection | `open`, `close`, `flush`, `on_tick`, `next_deadline`, `set_reading`, `wants_close`, `wants_read`, `phase` |
//! | session | `begin`, `end`, `probe`, `set_session_token`, `session_window` |
//! | link | `attach`, `accept_link`, `refuse_link`, `detach`, `steal`, `set_link_token`, `forget_deliveries` |
//! | receiving | `grant`, `drain`, `credit`, `settle_incoming`, `set_incoming_token` |
//! | sending | `sendable`, `fits`, `send`; `begin_delivery`, `send_chunk`, `abort_delivery`; `drained`, `set_available`, `settle_outgoing` |
//!
//! The caller must answer [`Event::Opened`] with `open` (as a server), and an [`Event::Attach`]
//! that is not itself an answer with `accept_link` or `refuse_link`. Unless the event has
//! `answered`, it must answer [`Event::Detached`] with `detach`, [`Event::SessionEnded`] with
//! `end`, and [`Event::Closed`] with `close`. It must answer an [`Event::Credit`] that has `drain`
//! with `drained`, once everything available is sent. The engine answers a peer's `begin` itself.
//!
//! # Order
//!
//! Everything that the peer sent before a `detach`, `end`, `close` or the end of the stream takes
//! effect first. Our dispositions are sent before our own `detach`, `end` or `close`.
//!
//! # Errors
//!
//! An error ends the narrowest possible scope. A link or session error is an event
//! ([`Event::LinkFailed`], [`Event::SessionFailed`]), and the connection continues. A connection
//! error is the `Err` of [`Connection::next`]: the matching `close` is queued, and input is
//! discarded until the peer's `close`. The only event after that is [`Event::Closed`]. A command
//! that is invalid in the current state returns [`Misuse`] and changes nothing.
//!
//! # Structure
//!
//! [`Connection`] runs the handshake and passes frames and commands to owners with private state:
//!
//! | owner | state |
//! |---|---|
//! | `FrameWriter` | the output and the peer's frame size |
//! | `Sessions`, `Session` | channels, windows, transfer-ids and delivery-ids |
//! | `Links`, `Link` | names, credit and the delivery in progress |
//! | `Unsettled` | a session's unsettled deliveries and their tags |
//! | `Ranges` | a session's dispositions that are not written yet |
//! | `Timer` | handshake deadlines, the idle timeout and heartbeats |
//!
//! # Memory
//!
//! Every table is bounded by [`crate::limits::Limits`]. Once the tables have grown to fit the
//! traffic, a message needs no allocation.

mod connection;
mod deliveries;
mod emit;
mod event;
mod frame;
pub mod fuzz;
mod input;
mod link;
mod output;
mod params;
mod ranges;
mod sasl;
mod serial;
mod session;
mod settle;
mod slab;
mod tags;
mod timer;
mod unsettled;

pub use connection::{Connection, Phase};
pub use event::{
    AttachEvent, AttachFrame, BeginFrame, Decision, DeliveryOutcome, Event, Fault, FlowFrame,
    MechanismsFrame, OpenFrame, Told, TransferEvent,
};
pub use input::Input;
pub use output::{Chunks, SHARE_FROM_BYTES};
pub use params::{ClientConfig, LinkReply, Misuse, Piece, SendParams, Sent, ServerConfig};
pub use serial::Serial;

/// Identifies a session of one connection. The id of an ended session is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId {
    pub(crate) index: u32,
    pub(crate) generation: u32,
}

/// Identifies a link of one connection. The id of a detached link is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId {
    pub(crate) index: u32,
    pub(crate) generation: u32,
}
