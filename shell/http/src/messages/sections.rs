//! The AMQP 1.0 sections before a message's body. Unlike the JSON fields, they have all of its
//! properties, with their types.

use super::json::{self, Object};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use packhorse_amqp10::message::{MessageView, write_data};
use packhorse_api::field;
use packhorse_api::messages::MessageFields;
use packhorse_content::{NewMessage, StoredMessage, amqp10, lenient_limits};
use packhorse_model::Head;
use serde_json::Value;

/// The query parameter that asks for the sections, and the field that has them.
pub(crate) const SECTIONS: &str = "amqp_sections";

/// Returns the sections in base64, unless the message has none that can be read.
pub(super) fn show(message: &StoredMessage<'_>) -> Option<String> {
    if message.head.is_opaque() {
        return None;
    }

    let encoded = message.encoded()?;
    let body_start = MessageView::stored(&encoded).layout().body_start();
    Some(BASE64_STANDARD.encode(&encoded[..body_start]))
}

/// Returns the head of a shown message, and its content with an empty body.
pub(crate) fn read(mut fields: Object) -> Result<(Head, Bytes), String> {
    let Some(Value::String(text)) = fields.remove(SECTIONS) else {
        return Ok(rebuild(fields)?.split(0, 0));
    };

    let mut encoded = BASE64_STANDARD
        .decode(text)
        .map_err(|error| error.to_string())?;
    write_data(&mut encoded, &[]);
    let view =
        MessageView::parse(&encoded, &lenient_limits()).map_err(|error| error.to_string())?;
    let (head, content_start) = amqp10::read(&view, false, 0);
    Ok((head, Bytes::from(encoded).slice(content_start..)))
}

/// Builds a header from the other fields, for a message that has no sections that can be read.
fn rebuild(mut fields: Object) -> Result<NewMessage, String> {
    fields.remove("node");
    fields.insert(field!(MessageFields.body).into(), "".into());
    json::parse(fields)
}
