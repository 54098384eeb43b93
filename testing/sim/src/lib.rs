//! Deterministic simulation of brokers and tens of clients on simulated disks, networks and clocks, with injected
//! faults. A run is a function of its seed, and is identical in every process.
//!
//! Only the services of `shell/` are simulated: sockets, files, threads and clocks. `core/history` checks the brokers'
//! guarantees against what the clients observed. This crate may depend on any other; no product crate depends on it.
//!
//! [`Settings`] describes a run, and a [`Verdict`] is its result. [`Campaign`] runs many seeds, and
//! [`Standalone`] is one simulated broker for the tests of other crates. Start reading at `run` in
//! `world.rs`, and then see in `plan.rs` what a seed decides.
//!
//! # Terms
//!
//! - A **world** is one simulated run. Its faults and workload are either drawn from the seed or given by a [`Script`].
//! - A **host** is a simulated machine with one broker.
//! - A **history** is the event log that the checker reads. Each client writes one, and the world writes one for the
//!   brokers.
//! - A fault **hits** if it takes effect while messages are in flight.
//! - A **breach** is a violated guarantee.
//! - A **campaign** runs many seeds.

mod campaign;
mod coverage;
mod damage;
mod digest;
mod fault;
mod host;
mod judgment;
mod net;
mod operator;
mod plan;
#[cfg(feature = "planted")]
mod planted;
mod seam;
mod standalone;
mod story;
mod topics;
mod trial;
mod verdict;
mod world;

use packhorse_workload::{books, client, draw, matching, message, times};

pub use campaign::{Campaign, numbers, work};
pub use client::{Got, Tx};
pub use coverage::Coverage;
pub use fault::Kind;
pub use host::NodeSetup;
pub use message::Shape;
pub use plan::cluster::{CLUSTER_SEEDS, REMOVAL_SEEDS};
pub use plan::{
    AMQP091_SEEDS, NETWORK_SEEDS, Settings, address_of, bridge_to, cluster_member, spread_rule,
};
#[cfg(feature = "planted")]
pub use planted::{one as planted_one, plant, planted};
pub use seam::{Death, Kind as BatchKind, Point};
pub use standalone::{Interest, Standalone};
pub use story::story;
pub use times::backoff_rule;
pub use topics::TOPIC_SEEDS;
pub use trial::trial;
pub use verdict::{Breach, Occurred, RemovalTotals, Totals, Verdict};
pub use world::retention::RETENTION_SEEDS;
pub use world::run;
pub use world::script::{
    Branch, Control, Coordinator, Heard, Held, Machine, Receiver, Script, Sender, Who,
};
