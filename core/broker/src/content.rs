//! Stateless reading, merging and conversion of message content, with one module per `ContentFormat`.

pub(crate) mod amqp10;
mod derived;
mod error;
mod fields;
pub(crate) mod openwire;
mod operator;
mod schedule;
pub(crate) mod stomp;
pub(crate) mod stream;
mod trace;

/// The annotations in an overlay are stored as an AMQP 1.0 map.
pub(crate) use amqp10::{FIELDS_BYTES, merge_annotations};
pub(crate) use derived::{generated_id, topic_annotation};
pub(crate) use error::{Error, ErrorKind};
pub(crate) use fields::{Location, MessageFields, fields_length, stored_user_id};
pub(crate) use openwire::to_amqp10;
pub use operator::{NewMessage, StoredMessage};
pub use trace::TraceParent;
pub(crate) use trace::trace_parent;

/// The largest message that is held in memory while it arrives, as an OpenWire frame or a STOMP text is.
pub(crate) const MAX_WHOLE_BYTES: u64 = 256 << 20;
