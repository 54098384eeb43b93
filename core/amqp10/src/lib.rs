//! AMQP 1.0: codec and protocol engine without I/O, for both roles. Bytes in, borrowed structs and
//! events out.
//!
//! It has no sockets and no clock, and knows nothing of the broker: neither queues nor SASL
//! mechanisms.
//!
//! - [`engine`] has [`Connection`](engine::Connection), the state machine of a client or a server.
//!   Start reading there.
//! - [`codec`] has the type system, the performatives and their frames.
//! - [`message`] has [`MessageView`](message::MessageView), which finds the sections of a message
//!   without copying them.
//! - [`transaction`], [`producer`] and [`rollback`] have the requests to a coordinator, and
//!   Packhorse's extensions.
//! - [`Limits`] bounds the memory and the work that a peer can cause.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod codec;
pub mod engine;
pub mod fuzz;
mod limits;
pub mod message;
pub mod producer;
pub mod rollback;
pub mod transaction;

pub use limits::Limits;

/// The capability by which a broker tells a receiver that its `attach` has created the queue or
/// topic.
pub const CREATED_CAPABILITY: &str = "packhorse:created";
