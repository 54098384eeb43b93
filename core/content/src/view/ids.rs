//! Message ids and correlation ids, for the protocols that have them only as text.

use super::Outgoing;
use crate::amqp10;
use crate::amqp091::pulled::{UUID_PREFIX, is_pulled};
use packhorse_amqp10::codec::MessageId;
use std::borrow::Cow;

impl Outgoing<'_> {
    /// Returns one of the message's ids as text.
    #[inline]
    pub(crate) fn id_text<'a>(&self, id: MessageId<'a>) -> Cow<'a, str> {
        match id {
            MessageId::String(text) => text.into(),
            MessageId::Uuid(bytes) if is_pulled(&self.view) => amqp10::uuid(UUID_PREFIX, bytes),
            _ => amqp10::jms_correlation_id(id),
        }
    }
}

/// Gives an id that is not a string its type back, if the text is exactly its JMS notation.
pub(crate) fn correlation_id<'a>(text: &'a str, binary: &'a mut Vec<u8>) -> MessageId<'a> {
    let is_exact = |id: &MessageId<'_>| {
        !matches!(id, MessageId::String(_)) && amqp10::jms_correlation_id(*id) == text
    };
    amqp10::typed_id(text, binary)
        .filter(is_exact)
        .unwrap_or(MessageId::String(text))
}
