//! The ordered map, its iterator and its entries.

use alloc::vec::{self, Vec};
use core::borrow::Borrow;
use core::ops::{Bound, Index, RangeBounds};
use core::{fmt, iter, mem};

/// The index of a chunk, and an index within it. Only in the last chunk may the second equal the
/// chunk's length.
type Position = (usize, usize);

/// A map that is ordered by its keys.
#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// Two adjacent chunks hold more than `CHUNK / 2` entries. Only a sole chunk may be empty: it
    /// keeps its allocation.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

impl<K, V> SortedMap<K, V> {
    /// Maximum entries per chunk, about 4 KiB. It is a power of two, so that a growing `Vec`
    /// reaches it exactly.
    const CHUNK: usize = (2048 / Self::ENTRY_BYTES + 9).next_power_of_two();

    /// At least 1, because it is a divisor.
    const ENTRY_BYTES: usize = match size_of::<(K, V)>() {
        0 => 1,
        bytes => bytes,
    };

    /// Creates an empty map without allocating.
    pub const fn new() -> Self {
        SortedMap {
            chunks: Vec::new(),
            len: 0,
        }
    }

    /// Returns the number of entries.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map has no entries.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes all entries and frees their memory.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Returns the entries in ascending order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter {
            chunks: &self.chunks,
            front: (0, 0),
            back: self.end(),
        }
    }

    /// Returns the entries in ascending order, with mutable values.
    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = (&K, &mut V)> {
        self.chunks
            .iter_mut()
            .flatten()
            .map(|(key, value)| (&*key, value))
    }

    /// Returns the keys in ascending order.
    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    /// Returns the values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the mutable values in the order of their keys.
    pub fn values_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut V> {
        self.chunks.iter_mut().flatten().map(|(_, value)| value)
    }

    /// Consumes the map and returns its values in the order of their keys.
    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    /// Returns the entry with the smallest key.
    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.chunks.first()?.first()?;
        Some((key, value))
    }

    /// Returns the entry with the largest key.
    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    /// Removes the entry with the smallest key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() {
            None
        } else {
            Some(self.remove_at(&mut (0, 0)))
        }
    }

    /// Removes the entry with the smallest key if it satisfies `predicate`.
    pub fn pop_first_if(&mut self, predicate: impl FnOnce(&K, &V) -> bool) -> Option<(K, V)> {
        let (key, value) = self.first_key_value()?;
        if predicate(key, value) {
            self.pop_first()
        } else {
            None
        }
    }

    fn end(&self) -> Position {
        match self.chunks.as_slice() {
            [others @ .., last] => (others.len(), last.len()),
            [] => (0, 0),
        }
    }

    /// Inserts an entry at a position, after splitting its chunk if that is full.
    #[inline(never)]
    fn insert_at(&mut self, (mut chunk, mut index): Position, key: K, value: V) -> &mut V {
        if self.chunks.is_empty() {
            self.chunks.reserve_exact(1);
            // Many maps never get a second entry, and a `Vec` would begin with four.
            let capacity = (16 / Self::ENTRY_BYTES + 1).min(2);
            self.chunks.insert(0, Vec::with_capacity(capacity));
        } else if self.chunks[chunk].len() == Self::CHUNK {
            // An insertion at the end suggests ascending keys, so leave the old chunk nearly full.
            // A few entries still move, so that one removal does not undo the split.
            let kept = if index == Self::CHUNK {
                Self::CHUNK / 8 * 7
            } else {
                Self::CHUNK / 2
            };
            let mut rest = self.chunks[chunk].split_off(kept);
            rest.reserve_exact(kept);
            self.chunks.insert(chunk + 1, rest);
            if index > kept {
                chunk += 1;
                index -= kept;
            }
        }

        self.len += 1;
        &mut self.chunks[chunk].insert_mut(index, (key, value)).1
    }

    /// Removes the entry at `position`, and changes `position` to that of the following entry.
    #[inline(never)]
    fn remove_at(&mut self, position: &mut Position) -> (K, V) {
        let (chunk, index) = *position;
        self.len -= 1;
        let entry = self.chunks[chunk].remove(index);

        if self.chunks.len() > 1 {
            self.merge_with_next(chunk);
            if chunk > 0
                && let Some(moved_by) = self.merge_with_next(chunk - 1)
            {
                *position = (chunk - 1, index + moved_by);
            }

            *position = normalize(&self.chunks, *position);
        }
        entry
    }

    /// Merges the next chunk into `chunk` if either is empty or both are small. Returns the index
    /// at which the appended entries begin, or `None` if nothing was merged.
    #[inline(never)]
    fn merge_with_next(&mut self, chunk: usize) -> Option<usize> {
        let first = self.chunks[chunk].len();
        let next = self.chunks.get(chunk + 1)?.len();
        if first > 0 && next > 0 && first + next > Self::CHUNK / 2 {
            return None;
        }

        let mut next = self.chunks.remove(chunk + 1);
        self.chunks[chunk].append(&mut next);
        Some(first)
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// Returns the position of the first key that is not less than `key`, and whether the two are
    /// equal.
    #[inline(never)]
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> (Position, bool)
    where
        K: Borrow<Q>,
    {
        let [others @ .., _] = self.chunks.as_slice() else {
            return ((0, 0), false);
        };

        // Find the first chunk whose last key is not less than `key`, or else take the last chunk.
        let chunk =
            others.partition_point(|chunk| chunk[chunk.len() - 1].0.borrow().cmp(key).is_lt());
        match self.chunks[chunk].binary_search_by(|entry| entry.0.borrow().cmp(key)) {
            Ok(index) => ((chunk, index), true),
            Err(index) => ((chunk, index), false),
        }
    }

    /// Returns the position of `key`. Many maps on the message path are empty, which must cost no
    /// call.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Option<Position>
    where
        K: Borrow<Q>,
    {
        if self.is_empty() {
            return None;
        }
        let (position, found) = self.search(key);
        found.then_some(position)
    }

    /// Returns whether the map has `key`.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_some()
    }

    /// Returns the value of `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, index) = self.find(key)?;
        Some(&self.chunks[chunk][index].1)
    }

    /// Returns the mutable value of `key`.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (chunk, index) = self.find(key)?;
        Some(&mut self.chunks[chunk][index].1)
    }

    /// Removes `key` and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let mut position = self.find(key)?;
        let (_, value) = self.remove_at(&mut position);
        Some(value)
    }

    /// Sets the value of `key`, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let ((chunk, index), found) = self.search(&key);
        if found {
            return Some(mem::replace(&mut self.chunks[chunk][index].1, value));
        }
        self.insert_at((chunk, index), key, value);
        None
    }

    /// As [`SortedMap::insert`], without a search if `key` is greater than all others.
    pub fn insert_ascending(&mut self, key: K, value: V) -> Option<V> {
        let last = self.chunks.last().and_then(|chunk| chunk.last());
        if last.is_some_and(|(last, _)| *last >= key) {
            return self.insert(key, value);
        }

        self.insert_at(self.end(), key, value);
        None
    }

    /// Removes the entries from `first` to `last`, with one search per chunk.
    pub fn remove_range(&mut self, first: &K, last: &K) {
        while !self.is_empty() {
            let ((chunk, index), _) = self.search(first);
            let entries = &mut self.chunks[chunk];
            let count = entries[index..].partition_point(|(key, _)| key <= last);
            if count == 0 {
                return;
            }

            // One entry is left for `remove_at`, which merges the chunks that have become small.
            entries.drain(index + 1..index + count);
            self.len -= count - 1;
            self.remove_at(&mut (chunk, index));
        }
    }

    /// Returns a handle that inserts `key` if it is missing.
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { map: self, key }
    }

    /// Returns the entries whose keys are in `range`, in ascending order. An inverted range is
    /// empty.
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let after = |key| {
            let ((chunk, index), found) = self.search(key);
            normalize(&self.chunks, (chunk, index + usize::from(found)))
        };

        let front = match range.start_bound() {
            Bound::Included(key) => self.search(key).0,
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => (0, 0),
        };
        let back = match range.end_bound() {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => self.search(key).0,
            Bound::Unbounded => self.end(),
        };

        Iter {
            chunks: &self.chunks,
            front,
            back: back.max(front),
        }
    }

    /// Returns an iterator that removes and yields the entries in `range` that match. Those that it
    /// does not reach stay.
    pub fn extract_if(
        &mut self,
        range: impl RangeBounds<K>,
        mut matches: impl FnMut(&K, &mut V) -> bool,
    ) -> impl Iterator<Item = (K, V)> {
        let mut position = self.range((range.start_bound(), Bound::Unbounded)).front;
        iter::from_fn(move || {
            loop {
                let (chunk, index) = position;
                let (key, value) = self.chunks.get_mut(chunk)?.get_mut(index)?;
                let is_past_end = !(Bound::Unbounded, range.end_bound()).contains(key);
                if is_past_end {
                    return None;
                }
                if matches(key, value) {
                    return Some(self.remove_at(&mut position));
                }
                position = normalize(&self.chunks, (chunk, index + 1));
            }
        })
    }

    /// Visits the entries in ascending order, and removes those for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        for _ in self.extract_if(.., |key, value| !keep(key, value)) {}
    }

    /// Returns the entries whose keys are not less than `start`, in ascending order, with mutable
    /// values.
    pub fn iter_mut_from(&mut self, start: K) -> impl Iterator<Item = (&K, &mut V)> {
        let ((chunk, index), _) = self.search(&start);
        self.chunks[chunk..]
            .iter_mut()
            .flatten()
            .skip(index)
            .map(|(key, value)| (&*key, value))
    }
}

/// Replaces the end of a chunk with the start of the next one, if there is one.
fn normalize<T>(chunks: &[Vec<T>], (chunk, index): Position) -> Position {
    if chunk + 1 < chunks.len() && index == chunks[chunk].len() {
        (chunk + 1, 0)
    } else {
        (chunk, index)
    }
}

/// A key that a [`SortedMap`] may not have yet.
pub struct Entry<'a, K, V> {
    map: &'a mut SortedMap<K, V>,
    key: K,
}

impl<'a, K: Ord, V> Entry<'a, K, V> {
    /// Calls `modify` on the key's value if there is one.
    pub fn and_modify(self, modify: impl FnOnce(&mut V)) -> Self {
        if let Some(value) = self.map.get_mut(&self.key) {
            modify(value);
        }
        self
    }

    /// Returns the key's value, after inserting the result of `create` if there is none.
    pub fn or_insert_with(self, create: impl FnOnce() -> V) -> &'a mut V {
        match self.map.search(&self.key) {
            ((chunk, index), true) => &mut self.map.chunks[chunk][index].1,
            (position, false) => self.map.insert_at(position, self.key, create()),
        }
    }

    /// Returns the key's value, after inserting `value` if there is none.
    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }
}

impl<'a, K: Ord, V: Default> Entry<'a, K, V> {
    /// Returns the key's value, after inserting the default if there is none.
    pub fn or_default(self) -> &'a mut V {
        self.or_insert_with(V::default)
    }
}

/// An iterator over consecutive entries of a [`SortedMap`].
pub struct Iter<'a, K, V> {
    chunks: &'a [Vec<(K, V)>],
    front: Position,
    /// The position after the last remaining entry.
    back: Position,
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.front == self.back {
            return None;
        }

        let (chunk, index) = self.front;
        let (key, value) = &self.chunks[chunk][index];
        self.front = normalize(self.chunks, (chunk, index + 1));
        Some((key, value))
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.back = match self.back {
            back if back == self.front => return None,
            (chunk, 0) => (chunk - 1, self.chunks[chunk - 1].len() - 1),
            (chunk, index) => (chunk, index - 1),
        };

        let (chunk, index) = self.back;
        let (key, value) = &self.chunks[chunk][index];
        Some((key, value))
    }
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Iter { ..*self }
    }
}

/// An iterator over consecutive keys of a [`SortedMap`].
#[derive(Clone)]
pub struct Keys<'a, K, V>(pub(super) Iter<'a, K, V>);

impl<'a, K, V> Iterator for Keys<'a, K, V> {
    type Item = &'a K;

    fn next(&mut self) -> Option<&'a K> {
        Some(self.0.next()?.0)
    }
}

impl<K, V> DoubleEndedIterator for Keys<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        Some(self.0.next_back()?.0)
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    #[track_caller]
    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = iter::Flatten<vec::IntoIter<Vec<(K, V)>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.chunks.into_iter().flatten()
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_range_leaves_the_other_keys_in_dense_chunks() {
        let limit = SortedMap::<u64, u64>::CHUNK;
        let bounds = [0, 1, 10, 223, 224, 440, 448, 990, 999, 2_000];
        for first in bounds {
            for last in bounds {
                let mut map = SortedMap::<u64, u64>::new();
                for key in (1..1_000).chain([999, 0]) {
                    map.insert_ascending(key, key);
                }
                map.remove_range(&first, &last);

                let kept = (0..1_000).filter(|key| !(first..=last).contains(key));
                assert_eq!(map.len(), kept.clone().count(), "{first}..={last}");
                assert!(map.keys().copied().eq(kept), "{first}..={last}");
                for pair in map.chunks.windows(2) {
                    assert!(pair.iter().all(|chunk| !chunk.is_empty()));
                    assert!(pair[0].len() + pair[1].len() > limit / 2);
                }
            }
        }
    }

    #[test]
    fn chunks_stay_dense_and_bounded() {
        let limit = SortedMap::<u64, u64>::CHUNK;
        let mut map: SortedMap<u64, u64> = (0..50_000).map(|key| (key, key)).collect();
        assert!(
            map.chunks.len() * limit < 60_000,
            "ascending keys fill their chunks"
        );
        for step in [2, 6, 600, 60_000] {
            map.retain(|key, _| key % step == 0);
            assert!(map.chunks.iter().all(|chunk| chunk.capacity() == limit));
            assert!(
                map.chunks
                    .windows(2)
                    .all(|pair| pair[0].len() + pair[1].len() > limit / 2)
            );
        }
    }
}
