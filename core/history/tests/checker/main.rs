//! Black-box tests of the checker: histories with planted violations, a reference broker, and files
//! truncated by a kill.

mod binary;
mod cluster;
mod format;
mod operators;
mod planted;
mod property;
mod reference;
mod story;
mod transacted;
mod transacted_reference;
mod world;
