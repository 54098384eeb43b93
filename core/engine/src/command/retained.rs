//! Commands that list, search and erase retained messages. Times are milliseconds since 1970.

use super::{Command, MessageReport};
use packhorse_model::{QueueId, Sequence};

/// A command about the messages that have left their queues.
///
/// A deleted queue keeps its retained messages, so one name can stand for several queues.
/// [`RetainedCommand::Queues`] finds their ids, which the other commands take on any shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetainedCommand {
    /// Lists the existing and deleted queues of this name that the user may browse or manage, or
    /// all that the user may browse (per shard). Answered by [`RetainedReply::Queues`].
    Queues(Option<String>),
    /// Completes a trace. Answered by [`RetainedReply::Trace`].
    Trace(super::TraceQuery),
    /// Like `Queues(None)`, but skips the queues that have neither retention nor retained messages.
    /// Its cost does not depend on their number.
    Retaining,
    /// Reads the next messages, in their original order. Answered by [`RetainedReply::Slice`].
    Scan(QueueId, RetainedRange),
    /// Finds the latest messages with this message id or correlation id. Answered by
    /// [`RetainedReply::Slice`], with only the start of each content.
    Find(QueueId, String),
    /// Erases messages for good. Answered by [`RetainedReply::Slice`] when durable.
    Erase(QueueId, Vec<Sequence>),
}

impl From<RetainedCommand> for Command {
    fn from(command: RetainedCommand) -> Command {
        Command::Retained(command)
    }
}

/// The retained messages to read. The default is all of them, without content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetainedRange {
    /// The lowest sequence number.
    pub from: Sequence,
    /// Only messages that left the queue at this time or later.
    pub since_ms: Option<i64>,
    /// Only messages that left the queue at this time or earlier.
    pub until_ms: Option<i64>,
    /// Maximum number of messages. The slice may end earlier.
    pub limit: Option<usize>,
    /// How much to read of a large message. With 0, no message's content is read.
    pub content_bytes: u64,
}

/// The reply to a [`RetainedCommand`].
#[derive(Clone, Debug, PartialEq)]
pub enum RetainedReply {
    /// Queues, in no particular order.
    Queues(Vec<RetentionReport>),
    /// The reply to [`RetainedCommand::Trace`].
    Trace(super::TraceReply),
    /// What was read or erased.
    Slice(Box<RetainedSlice>),
}

/// What one existing or deleted queue retains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionReport {
    /// The queue's id.
    pub id: QueueId,
    /// The queue's name.
    pub name: String,
    /// Whether the queue was deleted.
    pub is_deleted: bool,
    /// Whether the name now belongs to another queue, which is not this one restored.
    pub is_replaced: bool,
    /// The messages that are still in the queue, including uncommitted ones.
    pub waiting: u64,
    /// The retained messages.
    pub messages: u64,
    /// Their size.
    pub bytes: u64,
    /// The part of `messages` that a restore would bring back.
    pub restorable: u64,
    /// Their size.
    pub restorable_bytes: u64,
    /// The non-persistent messages that have left since the process started, and are not retained.
    pub unretained_total: u64,
    /// Every persistent message that has left since then is retained. `None` without retention.
    pub since_ms: Option<i64>,
}

/// The result of a scan, a search or an erasure.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RetainedSlice {
    /// The messages that were read.
    pub messages: Vec<RetainedReport>,
    /// Where a scan continues, unless its range is exhausted.
    pub next: Option<Sequence>,
    /// Whether a search has left out older matches.
    pub is_truncated: bool,
    /// The number of messages that were erased.
    pub erased: u64,
}

/// A retained message, and how it left its queue.
#[derive(Clone, Debug, PartialEq)]
pub struct RetainedReport {
    /// The message. Its deliveries include the last one, and its state has no meaning.
    pub message: MessageReport,
    /// `acknowledged`, `dead-lettered`, `moved`, `forwarded`, or the reason for a discard.
    pub outcome: &'static str,
    /// Why the message was dead-lettered.
    pub reason: Option<&'static str>,
    /// When the message arrived.
    pub arrived_ms: i64,
    /// When the message left.
    pub left_ms: i64,
    /// The user who removed the message.
    pub user: Option<String>,
    /// The consumer that removed the message.
    pub consumer: Option<String>,
    /// The queue that the message went to.
    pub target: Option<String>,
    /// Whether a restore would bring the message back.
    pub is_restorable: bool,
}
