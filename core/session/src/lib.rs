//! What a connection needs whatever its protocol: sessions, links and the services behind them.
//!
//! This crate is internal to Packhorse and offers no stable interface.

pub mod cluster;
pub mod frontend;
pub mod links;
pub mod services;
pub mod session;
