//! The Artemis Core front end.

pub(crate) mod client;
mod message;

mod duplicate_ids;
mod producing;
