//! The definitions of all queues, by name and by id. Every shard has its own copy.

use crate::mail::QueueDefinition;
use packhorse_model::{
    Address, Host, IdMap, QueueId, QueueKind, QueueName, QueueSettings, Seed, ShardId, SortedMap,
};
use std::ops::Bound;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Directory {
    shards: u16,
    by_name: SortedMap<QueueName, QueueId>,
    /// Topics have a namespace of their own.
    topics: SortedMap<QueueName, QueueId>,
    /// Boxed, because up to half of the table is vacant.
    by_id: IdMap<QueueId, Box<QueueDefinition>>,
    /// The number of queues in each virtual host, by its prefix.
    counts: SortedMap<String, usize>,
    /// The settings of the newest queue. Most queues share them.
    recent_settings: Arc<QueueSettings>,
    version: u64,
}

impl Directory {
    pub(super) fn new(shards: u16, seed: Seed) -> Directory {
        Directory {
            shards,
            by_id: seed.id_map(),
            ..Directory::default()
        }
    }

    /// Returns a number that grows whenever a name is added or removed.
    pub fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn insert(&mut self, id: QueueId, name: QueueName, settings: Arc<QueueSettings>) {
        self.version += 1;

        if let Some(names) = self.namespace(id) {
            // A queue and its successor have the same name, and may be announced or recovered in
            // either order. The name must go to the one that was created later.
            let is_newer = |other: &QueueId| {
                let is_ordered = id.kind() == QueueKind::Subscription || !id.is_transient();
                is_ordered && other.kind() == id.kind() && other.serial() > id.serial()
            };
            if !names.get(&name).is_some_and(is_newer) {
                names.insert(name.clone(), id);
            }
        }

        if !self.by_id.contains_key(&id) {
            self.count(id, &name, 1);
        }
        if settings != self.recent_settings {
            self.recent_settings = settings;
        }
        let definition = Box::new(QueueDefinition {
            id,
            name,
            settings: self.recent_settings.clone(),
        });
        self.by_id.insert(id, definition);
    }

    /// Replaces the settings of a queue, unless it was deleted.
    pub(super) fn change(&mut self, id: QueueId, settings: QueueSettings) {
        if let Some(queue) = self.by_id.get_mut(&id) {
            queue.settings = settings.into();
        }
    }

    pub(super) fn remove(&mut self, id: QueueId) -> Option<QueueDefinition> {
        let queue = self.by_id.remove(&id)?;
        self.count(id, &queue.name, -1);
        self.free_name(id, &queue.name);
        Some(*queue)
    }

    /// Hides a queue from lookups by name.
    pub(super) fn free_name(&mut self, id: QueueId, name: &QueueName) {
        self.version += 1;

        // The name may belong to a newer queue by now.
        if let Some(names) = self.namespace(id)
            && names.get(name) == Some(&id)
        {
            names.remove(name);
        }
    }

    /// Adds `change` to the number of queues in the virtual host of `name`. Only stored, ordinary
    /// queues count.
    fn count(&mut self, id: QueueId, name: &QueueName, change: isize) {
        if id.kind() == QueueKind::Queue && !id.is_transient() {
            let prefix = Host::of(name.as_str()).prefix();
            let count = self
                .counts
                .remove(prefix)
                .unwrap_or(0)
                .saturating_add_signed(change);
            if count > 0 {
                self.counts.insert(prefix.into(), count);
            }
        }
    }

    pub(super) fn count_in_host(&self, prefix: &str) -> usize {
        self.counts.get(prefix).copied().unwrap_or(0)
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn count_temporary(&self) -> usize {
        self.by_id
            .values()
            .filter(|queue| queue.id.is_transient() && queue.name.is_temporary())
            .count()
    }

    pub fn by_name(&self, name: &str) -> Option<&QueueDefinition> {
        self.by_id(*self.by_name.get(name)?)
    }

    /// Returns the table of names for this kind of queue. Forwarders cannot be found by name.
    fn namespace(&mut self, id: QueueId) -> Option<&mut SortedMap<QueueName, QueueId>> {
        match id.kind() {
            QueueKind::Forwarder => None,
            QueueKind::Topic => Some(&mut self.topics),
            _ => Some(&mut self.by_name),
        }
    }

    pub fn topic(&self, name: &str) -> Option<&QueueDefinition> {
        self.by_id(*self.topics.get(name)?)
    }

    /// Returns the queues of all shards in name order.
    pub fn queues(&self) -> impl Iterator<Item = &QueueDefinition> {
        self.by_name.values().filter_map(|id| self.by_id(*id))
    }

    /// Returns the topics in name order, starting after the name `after`.
    pub fn topics<'d>(
        &'d self,
        after: Option<&'d str>,
    ) -> impl Iterator<Item = &'d QueueDefinition> {
        let names = (
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        self.topics
            .range::<str>(names)
            .filter_map(|(_, id)| self.by_id(*id))
    }

    pub fn by_address(&self, address: &Address) -> Option<&QueueDefinition> {
        match address {
            Address::Queue(name) => self.by_name(name.as_str()),
            Address::Topic(name) => self.topic(name.as_str()),
        }
    }

    pub fn by_id(&self, id: QueueId) -> Option<&QueueDefinition> {
        self.by_id.get(&id).map(Box::as_ref)
    }

    /// Returns the queues of shard `owner` in name order, starting after the name `after`.
    pub fn owned<'d>(
        &'d self,
        owner: ShardId,
        after: Option<&'d str>,
    ) -> impl Iterator<Item = &'d QueueDefinition> {
        self.by_name
            .range::<str>((
                after.map_or(Bound::Unbounded, Bound::Excluded),
                Bound::Unbounded,
            ))
            .filter(move |(_, id)| id.owner(self.shards) == owner)
            .filter_map(|(_, id)| self.by_id(*id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> QueueName {
        QueueName::new(text).unwrap()
    }

    #[test]
    fn pages_go_by_name_and_owner() {
        let mut directory = Directory::new(2, Seed::fixed(1));
        for (id, text) in [(1, "c"), (2, "a"), (3, "b"), (5, "d")] {
            directory.insert(QueueId(id), name(text), Arc::default());
        }
        let page = |after| -> Vec<_> {
            directory
                .owned(ShardId(1), after)
                .map(|k| k.name.as_str())
                .collect()
        };
        assert_eq!(page(None), ["b", "c", "d"]);
        assert_eq!(page(Some("b")), ["c", "d"]);
        assert_eq!(page(Some("a")), ["b", "c", "d"]);
    }

    #[test]
    fn a_name_declared_again_is_another_queue() {
        let mut directory = Directory::new(1, Seed::fixed(1));
        directory.insert(QueueId(1), name("q"), Arc::default());
        directory.insert(QueueId(2), name("q"), Arc::default());
        directory.remove(QueueId(1));
        assert_eq!(directory.by_name("q").map(|k| k.id), Some(QueueId(2)));
        assert_eq!(directory.by_id(QueueId(1)), None);
    }
}
