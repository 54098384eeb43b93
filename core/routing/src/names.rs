//! Names, indexed by prefix and by segment.

use crate::subscribes_to;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Bound;
use packhorse_model::{Pattern, QueueName};
use smallvec::SmallVec;

/// Values that have a name. A name may have several values.
#[derive(Debug)]
pub struct Names<V> {
    values: BTreeMap<QueueName, SmallVec<[V; 1]>>,
    /// Each name under the hash of each of its segments. `None` only serves as the lower bound of a
    /// range.
    by_segment: BTreeSet<(u64, Option<QueueName>)>,
}

impl<V> Default for Names<V> {
    fn default() -> Self {
        Names {
            values: BTreeMap::new(),
            by_segment: BTreeSet::new(),
        }
    }
}

impl<V: Copy + Ord> Names<V> {
    /// Gives `value` a name, unless it has that name already.
    pub fn insert(&mut self, name: &QueueName, value: V) {
        let values = self.values.entry(name.clone()).or_insert_with(|| {
            self.by_segment.extend(segment_keys(name));
            SmallVec::new()
        });
        if let Err(at) = values.binary_search(&value) {
            values.insert(at, value);
        }
    }

    /// Removes a value. Returns whether it had this name.
    pub fn remove(&mut self, name: &QueueName, value: V) -> bool {
        let Some(values) = self.values.get_mut(name) else {
            return false;
        };
        let Ok(at) = values.binary_search(&value) else {
            return false;
        };

        values.remove(at);
        if values.is_empty() {
            self.values.remove(name);
            for key in segment_keys(name) {
                self.by_segment.remove(&key);
            }
        }
        true
    }

    /// Returns the values of one name.
    pub fn named(&self, name: &QueueName) -> &[V] {
        self.values.get(name).map_or(&[], |values| values)
    }

    /// Returns all values, in the order of their names.
    pub fn values(&self) -> impl Iterator<Item = V> {
        self.values.values().flatten().copied()
    }

    /// Returns the values of all names that `pattern` matches.
    pub fn matching(&self, pattern: &Pattern) -> Vec<V> {
        let mut values: Vec<_> = self
            .names_matching(pattern)
            .flat_map(|name| self.named(name))
            .copied()
            .collect();
        values.sort_unstable();
        values
    }

    /// Returns the names that `pattern` matches.
    pub fn names_matching<'a>(
        &'a self,
        pattern: &'a Pattern,
    ) -> impl Iterator<Item = &'a QueueName> {
        self.candidates(pattern)
            .filter(|name| subscribes_to(pattern, name))
    }

    /// Returns the shortest list that contains every match: the names with the pattern's literal
    /// prefix, or those with one of its other literal segments. A trie alone would visit every name
    /// for a pattern such as `*.eu`.
    fn candidates<'a>(
        &'a self,
        pattern: &'a Pattern,
    ) -> Box<dyn Iterator<Item = &'a QueueName> + 'a> {
        let text = pattern.as_str();
        if !pattern.has_wildcards() {
            return Box::new(
                self.values
                    .get_key_value(text)
                    .map(|(name, _)| name)
                    .into_iter(),
            );
        }

        let is_literal = |segment: &&str| !matches!(*segment, "*" | "#");
        let length: usize = text
            .split('.')
            .take_while(is_literal)
            .map(|segment| segment.len() + 1)
            .sum();
        // Without the final dot, because `a.#` matches `a`.
        let prefix = &text[..length.saturating_sub(1)];

        // Each choice is a literal segment after the prefix, or `None` for the prefix itself.
        let list = move |segment: Option<&str>| match segment {
            Some(segment) => {
                Box::new(self.with_segment(segment)) as Box<dyn Iterator<Item = &QueueName>>
            }
            None => Box::new(self.with_prefix(prefix)),
        };
        let choices: Vec<_> = text[length..]
            .split('.')
            .filter(is_literal)
            .map(Some)
            .chain([None])
            .collect();
        let mut lists: Vec<_> = choices.iter().copied().map(list).collect();

        // Advancing all lists together finds the shortest without walking the others to their ends.
        loop {
            if let Some(shortest) = lists.iter_mut().position(|list| list.next().is_none()) {
                return list(choices[shortest]);
            }
        }
    }

    /// Returns the names that are `prefix`, or continue it with a dot. An empty prefix stands for
    /// all names.
    fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a QueueName> {
        let start = if prefix.is_empty() {
            prefix.into()
        } else {
            [prefix, "."].concat()
        };
        let longer = self
            .values
            .range::<str, _>((Bound::Included(start.as_str()), Bound::Unbounded));
        let longer = longer.take_while(move |(name, _)| name.as_str().starts_with(&start));

        self.values
            .get_key_value(prefix)
            .into_iter()
            .chain(longer)
            .map(|(name, _)| name)
    }

    fn with_segment(&self, segment: &str) -> impl Iterator<Item = &QueueName> + use<'_, V> {
        let hash = hash(segment);
        let keys = self
            .by_segment
            .range((hash, None)..)
            .take_while(move |(other, _)| *other == hash);
        keys.filter_map(|(_, name)| name.as_ref())
    }
}

fn segment_keys(name: &QueueName) -> impl Iterator<Item = (u64, Option<QueueName>)> {
    name.as_str()
        .split('.')
        .map(|segment| (hash(segment), Some(name.clone())))
}

/// FNV-1a. A collision only adds a candidate, as a shared segment does.
fn hash(segment: &str) -> u64 {
    segment.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn a_pattern_examines_only_the_names_that_share_its_rarest_part() {
        let mut names = Names::default();
        let name = |number| QueueName::new(&format!("prices.s{number}.r{number}.eu")).unwrap();
        (0..1000).for_each(|number| names.insert(&name(number), number));
        for text in [
            "prices.s7.#",
            "prices.s7.*.eu",
            "*.s7.#",
            "#.r7.eu",
            "prices.*.r7.*",
        ] {
            let pattern = Pattern::new(text).unwrap();
            assert_eq!(
                (
                    names.candidates(&pattern).count(),
                    &names.matching(&pattern)[..]
                ),
                (1, &[7][..]),
                "{text}"
            );
        }
        assert!((0..1000).all(|number| names.remove(&name(number), number)));
        assert!(names.values.is_empty() && names.by_segment.is_empty());
    }
}
