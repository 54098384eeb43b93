//! Load requests, the events that a store reports, and the state that it recovers.

use crate::retain::{Displaced, Shortfall};
use crate::{
    Blame, LoadedEntries, Meta, OriginRun, OutboxEvent, RecoveredBranch, RecoveredLane,
    RecoveredOp, RecoveredPage, RecoveredSession, Ticket,
};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{
    Content, DuplicateId, EntryKey, Head, LargeId, Overlay, ProducerId, QueueId, QueueName,
    QueueSettings, Sequence, Xid,
};

/// A request for the bodies of up to `count` live entries of one queue and priority level, in
/// ascending order from `from`. The reply has at most `bytes` bytes unless its first body is
/// larger. Entries held by an in-doubt branch are omitted, unless the request is
/// [only for](Load::is_only_for) one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// The queue.
    pub queue: QueueId,
    /// The priority level, 0 to 9.
    pub level: u8,
    /// The lowest sequence number to load.
    pub from: Sequence,
    /// Maximum number of entries.
    pub count: u32,
    /// Maximum total size in bytes.
    pub bytes: u32,
}

impl Load {
    /// Returns whether the request names this entry and no other.
    #[must_use]
    pub fn is_only_for(&self, sequence: Sequence) -> bool {
        self.count == 1 && self.from == sequence
    }
}

/// A request for a byte range of a large message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadLarge {
    /// Echoed in the answer.
    pub token: u64,
    /// The file.
    pub id: LargeId,
    /// Offset of the first byte.
    pub offset: u64,
    /// Number of bytes to read. The reply is shorter only at the end of the file.
    pub length: u32,
}

/// One body of an answer to [`Load`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadedBody {
    /// The entry.
    pub sequence: Sequence,
    /// Offset and length in the buffer; `None`: the body failed its checksum or could not be read.
    pub range: Option<(u32, u32)>,
}

/// The answer to a [`Load`]: one buffer with all bodies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// The request.
    pub load: Load,
    /// The bytes of all bodies.
    pub buffer: Bytes,
    /// The bodies in ascending order. The list may include entries that were removed meanwhile, but
    /// skips no live entry.
    pub bodies: Vec<LoadedBody>,
}

/// An event reported by the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Batches of this shard have become durable.
    Durable {
        /// This batch and all earlier ones survive a crash.
        up_to: Ticket,
    },
    /// The reply to a [`Load`].
    Loaded(Box<Loaded>),
    /// A chunk of a large message is written, but not yet durable.
    LargeWritten {
        /// The file.
        id: LargeId,
        /// Total bytes written to the file.
        written: u64,
    },
    /// A large message's file is durable.
    LargeSynced {
        /// The file.
        id: LargeId,
        /// The file's length in bytes.
        length: u64,
    },
    /// The reply to a [`LoadLarge`].
    LargeLoaded {
        /// The token of the request.
        token: u64,
        /// The bytes, or `None` if the file is corrupt or unreadable.
        bytes: Option<Bytes>,
    },
    /// The file system has become full, or has space again. Sent to every shard on each change.
    /// While it is full, submitted batches wait and are not durable. The store resumes
    /// automatically.
    Space {
        /// Whether the file system is full.
        full: bool,
    },
    /// Free space has fallen below the watermark (`low`), or has recovered. While it is low,
    /// producers must get no credit; messages already in flight may use what [`Capacity`] allows.
    /// Sent to every shard when it changes, and with the first poll after a start if space is low.
    LowSpace {
        /// Free space is below the watermark.
        low: bool,
    },
    /// The store has failed permanently. Nothing more becomes durable, and the process must exit
    /// with code 70.
    Failed(Failure),
    /// An event for an address in the store's outbox. Shard 0 only.
    Outbox(Box<(Arc<str>, OutboxEvent)>),
    /// The reply to a [`LoadEntries`](crate::LoadEntries).
    EntriesLoaded(Box<LoadedEntries>),
    /// Free space is nearing the watermark. Sent to every shard after each such measurement, if the
    /// store has retained messages.
    Shortfall(Shortfall),
    /// A store that cannot foresee a full disk has made room. Sent to every shard.
    Displaced(Box<Displaced>),
}

/// How much more a store can take and still record the operations that free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// Bytes of new message bodies that still fit. [`Event::LowSpace`] comes before this reaches
    /// zero.
    pub body_bytes: u64,
    /// Limit for [`crate::Store::unflushed_bytes`]: this much can be written even if another
    /// process fills the disk.
    pub unflushed_bytes: u64,
}

impl Capacity {
    /// The capacity of a store that does not track space.
    pub const UNLIMITED: Capacity = Capacity {
        body_bytes: u64::MAX,
        unflushed_bytes: u64::MAX,
    };
}

/// Why the store failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// One sentence that names the operation, the file and the error.
    pub what: String,
}

/// One item of state recovered at startup.
#[derive(Clone, Debug, PartialEq)]
pub enum Recovered {
    /// A queue. Every shard receives all queues, because each has a copy of the directory.
    Queue {
        /// The queue's id.
        id: QueueId,
        /// The queue's name.
        name: QueueName,
        /// The queue's settings.
        settings: QueueSettings,
        /// The first sequence number that this run may assign.
        next: Sequence,
        /// This run may assign sequence numbers below this one. The reservation is already durable.
        reserved: Sequence,
    },
    /// The lowest queue id that has never been used.
    NextQueueId(QueueId),
    /// An entry of this shard.
    Entry(Box<RecoveredEntry>),
    /// An operation of an in-doubt branch in one of this shard's queues.
    BranchOp(Box<RecoveredOp>),
    /// A producer that numbers its messages, in one of this shard's queues.
    Producer(Box<RecoveredProducer>),
    /// A duplicate id remembered by one of this shard's queues.
    DuplicateId {
        /// The queue.
        queue: QueueId,
        /// The id.
        id: DuplicateId,
        /// Broker time at which the message was stored, ms.
        at_ms: u64,
    },
    /// A branch that is in doubt, or heuristically decided and not yet forgotten. Shard 0 only.
    Branch(Box<RecoveredBranch>),
    /// The remembered outcome of a completed branch. Shard 0 only.
    Completed {
        /// The branch.
        xid: Xid,
        /// True if the branch was committed, false if it was rolled back.
        committed: bool,
        /// Broker time of the completion, in ms.
        at_ms: u64,
    },
    /// A client session with remembered commits. Shard 0 only.
    Session(Box<RecoveredSession>),
    /// The origins of entries of this shard, in maximal runs.
    Origins {
        /// The queue.
        queue: QueueId,
        /// The entries and their origins.
        run: OriginRun,
    },
    /// A lane of a queue that this shard owns, or would own if it had not been deleted.
    Lane(Box<RecoveredLane>),
    /// A keyed value. Every shard gets all of them.
    Meta(Box<Meta>),
    /// Entries of this shard that stay in a [paged](crate::Store::is_paged) store. Pages come among
    /// the entries, in any order.
    Page(Box<RecoveredPage>),
}

/// A recovered entry. Its body is not in memory, which buffer 0 in `content` indicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredEntry {
    /// The entry.
    pub key: EntryKey,
    /// The message's head.
    pub head: Head,
    /// The length of the body, or the file of a large message.
    pub content: Content,
    /// The delivery count, including a possible delivery that only a dispatch mark indicates.
    pub deliveries: u32,
    /// The attempt count.
    pub attempts: u32,
    /// The entry's crash counts if it is a suspect: the process crashed while the entry may have
    /// been in delivery, and no consumer has returned it since. A suspect may only be dispatched
    /// under an [`crate::Op::ExactMark`].
    pub suspect: Option<Blame>,
    /// The annotations and dead-letter information added since the message was stored.
    pub overlay: Option<Box<Overlay>>,
}

/// The message numbers that a queue has stored for one producer, within the limits of
/// [`crate::Remember`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredProducer {
    /// The queue.
    pub queue: QueueId,
    /// The producer.
    pub producer: ProducerId,
    /// Numbers below this are not tracked.
    pub floor: u64,
    /// Inclusive ranges of stored numbers in ascending order, none below `floor`.
    pub runs: Vec<(u64, u64)>,
    /// Broker time of the producer's last use, in ms.
    pub used_ms: u64,
}

/// Store statistics for operators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// Segments in use.
    pub segments: u64,
    /// Bytes of the segments in use.
    pub segment_bytes: u64,
    /// The number of the highest block known to be durable.
    pub durable_block: u64,
    /// Number of flushes since startup.
    pub flushes: u64,
    /// Total time spent in flushes, in µs.
    pub flush_us_total: u64,
    /// Duration of the longest flush, in µs.
    pub flush_us_max: u64,
    /// Bytes written to the journal since the start.
    pub written_bytes: u64,
    /// Bytes of bodies submitted since the start.
    pub content_bytes: u64,
}
