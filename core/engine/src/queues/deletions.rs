//! Lets the dead letters of a queue leave before the queue is deleted.
//!
//! A dead letter stays in its queue until its target has reserved a position. That takes mail to
//! another shard, or a flush if the target must be created. An overdue message counts as a dead
//! letter, also while it is in a page. A deletion does not wait for a target that is full.
//!
//! A deletion can also wait for mail, a transaction or a restart, so its deleter is kept here.

use super::slots::Slots;
use packhorse_model::{QueueId, Sequence, SortedMap};
use packhorse_queue::Remover;

/// When a deletion began to wait. Later messages do not prolong the wait.
#[derive(Debug)]
struct WaitStart {
    next_sequence: Sequence,
    broker_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct PostponedDeletions {
    waits: SortedMap<QueueId, WaitStart>,
    /// The temporary destinations among these queues, with the explanation for the log.
    temporaries: SortedMap<QueueId, String>,
    /// The operators whose deletions are decided, but not yet carried out.
    deleters: SortedMap<QueueId, Remover>,
}

impl PostponedDeletions {
    pub(super) fn remove_queue(&mut self, id: QueueId) {
        self.waits.remove(&id);
        self.temporaries.remove(&id);
        self.deleters.remove(&id);
    }

    pub(super) fn announce(&mut self, id: QueueId, deleter: Remover) {
        self.deleters.insert(id, deleter);
    }

    /// Forgets the deleter of a queue that stays after all. Returns whether it had one.
    pub(super) fn withdraw(&mut self, id: QueueId) -> bool {
        self.deleters.remove(&id).is_some()
    }

    /// Returns who has announced the deletion of a queue, or else the broker itself.
    pub(super) fn deleter_of(&self, id: QueueId) -> Remover {
        self.deleters.get(&id).cloned().unwrap_or_default()
    }

    /// Returns whether the deletion of a queue must wait, and begins the wait if so.
    pub(super) fn must_postpone(&mut self, slots: &Slots, id: QueueId, broker_ms: u64) -> bool {
        let Some(queue) = slots.get(id) else {
            return false;
        };

        self.waits.entry(id).or_insert(WaitStart {
            next_sequence: queue.entries().next_sequence(),
            broker_ms,
        });

        let must_wait = self.is_waiting(slots, id);
        if !must_wait {
            self.waits.remove(&id);
        }
        must_wait
    }

    /// Returns whether a postponed deletion still has to wait.
    pub(super) fn is_waiting(&self, slots: &Slots, id: QueueId) -> bool {
        let (Some(queue), Some(start)) = (slots.get(id), self.waits.get(&id)) else {
            return false;
        };
        queue.has_dead_letters_below(start.next_sequence)
            || queue
                .overdue()
                .has_any_below(start.next_sequence, start.broker_ms)
    }

    pub(super) fn add_temporary(&mut self, id: QueueId, why: &str) {
        self.temporaries.insert(id, why.into());
    }

    /// Returns the explanation for a temporary destination whose deletion was postponed.
    pub(super) fn take_temporary(&mut self, id: QueueId) -> Option<String> {
        self.temporaries.remove(&id)
    }

    /// Returns the temporary destinations whose dead letters have left.
    #[inline]
    pub(super) fn finished_temporaries(&self, slots: &Slots) -> Vec<QueueId> {
        if self.temporaries.is_empty() {
            return Vec::new();
        }
        self.temporaries
            .keys()
            .copied()
            .filter(|id| !self.is_waiting(slots, *id))
            .collect()
    }
}
