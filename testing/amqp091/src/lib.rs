//! The AMQP 0-9-1 client of the tests and benchmarks. This crate is internal and offers no stable
//! interface.
//!
//! [`Client`] blocks on a socket. Its parts [`Login`], [`Publish`] and [`BodyAssembler`] do no I/O,
//! so tests that run a broker in memory use them directly.

mod client;
mod error;
mod login;
mod message;

pub use client::Client;
pub use error::Error;
pub use login::Login;
pub use message::{BodyAssembler, Publish};

/// The channel of a client that has only one.
pub const CHANNEL: u16 = 1;
/// The frame limit that Packhorse and RabbitMQ offer.
pub const MAX_FRAME_BYTES: usize = 128 << 10;
