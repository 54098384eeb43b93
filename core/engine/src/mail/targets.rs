//! What the registry sends to the shards of subscriptions and virtual-topic queues, and what they
//! report back.

use super::{Body, Join, QueueDefinition, QueuesMail};
use packhorse_model::{BrokerId, QueueId, ShardId, SortedSet};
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

/// The queues of one shard whose occupancy has changed in one turn.
#[derive(Debug)]
pub struct Report {
    pub(crate) from: ShardId,
    pub(crate) fills: Vec<(QueueId, Fill)>,
}

/// How full a queue is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fill {
    /// The queue's messages and bytes, minus those of all copies that it has received, modulo 2^64.
    /// The publishing shard adds the copies that it has sent, which also counts those in transit.
    pub(crate) offset: (u64, u64),
    pub(crate) drops_oldest: bool,
}
