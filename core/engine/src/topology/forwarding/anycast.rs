//! Anycast rules, which put a queue on an address as Artemis does.
//!
//! Such a rule has the name of its queue, and the target `ADDRESS::QUEUE`. Of the queues on one
//! address, only one gets each message. No further rule applies to that queue.

use super::{Rule, Rules};
use crate::command::ForwardingRule;
use packhorse_access::{Access, Principal, Right};
use packhorse_model::{Address, Pattern, QueueName};
use packhorse_selector::Selector;

/// Returns the queue if the rule's only target is `ADDRESS::QUEUE`, where `ADDRESS` is its source.
pub(super) fn named_queue<'a>(from: &Address, to: &'a [String]) -> Option<&'a str> {
    let (Address::Queue(address), [target]) = (from, to) else {
        return None;
    };
    let rest = target.trim().strip_prefix(address.as_str())?;
    rest.strip_prefix("::")
}

impl ForwardingRule {
    /// Returns the rule that puts `queue` on `address`.
    pub fn anycast(address: &str, queue: &str, selector: Option<String>) -> ForwardingRule {
        ForwardingRule {
            name: queue.into(),
            from: format!("queue://{address}"),
            to: vec![format!("{address}::{queue}")],
            selector,
            redirect: false,
        }
    }
}

/// A queue that an anycast rule has put on an address.
#[derive(Clone, Copy, Debug)]
pub struct AnycastQueue<'a> {
    /// The address, which may have wildcards.
    pub address: &'a QueueName,
    /// The name of the queue, and of its rule.
    pub name: &'a QueueName,
    /// The queue gets only the messages that match this.
    pub selector: Option<&'a Selector>,
}

impl Rule {
    pub(in crate::topology) fn as_anycast(&self) -> Option<AnycastQueue<'_>> {
        if !self.is_anycast {
            return None;
        }
        Some(AnycastQueue {
            address: self.from.name(),
            name: self.to[0].name(),
            selector: self.selector.as_ref(),
        })
    }
}

impl Rules {
    /// Returns where the queue of this name is, if a rule has put it on an address.
    pub fn anycast_queue(&self, name: &str) -> Option<AnycastQueue<'_>> {
        self.get(name)?.as_anycast()
    }

    /// Returns the address that a rule has put a queue on, unless that is the queue's own name.
    #[inline]
    pub fn address_of_queue(&self, queue: &str) -> Option<&QueueName> {
        if self.is_empty() {
            return None;
        }

        let address = self.anycast_queue(queue)?.address;
        (address.as_str() != queue).then_some(address)
    }

    /// Checks a right on a queue, and [on its address](Rules::authorize_on_address).
    #[inline]
    pub fn authorize(
        &self,
        access: &Access,
        user: &Principal,
        right: Right,
        queue: &str,
    ) -> Result<(), packhorse_access::Error> {
        access.authorize(user, right, queue)?;
        self.authorize_on_address(access, user, right, queue)
    }

    /// Returns whether [`Rules::authorize`] succeeds.
    pub fn allows(&self, access: &Access, user: &Principal, right: Right, queue: &str) -> bool {
        let has = |name: &str| access.rights(user, name).contains(right);
        has(queue) && self.address_to_check(right, queue).is_none_or(has)
    }

    /// Checks a right on the address of a queue, if that is an anycast queue.
    #[inline]
    pub fn authorize_on_address(
        &self,
        access: &Access,
        user: &Principal,
        right: Right,
        queue: &str,
    ) -> Result<(), packhorse_access::Error> {
        match self.address_to_check(right, queue) {
            Some(address) => access.authorize(user, right, address),
            None => Ok(()),
        }
    }

    /// An anycast queue holds the messages of its address, so a right that concerns messages is
    /// needed on that address too.
    #[inline]
    fn address_to_check(&self, right: Right, queue: &str) -> Option<&str> {
        match right {
            Right::Send | Right::Receive | Right::Browse | Right::Manage => {
                self.address_of_queue(queue).map(QueueName::as_str)
            }
            _ => None,
        }
    }

    /// Returns the queues that rules have put on exactly this address, ordered by name.
    pub fn anycast_queues<'a>(
        &'a self,
        address: &'a QueueName,
    ) -> impl Iterator<Item = AnycastQueue<'a>> {
        self.table
            .from_queues
            .iter_matching(address)
            .filter_map(|key| self.anycast_queue(&key.name))
            .filter(move |queue| queue.address == address)
    }

    /// Returns the first queue on `address`, if the queue with the address's own name is not among
    /// them. That queue gets no messages, so its consumers read the returned one instead.
    pub fn stand_in(&self, address: &QueueName) -> Option<QueueName> {
        if self.is_empty() || Pattern::of_topic(address).has_wildcards() {
            return None;
        }
        if self.anycast_queue(address.as_str()).is_some() {
            return None;
        }

        let first = self.anycast_queues(address).next()?;
        Some(first.name.clone())
    }
}
