//! The contents of transaction records, and the transaction state that recovery returns.
//!
//! A transaction's work in one queue is its *part*. Most of a large part is *written ahead* in
//! [`TxOps`] records of about 1 MiB, so that no record is long. The commit or prepare record states
//! how much was written ahead, and a log that contains less is corrupt.

use crate::retain::Retain;
use crate::{Batch, Body, Stored};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::AddAssign;
use packhorse_model::{
    Content, DuplicateId, Head, Overlay, ProducerId, QueueId, Sequence, Token, TxnId, Xid,
};

/// One operation of a transaction in a queue.
#[derive(Clone, Debug, PartialEq)]
pub enum TxnOp {
    /// A persistent message that the transaction adds.
    Enqueue {
        /// The zero-based position among the messages that the part adds. Non-persistent messages
        /// use up an index but have no operation. The message's sequence number will be the part's
        /// first sequence number plus this index.
        index: u32,
        /// The message's head.
        head: Head,
        /// The message's content.
        content: Stored,
    },
    /// The transaction settles a delivery of a stored entry, and withholds the entry from other
    /// consumers.
    Acknowledge {
        /// The entry.
        sequence: Sequence,
        /// The delivery count after a rollback, including the settled delivery.
        deliveries: u32,
        /// The attempt count after a rollback.
        attempts: u32,
        /// How a commit returns the entry to its queue. `None` means that a commit removes it.
        redelivery: Option<Arc<Redelivery>>,
    },
    /// The producer's number for a message that the transaction adds. On commit it takes effect
    /// like [`crate::Op::Producer`], with the time of the committing record.
    Number {
        /// The producer.
        producer: ProducerId,
        /// The message's number.
        number: u64,
        /// Numbers below this are no longer tracked: the producer will not resend them, or their
        /// state is unknown.
        floor: u64,
    },
    /// The duplicate id of a message that the transaction adds. On commit it takes effect like
    /// [`crate::Op::DuplicateId`].
    DuplicateId(DuplicateId),
}

impl TxnOp {
    /// Returns whether the operation adds or removes a message.
    #[must_use]
    pub fn counts(&self) -> bool {
        !matches!(self, TxnOp::Number { .. } | TxnOp::DuplicateId(_))
    }
}

/// The state of an entry that was released, modified or rejected in a transaction. The commit
/// applies it like [`crate::Op::Redeliver`]. A rejected entry's overlay marks it as leaving for the
/// dead-letter queue ([`packhorse_model::DeadLetter::leaving`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redelivery {
    /// The new delivery count.
    pub deliveries: u32,
    /// The new attempt count.
    pub attempts: u32,
    /// The complete new overlay, if the outcome changes it.
    pub overlay: Option<Box<Overlay>>,
}

/// How much of a part was written ahead of its commit or prepare record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ahead {
    /// Number of [`TxOps`] records.
    pub records: u32,
    /// Number of operations in those records that add or remove a message.
    pub ops: u64,
    /// Total body bytes in those records. Large messages count as 0.
    pub bytes: u64,
}

/// The consecutive sequence numbers that a queue assigned to the messages that a part adds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbers {
    /// The first sequence number.
    pub first: Sequence,
    /// The number of messages.
    pub count: u32,
}

/// A transaction's part in one queue, without the operations that were written ahead.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TxnPart {
    /// The operations, in their original order.
    pub ops: Vec<TxnOp>,
    /// The buffers that the bodies in `ops` refer to while the part travels between shards. Empty
    /// once the part is in a batch, where the bodies refer to the batch's pieces.
    pub pieces: Vec<Bytes>,
    /// How much of the part was written ahead.
    pub ahead: Ahead,
    /// For a commit, the sequence numbers of the added messages, if there are any.
    pub numbers: Option<Numbers>,
    /// Messages that were dropped from the part as duplicates. Only used while the part travels
    /// between shards.
    pub duplicates: PartTotals,
    /// The operations that must precede the part's commit in its batch. Only used while the part
    /// travels between shards.
    pub retained: Vec<Retain>,
}

impl TxnPart {
    /// Moves the part's bodies into `batch` without copying them.
    pub fn hand_over(&mut self, batch: &mut Batch) {
        let pieces: Vec<u32> = self
            .pieces
            .drain(..)
            .map(|piece| batch.share_piece(piece))
            .collect();
        for op in &mut self.ops {
            if let TxnOp::Enqueue {
                content: Stored::Body(Body { piece, .. }),
                ..
            } = op
            {
                *piece = pieces[*piece as usize];
            }
        }
    }
}

/// Operations of a part that are written ahead of the commit or prepare record.
///
/// The store keeps them until that record refers to them or [`crate::Op::TxDrop`] discards them.
/// Recovery drops any that no record refers to. Until then they have no effect, so an entry that
/// they remove is still an ordinary entry.
///
/// In this and all other transaction records, a part is ignored if its queue has been deleted
/// meanwhile.
#[derive(Clone, Debug, PartialEq)]
pub struct TxOps {
    /// The transaction.
    pub txn: TxnId,
    /// The queue.
    pub queue: QueueId,
    /// The zero-based position of this record within the part.
    pub record: u32,
    /// The operations.
    pub ops: Vec<TxnOp>,
}

/// Commits a transaction: all of its operations take effect.
#[derive(Clone, Debug, PartialEq)]
pub struct Commit {
    /// The transaction.
    pub txn: TxnId,
    /// The parts, sorted by queue id.
    pub parts: Vec<(QueueId, TxnPart)>,
    /// Identifies the commit. The store remembers it for status queries.
    pub token: Option<Token>,
    /// The xid of a branch that commits in one phase. The store remembers the outcome.
    pub xid: Option<Xid>,
    /// Broker time, ms.
    pub at_ms: u64,
}

/// The operation counts and size of a part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartTotals {
    /// Number of messages added.
    pub adds: u64,
    /// Number of messages removed.
    pub removes: u64,
    /// Total size of the added messages, in bytes.
    pub bytes: u64,
}

impl PartTotals {
    /// Returns the number of operations that the queue has received or will receive.
    #[must_use]
    pub fn operations(self) -> u64 {
        self.adds + self.removes
    }
}

impl AddAssign for PartTotals {
    fn add_assign(&mut self, more: PartTotals) {
        self.adds += more.adds;
        self.removes += more.removes;
        self.bytes += more.bytes;
    }
}

/// Prepares a branch, which is then in doubt. The store keeps the bodies that it adds, and *holds*
/// the entries that it removes.
///
/// A held entry stays stored, is no longer a suspect, is unaffected by dispatch marks, and is not
/// loaded. A commit removes it, or returns it as the operation's [`Redelivery`] specifies. A
/// rollback returns it with the operation's delivery and attempt counts.
#[derive(Clone, Debug, PartialEq)]
pub struct Prepare {
    /// The transaction.
    pub txn: TxnId,
    /// The branch.
    pub xid: Xid,
    /// The name of the client that started the branch.
    pub client: Arc<str>,
    /// The parts, sorted by queue id. Each has the totals for the whole part, including
    /// non-persistent messages.
    pub parts: Vec<(QueueId, TxnPart, PartTotals)>,
    /// Wall clock, ms.
    pub wall_ms: i64,
    /// Broker time, ms.
    pub at_ms: u64,
}

/// Commits or rolls back a prepared branch. The store remembers the outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Decide {
    /// The branch.
    pub xid: Xid,
    /// True to commit. False discards the added messages and returns the removed ones.
    pub commit: bool,
    /// For a commit, the sequence numbers of the messages added to each queue.
    pub numbers: Vec<(QueueId, Numbers)>,
    /// Broker time, ms.
    pub at_ms: u64,
}

/// The outcome of an operator's decision for a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HeuristicOutcome {
    /// Committed.
    Committed,
    /// Rolled back.
    RolledBack,
    /// One part was rolled back earlier, and the others follow this decision.
    Mixed,
    /// The part in this queue is rolled back; the rest stays in doubt.
    PartRolledBack(QueueId),
}

/// Like [`Decide`], but the branch stays, without its parts, until [`crate::Op::Forget`]. The
/// exception is [`HeuristicOutcome::PartRolledBack`], which ends only one part.
#[derive(Clone, Debug, PartialEq)]
pub struct Heuristic {
    /// The branch.
    pub xid: Xid,
    /// The heuristic outcome.
    pub outcome: HeuristicOutcome,
    /// Whether the branch's remaining parts are committed.
    pub commit: bool,
    /// For a commit, the sequence numbers of the messages added to each queue.
    pub numbers: Vec<(QueueId, Numbers)>,
    /// The operator's name.
    pub who: String,
    /// The operator's reason.
    pub reason: String,
    /// Wall clock, ms.
    pub wall_ms: i64,
    /// Broker time, ms.
    pub at_ms: u64,
}

/// A part of a branch that an operator rolled back separately, by forcing the purge or deletion of
/// its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostPart {
    /// The queue.
    pub queue: QueueId,
    /// The operator's name.
    pub who: String,
    /// The operator's reason.
    pub reason: String,
    /// Wall clock, ms.
    pub wall_ms: i64,
}

/// A recovered branch that is in doubt, or heuristically decided and not yet forgotten.
#[derive(Clone, Debug, PartialEq)]
pub struct RecoveredBranch {
    /// The transaction id, which its [`RecoveredOp`]s also carry.
    pub txn: TxnId,
    /// The branch's xid.
    pub xid: Xid,
    /// The name of the client that started the branch.
    pub client: Arc<str>,
    /// Wall clock of the prepare, ms.
    pub wall_ms: i64,
    /// Broker time of the prepare, ms.
    pub at_ms: u64,
    /// The totals of the surviving operations in each in-doubt part. Parts without surviving
    /// operations are omitted.
    pub parts: Vec<(QueueId, PartTotals)>,
    /// Parts that an operator rolled back.
    pub lost: Vec<LostPart>,
    /// Number of operations that were lost because their messages were not persistent. It refers to
    /// the branch as prepared, regardless of what happened to its parts later.
    pub volatile: u64,
    /// An operator's decision for the whole branch. Never [`HeuristicOutcome::PartRolledBack`],
    /// which is listed in `lost`.
    pub decided: Option<Box<Heuristic>>,
}

/// A recovered operation of an in-doubt branch. It is returned to the shard that owns the queue.
#[derive(Clone, Debug, PartialEq)]
pub struct RecoveredOp {
    /// The transaction.
    pub txn: TxnId,
    /// The queue.
    pub queue: QueueId,
    /// The operation.
    pub op: RecoveredWork,
}

/// The recovered form of a [`TxnOp`].
#[derive(Clone, Debug, PartialEq)]
pub enum RecoveredWork {
    /// A message that the branch adds. Its body is not in memory, which buffer 0 in `content`
    /// indicates.
    Enqueue {
        /// As in [`TxnOp::Enqueue`].
        index: u32,
        /// The message's head.
        head: Head,
        /// The length of the body, or the file of a large message.
        content: Content,
    },
    /// An entry that the branch removes. The entry itself was recovered earlier, with the counts
    /// that it had when it was dispatched, because dispatch marks do not affect it.
    Acknowledge {
        /// The entry's sequence number.
        sequence: Sequence,
        /// The delivery count after a rollback.
        deliveries: u32,
        /// The attempt count after a rollback.
        attempts: u32,
        /// How a commit returns the entry to its queue. `None` means that a commit removes it.
        redelivery: Option<Arc<Redelivery>>,
    },
    /// See [`TxnOp::Number`].
    Number {
        /// The producer.
        producer: ProducerId,
        /// The message's number.
        number: u64,
        /// The producer's floor, below which numbers are no longer tracked.
        floor: u64,
    },
    /// See [`TxnOp::DuplicateId`].
    DuplicateId(DuplicateId),
}

/// The remembered commits of a client session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredSession {
    /// The session.
    pub session: packhorse_model::ClientSession,
    /// Commit numbers below this are forgotten.
    pub floor: u64,
    /// Inclusive ranges of committed numbers, in ascending order.
    pub runs: Vec<(u64, u64)>,
    /// Broker time of the session's last commit, in ms.
    pub used_ms: u64,
}

/// Limits on how long and how many branch outcomes, client sessions, producers and duplicate ids a
/// store remembers. The store must never remember a branch outcome that the transaction coordinator
/// has forgotten.
///
/// - An item expires when it reaches its age limit. Ages are checked at startup and, against the
///   record's time, before a record adds an item.
/// - Above the count limit, the oldest items are evicted first. Ties between branches go to the
///   earlier record, and ties between sessions to the lower id.
/// - An unknown session may be a forgotten one, so its first commit number becomes its floor, and
///   lower numbers stay unknown.
/// - A message number from an unknown producer is ignored. A record without a message registers the
///   producer and its floor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remember {
    /// How long the outcome of a completed branch is remembered, ms of broker time.
    pub branches_ms: u64,
    /// Maximum number of remembered branch outcomes.
    pub branches_max: u32,
    /// How long a client's session is remembered after its last commit, ms of broker time.
    pub sessions_ms: u64,
    /// Maximum number of remembered sessions.
    pub sessions_max: u32,
    /// Maximum gaps between the numbers of one session or producer. Beyond that, the lowest numbers
    /// are forgotten.
    pub gaps_max: u32,
    /// How long a producer that numbers its messages is remembered after its last use, ms of broker
    /// time.
    pub producers_ms: u64,
    /// Maximum number of remembered producers over all queues. A producer counts once for each
    /// queue that it uses.
    pub producers_max: u32,
    /// How long a duplicate id is remembered after its message was stored, ms of broker time.
    pub ids_ms: u64,
    /// Maximum number of remembered duplicate ids over all queues. An id counts once for each queue
    /// that has it.
    pub ids_max: u32,
}

impl Default for Remember {
    fn default() -> Remember {
        Remember {
            branches_ms: 600_000,
            branches_max: 100_000,
            sessions_ms: 600_000,
            sessions_max: 100_000,
            gaps_max: 1_000,
            producers_ms: 600_000,
            producers_max: 100_000,
            ids_ms: 86_400_000,
            ids_max: 500_000,
        }
    }
}
