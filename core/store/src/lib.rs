//! Defines durability: operations, batches, tickets, and the [`Store`] trait that the journal,
//! memory and SQL stores implement.
//!
//! A *batch* holds the operations of one turn of one shard, and is applied atomically and in order.
//! A *ticket* numbers a shard's batches consecutively. `Durable { up_to }` always covers a prefix
//! of that shard's tickets. This crate must not know about files, SQL, queue logic or protocols.
//!
//! Every implementation must follow three rules:
//!
//! - Nothing is confirmed before its ticket is durable.
//! - A failed write or flush is fatal.
//! - Recovery may lose an unflushed suffix of a shard's batches, but never leaves a gap.
//!
//! # Where to start reading
//!
//! 1. [`Store`] is a shard's handle. It takes a [`Batch`] of [`Op`]s, reports [`Event`]s, and lists
//!    the [`Recovered`] state at startup.
//! 2. `image.rs` defines what each operation means. It is the state of the memory store (feature
//!    `memory`).
//! 3. `contract.rs` holds the tests that every store must pass (feature `contract`).
//!
//! [`Importer`] turns recovered state back into batches, for migration and salvage.
#![no_std]

extern crate alloc;

mod batch;
mod blame;
#[cfg(feature = "contract")]
pub mod contract;
mod event;
#[cfg(feature = "memory")]
mod image;
mod import;
mod lane;
#[cfg(feature = "memory")]
mod memory;
mod meta;
mod migration;
mod op;
mod outbox;
mod page;
mod retain;
mod runs;
mod transaction;

pub use batch::{Batch, Ticket};
pub use blame::{BLAME_MS, Blame, PASSED, UncleanExit, after_interruption};
pub use event::{
    Capacity, Event, Failure, Load, LoadLarge, Loaded, LoadedBody, Recovered, RecoveredEntry,
    RecoveredProducer, StoreStatus,
};
pub use import::{ImportTarget, Importer};
pub use lane::{
    Handover, HandoverRun, LaneOp, OriginRun, RecoveredEpoch, RecoveredLane, is_loan_lane,
    loan_lane,
};
#[cfg(feature = "memory")]
pub use memory::{Memory, MemoryStore};
pub use meta::{Meta, MetaKind};
pub use migration::{Migration, Phase, Predecessor};
pub use op::{Body, LargeOp, Op, Stored};
pub use outbox::{OtherNode, OutboxEvent, OutboxRequest, OutboxRow};
pub use page::{LoadEntries, LoadedEntries, RecoveredPage, Summary};
pub use retain::{Displaced, Retain, Shortfall};
pub use runs::{Run, Runs};
pub use transaction::{
    Ahead, Commit, Decide, Heuristic, HeuristicOutcome, LostPart, Numbers, PartTotals, Prepare,
    RecoveredBranch, RecoveredOp, RecoveredSession, RecoveredWork, Redelivery, Remember, TxOps,
    TxnOp, TxnPart,
};

use alloc::sync::Arc;
use alloc::vec::Vec;
use packhorse_model::{BrokerClock, BrokerId};

/// How many additional sequence numbers each startup reserves for every queue.
pub const RESERVE: u64 = 1 << 20;

/// One shard's handle to the store. It is called per turn rather than per message, never blocks,
/// and does not reveal where data is stored.
pub trait Store {
    /// The ticket that the next [`submit`](Store::submit) will return.
    fn next_ticket(&self) -> Ticket;

    /// Submits a batch. [`poll`](Store::poll) reports [`Event::Durable`] once it is durable.
    fn submit(&mut self, batch: Batch) -> Ticket;

    /// Performs one operation on a large message's file. Operations on the same file take effect in
    /// order.
    fn large(&mut self, op: LargeOp);

    /// Requests message bodies. The reply is [`Event::Loaded`], which may omit entries whose batch
    /// is not yet durable.
    fn load(&mut self, load: Load);

    /// Returns whether the store answers [`Store::load_entries`] and may recover
    /// [`Recovered::Page`]s. Whoever opens a store chooses that. Without it, queues keep all their
    /// entries in memory.
    fn is_paged(&self) -> bool {
        false
    }

    /// Asks a [paged](Store::is_paged) store for entries; answered by [`Event::EntriesLoaded`].
    fn load_entries(&mut self, _load: LoadEntries) {}

    /// Requests a byte range of a large message. The reply is [`Event::LargeLoaded`].
    fn load_large(&mut self, load: LoadLarge);

    /// Appends the events since the last call to `out`.
    fn poll(&mut self, out: &mut Vec<Event>);

    /// Appends up to `limit` recovered items to `out`, and returns false when there are no more.
    /// Must only be called before the first submit. Items arrive in this order:
    ///
    /// 1. All queues.
    /// 2. This shard's entries, in sequence order within each queue.
    /// 3. The operations of in-doubt branches in this shard's queues, in their original order
    ///    within each part.
    /// 4. The producers and duplicate ids of this shard's queues.
    /// 5. On shard 0 only: the branches, the completed branches in time order, and the client
    ///    sessions.
    /// 6. The origins and lanes of this shard's queues, and all keyed values.
    ///
    /// Each startup gives every queue sequence numbers that no earlier run could have assigned: it
    /// continues at the highest reserved number and reserves [`RESERVE`] more.
    fn recover(&mut self, limit: usize, out: &mut Vec<Recovered>) -> bool;

    /// Returns the broker's id, which is the store's permanent identity.
    fn broker(&self) -> BrokerId;

    /// Returns the run number. It is 1 at the first startup, grows by 1 with each startup, and is
    /// never reused.
    fn run(&self) -> u64;

    /// Returns the broker time at this startup, in ms.
    fn started_at_ms(&self) -> u64;

    /// Returns the clock that the store stamps its writes with. By default the store started at
    /// monotonic time 0.
    fn clock(&self) -> BrokerClock {
        BrokerClock::new(self.started_at_ms(), 0)
    }

    /// Bytes submitted by all shards and not yet durable.
    fn unflushed_bytes(&self) -> u64;

    /// How much more all shards together may submit.
    fn capacity(&self) -> Capacity {
        Capacity::UNLIMITED
    }

    /// Answers [`Event::Outbox`]. Only a store that has an outbox sends that event.
    fn outbox(&mut self, _address: Arc<str>, _request: OutboxRequest) {}

    /// Returns statistics for operators.
    fn status(&self) -> StoreStatus;
}
