//! A codec for Core, the native protocol of ActiveMQ Artemis, for both roles and without I/O.
//!
//! A client sends [`HANDSHAKE`], and then both sides send frames: a length, a packet type, a
//! channel and the packet's fields. Decoded packets borrow from the input. No value nests, and no
//! stated count is trusted for an allocation.
//!
//! Start at [`Frame::decode`] and the list of [`Packet`]s. Each field implements [`Wire`]. A
//! [`Message`] has a body and a [`Header`] with [`Properties`]. [`Filter`] and [`SubscriptionName`]
//! translate between the terms of Core and those of JMS.

mod filter;
pub mod fuzz;
mod message;
mod packet;
mod send_start;
#[cfg(test)]
mod tests;
mod values;
mod wire;

pub use filter::{Filter, SubscriptionName};
pub use message::{Header, Message, kind, property};
pub use packet::*;
pub use send_start::SendStart;
pub use values::{Properties, PropertyWriter, Value};
pub use wire::{Error, Text, Trailing, Wire, put_text};

/// What a client sends before its first frame.
pub const HANDSHAKE: &[u8] = b"ARTEMIS";
/// The protocol version of Artemis 2.18 to 2.20.
pub const MIN_VERSION: i32 = 131;
/// The version in which a commit states whether it wants a response. Newer clients fall back to it.
pub const VERSION: i32 = 132;
