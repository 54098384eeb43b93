//! Collections for the common case of one consumer per selector and one entry per value.

use super::Digest;
use crate::footprint::Lazy;
use core::hash::{BuildHasherDefault, Hasher};
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use packhorse_model::SortedSet;

/// A table of this capacity is kept when it is empty, so that a steady flow does not allocate.
const KEPT_CAPACITY: usize = 1 << 12;

/// An ordered set that holds its first element inline.
#[derive(Debug)]
pub(super) struct SmallSet<T> {
    first: Option<T>,
    rest: Lazy<SortedSet<T>>,
}

impl<T> Default for SmallSet<T> {
    fn default() -> Self {
        SmallSet {
            first: None,
            rest: Lazy::default(),
        }
    }
}

impl<T: Copy + Ord + 'static> SmallSet<T> {
    pub(super) fn first(&self) -> Option<T> {
        self.first
    }

    fn from(&self, from: T) -> impl Iterator<Item = T> {
        self.first
            .filter(|first| *first >= from)
            .into_iter()
            .chain(self.rest.range(from..).copied())
    }

    pub(super) fn insert(&mut self, value: T) {
        let first = self.first.get_or_insert(value);
        if *first != value {
            // The smaller of the two stays inline.
            self.rest.insert(value.max(*first));
            *first = value.min(*first);
        }
    }

    pub(super) fn remove(&mut self, value: T) {
        if self.first == Some(value) {
            self.first = self.rest.allocated().and_then(SortedSet::pop_first);
        } else if let Some(rest) = self.rest.allocated() {
            rest.remove(&value);
        }
    }
}

/// Uses a digest as its own hash.
#[derive(Default)]
struct DigestHasher(u64);

impl Hasher for DigestHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a digest consists of two words");
    }

    fn write_u64(&mut self, word: u64) {
        self.0 ^= word;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// An ordered set for each digest.
#[derive(Debug)]
pub(super) struct SetsByDigest<T>(HashMap<Digest, SmallSet<T>, BuildHasherDefault<DigestHasher>>);

impl<T> Default for SetsByDigest<T> {
    fn default() -> Self {
        SetsByDigest(HashMap::default())
    }
}

impl<T: Copy + Ord + 'static> SetsByDigest<T> {
    /// The elements of a digest's set that are not below `from`, ascending.
    pub(super) fn get(&self, digest: Digest, from: T) -> impl Iterator<Item = T> {
        self.0
            .get(&digest)
            .into_iter()
            .flat_map(move |set| set.from(from))
    }

    pub(super) fn insert(&mut self, digest: Digest, value: T) {
        self.0.entry(digest).or_default().insert(value);
    }

    pub(super) fn remove(&mut self, digest: Digest, value: T) {
        let Entry::Occupied(mut set) = self.0.entry(digest) else {
            return;
        };
        set.get_mut().remove(value);
        if set.get().first.is_none() {
            set.remove();
            if self.0.is_empty() && self.0.capacity() > KEPT_CAPACITY {
                *self = SetsByDigest::default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
            #[test]
            fn sets_agree_with_one_ordered_set(steps in prop::collection::vec((any::<bool>(), 0..3u64, 0..6u8), 0..200)) {
    let mut sets = SetsByDigest::default();
    let mut model = SortedSet::new();
                for (adds, key, value) in steps {
                    // All digests have the same hash.
                    let digest = (key, key);
                    if adds {
                        sets.insert(digest, value);
                        model.insert((key, value));
                    } else {
                        sets.remove(digest, value);
                        model.remove(&(key, value));
                    }
                    for from in 0..6 {
                        prop_assert!(sets.get(digest, from).eq(model.range((key, from)..(key + 1, 0)).map(|entry| entry.1)));
                    }
                    prop_assert!(sets.0.values().all(|set| set.first().is_some()));
                }
            }
        }
}
