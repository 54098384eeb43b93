//! Rights on queues whose names only look like patterns.
//!
//! A name with a segment `*`, `#` or `>` normally needs a right on all names that it stands for.
//! AMQP 0-9-1 has no such wildcards, so for its queues a regular expression need only match the name
//! as it is written. That never holds for a topic, or for a queue that collects from other names.

use super::forwarding::Rules;
use super::{Topology, virtual_topic_of};
use crate::context::Context;
use crate::error::Error;
use crate::mail::Principal;
use packhorse_access::{Access, Right};
use packhorse_model::QueueName;

impl Rules {
    /// Returns whether a queue of this name may get the messages of other names: as an anycast
    /// queue, as a subscription, or from a virtual topic.
    pub(super) fn may_collect(&self, queue: &str) -> bool {
        self.anycast_queue(queue).is_some()
            || queue.contains("::")
            || QueueName::new(queue).is_ok_and(|name| virtual_topic_of(&name).is_some())
    }

    /// Returns whether a regular expression gives a right on a queue's name as it is written.
    pub fn allows_literally(
        &self,
        access: &Access,
        user: &Principal,
        right: Right,
        queue: &str,
    ) -> bool {
        access.matches_literally(user, right, queue) && !self.may_collect(queue)
    }
}

impl Topology {
    /// As [`Rules::allows_literally`], and the queue was declared as one of AMQP 0-9-1. Any other
    /// queue may hold what it has collected earlier, or the dead letters of one that collects.
    pub fn allows_declared(
        &self,
        access: &Access,
        user: &Principal,
        right: Right,
        queue: &str,
    ) -> bool {
        self.exchanges.queues().contains_key(queue)
            && self.forwarding.allows_literally(access, user, right, queue)
    }

    /// Checks a right for a method of AMQP 0-9-1 on a queue, which need not exist.
    pub fn authorize_queue_method(
        &self,
        cx: &Context,
        user: &Principal,
        right: Right,
        queue: &str,
    ) -> Result<(), Error> {
        let is_allowed = match self.directory.by_name(queue) {
            Some(_) => self.allows_declared(&cx.access, user, right, queue),
            None => self
                .forwarding
                .allows_literally(&cx.access, user, right, queue),
        };
        if is_allowed {
            return Ok(());
        }
        cx.authorize(user, right, queue)
    }
}
