//! The trie behind every index of this crate: a set of paths, with an edge per segment.
//!
//! Peers choose the depth of a path, so nodes refer to each other by number. Nothing recurses, not
//! even a drop.
//!
//! The clones of a trie share their memory, and a change copies only the parts that it touches.

use crate::path::{ANY_SEGMENTS, ONE_SEGMENT, Path, hash, is_wildcard};
use crate::shared_set::SharedSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use smallvec::SmallVec;

/// A path is known by the node at which it ends. The numbers of removed nodes are used again.
pub(crate) type NodeId = u32;

/// The parent of the scopes.
const ROOT: NodeId = 0;
/// The number of nodes that are shared and copied together.
const PAGE_NODES: usize = 512;

#[derive(Clone, Debug)]
pub(crate) struct Trie {
    pages: Vec<Arc<Vec<Node>>>,
    /// The nodes in `pages` that were removed.
    vacant: SharedSet<NodeId>,
    /// All edges are in one set, because most nodes have a single child.
    edges: SharedSet<Edge>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Edge {
    parent: NodeId,
    /// Decides most comparisons without reading the label.
    label_hash: u32,
    label: Arc<str>,
    child: NodeId,
}

/// Returns the comparison that finds an edge.
#[inline]
fn edge_from(parent: NodeId, label: &str) -> impl Fn(&Edge) -> Ordering {
    let label_hash = hash(label);
    move |edge| (edge.parent, edge.label_hash, &*edge.label).cmp(&(parent, label_hash, label))
}

#[derive(Clone, Debug, Default)]
struct Node {
    /// A path ends here.
    is_end: bool,
    /// A `#` leads to this node, so it also matches any further segment.
    repeats: bool,
    /// A shortcut for the edge `*`.
    one_segment: Option<NodeId>,
    /// A shortcut for the edge `#`.
    any_segments: Option<NodeId>,
}

impl Node {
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

impl Default for Trie {
    fn default() -> Trie {
        Trie {
            pages: alloc::vec![Arc::new(alloc::vec![Node::default()])],
            vacant: SharedSet::default(),
            edges: SharedSet::default(),
        }
    }
}

impl Trie {
    /// Finds exactly this path, in which wildcards stand for themselves.
    #[inline]
    pub(crate) fn get(&self, path: Path<'_>) -> Option<NodeId> {
        self.find(path.labels()).filter(|id| self.node(*id).is_end)
    }

    /// Adds a path, unless the trie has it.
    pub(crate) fn insert(&mut self, path: Path<'_>) -> NodeId {
        let mut id = ROOT;
        for label in path.labels() {
            id = match self.child(id, label) {
                Some(child) => child,
                None => self.add_child(id, label),
            };
        }
        self.node_mut(id).is_end = true;
        id
    }

    /// Removes a path, and the nodes that only it has used.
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
        self.node_mut(id).is_end = false;

        while self.is_unused(id)
            && let Some((parent, label)) = ancestors.pop()
        {
            self.vacant.insert(id);
            self.edges.remove_by(edge_from(parent, label));
            self.node_mut(parent).set_shortcut(label, None);
            id = parent;
        }
    }

    /// Reads the stored paths as patterns, and visits each that matches `name`.
    ///
    /// All partial matches advance together, without backtracking. A node is reached at most once
    /// per segment of the name, however many wildcards lead to it.
    pub(crate) fn visit_matching(
        &self,
        name: Path<'_>,
        search: &mut Search,
        mut visit: impl FnMut(NodeId),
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
            if self.node(id).is_end {
                visit(id);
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

    /// Returns the paths that agree with `pattern` up to its first wildcard, in no
    /// particular order. The walk is lazy, so a caller pays only for what it takes.
    pub(crate) fn below_literal_prefix(&self, pattern: Path<'_>) -> impl Iterator<Item = NodeId> {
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
        subtree.filter(|id| self.node(*id).is_end)
    }

    fn add_child(&mut self, parent: NodeId, label: &str) -> NodeId {
        let child = self.allocate_node();
        *self.node_mut(child) = Node {
            // The label of a scope is no wildcard, even for an exchange named `#`.
            repeats: parent != ROOT && label == ANY_SEGMENTS,
            ..Node::default()
        };

        self.edges.insert(Edge {
            parent,
            label_hash: hash(label),
            label: label.into(),
            child,
        });
        self.node_mut(parent).set_shortcut(label, Some(child));
        child
    }

    fn allocate_node(&mut self) -> NodeId {
        if let Some(id) = self.vacant.remove_by(|_| Ordering::Equal) {
            return id;
        }

        let full_pages = self.pages.len() - 1;
        let page = Arc::make_mut(&mut self.pages[full_pages]);
        let index = full_pages * PAGE_NODES + page.len();
        page.push(Node::default());

        if page.len() == PAGE_NODES {
            self.pages.push(Arc::default());
        }
        NodeId::try_from(index).expect("a trie has fewer than 2^32 nodes")
    }

    fn find<'a>(&self, mut labels: impl Iterator<Item = &'a str>) -> Option<NodeId> {
        labels.try_fold(ROOT, |id, label| self.child(id, label))
    }

    fn child(&self, parent: NodeId, label: &str) -> Option<NodeId> {
        Some(self.edges.find_by(edge_from(parent, label))?.child)
    }

    fn children(&self, parent: NodeId) -> impl Iterator<Item = NodeId> {
        self.edges
            .iter_from(|edge| edge.parent < parent)
            .take_while(move |edge| edge.parent == parent)
            .map(|edge| edge.child)
    }

    fn is_unused(&self, id: NodeId) -> bool {
        !self.node(id).is_end && self.children(id).next().is_none()
    }

    #[inline]
    fn node(&self, id: NodeId) -> &Node {
        &self.pages[id as usize / PAGE_NODES][id as usize % PAGE_NODES]
    }

    fn node_mut(&mut self, id: NodeId) -> &mut Node {
        let page = Arc::make_mut(&mut self.pages[id as usize / PAGE_NODES]);
        &mut page[id as usize % PAGE_NODES]
    }

    #[cfg(test)]
    pub(crate) fn has_only_root(&self) -> bool {
        let nodes: usize = self.pages.iter().map(|page| page.len()).sum();
        let vacant = self.vacant.iter_from(|_| false).count();
        nodes == vacant + 1 && self.edges.iter_from(|_| false).next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    fn insert(trie: &mut Trie, pattern: &str) {
        trie.insert(Path::of_key("x", pattern));
    }

    fn count_matches(trie: &Trie, key: &str, search: &mut Search) -> usize {
        let mut count = 0;
        trie.visit_matching(Path::of_key("x", key), search, |_| count += 1);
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
