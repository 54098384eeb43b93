//! An ordered map by name whose clones share their memory.

use packhorse_routing::SharedSet;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Index;
use std::sync::Arc;

/// A map that is cloned in constant time. A change copies no other key or value.
#[derive(Clone, Debug)]
pub struct SharedMap<K, V> {
    entries: Arc<SharedSet<Arc<Entry<K, V>>>>,
    len: usize,
}

/// Compares by its key alone.
#[derive(Clone, Debug)]
struct Entry<K, V> {
    key: K,
    value: V,
}

impl<K: Borrow<str>, V> Entry<K, V> {
    #[inline]
    fn name(&self) -> &str {
        self.key.borrow()
    }
}

impl<K: Borrow<str>, V> Ord for Entry<K, V> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name().cmp(other.name())
    }
}

impl<K: Borrow<str>, V> PartialOrd for Entry<K, V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<K: Borrow<str>, V> PartialEq for Entry<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl<K: Borrow<str>, V> Eq for Entry<K, V> {}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap {
            entries: Arc::default(),
            len: 0,
        }
    }
}

impl<K: Borrow<str> + Clone, V: Clone> SharedMap<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there is no entry.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns whether neither map has changed since one was cloned from the other.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.entries, &other.entries)
    }

    #[inline]
    pub(crate) fn get_key_value(&self, name: &str) -> Option<(&K, &V)> {
        let entry = self.entries.find_by(|entry| entry.name().cmp(name))?;
        Some((&entry.key, &entry.value))
    }

    /// Returns the value of a name.
    #[inline]
    pub fn get(&self, name: &str) -> Option<&V> {
        self.get_key_value(name).map(|(_, value)| value)
    }

    /// Returns whether a name has a value.
    #[inline]
    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Returns the entries in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.iter_after(None)
    }

    /// As [`SharedMap::iter`], starting after the name `after`.
    pub fn iter_after(
        &self,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V> {
        self.entries
            .iter_from(|entry| Some(entry.name()) <= after)
            .map(|entry| (&entry.key, &entry.value))
    }

    /// Returns the names in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Adds an entry, or replaces the one with the same name.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.remove(key.borrow());
        Arc::make_mut(&mut self.entries).insert(Arc::new(Entry { key, value }));
        self.len += 1;
    }

    /// Removes an entry. Its value is copied if a clone of the map still has it.
    pub(crate) fn remove(&mut self, name: &str) -> Option<V> {
        if !self.contains_key(name) {
            return None;
        }

        let entry = Arc::make_mut(&mut self.entries).remove_by(|entry| entry.name().cmp(name))?;
        self.len -= 1;
        Some(Arc::unwrap_or_clone(entry).value)
    }
}

impl<K: Borrow<str> + Clone, V: Clone> Index<&str> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, name: &str) -> &V {
        self.get(name).expect("the map has the name")
    }
}
