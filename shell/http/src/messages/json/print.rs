//! What the command line prints of a received AMQP 1.0 message, and of stored content in a dump.

use super::{Object, join_body, message_json};
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_amqp10::codec::{Data, DecodeError};
use packhorse_amqp10::message::MessageView;
use packhorse_content::{lenient_limits, parse_stored};
use packhorse_model::Head;

type Parsed<'a> = Result<MessageView<'a>, DecodeError>;

/// Returns an encoded message as a JSON object. For a malformed one, that has the error and the
/// bytes.
pub fn document(encoded: &[u8]) -> Object {
    fields(encoded, MessageView::parse(encoded, &lenient_limits()))
}

/// Returns the body of an encoded message: data sections and a string as they are, and other values
/// as JSON.
pub fn body_line(encoded: &[u8]) -> Vec<u8> {
    match MessageView::parse(encoded, &lenient_limits()) {
        Ok(view) => join_body(&view, |value| value.as_str().map(str::as_bytes)),
        Err(_) => encoded.to_vec(),
    }
}

/// Like [`body_line`], but also unwraps a symbol, a binary value and null.
pub fn body_raw(encoded: &[u8]) -> Vec<u8> {
    raw(encoded, MessageView::parse(encoded, &lenient_limits()))
}

/// Returns the body that a dump previews, which is empty for content that would need a conversion.
pub fn dumped_body(head: &Head, content: &[u8]) -> Vec<u8> {
    parse_stored(head, content)
        .map(|parsed| raw(content, parsed))
        .unwrap_or_default()
}

/// Returns stored content as a dump shows it.
pub fn dumped_fields(head: &Head, content: &[u8]) -> Object {
    let mut fields = parse_stored(head, content)
        .map_or_else(|| opaque(content), |parsed| fields(content, parsed));
    // The header is not stored with the content, so these would only show its defaults.
    fields.retain(|name, _| !["delivery_count", "durable", "priority"].contains(&name.as_str()));
    fields
}

fn fields(bytes: &[u8], parsed: Parsed<'_>) -> Object {
    match parsed {
        Ok(view) => message_json(&view),
        Err(error) => {
            let mut object = opaque(bytes);
            object.insert("not_a_message".into(), error.to_string().into());
            object
        }
    }
}

fn raw(bytes: &[u8], parsed: Parsed<'_>) -> Vec<u8> {
    let Ok(view) = parsed else {
        return bytes.to_vec();
    };
    join_body(&view, |value| match value.data() {
        Data::String(text) | Data::Symbol(text) => Some(text.as_bytes()),
        Data::Binary(bytes) => Some(bytes),
        Data::Null => Some(&[]),
        _ => None,
    })
}

fn opaque(bytes: &[u8]) -> Object {
    Object::from_iter([("base64".into(), BASE64_STANDARD.encode(bytes).into())])
}
