//! Reads the fields of a stored message of either format.

use super::{amqp10, openwire};
use packhorse_model::{ContentFormat, Head, Overlay};
use packhorse_openwire::Message;
use packhorse_selector::{Field, Fields, Value};

/// A message as selectors and groups see it.
pub(crate) enum MessageFields<'a> {
    Amqp10(amqp10::MessageFields<'a>),
    OpenWire(openwire::MessageFields<'a>),
}

impl<'a> MessageFields<'a> {
    /// `start` is the first part of `whole` bytes of stored content. Fields that it lacks are null.
    #[inline]
    pub(crate) fn new(head: &Head, start: &'a [u8], whole: u64) -> Self {
        match head.format {
            ContentFormat::Amqp10 => Self::Amqp10(amqp10::MessageFields::new(head, start, whole)),
            ContentFormat::OpenWire => Self::OpenWire(openwire::MessageFields::new(start)),
        }
    }

    /// Adds the number of earlier deliveries, and what was added to the message since it was stored.
    #[inline]
    pub(crate) fn with_history(self, deliveries: u32, overlay: Option<&'a Overlay>) -> Self {
        match self {
            Self::Amqp10(fields) => Self::Amqp10(fields.with_history(deliveries, overlay)),
            Self::OpenWire(fields) => Self::OpenWire(fields.with_history(deliveries, overlay)),
        }
    }
}

impl Fields for MessageFields<'_> {
    fn get(&self, field: Field<'_>) -> Value<'_> {
        match self {
            Self::Amqp10(fields) => fields.get(field),
            Self::OpenWire(fields) => fields.get(field),
        }
    }
}

/// Returns the length of what precedes the body, if `start` reaches that. The formats differ in their first byte.
pub(crate) fn fields_length(start: &[u8]) -> Option<usize> {
    match Message::from_stored(start) {
        Ok(message) => Some(start.len() - message.content.unwrap_or_default().len()),
        Err(_) => amqp10::fields_length(start),
    }
}

/// Returns the user id in stored content, which is empty if there is none. `start` is the first part of `whole` bytes,
/// and `None` means that it does not tell.
pub(crate) fn stored_user_id<'m>(head: &Head, start: &'m [u8], whole: u64) -> Option<&'m [u8]> {
    match head.format {
        ContentFormat::Amqp10 => amqp10::stored_user_id(head, start, whole),
        ContentFormat::OpenWire => Some(openwire::user_id(&Message::from_stored(start).ok()?).unwrap_or_default()),
    }
}
