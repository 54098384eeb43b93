//! A map that forgets its least recently used entries, by age and by count.

use alloc::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
pub(super) struct Aged<K, V> {
    /// Each value with the broker time of its last use, in ms.
    entries: BTreeMap<K, (u64, V)>,
    by_age: BTreeSet<(u64, K)>,
    keep_ms: u64,
    max: u32,
}

impl<K: Ord + Copy, V> Aged<K, V> {
    pub(super) fn new(keep_ms: u64, max: u32) -> Aged<K, V> {
        Aged {
            entries: BTreeMap::new(),
            by_age: BTreeSet::new(),
            keep_ms,
            max,
        }
    }

    pub(super) fn entries(&self) -> &BTreeMap<K, (u64, V)> {
        &self.entries
    }

    /// Adds or replaces an entry, then forgets the oldest ones beyond the limit.
    pub(super) fn insert(&mut self, key: K, used_ms: u64, value: V) {
        self.remove(key);
        self.entries.insert(key, (used_ms, value));
        self.by_age.insert((used_ms, key));

        while self.entries.len() > self.max as usize
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.entries.remove(&oldest);
        }
    }

    pub(super) fn remove(&mut self, key: K) -> Option<(u64, V)> {
        let (used_ms, value) = self.entries.remove(&key)?;
        self.by_age.remove(&(used_ms, key));
        Some((used_ms, value))
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&K) -> bool) {
        self.entries.retain(|key, _| keep(key));
        self.by_age.retain(|(_, key)| keep(key));
    }

    /// Forgets the entries that have expired at `now_ms`.
    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some(&(used_ms, key)) = self.by_age.first()
            && used_ms.saturating_add(self.keep_ms) <= now_ms
        {
            self.remove(key);
        }
    }
}
