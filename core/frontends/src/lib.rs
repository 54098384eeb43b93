//! Front ends, which translate between a protocol and the session layer.
//!
//! This crate is internal to Packhorse and offers no stable interface.
//!
//! Each protocol's module has a `Connection`, which implements
//! [`packhorse_session::frontend::Frontend`]. [`StoreOutbox`] publishes the rows of a database
//! table, and has no socket.
//!
//! Start reading at `stomp/connection.rs`, which has the simplest protocol.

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
