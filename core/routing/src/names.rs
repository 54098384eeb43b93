//! Finds the names that a pattern matches.

use crate::path::{Path, hash, is_wildcard};
use crate::subscribes_to;
use crate::trie_map::TrieMap;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use packhorse_model::{Pattern, QueueName, sort_by};
use smallvec::SmallVec;

/// Values that have a name. A name may have several values.
#[derive(Debug)]
pub struct Names<V> {
    trie: TrieMap<Entry<V>>,
    /// Each name under the hash of each of its segments. A collision only adds a candidate, as a
    /// shared segment does. `None` only serves as the lower bound of a range.
    by_segment: BTreeSet<(u32, Option<QueueName>)>,
}

#[derive(Debug)]
struct Entry<V> {
    name: QueueName,
    /// Sorted, and never empty.
    values: SmallVec<[V; 1]>,
}

type Candidates<'a> = Box<dyn Iterator<Item = &'a QueueName> + 'a>;

impl<V> Default for Names<V> {
    fn default() -> Self {
        Names {
            trie: TrieMap::default(),
            by_segment: BTreeSet::new(),
        }
    }
}

impl<V: Copy + Ord> Names<V> {
    /// Gives `value` a name, unless it has that name already.
    pub fn insert(&mut self, name: &QueueName, value: V) {
        let entry = self.trie.get_or_insert_with(Path::of_name(name), || {
            self.by_segment.extend(segment_keys(name));
            Entry {
                name: name.clone(),
                values: SmallVec::new(),
            }
        });
        if let Err(at) = entry.values.binary_search(&value) {
            entry.values.insert(at, value);
        }
    }

    /// Removes a value. Returns whether it had this name.
    pub fn remove(&mut self, name: &QueueName, value: V) -> bool {
        let path = Path::of_name(name);
        let Some(Entry { values, .. }) = self.trie.get_mut(path) else {
            return false;
        };
        let Ok(at) = values.binary_search(&value) else {
            return false;
        };

        values.remove(at);
        if values.is_empty() {
            self.trie.remove(path);
            for key in segment_keys(name) {
                self.by_segment.remove(&key);
            }
        }
        true
    }

    /// Returns the values of one name.
    pub fn named(&self, name: &QueueName) -> &[V] {
        self.trie
            .get(Path::of_name(name))
            .map_or(&[], |entry| &entry.values)
    }

    /// Returns all values, in the order of their names.
    pub fn values(&self) -> impl Iterator<Item = V> {
        let mut entries = Vec::from_iter(self.trie.values());
        sort_by(&mut entries, |left, right| left.name.cmp(&right.name));
        entries.into_iter().flat_map(|entry| &entry.values).copied()
    }

    /// Returns the values of all names that `pattern` matches.
    pub fn matching(&self, pattern: &Pattern) -> Vec<V> {
        let mut values: Vec<_> = self
            .unordered_matches(pattern)
            .flat_map(|name| self.named(name))
            .copied()
            .collect();
        values.sort_unstable();
        values
    }

    /// Returns the names that `pattern` matches, in ascending order.
    pub fn names_matching<'a>(
        &'a self,
        pattern: &'a Pattern,
    ) -> impl Iterator<Item = &'a QueueName> {
        let mut names = Vec::from_iter(self.unordered_matches(pattern));
        sort_by(&mut names, Ord::cmp);
        names.into_iter()
    }

    fn unordered_matches<'a>(
        &'a self,
        pattern: &'a Pattern,
    ) -> impl Iterator<Item = &'a QueueName> {
        self.candidates(pattern)
            .filter(|name| subscribes_to(pattern, name))
    }

    /// Returns the shortest list that contains every match: the names with the pattern's literal
    /// prefix, or those with one of its other literal segments. The trie alone would visit every
    /// name for a pattern such as `*.eu`.
    fn candidates<'a>(&'a self, pattern: &'a Pattern) -> Candidates<'a> {
        let path = Path::of_name(pattern.as_name());
        let name_of = |entry: &'a Entry<V>| &entry.name;
        if !pattern.has_wildcards() {
            return Box::new(self.trie.get(path).map(name_of).into_iter());
        }

        // Each choice is a literal segment after the prefix, or `None` for the prefix itself.
        let list = move |segment: Option<&str>| -> Candidates<'a> {
            match segment {
                Some(segment) => Box::new(self.with_segment(segment)),
                None => Box::new(self.trie.below_literal_prefix(path).map(name_of)),
            }
        };
        let later_literals = path
            .segments()
            .skip_while(|segment| !is_wildcard(segment))
            .filter(|segment| !is_wildcard(segment));
        let choices: Vec<_> = later_literals.map(Some).chain([None]).collect();
        if let [only] = choices[..] {
            return list(only);
        }

        // Advancing all lists together finds the shortest without walking the others to their ends.
        let mut lists: Vec<_> = choices.iter().copied().map(list).collect();
        loop {
            if let Some(shortest) = lists.iter_mut().position(|list| list.next().is_none()) {
                return list(choices[shortest]);
            }
        }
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

fn segment_keys(name: &QueueName) -> impl Iterator<Item = (u32, Option<QueueName>)> {
    Path::of_name(name)
        .segments()
        .map(|segment| (hash(segment), Some(name.clone())))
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
        assert!(names.trie.has_only_root() && names.by_segment.is_empty());
    }
}
