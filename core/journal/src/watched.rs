//! A map with an incremental snapshot. The state at one moment can be read a few entries at a time
//! while the map keeps changing, because a change saves the old value until the snapshot has
//! returned it.
//!
//! Must not know: what the map holds, who reads the snapshot.

use packhorse_model::SortedMap;
use std::ops::Bound;

/// An ordered map with at most one snapshot. Values must be cheap to clone.
#[derive(Debug)]
pub(crate) struct Watched<K, V> {
    /// Each value with the generation in which it last changed.
    entries: SortedMap<K, (u64, V)>,
    /// The number of snapshots begun so far.
    generation: u64,
    watch: Option<Watch<K, V>>,
}

/// The progress of a snapshot.
#[derive(Debug)]
struct Watch<K, V> {
    /// Entries up to this key have been returned or saved.
    after: Option<K>,
    /// The old values of entries that have changed since the snapshot began.
    saved: Vec<(K, V)>,
}

impl<K, V> Default for Watched<K, V> {
    fn default() -> Watched<K, V> {
        Watched {
            entries: SortedMap::new(),
            generation: 0,
            watch: None,
        }
    }
}

impl<K: Ord + Clone, V: Clone> Watched<K, V> {
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|(_, value)| value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.iter().map(|(key, (_, value))| (key, value))
    }

    /// The entries from this key on, or all entries.
    pub(crate) fn iter_from(&self, from: Option<K>) -> impl Iterator<Item = (&K, &V)> {
        let from = from.as_ref().map_or(Bound::Unbounded, Bound::Included);
        self.entries
            .range((from, Bound::Unbounded))
            .map(|(key, (_, value))| (key, value))
    }

    /// Keys from this one on.
    pub(crate) fn keys_from(&self, from: K) -> impl Iterator<Item = &K> {
        self.iter_from(Some(from)).map(|(key, _)| key)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the value that the key had before.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.save_for_snapshot(&key);
        let replaced = self.entries.insert(key, (self.generation, value));
        replaced.map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.save_for_snapshot(key);
        let (changed, value) = self.entries.get_mut(key)?;
        *changed = self.generation;
        Some(value)
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        self.save_for_snapshot(key);
        self.entries.remove(key).map(|(_, value)| value)
    }

    /// Saves a value that is about to change, if the snapshot contains it and has not returned it
    /// yet.
    fn save_for_snapshot(&mut self, key: &K) {
        let Some(watch) = &mut self.watch else { return };
        if watch.after.as_ref().is_none_or(|after| after < key)
            && let Some((changed, value)) = self.entries.get(key)
            && *changed < self.generation
        {
            watch.saved.push((key.clone(), value.clone()));
        }
    }

    /// Begins a snapshot for [`Watched::next_in_snapshot`].
    pub(crate) fn begin_snapshot(&mut self) {
        self.generation += 1;
        self.watch = Some(Watch {
            after: None,
            saved: Vec::new(),
        });
    }

    pub(crate) fn end_snapshot(&mut self) {
        self.watch = None;
    }

    /// Returns the snapshot's next entry. Each entry that is visited decrements `budget`. `None`
    /// means that the snapshot is complete if `budget` is still positive, and that `budget` has run
    /// out otherwise.
    pub(crate) fn next_in_snapshot(&mut self, budget: &mut usize) -> Option<(K, V)> {
        let watch = self.watch.as_mut()?;
        while *budget > 0 {
            *budget -= 1;
            if let Some(saved) = watch.saved.pop() {
                return Some(saved);
            }

            let from = watch
                .after
                .as_ref()
                .map_or(Bound::Unbounded, Bound::Excluded);
            let Some((key, (changed, value))) = self.entries.range((from, Bound::Unbounded)).next()
            else {
                self.watch = None;
                // This step visited nothing. The refund also keeps `budget` positive for a complete
                // snapshot.
                *budget += 1;
                return None;
            };

            watch.after = Some(key.clone());
            // An entry that has changed since the snapshot began is new, or was saved before.
            if *changed < self.generation {
                return Some((key.clone(), value.clone()));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bytes_io::Rng;

    #[test]
    fn a_snapshot_returns_the_state_at_its_beginning() {
        let mut rng = Rng::new(5);
        let mut saved = 0;
        for _ in 0..500 {
            let mut map: Watched<u64, u64> = Watched::default();
            let change = |map: &mut Watched<u64, u64>, rng: &mut Rng| {
                let key = rng.next() % 20;
                let value = rng.next();
                match rng.next() % 4 {
                    0 | 1 => drop(map.insert(key, value)),
                    2 => drop(map.remove(&key)),
                    _ => {
                        if let Some(v) = map.get_mut(&key) {
                            *v = value;
                        }
                    }
                }
            };
            // Take two snapshots, because the second must return the same entries again. The first
            // may end early.
            for ended in [rng.next().is_multiple_of(4), false] {
                for _ in 0..rng.next() % 30 {
                    change(&mut map, &mut rng);
                }
                map.begin_snapshot();
                let expected: SortedMap<u64, u64> = map.iter().map(|(k, v)| (*k, *v)).collect();
                let mut returned = SortedMap::new();
                loop {
                    let mut budget = (rng.next() % 5) as usize;
                    let mut all = false;
                    while budget > 0 && !all {
                        match map.next_in_snapshot(&mut budget) {
                            Some((key, value)) => {
                                assert_eq!(returned.insert(key, value), None, "returned once")
                            }
                            None => all = budget > 0,
                        }
                    }
                    if all || ended {
                        break;
                    }
                    for _ in 0..rng.next() % 4 {
                        change(&mut map, &mut rng);
                    }
                    saved += map.watch.as_ref().map_or(0, |watch| watch.saved.len());
                }
                if ended {
                    map.end_snapshot();
                    assert_eq!(map.next_in_snapshot(&mut 10), None);
                } else {
                    assert_eq!(returned, expected);
                }
            }
        }
        assert!(saved > 500, "{saved}");
    }
}
