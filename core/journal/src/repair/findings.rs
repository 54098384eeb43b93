//! What an inspection reports.

use packhorse_model::{QueueName, Sequence, Xid};

/// How far an inspection has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes read so far.
    pub read_bytes: u64,
    /// Messages checked so far.
    pub messages: u64,
    /// Messages in the store; 0 until the log has been read.
    pub total_messages: u64,
}

/// The state of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Queues, topics and subscriptions.
    pub queues: u64,
    /// In-doubt branches.
    pub branches: u64,
    /// Intact messages, including those that branches add.
    pub messages: u64,
    /// Their size. A shared body counts for each message.
    pub bytes: u64,
    /// Intact messages that have left their queues and are retained. `messages` omits them.
    pub retained: u64,
    /// Damage to files, and what follows from it for queues and transactions.
    pub problems: Vec<String>,
    /// Irregularities that need not be damage, because a crash can cause them too.
    pub warnings: Vec<String>,
    /// Messages whose content is damaged or cannot be found.
    pub lost: Vec<Messages>,
    /// Messages of damaged index pages. Their delivery counts and annotations come from the log,
    /// and may be out of date.
    pub rebuilt: Vec<Messages>,
    /// Unreadable parts of the log. Whatever they recorded is undone, including acknowledgements
    /// and decisions.
    pub gaps: Vec<Gap>,
    /// The sequences that each queue skips across those gaps.
    pub possibly_lost: Vec<Sequences>,
}

impl Findings {
    /// Returns whether anything is damaged, even if all of it can be repaired.
    pub fn is_damaged(&self) -> bool {
        !self.problems.is_empty() || self.has_losses()
    }

    /// Returns whether a salvaged store differs from the undamaged one.
    pub fn has_losses(&self) -> bool {
        !(self.lost.is_empty() && self.rebuilt.is_empty() && self.gaps.is_empty())
    }
}

/// All messages of a queue in a range of sequences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Messages {
    /// The queue.
    pub queue: QueueName,
    /// The in-doubt branch that adds them. The range then holds their indexes in the branch.
    pub branch: Option<Xid>,
    /// The first sequence.
    pub first: Sequence,
    /// The last sequence.
    pub last: Sequence,
    /// How many there are.
    pub count: u64,
}

/// A range of sequences that may or may not have been used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sequences {
    /// The queue.
    pub queue: QueueName,
    /// The first sequence.
    pub first: Sequence,
    /// The last sequence, unless the queue has no later message.
    pub last: Option<Sequence>,
}

/// Consecutive blocks that are missing from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The first missing block.
    pub first_block: u64,
    /// The last one, unless the gap is at the end of the log.
    pub last_block: Option<u64>,
    /// Wall time of the block before the gap, in ms since 1970.
    pub from_ms: Option<i64>,
    /// Wall time of the block after it.
    pub until_ms: Option<i64>,
}
