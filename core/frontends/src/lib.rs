//! Front ends, which translate between a protocol and the session layer.
//!
//! This crate is internal to Packhorse and offers no stable interface.

pub mod amqp091;
pub mod amqp10;
pub mod artemis;
pub mod openwire;
pub mod stomp;

mod names;
mod store_outbox;
mod takeovers;

pub use names::LinkNames;
pub use store_outbox::StoreOutbox;
