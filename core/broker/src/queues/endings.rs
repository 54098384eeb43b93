//! Lets the dead letters of a queue leave before the queue is deleted.
//!
//! A dead letter stays in its queue until its target has reserved a position. That takes mail to another shard, or a
//! flush if the target must be created. A deletion does not wait for a target that is full.

use super::QueueSet;
use crate::context::Context;
use packhorse_model::{QueueId, Sequence, SortedMap};
use packhorse_queue::DiscardReason;

#[derive(Debug, Default)]
pub(super) struct Endings {
    /// Each queue's next sequence number when its deletion began to wait. Later messages do not prolong the wait.
    limits: SortedMap<QueueId, Sequence>,
    /// The temporary destinations among these queues, with the explanation for the log.
    temporaries: SortedMap<QueueId, String>,
}

impl Endings {
    pub(super) fn remove_queue(&mut self, id: QueueId) {
        self.limits.remove(&id);
        self.temporaries.remove(&id);
    }
}

impl QueueSet {
    /// Returns whether the deletion of a queue must wait. If so, call it again when
    /// [`QueueSet::awaits_dead_letters`] has become false.
    pub(crate) fn must_postpone_deletion(&mut self, id: QueueId) -> bool {
        let Some(queue) = self.driver.slots.get(id) else { return false };
        self.endings.limits.entry(id).or_insert(queue.next_sequence());

        let must_wait = self.awaits_dead_letters(id);
        if !must_wait {
            self.endings.limits.remove(&id);
        }
        must_wait
    }

    /// Returns whether a postponed deletion still has to wait.
    pub(crate) fn awaits_dead_letters(&self, id: QueueId) -> bool {
        let (Some(queue), Some(limit)) = (self.get(id), self.endings.limits.get(&id)) else { return false };
        queue.has_dead_letters_below(*limit)
    }

    /// Deletes a queue once its dead letters have left, and logs `why` if it has other messages.
    pub(crate) fn delete_temporary(&mut self, cx: &mut Context, id: QueueId, why: &str) {
        if self.must_postpone_deletion(id) {
            self.endings.temporaries.insert(id, why.into());
        } else {
            self.delete_explained(cx, id, DiscardReason::TemporaryEnded, why);
        }
    }

    /// Ends a temporary destination's wait for its dead letters, because its name is needed.
    pub(super) fn complete_temporary_deletion(&mut self, cx: &mut Context, id: QueueId) {
        if let Some(why) = self.endings.temporaries.remove(&id) {
            self.delete_explained(cx, id, DiscardReason::TemporaryEnded, &why);
        }
    }

    /// Deletes the temporary destinations whose dead letters have left.
    #[inline]
    pub(super) fn resume_temporary_deletions(&mut self, cx: &mut Context) {
        if self.endings.temporaries.is_empty() {
            return;
        }
        let done = self.endings.temporaries.keys().copied().filter(|id| !self.awaits_dead_letters(*id));
        for id in Vec::from_iter(done) {
            self.complete_temporary_deletion(cx, id);
        }
    }
}
