//! Generic containers: a generational slab, and a map for keys that are usually small.
//!
//! Generations ensure that the id of a removed value never refers to a new one.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// Stores values by index and generation. A freed index is reused with the next generation.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    slots: Vec<Slot<T>>,
    free: Vec<u32>,
}

#[derive(Debug)]
struct Slot<T> {
    generation: u32,
    value: Option<T>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
        }
    }
}

impl<T> Slab<T> {
    /// Returns the number of values.
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Stores the value that `make` builds from its index and generation, and returns those.
    pub(crate) fn insert_with(&mut self, make: impl FnOnce(u32, u32) -> T) -> (u32, u32) {
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                let index =
                    u32::try_from(self.slots.len()).expect("tables are capped far below 2^32");
                // Most connections have one session and two links, and a vector would start with
                // space for four.
                if index < 2 {
                    self.slots.reserve_exact(1);
                }
                self.slots.push(Slot {
                    generation: 0,
                    value: None,
                });
                index
            }
        };

        let slot = &mut self.slots[index as usize];
        slot.value = Some(make(index, slot.generation));
        (index, slot.generation)
    }

    /// Returns the value with this index and generation.
    pub(crate) fn get(&self, index: u32, generation: u32) -> Option<&T> {
        let slot = self.slots.get(index as usize)?;
        if slot.generation == generation {
            slot.value.as_ref()
        } else {
            None
        }
    }

    /// Returns the value with this index and generation for modification.
    pub(crate) fn get_mut(&mut self, index: u32, generation: u32) -> Option<&mut T> {
        let slot = self.slots.get_mut(index as usize)?;
        if slot.generation == generation {
            slot.value.as_mut()
        } else {
            None
        }
    }

    /// Removes and returns the value. Its id becomes invalid.
    pub(crate) fn remove(&mut self, index: u32, generation: u32) -> Option<T> {
        let slot = self.slots.get_mut(index as usize)?;
        if slot.generation != generation {
            return None;
        }

        let value = slot.value.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(index);
        Some(value)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().filter_map(|slot| slot.value.as_mut())
    }

    /// All values, in order of index.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(|slot| slot.value.as_ref())
    }
}

/// A map for keys that are usually small, such as channels and handles. A large key costs a tree
/// search, but memory stays proportional to the number of entries.
#[derive(Debug)]
pub(crate) struct SmallMap<V> {
    low: Vec<Option<V>>,
    high: BTreeMap<u32, V>,
    /// Where the search for a free number resumes. Each number from `LOW` up to here is in `high`
    /// or in `gaps`.
    scanned: u32,
    gaps: BTreeSet<u32>,
}

/// Numbers below this are found by index.
const LOW: u32 = 256;

impl<V> Default for SmallMap<V> {
    fn default() -> Self {
        Self {
            low: Vec::new(),
            high: BTreeMap::new(),
            scanned: LOW,
            gaps: BTreeSet::new(),
        }
    }
}

impl<V: Copy> SmallMap<V> {
    /// The value under `key`.
    pub(crate) fn get(&self, key: u32) -> Option<V> {
        if key < LOW {
            self.low.get(key as usize).copied().flatten()
        } else {
            self.high.get(&key).copied()
        }
    }

    /// Sets the value under `key`, which must be free.
    pub(crate) fn insert(&mut self, key: u32, value: V) {
        if key < LOW {
            let at = key as usize;
            if self.low.len() <= at {
                self.low.resize(at + 1, None);
            }
            debug_assert!(self.low[at].is_none());
            self.low[at] = Some(value);
        } else {
            self.high.insert(key, value);
            self.gaps.remove(&key);
        }
    }

    /// Frees `key`.
    pub(crate) fn remove(&mut self, key: u32) {
        if key < LOW {
            if let Some(slot) = self.low.get_mut(key as usize) {
                *slot = None;
            }
        } else if self.high.remove(&key).is_some() && key < self.scanned {
            self.gaps.insert(key);
        }
    }

    /// The lowest free number up to and including `max`.
    pub(crate) fn lowest_free(&mut self, max: u32) -> Option<u32> {
        let mut key = self
            .low
            .iter()
            .position(Option::is_none)
            .unwrap_or(self.low.len()) as u32;
        // If all low keys are taken, reuse a freed high key, or else take the first that was never
        // used.
        if key >= LOW {
            while self.high.contains_key(&self.scanned) {
                self.scanned = self.scanned.checked_add(1)?;
            }
            key = self.gaps.first().copied().unwrap_or(self.scanned);
        }
        (key <= max).then_some(key)
    }

    /// All values.
    pub(crate) fn values(&self) -> impl Iterator<Item = V> {
        self.low
            .iter()
            .copied()
            .flatten()
            .chain(self.high.values().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_id_never_names_a_new_value() {
        let mut slab = Slab::default();
        let (i, g) = slab.insert_with(|_, _| 'a');
        assert_eq!(slab.get(i, g), Some(&'a'));
        assert_eq!(slab.remove(i, g), Some('a'));
        assert_eq!(slab.remove(i, g), None);
        let (i2, g2) = slab.insert_with(|_, _| 'b');
        assert_eq!((i, g + 1), (i2, g2));
        assert_eq!(slab.get(i, g), None);
        assert_eq!(slab.get_mut(i2, g2), Some(&mut 'b'));
        assert_eq!(slab.len(), 1);
        assert_eq!(slab.iter().count(), 1);
    }

    #[test]
    fn the_lowest_free_key_is_found_in_both_the_vector_and_the_tree() {
        let mut map = SmallMap::default();
        for n in 0..300 {
            assert_eq!(map.lowest_free(u32::MAX), Some(n));
            map.insert(n, n);
        }
        assert_eq!(map.lowest_free(299), None);
        for gap in [256, 0, 17] {
            map.remove(gap);
            assert_eq!(map.get(gap), None);
            assert_eq!(map.lowest_free(u32::MAX), Some(gap));
            map.insert(gap, gap);
        }
        assert_eq!(map.values().count(), 300);
        assert_eq!(map.get(299), Some(299));
        assert_eq!(map.get(300), None);
    }

    #[test]
    fn the_search_for_a_free_number_never_starts_over() {
        let mut map = SmallMap::default();
        (0..1000).for_each(|key| map.insert(key, ()));
        assert_eq!(map.lowest_free(u32::MAX), Some(1000));
        map.remove(700);
        map.remove(300);
        for expected in [300, 700, 1000] {
            assert_eq!(
                (map.lowest_free(u32::MAX), map.scanned),
                (Some(expected), 1000)
            );
            map.insert(expected, ());
        }
        assert!(map.gaps.is_empty());
    }

    #[test]
    fn a_peer_that_uses_large_numbers_costs_no_more_memory() {
        let mut map = SmallMap::default();
        map.insert(u32::MAX, ());
        assert_eq!(map.get(u32::MAX), Some(()));
        assert!(map.low.is_empty());
    }
}
