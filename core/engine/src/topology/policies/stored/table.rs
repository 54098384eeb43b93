//! The policies of all virtual hosts, and the choice among them.
//!
//! Each version of a policy has a *serial*, which rises with every change. A choice remembers the
//! latest serial that it has considered, so that a change costs one match per queue, however many
//! policies there are.

use super::policy::{StoredPolicy, Subject};
use bytes::Bytes;
use packhorse_model::{Host, SortedMap};
use std::sync::Arc;

/// The cost of a match that has run into its limit, in ordinary matches.
const FAILED_MATCH_COST: usize = 1_000;

#[derive(Clone, Debug)]
pub(super) struct Version {
    serial: u64,
    pub(super) policy: Arc<StoredPolicy>,
}

/// The policy and the operator policy that apply to one name.
#[derive(Clone, Debug)]
pub(in crate::topology) struct Selection {
    subject: Subject,
    /// The policies up to this serial have been considered.
    last_serial: u64,
    ordinary: Option<Version>,
    operator: Option<Version>,
}

impl Selection {
    pub(super) fn empty(subject: Subject) -> Selection {
        Selection {
            subject,
            last_serial: 0,
            ordinary: None,
            operator: None,
        }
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

#[derive(Debug, Default)]
pub(super) struct Table {
    /// Each policy with its value in the catalog, by the name of its record.
    by_key: SortedMap<String, (Version, Bytes)>,
    /// The policies of each virtual host, by its prefix and their serials.
    by_host: SortedMap<String, SortedMap<u64, Arc<StoredPolicy>>>,
    last_serial: u64,
}

impl Table {
    /// Applies a record of the catalog, or its absence. Returns the old and the new policy.
    pub(super) fn set(&mut self, key: &str, value: Option<Bytes>) -> Vec<Arc<StoredPolicy>> {
        let prefix = Host::of(key).prefix();
        let mut in_host = self.by_host.remove(prefix).unwrap_or_default();
        let mut changed = Vec::new();

        if let Some((old, _)) = self.by_key.remove(key) {
            in_host.remove(&old.serial);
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
            in_host.insert(version.serial, version.policy.clone());
            changed.push(version.policy.clone());
            self.by_key.insert(key.into(), (version, value));
        }

        if !in_host.is_empty() {
            self.by_host.insert(prefix.into(), in_host);
        }
        changed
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

    /// Returns the policies of the virtual host that `name` is in.
    pub(super) fn in_host_of(&self, name: &str) -> impl Iterator<Item = &StoredPolicy> + use<'_> {
        let in_host = self.by_host.get(Host::of(name).prefix());
        in_host
            .into_iter()
            .flat_map(SortedMap::values)
            .map(Arc::as_ref)
    }

    pub(super) fn has_policies_for(&self, name: &str) -> bool {
        self.by_host.contains_key(Host::of(name).prefix())
    }

    /// Brings the selection for a name up to date. Returns the number of policies considered.
    pub(super) fn update(&self, name: &str, selection: &mut Selection) -> usize {
        let Some(in_host) = self.by_host.get(Host::of(name).prefix()) else {
            *selection = Selection::empty(selection.subject);
            return 0;
        };

        // Any older policy may take the place of one that was changed or deleted.
        let mut serials = selection.serials().into_iter().flatten();
        if serials.any(|serial| !in_host.contains_key(&serial)) {
            *selection = Selection::empty(selection.subject);
        }

        let mut cost = 0;
        for (&serial, policy) in in_host.range(selection.last_serial + 1..) {
            cost += 1;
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

            match policy.try_match(name) {
                Some(true) if policy.is_for(selection.subject) => {
                    let policy = policy.clone();
                    *best = Some(Version { serial, policy });
                }
                Some(_) => {}
                None => cost += FAILED_MATCH_COST,
            }
        }

        selection.last_serial = self.last_serial;
        cost
    }
}
