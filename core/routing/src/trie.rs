//! The trie behind every index of this crate: a map from paths to values, with an edge per segment.
//!
//! Peers choose the depth of a path, so nodes refer to each other by number. Nothing recurses, not
//! even a drop.

use crate::path::{ANY_SEGMENTS, ONE_SEGMENT, Path, hash, is_wildcard};
use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use packhorse_model::SortedSet;
use slab::Slab;
use smallvec::SmallVec;

type NodeId = u32;

/// The parent of the scopes.
const ROOT: NodeId = 0;

#[derive(Debug)]
pub(crate) struct Trie<T> {
    nodes: Slab<Node<T>>,
    /// All edges are in one map, because most nodes have a single child.
    edges: BTreeMap<Edge<'static>, NodeId>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Edge<'a> {
    parent: NodeId,
    /// Decides most comparisons without reading the label.
    label_hash: u32,
    label: Cow<'a, str>,
}

impl<'a> Edge<'a> {
    #[inline]
    fn borrowed(parent: NodeId, label: &'a str) -> Edge<'a> {
        Edge {
            parent,
            label_hash: hash(label),
            label: Cow::Borrowed(label),
        }
    }

    fn owned(parent: NodeId, label: &str) -> Edge<'a> {
        Edge {
            parent,
            label_hash: hash(label),
            label: Cow::Owned(label.into()),
        }
    }
}

#[derive(Debug)]
struct Node<T> {
    /// The value of the path that ends here.
    value: Option<T>,
    /// A `#` leads to this node, so it also matches any further segment.
    repeats: bool,
    /// A shortcut for the edge `*`.
    one_segment: Option<NodeId>,
    /// A shortcut for the edge `#`.
    any_segments: Option<NodeId>,
}

impl<T> Node<T> {
    fn new() -> Node<T> {
        Node {
            value: None,
            repeats: false,
            one_segment: None,
            any_segments: None,
        }
    }

    fn set_shortcut(&mut self, label: &str, child: Option<NodeId>) {
        match label {
            ONE_SEGMENT => self.one_segment = child,
            ANY_SEGMENTS => self.any_segments = child,
            _ => {}
        }
    }
}

/// The working memory of a search. It allocates only to grow beyond 32 partial matches.
#[derive(Debug, Default)]
pub(crate) struct Search {
    /// The nodes that match the segments read so far, sorted.
    current: SmallVec<[NodeId; 32]>,
    /// The nodes that also match the next segment.
    next: SmallVec<[NodeId; 32]>,
}

impl Search {
    #[inline]
    fn advance(&mut self) {
        self.current.clear();
        self.current.extend_from_slice(&self.next);
        self.current.sort_unstable();
        self.next.clear();
    }
}

impl<T> Default for Trie<T> {
    fn default() -> Trie<T> {
        let mut nodes = Slab::new();
        nodes.insert(Node::new());
        Trie {
            nodes,
            edges: BTreeMap::new(),
        }
    }
}

impl<T> Trie<T> {
    /// Returns the value of exactly this path, in which wildcards stand for themselves.
    pub(crate) fn get(&self, path: Path<'_>) -> Option<&T> {
        let id = self.find(path.labels())?;
        self.node(id).value.as_ref()
    }

    pub(crate) fn get_mut(&mut self, path: Path<'_>) -> Option<&mut T> {
        let id = self.find(path.labels())?;
        self.node_mut(id).value.as_mut()
    }

    pub(crate) fn get_or_insert_with(
        &mut self,
        path: Path<'_>,
        create: impl FnOnce() -> T,
    ) -> &mut T {
        let mut id = ROOT;
        for label in path.labels() {
            id = match self.child(id, label) {
                Some(child) => child,
                None => self.add_child(id, label),
            };
        }
        self.node_mut(id).value.get_or_insert_with(create)
    }

    /// Removes the value of a path, and the nodes that only it has used.
    pub(crate) fn remove(&mut self, path: Path<'_>) {
        let mut ancestors = Vec::new();
        let mut id = ROOT;
        for label in path.labels() {
            let Some(child) = self.child(id, label) else {
                return;
            };
            ancestors.push((id, label));
            id = child;
        }
        self.node_mut(id).value = None;

        while self.is_unused(id)
            && let Some((parent, label)) = ancestors.pop()
        {
            self.nodes.remove(id as usize);
            self.edges.remove(&Edge::owned(parent, label));
            self.node_mut(parent).set_shortcut(label, None);
            id = parent;
        }
    }

    /// Returns all values, in no particular order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.nodes
            .iter()
            .filter_map(|(_, node)| node.value.as_ref())
    }

    /// Reads the stored paths as patterns, and visits the value of each that matches `name`.
    ///
    /// All partial matches advance together, without backtracking. A node is reached at most once
    /// per segment of the name, however many wildcards lead to it.
    pub(crate) fn visit_matching<'t>(
        &'t self,
        name: Path<'_>,
        search: &mut Search,
        mut visit: impl FnMut(&'t T),
    ) {
        let Some(scope) = self.child(ROOT, name.scope) else {
            return;
        };
        search.current.clear();
        self.enter(scope, search);
        search.advance();

        for segment in name.segments() {
            self.read_segment(segment, search);
            if search.current.is_empty() {
                return;
            }
        }

        for &id in &search.current {
            if let Some(value) = &self.node(id).value {
                visit(value);
            }
        }
    }

    fn read_segment(&self, segment: &str, search: &mut Search) {
        for index in 0..search.current.len() {
            let id = search.current[index];
            let node = self.node(id);

            if node.repeats {
                search.next.push(id);
            }
            if let Some(child) = node.one_segment {
                self.enter(child, search);
            }
            // A name may have `*` or `#` as a segment, which must not follow that edge once more.
            if !is_wildcard(segment)
                && let Some(child) = self.child(id, segment)
            {
                self.enter(child, search);
            }
        }
        search.advance();
    }

    /// Adds a partial match, with the nodes behind it that `#` reaches without taking a segment.
    fn enter(&self, mut id: NodeId, search: &mut Search) {
        search.next.push(id);

        // A repeating node that matches already stays by itself, and so do those behind it.
        while let Some(child) = self.node(id).any_segments
            && search.current.binary_search(&child).is_err()
        {
            search.next.push(child);
            id = child;
        }
    }

    /// Returns the values of the paths that agree with `pattern` up to its first wildcard, in no
    /// particular order. The walk is lazy, so a caller pays only for what it takes.
    pub(crate) fn below_literal_prefix(&self, pattern: Path<'_>) -> impl Iterator<Item = &T> {
        let literals = pattern
            .segments()
            .take_while(|segment| !is_wildcard(segment));
        let top = self.find(core::iter::once(pattern.scope).chain(literals));

        // The children that are still to be visited, for each level of the walk.
        let mut levels = Vec::new();
        let subtree = core::iter::successors(top, move |&id| {
            levels.push(self.children(id));
            loop {
                if let Some(child) = levels.last_mut()?.next() {
                    return Some(child);
                }
                levels.pop();
            }
        });
        subtree.filter_map(|id| self.node(id).value.as_ref())
    }

    fn add_child(&mut self, parent: NodeId, label: &str) -> NodeId {
        let index = self.nodes.insert(Node {
            // The label of a scope is no wildcard, even for an exchange named `#`.
            repeats: parent != ROOT && label == ANY_SEGMENTS,
            ..Node::new()
        });
        let child = NodeId::try_from(index).expect("a trie has fewer than 2^32 nodes");

        self.edges.insert(Edge::owned(parent, label), child);
        self.node_mut(parent).set_shortcut(label, Some(child));
        child
    }

    fn find<'a>(&self, mut labels: impl Iterator<Item = &'a str>) -> Option<NodeId> {
        labels.try_fold(ROOT, |id, label| self.child(id, label))
    }

    fn child(&self, parent: NodeId, label: &str) -> Option<NodeId> {
        // The map is covariant, so a key that borrows its label compares with the stored ones.
        let edges: &BTreeMap<Edge<'_>, NodeId> = &self.edges;
        edges.get(&Edge::borrowed(parent, label)).copied()
    }

    fn children(&self, parent: NodeId) -> impl Iterator<Item = NodeId> {
        let lowest = Edge {
            parent,
            label_hash: 0,
            label: Cow::Borrowed(""),
        };
        self.edges
            .range(lowest..)
            .take_while(move |(edge, _)| edge.parent == parent)
            .map(|(_, child)| *child)
    }

    fn is_unused(&self, id: NodeId) -> bool {
        self.node(id).value.is_none() && self.children(id).next().is_none()
    }

    fn node(&self, id: NodeId) -> &Node<T> {
        &self.nodes[id as usize]
    }

    fn node_mut(&mut self, id: NodeId) -> &mut Node<T> {
        &mut self.nodes[id as usize]
    }

    #[cfg(test)]
    pub(crate) fn has_only_root(&self) -> bool {
        self.nodes.len() == 1 && self.edges.is_empty()
    }
}

/// A trie in which a path has several values.
impl<V: Ord> Trie<SortedSet<V>> {
    pub(crate) fn bind(&mut self, path: Path<'_>, value: V) {
        self.get_or_insert_with(path, SortedSet::new).insert(value);
    }

    pub(crate) fn unbind(&mut self, path: Path<'_>, value: &V) {
        let Some(values) = self.get_mut(path) else {
            return;
        };
        values.remove(value);
        if values.is_empty() {
            self.remove(path);
        }
    }

    pub(crate) fn bound_to(&self, path: Path<'_>) -> impl Iterator<Item = &V> + use<'_, V> {
        self.get(path).into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    fn insert(trie: &mut Trie<()>, pattern: &str) {
        trie.get_or_insert_with(Path::of_key("x", pattern), || ());
    }

    fn count_matches(trie: &Trie<()>, key: &str, search: &mut Search) -> usize {
        let mut count = 0;
        trie.visit_matching(Path::of_key("x", key), search, |()| count += 1);
        count
    }

    #[test]
    fn a_search_holds_each_node_at_most_once() {
        for unit in ["#.", "#.a.", "#.*.#."] {
            let mut trie = Trie::default();
            insert(&mut trie, &(unit.repeat(40) + "a"));

            let mut search = Search::default();
            assert_eq!(
                count_matches(&trie, &("a.".repeat(127) + "a"), &mut search),
                1
            );
            assert!(search.current.is_sorted_by(|left, right| left < right));
        }
    }

    #[test]
    fn unrelated_patterns_cost_a_search_no_allocation() {
        let mut trie = Trie::default();
        for number in 0..10_000 {
            insert(&mut trie, &format!("#.s{number}.*"));
        }

        let mut search = Search::default();
        assert_eq!(count_matches(&trie, "a.s7.b", &mut search), 1);
        assert!(!search.current.spilled() && !search.next.spilled());
    }

    #[test]
    fn a_deep_path_needs_no_stack() {
        let key = "a.".repeat(50_000);
        let mut trie = Trie::default();
        insert(&mut trie, &key);

        assert_eq!(count_matches(&trie, &key, &mut Search::default()), 1);
        assert_eq!(trie.below_literal_prefix(Path::of_key("x", "#")).count(), 1);

        trie.remove(Path::of_key("x", &key));
        assert!(trie.has_only_root());
    }

    #[test]
    fn labels_with_the_same_hash_stay_apart() {
        assert_eq!(hash("costarring"), hash("liquid"));

        let mut trie = Trie::default();
        insert(&mut trie, "liquid");
        assert_eq!(
            count_matches(&trie, "costarring", &mut Search::default()),
            0
        );
    }
}
