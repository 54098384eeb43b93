//! Messages that a bridge has pulled from RabbitMQ.
//!
//! RabbitMQ converts them to AMQP 1.0: the id `urn:uuid:…` becomes a UUID, and the header `CC` an
//! annotation. They are stored in that form, because their sender may have used it too. A mark makes
//! the conversion to AMQP 0-9-1 reverse these changes.

use super::Mark;
use packhorse_amqp10::codec::MessageId;
use packhorse_amqp10::message::MessageView;

/// What precedes a UUID in RabbitMQ's notation.
pub(crate) const UUID_PREFIX: &str = "urn:uuid:";
/// The annotation for the header `CC`.
pub(super) const COPY_KEYS: &str = "x-cc";

/// Returns the first part of an AMQP 1.0 message from RabbitMQ with [`Mark::Pulled`]. Returns `None`
/// if the message needs no mark, or if its body does not begin in this part.
pub fn mark_pulled(start: &[u8]) -> Option<Vec<u8>> {
    let view = MessageView::parse_prefix(start, None, &crate::lenient_limits()).ok()??;
    let properties = view.properties();
    let is_uuid = |id| matches!(id, Some(MessageId::Uuid(_)));
    let needs_mark = is_uuid(properties.message_id)
        || is_uuid(properties.correlation_id)
        || view.message_annotation(COPY_KEYS).is_some();
    if !needs_mark {
        return None;
    }

    let (_, content_start) = crate::amqp10::read(&view, false, 0);
    let (header, content) = start.split_at(content_start);
    Some([header, &Mark::Pulled.replace(content, Some(&[]))].concat())
}

pub(crate) fn is_pulled(view: &MessageView<'_>) -> bool {
    view.message_annotation(Mark::Pulled.name()).is_some()
}
