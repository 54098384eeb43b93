//! Holds back replies to producers until their messages have reached the queue's *home node*, the
//! node of the cluster that controls the queue's deliveries.
//!
//! This module only collects the replies. The lanes, which forward the messages, take them from
//! here and send them.

use crate::mail::{Due, LinkRef};
use packhorse_model::{QueueId, SortedSet};

/// The queues whose home is another node, and the replies that wait for it.
#[derive(Debug, Default)]
pub struct RemoteHomes {
    /// The queues of all shards whose home is another node, or is not chosen yet.
    queues: SortedSet<QueueId>,
    /// The replies that the lanes have not taken yet, each with the queue that it waits for.
    replies: Vec<(QueueId, Due)>,
}

impl RemoteHomes {
    /// Returns whether the replies for `queue` must wait for another node.
    #[inline]
    pub fn contains(&self, queue: QueueId) -> bool {
        !self.queues.is_empty() && self.queues.contains(&queue)
    }

    /// Sets what [`RemoteHomes::contains`] returns for `queue`.
    pub fn set(&mut self, queue: QueueId, is_remote: bool) {
        if is_remote {
            self.queues.insert(queue);
        } else {
            self.queues.remove(&queue);
        }
    }

    /// Holds `reply` back until the messages now in `queue` have reached its home node. This shard
    /// must own the queue.
    pub(crate) fn hold(&mut self, queue: QueueId, reply: Due) {
        self.replies.push((queue, reply));
    }

    /// Holds a confirm. Consecutive tags of one link share a reply.
    pub(crate) fn confirm(&mut self, queue: QueueId, from: LinkRef, tag: u64) {
        if let Some((last_queue, Due::Confirm { link, last, .. })) = self.replies.last_mut()
            && *last_queue == queue
            && *link == from
            && last.checked_add(1) == Some(tag)
        {
            *last = tag;
            return;
        }

        let confirm = Due::Confirm {
            link: from,
            first: tag,
            last: tag,
        };
        self.hold(queue, confirm);
    }

    /// Returns whether the lanes have replies to take.
    #[inline]
    pub fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    /// Takes the replies, each with the queue that it waits for.
    pub fn take_replies(&mut self) -> Vec<(QueueId, Due)> {
        std::mem::take(&mut self.replies)
    }
}
