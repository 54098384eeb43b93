//! Bridges and clusters: the peers of a broker, and the lanes that move messages to them.
//!
//! This crate is internal to Packhorse and offers no stable interface.

pub mod lanes;
pub mod peers;
