//! Ids. Small, copyable, never reused within their scope.

use core::fmt;

/// Identifies a queue within its store. A queue that is deleted and declared again gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u64);

/// An entry's position in its queue. Sequence numbers ascend, may have gaps, and are never reused.
pub type Sequence = u64;

/// The permanent identity of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryKey {
    /// The queue that owns the entry.
    pub queue: QueueId,
    /// The number in that queue.
    pub sequence: Sequence,
}

/// A shard's index, 0-based. Shard 0 changes the directory of queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u16);

/// A connection's id, unique for the life of the process; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Identifies a large message's file within its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LargeId(pub u64);

/// What a queue is for. The kind is part of its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueKind {
    /// An ordinary queue.
    Queue = 0,
    /// Takes what is published to the topic of the same name, and passes it on to the
    /// subscriptions.
    Topic = 1,
    /// Holds the messages of one subscription.
    Subscription = 2,
    /// Holds the messages of the topic of the same name on their way to the subscriptions of one
    /// broker.
    Forwarder = 3,
}

/// The position of the two bits of a [`QueueKind`] in an id.
const KIND_SHIFT: u32 = 60;
/// The bit that marks an ordinary queue as the consumer queue of a virtual topic.
const VIRTUAL_BIT: u64 = 1 << 59;
/// The position of the two bits of a [`RetentionQueue`] in the id of a queue that is not transient.
const RETENTION_QUEUE_SHIFT: u32 = 57;

/// A queue that exists only in the store, for the retained messages of its source queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RetentionQueue {
    /// The messages that the source's settings retain.
    History = 1,
    /// The messages whose removal an operator can undo.
    Undo = 2,
    /// The index of the ids of both kinds of message.
    Index = 3,
}

impl RetentionQueue {
    /// All retention queues.
    pub const ALL: [RetentionQueue; 3] = [
        RetentionQueue::History,
        RetentionQueue::Undo,
        RetentionQueue::Index,
    ];
}

impl QueueId {
    /// The lowest id of a transient queue.
    pub const FIRST_TRANSIENT: QueueId = QueueId(1 << 62);

    /// Returns whether the queue ends with the process. It holds only non-persistent messages, and
    /// the store learns of it only if a body does not fit in memory.
    #[inline]
    pub fn is_transient(self) -> bool {
        self >= QueueId::FIRST_TRANSIENT
    }

    /// Returns what the queue is for.
    #[inline]
    pub fn kind(self) -> QueueKind {
        match self.0 >> KIND_SHIFT & 3 {
            0 => QueueKind::Queue,
            1 => QueueKind::Topic,
            2 => QueueKind::Subscription,
            _ => QueueKind::Forwarder,
        }
    }

    /// Returns the id with the same serial number and another kind.
    #[must_use]
    pub fn with_kind(self, kind: QueueKind) -> QueueId {
        QueueId(self.serial() | (kind as u64) << KIND_SHIFT)
    }

    /// Marks the id of a new queue that subscribes to a virtual topic.
    #[must_use]
    pub fn for_virtual_topic(self) -> QueueId {
        QueueId(self.0 | VIRTUAL_BIT)
    }

    /// Returns whether this is an ordinary queue that subscribes to a virtual topic.
    #[inline]
    pub fn has_virtual_topic(self) -> bool {
        self.0 & VIRTUAL_BIT != 0
    }

    /// Returns whether the queue is a source or a target of a fan-out.
    #[inline]
    pub fn belongs_to_topics(self) -> bool {
        // Only an ordinary queue without a virtual topic has no bits beyond its serial number.
        self.serial() != self.0
    }

    /// Returns the id of a retention queue of this queue, which must not be transient. It is higher
    /// than this id, and belongs to the same shard.
    #[must_use]
    pub fn retention_queue(self, retention_queue: RetentionQueue) -> QueueId {
        QueueId(self.0 | (retention_queue as u64) << RETENTION_QUEUE_SHIFT)
    }

    /// Returns whether this is the id of a [`RetentionQueue`].
    #[inline]
    pub fn is_retention_queue(self) -> bool {
        self.source() != self
    }

    /// Returns the source of a [`RetentionQueue`], and any other id unchanged.
    #[inline]
    #[must_use]
    pub fn source(self) -> QueueId {
        if self.is_transient() {
            self
        } else {
            QueueId(self.0 & !(3 << RETENTION_QUEUE_SHIFT))
        }
    }

    /// Returns whether the id uses up a number of the series that a store remembers.
    pub fn uses_stored_serial(self) -> bool {
        !self.is_transient() && !self.is_retention_queue()
    }

    /// Returns the id without its kind. All kinds draw from one series of numbers.
    #[inline]
    pub fn serial(self) -> u64 {
        self.0 & !(3 << KIND_SHIFT | VIRTUAL_BIT)
    }

    /// The shard that owns this queue, of `shards` in all. A function of the id alone, so that the
    /// count of shards may change between two starts. Shard 0 owns all topics and forwarders, and
    /// so puts topic messages in one order.
    #[inline]
    pub fn owner(self, shards: u16) -> ShardId {
        // This saves a division per lookup on a broker with one shard.
        if shards <= 1 {
            return ShardId(0);
        }

        match self.kind() {
            QueueKind::Topic | QueueKind::Forwarder => ShardId(0),
            QueueKind::Queue | QueueKind::Subscription => {
                ShardId((self.source().serial() % u64::from(shards)) as u16)
            }
        }
    }
}

impl fmt::Display for QueueKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            QueueKind::Queue => "queue",
            QueueKind::Topic => "topic",
            QueueKind::Subscription => "subscription",
            QueueKind::Forwarder => "forwarder of topic",
        })
    }
}

impl fmt::Display for QueueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for EntryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.queue.0, self.sequence)
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}", self.0)
    }
}
