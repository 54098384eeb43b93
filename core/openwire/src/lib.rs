//! A codec for OpenWire versions 10 to 12, the protocol of ActiveMQ Classic, for both brokers and
//! clients.
//!
//! It implements the loose encoding with a size prefix, and without the cache or stack traces. A
//! peer uses that as soon as one side asks for it, which [`WireFormatInfo`] does. Decoded values
//! borrow from the input and allocate nothing. Class names are only text, and object bodies only
//! bytes.
//!
//! Start at [`Frame`], which carries one [`Command`]. `commands`, `ids` and `message` declare the
//! structures with their fields in wire order, and the macros in `wire` derive the codecs from
//! those declarations. A [`Message`] decodes its [`Body`] and its [`Map`] of properties on demand.
//!
//! ```
//! use packhorse_openwire::{Frame, Response, frame_length};
//!
//! let frame = Frame::new(Response { correlation_id: 7 });
//! let mut bytes = Vec::new();
//! frame.encode(&mut bytes);
//!
//! assert_eq!(frame_length(&bytes)?, Some(bytes.len()));
//! assert_eq!(Frame::decode(&bytes)?, frame);
//! # Ok::<(), packhorse_openwire::Error>(())
//! ```

#[macro_use]
mod wire;

mod body;
mod commands;
mod error;
mod frame;
pub mod fuzz;
mod ids;
mod message;
mod negotiation;
mod primitive;
mod text;

pub use body::{Body, Inflater};
pub use commands::*;
pub use error::Error;
pub use frame::{Command, Frame, frame_length};
pub use ids::*;
pub use message::{Blob, Message, MessageKind, MessageStart};
pub use negotiation::{MIN_VERSION, VERSION, WireFormatInfo};
pub use primitive::{List, Map, MapWriter, Primitive, ValueStart};
pub use text::Text;
pub use wire::{Array, MAX_DEPTH};
