//! Front ends, which translate between a protocol and the session layer.
//!
//! Each protocol's module has a `Connection`, which implements
//! [`packhorse_session::frontend::Frontend`]. [`StoreOutbox`] publishes the rows of a database
//! table, and has no socket.
//!
//! All front ends use these terms:
//!
//! A *link* is a producer or a consumer in the broker. A *relay* is a producer without a fixed
//! address, so each of its messages names a destination. A *pump* takes a consumer's deliveries
//! from its queue and passes them to a *sink*, which encodes them.
//!
//! A *barrier* is a request that the broker answers once all earlier work is durable.
//!
//! A *drain* asks a queue to deliver what it has now, and to report when nothing is left. A *halt*
//! asks it to stop delivering to a link, and to confirm that no delivery is still on its way.
//!
//! A front end reports why a delivery returns, as a [`packhorse_model::ReturnCause`]. The queue
//! decides whether the message is flagged or uses an attempt.
//!
//! Start reading at `stomp/connection.rs`, which has the simplest protocol.

pub mod amqp091;
pub mod amqp10;
pub mod artemis;
pub mod openwire;
pub mod stomp;

mod ack_timeouts;
mod failover;
mod names;
mod store_outbox;
mod takeovers;

pub use names::LinkNames;
pub use store_outbox::StoreOutbox;
