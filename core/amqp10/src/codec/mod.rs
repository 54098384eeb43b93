//! The AMQP 1.0 type system and its frames: bytes to borrowed structs and back.
//!
//! Decoding neither allocates nor recurses, and encoding appends to a `Vec<u8>`. The codec keeps no
//! state between frames; the engine decides what a frame means.

pub(crate) mod cursor;
pub(crate) mod derive;
pub(crate) mod encode;
mod error;
pub(crate) mod fields;
mod frame;
mod types;
mod union;
mod value;

pub use cursor::Descriptor;
pub use encode::*;
pub use error::{DecodeError, Fault};
pub use frame::{FrameHeader, FrameKind, PROTOCOL_HEADER, SASL_PROTOCOL_HEADER};
pub use types::*;
pub use union::{AttachTarget, DeliveryState, MessageId, Outcome};
pub use value::{Array, Data, List, Map, Symbols, Value};

#[cfg(test)]
mod tests;
