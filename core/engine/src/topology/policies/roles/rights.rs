//! Who may give a queue the [role](super) of a dead-letter queue.

use crate::config::Config;
use crate::context::Context;
use crate::error::Error;
use crate::mail::Principal;
use crate::topology::Topology;
use packhorse_access::{Right, Role};
use packhorse_model::{OnFull, QueueName, REROUTING_QUEUE};

impl Topology {
    /// Checks that a user may switch off the settings that a queue would ignore as a dead-letter
    /// queue. This is checked only when the queue is named, because taking the role away later
    /// would drop its letters.
    pub fn authorize_dead_letter_role(
        &self,
        cx: &Context,
        user: &Principal,
        name: &QueueName,
    ) -> Result<(), Error> {
        // The queues on an address share its role.
        for queue in self.forwarding.anycast_queues(name) {
            self.authorize_role_of_queue(cx, user, queue.name)?;
        }
        self.authorize_role_of_queue(cx, user, name)
    }

    fn authorize_role_of_queue(
        &self,
        cx: &Context,
        user: &Principal,
        name: &QueueName,
    ) -> Result<(), Error> {
        if cx.access.role(user) == Some(Role::Admin) || self.is_dead_letter_queue(&cx.config, name)
        {
            return Ok(());
        }

        let name = name.as_str();
        self.check_operator_limits(name)?;
        if !self.has_settings_to_lose(&cx.config, name) {
            return Ok(());
        }

        self.check_exclusive_user(cx, user, name)?;
        let anycast = self.forwarding().anycast_queue(name);
        let address = anycast.map_or(name, |queue| queue.address.as_str());
        for subject in [name, address] {
            if !cx.access.rights(user, subject).contains(Right::Manage) {
                cx.authorize(user, Right::Receive, subject).map_err(|error| Error {
                    text: format!("as a dead-letter or expiry queue, {name:?} would ignore some of its settings: {}", error.text),
                    ..error
                })?;
            }
        }
        Ok(())
    }

    /// Returns whether a queue exists, and was given a setting that dead-letter queues ignore.
    fn has_settings_to_lose(&self, config: &Config, name: &str) -> bool {
        let queue = self.directory.by_name(name);
        let Some(policy) = queue.and_then(|queue| self.policy(queue.id)) else {
            return false;
        };

        let limits = policy.queue.limits;
        let times_ms = [
            policy.ttl_ms,
            policy.max_ttl_ms,
            policy.delivery_delay_ms,
            policy.redelivery_delay_ms,
        ];
        let target = policy.queue.dead_letter.as_ref();
        let has_arguments = self.queue_in_force(name).is_some_and(|declared| {
            declared.dead_letter_route().is_some() || declared.expires_ms().is_some()
        });

        limits.max_messages.is_some()
            || (limits.max_bytes.is_some() && limits.on_full == OnFull::DropOldest)
            || times_ms.iter().any(|&time_ms| time_ms > 0)
            || ![0, config.delivery_limit].contains(&policy.queue.delivery_limit)
            || target.is_some_and(|target| target.as_str() != REROUTING_QUEUE)
            || policy.last_value_key.is_some()
            || policy.auto_delete
            || has_arguments
    }
}
