//! The auto-delete queues whose last consumer on this node was ended by the broker.
//!
//! That client has not given up its messages, so the deletion is postponed until it has had time to
//! reconnect. It is not cancelled, because a queue whose client is gone would grow without end.
//! The messages then become dead letters. A client that declares the queue meanwhile expects it to
//! stay, which suspends the deletion until a consumer has come and gone.

use packhorse_engine::context::Context;
use packhorse_engine::mail::Service;
use packhorse_model::{QueueName, SortedMap, SortedSet};

pub(super) const TIMER: u64 = 5;
/// How long a queue waits for a consumer that has not left by itself.
pub(super) const GRACE_MS: u64 = 30 * 60_000;

/// The monotonic times at which the grace periods end.
#[derive(Default)]
pub(super) struct GracePeriods {
    by_name: SortedMap<QueueName, u64>,
    by_time: SortedSet<(u64, QueueName)>,
}

impl GracePeriods {
    pub(super) fn contains(&self, name: &QueueName) -> bool {
        self.by_name.contains_key(name)
    }

    pub(super) fn insert(&mut self, cx: &mut Context, name: &QueueName) {
        self.remove(cx, name);

        let due_ms = cx.now.mono_ms() + GRACE_MS;
        self.by_name.insert(name.clone(), due_ms);
        self.by_time.insert((due_ms, name.clone()));
        self.set_timer(cx);
    }

    pub(super) fn remove(&mut self, cx: &mut Context, name: &QueueName) {
        if let Some(due_ms) = self.by_name.remove(name) {
            self.by_time.remove(&(due_ms, name.clone()));
            self.set_timer(cx);
        }
    }

    /// Lets a queue's grace period, if it has one, last until it is removed or begun again.
    pub(super) fn suspend(&mut self, cx: &mut Context, name: &QueueName) {
        if let Some(due_ms) = self.by_name.get(name) {
            self.by_time.remove(&(*due_ms, name.clone()));
            self.set_timer(cx);
        }
    }

    /// Removes a queue whose grace period has ended, and returns its name.
    pub(super) fn pop_due(&mut self, cx: &mut Context) -> Option<QueueName> {
        let (due_ms, name) = self.by_time.first()?.clone();
        if cx.now.mono_ms() < due_ms {
            return None;
        }

        self.remove(cx, &name);
        Some(name)
    }

    fn set_timer(&self, cx: &mut Context) {
        let next_ms = self.by_time.first().map(|(due_ms, _)| *due_ms);
        cx.set_timer(Service::Declarations, TIMER, next_ms);
    }
}
