//! Message ids and correlation ids, for the protocols that have them only as text.

use crate::amqp10;
use packhorse_amqp10::codec::MessageId;
use std::borrow::Cow;

pub(crate) fn id_text(id: MessageId<'_>) -> Cow<'_, str> {
    if let MessageId::String(text) = id {
        text.into()
    } else {
        amqp10::jms_correlation_id(id)
    }
}

/// Gives an id that is not a string its type back, if the text is exactly how [`id_text`]
/// shows that id.
pub(crate) fn correlation_id<'a>(text: &'a str, binary: &'a mut Vec<u8>) -> MessageId<'a> {
    let is_exact = |id: &MessageId<'_>| {
        !matches!(id, MessageId::String(_)) && amqp10::jms_correlation_id(*id) == text
    };
    amqp10::typed_id(text, binary)
        .filter(is_exact)
        .unwrap_or(MessageId::String(text))
}
