//! The operations with which a shard records its state changes in the store.

use crate::meta::MetaKind;
use crate::retain::Retain;
use crate::{Commit, Decide, Heuristic, LaneOp, Meta, Prepare, TxOps};
use alloc::boxed::Box;
use bytes::Bytes;
use packhorse_model::{
    DuplicateId, EntryKey, Head, LaneId, LargeId, Overlay, ProducerId, QueueId, QueueName,
    QueueSettings, Sequence, TxnId, Xid,
};

/// The location of a body in a batch: a range within one of the batch's pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Body {
    /// Index of the piece.
    pub piece: u32,
    /// Offset in the piece, bytes.
    pub offset: u32,
    /// Length, bytes.
    pub length: u32,
}

/// Where the content of an enqueued message is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    /// In this batch.
    Body(Body),
    /// In a file that was synced before this batch was submitted.
    Large {
        /// The file.
        id: LargeId,
        /// Its length in bytes.
        length: u64,
    },
}

/// One atomic operation. Everything that it depends on must have been submitted before it.
#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    /// A message enters a queue.
    Enqueue {
        /// The queue.
        queue: QueueId,
        /// The message's sequence number in the queue.
        sequence: Sequence,
        /// The message's head.
        head: Head,
        /// The message's content.
        content: Stored,
        /// Whether the message is stored only to free memory. Recovery skips such messages.
        volatile: bool,
    },
    /// Removes an inclusive range of entries that were acknowledged or purged. Sequence numbers
    /// without an entry are ignored.
    Acknowledge {
        /// The queue.
        queue: QueueId,
        /// The first sequence number.
        first: Sequence,
        /// The last sequence number.
        last: Sequence,
    },
    /// An entry was returned after a delivery that counts, or a suspect was returned after any
    /// delivery. The entry is no longer a suspect.
    Redeliver {
        /// The entry.
        entry: EntryKey,
        /// The new delivery count.
        deliveries: u32,
        /// The new attempt count.
        attempts: u32,
        /// The complete new overlay, if the return changed it.
        overlay: Option<Box<Overlay>>,
    },
    /// Moves an entry to another queue in one record. The body is referenced, not copied.
    Relocate {
        /// The entry's old key.
        from: EntryKey,
        /// The entry's new key.
        to: EntryKey,
        /// The head in the target queue.
        head: Head,
        /// The delivery count in the target queue.
        deliveries: u32,
        /// The attempt count in the target queue.
        attempts: u32,
        /// The overlay in the target queue, including the reason for the move.
        overlay: Box<Overlay>,
    },
    /// Records that entries in this range may be dispatched from now on, so that recovery flags
    /// them as redelivered.
    DispatchMark {
        /// The queue.
        queue: QueueId,
        /// The first sequence number of the range.
        first: Sequence,
        /// The length of the range.
        count: u32,
    },
    /// The queue's earlier dispatch marks cover nothing any more, because the outcome of every
    /// delivery is recorded.
    ClearMarks {
        /// The queue.
        queue: QueueId,
    },
    /// Records exactly which suspects (`docs/decisions/0010-poison-guard.md`) are about to be
    /// dispatched. The range is inclusive, and sequence numbers that are not suspects are ignored.
    ExactMark {
        /// The queue.
        queue: QueueId,
        /// The first sequence number.
        first: Sequence,
        /// The last sequence number.
        last: Sequence,
        /// Broker time of the dispatch, in ms. If [`crate::PASSED`] is set, the suspects have since
        /// passed their isolation period.
        at_ms: u64,
    },
    /// Creates a queue.
    QueueCreate {
        /// The queue's id, never used before. A transient id does not count towards
        /// [`crate::Recovered::NextQueueId`].
        id: QueueId,
        /// The queue's name.
        name: QueueName,
        /// The queue's settings.
        settings: QueueSettings,
        /// The queue may assign sequence numbers below this one.
        reserved: Sequence,
    },
    /// Replaces a queue's settings.
    QueueChange {
        /// The queue.
        id: QueueId,
        /// All settings.
        settings: QueueSettings,
    },
    /// Deletes a queue with its entries and all transaction parts in it. An in-doubt branch
    /// remains, without its part in this queue. That part should first be rolled back by force
    /// ([`crate::HeuristicOutcome::PartRolledBack`]), because only then is its loss recorded.
    QueueDelete {
        /// The queue.
        id: QueueId,
    },
    /// Reserves sequence numbers. The next startup continues at the highest recorded `up_to`.
    Reserve {
        /// The queue.
        queue: QueueId,
        /// The queue may assign sequence numbers below this one.
        up_to: Sequence,
    },
    /// Records the state of a producer that numbers its messages ([`crate::RecoveredProducer`]).
    /// Ignored if the queue does not exist.
    Producer {
        /// The queue.
        queue: QueueId,
        /// The producer.
        producer: ProducerId,
        /// Numbers below this are no longer tracked: the producer will not resend them, or their
        /// state is unknown.
        floor: u64,
        /// The number of a message that this batch enqueues. It is ignored if the producer is not
        /// registered. `None` registers the producer, and states that none of its numbers from
        /// `floor` on has been stored.
        stored: Option<u64>,
        /// Broker time, ms.
        at_ms: u64,
    },
    /// Records the duplicate id of a message that this batch enqueues, or replaces its time with
    /// [`DuplicateId::FREED_AT_MS`]. Ignored if the queue does not exist.
    DuplicateId {
        /// The queue.
        queue: QueueId,
        /// The id.
        id: DuplicateId,
        /// Broker time, ms.
        at_ms: u64,
    },
    /// Writes operations of a transaction ahead of its commit or prepare record.
    TxOps(Box<TxOps>),
    /// Discards what a transaction wrote ahead in a queue, because it was rolled back. If the
    /// transaction writes ahead in that queue again, its record numbers restart at 0.
    TxDrop {
        /// The transaction.
        txn: TxnId,
        /// The queue.
        queue: QueueId,
    },
    /// A transaction is committed.
    Commit(Box<Commit>),
    /// A branch is prepared.
    Prepare(Box<Prepare>),
    /// A prepared branch is decided by its transaction manager.
    Decide(Box<Decide>),
    /// A prepared branch is decided by an operator, or by its transaction manager after an operator
    /// rolled back a part.
    Heuristic(Box<Heuristic>),
    /// Deletes a branch and any remembered outcome for its xid.
    Forget {
        /// The branch.
        xid: Xid,
    },
    /// A persistent message returns from another broker to the key that it had before. The queue
    /// exists, and the key's earlier entry is gone. Dispatch marks from before this operation may
    /// no longer cover the key.
    Reinsert {
        /// The key.
        entry: EntryKey,
        /// The message's head.
        head: Head,
        /// The message's content.
        content: Stored,
    },
    /// A lane changes. Submitted by the shard that owns the lane's queue.
    Lane(Box<(LaneId, LaneOp)>),
    /// A keyed value changes.
    Meta(Box<Meta>),
    /// Keeps copies of entries that this batch goes on to remove.
    Retain(Box<Retain>),
}

impl Op {
    /// Returns whether this operation serves only the recovery of a queue that is never recovered.
    #[inline]
    pub(crate) fn is_for_unrecovered_queue(&self) -> bool {
        match self {
            Op::Producer { queue, .. } | Op::QueueChange { id: queue, .. } => queue.is_transient(),
            Op::Lane(op) => op.0.queue.is_transient(),
            _ => false,
        }
    }

    /// Returns whether a caller may be waiting for this operation to become durable. A batch
    /// without urgent operations may wait up to 5 ms to share a flush.
    #[inline]
    pub fn urgent(&self) -> bool {
        match self {
            Op::Acknowledge { .. }
            | Op::Redeliver { .. }
            | Op::DispatchMark { .. }
            | Op::ExactMark { .. }
            | Op::Retain(_)
            | Op::TxDrop { .. } => false,
            Op::Enqueue { volatile, .. } => !volatile,
            Op::Meta(meta) => match MetaKind::from_number(meta.kind) {
                Some(MetaKind::BranchStarts) => false,
                Some(MetaKind::ForwardedIds) => meta.value.is_some(),
                _ => true,
            },
            Op::Lane(op) => !matches!(op.1, LaneOp::Release { .. }) && !crate::is_loan_lane(op.0),
            Op::Relocate { .. }
            | Op::Reinsert { .. }
            | Op::ClearMarks { .. }
            | Op::QueueCreate { .. }
            | Op::QueueChange { .. }
            | Op::QueueDelete { .. }
            | Op::Reserve { .. }
            | Op::Producer { .. }
            | Op::DuplicateId { .. }
            | Op::TxOps(_)
            | Op::Commit(_)
            | Op::Prepare(_)
            | Op::Decide(_)
            | Op::Heuristic(_)
            | Op::Forget { .. } => true,
        }
    }
}

/// An operation on a large message's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LargeOp {
    /// Creates the file. The id must be unused.
    Begin {
        /// The file.
        id: LargeId,
    },
    /// Appends bytes. [`crate::Event::LargeWritten`] reports when they are written.
    Chunk {
        /// The file.
        id: LargeId,
        /// The bytes.
        bytes: Bytes,
    },
    /// Completes the file, and syncs it and its directory entry. The reply is
    /// [`crate::Event::LargeSynced`].
    End {
        /// The file.
        id: LargeId,
    },
    /// Abandons the file because its transfer was aborted. The store may remove it.
    Abort {
        /// The file.
        id: LargeId,
    },
}
