//! The fields that the broker derives from where a message is. Selectors and all protocols take
//! them from here.

use super::amqp10::added_annotation;
use super::view::Target;
use bytes::Bytes;
use packhorse_amqp10::codec::{self, ValueWriter};
use packhorse_amqp10::message::MessageView;
use packhorse_model::{
    BrokerId, ContentFormat, DeadLetter, EntryKey, Head, HeadFlags, Overlay, QueueId, QueueName,
};
use packhorse_openwire::{MessageId, ProducerId};
use packhorse_selector::Value;
use std::borrow::Cow;
use std::fmt::Write;

/// The annotation that names the topic of a message in a wildcard subscription, if its `to` does
/// not.
const TOPIC: &str = "x-opt-packhorse-topic";
/// The properties of a dead letter, as ActiveMQ Classic names them.
pub(crate) const FAILURE_CAUSE: &str = "dlqDeliveryFailureCause";
pub(crate) const ORIGINAL_EXPIRATION: &str = "originalExpiration";
/// The Java client tracks sequence numbers of this width.
const SEQUENCE_BITS: u32 = 31;

/// Makes an id for a message that has none. It is the same for every delivery of an entry, and
/// differs between entries.
///
/// An OpenWire client discards a message whose id it has seen. Sequence numbers can recur after a
/// restore, and those of non-persistent messages after any restart, so the id includes the arrival
/// time. Whole minutes suffice for a restore, and let the client, which tracks few producers, still
/// recognize real duplicates.
pub fn generated_id<'a>(
    broker: BrokerId,
    entry: EntryKey,
    head: &Head,
    buffer: &'a mut String,
) -> MessageId<'a> {
    buffer.clear();
    let _ = write!(
        buffer,
        "ID:packhorse-{:032x}-{:x}",
        u128::from_be_bytes(broker.0),
        entry.queue.0
    );

    let resolution_ms = if head.persistent() { 60_000 } else { 1 };
    let producer_id = ProducerId {
        connection_id: buffer.as_str().into(),
        session_id: (head.arrived_ms / resolution_ms).cast_signed(),
        value: (entry.sequence >> SEQUENCE_BITS).cast_signed(),
    };
    let producer_sequence_id = (entry.sequence % (1 << SEQUENCE_BITS)).cast_signed();
    MessageId {
        producer_id,
        producer_sequence_id,
        ..MessageId::default()
    }
}

/// Returns the entry that the text of a [`generated_id`] names.
pub fn generated_entry(id: &str) -> Option<EntryKey> {
    let (_broker, rest) = id.strip_prefix("ID:packhorse-")?.split_once('-')?;
    let mut parts = rest.split(':');
    let queue = u64::from_str_radix(parts.next()?, 16).ok()?;
    let _arrival = parts.next()?;
    let high: u64 = parts.next()?.parse().ok()?;
    let low: u64 = parts.next()?.parse().ok()?;

    Some(EntryKey {
        queue: QueueId(queue),
        sequence: (high << SEQUENCE_BITS) | low,
    })
}

/// Returns `JMSExpiration`, given the time that the content states or 0. `wall_offset_ms` turns
/// broker time into wall-clock time. A dead letter no longer expires, and a queue's default time to
/// live is not shown.
pub(crate) fn expiration(head: &Head, stated_ms: i64, wall_offset_ms: i64) -> i64 {
    match head.expires_ms() {
        Some(_) if stated_ms > 0 => stated_ms,
        Some(at_ms) if !head.flags.has(HeadFlags::TTL_IMPLIED) => {
            wall_offset_ms.saturating_add_unsigned(at_ms)
        }
        _ => 0,
    }
}

/// Returns the value of a dead letter's [`FAILURE_CAUSE`].
pub(crate) fn failure_cause(letter: &DeadLetter) -> &str {
    if letter.detail.is_empty() {
        letter.reason.as_str()
    } else {
        &letter.detail
    }
}

/// Returns the annotations that tell a wildcard subscriber the topic, unless the message names it.
/// `start` is the first part of the content.
pub fn topic_annotation(head: &Head, start: &[u8], topic: &QueueName) -> Option<Bytes> {
    // An OpenWire message always names its destination.
    if head.format == ContentFormat::OpenWire {
        return None;
    }

    let sections = if head.is_opaque() { &[] } else { start };
    if let Some(to) = MessageView::stored(sections).properties().to
        && Target::parse(to, true).name == topic.as_str()
    {
        return None;
    }

    let mut out = Vec::new();
    ValueWriter::map(&mut out, |map| {
        codec::put_symbol(map.next(), TOPIC);
        codec::put_string(map.next(), topic.as_str());
    });
    Some(out.into())
}

/// Returns the topic that [`topic_annotation`] has recorded.
pub(crate) fn annotated_topic(overlay: Option<&Overlay>) -> Option<Target<'_>> {
    let Value::Text(Cow::Borrowed(name)) = added_annotation(overlay, TOPIC)? else {
        return None;
    };
    Some(Target {
        name,
        is_topic: true,
    })
}

/// Returns where a message in the queue of this name was sent, given the destination that the
/// message states.
///
/// The queue of a subscription is named `TOPIC::…`, and the topic may be a pattern.
pub(crate) fn sent_to<'a>(queue: &'a str, stated: Option<Target<'a>>) -> Target<'a> {
    let is_pattern = |topic: &str| {
        topic
            .split('.')
            .any(|segment| matches!(segment, "*" | ">" | "#"))
    };

    match (queue.rsplit_once("::"), stated) {
        (_, Some(stated)) if stated.name == queue => stated,
        // A subscription with wildcards: only the message knows its topic.
        (Some((topic, _)), Some(stated)) if is_pattern(topic) => Target {
            is_topic: true,
            ..stated
        },
        (Some((topic, _)), _) => Target {
            name: topic,
            is_topic: true,
        },
        // A queue that a topic feeds, such as that of a virtual topic.
        (None, Some(stated)) if stated.is_topic => stated,
        (None, _) => Target {
            name: queue,
            is_topic: false,
        },
    }
}
