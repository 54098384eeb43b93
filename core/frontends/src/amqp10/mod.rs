//! The AMQP 1.0 front end, between the protocol engine and the session layer.
//!
//! Engine commands fail when the peer has ended the link or session meanwhile. Such errors are
//! ignored here, because the engine reports that end as an event.

mod attach;
mod connection;
mod consumer;
mod coordinator;
mod detach;
mod dial;
mod disposition;
mod dropped_prefetch;
mod errors;
mod failed_commits;
mod failover;
mod failover_signs;
mod filter;
mod inspect;
mod link;
mod login;
mod open;
mod plain;
mod producer;
mod remote;
mod requests;
mod rollback;
mod stale_prefetch;
mod subscription;
mod terminus;
mod transfer;
mod tunnel;
mod txn_id;

pub use connection::Connection;
