//! Stateless reading, merging and conversion of message content, with one module per
//! `ContentFormat`.
//!
//! No other crate interprets a `ContentFormat` or decodes stored content.
//!
//! Content is stored in the format in which it arrived: AMQP 1.0 ([`amqp10`]) or OpenWire
//! ([`openwire`]). Messages of [`amqp091`], [`stomp`] and Artemis Core ([`artemis`]) become AMQP
//! 1.0 content on arrival.
//!
//! # Main types
//!
//! * [`MessageFields`] is a stored message as selectors and message groups see it.
//! * [`view::Outgoing`] is a stored message as its fields and a flat body, for any protocol.
//! * [`stream::Converter`] converts a message that is too large to convert in memory.
//! * [`StoredMessage`] and [`NewMessage`] are the messages that operators read and write.
//! * [`Error`] says why a message cannot be stored or converted.
//!
//! # Where to start
//!
//! Read [`amqp10::read`], which runs when a message arrives, and then [`amqp10::put_front`], which
//! runs for each delivery. [`to_amqp10`] is the entry to the conversions between formats.

pub mod amqp091;
pub mod amqp10;
pub mod artemis;
mod charset;
pub mod classic;
mod delivery;
mod derived;
mod error;
mod fields;
mod ids;
pub mod openwire;
mod operator;
pub mod replay;
pub mod schedule;
pub mod stomp;
pub mod stream;
pub mod table;
mod trace;
pub mod view;

/// The annotations in an overlay are stored as an AMQP 1.0 map.
pub use amqp10::{FIELDS_BYTES, merge_annotations};
pub use delivery::{is_standard, needs_conversion, to_amqp10};
pub use derived::{generated_entry, generated_id, topic_annotation};
pub use error::{Error, ErrorKind};
pub use fields::{
    Location, MessageFields, fields_length, may_have_been_delayed, read_duplicate_id,
    stored_duplicate_id, stored_user_id,
};
pub use ids::{for_each_id, id_spellings, message_id_text};
pub use operator::{NewMessage, Original, StoredMessage, lenient_limits, parse_stored};
pub use trace::{TraceParent, trace_parent};

/// The limit for a body that is spooled on arrival: an OpenWire frame, a Core body or a STOMP text.
pub const MAX_WHOLE_BYTES: u64 = 256 << 20;
