//! Deletes queues that have stayed empty and unused.
//!
//! A queue does not know its producers. When its delay is over, a probe visits the links of each
//! shard in turn, and returns only if none has a producer.

use crate::context::Context;
use crate::mail::{Body, LinksMail};
use crate::per_slot::PerSlot;
use packhorse_model::ShardId;
use packhorse_queue::Queue;

/// The shortest time that a queue must be unused. It gives the link that created the queue time to
/// attach, and limits the rate of probes.
const MIN_DELAY_MS: u64 = 1_000;

#[derive(Debug, Default)]
struct Unused {
    /// When the queue was found unused or was last probed, in monotonic microseconds.
    since_us: Option<u64>,
    /// A probe for producers has been sent, and the queue has not been used since.
    is_probed: bool,
}

#[derive(Debug, Default)]
pub(super) struct AutoDelete(PerSlot<Unused>);

impl AutoDelete {
    /// Starts a probe if the queue has been unused for its delay. Called after each dispatch.
    /// Returns the time of the next check.
    #[inline]
    pub(super) fn check(&mut self, cx: &mut Context, slot: usize, queue: &Queue) -> Option<u64> {
        if !queue.policy().auto_delete {
            self.remove_queue(slot);
            return None;
        }

        let state = self.0.get_or_default(slot);
        if !is_deletable(queue) {
            *state = Unused::default();
            return None;
        }

        let delay_us = queue.policy().auto_delete_delay_ms.max(MIN_DELAY_MS) * 1000;
        let since_us = state.since_us.get_or_insert(cx.now.mono_us);
        if cx.now.mono_us >= *since_us + delay_us {
            *since_us = cx.now.mono_us;
            state.is_probed = true;
            cx.outbox
                .send(ShardId(0), Body::Links(LinksMail::Probe(queue.id())));
        }
        Some(*since_us + delay_us)
    }

    /// Restarts the delay of a topic, whose messages may pass without ever entering its queue.
    #[inline]
    pub(super) fn mark_used(&mut self, slot: usize) {
        if let Some(state) = self.0.get_mut(slot) {
            *state = Unused::default();
        }
    }

    /// Returns whether the queue has stayed unused since a probe left.
    pub(super) fn is_due(&self, slot: usize, queue: &Queue) -> bool {
        self.0.get(slot).is_some_and(|state| state.is_probed) && is_deletable(queue)
    }

    #[inline]
    pub(super) fn remove_queue(&mut self, slot: usize) {
        self.0.remove(slot);
    }
}

#[inline]
fn is_deletable(queue: &Queue) -> bool {
    queue.policy().auto_delete && !queue.entries().dead_letters() && queue.activity().is_unused()
}
