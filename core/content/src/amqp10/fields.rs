//! The fields of a stored message under their JMS names, with the values that a Qpid JMS consumer
//! would see.

use super::{CONTENT_TYPE, reply_to, shown_content_type, times};
use crate::openwire::property_text;
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, Data, Map, MessageId};
use packhorse_amqp10::message::MessageView;
use packhorse_model::Overlay;
use packhorse_selector::{Field, Value};
use std::borrow::Cow;
use std::fmt::Write;

/// A prefix of this length holds all sections before the body.
pub const FIELDS_BYTES: u32 = 1 << 20;

/// What follows `ID:` when an id is not a plain string.
const ID_TYPES: [&str; 5] = [
    "AMQP_UUID:",
    "AMQP_ULONG:",
    "AMQP_BINARY:",
    "AMQP_STRING:",
    "AMQP_NO_PREFIX:",
];

/// Returns an application property, or else an annotation if the name has their prefix.
fn property<'a>(view: &MessageView<'a>, name: &str) -> Value<'a> {
    match view.application_property(name) {
        Some(value) => convert(value),
        None if name.starts_with("x-") => {
            view.message_annotation(name).map_or(Value::Null, convert)
        }
        None if name == CONTENT_TYPE => text(shown_content_type(view)),
        None => Value::Null,
    }
}

/// Returns a field of the content. Fields that come from the head or the queue are null.
pub(crate) fn field<'a>(view: &MessageView<'a>, field: Field<'_>) -> Value<'a> {
    let properties = || view.properties();
    let timestamp = || properties().creation_time.unwrap_or(0);

    match field {
        Field::Property(name) => property(view, name),
        Field::MessageId => properties()
            .message_id
            .map(jms_message_id)
            .map_or(Value::Null, Value::Text),
        Field::CorrelationId => properties()
            .correlation_id
            .map(jms_correlation_id)
            .map_or(Value::Null, Value::Text),
        Field::Timestamp => Value::Integer(timestamp()),
        Field::Type => text(properties().subject),
        Field::Expiration => Value::Integer(properties().absolute_expiry_time.unwrap_or(0)),
        Field::DeliveryTime => Value::Integer(times::delivery_time(view, timestamp())),
        Field::ReplyTo => {
            reply_to(view).map_or(Value::Null, |target| Value::Text(target.jms_name().into()))
        }
        Field::GroupId => text(properties().group_id),
        Field::GroupSequence => {
            let sequence = properties().group_sequence.unwrap_or(0);
            Value::Integer(sequence.cast_signed().into())
        }
        Field::UserId => {
            let id = properties().user_id.filter(|id| !id.is_empty());
            id.map_or(Value::Null, |id| Value::Text(String::from_utf8_lossy(id)))
        }
        Field::DeliveryMode
        | Field::Priority
        | Field::Redelivered
        | Field::DeliveryCount
        | Field::Destination => Value::Null,
    }
}

/// Returns an annotation that a consumer or the broker has added to a message.
pub(crate) fn added_annotation<'a>(overlay: Option<&'a Overlay>, name: &str) -> Option<Value<'a>> {
    Map::from_encoded(&overlay?.annotations, &Limits::default())
        .ok()?
        .get(name)
        .map(convert)
}

fn text(text: Option<&str>) -> Value<'_> {
    text.map_or(Value::Null, |text| Value::Text(text.into()))
}

/// Converts an AMQP value to a selector's value.
fn convert(value: codec::Value<'_>) -> Value<'_> {
    match value.data() {
        Data::Null => Value::Null,
        Data::Boolean(value) => Value::Bool(value),
        Data::Float(number) => Value::Float(number),
        Data::Double(number) => Value::Double(number),
        Data::Timestamp(ms) => Value::Integer(ms),
        Data::String(text) | Data::Symbol(text) => Value::Text(text.into()),
        Data::List(_) | Data::Map(_) | Data::Array(_) | Data::Described(..) => Value::Other,
        data => match value.as_integer().map(i64::try_from) {
            Some(Ok(number)) => Value::Integer(number),
            _ => property_text(data).map_or(Value::Null, Value::Text),
        },
    }
}

/// Returns a message id in the notation of the AMQP JMS mapping.
pub(crate) fn jms_message_id(id: MessageId<'_>) -> Cow<'_, str> {
    match id {
        MessageId::String(id) if !id.starts_with("ID:") => format!("ID:AMQP_NO_PREFIX:{id}").into(),
        _ => jms_correlation_id(id),
    }
}

/// Returns a correlation id in the notation of the AMQP JMS mapping. Unlike a message id, a string
/// needs no `ID:`.
pub(crate) fn jms_correlation_id(id: MessageId<'_>) -> Cow<'_, str> {
    let looks_typed = |id: &str| {
        id.strip_prefix("ID:")
            .is_some_and(|id| ID_TYPES.iter().any(|prefix| id.starts_with(prefix)))
    };

    match id {
        MessageId::String(id) if looks_typed(id) => format!("ID:AMQP_STRING:{id}").into(),
        MessageId::String(id) => id.into(),
        MessageId::Ulong(id) => format!("ID:AMQP_ULONG:{id}").into(),
        MessageId::Uuid(id) => uuid("ID:AMQP_UUID:", id),
        MessageId::Binary(id) => {
            let mut text = String::from("ID:AMQP_BINARY:");
            for byte in id {
                let _ = write!(text, "{byte:02X}");
            }
            text.into()
        }
    }
}

/// Parses the JMS notation of an AMQP id, so that a requester finds its own message id in the
/// reply.
pub(crate) fn typed_id<'a>(id: &'a str, binary: &'a mut Vec<u8>) -> Option<MessageId<'a>> {
    let decode_hex = |hex: &str| -> Option<Vec<u8>> {
        (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok())
            .collect()
    };

    match id.strip_prefix("ID:AMQP_")?.split_once(':')? {
        ("NO_PREFIX" | "STRING", text) => Some(MessageId::String(text)),
        ("ULONG", number) => number.parse().ok().map(MessageId::Ulong),
        ("UUID", uuid) => decode_hex(&uuid.replace('-', ""))?
            .try_into()
            .ok()
            .map(MessageId::Uuid),
        ("BINARY", hex) => {
            *binary = decode_hex(hex)?;
            Some(MessageId::Binary(binary))
        }
        _ => None,
    }
}

/// Formats a UUID with its hyphens, after `prefix`.
pub(crate) fn uuid(prefix: &str, bytes: [u8; 16]) -> Cow<'static, str> {
    let mut text = format!("{prefix}{:032x}", u128::from_be_bytes(bytes));
    // Insert from the back, so that the earlier positions stay valid.
    for at in [20, 16, 12, 8] {
        text.insert(prefix.len() + at, '-');
    }
    text.into()
}
