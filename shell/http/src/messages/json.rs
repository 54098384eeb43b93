//! Messages as JSON, for operators and scripts (`docs/reference/message-json.md`).

mod compose;
mod headers;
pub mod print;

pub(super) use compose::{edit, parse};

use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_amqp10::codec::{Data, Map, MessageId, Value};
use packhorse_amqp10::message::{BodySection, MessageView};
use packhorse_content::{Original, StoredMessage, lenient_limits};
use packhorse_model::{DeadLetter, Sequence};
use serde_json::{Value as Json, json};

pub(super) type Object = serde_json::Map<String, Json>;

const DEFAULT_PRIORITY: u8 = 4;
/// Length of a body section's descriptor, type code and 32-bit size.
const BODY_FRAMING_BYTES: usize = 8;
/// An export omits the readable copy of a larger body.
const READABLE_BYTES: u64 = 1 << 20;

/// Returns whether this is the message id, as JSON shows it or as a JMS client prints it.
pub(super) fn has_id(message: &StoredMessage<'_>, wanted: &str) -> bool {
    let id = message
        .view()
        .and_then(|view| view.properties().message_id)
        .map(id_json);
    message.jms_id().as_deref() == Some(wanted)
        || id.is_some_and(|id| id == wanted || id["base64"] == wanted)
}

/// Returns the body as far as it was read: text and binary data as they are, and other values as
/// JSON.
pub(super) fn body(message: &StoredMessage<'_>) -> Vec<u8> {
    let message = &*message.as_amqp10();
    let Some(view) = message.view() else {
        return message.content.as_deref().unwrap_or_default().into();
    };
    if !message.is_complete() {
        return view
            .bytes()
            .get(view.layout().body_start() + BODY_FRAMING_BYTES..)
            .unwrap_or_default()
            .into();
    }

    join_body(&view, |value| {
        value.as_binary().or(value.as_text().map(str::as_bytes))
    })
}

/// Concatenates the body sections. A value for which `plain` has no bytes is written as JSON.
fn join_body(view: &MessageView<'_>, plain: for<'a> fn(Value<'a>) -> Option<&'a [u8]>) -> Vec<u8> {
    let mut body = Vec::new();
    for section in view.body() {
        match section {
            BodySection::Data(bytes) => body.extend_from_slice(bytes),
            BodySection::Value(value) if let Some(bytes) = plain(value) => {
                body.extend_from_slice(bytes)
            }
            _ => body.extend_from_slice(section_json(section).to_string().as_bytes()),
        }
    }
    body
}

/// Returns the header, the properties and the annotations, and the body if `with_body` and it is
/// complete.
pub(super) fn fields(message: &StoredMessage<'_>, with_body: bool) -> Object {
    let message = &*message.as_amqp10();
    let encoded = match message.encoded() {
        Some(encoded) if !message.head.is_opaque() => encoded,
        _ => Default::default(),
    };
    let total = message.is_complete().then_some(encoded.len() as u64);
    let mut object = match MessageView::parse_prefix(&encoded, total, &lenient_limits()) {
        Ok(Some(view)) if with_body && message.is_complete() => message_json(&view),
        Ok(Some(view)) => head_json(&view),
        _ => Object::new(),
    };

    object.insert("durable".into(), message.head.persistent().into());
    object.insert("priority".into(), message.head.shown_priority().into());
    object.insert("delivery_count".into(), message.deliveries.into());

    if let Some(letter) = &message.overlay.dead_letter {
        object.insert("dead_letter".into(), letter_json(letter));
    }
    object
}

pub(super) fn letter_json(letter: &DeadLetter) -> Json {
    json!({
        "reason": letter.reason.as_str(),
        "detail": letter.detail,
        "origin": letter.address.as_str(),
        "sequence": letter.sequence.to_string(),
        "deliveries": letter.deliveries,
    })
}

/// Returns an object from which [`parse`] restores the content byte for byte, or `None` if the
/// content is incomplete.
pub(super) fn export(
    message: &StoredMessage<'_>,
    sequence: Sequence,
    due_in_ms: Option<u64>,
) -> Option<Json> {
    if !message.is_complete() {
        return None;
    }

    let readable = message.as_amqp10();
    let mut object = fields(&readable, readable.bytes <= READABLE_BYTES);
    // An annotation has the same headers.
    object.remove("headers");
    if let Some(original) = Original::of(&message.head) {
        object.insert(
            original.field.into(),
            BASE64_STANDARD.encode((original.export)(message)?).into(),
        );
    } else if parse(object.clone()).ok().map(|parsed| parsed.content()) != message.content {
        // The readable fields lose something, such as a type, so the encoded message is added.
        object.insert(
            "amqp".into(),
            BASE64_STANDARD.encode(message.encoded()?).into(),
        );
    }

    if message.head.is_opaque() {
        object.insert(
            "message_format".into(),
            message.head.delivery_format().into(),
        );
    }

    let states_delay = object
        .get("annotations")
        .is_some_and(|annotations| annotations.get("x-opt-delivery-delay").is_some());
    if let Some(delay_ms) = due_in_ms {
        object.insert("delay_ms".into(), delay_ms.into());
    } else if states_delay {
        // The delay has passed, and an import must not apply it again.
        object.insert("delay_ms".into(), 0.into());
    }

    object.insert("sequence".into(), sequence.to_string().into());
    Some(object.into())
}

/// Returns a whole AMQP 1.0 message as a JSON object.
pub fn message_json(view: &MessageView<'_>) -> serde_json::Map<String, Json> {
    let mut object = head_json(view);
    object.insert("body".into(), body_json(view));
    object
}

fn head_json(view: &MessageView<'_>) -> Object {
    let header = view.header();
    let properties = view.properties();
    let fields = [
        ("durable", json!(header.durable.unwrap_or(false))),
        (
            "priority",
            json!(header.priority.unwrap_or(DEFAULT_PRIORITY)),
        ),
        ("delivery_count", json!(header.delivery_count.unwrap_or(0))),
        ("ttl_ms", json!(header.ttl)),
        ("headers", headers::headers_json(view)),
        ("message_id", json!(properties.message_id.map(id_json))),
        (
            "correlation_id",
            json!(properties.correlation_id.map(id_json)),
        ),
        ("to", json!(properties.to)),
        ("reply_to", json!(properties.reply_to)),
        ("subject", json!(properties.subject)),
        ("content_type", json!(properties.content_type)),
        ("content_encoding", json!(properties.content_encoding)),
        ("group_id", json!(properties.group_id)),
        ("creation_time", json!(properties.creation_time)),
        (
            "absolute_expiry_time",
            json!(properties.absolute_expiry_time),
        ),
        (
            "properties",
            json!(view.application_properties().map(map_json)),
        ),
        (
            "annotations",
            json!(view.message_annotations().map(map_json)),
        ),
    ];

    fields
        .into_iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| (key.into(), value))
        .collect()
}

fn body_json(view: &MessageView<'_>) -> Json {
    let mut sections: Vec<_> = view.body().map(section_json).collect();
    if sections.len() == 1 {
        sections.remove(0)
    } else {
        Json::Array(sections)
    }
}

fn section_json(section: BodySection<'_>) -> Json {
    match section {
        BodySection::Data(bytes) => binary_json(bytes),
        BodySection::Value(value) => value_json(&value),
        BodySection::Sequence(list) => list.iter().map(|item| value_json(&item)).collect(),
    }
}

fn id_json(id: MessageId<'_>) -> Json {
    match id {
        MessageId::Ulong(number) => number.to_string().into(),
        MessageId::Uuid(bytes) => uuid_json(bytes),
        MessageId::Binary(bytes) => binary_json(bytes),
        MessageId::String(text) => text.into(),
    }
}

fn key_text(key: &Value<'_>) -> String {
    key.as_text()
        .map_or_else(|| value_json(key).to_string(), Into::into)
}

fn map_json(map: Map<'_>) -> Json {
    map.iter()
        .map(|(key, value)| (key_text(&key), value_json(&value)))
        .collect()
}

/// Returns an AMQP 1.0 value as JSON. Integers that JSON readers cannot hold exactly become
/// strings.
pub fn value_json(value: &Value<'_>) -> Json {
    const EXACT: i128 = 1 << 53;
    if let Some(number) = value.as_integer() {
        return if number.abs() <= EXACT {
            (number as i64).into()
        } else {
            number.to_string().into()
        };
    }

    match value.data() {
        Data::Null => Json::Null,
        Data::Boolean(flag) => flag.into(),
        Data::Float(number) => number.into(),
        Data::Double(number) => number.into(),
        Data::Char(character) => character.to_string().into(),
        Data::Timestamp(ms) => ms.into(),
        Data::Uuid(bytes) => uuid_json(bytes),
        Data::Binary(bytes) => binary_json(bytes),
        Data::String(text) | Data::Symbol(text) => text.into(),
        Data::List(list) => list.iter().map(|item| value_json(&item)).collect(),
        Data::Map(map) => map_json(map),
        Data::Described(_, value) => value_json(&value),
        other => format!("{other:?}").into(),
    }
}

fn uuid_json(bytes: [u8; 16]) -> Json {
    uuid::Uuid::from_bytes(bytes).to_string().into()
}

fn binary_json(bytes: &[u8]) -> Json {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": BASE64_STANDARD.encode(bytes) }),
    }
}
