//! Queues: the state machine of an entry, order, credit, dispatch, redelivery, dead letters.
//!
//! A [`Queue`] is a plain value owned by one shard. It is told what happened by [`Queue::handle`], gives entries to consumers
//! in [`Queue::dispatch`], pushes the operations that must survive a crash into the turn's batch, and asks for everything
//! else by [`Effect`]s. Must not know: protocols, sockets, shards, where bodies are kept. No clock, no I/O, no hashing order.
//!
//! Reading order: `entry` (states and the table of transitions), `slot` (an entry in 48 bytes), `list` (one priority level)
//! and `history`; the layers `limits`, `entries` and `indexed`; then `queue`, and from there the owners that it calls
//! (`docs/decisions/0044-queue-owners.md`).
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod backlog;
mod browse;
mod consumers;
mod context;
mod counts;
#[cfg(feature = "coverage")]
pub mod coverage;
mod discard;
mod dispatch;
mod duplicates;
mod entries;
pub mod entry;
mod exclusions;
mod footprint;
mod history;
mod indexed;
mod input;
mod inspect;
mod lanes;
mod latency;
mod limits;
mod list;
mod marks;
mod matching;
mod operator;
mod options;
mod paging;
mod planted;
mod queue;
pub mod relocate;
mod returns;
mod settle;
mod slot;
pub mod suspects;
mod timers;
mod transactions;

pub use consumers::ConsumerId;
pub use counts::Stats;
pub use discard::{DiscardReason, Discards};
pub use duplicates::{IdBounds, Known, KnownIds};
pub use entries::Entries;
pub use footprint::{Empty, Lazy};
pub use indexed::IndexedEntries;
pub use input::{Answer, Deliver, DeliveryKey, Effect, Enqueue, Gathered, Input, Relocation, Turn};
pub use inspect::EntryView;
pub use lanes::{
    Arrival, Arrived, Backlog, Departed, Departure, Interleaving, LaneCursor, Reclaim, Resolved,
};
pub use latency::{Histogram, Latency};
pub use limits::{Capacity, Limit, OpenWork};
pub use matching::{Borrowed, Claimant, Contents, Gate, Inspected, MatchingStats, Serving};
pub use operator::MoveKind;
pub use options::{ConsumerOptions, Passive};
pub use paging::Window;
pub use queue::Queue;
pub use settle::Past;
pub use timers::{BACKOFF_KIND, Backoff};
pub use transactions::PartItem;
