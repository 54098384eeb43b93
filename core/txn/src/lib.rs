//! Local transactions and XA branches, handled by one state machine.
//!
//! One shard's [`Coordinator`] holds the state of a transaction. A local transaction lives
//! on its connection's shard. Every XA branch lives on shard 0, because a single registry keeps
//! `recover`, operator listings and joins from any connection simple. Connections on other shards
//! send their XA requests and receive the results by mail.
//!
//! A transaction's **work** stays in the queues, on any shard, as `Staged` and `Removing` entries
//! tagged with its [`TxnId`](packhorse_model::TxnId). The work in one queue is called a **part**.
//! Queues know nothing of branches, and a coordinator knows nothing of entries: it tracks only
//! which queues have a part, how large each is, and whether an operation failed.
//!
//! A prepare or commit takes three steps, like dead-lettering:
//!
//! 1. The coordinator asks each queue for its part ([`Effect::Gather`]).
//! 2. It writes one [`Record`] with all parts ([`Effect::Write`]).
//! 3. When the record is durable, it notifies each queue ([`Effect::Apply`]) and replies.
//!
//! Until step 3 the transaction is in a transitional state, and other requests for it wait. Work
//! is never undone while its record may still become durable.
//!
//! [`Sessions`] lets a client query the outcome of a commit whose reply was lost.
//!
//! This crate must not depend on protocols, shard mailboxes or the representation of a part (the
//! type parameter `P`). It uses no clock and no I/O.
//!
//! # Main types
//!
//! * [`Coordinator`] holds the transactions of one shard. It takes an [`Input`] and returns
//!   [`Effect`]s.
//! * [`state::State`] and [`state::Verb`] are the states and the verbs of an XA branch.
//! * [`Code`] is an XA return code, and [`Cause`] is the reason for a rollback.
//!
//! # Where to start
//!
//! Read [`state::transition`] (the XA state table as one function), then `io.rs` (inputs and
//! effects), then [`Coordinator::handle`].
#![no_std]

extern crate alloc;

mod code;
mod coordinator;
mod ids;
mod io;
mod limits;
mod memory;
mod sessions;
pub mod state;

pub use code::{Cause, Code};
pub use coordinator::{Coordinator, Page, Stats, View};
pub use ids::{Control, ReplyTo};
pub use io::{
    Audit, Decision, Effect, Gathered, Input, NoWork, OperatorAction, Record, Recovered,
    RecoveredBranch, Reply, Scan, Start, Turn, Work,
};
pub use limits::{Config, Limit, Refusal};
pub use memory::Completed;
pub use packhorse_model::{Purpose, Resolution};
pub use packhorse_store::{HeuristicOutcome as Heuristic, LostPart, PartTotals as Part};
pub use sessions::{SessionEffect, SessionInput, Sessions, SessionsConfig, TxStatus};
