//! Messages, dead letters, and the explanations of why messages wait.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A message in a queue.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Message {
    pub sequence: String,
    /// `ready`, `scheduled`, `acquired`, `removing`, `moving`, `damaged` or `staged`.
    pub state: String,
    /// Size of the body and the properties.
    pub bytes: u64,
    /// Time since the message arrived, or since its delay ended.
    pub age_ms: u64,
    /// Deliveries that count toward the delivery limit.
    pub attempts: u32,
    /// Time until a scheduled message becomes ready.
    pub due_in_ms: Option<u64>,
    pub holder: Option<Holder>,
    /// Present if the message has left its queue. `state` is then its outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained: Option<crate::retention::Retained>,
    /// The start of the body as text.
    pub preview: String,
    /// The size of the body if it is not text, in which case `preview` is unreadable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binary_bytes: Option<u64>,
    /// Whether `body` is omitted, because it is too large or unreadable.
    pub truncated: bool,
    /// The first MiB of the body. Only a request for a single message has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schema(value_type = MessageFields))]
    pub fields: Map<String, Value>,
}

impl Message {
    /// Returns the content. [`Message::fields`] has it as JSON, with any field that this version
    /// does not know.
    pub fn content(&self) -> MessageFields {
        MessageFields::deserialize(&Value::Object(self.fields.clone())).unwrap_or_default()
    }
}

/// The consumer that has not settled a message. Only viewers and administrators see who that is.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Holder {
    pub link: String,
    pub connection: String,
    pub link_name: Option<String>,
    pub container: Option<String>,
    pub user: Option<String>,
    pub peer: Option<String>,
    /// Time since the delivery.
    pub held_ms: u64,
}

/// One page of messages.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MessagePage {
    pub messages: Vec<Message>,
    /// The `after` value for the next page; null on the last page. A page before the last may be short or empty.
    pub next: Option<String>,
    /// Present if no retained message was found: the likely cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// How many messages match a filter.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MessageCount {
    pub messages: u64,
    /// Whether the count ended before the queue did.
    pub partial: bool,
}

merge_rules!(MessageCount {
    Sum: messages;
    Any: partial;
});

/// The confirm of a published message.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Published {
    /// The address.
    pub name: String,
    pub messages: u64,
}

/// The result of sending or retrying one message.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Enqueued {
    /// The queue that has the message now.
    pub name: String,
    pub messages: u64,
}

/// The content of a message.
#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MessageFields {
    /// Text, `{"base64": "…"}` for binary data, or any other JSON for an AMQP value.
    pub body: Option<Value>,
    /// Application properties.
    #[cfg_attr(feature = "schema", schema(value_type = Option<Object>))]
    pub properties: Option<Map<String, Value>>,
    /// Headers of AMQP 0-9-1 that are tables or arrays, such as `x-death`. Ignored in a request.
    #[cfg_attr(feature = "schema", schema(value_type = Option<Object>))]
    pub headers: Option<Map<String, Value>>,
    /// Message annotations.
    #[cfg_attr(feature = "schema", schema(value_type = Option<Object>))]
    pub annotations: Option<Map<String, Value>>,
    /// Whether the message survives a restart; true by default.
    pub durable: Option<bool>,
    pub priority: Option<u8>,
    /// The remaining time to live.
    pub ttl_ms: Option<u64>,
    /// In a request or an export: the time until the message becomes ready.
    pub delay_ms: Option<u64>,
    /// Earlier deliveries.
    pub delivery_count: Option<u64>,
    pub message_id: Option<Value>,
    pub correlation_id: Option<Value>,
    pub to: Option<String>,
    pub reply_to: Option<String>,
    pub subject: Option<String>,
    pub content_type: Option<String>,
    pub content_encoding: Option<String>,
    pub group_id: Option<String>,
    /// Only in a request: the sender, who must be the caller. Null removes it from an edited message.
    pub user_id: Option<String>,
    /// Milliseconds since 1970.
    pub creation_time: Option<i64>,
    /// Milliseconds since 1970.
    pub absolute_expiry_time: Option<i64>,
    pub dead_letter: Option<DeadLetter>,
}

/// Why and from where a message was dead-lettered.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DeadLetter {
    pub reason: String,
    /// The error that a consumer gave.
    pub detail: String,
    /// The queue that it came from.
    pub origin: String,
    /// Its sequence number there.
    pub sequence: String,
    /// Its deliveries there.
    pub deliveries: u64,
}

/// A body or a property that is not text.
#[derive(Serialize)]
pub struct Binary {
    pub base64: String,
}

/// The last line of an export that lacks some messages.
#[derive(Default, Deserialize, Serialize)]
pub struct ExportError {
    pub export_error: String,
}

impl ExportError {
    /// Returns `None` for a line with a message, without parsing it.
    pub fn parse(line: &str) -> Option<ExportError> {
        let is_error = line
            .strip_prefix("{\"")?
            .starts_with(crate::field!(ExportError.export_error));
        if !is_error {
            return None;
        }

        let json: Value = line.parse().unwrap_or_default();
        Some(ExportError::deserialize(&json).unwrap_or_default())
    }
}

/// Which messages to act on. Those that arrive after the operation has begun are left alone.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BulkArguments {
    /// The destination, which a move requires. For a retry it replaces each message's origin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Comma-separated states.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// A JMS selector.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// Text that the body contains, in any case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub search: Option<String>,
    /// The reason for which the message was dead-lettered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The name of the queue from which it was dead-lettered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequences: Option<Vec<SequenceNumber>>,
    /// Maximum number of messages, oldest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// Required to delete without any other field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all: Option<bool>,
    /// Only count the messages that a deletion would remove.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
}

/// The result of deleting one message.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DeletedMessage {
    /// Name of the queue.
    pub name: String,
    /// Number of messages removed.
    pub messages: u64,
    /// Present if the message would be removed, and has stayed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

responses!(DeletedMessage);

/// A sequence number.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum SequenceNumber {
    Number(u64),
    Text(String),
}

impl SequenceNumber {
    pub fn into_text(self) -> String {
        match self {
            SequenceNumber::Number(number) => number.to_string(),
            SequenceNumber::Text(text) => text,
        }
    }
}

/// The dead-letter and expiry queues that have messages.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DeadLetterQueues {
    pub queues: Vec<String>,
}

/// The dead letters of a queue.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DeadLetterGroups {
    /// The largest group comes first.
    pub groups: Vec<DeadLetterGroup>,
    /// Null if the whole queue was counted. Otherwise, pass it as `after` and add up the pages.
    pub next: Option<String>,
}

/// Dead letters with the same reason and origin.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DeadLetterGroup {
    pub reason: String,
    /// The queue that they came from.
    pub origin: String,
    pub messages: u64,
    pub oldest_age_ms: u64,
    /// The error that a consumer gave for the first of them.
    pub detail: String,
}

/// Why a queue or a message does not move.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Explanation {
    /// The queue. For the cause `dead-lettered`, the one that has the message now.
    pub queue: String,
    #[serde(flatten)]
    pub main: Finding,
    /// What other messages of the queue wait for.
    pub also: Vec<Finding>,
    /// The message that was asked about, with its history.
    pub message: Option<Message>,
    /// For a queue: up to 200 consumers of each node, those with the oldest deliveries first.
    pub consumers: Vec<ConsumerRate>,
}

/// How fast one consumer has worked in the last 10 to 20 seconds of its activity.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ConsumerRate {
    pub link: String,
    /// The client's name and address. Only viewers and administrators see it.
    pub client: Option<String>,
    /// The start of the selector. Only viewers and administrators see its text.
    pub selector: Option<String>,
    /// Deliveries that the consumer has settled.
    pub settled: u64,
    /// Settlements per second.
    pub per_second: f64,
    /// Time in which the consumer had a delivery to work on.
    pub busy_ms: u64,
    /// Time since its oldest unsettled delivery; null if it has none.
    pub held_ms: Option<u64>,
}

/// One reason why messages wait.
#[derive(Clone, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Finding {
    /// `empty`, `delivering`, `paused`, `no-consumer`, `no-credit`, `slow-consumer`, `no-matching-selector`,
    /// `slow-worker`, `refused`, `group-owner`, `exclusive-consumer`, `held`, `scheduled`, `in-transaction`, `in-doubt`, `moving`,
    /// `home`, `bindings`, `bridge-down`, `target-full`, `full`, `damaged` or `dead-lettered`. For a retained
    /// message, its outcome.
    pub cause: String,
    /// Whether someone probably has to act.
    pub stuck: bool,
    /// One sentence with the cause and the remedy.
    pub explanation: String,
}

responses!(
    Message,
    MessageCount,
    MessagePage,
    Enqueued,
    Published,
    DeadLetterQueues,
    DeadLetterGroups,
    Explanation
);
pages!(MessagePage.messages: Message, DeadLetterGroups.groups: DeadLetterGroup);
