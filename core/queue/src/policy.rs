//! The settings in force, which the broker derives from its address settings and the queue's own.

use crate::queue::Queue;
use alloc::sync::Arc;
use packhorse_model::{Head, HeadFlags, Policy};

impl Queue {
    /// Returns the settings in force.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Replaces the settings in force, without writing a record. Messages keep the times that they have.
    pub fn set_policy(&mut self, policy: Arc<Policy>) {
        self.policy = policy;
        self.set_limits();
        self.configure_matching();
    }

    /// Returns whether the queue has no messages, consumers, browsers, transactions or running operations.
    pub fn is_unused(&self) -> bool {
        self.counts.live().0 == 0
            && self.consumers.len() + self.browsers.len() == 0
            && self.transactions().next().is_none()
            && self.rare.purges.is_empty()
            && self.rare.moves.is_empty()
    }

    /// Gives a newly published message the queue's delay and time to live, where it has none of its own.
    #[inline]
    pub fn apply_default_times(&self, head: &mut Head) {
        let Policy { ttl_ms, delivery_delay_ms, .. } = *self.policy;
        if self.dead_letters {
            head.ttl_ms = 0;
            return;
        }
        if delivery_delay_ms != 0 && head.due_ms().is_none() {
            head.delay_by(delivery_delay_ms);
        }
        if ttl_ms != 0 && head.ttl_ms == 0 {
            head.flags = head.flags.with(HeadFlags::TTL_IMPLIED);
            head.expire_at(head.arrived_ms + ttl_ms);
        }
    }
}
