//! Reports on transactions for operators, in the terms of XA.

use packhorse_model::{QueueId, Sequence};
use packhorse_txn::{Audit, Part, Stats, View};

/// The author and the reason of a forced action. Both are stored and logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct By {
    /// The operator's name.
    pub who: String,
    /// The reason that the operator gave.
    pub reason: String,
}

/// What an operator does with a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxAct {
    /// Commit it.
    Commit,
    /// Roll it back.
    Rollback,
    /// Forget that it was decided.
    Forget,
}

/// A page of transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxPage {
    /// The transactions of this page, in order.
    pub transactions: Vec<TxReport>,
    /// The xid after which the next page begins. `None` on the last page, and for local
    /// transactions.
    pub next: Option<packhorse_model::Xid>,
}

/// One transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxReport {
    /// The transaction's state, as its coordinator reports it.
    pub view: View,
    /// Its parts, by queue.
    pub parts: Vec<TxPart>,
    /// Parts that were rolled back by force.
    pub lost: Vec<TxLost>,
}

impl TxReport {
    /// Returns an operator's last decision on the transaction.
    pub fn decided(&self) -> Option<&Audit> {
        self.view.decided.as_ref()
    }
}

/// What a transaction has in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxPart {
    /// The queue.
    pub queue: QueueId,
    /// The queue's name, or `None` if the queue was deleted.
    pub name: Option<String>,
    /// The statistics of the transaction's work in the queue.
    pub part: Part,
}

/// A part that was rolled back by force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxLost {
    /// The queue.
    pub queue: QueueId,
    /// The queue's name, or `None` if the queue was deleted.
    pub name: Option<String>,
    /// Who forced the rollback, and why.
    pub by: By,
    /// The time of the rollback, in milliseconds since the Unix epoch.
    pub wall_ms: i64,
}

/// A page of what a transaction has in a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxContents {
    /// The messages that the transaction adds, in order, followed by those that it removes.
    pub messages: Vec<TxMessage>,
    /// Whether more messages follow.
    pub more: bool,
}

/// A message that a transaction adds or removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxMessage {
    /// The sequence number of a message that is removed. `None` for an added message, which has
    /// none yet.
    pub removes: Option<Sequence>,
    /// The message's length, in bytes.
    pub length: u64,
    /// The message's priority, 0 to 9.
    pub priority: u8,
    /// Whether the message survives a crash.
    pub persistent: bool,
}

/// The transaction statistics of a shard, or of a node once all shards are added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxStatistics(pub Stats);

impl TxStatistics {
    /// Adds another shard's statistics.
    pub fn add(&mut self, other: &TxStatistics) {
        let sum = &mut self.0;
        let other = &other.0;
        sum.local += other.local;
        sum.branches += other.branches;
        sum.in_doubt += other.in_doubt;
        sum.in_doubt_age_ms = sum.in_doubt_age_ms.max(other.in_doubt_age_ms);
        sum.heuristic += other.heuristic;
        sum.heuristic_decisions += other.heuristic_decisions;
        sum.remembered += other.remembered;
    }
}
