//! The memory of a queue. Most queues are empty and use few features, so their parts are allocated on first use.

use crate::operator::Commands;
use crate::queue::Queue;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use core::ops::{Deref, DerefMut};

/// A type whose default value is a constant.
pub trait Empty: Default + 'static {
    /// The default value.
    const EMPTY: &'static Self;
}

impl<T: 'static> Empty for VecDeque<T> {
    const EMPTY: &'static Self = &VecDeque::new();
}

impl<T: 'static> Empty for BTreeSet<T> {
    const EMPTY: &'static Self = &BTreeSet::new();
}

impl<K: 'static, V: 'static> Empty for BTreeMap<K, V> {
    const EMPTY: &'static Self = &BTreeMap::new();
}

/// A value that takes one word until it is first borrowed mutably.
#[derive(Debug, Default)]
pub struct Lazy<T>(Option<Box<T>>);

impl<T: Empty> Lazy<T> {
    /// Returns the value unless it has never been changed.
    #[inline]
    pub fn allocated(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    /// As [`Lazy::allocated`], for reading.
    #[inline]
    pub(crate) fn if_allocated(&self) -> Option<&T> {
        self.0.as_deref()
    }

    /// Returns to the default value if `is_unused`.
    pub fn release_if(&mut self, is_unused: impl FnOnce(&T) -> bool) {
        self.0.take_if(|value| is_unused(value));
    }

    #[cold]
    #[inline(never)]
    fn allocate() -> Box<T> {
        Box::default()
    }
}

impl<T: Empty> Deref for Lazy<T> {
    type Target = T;

    #[inline(always)]
    fn deref(&self) -> &T {
        match &self.0 {
            Some(value) => value,
            None => T::EMPTY,
        }
    }
}

impl<T: Empty> DerefMut for Lazy<T> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_with(Self::allocate)
    }
}

const _: () = assert!(size_of::<Queue>() <= 312, "an empty queue must stay small");

impl Queue {
    /// Frees memory that is kept for reuse. Call it when the queue has been idle for a while.
    pub fn shrink_to_fit(&mut self) {
        let is_empty = self.entries.release_memory();
        self.browsers.release_if(|browsers| browsers.len() == 0);
        self.transactions.release_if(|transactions| transactions.is_empty());
        self.lanes.release_if(|lanes| lanes.is_empty());
        if is_empty && self.entries.consumers().len() == 0 {
            self.marks.release_memory();
        }
        if self.relocations.allocated().is_some_and(|relocations| relocations.prepare_release(is_empty)) {
            self.relocations = Lazy::default();
        }
        self.suspects.release_if(|_| is_empty);
        self.commands.release_if(Commands::is_empty);
    }
}
