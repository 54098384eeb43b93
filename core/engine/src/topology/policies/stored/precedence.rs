//! Combines a policy, an operator policy and a queue's own settings, as RabbitMQ does.
//!
//! Of two limits the lower applies. Otherwise the queue's own value comes first, then that of the
//! operator policy, and then that of the ordinary one. The exception is the overflow of a quorum
//! queue, which a policy overrides. An operator policy also caps a queue's own retention.

use super::keys::{self, Key};
use super::policy::{StoredPolicy, Subject};
use super::table::Selection;
use crate::command::{AppliedPolicies, PolicyId};
use packhorse_catalog::DeclaredQueue;
use packhorse_model::{PolicyPatch, PolicySetting, QueueType, SortedMap};

const LENGTH_LIMITS: [&str; 2] = ["max_messages", "max_bytes"];

/// The settings that an operator policy caps. An ordinary policy only gives them a default.
const RETENTION_LIMITS: [&str; 3] = ["retain_ms", "retain_bytes", "undo_ms"];

/// How RabbitMQ applies a length limit, unless it is told otherwise.
const LENGTH_DEFAULTS: [(&str, &str); 2] = [("full", "drop-oldest"), ("limit_ready_only", "true")];

/// A setting that is in force because of a policy.
pub(in crate::topology) struct Contribution<'a> {
    pub(in crate::topology) setting: &'static PolicySetting,
    pub(in crate::topology) value: &'a str,
    pub(in crate::topology) source: &'a StoredPolicy,
}

/// Returns the value of a setting that is a limit, with the largest number for no limit.
fn as_limit(setting: &str, value: &str) -> Option<u64> {
    match (setting, value) {
        ("max_deliveries" | "max_ttl_ms", "0") => Some(u64::MAX),
        ("max_deliveries" | "max_ttl_ms" | "max_messages" | "max_bytes", _) => {
            Some(value.parse().unwrap_or(u64::MAX))
        }
        _ => None,
    }
}

/// Returns whether `value` is a lower limit than `other`, or `None` if the setting is no limit.
fn is_lower(setting: &str, value: &str, other: &str) -> Option<bool> {
    Some(as_limit(setting, value)? < as_limit(setting, other)?)
}

/// Returns whether `value` retains less than `other`. The empty value means no limit.
pub(super) fn retains_less(value: &str, other: &str) -> bool {
    let limit = |text: &str| text.parse().unwrap_or(u64::MAX);
    limit(value) < limit(other)
}

impl Selection {
    fn is_quorum(&self) -> bool {
        self.subject() == Subject::Queue(QueueType::Quorum)
    }

    /// Returns the value that the two policies together give a setting.
    fn combined(&self, setting: &'static PolicySetting) -> Option<Contribution<'_>> {
        let mut best: Option<Contribution<'_>> = None;
        for source in self.policies() {
            if let Some(value) = source.setting(setting.name)
                && best
                    .as_ref()
                    .is_none_or(|best| is_lower(setting.name, value, best.value).unwrap_or(true))
            {
                best = Some(Contribution {
                    setting,
                    value,
                    source,
                });
            }
        }
        best
    }

    /// Returns the address settings that the policies were given as such.
    pub(in crate::topology) fn settings(&self) -> impl Iterator<Item = &PolicyPatch> {
        self.policies().map(|policy| &policy.settings)
    }

    /// Returns whether a policy has a setting, as such or as a key.
    pub(in crate::topology) fn sets(&self, setting: &str) -> bool {
        self.policies()
            .any(|policy| policy.setting(setting).is_some())
    }

    /// Returns the settings that the policies put in force, beside a queue's `own` settings.
    /// `ruled` returns the value that the address rules give a setting.
    pub(in crate::topology) fn contributions<'r>(
        &self,
        own: &'r PolicyPatch,
        ruled: impl Fn(&str) -> Option<&'r str>,
    ) -> Vec<Contribution<'_>> {
        let mut all = Vec::new();
        if self.is_empty() {
            return all;
        }

        for setting in PolicySetting::ALL {
            if let Some(offered) = self.combined(setting)
                && self.overrides(&offered, own)
            {
                all.push(offered);
            }
        }

        add_length_defaults(&mut all, |name| own.get(name).or_else(|| ruled(name)));
        all
    }

    /// Returns whether a policy's value applies, rather than the queue's own.
    fn overrides(&self, offered: &Contribution<'_>, own: &PolicyPatch) -> bool {
        let name = offered.setting.name;

        // The key `overflow` stands for two settings, which apply together or not at all.
        let is_overflow = matches!(name, "full" | "dead_letter_rejected")
            && offered.source.argument(keys::OVERFLOW).is_some();
        if is_overflow {
            return self.is_quorum() || own.get("full").is_none();
        }

        let Some(own) = own.get(name) else {
            return true;
        };
        if offered.source.id.is_operator && RETENTION_LIMITS.contains(&name) {
            return retains_less(offered.value, own);
        }
        is_lower(name, offered.value, own) == Some(true)
    }

    /// Returns RabbitMQ's keys of both policies together.
    fn keys(&self) -> SortedMap<&'static str, (&'static Key, &str)> {
        let mut all = SortedMap::new();
        for (key, value) in self.policies().flat_map(StoredPolicy::keys) {
            let lower = all
                .get(key.name)
                .and_then(|&(_, earlier)| key.lower(earlier, value));
            all.insert(key.name, (key, lower.unwrap_or(value)));
        }
        all
    }

    /// Returns whether the value of a key applies to a queue, rather than its own argument.
    fn is_in_force(&self, key: &Key, offered: &str, declared: Option<&DeclaredQueue>) -> bool {
        let name = format!("x-{}", key.name);
        match declared.and_then(|declared| declared.effective(&name)) {
            _ if key.name == keys::ALTERNATE_EXCHANGE => false,
            None => true,
            Some(_) if key.name == keys::OVERFLOW => self.is_quorum(),
            Some(own) => key.lower(own, offered).is_some_and(|lower| lower != own),
        }
    }

    /// Returns the keys that are in force for a queue, each with the policy that has its value.
    pub(in crate::topology) fn sources_of_keys(
        &self,
        declared: Option<&DeclaredQueue>,
    ) -> Vec<(&'static str, PolicyId)> {
        let mut sources = Vec::new();
        for (key, offered) in self.keys().into_values() {
            let has_value = |policy: &&StoredPolicy| policy.argument(key.name) == Some(offered);
            if self.is_in_force(key, offered, declared)
                && let Some(policy) = self.policies().find(has_value)
            {
                sources.push((key.name, policy.id.clone()));
            }
        }
        sources
    }

    /// Returns a queue's declaration with the policies' keys among its arguments, if they have any.
    pub(in crate::topology) fn merge_into(
        &self,
        declared: Option<&DeclaredQueue>,
    ) -> Option<DeclaredQueue> {
        let keys = self.keys();
        if keys.is_empty() {
            return None;
        }

        let mut merged = declared.cloned().unwrap_or(DeclaredQueue {
            durable: true,
            ..DeclaredQueue::default()
        });

        // Each shard keeps the result, and the arguments without effect can be large.
        merged.arguments = merged.applied_arguments().cloned().collect();

        for (key, offered) in keys.into_values() {
            if !self.is_in_force(key, offered, declared) {
                continue;
            }

            let name = format!("x-{}", key.name);
            merged.arguments.retain(|(other, _)| *other != name);
            merged.arguments.push((name, offered.into()));
        }
        Some(merged)
    }

    /// Describes the policies for an operator.
    pub(in crate::topology) fn report(&self) -> AppliedPolicies {
        let mut report = AppliedPolicies {
            policy: self.ordinary().map(|policy| policy.id.name.clone()),
            operator_policy: self.operator().map(|policy| policy.id.name.clone()),
            ..AppliedPolicies::default()
        };

        for (setting, _) in self.settings().flat_map(PolicyPatch::iter) {
            if let Some(combined) = self.combined(setting) {
                report
                    .settings
                    .set(setting.name, combined.value)
                    .expect("a policy holds valid values");
            }
        }
        for (key, value) in self.keys().into_values() {
            report.arguments.insert(key.name.into(), key.typed(value));
        }
        report
    }
}

/// Makes a limit that was given as a key of RabbitMQ drop the oldest ready messages. `given` returns
/// the value of a setting in the layers below the policies.
fn add_length_defaults<'r>(
    all: &mut Vec<Contribution<'_>>,
    given: impl Fn(&str) -> Option<&'r str>,
) {
    let mut source = None;
    for name in LENGTH_LIMITS {
        match all.iter().find(|found| found.setting.name == name) {
            Some(found) if found.source.implied.get(name).is_some() => source = Some(found.source),
            None if given(name).is_none_or(str::is_empty) => {}
            // Another limit is in force, and whoever has set it does not expect messages to be
            // dropped.
            _ => return,
        }
    }
    let Some(source) = source else {
        return;
    };

    for (name, value) in LENGTH_DEFAULTS {
        let is_set = given(name).is_some() || all.iter().any(|found| found.setting.name == name);
        if !is_set && let Some(setting) = PolicySetting::find(name) {
            all.push(Contribution {
                setting,
                value,
                source,
            });
        }
    }
}
