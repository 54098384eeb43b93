//! Finds the dead-letter queue for a message that no anycast queue of its address accepts.
//!
//! Such a message has no queue to leave, so it is sent straight to the dead-letter queue.

use super::Topology;
use crate::context::Context;
use packhorse_model::{
    Address, FullName, Host, PRIVATE_DEAD_LETTER_QUEUE, QueueName, Reason, is_system_queue,
};

impl Topology {
    /// Returns the queue that keeps the unrouted messages of `address`, if it has
    /// `dead_letter_unrouted`.
    #[cold]
    pub fn unrouted_target(&self, cx: &Context, address: &Address) -> Option<Address> {
        let address = address.name().as_str();
        let host = Host::of(address);
        let configured = self.configured_unrouted_target(cx, address)?;

        // Topics and exchanges route a letter by its history, which this message lacks.
        let mut local = FullName::parse(&configured).local();
        if local.starts_with("topic://") || is_system_queue(local) {
            local = cx.config.dead_letter_queue.as_str();
        }

        let target = match QueueName::new(&host.qualify(local)) {
            Ok(name) if !self.is_taken_by_application(&cx.config, name.as_str()) => name,
            _ => QueueName::new(PRIVATE_DEAD_LETTER_QUEUE).ok()?,
        };

        let on_address = self
            .forwarding
            .anycast_queues(&target)
            .find(|queue| self.letter_address_of(queue.name).is_some());
        let queue = match on_address {
            Some(queue) if self.forwarding.stand_in(&target).is_some() => queue.name,
            _ => &target,
        };
        Some(Address::Queue(queue.clone()))
    }

    fn configured_unrouted_target(&self, cx: &Context, address: &str) -> Option<String> {
        if let Some(queue) = self.directory.by_name(address) {
            if !self.policy(queue.id)?.dead_letter_unrouted {
                return None;
            }
            return Some(
                self.dead_letter_target(cx, queue.id, Reason::Rejected)
                    .into_owned(),
            );
        }

        let policy = self.address_policy(&cx.config, address);
        if !policy.dead_letter_unrouted {
            return None;
        }

        // The right of a stored policy's author to send to its target is checked only for a queue.
        let from_policies = self.settings_from_policies(&cx.config, None, address);
        let is_from_policy = from_policies
            .iter()
            .any(|(setting, _)| *setting == "dead_letter");
        match policy.queue.dead_letter {
            Some(target) if !is_from_policy => Some(target.to_string()),
            _ => Some(cx.config.dead_letter_queue.clone()),
        }
    }
}
