//! A map from numbers to numbers that stores consecutive pairs as one run.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

/// Maps the keys `first..first + count` to consecutive values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run<T> {
    /// The first key.
    pub first: u64,
    /// The number of keys.
    pub count: u64,
    /// The value of the first key. Later values wrap around.
    pub value: u64,
    /// What all keys of the run have in common.
    pub tag: T,
}

impl<T: Clone + PartialEq> Run<T> {
    /// Returns a run of one key.
    pub fn single(key: u64, value: u64, tag: T) -> Run<T> {
        Run {
            first: key,
            count: 1,
            value,
            tag,
        }
    }

    /// The keys.
    pub fn keys(&self) -> Range<u64> {
        self.first..self.first.saturating_add(self.count)
    }

    /// The value of a key of this run.
    pub fn value_of(&self, key: u64) -> u64 {
        self.value.wrapping_add(key - self.first)
    }

    /// The key that has this value, if any.
    pub fn key_of(&self, value: u64) -> Option<u64> {
        let offset = value.wrapping_sub(self.value);
        if offset >= self.count {
            return None;
        }
        Some(self.first + offset)
    }

    /// Appends the run to a list, as part of the last run if it continues that one.
    pub fn append_to(self, runs: &mut Vec<Run<T>>) {
        match runs.last_mut() {
            Some(last) if self.continues(last) => last.count += self.count,
            _ => runs.push(self),
        }
    }

    fn continues(&self, before: &Run<T>) -> bool {
        before.keys().end == self.first
            && before.value_of(self.first) == self.value
            && before.tag == self.tag
    }

    fn part(&self, keys: Range<u64>) -> Run<T> {
        Run {
            first: keys.start,
            count: keys.end - keys.start,
            value: self.value_of(keys.start),
            tag: self.tag.clone(),
        }
    }
}

/// Disjoint, maximal runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Runs<T> {
    /// By last key, so that a run shrinks from the front in place.
    by_last: BTreeMap<u64, Run<T>>,
}

impl<T> Default for Runs<T> {
    fn default() -> Runs<T> {
        Runs {
            by_last: BTreeMap::new(),
        }
    }
}

impl<T: Clone + PartialEq> Runs<T> {
    /// Returns an empty map.
    pub const fn new() -> Runs<T> {
        Runs {
            by_last: BTreeMap::new(),
        }
    }

    /// Returns whether there is no key.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_last.is_empty()
    }

    /// The runs that contain `key` or higher keys, ascending.
    pub fn iter_from(&self, key: u64) -> impl Iterator<Item = &Run<T>> {
        self.by_last.range(key..).map(|(_, run)| run)
    }

    /// The value and tag of a key.
    pub fn get(&self, key: u64) -> Option<(u64, &T)> {
        self.iter_from(key)
            .next()
            .filter(|run| run.first <= key)
            .map(|run| (run.value_of(key), &run.tag))
    }

    /// Adds a run, which replaces the earlier values of its keys.
    pub fn insert(&mut self, mut run: Run<T>) {
        if run.keys().is_empty() {
            return;
        }
        self.remove(run.keys());

        // Merge with the run before.
        if let Some(key) = run.first.checked_sub(1)
            && self
                .by_last
                .get(&key)
                .is_some_and(|before| run.continues(before))
            && let Some(before) = self.by_last.remove(&key)
        {
            run = Run {
                count: before.count + run.count,
                ..before
            };
        }

        // Merge with the run after. The result has the same last key, so it replaces that run.
        if let Some(after) = self
            .iter_from(run.first)
            .next()
            .filter(|after| after.continues(&run))
        {
            run.count += after.count;
        }
        self.by_last.insert(run.keys().end - 1, run);
    }

    /// Removes these keys.
    #[inline(never)]
    pub fn remove(&mut self, keys: Range<u64>) {
        while self.take_first(keys.clone()).is_some() {}
    }

    /// Removes and returns the first run within `keys`, which may be part of a longer one.
    pub fn take_first(&mut self, keys: Range<u64>) -> Option<Run<T>> {
        let (&last, run) = self.by_last.range_mut(keys.start..).next()?;
        let start = keys.start.max(run.first);
        let end = keys.end.min(last + 1);
        if start >= end {
            return None;
        }

        let taken = run.part(start..end);
        let before = if run.first < start {
            Some(run.part(run.first..start))
        } else {
            None
        };

        // Keep what lies after the taken keys in place, and what lies before them as a new run.
        if end <= last {
            run.value = run.value_of(end);
            run.first = end;
            run.count = last + 1 - end;
        } else {
            self.by_last.remove(&last);
        }
        if let Some(before) = before {
            self.by_last.insert(start - 1, before);
        }
        Some(taken)
    }
}

impl<T: Clone + PartialEq> Extend<Run<T>> for Runs<T> {
    fn extend<I: IntoIterator<Item = Run<T>>>(&mut self, runs: I) {
        for run in runs {
            self.insert(run);
        }
    }
}

#[cfg(all(test, feature = "memory"))]
mod tests {
    use super::*;
    use crate::memory::mix;

    #[test]
    fn runs_equal_a_plain_map_and_are_maximal() {
        let mut runs = Runs::default();
        let mut plain = BTreeMap::new();
        for step in 0..5_000 {
            let [action, first, count, shift, tag, ..] = mix(step).to_le_bytes().map(u64::from);
            let first = first % 40;
            let run = Run {
                first,
                count: count % 8,
                value: first.wrapping_sub(shift % 2 * 5),
                tag: tag % 2,
            };
            if action % 3 == 0 {
                plain.retain(|key, _| !run.keys().contains(key));
                runs.remove(run.keys());
            } else {
                plain.extend(run.keys().map(|key| (key, (run.value_of(key), run.tag))));
                runs.insert(run);
            }
            let mut expected = Vec::new();
            for (key, (value, tag)) in plain.iter() {
                Run::single(*key, *value, *tag).append_to(&mut expected);
            }
            assert!(runs.iter_from(0).eq(&expected), "step {step}");
            assert_eq!(
                runs.get(step % 50),
                plain.get(&(step % 50)).map(|(value, tag)| (*value, tag))
            );
        }
    }
}
