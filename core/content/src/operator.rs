//! The messages that operators read from queues and put into them. The module of each format adds its conversions.

use super::MessageFields;
use bytes::Bytes;
use packhorse_model::{ContentFormat, DeadLetter, Head, Overlay};
use packhorse_selector::{Field, Fields, Value};

/// A message that was read from a queue or a store for display or export.
#[derive(Clone, Debug)]
pub struct StoredMessage<'a> {
    /// Its head.
    pub head: Head,
    /// Its content, or the start of it. `None` if that was not read.
    pub content: Option<Bytes>,
    /// The length of all of its content.
    pub bytes: u64,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// Its dead-letter record, and annotations that consumers added.
    pub overlay: &'a Overlay,
    /// The broker time at which it was read, in milliseconds.
    pub now_ms: u64,
}

impl StoredMessage<'_> {
    /// Returns whether all of the content was read.
    pub fn is_complete(&self) -> bool {
        self.content.as_ref().is_some_and(|content| content.len() as u64 == self.bytes)
    }

    /// Returns the message id as a JMS client prints it.
    pub fn jms_id(&self) -> Option<String> {
        self.text(Field::MessageId)
    }

    /// Returns the id of the message group.
    pub fn group(&self) -> Option<String> {
        self.text(Field::GroupId)
    }

    fn text(&self, field: Field<'_>) -> Option<String> {
        if let Value::Text(text) = self.fields().get(field) { Some(text.into()) } else { None }
    }

    /// Returns the fields that a selector sees.
    pub fn fields(&self) -> MessageFields<'_> {
        MessageFields::new(&self.head, self.content.as_deref().unwrap_or_default(), self.bytes)
            .with_history(self.deliveries, Some(self.overlay))
    }
}

/// A well-formed message from an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewMessage {
    /// The message as a producer would send it.
    pub(crate) encoded: Bytes,
    pub(crate) format: ContentFormat,
    pub(crate) message_format: u32,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// Overrides a delay in the annotations.
    pub delay_ms: Option<u64>,
    /// Its history, if it is a dead letter.
    pub dead_letter: Option<Box<DeadLetter>>,
}
