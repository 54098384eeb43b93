//! The settings in force for an address, and the layers that they are made of.

mod table;

pub use table::{PolicySetting, SettingKind};

use crate::{Pattern, QueueName, QueueSettings};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The value of the setting `home` that leaves the choice of the node to the cluster.
pub const AUTO_HOME: &str = "auto";
/// The value of the setting `home` that spreads a queue over the nodes.
pub const NO_HOME: &str = "none";

/// Without a maximum, the redelivery delay grows to this multiple of the first delay.
const DEFAULT_MAX_BACKOFF_FACTOR: u64 = 10;

/// The type that a declaration of AMQP 0-9-1 has given a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueType {
    /// RabbitMQ's default.
    Classic,
    /// It persists every message, and counts every delivery that ends without an acknowledgement.
    Quorum,
}

/// Which returned messages a [`DelayedRetry`] delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DelayedRetryType {
    /// Those of both other types.
    All,
    /// Those whose delivery has failed.
    Failed,
    /// Those that have returned without a failure.
    Returned,
}

/// The linear back-off of RabbitMQ's quorum queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayedRetry {
    /// Which messages wait.
    pub applies_to: DelayedRetryType,
    /// The first delay. Each further failure adds as much.
    pub min_ms: u64,
    /// The longest delay.
    pub max_ms: u64,
}

/// The broker's defaults, overridden by matching [`AddressRule`]s and then by a queue's own
/// settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Durability, limits and dead letters.
    pub queue: QueueSettings,
    /// Where expired messages go. The broker always names a queue; without one, nothing expires.
    pub expiry: Option<QueueName>,
    /// Expired messages are deleted instead.
    pub discard_expired: bool,
    /// Time to live of messages that have none, from when they are due; 0 for none.
    pub ttl_ms: u64,
    /// Delivery delay of messages that have none.
    pub delivery_delay_ms: u64,
    /// Delay after the first failed delivery.
    pub redelivery_delay_ms: u64,
    /// Each further failure multiplies the delay by this percentage.
    pub redelivery_multiplier_percent: u32,
    /// Upper bound of the redelivery delay.
    pub max_redelivery_delay_ms: Option<u64>,
    /// Using a missing address creates it.
    pub auto_create: bool,
    /// The queue is deleted when it is empty and unused.
    pub auto_delete: bool,
    /// How long it must have been empty and unused.
    pub auto_delete_delay_ms: u64,
    /// One consumer at a time gets all messages.
    pub exclusive: bool,
    /// A message replaces the waiting one that has the same value of this property.
    pub last_value_key: Option<String>,
    /// In a cluster, the name of the node that all messages pass through, [`AUTO_HOME`] or [`NO_HOME`].
    pub home: Option<String>,
    /// Messages with a higher priority overtake others.
    pub prioritized: bool,
    /// How many of its latest messages a topic keeps for retroactive consumers.
    pub retroactive_messages: u32,
    /// Upper bound of every message's time to live; 0 for none.
    pub max_ttl_ms: u64,
    /// Priorities run from 0, which is then the default, to this number. With 0, they are those of
    /// JMS.
    pub max_priority: u32,
    /// A queue that drops or rejects counts neither unacknowledged messages nor headers against its
    /// limits.
    pub limit_ready_only: bool,
    /// A queue that rejects a message because it is full also dead-letters it. This implies
    /// `limit_ready_only`.
    pub dead_letter_rejected: bool,
    /// A message that no subscription or anycast queue accepts is dead-lettered, not discarded.
    pub dead_letter_unrouted: bool,
    /// How long a persistent message is kept after it has left the queue; 0 for not at all.
    pub retain_ms: u64,
    /// Upper bound of the total size of those messages on one node.
    pub retain_bytes: Option<u64>,
    /// How long an operator can undo a purge or a deletion; 0 for not at all.
    pub undo_ms: u64,
    /// The type from the queue's AMQP 0-9-1 declaration, if it has one. Operators cannot set it.
    pub queue_type: Option<QueueType>,
    /// `last_value_key` may be outdated, so it removes nothing for now. Operators cannot set this.
    pub keeps_superseded: bool,
    /// The time to live may be outdated, so no confirmed message may get it for now. Operators
    /// cannot set this.
    pub has_provisional_ttl: bool,
    /// Nobody has chosen the delivery limit, so lost consumers use no attempt. Operators cannot set
    /// this.
    pub has_default_delivery_limit: bool,
    /// An argument or a policy has RabbitMQ's `delivery-limit`. Operators cannot set this.
    pub has_rabbitmq_delivery_limit: bool,
    /// Replaces the redelivery delay. It follows from RabbitMQ's arguments and policy keys.
    pub delayed_retry: Option<DelayedRetry>,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            queue: QueueSettings::default(),
            expiry: None,
            discard_expired: false,
            ttl_ms: 0,
            delivery_delay_ms: 0,
            redelivery_delay_ms: 0,
            redelivery_multiplier_percent: 100,
            max_redelivery_delay_ms: None,
            auto_create: true,
            auto_delete: false,
            auto_delete_delay_ms: 1_000,
            exclusive: false,
            last_value_key: None,
            home: None,
            prioritized: true,
            retroactive_messages: 0,
            max_ttl_ms: 0,
            max_priority: 0,
            limit_ready_only: false,
            dead_letter_rejected: false,
            dead_letter_unrouted: false,
            retain_ms: 0,
            retain_bytes: None,
            undo_ms: 3_600_000,
            queue_type: None,
            keeps_superseded: false,
            has_provisional_ttl: false,
            has_default_delivery_limit: false,
            has_rabbitmq_delivery_limit: false,
            delayed_retry: None,
        }
    }
}

impl From<QueueSettings> for Policy {
    fn from(queue: QueueSettings) -> Policy {
        Policy {
            queue,
            ..Policy::default()
        }
    }
}

impl Policy {
    /// Returns how long a message waits after `attempts` failed deliveries.
    pub fn backoff_ms(&self, attempts: u32) -> u64 {
        if let Some(retry) = self.delayed_retry {
            let delay = retry.min_ms.saturating_mul(attempts.max(1).into());
            return delay.min(retry.max_ms);
        }

        let mut delay = self.redelivery_delay_ms;
        let percent = u64::from(self.redelivery_multiplier_percent);
        let max = self
            .max_redelivery_delay_ms
            .unwrap_or(delay.saturating_mul(DEFAULT_MAX_BACKOFF_FACTOR));

        for _ in 1..attempts {
            let next = delay.saturating_mul(percent).div_ceil(100).min(max);
            if next <= delay {
                break;
            }
            delay = next;
        }
        delay.min(max)
    }
}

/// Valid values for some of the [`PolicySetting`]s, as text. An empty value resets an optional
/// setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyPatch(BTreeMap<&'static str, String>);

impl PolicyPatch {
    /// Returns the values of `policy` that differ from those of `base`.
    pub fn difference(policy: &Policy, base: &Policy) -> PolicyPatch {
        let changed = PolicySetting::ALL
            .iter()
            .filter(|setting| setting.get(policy) != setting.get(base));
        PolicyPatch(
            changed
                .map(|setting| (setting.name, setting.get(policy).unwrap_or_default()))
                .collect(),
        )
    }

    /// Sets a value. Numbers have no units.
    ///
    /// # Errors
    /// A sentence with the setting, the value and the rule that it breaks.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let setting = PolicySetting::find(name).ok_or_else(|| format!("unknown setting {name}"))?;

        // A round trip through a policy validates the value and normalizes its spelling.
        let mut scratch = Policy::default();
        setting
            .set(&mut scratch, value)
            .ok_or_else(|| format!("{name} = {value:?}: must be {}", setting.kind.rule()))?;

        self.0
            .insert(setting.name, setting.get(&scratch).unwrap_or_default());
        Ok(())
    }

    /// Returns a value, if the patch has one.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the values in the order of the table.
    pub fn iter(&self) -> impl Iterator<Item = (&'static PolicySetting, &str)> {
        PolicySetting::ALL
            .iter()
            .filter_map(|setting| Some((setting, self.get(setting.name)?)))
            // Most patches are short, and need not be searched for the rest of the table.
            .take(self.0.len())
    }

    /// Returns the dead-letter and expiry queues that the patch names.
    pub fn targets(&self) -> impl Iterator<Item = &str> {
        self.iter()
            .filter(|(setting, value)| setting.kind == SettingKind::Queue && !value.is_empty())
            .map(|(_, name)| name)
    }

    /// Removes a setting.
    pub fn unset(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Overrides the settings of `policy`.
    pub fn apply(&self, policy: &mut Policy) {
        for (setting, value) in self.iter() {
            setting
                .set(policy, value)
                .expect("a patch holds valid values");
        }
    }
}

/// Settings for every address that matches a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressRule {
    /// Matches the names of queues and topics.
    pub pattern: Pattern,
    /// The settings.
    pub settings: PolicyPatch,
    /// The rule applies to topics and their subscriptions, and not to queues.
    pub topics_only: bool,
}

impl AddressRule {
    /// Creates a rule.
    pub fn new(pattern: Pattern, settings: PolicyPatch) -> AddressRule {
        AddressRule {
            pattern,
            settings,
            topics_only: false,
        }
    }

    /// Returns the rules that match `name`, each overriding those before it. One for `#` applies to
    /// all virtual hosts.
    pub fn matching<'r>(rules: &'r [AddressRule], name: &str) -> Vec<&'r AddressRule> {
        let mut matching: Vec<_> = rules
            .iter()
            .filter(|rule| rule.pattern.as_str() == "#" || rule.pattern.matches(name))
            .collect();
        matching.sort_by_key(|rule| rule.specificity());
        matching
    }

    /// Ranks a rule by its literal segments, then by the absence of `#`, then by its number of `*`.
    fn specificity(&self) -> (usize, bool, usize) {
        let segments = || self.pattern.as_str().split('.');
        let stars = segments().filter(|segment| *segment == "*").count();
        let hashes = segments().filter(|segment| *segment == "#").count();
        let literals = segments().count() - stars - hashes;
        (literals, hashes == 0, stars)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_grows_to_its_maximum() {
        let mut policy = Policy {
            redelivery_delay_ms: 100,
            ..Policy::default()
        };
        assert_eq!(
            [1, 2, u32::MAX].map(|attempts| policy.backoff_ms(attempts)),
            [100; 3]
        );
        policy.redelivery_multiplier_percent = 150;
        assert_eq!(
            [1, 2, 3, u32::MAX].map(|attempts| policy.backoff_ms(attempts)),
            [100, 150, 225, 1_000]
        );
        policy.max_redelivery_delay_ms = Some(200);
        assert_eq!(
            [2, 3].map(|attempts| policy.backoff_ms(attempts)),
            [150, 200]
        );
    }

    #[test]
    fn more_specific_and_later_rules_come_last() {
        let rules = ["a.b", "a.b.#", "a.*", "*.b", "c.#", "a.#", "#"]
            .map(|text| AddressRule::new(Pattern::new(text).unwrap(), PolicyPatch::default()));
        let order = AddressRule::matching(&rules, "a.b")
            .into_iter()
            .map(|rule| rule.pattern.as_str());
        assert!(order.eq(["#", "a.#", "a.*", "*.b", "a.b.#", "a.b"]));
    }

    #[test]
    fn a_patch_holds_only_valid_values() {
        let mut patch = PolicyPatch::default();
        for (name, value) in [
            ("ttl", "1"),
            ("ttl_ms", "-1"),
            ("redelivery_multiplier", "NaN"),
            ("expiry", ""),
            ("full", "drop"),
        ] {
            assert!(patch.set(name, value).unwrap_err().contains(name));
        }
        patch.set("redelivery_multiplier", "1.150").unwrap();
        patch.set("max_messages", "7").unwrap();
        let mut policy = Policy::default();
        patch.apply(&mut policy);
        assert_eq!(
            (
                policy.redelivery_multiplier_percent,
                policy.queue.limits.max_messages
            ),
            (115, Some(7))
        );
        assert_eq!(PolicyPatch::difference(&policy, &Policy::default()), patch);
    }
}
