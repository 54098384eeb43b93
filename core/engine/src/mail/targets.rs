//! What the registry (shard 0, which creates queues) sends to the shards of subscriptions and
//! virtual-topic queues, and what they report back.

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
    /// The subscription has a name, and may exchange messages with the subscription of the same
    /// name on any node except the listed ones, where the definition differs.
    Pair(QueueId, Vec<BrokerId>),
    /// The subscriptions whose definition differs from the one of the same name on the given node.
    /// `None` if that node's subscriptions are unknown.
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
    /// Asks the receiver to send the mail on to the given shard. It then arrives after all mail
    /// that the receiver has sent there before.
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
    /// The queue's current messages and bytes, minus the totals of all copies that it has received,
    /// with wrapping subtraction. The registry adds the totals of the copies that it has sent. The
    /// result is the queue's occupancy including the copies in transit.
    pub(crate) offset: (u64, u64),
    pub(crate) drops_oldest: bool,
}
