//! A map that forgets its oldest entries, by age and by count.

use crate::watched::Watched;
use packhorse_model::SortedSet;

/// A value that knows the broker time of its last use, in ms.
pub(crate) trait Dated: Clone {
    fn used_ms(&self) -> u64;
}

impl Dated for u64 {
    fn used_ms(&self) -> u64 {
        *self
    }
}

/// Entries with an index by time of last use. The least recently used are forgotten first.
#[derive(Debug)]
pub(crate) struct Aged<K, V> {
    pub(crate) entries: Watched<K, V>,
    pub(super) by_age: SortedSet<(u64, K)>,
}

impl<K, V> Default for Aged<K, V> {
    fn default() -> Aged<K, V> {
        Aged {
            entries: Watched::default(),
            by_age: SortedSet::new(),
        }
    }
}

impl<K: Ord + Copy, V: Dated> Aged<K, V> {
    /// Adds or replaces an entry, without enforcing a limit.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        if let Some(before) = self.entries.get(&key) {
            self.by_age.remove(&(before.used_ms(), key));
        }
        self.by_age.insert((value.used_ms(), key));
        self.entries.insert(key, value);
    }

    /// Changes an entry that exists.
    pub(super) fn update(&mut self, key: K, change: impl FnOnce(&mut V)) {
        let value = self.entries.get_mut(&key).expect("the entry exists");
        self.by_age.remove(&(value.used_ms(), key));
        change(value);
        self.by_age.insert((value.used_ms(), key));
    }

    /// Forgets the entries with keys from `first` to `last`.
    pub(super) fn remove_range(&mut self, first: K, last: K) {
        let keys: Vec<K> = self
            .entries
            .keys_from(first)
            .copied()
            .take_while(|key| *key <= last)
            .collect();
        for key in keys {
            if let Some(value) = self.entries.remove(&key) {
                self.by_age.remove(&(value.used_ms(), key));
            }
        }
    }

    /// Forgets the oldest entries until at most `max` are left.
    pub(super) fn truncate(&mut self, max: u32) {
        while self.entries.len() > max as usize && self.drop_oldest() {}
    }

    /// Forgets the entries that have been unused for `keep_ms` at the broker time `at_ms`.
    pub(super) fn expire(&mut self, at_ms: u64, keep_ms: u64) {
        while self
            .by_age
            .first()
            .is_some_and(|(used_ms, _)| used_ms.saturating_add(keep_ms) <= at_ms)
        {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) -> bool {
        let Some((_, key)) = self.by_age.pop_first() else {
            return false;
        };
        self.entries.remove(&key);
        true
    }
}
