//! Field tables and properties: what exchanges route by, and the arguments of declarations.
//!
//! The broker stores and compares them in the encoding of AMQP 0-9-1, whichever protocol they came
//! from. These types are therefore an exception to the rule that a codec stays in its front end
//! (`docs/internals/crate-dependencies.md`). Other code imports them from here, and so cannot name
//! that protocol's frames.

pub use packhorse_amqp091::{Array, Properties, Table, Value};
