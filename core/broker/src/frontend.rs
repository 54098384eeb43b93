//! Chooses the front end of a connection, and calls it.
//!
//! The shard sees only [`AnyFrontend`], which `detect` constructs. `test.rs` is a minimal front
//! end.

mod any;
mod detect;
#[cfg(test)]
pub(crate) mod test;

pub(crate) use any::AnyFrontend;
