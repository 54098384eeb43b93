//! Stateless reading, merging and conversion of message content, with one module per `ContentFormat`.

pub(crate) mod amqp10;
mod fields;
pub(crate) mod openwire;
pub(crate) mod stomp;
mod trace;

/// The annotations in an overlay are stored as an AMQP 1.0 map.
pub(crate) use amqp10::{FIELDS_BYTES, merge_annotations};
pub(crate) use fields::{MessageFields, fields_length, stored_user_id};
pub(crate) use openwire::to_amqp10;
pub(crate) use trace::trace_parent;

use crate::error::{Error, ErrorKind};

/// The largest message that is held in memory at once, as conversions and OpenWire frames require.
pub(crate) const MAX_WHOLE_BYTES: u64 = 256 << 20;

/// Fails if a message of `length` bytes is too large to be converted.
pub(crate) fn check_whole(length: u64) -> Result<(), Error> {
    if length > MAX_WHOLE_BYTES {
        let text = format!("the message has {length} bytes, and the limit for conversion is {MAX_WHOLE_BYTES}");
        return Err(Error::new(ErrorKind::Limit, text));
    }
    Ok(())
}
