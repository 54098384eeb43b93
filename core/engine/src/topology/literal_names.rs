//! Rights on queues whose names only look like patterns.
//!
//! A name with a segment `*`, `#` or `>` normally needs a right on all names that it stands for.
//! AMQP 0-9-1 has no such wildcards, so for its queues a regular expression need only match the name
//! as it is written. That never holds for a topic, or for a queue that collects from other names.

use super::forwarding::Rules;
use super::{Topology, virtual_topic_of};
use crate::context::Context;
use crate::error::Error;
use crate::mail::{Principal, QueueDefinition, UndoRecord};
use packhorse_access::{Access, Right};
use packhorse_catalog::Kind;
use packhorse_model::{QueueKind, QueueName};

/// The name on which the use of a destination needs rights. The name alone does not tell a declared
/// queue from a subscription to a pattern with the same spelling.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    /// A queue's own name, or the topic of a subscription.
    pub name: &'a str,
    /// The destination is a queue of AMQP 0-9-1. Any other queue may hold what it has collected
    /// earlier, or the dead letters of one that collects.
    is_declared: bool,
}

impl<'a> Scope<'a> {
    /// Returns the scope of a name whose wildcards stand for other names, such as a topic's.
    pub fn pattern(name: &'a str) -> Scope<'a> {
        Scope {
            name,
            is_declared: false,
        }
    }
}

impl UndoRecord {
    /// Returns the scope that the queue had.
    pub fn scope(&self) -> Scope<'_> {
        let has_record = |kind| self.routes.iter().any(|(key, _)| key.kind == kind);
        Scope {
            name: &self.address,
            is_declared: self.key.kind == Kind::Queue
                && has_record(Kind::DeclaredQueue)
                && !has_record(Kind::Forward),
        }
    }
}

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
    /// Returns the scope of the queue with this name.
    pub fn queue_scope<'a>(&self, name: &'a str) -> Scope<'a> {
        let is_declared = self.exchanges.queues().contains_key(name);
        Scope { name, is_declared }
    }

    /// As [`Topology::queue_scope`], but a missing queue counts as declared.
    pub fn declarable_scope<'a>(&self, name: &'a str) -> Scope<'a> {
        let mut scope = self.queue_scope(name);
        scope.is_declared |= self.directory.by_name(name).is_none();
        scope
    }

    /// Returns the scope of a queue or a topic.
    pub fn scope<'a>(&self, name: &'a str, is_topic: bool) -> Scope<'a> {
        if is_topic {
            Scope::pattern(name)
        } else {
            self.queue_scope(name)
        }
    }

    /// Returns the scope of an existing destination. That of a subscription is its topic.
    pub fn scope_of<'a>(&self, queue: &'a QueueDefinition) -> Scope<'a> {
        self.scope(queue.address(), queue.id.kind() != QueueKind::Queue)
    }

    /// Returns the scope of the queue or the subscription with this name, which need not exist.
    pub fn scope_by_name<'a>(&'a self, name: &'a str) -> Scope<'a> {
        match self.directory.by_name(name) {
            Some(queue) => self.scope_of(queue),
            None => self.queue_scope(name),
        }
    }

    /// Returns whether a user has a right on the name of a declared queue, as it is written.
    pub fn allows_declared(
        &self,
        access: &Access,
        user: &Principal,
        right: Right,
        scope: Scope<'_>,
    ) -> bool {
        scope.is_declared
            && self
                .forwarding
                .allows_literally(access, user, right, scope.name)
    }

    /// Checks a right on a destination, and on the address of an anycast queue.
    pub fn authorize(
        &self,
        access: &Access,
        user: &Principal,
        right: Right,
        scope: Scope<'_>,
    ) -> Result<(), packhorse_access::Error> {
        if self.allows_declared(access, user, right, scope) {
            return Ok(());
        }
        self.forwarding.authorize(access, user, right, scope.name)
    }

    /// Returns whether [`Topology::authorize`] succeeds.
    pub fn allows(
        &self,
        access: &Access,
        user: &Principal,
        right: Right,
        scope: Scope<'_>,
    ) -> bool {
        self.forwarding.allows(access, user, right, scope.name)
            || self.allows_declared(access, user, right, scope)
    }

    /// Returns whether a user has any right on a destination's name, and so may know of it.
    pub fn allows_any(&self, access: &Access, user: &Principal, scope: Scope<'_>) -> bool {
        if !access.rights(user, scope.name).is_empty() {
            return true;
        }

        let mut rights = Right::ALL.iter().chain(&[Right::Route]);
        rights.any(|right| self.allows_declared(access, user, *right, scope))
    }

    /// Checks a right for a method of AMQP 0-9-1 on a queue, which need not exist.
    pub fn authorize_queue_method(
        &self,
        cx: &Context,
        user: &Principal,
        right: Right,
        queue: &str,
    ) -> Result<(), Error> {
        if self.allows_declared(&cx.access, user, right, self.declarable_scope(queue)) {
            return Ok(());
        }
        cx.authorize(user, right, queue)
    }
}
