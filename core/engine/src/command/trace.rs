//! What a trace asks for besides the messages themselves.

use packhorse_model::{ProducerKey, ProducerRecord};

/// A question of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TraceQuery {
    /// Looks up the producers of messages that the caller has read. Answered by
    /// [`TraceReply::Producers`].
    Producers(Vec<ProducerKey>),
    /// Finds the messages with this message id or correlation id that no queue took (per shard).
    /// Answered by [`TraceReply::Unroutable`].
    Unroutable(String),
}

/// The reply to a [`TraceQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TraceReply {
    /// The record of each key, or `None` if it has been dropped.
    Producers(Vec<Option<ProducerRecord>>),
    /// The latest messages with the id. If there are none, but the shard has forgotten some, this
    /// has the latest message of each exchange or address instead.
    Unroutable(Vec<UnroutableReport>),
}

/// A message that no queue took.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnroutableReport {
    /// The full name of its exchange or address.
    pub name: String,
    /// Its routing key. `None` if `name` is not an exchange.
    pub routing_key: Option<String>,
    /// When it was routed, in milliseconds since 1970.
    pub at_ms: i64,
    /// Whether it has the traced id.
    pub has_id: bool,
    /// Its producer, unless the broker itself has routed it.
    pub producer: Option<ProducerRecord>,
}
