//! Finds the patterns that match a name, in an index whose clones share their memory.

use crate::merge::Merge;
use crate::path::Path;
use crate::shared_set::SharedSet;
use crate::trie::{NodeId, Search, Trie};
use packhorse_model::{Pattern, QueueName};

/// As [`Bindings`](crate::Bindings), but cheap to clone if its values are.
#[derive(Clone, Debug)]
pub struct SharedBindings<V> {
    trie: Trie,
    /// Each value with the node at which its pattern ends.
    values: SharedSet<(NodeId, V)>,
}

impl<V> Default for SharedBindings<V> {
    fn default() -> Self {
        SharedBindings {
            trie: Trie::default(),
            values: SharedSet::default(),
        }
    }
}

impl<V: Clone + Ord> SharedBindings<V> {
    /// Binds `value` to `pattern`, unless it is bound to it already.
    pub fn insert(&mut self, pattern: &Pattern, value: V) {
        let id = self.trie.insert(Path::of_name(pattern.as_name()));
        self.values.insert((id, value));
    }

    /// Removes a binding, and the nodes that only it has used.
    pub fn remove(&mut self, pattern: &Pattern, value: &V) {
        let path = Path::of_name(pattern.as_name());
        let Some(id) = self.trie.get(path) else {
            return;
        };

        self.values
            .remove_by(|(node, bound)| (*node, bound).cmp(&(id, value)));
        if self.values_at(id).next().is_none() {
            self.trie.remove(path);
        }
    }

    /// See [`Bindings::iter_matching`](crate::Bindings::iter_matching).
    pub fn iter_matching(&self, name: &QueueName) -> impl Iterator<Item = &V> + use<'_, V> {
        let path = Path::of_name(name);
        let mut merge = Merge::new();

        // No wildcard matches a temporary destination.
        if !name.is_temporary() {
            self.trie
                .visit_matching(path, &mut Search::default(), |id| {
                    merge.add(self.values_at(id))
                });
        } else if let Some(id) = self.trie.get(path) {
            merge.add(self.values_at(id));
        }
        merge.into_sorted()
    }

    fn values_at(&self, id: NodeId) -> impl Iterator<Item = &V> {
        self.values
            .iter_from(|(node, _)| *node < id)
            .take_while(move |(node, _)| *node == id)
            .map(|(_, value)| value)
    }
}
