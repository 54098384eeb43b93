//! The memory of a queue. Most queues are empty and use few features, so their parts are allocated
//! on first use.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::ops::{Deref, DerefMut};
use packhorse_model::{SortedMap, SortedSet};

/// A type whose default value is a constant.
pub trait Empty: Default + 'static {
    /// The default value.
    const EMPTY: &'static Self;
}

impl<T: 'static> Empty for VecDeque<T> {
    const EMPTY: &'static Self = &VecDeque::new();
}

impl<T: 'static> Empty for SortedSet<T> {
    const EMPTY: &'static Self = &SortedSet::new();
}

impl<K: 'static, V: 'static> Empty for SortedMap<K, V> {
    const EMPTY: &'static Self = &SortedMap::new();
}

/// A value that takes one word until it is first borrowed mutably.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lazy<T>(Option<Box<T>>);

impl<T: Empty> Lazy<T> {
    pub(crate) const NEW: Lazy<T> = Lazy(None);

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
