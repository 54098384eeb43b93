//! Runs scenarios of the Rust client in the simulator and against the real broker.
//!
//! A scenario is written once, against the client's public API. In the simulator the whole client runs on tokio's
//! paused clock, so timeouts cost no real time.
//!
//! A scenario gets a [`World`], which has the brokers that its [`Setup`] asks for and a [`Network`]
//! that can drop or change frames. Start reading at [`everywhere`] in `world.rs`. The scenarios are
//! in `tests/`.

mod examples;
mod network;
mod simulated;
mod world;

pub use examples::{blocking_example, example};
pub use network::{Direction, Frame, Network};
pub use world::{Setup, World, everywhere, until};

use packhorse_client::{Consumer, ConsumerOptions, Delivery, ErrorKind, Message, Result};

#[cfg(doctest)]
#[doc = include_str!("../../../clients/rust/README.md")]
#[doc = include_str!("../../../docs/guides/rust-client.md")]
struct Guides;

/// The queue of most scenarios.
pub const QUEUE: &str = "orders";

/// Returns text messages that hold these numbers.
pub fn numbered(numbers: impl IntoIterator<Item = u32>) -> impl Iterator<Item = Message> {
    numbers.into_iter().map(|number| number.to_string().into())
}

/// Returns the number in a message.
pub fn number(message: &Message) -> u32 {
    message
        .text()
        .ok()
        .and_then(|text| text.parse().ok())
        .expect("the body is a number")
}

/// Returns the number in a delivery, and its delivery count.
pub fn counted(delivery: &Delivery) -> (u32, u32) {
    (number(delivery), delivery.delivery_count())
}

/// Receives `count` messages, and returns what [`counted`] says of each.
pub async fn take(consumer: &Consumer, count: usize) -> Result<Vec<(u32, u32)>> {
    let mut taken = Vec::new();
    while taken.len() < count {
        taken.push(counted(&consumer.receive().await?));
    }
    Ok(taken)
}

/// Returns what [`take`] gives for these numbers if all have the same delivery count.
pub fn with_count(numbers: impl IntoIterator<Item = u32>, count: u32) -> Vec<(u32, u32)> {
    numbers.into_iter().map(|number| (number, count)).collect()
}

/// Returns the options of a consumer with this prefetch.
pub fn prefetch(count: u32) -> ConsumerOptions {
    ConsumerOptions::new().prefetch(count)
}

/// Returns the kind of the error that a call must have failed with.
#[track_caller]
pub fn kind<T: std::fmt::Debug>(result: Result<T>) -> ErrorKind {
    result.expect_err("the call fails").kind()
}
