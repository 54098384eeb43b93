//! Bridges and clusters: the peers of a broker, and the lanes that move messages to them.
//!
//! - [`peers::Peers`], on shard 0, dials other brokers and decides who may connect.
//! - [`lanes::Lanes`], on every shard, runs the protocol of `packhorse-lane` for that shard's
//!   queues.
//!
//! Start reading at `peers/handshake.rs`, then `lanes/queue_lanes.rs`.

pub mod lanes;
pub mod peers;
