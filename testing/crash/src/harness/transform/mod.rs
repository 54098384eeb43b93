//! Tests consume-transform-produce for exactly-once effect. Messages are sent to one queue, forwarded to another in
//! local transactions and finally drained, while the broker and the clients are killed at random.
//!
//! Each message carries an *origin*, a number that stays the same when the message is forwarded. Counting the origins
//! verifies the result without trusting any report of the broker or the clients. The checker also checks the histories.

mod book;
mod run;
mod sink;
mod worker;

pub use run::{Plan, run};
pub use worker::{Role, WorkerOptions, work};

/// The queue to which messages are first sent.
const IN: &str = "transform-in";
/// The queue to which they are forwarded.
const OUT: &str = "transform-out";
