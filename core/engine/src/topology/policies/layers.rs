//! Applies the layers of settings for one address in their order.

use super::templates;
use crate::command::PolicyId;
use crate::topology::policies::stored::{Contribution, SIZE_LIMIT, Selection};
use packhorse_model::{AddressRule, Policy, PolicyPatch, QueueSettings};

const TARGETS: [&str; 2] = ["dead_letter", "expiry"];

/// All that overrides the broker's defaults for an address.
pub(super) struct Layers<'a> {
    pub(super) address: &'a str,
    /// Each overrides those before it.
    pub(super) rules: Vec<&'a AddressRule>,
    pub(super) policies: &'a Selection,
    pub(super) own: &'a PolicyPatch,
    /// The queue was declared, and not created by its first use.
    pub(super) is_declared: bool,
    /// The author of the ordinary policy may not erase what its `retain_bytes` would remove.
    pub(super) has_unauthorized_size_limit: bool,
}

impl Layers<'_> {
    /// Returns the settings that are in force because of stored policies.
    fn contributions(&self) -> Vec<Contribution<'_>> {
        let ruled = |setting: &str| {
            let mut latest_first = self.rules.iter().rev();
            latest_first.find_map(|rule| rule.settings.get(setting))
        };

        let mut all = self.policies.contributions(self.own, ruled);
        if self.is_declared {
            all.retain(|found| found.setting.name != "auto_delete");
        }
        if self.has_unauthorized_size_limit {
            all.retain(|found| !found.lowers_size_limit(ruled(SIZE_LIMIT)));
        }
        all
    }

    /// Returns the settings whose values come from stored policies, each with its policy.
    pub(super) fn sources(&self) -> Vec<(&'static str, PolicyId)> {
        let contributions = self.contributions().into_iter();
        contributions
            .map(|found| (found.setting.name, found.source.id.clone()))
            .collect()
    }

    /// Returns whether any layer has a value for `setting`.
    fn has(&self, setting: &str) -> bool {
        let mut rules = self.rules.iter();
        let mut contributions = self.contributions().into_iter();

        self.own.get(setting).is_some()
            || rules.any(|rule| rule.settings.get(setting).is_some())
            || contributions.any(|found| found.setting.name == setting)
    }

    pub(super) fn apply_to(&self, defaults: Policy) -> Policy {
        let mut policy = self.override_settings(defaults);

        let default_limit = QueueSettings::default().delivery_limit;
        policy.has_default_delivery_limit =
            policy.queue.delivery_limit == default_limit && !self.has("max_deliveries");
        policy
    }

    fn override_settings(&self, defaults: Policy) -> Policy {
        let default_expiry = defaults.expiry.clone();
        let mut policy = defaults;
        for rule in &self.rules {
            rule.settings.apply(&mut policy);
        }

        // Only its own settings can have a declared queue deleted.
        if self.is_declared {
            policy.auto_delete = false;
        }
        self.own.apply(&mut policy);

        // Only address rules and stored policies have templates, and most queues have neither.
        if self.rules.is_empty() && self.policies.is_empty() {
            return policy;
        }

        let mut contributed = PolicyPatch::default();
        for found in self.contributions() {
            contributed
                .set(found.setting.name, found.value)
                .expect("a policy holds valid values");
        }
        contributed.apply(&mut policy);

        // A dead-letter or expiry address that is set on the queue itself is literal. Only
        // inherited ones are templates.
        for setting in TARGETS {
            if self.own.get(setting).is_none() {
                templates::expand(&mut policy, setting, self.address, default_expiry.as_ref());
            }
        }
        policy
    }
}
