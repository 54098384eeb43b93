//! What the catalog log and replica sets share in their use of openraft: its types and their
//! encoding, the pace of elections, and the detection of files that have gone back in time.
//!
//! This crate is internal and offers no stable interface.

pub mod backoff;
pub mod codec;
pub mod rollback;
pub mod types;
