//! The exchange and the routing key of a letter that an operator has retried.
//!
//! A dead-letter exchange replaces both in the content, which a retry does not rewrite. The retry
//! marks the overlay instead, and consumers then get the original ones from `x-death`.

use super::{EXCHANGE, Envelope, Mark, ROUTING_KEY, deaths, structured_headers};
use crate::classic::copy_entries;
use bytes::Bytes;
use packhorse_amqp10::codec::{self, Map, ValueWriter};
use packhorse_amqp10::message::MessageView;
use packhorse_model::Overlay;

/// Makes a letter of a dead-letter exchange show the envelope that it had before its latest death.
pub fn mark_retried(overlay: &mut Overlay) {
    overlay.annotations = Mark::Retried.add_to_overlay(overlay, &[]);
}

/// Returns the original envelope, if the message is a retried letter of a dead-letter exchange.
#[cold]
pub(crate) fn original_envelope<'a>(
    view: &MessageView<'a>,
    overlay: &Overlay,
) -> Option<Envelope<'a>> {
    Mark::Retried.read_overlay(overlay)?;
    // Without this annotation, `x-death` is only a header that a publisher has copied.
    view.message_annotation(Mark::Recipients.name())?;

    let (.., death) = deaths(structured_headers(view)).next()?;
    Some(Envelope {
        exchange: death.get("exchange")?.as_text()?,
        key: death.get("routing-keys")?.items().next()?.as_text()?,
    })
}

/// Replaces the mark of a retry with the original envelope. `added` are the annotations that an
/// AMQP 1.0 consumer gets from `overlay`, and `start` is the first part of the content.
pub(crate) fn resolve_mark(added: Bytes, overlay: &Overlay, start: &[u8]) -> Bytes {
    if Mark::Retried.read_overlay(overlay).is_none() {
        return added;
    }

    let others = Map::from_encoded(&added, &crate::lenient_limits()).ok();
    let mut out = Vec::new();
    ValueWriter::map(&mut out, |map| {
        copy_entries(map, others, |name| name != Mark::Retried.name());

        if let Some(original) = original_envelope(&MessageView::stored(start), overlay) {
            for (name, text) in [(EXCHANGE, original.exchange), (ROUTING_KEY, original.key)] {
                codec::put_symbol(map.next(), name);
                codec::put_string(map.next(), text);
            }
        }
    });
    out.into()
}
