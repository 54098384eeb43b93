//! What happened to messages that belong to a distributed trace.

use packhorse_content::TraceParent;
use packhorse_model::{QueueName, Sequence};

/// The time from a message's arrival at the broker to an event in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The context that the message carries.
    pub parent: TraceParent,
    /// The id of this span.
    pub id: u64,
    /// The queue.
    pub queue: QueueName,
    /// What ended the span.
    pub event: SpanEvent,
    /// The end, in milliseconds since the Unix epoch.
    pub end_unix_ms: i64,
    /// The length of the span, in milliseconds.
    pub duration_ms: u64,
    /// The size of the message.
    pub bytes: u64,
    /// The message's id, if it has one.
    pub message_id: Option<String>,
    /// The name and network address of the client that got the delivery.
    pub consumer: Option<String>,
    /// How the delivery ended: `acknowledged`, `returned`, `dead-lettered`, `rolled-back` or
    /// `browsed`. After `unsettled`, a [`SpanEvent::Settle`] follows.
    pub outcome: Option<&'static str>,
}

/// What a queue did with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanEvent {
    /// The queue took the message, possibly as part of a transaction.
    Enqueue,
    /// The queue gave the message to a consumer.
    Deliver {
        /// The message's number in the queue.
        sequence: Sequence,
        /// Earlier deliveries.
        deliveries: u32,
    },
    /// A delivery has ended whose own span was exported before.
    Settle {
        /// The message's number in the queue.
        sequence: Sequence,
        /// Earlier deliveries.
        deliveries: u32,
    },
}

/// The spans that a shard has recorded since it was last asked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spans {
    /// The spans, oldest first.
    pub spans: Vec<Span>,
    /// Spans that did not fit into the shard's buffer.
    pub dropped: u64,
}
