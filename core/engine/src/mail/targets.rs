//! What the registry sends to the shards of subscriptions and virtual-topic queues, and what they
//! report back.

use super::{Body, Join, QueueDefinition, QueuesMail};
use bytes::Bytes;
use packhorse_model::{BrokerId, Content, Head, QueueId, Sequence, ShardId, SortedSet};
use packhorse_queue::DiscardReason;

/// Mail about the queues that receive copies of a publish from another shard.
#[derive(Debug)]
pub enum TargetMail {
    /// Creates a queue. For a durable subscription, the receiver also writes the queue's record,
    /// and hides the queue until `Announce`.
    Create(QueueDefinition),
    /// The definition of the subscription is durable.
    Announce(QueueDefinition),
    /// The subscription has a name, and may exchange messages with its namesakes on all nodes but
    /// these.
    Pair(QueueId, Vec<BrokerId>),
    /// These subscriptions differ from their namesakes on a node. `None` if its list is unknown.
    NodeList(BrokerId, Option<SortedSet<QueueId>>),
    Subscribe(QueueId, Box<Join>),
    /// Ends the consumers, and deletes the queue once its work in progress is over.
    End(QueueId, DiscardReason),
    Round(Box<Round>),
    /// The record of the oldest round that awaits a release is durable.
    Release,
    /// Answers [`super::TopicsMail::Poll`].
    Polled(QueueId),
    /// Reports how many producers of `source` wait because `target` is full.
    Blocked {
        target: QueueId,
        source: QueueId,
        producers: u64,
    },
    /// Passes a message on, behind all that the receiver has sent to that shard.
    Forward(ShardId, Box<Body>),
}

impl From<TargetMail> for Body {
    fn from(mail: TargetMail) -> Body {
        Body::Queues(QueuesMail::Target(mail))
    }
}

/// The copies that one turn has made for the queues of one other shard, in order.
#[derive(Debug, Default)]
pub struct Round {
    pub bodies: Vec<u8>,
    pub messages: Vec<RoundMessage>,
    pub copies: Vec<RoundCopy>,
    /// A batch waits for the report, and [`TargetMail::Release`] follows.
    pub awaits_release: bool,
}

#[derive(Debug)]
pub struct RoundMessage {
    pub(crate) head: Head,
    /// A range of [`Round::bodies`], or a file.
    pub(crate) content: Content,
    /// Whether a target's default delay and time to live apply.
    pub(crate) applies_defaults: bool,
    /// The topic's name, for wildcard subscriptions.
    pub(crate) annotations: Option<Bytes>,
}

#[derive(Debug)]
pub struct RoundCopy {
    pub(crate) to: QueueId,
    /// An index into [`Round::messages`].
    pub(crate) message: u32,
    pub(crate) is_annotated: bool,
}

/// What a target shard has done in one turn.
#[derive(Debug)]
pub struct Report {
    pub(crate) from: ShardId,
    /// The number of rounds that it has taken in.
    pub(crate) rounds: usize,
    /// One for each recorded copy of those rounds.
    pub(crate) positions: Vec<Position>,
    pub(crate) fills: Vec<(QueueId, Fill)>,
}

impl Report {
    pub(crate) fn new(from: ShardId) -> Report {
        Report {
            from,
            rounds: 0,
            positions: Vec::new(),
            fills: Vec::new(),
        }
    }
}

/// The entry that a copy has become.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub(crate) sequence: Sequence,
    pub(crate) head: Head,
}

/// How full a queue is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fill {
    /// The queue's messages and bytes, minus those of all copies that it has received, modulo 2^64.
    /// The publishing shard adds the copies that it has sent, which also counts those in transit.
    pub(crate) offset: (u64, u64),
    pub(crate) drops_oldest: bool,
}
