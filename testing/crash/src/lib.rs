//! Tools for testing the real broker process: a handle that starts, inspects and kills it, well-behaved clients that
//! record what they observe, and peers that send raw bytes.
//!
//! This crate uses the broker only as its users do: through the command line, the wire protocols, HTTP, exit codes and
//! the operating system's view of the process. Inputs are drawn from seeds, and a failed test prints how to repeat it.
//!
//! [`Broker`] is the process. A [`Producer`] and a [`Consumer`] record their messages in [`Books`],
//! which checks them. [`Peer`] and [`Wire`] send the frames that a test chooses, and [`Segments`]
//! corrupts a journal.
//!
//! Start reading at `broker.rs` to write a test, and at `harness/mod.rs` for the kill harness.

pub mod balanced;
mod books;
mod broker;
mod client;
pub mod definitions;
pub mod frames;
pub mod harness;
mod http;
mod load;
pub mod mutate;
pub mod nodes;
mod pair;
mod peer;
pub mod planted;
pub mod postgres;
pub mod power;
pub mod proxy;
mod reader;
mod segments;
mod short;
pub mod transact;
mod wire;

pub use books::{Books, Receipt};
pub use broker::{Broker, Ended, flush_paths};
pub use load::{Again, Consumer, Producer};
pub use packhorse_test_support::{Random, serve};
pub use pair::Pair;
pub use peer::{Heard, OPEN, Peer};
pub use reader::{Read, Reader};
pub use segments::{Place, Segments};
pub use short::Short;
pub use wire::{Broken, Wire};
