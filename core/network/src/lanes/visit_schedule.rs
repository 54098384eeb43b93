//! Queues that wait for a visit, now or at some time.

use packhorse_model::{QueueId, SortedMap, SortedSet};
use std::collections::VecDeque;

/// A FIFO in which each queue is at most once.
#[derive(Debug, Default)]
pub(super) struct UniqueFifo {
    order: VecDeque<QueueId>,
    members: SortedSet<QueueId>,
}

impl UniqueFifo {
    pub(super) fn push(&mut self, id: QueueId) {
        if self.order.back() != Some(&id) && self.members.insert(id) {
            self.order.push_back(id);
        }
    }

    pub(super) fn pop(&mut self) -> Option<QueueId> {
        let id = self.order.pop_front()?;
        self.members.remove(&id);
        Some(id)
    }

    pub(super) fn len(&self) -> usize {
        self.order.len()
    }
}

/// The queues that are due for a visit, and the timers of those that will be. A queue has at most
/// one timer, which each visit sets anew. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub(super) struct VisitSchedule {
    due: UniqueFifo,
    timers: SortedSet<(u64, QueueId)>,
    timer_of: SortedMap<QueueId, u64>,
}

impl VisitSchedule {
    pub(super) fn push(&mut self, id: QueueId) {
        self.due.push(id);
    }

    /// Schedules a visit at `at_ms`, unless the queue has an earlier timer.
    pub(super) fn push_at(&mut self, id: QueueId, at_ms: u64) {
        if self
            .timer_of
            .get(&id)
            .is_none_or(|earlier| at_ms < *earlier)
        {
            self.cancel_timer(id);
            self.timer_of.insert(id, at_ms);
            self.timers.insert((at_ms, id));
        }
    }

    pub(super) fn cancel_timer(&mut self, id: QueueId) {
        if let Some(at_ms) = self.timer_of.remove(&id) {
            self.timers.remove(&(at_ms, id));
        }
    }

    /// Runs the expired timers, and returns how many queues are due.
    pub(super) fn count_due(&mut self, now_ms: u64) -> usize {
        while let Some(&(at_ms, id)) = self.timers.first()
            && at_ms <= now_ms
        {
            self.cancel_timer(id);
            self.due.push(id);
        }
        self.due.len()
    }

    pub(super) fn pop(&mut self) -> Option<QueueId> {
        self.due.pop()
    }

    pub(super) fn next_due_ms(&self) -> Option<u64> {
        if self.due.len() > 0 {
            Some(0)
        } else {
            self.timers.first().map(|(at_ms, _)| *at_ms)
        }
    }

    /// Returns how many queues wait for a visit, without those that have only a timer.
    pub(super) fn backlog(&self) -> usize {
        self.due.len()
    }

    pub(super) fn len(&self) -> usize {
        self.due.len() + self.timers.len()
    }
}
