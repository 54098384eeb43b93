//! The policies of all virtual hosts, and the choice among them.
//!
//! Each version of a policy has a *serial*, which rises with every change. A choice remembers the
//! latest serial that it has considered, so that a change costs one match per queue, however many
//! policies there are.

use super::cost;
use super::policy::{StoredPolicy, Subject};
use super::restriction::Restriction;
use crate::shared::SharedMap;
use crate::topology::policies::templates::Template;
use bytes::Bytes;
use packhorse_model::{FullName, Host, QueueType, SortedMap};
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct Version {
    serial: u64,
    pub(super) policy: Arc<StoredPolicy>,
}

/// The policy and the operator policy that apply to one name.
#[derive(Clone, Debug)]
pub(in crate::topology) struct Selection {
    subject: Subject,
    restriction: Restriction,
    /// The policies up to this serial have been considered.
    last_serial: u64,
    ordinary: Option<Version>,
    operator: Option<Version>,
}

impl Selection {
    /// Returns the selection for a name to which no policy can apply.
    pub(in crate::topology) fn none() -> Selection {
        Selection::empty(Subject::Queue(QueueType::Classic), Restriction::default())
    }

    pub(super) fn empty(subject: Subject, restriction: Restriction) -> Selection {
        Selection {
            subject,
            restriction,
            last_serial: 0,
            ordinary: None,
            operator: None,
        }
    }

    fn clear(&mut self) {
        self.last_serial = 0;
        self.ordinary = None;
        self.operator = None;
    }

    /// Returns whether the choice was made under these conditions.
    pub(super) fn is_for(&self, subject: Subject, restriction: &Restriction) -> bool {
        self.subject == subject && self.restriction == *restriction
    }

    pub(in crate::topology) fn is_empty(&self) -> bool {
        self.ordinary.is_none() && self.operator.is_none()
    }

    pub(super) fn subject(&self) -> Subject {
        self.subject
    }

    pub(super) fn ordinary(&self) -> Option<&StoredPolicy> {
        Some(&self.ordinary.as_ref()?.policy)
    }

    pub(super) fn operator(&self) -> Option<&StoredPolicy> {
        Some(&self.operator.as_ref()?.policy)
    }

    /// Returns the ordinary policy, and then the operator policy.
    pub(super) fn policies(&self) -> impl Iterator<Item = &StoredPolicy> {
        self.ordinary().into_iter().chain(self.operator())
    }

    /// Returns the serials of the two policies, which identify them.
    pub(super) fn serials(&self) -> [Option<u64>; 2] {
        [&self.ordinary, &self.operator].map(|version| Some(version.as_ref()?.serial))
    }
}

/// The policies of one virtual host.
#[derive(Clone, Debug, Default)]
struct HostPolicies {
    by_serial: SortedMap<u64, Arc<StoredPolicy>>,
    /// Those that give each queue its own dead-letter or expiry queue.
    with_templates: SortedMap<u64, Arc<StoredPolicy>>,
    /// How often the policies name each dead-letter or expiry queue.
    target_counts: SortedMap<String, usize>,
}

impl HostPolicies {
    fn insert(&mut self, version: &Version) {
        self.by_serial
            .insert(version.serial, version.policy.clone());
        for target in &version.policy.targets {
            *self.target_counts.entry(target.clone()).or_default() += 1;
            if Template::parse(target).is_some() {
                self.with_templates
                    .insert(version.serial, version.policy.clone());
            }
        }
    }

    fn remove(&mut self, version: &Version) {
        self.by_serial.remove(&version.serial);
        self.with_templates.remove(&version.serial);
        for target in &version.policy.targets {
            if let Some(count @ 2..) = self.target_counts.remove(target) {
                self.target_counts.insert(target.clone(), count - 1);
            }
        }
    }
}

/// Clones share their memory.
#[derive(Clone, Debug, Default)]
pub(in crate::topology) struct Table {
    /// Each policy with its value in the catalog, by the name of its record.
    by_key: SharedMap<String, (Version, Bytes)>,
    /// The policies of each virtual host, by its prefix.
    by_host: SharedMap<String, HostPolicies>,
    last_serial: u64,
}

impl Table {
    /// Applies a record of the catalog, or its absence. Returns the old and the new policy.
    pub(super) fn set(&mut self, key: &str, value: Option<Bytes>) -> Vec<Arc<StoredPolicy>> {
        let prefix = Host::of(key).prefix();
        let mut in_host = self.by_host.remove(prefix).unwrap_or_default();
        let mut changed = Vec::new();

        if let Some((old, _)) = self.by_key.remove(key) {
            in_host.remove(&old);
            changed.push(old.policy);
        }

        if let Some(value) = value {
            // Going on without a policy could destroy the messages that it would dead-letter.
            let policy = StoredPolicy::decode(key, &value).expect("a stored policy is valid");
            self.last_serial += 1;
            let version = Version {
                serial: self.last_serial,
                policy: Arc::new(policy),
            };
            in_host.insert(&version);
            changed.push(version.policy.clone());
            self.by_key.insert(key.into(), (version, value));
        }

        if !in_host.by_serial.is_empty() {
            self.by_host.insert(prefix.into(), in_host);
        }
        changed
    }

    /// Returns the versions of policies that another snapshot of the table lacks.
    pub(super) fn missing_from(&self, other: &Table) -> Vec<Arc<StoredPolicy>> {
        let mut missing = Vec::new();
        if self.by_host.is_same(&other.by_host) {
            return missing;
        }

        for (prefix, host) in self.by_host.iter() {
            let other_host = other.by_host.get(prefix);
            if other_host.is_some_and(|other| std::ptr::eq(other, host)) {
                continue;
            }

            for (serial, policy) in host.by_serial.iter() {
                if other_host.is_none_or(|other| !other.by_serial.contains_key(serial)) {
                    missing.push(policy.clone());
                }
            }
        }
        missing
    }

    pub(super) fn get(&self, key: &str) -> Option<&StoredPolicy> {
        let (version, _) = self.by_key.get(key)?;
        Some(&version.policy)
    }

    pub(super) fn value(&self, key: &str) -> Option<&Bytes> {
        let (_, value) = self.by_key.get(key)?;
        Some(value)
    }

    /// Returns all policies with the names of their records, in the order of those.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &StoredPolicy)> {
        self.by_key
            .iter()
            .map(|(key, (version, _))| (key, &*version.policy))
    }

    /// Returns the names and values of all records, in the order of the names.
    pub(super) fn records(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        self.by_key
            .iter()
            .map(|(key, (_, value))| (key.as_str(), value))
    }

    pub(super) fn count(&self) -> usize {
        self.by_key.len()
    }

    fn host_of(&self, name: &str) -> Option<&HostPolicies> {
        // Most brokers have no policy, and need not parse the name.
        if self.by_host.is_empty() {
            return None;
        }
        self.by_host.get(Host::of(name).prefix())
    }

    /// Returns the policies of the virtual host that `name` is in.
    pub(super) fn in_host_of(&self, name: &str) -> impl Iterator<Item = &StoredPolicy> + use<'_> {
        let in_host = self.host_of(name).into_iter();
        in_host
            .flat_map(|host| host.by_serial.values())
            .map(Arc::as_ref)
    }

    /// As [`Table::in_host_of`], but only the policies that have a template as a target.
    pub(super) fn with_templates(
        &self,
        name: &str,
    ) -> impl Iterator<Item = &StoredPolicy> + use<'_> {
        let in_host = self.host_of(name).into_iter();
        in_host
            .flat_map(|host| host.with_templates.values())
            .map(Arc::as_ref)
    }

    pub(super) fn count_in_host_of(&self, name: &str) -> usize {
        self.host_of(name).map_or(0, |host| host.by_serial.len())
    }

    /// Returns whether a policy has this very name as its dead-letter or expiry queue.
    pub(super) fn has_target(&self, name: &str) -> bool {
        self.host_of(name).is_some_and(|host| {
            host.target_counts
                .contains_key(FullName::parse(name).local())
        })
    }

    /// Brings the selection for a name up to date. Returns the cost.
    pub(super) fn update(&self, name: &str, selection: &mut Selection) -> usize {
        let Some(in_host) = self.host_of(name) else {
            selection.clear();
            return 0;
        };

        // Any older policy may take the place of one that was changed or deleted.
        let mut serials = selection.serials().into_iter().flatten();
        if serials.any(|serial| !in_host.by_serial.contains_key(&serial)) {
            selection.clear();
        }

        let mut cost = 0;
        for (&serial, policy) in in_host.by_serial.range(selection.last_serial + 1..) {
            cost += cost::COMPARISON;
            if !name.starts_with(&policy.literal_start) {
                continue;
            }

            let best = if policy.id.is_operator {
                &mut selection.operator
            } else {
                &mut selection.ordinary
            };
            let is_outranked = best
                .as_ref()
                .is_some_and(|best| best.policy.outranks(policy));
            if is_outranked {
                continue;
            }

            cost += policy.match_cost();
            match policy.try_match(name) {
                Some(true)
                    if policy.is_for(selection.subject) && selection.restriction.allows(policy) =>
                {
                    let policy = policy.clone();
                    *best = Some(Version { serial, policy });
                }
                Some(_) => {}
                None => cost += cost::FAILED_MATCH,
            }
        }

        selection.last_serial = self.last_serial;
        cost
    }
}
