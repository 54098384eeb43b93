//! The broker's logic: shards that own connections and queues, and connect the protocols to
//! routing, transactions and the store.
//!
//! The crate uses no clock, I/O or threads. `shell/runtime` drives it in production and
//! `testing/sim` in simulation, through the same calls.
//!
//! - A [`Shard`] takes each [`Input`] together with the time, and produces [`Effect`]s for its
//!   caller to carry out. Shards talk to each other by [`Mail`].
//! - A [`Node`] runs all shards on one thread, for tests and simulation.
//! - [`Config`] and [`Options`] hold the settings.
//! - A [`Command`] is an operator's request, and gets one [`Reply`].
//!
//! The layers below the shard are crates of their own, and this one re-exports what the shell needs
//! of them. Start reading at [`Shard::handle`] and [`Shard::end_turn`]. The crate's `README.md`
//! lists the layers, and the functions on each path through them.

mod admin;
mod cluster;
mod definitions;
mod frontend;
mod node;
mod replay;
mod shard;

pub use admin::not_found as queue_not_found;
pub use node::Node;
pub use packhorse_access::Verdict;
pub use packhorse_catalog::log::{LogEvent, LogRequest};
pub use packhorse_engine::command::*;
pub use packhorse_engine::config::*;
pub use packhorse_engine::coordinator;
pub use packhorse_engine::delivery_marker::DeliveryMarker;
pub use packhorse_engine::greeting::*;
pub use packhorse_engine::io::*;
pub use packhorse_engine::options::*;
pub use packhorse_engine::queues::check_retention_formats;
pub use packhorse_engine::shared::SharedDefinitions;
pub use packhorse_engine::topology::arguments::{OMISSION_WARNING, OMITTED_ARGUMENTS};
pub use packhorse_engine::topology::check_new_name;
pub use packhorse_model::{OnFull, QueueLimits};
pub use packhorse_queue::entry::State as MessageState;
pub use packhorse_queue::{
    DiscardReason, Discards, Histogram, IdBounds, Latency, Limit, MatchingStats, Overflow, Pace,
};
pub use packhorse_selector::Selector;
pub use packhorse_session::cluster::fuzz_xa_starts;
pub use packhorse_session::services::scheduled_message;
pub use packhorse_txn::state::State as TxState;
pub use packhorse_txn::{Audit, OperatorAction, Part, Stats, View};
pub use replay::fuzz as fuzz_replay;
pub use shard::{ConnectionMove, RecoveryProgress, Shard};
