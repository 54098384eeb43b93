//! The binding keys of all exchanges, as a trie in a hash table. A node is the digest of its parent
//! and its segment, so a step costs the same however many bindings there are.

use alloc::vec::Vec;
use packhorse_model::{Map, Seed, SortedSet};

type NodeId = (u64, u64);

#[derive(Debug)]
struct Node<V> {
    /// The bindings that pass through or end here.
    uses: usize,
    /// A `*` has followed this node at some time. Otherwise a search need not look for one.
    has_star: bool,
    /// As `has_star`, for `#`.
    has_hash: bool,
    values: SortedSet<V>,
}

/// Values that are bound to an exchange by a key.
#[derive(Debug)]
pub struct Keys<V> {
    seed: Seed,
    nodes: Map<NodeId, Node<V>>,
}

/// Memory that successive searches share.
#[derive(Debug, Default)]
pub struct KeySearch {
    current: Vec<PartialMatch>,
    next: Vec<PartialMatch>,
}

/// A node whose path matches the segments that a search has read so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PartialMatch {
    id: NodeId,
    /// A `#` leads to the node, so it also matches any further segment.
    repeats: bool,
    /// A copy of [`Node::has_star`], which saves a lookup.
    has_star: bool,
}

/// The empty key has no segment, so `*` does not match it.
fn segments(key: &str) -> impl Iterator<Item = &str> {
    key.split('.').filter(move |_| !key.is_empty())
}

impl<V: Ord> Keys<V> {
    /// Returns an empty index.
    pub fn new(seed: Seed) -> Keys<V> {
        Keys {
            seed,
            nodes: seed.map(),
        }
    }

    /// Adds a binding that is not there yet.
    pub fn insert(&mut self, exchange: &str, key: &str, value: V) {
        let mut id = self.seed.digest(exchange);
        let mut rest = segments(key);
        loop {
            let node = self.nodes.entry(id).or_insert_with(|| Node {
                uses: 0,
                has_star: false,
                has_hash: false,
                values: SortedSet::new(),
            });
            node.uses += 1;

            let Some(segment) = rest.next() else {
                node.values.insert(value);
                return;
            };
            node.has_star |= segment == "*";
            node.has_hash |= segment == "#";
            id = self.seed.digest((id, segment));
        }
    }

    /// Removes a binding that is there.
    pub fn remove(&mut self, exchange: &str, key: &str, value: &V) {
        let mut id = self.seed.digest(exchange);
        let mut rest = segments(key);
        while let Some(node) = self.nodes.get_mut(&id) {
            let next = rest.next();
            node.uses -= 1;
            if node.uses == 0 {
                self.nodes.remove(&id);
            } else if next.is_none() {
                node.values.remove(value);
            }

            let Some(segment) = next else { return };
            id = self.seed.digest((id, segment));
        }
    }

    /// Returns the values whose key equals `key`.
    pub fn exact(&self, exchange: &str, key: &str) -> impl Iterator<Item = &V> + use<'_, V> {
        let id = segments(key).fold(self.seed.digest(exchange), |id, segment| {
            self.seed.digest((id, segment))
        });
        self.nodes
            .get(&id)
            .into_iter()
            .flat_map(|node| node.values.iter())
    }

    /// Visits the values whose key matches `key` as a pattern. All partial matches advance
    /// together, without backtracking.
    pub fn matching<'k>(
        &'k self,
        exchange: &str,
        key: &str,
        search: &mut KeySearch,
        mut visit: impl FnMut(&'k V),
    ) {
        let KeySearch { current, next } = search;
        self.enter(self.seed.digest(exchange), current);

        for segment in segments(key) {
            for partial in current.drain(..) {
                if partial.repeats {
                    next.push(partial);
                }
                if segment != "#" {
                    self.enter(self.seed.digest((partial.id, segment)), next);
                }
                if partial.has_star {
                    self.enter(self.seed.digest((partial.id, "*")), next);
                }
            }

            next.sort_unstable();
            next.dedup();
            core::mem::swap(current, next);
        }

        for matched in current.drain(..) {
            for value in &self.nodes[&matched.id].values {
                visit(value);
            }
        }
    }

    /// Adds a node if it exists, with those that a `#` reaches without taking a segment.
    fn enter(&self, mut id: NodeId, states: &mut Vec<PartialMatch>) {
        let mut repeats = false;
        while let Some(node) = self.nodes.get(&id) {
            states.push(PartialMatch {
                id,
                repeats,
                has_star: node.has_star,
            });
            if !node.has_hash {
                break;
            }
            id = self.seed.digest((id, "#"));
            repeats = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;

    fn matches(pattern: &[&str], key: &[&str]) -> bool {
        match (pattern, key) {
            (["#", rest @ ..], _) => (0..=key.len()).any(|taken| matches(rest, &key[taken..])),
            ([first, rest @ ..], [word, words @ ..]) => {
                (*first == "*" || first == word) && matches(rest, words)
            }
            _ => pattern.is_empty() && key.is_empty(),
        }
    }

    #[test]
    fn searches_agree_with_the_definition_before_and_after_removals() {
        let key = |length, number: usize| {
            Vec::from_iter((0..length).map(|at| ["a", "", "*", "#"][number >> (2 * at) & 3]))
                .join(".")
        };
        let all: Vec<String> = (1..=4)
            .flat_map(|length| (0..1 << (2 * length)).map(move |number| key(length, number)))
            .collect();
        let words = Vec::from_iter(all.iter().map(|key| Vec::from_iter(segments(key))));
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
        assert!(keys.nodes.is_empty());
    }
}
