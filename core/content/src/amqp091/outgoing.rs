//! From stored content to a content header.

use super::{DIRECT_REPLY_TO, EXCHANGE, EXTRAS, Envelope, ROUTING_KEY, extras};
use crate::amqp10::{DUPLICATE_ID, jms_correlation_id};
use crate::openwire::property_text;
use crate::replay::{REPLAYED, replay_of};
use crate::view::Outgoing;
use packhorse_amqp10::codec::{Data, MessageId};
use packhorse_amqp10::message::MessageView;
use packhorse_amqp091::{Properties, Table, Value};
use packhorse_model::Temporary;

/// The maximum length of a short string in AMQP 0-9-1.
const MAX_SHORT_BYTES: usize = 255;
const DELIVERY_COUNT: &str = "x-delivery-count";
/// Limits on the annotations that become headers. The headers must fit into one frame, and each
/// annotation takes a search for its name.
const MAX_ANNOTATIONS: usize = 32;
const MAX_ANNOTATION_BYTES: usize = 2048;

/// Memory that the conversions of successive messages share.
#[derive(Debug, Default)]
pub struct Buffers {
    pub(super) table: Vec<u8>,
    pub(super) other: Vec<u8>,
}

fn put_header(name: &str, data: Data<'_>, out: &mut Vec<u8>) {
    let value = match data {
        Data::Boolean(value) => Value::Bool(value),
        Data::Byte(value) => Value::I8(value),
        Data::Ubyte(value) => Value::U8(value),
        Data::Short(value) => Value::I16(value),
        Data::Ushort(value) => Value::U16(value),
        Data::Int(value) => Value::I32(value),
        Data::Uint(value) => Value::U32(value),
        Data::Long(value) => Value::I64(value),
        Data::Float(value) => Value::F32(value),
        Data::Double(value) => Value::F64(value),
        Data::Binary(value) => Value::Bytes(value),

        Data::Ulong(value) if let Ok(value) = value.try_into() => Value::I64(value),
        Data::Timestamp(at_ms @ 0..) => Value::Timestamp(at_ms.cast_unsigned() / 1000),
        Data::String(text) | Data::Symbol(text) => text.into(),
        Data::Null => Value::Void,
        other => {
            let text = property_text(other);
            let value = text.as_deref().map_or(Value::Void, Value::from);
            value.put_entry(name, out);
            return;
        }
    };
    value.put_entry(name, out);
}

/// Appends the routing key by which the default exchange reaches a reply-to address.
fn put_reply_to(address: &str, out: &mut Vec<u8>) {
    let name = address
        .strip_prefix("queue://")
        .or(address.strip_prefix("/queues/"))
        .unwrap_or(address);
    if Temporary::parse(name).is_some() {
        out.extend(DIRECT_REPLY_TO.bytes().chain([b'.']));
    }
    out.extend_from_slice(name.as_bytes());
}

/// Returns whether an annotation is the application's own, and has a name that a header can have.
fn is_application_annotation(name: &str) -> bool {
    const INTERNAL: [&str; 3] = ["x-opt-jms-", "x-opt-packhorse-", "x-opt-delivery-"];

    !matches!(name, EXCHANGE | ROUTING_KEY | EXTRAS | DELIVERY_COUNT)
        && name.starts_with("x-")
        && name.len() <= MAX_SHORT_BYTES
        && !INTERNAL.iter().any(|prefix| name.starts_with(prefix))
}

/// Appends the application's annotations that have simple values, unless a header has their name.
fn put_annotation_headers(view: &MessageView<'_>, table: &mut Vec<u8>) {
    let max_length = table.len() + MAX_ANNOTATION_BYTES;
    let annotations = view.message_annotations().unwrap_or_default();
    for (name, value) in annotations.iter().take(MAX_ANNOTATIONS) {
        if let Some(name) = name.as_text()
            && is_application_annotation(name)
            && !matches!(value.data(), Data::List(_) | Data::Map(_) | Data::Array(_))
            && table.len() + name.len() + value.as_bytes().len() <= max_length
            && Table(table).get(name).is_none()
        {
            put_header(name, value.data(), table);
        }
    }
}

/// Replaces `table` with a message's headers: its application properties, the `unmapped` headers
/// that could not become such, its annotations, and the delivery count.
#[inline]
fn put_headers(message: &Outgoing<'_>, unmapped: Table<'_>, table: &mut Vec<u8>) {
    let Outgoing { view, delivery, .. } = message;

    let replay = replay_of(delivery.overlay);
    table.clear();
    for (name, value) in view.application_properties().unwrap_or_default().iter() {
        let Some(name) = name.as_text() else { continue };
        let is_outdated = match name {
            DELIVERY_COUNT => delivery.deliveries > 0,
            REPLAYED => replay.is_some(),
            // Nothing else marks a dead letter in this protocol, so its queue would take it for a
            // duplicate if it came back.
            DUPLICATE_ID => message.is_dead_letter(),
            _ => false,
        };
        if name.len() <= MAX_SHORT_BYTES && !is_outdated {
            put_header(name, value.data(), table);
        }
    }
    table.extend_from_slice(unmapped.0);
    put_annotation_headers(view, table);
    if let Some(replay) = replay {
        Value::from(replay).put_entry(REPLAYED, table);
    }
    if delivery.deliveries > 0 {
        Value::I64(delivery.deliveries.into()).put_entry(DELIVERY_COUNT, table);
    }
}

/// Returns how a consumer of `queue` sees a message.
pub fn describe<'a>(
    message: &Outgoing<'a>,
    queue: &'a str,
    buffers: &'a mut Buffers,
) -> (Envelope<'a>, Properties<'a>) {
    let Outgoing {
        view,
        properties: stored,
        delivery,
        ..
    } = message;
    let Buffers { table, other } = buffers;

    // A message from another protocol has no extras.
    let extras = extras(view).unwrap_or_else(|| Properties {
        delivery_mode: Some(if delivery.head.persistent() { 2 } else { 1 }),
        priority: delivery.head.stated_priority(),
        ..Properties::default()
    });

    put_headers(message, extras.headers.unwrap_or_default(), table);

    // The ids and the reply-to are written one after the other into one buffer.
    other.clear();
    let mut put_id = |id: Option<MessageId<'_>>, header: &str| {
        let text = match id? {
            MessageId::String(text) => text.into(),
            id => jms_correlation_id(id),
        };
        // An id that is too long for its property goes into a header.
        if text.len() > MAX_SHORT_BYTES {
            Value::from(&*text).put_entry(header, table);
            return None;
        }

        let start = other.len();
        other.extend_from_slice(text.as_bytes());
        Some(start..other.len())
    };
    let message_id = put_id(stored.message_id, "x-message-id");
    let correlation_id = put_id(stored.correlation_id, "x-correlation-id");
    let reply_to = stored.reply_to.map(|address| {
        let start = other.len();
        put_reply_to(address, other);
        start..other.len()
    });
    let [message_id, correlation_id, reply_to] =
        [message_id, correlation_id, reply_to].map(|range| other.get(range?));

    let has_headers = extras.headers.is_some() || !table.is_empty();
    let properties = Properties {
        headers: if has_headers {
            Some(Table(table))
        } else {
            None
        },
        content_type: message
            .content_type()
            .map(str::as_bytes)
            .or(extras.content_type),
        content_encoding: stored
            .content_encoding
            .map(str::as_bytes)
            .or(extras.content_encoding),
        message_id: message_id.or(extras.message_id),
        correlation_id: correlation_id.or(extras.correlation_id),
        reply_to: reply_to.or(extras.reply_to),
        timestamp: stored
            .creation_time
            .and_then(|at_ms| u64::try_from(at_ms / 1000).ok())
            .or(extras.timestamp),
        message_type: stored.subject.map(str::as_bytes).or(extras.message_type),
        // Any sender can write the extras, but the broker has checked this field.
        user_id: stored.user_id,
        ..extras
    };

    let text = |name| view.message_annotation(name)?.as_text();
    let envelope = Envelope {
        exchange: text(EXCHANGE).unwrap_or_default(),
        key: text(ROUTING_KEY).unwrap_or(queue),
    };
    (envelope, properties)
}
