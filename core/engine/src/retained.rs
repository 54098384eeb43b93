//! Questions about a queue's retained messages, which form its *list*, and their answers.
//!
//! All times are milliseconds of broker time.

pub use packhorse_queue::{Actor, Keep, OutcomeKind, Remover, RetainedOutcome, Section};

use bytes::Bytes;
use packhorse_model::{Content, Head, LaneId, LargeId, Overlay, QueueId, QueueName, Sequence};
use packhorse_store::{RecoveredEntry, Retain};

/// What one node has retained of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListReport {
    /// The queue.
    pub queue: QueueId,
    /// The queue's name. After a deletion, another queue may have it.
    pub name: QueueName,
    /// When the queue was deleted.
    pub deleted_ms: Option<u64>,
    /// How long [`Section::History`] keeps a message.
    pub retain_ms: u64,
    /// The size limit of that section.
    pub retain_bytes: Option<u64>,
    /// How long [`Section::Undo`] keeps a message, unless `retain_ms` is longer.
    pub undo_ms: u64,
    /// The contents of [`Section::History`].
    pub history: SectionReport,
    /// The contents of [`Section::Undo`].
    pub undo: SectionReport,
    /// Nothing that has left since this time was trimmed. `None` without retention.
    pub complete_since_ms: Option<u64>,
    /// The time of the report.
    pub now_ms: u64,
}

/// The contents of one section of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SectionReport {
    /// The number of messages.
    pub messages: u64,
    /// The total length of their contents.
    pub bytes: u64,
    /// When the first of them left.
    pub oldest_ms: Option<u64>,
}

/// Who waits for the answer to a [`Query`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// The operator's command with this id.
    Command(u64),
    /// The replay with this id.
    Replay(u64),
    /// The lane of a deleted queue, which erases the copies that its target has too.
    Lane(LaneId),
}

/// A request to one list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// Reads a slice of the messages, in their original order.
    Scan(RetainedScan),
    /// Finds the newest 1,000 messages with an id.
    Find {
        /// A message id or a correlation id.
        id: String,
        /// How much of each content to return.
        content_bytes: u64,
    },
    /// Erases messages, and is answered when that is durable.
    Erase(Vec<Sequence>),
    /// Corrects the outcome of messages that a bridge had delivered when their queue was deleted.
    /// They can no longer be restored, so only a queue with retention keeps them. Answered as `Erase`.
    MarkForwarded {
        /// The messages.
        sequences: Vec<Sequence>,
        /// The bridge that has delivered them.
        bridge: Actor,
    },
}

/// Selects retained messages. The default selects all, without their contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedScan {
    /// The section, or `None` for both.
    pub section: Option<Section>,
    /// The lowest sequence number.
    pub from: Sequence,
    /// The sequence number after the highest.
    pub below: Sequence,
    /// The earliest time of leaving.
    pub since_ms: u64,
    /// The latest time of leaving.
    pub until_ms: u64,
    /// The most messages in the slice, which never has more than 1,024.
    pub limit: usize,
    /// How much of a large message to read. Other contents are read whole, unless this is 0.
    pub content_bytes: u64,
}

impl Default for RetainedScan {
    fn default() -> RetainedScan {
        RetainedScan {
            section: None,
            from: 0,
            below: Sequence::MAX,
            since_ms: 0,
            until_ms: u64::MAX,
            limit: usize::MAX,
            content_bytes: 0,
        }
    }
}

/// The answer to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The queue.
    pub queue: QueueId,
    /// The messages, in their original order.
    pub messages: Vec<RetainedMessage>,
    /// Where a scan continues, even after a slice without messages.
    pub next: Option<Sequence>,
    /// More messages may have the id.
    pub is_truncated: bool,
    /// The number of erased messages.
    pub erased: u64,
}

impl Found {
    pub(crate) fn nothing(queue: QueueId) -> Found {
        Found {
            queue,
            messages: Vec::new(),
            next: None,
            is_truncated: false,
            erased: 0,
        }
    }
}

/// A message that has left its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedMessage {
    /// Its sequence number in the queue.
    pub sequence: Sequence,
    /// Where it is kept.
    pub section: Section,
    /// Its head in the queue, without a time to live.
    pub head: Head,
    /// Its overlay in the queue.
    pub overlay: Overlay,
    /// The length of its content.
    pub bytes: u64,
    /// The file of a large message.
    pub file: Option<LargeId>,
    /// Its content, unless that was not requested or is damaged.
    pub content: Option<Bytes>,
    /// How often it was delivered.
    pub deliveries: u32,
    /// When it left.
    pub left_ms: u64,
    /// How it left.
    pub outcome: RetainedOutcome,
}

impl RetainedMessage {
    pub(crate) fn from_stored(section: Section, entry: RecoveredEntry) -> RetainedMessage {
        let mut overlay = *entry.overlay.unwrap_or_default();
        let outcome = RetainedOutcome::detach(&mut overlay);
        let file = match entry.content {
            Content::Large { id, .. } => Some(id),
            Content::Body(_) => None,
        };

        RetainedMessage {
            sequence: entry.key.sequence,
            section,
            head: Retain::original_head(entry.head),
            overlay,
            bytes: entry.content.length(),
            file,
            content: None,
            deliveries: entry.deliveries,
            left_ms: entry.head.arrived_ms,
            outcome,
        }
    }
}
