//! The state of an AMQP 1.0 client, without I/O: login, sessions, links and transactions.
//!
//! [`Client`] is one connection, and allocates nothing per message. [`session`] builds on it the
//! sessions of the `packhorse-client` crate, which applications should use.
//!
//! Start reading at [`Client::next`], which turns input into [`Event`]s, and then at
//! [`session::Machine::advance`]. [`Draft`] encodes a message, [`Joiner`] assembles one from its
//! frames, and [`Numbering`] lets a broker recognize resends.
//!
//! ```text
//! let mut client = Client::new(Options::default(), now_ms);
//! let mut held = Vec::new();                          // what a read leaves of an unfinished frame
//! loop {
//!     /* write client.output(), tell client.written(n); read some bytes */
//!     let mut input = Input { partial: &mut held, fresh: &bytes };
//!     while let Some(event) = client.next(&mut input, now_ms)? {
//!         match event {
//!             Event::Opened(_) => { /* begin, attach: all may be done at once */ }
//!             Event::Message(transfer) => { /* joiner.push(&transfer), client.settle(…) */ }
//!             Event::Outcomes { .. } => { /* client.outcomes(): what became of what was sent */ }
//!             …
//!         }
//!     }
//!     while client.sendable(link) { client.send(link, token, false, &[Piece::Copy(&message)])?; }
//!     client.flush(now_ms);
//! }
//! ```
#![no_std]

extern crate alloc;

mod client;
mod draft;
mod event;
mod joiner;
mod numbering;
pub mod session;
mod transactions;

pub use client::{Client, Commits, Login, Options, ReceiverOptions, SenderOptions, Verdict};
pub use draft::{Body, Draft};
pub use event::{Event, Failure, LinkLost, Reason};
pub use joiner::Joiner;
pub use numbering::{Numbering, floor};
pub use transactions::{ControllerOptions, broker_id, response};

pub use packhorse_amqp10::codec::{MessageId, SenderSettleMode};
pub use packhorse_amqp10::engine::{
    AttachFrame, Decision, DeliveryOutcome, Input, LinkId, Misuse, OpenFrame, Phase, Piece, Sent,
    SessionId, TransferEvent,
};
pub use packhorse_amqp10::message::{BodySection, MessageView};
pub use packhorse_amqp10::{Limits, codec, message, producer, rollback, transaction};
pub use packhorse_sasl::{Credentials, Mechanism};
