//! The queues that have accepted a message without checking the duplicate id in its content.
//!
//! A rule's copy is checked under an id that depends on its source, and a row of the outbox is not
//! checked at all. A queue's home node sees only the id in the content, and would drop distinct
//! messages that share it. The lanes therefore exempt the messages of these queues from that check.

use crate::storage::Storage;
use packhorse_lane::wire::Wire;
use packhorse_model::{QueueId, SortedSet};
use packhorse_store::MetaKind;

/// A stored set of this shard's queues. A queue leaves it only by its deletion.
#[derive(Debug, Default)]
pub(super) struct UncheckedIds {
    queues: SortedSet<QueueId>,
}

impl UncheckedIds {
    pub(super) fn contains(&self, queue: QueueId) -> bool {
        self.queues.contains(&queue)
    }

    pub(super) fn add_queue(&mut self, storage: &mut Storage, queue: QueueId) {
        if self.queues.insert(queue) {
            storage.set_meta(MetaKind::UncheckedIds, queue.encode(), Some(vec![1]));
        }
    }

    pub(super) fn recover_queue(&mut self, queue: QueueId) {
        self.queues.insert(queue);
    }

    pub(super) fn remove_queue(&mut self, storage: &mut Storage, queue: QueueId) {
        if self.queues.remove(&queue) {
            storage.set_meta(MetaKind::UncheckedIds, queue.encode(), None);
        }
    }
}
