//! A trie with a value for each path.

use crate::path::Path;
use crate::trie::{NodeId, Search, Trie};
use alloc::vec::Vec;
use packhorse_model::SortedSet;

#[derive(Debug)]
pub(crate) struct TrieMap<T> {
    paths: Trie,
    /// Indexed by the node at which a path ends.
    values: Vec<Option<T>>,
}

impl<T> Default for TrieMap<T> {
    fn default() -> TrieMap<T> {
        TrieMap {
            paths: Trie::default(),
            values: Vec::new(),
        }
    }
}

impl<T> TrieMap<T> {
    /// Returns the value of exactly this path, in which wildcards stand for themselves.
    pub(crate) fn get(&self, path: Path<'_>) -> Option<&T> {
        Some(self.value(self.paths.get(path)?))
    }

    pub(crate) fn get_mut(&mut self, path: Path<'_>) -> Option<&mut T> {
        let id = self.paths.get(path)?;
        self.values[id as usize].as_mut()
    }

    pub(crate) fn get_or_insert_with(
        &mut self,
        path: Path<'_>,
        create: impl FnOnce() -> T,
    ) -> &mut T {
        let index = self.paths.insert(path) as usize;
        if index >= self.values.len() {
            self.values.resize_with(index + 1, || None);
        }
        self.values[index].get_or_insert_with(create)
    }

    pub(crate) fn remove(&mut self, path: Path<'_>) {
        if let Some(id) = self.paths.get(path) {
            self.values[id as usize] = None;
            self.paths.remove(path);
        }
    }

    /// Returns all values, in no particular order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.values.iter().flatten()
    }

    /// See [`Trie::visit_matching`].
    pub(crate) fn visit_matching<'t>(
        &'t self,
        name: Path<'_>,
        search: &mut Search,
        mut visit: impl FnMut(&'t T),
    ) {
        self.paths
            .visit_matching(name, search, |id| visit(self.value(id)));
    }

    /// See [`Trie::below_literal_prefix`].
    pub(crate) fn below_literal_prefix(&self, pattern: Path<'_>) -> impl Iterator<Item = &T> {
        self.paths
            .below_literal_prefix(pattern)
            .map(|id| self.value(id))
    }

    fn value(&self, id: NodeId) -> &T {
        self.values[id as usize]
            .as_ref()
            .expect("each path has a value")
    }

    #[cfg(test)]
    pub(crate) fn has_only_root(&self) -> bool {
        self.paths.has_only_root()
    }
}

/// A trie in which a path has several values.
impl<V: Ord> TrieMap<SortedSet<V>> {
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
