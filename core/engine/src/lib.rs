//! A shard's queues, topology, storage and transactions, and the mail between shards.
//!
//! This crate is internal to Packhorse and offers no stable interface.

pub mod command;
pub mod config;
pub mod context;
pub mod delivery_marker;
pub mod error;
pub mod greeting;
pub mod idle;
pub mod io;
pub mod mail;
pub mod options;
pub mod outbox;
mod per_slot;
pub mod publish;
pub mod queues;
pub mod storage;
pub mod topology;
pub mod transactions;
