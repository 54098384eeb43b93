//! Questions about a queue's retained messages, which form its *list*, and their answers.
//!
//! All times are milliseconds of broker time.

pub use packhorse_queue::{Actor, Keep, OutcomeKind, Remover, RetainedOutcome, Section};

use bytes::Bytes;
use packhorse_lane::{wire_enum, wire_struct};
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
    /// How long [`Section::History`] keeps a message that leaves now.
    pub retain_ms: u64,
    /// The size limit of that section.
    pub retain_bytes: Option<u64>,
    /// How long [`Section::Undo`] keeps a message that leaves now.
    pub undo_ms: u64,
    /// The contents of [`Section::History`].
    pub history: SectionReport,
    /// The contents of [`Section::Undo`].
    pub undo: SectionReport,
    /// The earliest deadline in that section.
    pub undo_ends_ms: Option<u64>,
    /// Whether some of its messages may join the history when their undo ends.
    pub undo_joins_history: bool,
    /// What that section has lost, unless a restore has reported it.
    pub losses: Vec<Loss>,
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

wire_struct! {
    /// The settings that were in force when a message left its queue.
    #[derive(Copy)]
    pub struct Periods {
        /// The period of [`Section::History`].
        pub retain_ms: u64,
        /// The period of [`Section::Undo`].
        pub undo_ms: u64,
    }
}

wire_enum! {
    /// Why restorable messages are gone before their deadline.
    #[derive(Copy)]
    pub enum LossCause {
        /// The store needed their space.
        1 => LowDisk,
        /// They were not persistent.
        2 => Restart,
    }
}

wire_struct! {
    /// Restorable messages that are gone before their deadline.
    #[derive(Copy)]
    pub struct Loss {
        /// Why they are gone.
        pub cause: LossCause,
        /// Their number.
        pub messages: u64,
        /// When the first of them left its queue.
        pub oldest_ms: u64,
        /// When the last of them left.
        pub newest_ms: u64,
        /// The latest of their deadlines.
        pub until_ms: u64,
    }
}

impl Loss {
    pub(crate) fn of_one(cause: LossCause, left_ms: u64, until_ms: u64) -> Loss {
        Loss {
            cause,
            messages: 1,
            oldest_ms: left_ms,
            newest_ms: left_ms,
            until_ms,
        }
    }

    pub(crate) fn absorb(&mut self, other: Loss) {
        self.messages = self.messages.saturating_add(other.messages);
        self.oldest_ms = self.oldest_ms.min(other.oldest_ms);
        self.newest_ms = self.newest_ms.max(other.newest_ms);
        self.until_ms = self.until_ms.max(other.until_ms);
    }
}

/// Who waits for the answer to a [`Query`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// The operator's command with this id.
    Command(u64),
    /// The replay with this id.
    Replay(u64),
    /// The restore with this id, which borrows messages.
    Restore(u64),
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
    /// Lets the asker move restorable messages for which `can_lend_together` holds. The list does
    /// nothing else until [`crate::queues::Retention::end_loan`].
    Lend(Vec<Sequence>),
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
    /// The messages of a loan that the list still has, in ascending order.
    pub lent: Vec<Sequence>,
    /// Those of them that only memory has, so that the store has no entry to move.
    pub unstored: Vec<Sequence>,
}

impl Found {
    pub(crate) fn nothing(queue: QueueId) -> Found {
        Found {
            queue,
            messages: Vec::new(),
            next: None,
            is_truncated: false,
            erased: 0,
            lent: Vec::new(),
            unstored: Vec::new(),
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
    /// How long it is kept. Only a scan reports that, and a node of version 0.2 does not.
    pub periods: Option<Periods>,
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
            periods: None,
        }
    }
}
