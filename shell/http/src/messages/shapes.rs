//! Messages in requests and responses.

use super::filter::state_name;
use super::json;
use crate::clients::Links;
use base64::prelude::{BASE64_STANDARD, Engine};
use packhorse_broker::MessageReport;
use serde::Serialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

const PREVIEW_CHARS: usize = 200;
/// A list omits the body of a larger message.
const LISTED_BYTES: u64 = 4096;

/// A message in a queue.
#[derive(Serialize, ToSchema)]
pub(crate) struct Message {
    sequence: String,
    /// `ready`, `scheduled`, `acquired`, `removing`, `moving`, `damaged` or `staged`.
    state: &'static str,
    /// Size of the body and the properties.
    bytes: u64,
    /// Time since the message arrived, or since its delay ended.
    age_ms: u64,
    /// Deliveries that count toward the delivery limit.
    attempts: u32,
    /// Time until a scheduled message becomes ready.
    due_in_ms: Option<u64>,
    holder: Option<Holder>,
    /// The start of the body as text.
    preview: String,
    /// The size of the body if it is not text, in which case `preview` is unreadable.
    #[serde(skip_serializing_if = "Option::is_none")]
    binary_bytes: Option<u64>,
    /// Whether `body` is omitted, because it is too large or unreadable.
    truncated: bool,
    /// The first MiB of the body. Only a request for a single message has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
    #[serde(flatten)]
    #[schema(value_type = MessageFields)]
    fields: Map<String, Value>,
}

/// The consumer that has not settled a message. Only viewers and administrators see who that is.
#[derive(Serialize, ToSchema)]
struct Holder {
    link: String,
    connection: String,
    link_name: Option<String>,
    container: Option<String>,
    user: Option<String>,
    peer: Option<String>,
    /// Time since the delivery.
    held_ms: u64,
}

impl Message {
    pub(super) fn listed(report: &MessageReport, links: &Links) -> Message {
        Message::new(report, links, LISTED_BYTES)
    }

    pub(super) fn whole(report: &MessageReport, links: &Links) -> Message {
        Message {
            body_base64: Some(BASE64_STANDARD.encode(json::body(&report.stored()))),
            ..Message::new(report, links, u64::MAX)
        }
    }

    fn new(report: &MessageReport, links: &Links, max_body_bytes: u64) -> Message {
        let stored = report.stored();
        let readable = stored.as_amqp10();
        let (mut fields, mut start) =
            (json::fields(&readable, readable.bytes <= max_body_bytes), json::body(&readable));
        fields.entry("dead_letter").or_insert(Value::Null);
        let unread = report.bytes.saturating_sub(report.content.as_ref().map_or(0, |content| content.len() as u64));
        let binary_bytes =
            super::readable::is_binary(&start, readable.is_complete()).then_some(start.len() as u64 + unread);
        start.truncate(PREVIEW_CHARS * 4);
        Message {
            sequence: report.sequence.to_string(),
            state: state_name(report.state),
            bytes: report.bytes,
            age_ms: report.now_ms.saturating_sub(report.head.arrived_ms),
            attempts: report.attempts,
            due_in_ms: report.due_in_ms,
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
            preview: String::from_utf8_lossy(&start).chars().take(PREVIEW_CHARS).collect(),
            binary_bytes,
            truncated: !fields.contains_key("body"),
            body_base64: None,
            fields,
        }
    }
}

/// One page of messages.
#[derive(Serialize, ToSchema)]
pub(crate) struct MessagePage {
    pub(super) messages: Vec<Message>,
    /// The `after` value for the next page; null on the last page. A page before the last may be short or empty.
    pub(super) next: Option<String>,
}

/// The result of sending or retrying one message.
#[derive(Serialize, ToSchema)]
pub(crate) struct Enqueued {
    /// The queue that has the message now.
    pub(super) name: String,
    pub(super) messages: u64,
}

/// The content of a message.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes JSON that `packhorse_content::json` writes and reads")]
pub(crate) struct MessageFields {
    /// Text, `{"base64": "…"}` for binary data, or any other JSON for an AMQP value.
    body: Option<Value>,
    /// Application properties.
    #[schema(value_type = Option<Object>)]
    properties: Option<Value>,
    /// Message annotations.
    #[schema(value_type = Option<Object>)]
    annotations: Option<Value>,
    /// Whether the message survives a restart; true by default.
    durable: Option<bool>,
    priority: Option<u8>,
    /// The remaining time to live.
    ttl_ms: Option<u64>,
    /// In a request or an export: the time until the message becomes ready.
    delay_ms: Option<u64>,
    /// Earlier deliveries.
    delivery_count: Option<u64>,
    message_id: Option<Value>,
    correlation_id: Option<Value>,
    to: Option<String>,
    reply_to: Option<String>,
    subject: Option<String>,
    content_type: Option<String>,
    content_encoding: Option<String>,
    group_id: Option<String>,
    /// Only in a request: the sender, who must be the caller. Null removes it from an edited message.
    user_id: Option<String>,
    /// Milliseconds since 1970.
    creation_time: Option<i64>,
    /// Milliseconds since 1970.
    absolute_expiry_time: Option<i64>,
    dead_letter: Option<DeadLetter>,
}

/// Why and from where a message was dead-lettered.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes JSON that `packhorse_content::json` writes and reads")]
struct DeadLetter {
    reason: String,
    /// The error that a consumer gave.
    detail: String,
    /// The queue that it came from.
    origin: String,
    /// Its sequence number there.
    sequence: String,
    /// Its deliveries there.
    deliveries: u64,
}
