//! What the command line prints of a received AMQP 1.0 message, and of stored content in a dump.

use super::{Object, join_body, lenient, message_json};
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_amqp10::codec::{Data, Value};
use packhorse_amqp10::message::MessageView;
use packhorse_model::{ContentFormat, Head};

/// Returns an encoded message as a JSON object. For a malformed one, that has the error and the bytes.
pub fn document(encoded: &[u8]) -> Object {
    match MessageView::parse(encoded, &lenient()) {
        Ok(view) => message_json(&view),
        Err(error) => opaque(encoded).into_iter().chain([("not_a_message".into(), error.to_string().into())]).collect(),
    }
}

/// Returns the body of an encoded message: data sections and a string as they are, and other values as JSON.
pub fn body_line(encoded: &[u8]) -> Vec<u8> {
    body_or_all(encoded, |value| value.as_str().map(str::as_bytes))
}

/// Like [`body_line`], but also unwraps a symbol, a binary value and null.
pub fn body_raw(encoded: &[u8]) -> Vec<u8> {
    body_or_all(encoded, |value| match value.data() {
        Data::String(text) | Data::Symbol(text) => Some(text.as_bytes()),
        Data::Binary(bytes) => Some(bytes),
        Data::Null => Some(&[]),
        _ => None,
    })
}

/// Returns the body that a dump previews, which is empty for a format that a dump does not decode.
pub fn dumped_body(head: &Head, content: &[u8]) -> Vec<u8> {
    match head.format {
        ContentFormat::Amqp10 => body_raw(content),
        ContentFormat::OpenWire => Vec::new(),
    }
}

/// Returns stored content as a dump shows it.
pub fn dumped_fields(head: &Head, content: &[u8]) -> Object {
    match head.format {
        ContentFormat::Amqp10 => {
            let mut fields = document(content);
            // The header is not stored with the content, so these would only show its defaults.
            fields.retain(|name, _| !["delivery_count", "durable", "priority"].contains(&name.as_str()));
            fields
        }
        ContentFormat::OpenWire => opaque(content),
    }
}

fn body_or_all(encoded: &[u8], plain: for<'a> fn(Value<'a>) -> Option<&'a [u8]>) -> Vec<u8> {
    MessageView::parse(encoded, &lenient()).map_or_else(|_| encoded.to_vec(), |view| join_body(&view, plain))
}

fn opaque(bytes: &[u8]) -> Object {
    Object::from_iter([("base64".into(), BASE64_STANDARD.encode(bytes).into())])
}
