//! Finds the patterns that match the name of a queue or topic.

use crate::merge::Merge;
use crate::path::Path;
use crate::trie::Search;
use crate::trie_map::TrieMap;
use alloc::vec::Vec;
use packhorse_model::{Pattern, QueueName, SortedSet};

/// Values that are bound to patterns. A pattern may have several values.
#[derive(Debug)]
pub struct Bindings<V> {
    trie: TrieMap<SortedSet<V>>,
}

impl<V> Default for Bindings<V> {
    fn default() -> Self {
        Bindings {
            trie: TrieMap::default(),
        }
    }
}

impl<V: Ord> Bindings<V> {
    /// Binds `value` to `pattern`, unless it is bound to it already.
    pub fn insert(&mut self, pattern: &Pattern, value: V) {
        self.trie.bind(Path::of_name(pattern.as_name()), value);
    }

    /// Removes a binding, and the nodes that only it has used.
    pub fn remove(&mut self, pattern: &Pattern, value: V) {
        self.trie.unbind(Path::of_name(pattern.as_name()), &value);
    }

    /// Borrows the values of all patterns that match `name`, in ascending order. However many
    /// values they have, it allocates only if more than 8 patterns match the name, or more than 32
    /// match a part of it.
    pub fn iter_matching(&self, name: &QueueName) -> impl Iterator<Item = &V> + use<'_, V> {
        let mut merge = Merge::new();
        self.visit_matching(name, |values| merge.add(values.iter()));
        merge.into_sorted()
    }

    /// Visits the values of each matching pattern. No wildcard matches a temporary destination.
    fn visit_matching<'a>(&'a self, name: &QueueName, mut visit: impl FnMut(&'a SortedSet<V>)) {
        let path = Path::of_name(name);
        if !name.is_temporary() {
            self.trie
                .visit_matching(path, &mut Search::default(), visit);
        } else if let Some(values) = self.trie.get(path) {
            visit(values);
        }
    }
}

impl<V: Copy + Ord> Bindings<V> {
    /// Returns the values of the pattern that is spelled `name`.
    pub fn exact(&self, name: &QueueName) -> impl Iterator<Item = V> + use<'_, V> {
        self.trie.bound_to(Path::of_name(name)).copied()
    }

    /// Returns the values of all patterns that match `name`.
    pub fn matching(&self, name: &QueueName) -> Vec<V> {
        let mut found = Vec::new();
        self.visit_matching(name, |values| found.extend(values.iter().copied()));
        found.sort_unstable();
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_removal_leaves_no_node() {
        let mut bindings = Bindings::default();
        let patterns = ["a.b", "a.b", "a.*.c", "#"].map(|text| Pattern::new(text).unwrap());
        for _ in 0..2 {
            patterns
                .iter()
                .zip(0..)
                .for_each(|(pattern, value)| bindings.insert(pattern, value));
        }
        bindings.remove(&patterns[0], 9);
        assert_eq!(bindings.matching(patterns[0].as_name()), [0, 1, 3]);
        patterns
            .iter()
            .zip(0..)
            .for_each(|(pattern, value)| bindings.remove(pattern, value));
        assert!(bindings.trie.has_only_root());
    }

    #[test]
    fn no_wildcard_reaches_into_a_virtual_host() {
        let mut bindings = Bindings::default();
        for text in ["#", "*.x", "vhost:a.#", "vhost:b.#"] {
            bindings.insert(&Pattern::new(text).unwrap(), text);
        }

        let topic = QueueName::new("vhost:a.x").unwrap();
        assert_eq!(bindings.matching(&topic), ["vhost:a.#"]);

        // Without a dot, this is a name in the default host.
        let topic = QueueName::new("vhost:a").unwrap();
        assert_eq!(bindings.matching(&topic), ["#"]);
    }

    #[test]
    fn many_wildcards_do_not_cause_exponential_backtracking() {
        let mut bindings = Bindings::default();
        bindings.insert(&Pattern::new(&("#.a.".repeat(60) + "b")).unwrap(), ());
        let matches = |last| {
            bindings
                .matching(&QueueName::new(&("a.".repeat(127) + last)).unwrap())
                .len()
        };
        assert_eq!((matches("b"), matches("c")), (1, 0));
    }
}
