//! A shard's queues, topology, storage and transactions, and the mail between shards.
//!
//! - [`queues::QueueSet`] owns the queues, [`topology::Topology`] their names and routes, and
//!   [`transactions::Transactions`] the transactions.
//! - Every call borrows a [`context::Context`], which has the time, the turn's batch and the
//!   outbox.
//! - [`mail::Body`] is what shards send each other, and what lower layers tell higher ones.
//! - [`command`], [`config`], [`io`] and [`options`] define types that `packhorse-broker` exports.
//!   Those are stable under that crate's paths.
//!
//! Start reading at `queues/publish.rs`, then `storage.rs`. The crate's `README.md` lists what each
//! module owns.

pub mod command;
pub mod config;
pub mod context;
pub mod coordinator;
pub mod delivery_marker;
pub mod error;
pub mod gather;
pub mod greeting;
pub mod holdings;
pub mod idle;
pub mod io;
pub mod mail;
pub mod options;
pub mod outbox;
mod per_slot;
pub mod publish;
pub mod queues;
pub mod retained;
pub mod shared;
pub mod storage;
pub mod topology;
pub mod transactions;
