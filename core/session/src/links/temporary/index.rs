//! The temporary destinations of all nodes. Every shard has a copy.

use crate::links::TemporaryInfo;
use packhorse_engine::mail::Caller;
use packhorse_model::{BrokerId, QueueName, SortedMap, SortedSet, Temporary};
use std::collections::VecDeque;

/// Destinations of other nodes beyond this number are ignored.
const MAX_KNOWN: usize = 1 << 20;
/// How many ended destinations are remembered, so that a late reply is refused without asking
/// another node.
const MAX_ENDED: usize = 4096;

/// A temporary name without its creating node. A name that a client has chosen has the same key on
/// every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    is_topic: bool,
    nonce: u128,
}

/// Splits a temporary name into its key and its creating node. The name ends with a dot and the
/// nonce in hex.
fn split(name: &QueueName) -> Option<(Key, BrokerId)> {
    let parts = Temporary::parse(name.as_str())?;
    let (_, nonce) = name.as_str().rsplit_once('.')?;
    let nonce = u128::from_str_radix(nonce, 16).ok()?;
    let key = Key {
        is_topic: parts.is_topic,
        nonce,
    };
    Some((key, parts.home))
}

pub(super) fn creating_node_of(name: &QueueName) -> Option<BrokerId> {
    Temporary::parse(name.as_str()).map(|parts| parts.home)
}

#[derive(Debug, Default)]
pub(crate) struct Index {
    known: SortedMap<(Key, BrokerId), TemporaryInfo>,
    ended: SortedSet<Key>,
    /// The keys of `ended`, oldest first.
    ended_order: VecDeque<Key>,
    /// The latest update of each node.
    updates: SortedMap<BrokerId, Caller>,
    /// For each node that is resending its full list, the known names that it has not listed yet.
    /// Those left at the end of the list are removed.
    pub(super) unconfirmed: SortedMap<BrokerId, SortedSet<QueueName>>,
}

impl Index {
    pub(crate) fn get(&self, name: &QueueName) -> Option<&TemporaryInfo> {
        self.known.get(&split(name)?)
    }

    pub(in crate::links) fn except(&self, node: BrokerId) -> impl Iterator<Item = &TemporaryInfo> {
        self.known
            .iter()
            .filter(move |((_, creating_node), _)| *creating_node != node)
            .map(|(_, info)| info)
    }

    pub(super) fn names_at(&self, node: BrokerId) -> SortedSet<QueueName> {
        self.known
            .iter()
            .filter(|((_, creating_node), _)| *creating_node == node)
            .map(|(_, info)| info.name.clone())
            .collect()
    }

    /// Returns the destinations that differ from `name` at most in their creating node. There are
    /// several after a client has reconnected to another node, until its first node reports the
    /// end.
    pub(in crate::links) fn same_named(
        &self,
        name: &QueueName,
    ) -> impl Iterator<Item = &TemporaryInfo> {
        let with_key = |(key, _)| {
            self.known
                .range((key, BrokerId([0; 16]))..=(key, BrokerId([u8::MAX; 16])))
        };
        split(name)
            .into_iter()
            .flat_map(with_key)
            .map(|(_, info)| info)
    }

    /// Returns the destination that `name` now leads to: the newest of that name that belongs to
    /// the name's owner.
    ///
    /// The owner is the creator of the destination with exactly this name or, failing that, of the
    /// oldest. So no other user can take a name over.
    pub(super) fn current(&self, name: &QueueName) -> Option<&TemporaryInfo> {
        let first = self
            .get(name)
            .or_else(|| self.same_named(name).min_by_key(|info| info.created_ms))?;
        self.same_named(name)
            .filter(|info| info.creator == first.creator)
            .max_by_key(|info| info.created_ms)
    }

    /// Adds or replaces a destination, and returns whether it is new.
    pub(in crate::links) fn insert(&mut self, info: TemporaryInfo) -> bool {
        let Some(key) = split(&info.name) else {
            return false;
        };
        self.known.insert(key, info).is_none()
    }

    pub(super) fn is_full(&self) -> bool {
        self.known.len() >= MAX_KNOWN
    }

    pub(in crate::links) fn remove(&mut self, name: &QueueName) -> Option<TemporaryInfo> {
        self.known.remove(&split(name)?)
    }

    pub(super) fn note_ended(&mut self, name: &QueueName) {
        if let Some((key, _)) = split(name)
            && self.ended.insert(key)
        {
            self.ended_order.push_back(key);
        }
        if self.ended_order.len() > MAX_ENDED
            && let Some(oldest) = self.ended_order.pop_front()
        {
            self.ended.remove(&oldest);
        }
    }

    pub(super) fn has_ended(&self, name: &QueueName) -> bool {
        split(name).is_some_and(|(key, _)| self.ended.contains(&key))
    }

    /// Returns whether to apply a node's update. It must be ignored if a later update has already
    /// arrived, over another path.
    pub(super) fn admit(&mut self, caller: Caller) -> bool {
        let latest = self.updates.entry(caller.node).or_insert(caller);
        let is_latest = latest.incarnation != caller.incarnation || latest.number <= caller.number;
        if is_latest {
            *latest = caller;
        }
        is_latest
    }

    /// Forgets a node that has left the cluster, and returns the names to remove.
    pub(super) fn forget(&mut self, node: BrokerId) -> SortedSet<QueueName> {
        self.updates.remove(&node);
        self.unconfirmed.remove(&node);
        self.names_at(node)
    }
}
