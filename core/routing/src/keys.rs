//! Finds the bindings of an exchange that match a routing key.

use crate::path::Path;
use crate::shared_set::SharedSet;
use crate::trie::{NodeId, Search, Trie};
use alloc::sync::Arc;
use packhorse_model::Seed;

/// Values that are bound to an exchange by a key. Clones share their memory.
#[derive(Clone, Debug)]
pub struct Keys<V> {
    trie: Trie,
    /// Each value with the node at which its key ends.
    values: SharedSet<(NodeId, Arc<V>)>,
}

/// Memory that successive searches share.
#[derive(Debug, Default)]
pub struct KeySearch(Search);

impl<V: Ord> Keys<V> {
    /// Returns an empty index. The seed has no effect, because the index is no hash table.
    pub fn new(_seed: Seed) -> Keys<V> {
        Keys {
            trie: Trie::default(),
            values: SharedSet::default(),
        }
    }

    /// Adds a binding that is not there yet.
    pub fn insert(&mut self, exchange: &str, key: &str, value: V) {
        let id = self.trie.insert(Path::of_key(exchange, key));
        self.values.insert((id, Arc::new(value)));
    }

    /// Removes a binding that is there.
    pub fn remove(&mut self, exchange: &str, key: &str, value: &V) {
        let path = Path::of_key(exchange, key);
        let Some(id) = self.trie.get(path) else {
            return;
        };

        self.values
            .remove_by(|(node, bound)| (*node, &**bound).cmp(&(id, value)));
        if self.values_at(id).next().is_none() {
            self.trie.remove(path);
        }
    }

    /// Returns the values whose key equals `key`.
    pub fn exact(&self, exchange: &str, key: &str) -> impl Iterator<Item = &V> + use<'_, V> {
        let id = self.trie.get(Path::of_key(exchange, key));
        id.into_iter().flat_map(|id| self.values_at(id))
    }

    fn values_at(&self, id: NodeId) -> impl Iterator<Item = &V> {
        self.values
            .iter_from(|(node, _)| *node < id)
            .take_while(move |(node, _)| *node == id)
            .map(|(_, value)| &**value)
    }

    /// Visits the values whose key matches `key` as a pattern. The patterns come in no particular
    /// order, and the values of each in ascending order.
    pub fn matching<'k>(
        &'k self,
        exchange: &str,
        key: &str,
        search: &mut KeySearch,
        mut visit: impl FnMut(&'k V),
    ) {
        let path = Path::of_key(exchange, key);
        self.trie.visit_matching(path, &mut search.0, |id| {
            self.values_at(id).for_each(&mut visit);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::{matches, words_of};
    use alloc::string::String;
    use alloc::vec::Vec;

    #[test]
    fn searches_agree_with_the_definition_before_and_after_removals() {
        let key = |length, number: usize| {
            Vec::from_iter((0..length).map(|at| ["a", "", "*", "#"][number >> (2 * at) & 3]))
                .join(".")
        };
        let all: Vec<String> = (1..=4)
            .flat_map(|length| (0..1 << (2 * length)).map(move |number| key(length, number)))
            .collect();
        let words = Vec::from_iter(all.iter().map(|key| words_of(key)));
        let mut keys = Keys::new(Seed::fixed(1));
        all.iter()
            .enumerate()
            .for_each(|(value, key)| keys.insert("x", key, value));
        for kept in [0..all.len(), all.len() / 2..all.len()] {
            for (index, key) in all.iter().enumerate() {
                let mut found = Vec::new();
                keys.matching("x", key, &mut KeySearch::default(), |value| {
                    found.push(*value)
                });
                found.sort_unstable();
                assert_eq!(
                    found,
                    Vec::from_iter(
                        kept.clone()
                            .filter(|at| matches(&words[*at], &words[index]))
                    ),
                    "{key}"
                );
                assert!(
                    keys.exact("x", key)
                        .eq(kept.contains(&index).then_some(&index))
                );
            }
            kept.take(all.len() / 2)
                .for_each(|value| keys.remove("x", &all[value], &value));
        }
        assert!(keys.trie.has_only_root());
    }
}
