//! Records what test clients did and observed, and checks that history for violations
//! (`docs/internals/invariants.md`, `docs/formats/history.md`).
//!
//! Each client process writes one file of [`Event`]s, and sends bodies that identify their message
//! ([`body`]). [`check_files`] reads the files of all processes and reports the violated
//! invariants. This crate must not know about the broker or how files are opened.
//!
//! - [`JsonlWriter`] and [`BinaryWriter`] write a history, and [`Source`] reads one.
//! - A [`Report`] lists each [`Violation`] with its [`Invariant`].
//! - [`FanOut`] and [`ClusterOracle`] check topics and clusters in memory, without a history.
//!
//! Start with `event.rs`. Then `checker/record.rs` indexes the events, and `checker/judge.rs` runs
//! the checks.

mod binary;
pub mod body;
mod checker;
mod cluster;
mod encode;
mod error;
mod event;
mod fan_out;
mod jsonl;
mod report;
mod scan;
mod source;
mod words;

pub use binary::BinaryWriter;
pub use checker::{Options, Spread, check_files, check_network};
pub use cluster::{ClusterChecks, ClusterOracle, Definitions};
pub use encode::VERSION;
pub use error::HistoryError;
pub use event::{BrokerChange, Counters, Event, Header, MessageId, XaVerb};
pub use fan_out::FanOut;
pub use jsonl::JsonlWriter;
pub use report::{Evidence, Invariant, Report, Totals, Violation};
pub use source::Source;
