//! The mark of a message that an operator has replayed.

use crate::amqp10::added_annotation;
use crate::amqp091::Mark;
use crate::classic::copy_entries;
use crate::{lenient_limits, merge_annotations};
use bytes::Bytes;
use packhorse_amqp10::codec::{self, Map, ValueWriter};
use packhorse_amqp10::message::{MessageView, Section};
use packhorse_model::Overlay;
use packhorse_selector::Value;
use std::borrow::Cow;

/// The annotation with the id of the replay. Protocols without annotations show it as a property.
pub const REPLAYED: &str = "x-opt-packhorse-replayed";
/// The same as a property for Qpid JMS, which shows no annotations, and no property whose name is
/// not a Java identifier.
pub const REPLAYED_FOR_JMS: &str = "packhorse_replayed";

/// Returns the annotations of an overlay with the mark of a replay.
pub fn mark(overlay: &Overlay, replay: &str) -> Bytes {
    let mut added = Vec::new();
    ValueWriter::map(&mut added, |map| {
        codec::put_symbol(map.next(), REPLAYED);
        codec::put_string(map.next(), replay);
    });
    merge_annotations(&overlay.annotations, &added)
}

/// Returns the id of the replay that has made a message, if any.
#[inline]
pub fn replay_of(overlay: Option<&Overlay>) -> Option<&str> {
    let overlay = overlay?;
    match added_annotation(Some(overlay), REPLAYED)? {
        Value::Text(Cow::Borrowed(replay)) => Some(replay),
        _ => None,
    }
}

/// Appends AMQP 1.0 `content` from the offset `from` through its application properties, to which it
/// adds [`REPLAYED_FOR_JMS`]. Returns the offset at which the content resumes.
#[cold]
pub(crate) fn put_jms_property(
    out: &mut Vec<u8>,
    content: &[u8],
    view: &MessageView<'_>,
    from: usize,
    replay: &str,
) -> usize {
    let body_start = view.layout().body_start();
    let section = view.layout().application_properties();
    let section_start = if section.is_empty() {
        body_start
    } else {
        section.start
    };
    out.extend_from_slice(&content[from..section_start]);

    codec::put_descriptor(out, Section::ApplicationProperties.code().into());
    ValueWriter::map(out, |map| {
        copy_entries(map, view.application_properties(), |name| {
            name != REPLAYED_FOR_JMS
        });
        codec::put_string(map.next(), REPLAYED_FOR_JMS);
        codec::put_string(map.next(), replay);
    });
    body_start
}

/// Removes the marks of replays, restores, retries and drains from the annotations that a consumer
/// adds. With them, it could hide a message from a replay, or falsify when it left.
#[cold]
pub fn without_marks(annotations: Bytes) -> Bytes {
    let marks = [
        REPLAYED,
        Mark::ReplayOriginal.name(),
        Mark::HandedOver.name(),
        Mark::Restored.name(),
        Mark::Origin.name(),
        Mark::Retried.name(),
        Mark::TimeToLive.name(),
        Mark::FirstSent.name(),
    ];
    without(annotations, &marks)
}

/// Removes [`Mark::Origin`] and [`Mark::TimeToLive`], which only retained messages have.
pub fn remove_origin(overlay: &mut Overlay) {
    let marks = [Mark::Origin, Mark::TimeToLive];
    if marks
        .iter()
        .all(|mark| mark.read_overlay(overlay).is_none())
    {
        return;
    }

    let kept = without(overlay.annotations.clone(), &marks.map(Mark::name));
    overlay.annotations = omit_if_empty(kept);
}

fn omit_if_empty(annotations: Bytes) -> Bytes {
    let is_empty =
        Map::from_encoded(&annotations, &lenient_limits()).is_ok_and(|map| map.is_empty());
    if is_empty { Bytes::new() } else { annotations }
}

/// Returns the annotations of an overlay for a consumer, who must not learn an operator's name.
#[inline]
pub(crate) fn shown_annotations(overlay: &Overlay) -> Bytes {
    let hidden = [Mark::Restored, Mark::FirstSent].map(Mark::name);
    let occurs = |name: &&str| {
        let mut windows = overlay.annotations.windows(name.len());
        windows.any(|bytes| bytes == name.as_bytes())
    };

    if hidden.iter().any(occurs) {
        return omit_if_empty(without(overlay.annotations.clone(), &hidden));
    }
    overlay.annotations.clone()
}

/// Records when a message first arrived, by the wall clock, and under which sequence number, unless
/// the overlay already says so.
pub fn mark_first_sent(overlay: &mut Overlay, wall_ms: i64, sequence: u64) {
    if first_sent(overlay).is_none() {
        let value = [wall_ms.to_be_bytes(), sequence.to_be_bytes()].concat();
        overlay.annotations = Mark::FirstSent.add_to_overlay(overlay, &value);
    }
}

/// Returns the time and the sequence number that [`mark_first_sent`] has recorded.
pub fn first_sent(overlay: &Overlay) -> Option<(i64, u64)> {
    let (wall_ms, sequence) = Mark::FirstSent.read_overlay(overlay)?.split_first_chunk()?;
    let sequence = u64::from_be_bytes(sequence.try_into().ok()?);
    Some((i64::from_be_bytes(*wall_ms), sequence))
}

#[cold]
fn without(annotations: Bytes, marks: &[&str]) -> Bytes {
    let map = Map::from_encoded(&annotations, &lenient_limits()).ok();
    if !map.is_some_and(|map| marks.iter().any(|name| map.get(name).is_some())) {
        return annotations;
    }

    let mut kept = Vec::new();
    ValueWriter::map(&mut kept, |to| {
        copy_entries(to, map, |name| !marks.contains(&name))
    });
    kept.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_cannot_add_the_mark() {
        let mut overlay = Overlay::default();
        overlay.annotations = Mark::Recipients.add_to_overlay(&overlay, b"other");
        overlay.annotations = mark(&overlay, "7");
        assert_eq!(replay_of(Some(&overlay)), Some("7"));

        overlay.annotations = without_marks(overlay.annotations);
        assert_eq!(replay_of(Some(&overlay)), None);
        assert!(Mark::Recipients.read_overlay(&overlay).is_some());
    }
}
