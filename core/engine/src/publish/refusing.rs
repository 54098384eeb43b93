//! The targets that have lately refused a copy because they were full.
//!
//! A reserved copy takes up capacity until its round ends, even if another target makes the round
//! abandon it. A producer that kept sending to a full target would thus fill the other targets with
//! copies that never arrive. It is therefore limited to one message at a time.

use crate::error::ErrorKind;
use crate::mail::{CopyVerdict, Vote};
use packhorse_model::{QueueId, SortedSet};

/// Bounds the set, which does not learn of deleted queues.
const MAX_TARGETS: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct RefusingTargets {
    queues: SortedSet<QueueId>,
}

impl RefusingTargets {
    pub(super) fn contains(&self, queue: QueueId) -> bool {
        self.queues.contains(&queue)
    }

    #[inline]
    pub(super) fn observe(&mut self, vote: &Vote) {
        if let CopyVerdict::Refused(error) = &vote.verdict
            && error.kind == ErrorKind::Full
        {
            // A target that is still full returns with its next refusal.
            if self.queues.len() >= MAX_TARGETS {
                self.queues.clear();
            }
            self.queues.insert(vote.queue);
        } else if !self.queues.is_empty() {
            self.queues.remove(&vote.queue);
        }
    }
}
