//! Optional state for each *slot*, the index of a queue in its shard's table.

use packhorse_queue::Empty;
use std::ops::{Index, IndexMut};

/// A table of state that only some queues have, indexed by slot. A queue without such state takes
/// at most one word.
///
/// Indexing reads an absent value as [`Empty::EMPTY`], and mutable indexing allocates it.
#[derive(Debug, Default)]
pub(crate) struct PerSlot<T>(Vec<Option<Box<T>>>);

impl<T: Default> PerSlot<T> {
    #[inline]
    pub(crate) fn get(&self, slot: usize) -> Option<&T> {
        self.0.get(slot)?.as_deref()
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, slot: usize) -> Option<&mut T> {
        self.0.get_mut(slot)?.as_deref_mut()
    }

    #[inline]
    pub(crate) fn get_or_default(&mut self, slot: usize) -> &mut T {
        self.entry(slot).get_or_insert_default()
    }

    #[inline]
    pub(crate) fn insert(&mut self, slot: usize, value: Box<T>) {
        *self.entry(slot) = Some(value);
    }

    #[inline]
    pub(crate) fn remove(&mut self, slot: usize) -> Option<Box<T>> {
        self.0.get_mut(slot)?.take()
    }

    pub(crate) fn remove_if(&mut self, slot: usize, is_unused: impl FnOnce(&T) -> bool) {
        if self.get(slot).is_some_and(is_unused) {
            self.remove(slot);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        self.0
            .iter()
            .enumerate()
            .filter_map(|(slot, value)| Some((slot, value.as_deref()?)))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (usize, &mut T)> {
        self.0
            .iter_mut()
            .enumerate()
            .filter_map(|(slot, value)| Some((slot, value.as_deref_mut()?)))
    }

    #[inline]
    fn entry(&mut self, slot: usize) -> &mut Option<Box<T>> {
        if self.0.len() <= slot {
            self.0.resize_with(slot + 1, || None);
        }
        &mut self.0[slot]
    }
}

impl<T: Empty> Index<usize> for PerSlot<T> {
    type Output = T;

    #[inline]
    fn index(&self, slot: usize) -> &T {
        self.get(slot).unwrap_or(T::EMPTY)
    }
}

impl<T: Empty> IndexMut<usize> for PerSlot<T> {
    #[inline]
    fn index_mut(&mut self, slot: usize) -> &mut T {
        self.get_or_default(slot)
    }
}
