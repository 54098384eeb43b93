//! A trie of patterns, with one edge per segment.

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use packhorse_model::{Pattern, QueueName, split_host};

/// Identifies a node of the trie. Numbers are never reused.
type Node = u64;

const ROOT: Node = 0;

/// Values that are bound to patterns. A pattern may have several values.
#[derive(Debug)]
pub struct Bindings<V> {
    /// All edges in one map, by parent and segment, because most nodes have a single child.
    edges: BTreeMap<(Node, Cow<'static, str>), Edge>,
    values: BTreeMap<Node, BTreeSet<V>>,
    last_node: Node,
}

#[derive(Debug)]
struct Edge {
    child: Node,
    /// The bindings whose pattern passes through this edge.
    uses: usize,
}

impl<V> Default for Bindings<V> {
    fn default() -> Self {
        Bindings {
            edges: BTreeMap::new(),
            values: BTreeMap::new(),
            last_node: ROOT,
        }
    }
}

impl<V: Copy + Ord> Bindings<V> {
    /// Binds `value` to `pattern`, unless it is bound to it already.
    pub fn insert(&mut self, pattern: &Pattern, value: V) {
        let values = self
            .find(pattern.as_str())
            .and_then(|node| self.values.get(&node));
        if values.is_some_and(|values| values.contains(&value)) {
            return;
        }

        let mut node = ROOT;
        for segment in pattern.as_str().split('.') {
            let edge = self
                .edges
                .entry((node, Cow::Owned(segment.into())))
                .or_insert_with(|| {
                    self.last_node += 1;
                    Edge {
                        child: self.last_node,
                        uses: 0,
                    }
                });
            edge.uses += 1;
            node = edge.child;
        }
        self.values.entry(node).or_default().insert(value);
    }

    /// Removes a binding, and the nodes that only it has used.
    pub fn remove(&mut self, pattern: &Pattern, value: V) {
        let Some(end) = self.find(pattern.as_str()) else {
            return;
        };
        let Some(values) = self.values.get_mut(&end) else {
            return;
        };
        if !values.remove(&value) {
            return;
        }
        if values.is_empty() {
            self.values.remove(&end);
        }

        let mut node = ROOT;
        for segment in pattern.as_str().split('.') {
            let key = (node, Cow::Owned(segment.into()));
            let edge = self.edges.get_mut(&key).expect("the pattern was found");
            edge.uses -= 1;
            node = edge.child;
            if edge.uses == 0 {
                self.edges.remove(&key);
            }
        }
    }

    /// Returns the values of the pattern that is spelled `name`.
    pub fn exact(&self, name: &QueueName) -> impl Iterator<Item = V> + use<'_, V> {
        self.find(name.as_str())
            .and_then(|node| self.values.get(&node))
            .into_iter()
            .flatten()
            .copied()
    }

    /// Returns the values of all patterns that match `name`.
    ///
    /// All partial matches advance together, one segment at a time, so that no pattern causes
    /// backtracking.
    pub fn matching(&self, name: &QueueName) -> Vec<V> {
        if name.is_temporary() {
            return self.exact(name).collect();
        }

        // No wildcard matches the segment that names a virtual host.
        let (prefix, local_name) = split_host(name.as_str());
        let host = match prefix.strip_suffix('.') {
            Some(segment) => self.child(ROOT, segment),
            None => Some(ROOT),
        };
        let Some(host) = host else {
            return Vec::new();
        };

        // Each state is a node, and whether a `#` leads to it, which can take any further segment
        // as well.
        let mut states = BTreeSet::new();
        self.enter(host, &mut states);
        for segment in local_name.split('.') {
            for (node, repeats) in core::mem::take(&mut states) {
                if repeats {
                    states.insert((node, true));
                }
                if segment != "#"
                    && let Some(child) = self.child(node, segment)
                {
                    self.enter(child, &mut states);
                }
                if let Some(child) = self.child(node, "*") {
                    self.enter(child, &mut states);
                }
            }
        }

        let mut values: Vec<_> = states
            .iter()
            .filter_map(|(node, _)| self.values.get(node))
            .flatten()
            .copied()
            .collect();
        values.sort_unstable();
        values
    }

    /// Adds a node to the states, with the nodes behind it that a `#` reaches without taking a
    /// segment.
    fn enter(&self, mut node: Node, states: &mut BTreeSet<(Node, bool)>) {
        states.insert((node, false));
        while let Some(child) = self.child(node, "#") {
            states.insert((child, true));
            node = child;
        }
    }

    fn find(&self, pattern: &str) -> Option<Node> {
        pattern
            .split('.')
            .try_fold(ROOT, |node, segment| self.child(node, segment))
    }

    fn child(&self, node: Node, segment: &str) -> Option<Node> {
        // The map is covariant, so a key that borrows its segment can be compared with the stored
        // ones.
        let edges: &BTreeMap<(Node, Cow<'_, str>), Edge> = &self.edges;
        edges
            .get(&(node, Cow::Borrowed(segment)))
            .map(|edge| edge.child)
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
        assert!(bindings.edges.is_empty() && bindings.values.is_empty());
    }

    #[test]
    fn no_wildcard_reaches_into_a_virtual_host() {
        let mut bindings = Bindings::default();
        for text in ["#", "*.x", "vhost:a.#", "vhost:b.#"] {
            bindings.insert(&Pattern::new(text).unwrap(), text);
        }

        let topic = QueueName::new("vhost:a.x").unwrap();
        assert_eq!(bindings.matching(&topic), ["vhost:a.#"]);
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
