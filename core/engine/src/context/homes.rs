//! The replies that are to wait until a queue's home node has their messages, on their way to the lanes.

use crate::mail::{Due, LinkRef};
use packhorse_model::{QueueId, SortedSet};

#[derive(Debug, Default)]
pub struct RemoteHomes {
    /// The queues of all shards whose home is another node, or is not chosen yet.
    queues: SortedSet<QueueId>,
    replies: Vec<(QueueId, Due)>,
}

impl RemoteHomes {
    #[inline]
    pub fn contains(&self, queue: QueueId) -> bool {
        !self.queues.is_empty() && self.queues.contains(&queue)
    }

    pub fn set(&mut self, queue: QueueId, is_remote: bool) {
        _ = if is_remote {
            self.queues.insert(queue)
        } else {
            self.queues.remove(&queue)
        };
    }

    /// Holds a reply behind the present messages of a queue of this shard.
    pub(crate) fn hold(&mut self, queue: QueueId, reply: Due) {
        self.replies.push((queue, reply));
    }

    /// Holds a confirm. Consecutive tags of one link share a reply.
    pub(crate) fn confirm(&mut self, queue: QueueId, from: LinkRef, tag: u64) {
        match self.replies.last_mut() {
            Some((id, Due::Confirm { link, last, .. }))
                if (*id, *link, last.checked_add(1)) == (queue, from, Some(tag)) =>
            {
                *last = tag
            }
            _ => self.hold(
                queue,
                Due::Confirm {
                    link: from,
                    first: tag,
                    last: tag,
                },
            ),
        }
    }

    #[inline]
    pub fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    pub fn take_replies(&mut self) -> Vec<(QueueId, Due)> {
        std::mem::take(&mut self.replies)
    }
}
