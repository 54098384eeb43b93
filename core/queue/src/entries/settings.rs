//! The queue's settings and roles, and their effect on an arriving message.

use super::{Entries, Setting};
use crate::limits::Overflow;
use alloc::sync::Arc;
use packhorse_model::{Head, HeadFlags, Policy, QueueKind, QueueSettings, QueueType};

impl Entries {
    /// Returns the queue's own settings.
    pub fn settings(&self) -> &QueueSettings {
        &self.policy.queue
    }

    /// Returns the settings in force.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns whether this is a dead-letter queue.
    pub fn dead_letters(&self) -> bool {
        self.dead_letters
    }

    /// Sets whether the queue fans out to a quorum queue. If so, it persists all of its messages,
    /// as the quorum queue does.
    pub fn set_feeds_quorum_queue(&mut self, feeds_quorum_queue: bool) {
        self.feeds_quorum_queue = feeds_quorum_queue;
    }

    /// Makes an arriving message persistent if the queue persists all of its messages.
    #[inline]
    pub fn apply_durability(&self, head: &mut Head) {
        if self.policy.queue_type == Some(QueueType::Quorum) || self.feeds_quorum_queue {
            head.flags = head.flags.with(HeadFlags::PERSISTENT);
        }
    }

    /// Returns whether a time to live counts from when the message becomes ready, as in RabbitMQ.
    /// Otherwise it counts from the send, as in JMS, and also runs during a transaction or a flush.
    #[inline]
    pub(crate) fn ttl_starts_when_ready(&self, head: &Head) -> bool {
        let is_implied = head.flags.has(HeadFlags::TTL_IMPLIED);
        head.has_relative_ttl() && (is_implied || self.has_rabbitmq_semantics())
    }

    /// Returns whether the queue was declared over AMQP 0-9-1, and so follows RabbitMQ's rules.
    #[inline]
    pub(crate) fn has_rabbitmq_semantics(&self) -> bool {
        self.policy.queue_type.is_some()
    }

    /// Applies the queue's settings to a newly published message: the range of priorities, the
    /// default delay, and the default and maximum time to live.
    #[inline]
    pub fn apply_default_times(&self, head: &mut Head) {
        let Policy {
            delivery_delay_ms,
            prioritized,
            max_priority,
            ..
        } = *self.policy;

        if !prioritized {
            head.ignore_priority();
        } else if max_priority != 0 {
            head.limit_priority(max_priority);
        } else if self.policy.queue_type == Some(QueueType::Quorum) {
            head.reduce_to_two_levels();
        }

        // Dead letters never expire.
        if self.dead_letters {
            head.ttl_ms = 0;
            return;
        }

        if delivery_delay_ms != 0 && head.due_ms().is_none() {
            head.delay_by(delivery_delay_ms);
        }
        if !self.policy.has_provisional_ttl {
            self.apply_ttl(head);
        }
    }

    /// Applies the time to live that [`Self::apply_default_times`] omits because it may be outdated.
    #[cold]
    pub fn apply_provisional_ttl(&self, head: &mut Head) {
        if !self.dead_letters {
            self.apply_ttl(head);
        }
    }

    #[inline]
    fn apply_ttl(&self, head: &mut Head) {
        let Policy {
            ttl_ms, max_ttl_ms, ..
        } = *self.policy;

        if ttl_ms != 0 && head.ttl_ms == 0 {
            head.flags = head.flags.with(HeadFlags::TTL_IMPLIED);
            head.expire_at(head.arrived_ms + ttl_ms);
        }
        if max_ttl_ms != 0
            && head
                .expires_ms()
                .is_none_or(|at_ms| at_ms > head.arrived_ms + max_ttl_ms)
        {
            head.flags = head.flags.with(HeadFlags::TTL_IMPLIED);
            head.expire_at(head.arrived_ms + max_ttl_ms);
        }
    }

    /// Changes the settings in force, the dead-letter role or the fan-out role, and then the limits
    /// that follow from them.
    pub(crate) fn configure(&mut self, setting: Setting) {
        match setting {
            Setting::Policy(policy) => self.policy = policy,
            Setting::Own(settings) => Arc::make_mut(&mut self.policy).queue = settings,
            Setting::DeadLetters(dead_letters) => self.dead_letters = dead_letters,
            Setting::FansOut(fans_out) => {
                self.fans_out = fans_out;
                self.capacity.set_downstream((0, 0));
            }
        }
        self.capacity
            .set_limits(&self.policy, self.dead_letters, self.fans_out);
    }

    /// Returns what the queue would drop at once with the settings in `policy`.
    pub fn overflow_under(&self, policy: &Policy) -> Overflow {
        self.capacity
            .overflow_under(policy, self.dead_letters, self.fans_out)
    }

    /// Returns whether delays and expiry apply in this queue.
    ///
    /// A queue or topic that fans out leaves them to its subscriptions. A transient topic may feed
    /// a lane instead, which carries no delay, so it runs its own timers.
    pub(crate) fn runs_timers(&self) -> bool {
        !self.fans_out && (self.id.kind() != QueueKind::Topic || self.id.is_transient())
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.registered
    }
}
