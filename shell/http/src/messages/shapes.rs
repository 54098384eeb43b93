//! Turns the broker's reports into the messages of responses.

use super::filter::state_name;
use super::json;
use crate::clients::Links;
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_api::field;
use packhorse_api::messages::{Holder, Message, MessageFields};
use packhorse_broker::MessageReport;
use serde_json::Value;

const PREVIEW_CHARS: usize = 200;
/// A list omits the body of a larger message.
const LISTED_BYTES: u64 = 4096;

pub(super) fn listed(report: &MessageReport, links: &Links) -> Message {
    message(report, links, LISTED_BYTES)
}

pub(super) fn whole(report: &MessageReport, links: &Links) -> Message {
    Message {
        body_base64: Some(BASE64_STANDARD.encode(json::body(&report.stored()))),
        ..message(report, links, u64::MAX)
    }
}

fn message(report: &MessageReport, links: &Links, max_body_bytes: u64) -> Message {
    let stored = report.stored();
    let readable = stored.as_amqp10();
    let mut fields = json::fields(&readable, readable.bytes <= max_body_bytes);
    let mut body_prefix = json::body(&readable);
    fields
        .entry(field!(MessageFields.dead_letter))
        .or_insert_with(|| report.dead_letter().map_or(Value::Null, json::letter_json));

    let read_bytes = report.content.as_ref().map_or(0, |content| content.len());
    let unread_bytes = report.bytes.saturating_sub(read_bytes as u64);
    let binary_bytes = if super::readable::is_binary(&body_prefix, readable.is_complete()) {
        Some(body_prefix.len() as u64 + unread_bytes)
    } else {
        None
    };

    // A character has at most four bytes.
    body_prefix.truncate(PREVIEW_CHARS * 4);
    Message {
        sequence: report.sequence.to_string(),
        state: state_name(report.state).into(),
        bytes: report.bytes,
        age_ms: report.now_ms.saturating_sub(report.head.arrived_ms),
        attempts: report.attempts,
        due_in_ms: report.due_in_ms,
        retained: None,
        holder: report.holder.map(|holder| {
            let client = links.get(holder.link);
            Holder {
                link: holder.link.to_string(),
                connection: holder.link.connection.to_string(),
                link_name: client.and_then(|client| Some(client.link.as_ref()?.name.clone())),
                container: client.map(|client| client.connection.container.clone()),
                user: client.map(|client| client.connection.user.clone()),
                peer: client.map(|client| client.connection.peer.clone()),
                held_ms: holder.held_ms,
            }
        }),
        preview: String::from_utf8_lossy(&body_prefix)
            .chars()
            .take(PREVIEW_CHARS)
            .collect(),
        binary_bytes,
        truncated: !fields.contains_key(field!(MessageFields.body)),
        body_base64: None,
        fields,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use utoipa::PartialSchema;

    /// The module `json` writes and reads these fields by name, so the compiler cannot compare the
    /// two.
    #[test]
    fn every_documented_field_of_a_message_is_accepted() {
        let schema = packhorse_api::to_json(&MessageFields::schema());
        let names = schema["properties"].as_object().unwrap().keys();
        let mut object: json::Object = names.map(|name| (name.clone(), Value::Null)).collect();
        object.insert(field!(MessageFields.body).into(), "text".into());
        assert_eq!(json::parse(object).err(), None);
    }
}
