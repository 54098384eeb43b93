//! An ordered set whose clones share their memory.
//!
//! It is a B-tree that copies on write: a change copies only the shared nodes between the root and
//! one leaf. A node is removed once it is empty, and is never merged with another.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;

/// Maximum items of a node.
const MAX_ITEMS: usize = 32;

/// An ordered set that is cloned in constant time. Its items should be cheap to clone too.
#[derive(Clone, Debug)]
pub struct SharedSet<T> {
    root: Node<T>,
}

#[derive(Clone, Debug)]
struct Node<T> {
    /// A leaf has the set's items. Any other node has the last item of each child.
    items: Vec<T>,
    /// Empty in a leaf.
    children: Vec<Arc<Node<T>>>,
}

impl<T> Default for SharedSet<T> {
    fn default() -> SharedSet<T> {
        let root = Node {
            items: Vec::new(),
            children: Vec::new(),
        };
        SharedSet { root }
    }
}

impl<T: Clone + Ord> SharedSet<T> {
    /// Adds an item, unless the set has an equal one.
    pub fn insert(&mut self, item: T) {
        self.root.insert(item);

        if let Some(upper) = self.root.split_if_overfull() {
            let lower = core::mem::take(self).root;
            self.root.insert_child(0, lower);
            self.root.insert_child(1, upper);
        }
    }

    /// Removes the item for which `compare` returns `Equal`, as in a binary search.
    pub fn remove_by(&mut self, compare: impl Fn(&T) -> Ordering) -> Option<T> {
        let removed = self.root.remove_by(&compare);

        while self.root.children.len() == 1 {
            self.root = Arc::unwrap_or_clone(self.root.children.remove(0));
        }
        removed
    }

    /// Returns the item for which `compare` returns `Equal`, as in a binary search.
    #[inline]
    pub fn find_by(&self, compare: impl Fn(&T) -> Ordering) -> Option<&T> {
        let mut node = &self.root;
        loop {
            match node.items.binary_search_by(&compare) {
                Ok(index) => return Some(&node.items[index]),
                Err(index) => node = node.children.get(index)?,
            }
        }
    }

    /// Returns the items in ascending order, without the leading ones that satisfy `is_before`.
    #[inline]
    pub fn iter_from<F: Fn(&T) -> bool>(&self, is_before: F) -> SharedIter<'_, T> {
        SharedIter {
            set: self,
            in_leaf: self.rest_of_leaf(is_before),
        }
    }

    /// Returns the first item that does not satisfy `is_before`, and the later ones of its leaf.
    #[inline]
    fn rest_of_leaf(&self, is_before: impl Fn(&T) -> bool) -> &[T] {
        let mut node = &self.root;
        loop {
            let index = node.items.partition_point(&is_before);
            match node.children.get(index) {
                Some(child) => node = child,
                None => return &node.items[index..],
            }
        }
    }
}

/// Iterates over a [`SharedSet`] without allocating.
#[derive(Debug)]
pub struct SharedIter<'a, T> {
    set: &'a SharedSet<T>,
    in_leaf: &'a [T],
}

impl<'a, T: Clone + Ord> Iterator for SharedIter<'a, T> {
    type Item = &'a T;

    #[inline]
    fn next(&mut self) -> Option<&'a T> {
        let item = self.in_leaf.split_off_first()?;

        let has_several_leaves = !self.set.root.children.is_empty();
        if self.in_leaf.is_empty() && has_several_leaves {
            self.in_leaf = self.set.rest_of_leaf(|other| other <= item);
        }
        Some(item)
    }
}

impl<T: Clone + Ord> Node<T> {
    fn insert(&mut self, item: T) {
        let Err(index) = self.items.binary_search(&item) else {
            return;
        };
        if self.children.is_empty() {
            self.items.insert(index, item);
            return;
        }

        // The last child takes an item that is greater than all others.
        let index = index.min(self.children.len() - 1);
        let child = Arc::make_mut(&mut self.children[index]);
        child.insert(item);

        if let Some(upper) = child.split_if_overfull() {
            self.insert_child(index + 1, upper);
        }
        self.refresh_child(index);
    }

    fn remove_by(&mut self, compare: &impl Fn(&T) -> Ordering) -> Option<T> {
        let found = self.items.binary_search_by(compare);
        if self.children.is_empty() {
            return Some(self.items.remove(found.ok()?));
        }

        let (Ok(index) | Err(index)) = found;
        let child = Arc::make_mut(self.children.get_mut(index)?);
        let removed = child.remove_by(compare);
        self.refresh_child(index);
        removed
    }

    /// Moves the upper half of a node that has too many items to a new node.
    fn split_if_overfull(&mut self) -> Option<Node<T>> {
        if self.items.len() <= MAX_ITEMS {
            return None;
        }

        let half = MAX_ITEMS / 2;
        let upper = Node {
            items: self.items.split_off(half),
            children: self.children.split_off(half.min(self.children.len())),
        };
        self.items.shrink_to_fit();
        Some(upper)
    }

    fn insert_child(&mut self, index: usize, child: Node<T>) {
        let last = child.items.last().expect("a new child has items");
        self.items.insert(index, last.clone());
        self.children.insert(index, Arc::new(child));
    }

    /// Notes the last item of a changed child, or removes the child if it has none.
    fn refresh_child(&mut self, index: usize) {
        if let Some(last) = self.children[index].items.last() {
            self.items[index] = last.clone();
        } else {
            self.items.remove(index);
            self.children.remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn each_clone_keeps_the_items_that_it_had() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut set = SharedSet::<u32>::default();
        let mut model = BTreeSet::new();
        let mut versions = Vec::new();

        // The set grows to three levels, and then shrinks to nothing.
        for step in 0..50_000 {
            let item = random.u32(..3_000);
            assert_eq!(set.find_by(|other| other.cmp(&item)), model.get(&item));

            if step < 10_000 && step % 3 > 0 {
                set.insert(item);
                model.insert(item);
            } else {
                assert_eq!(set.remove_by(|other| other.cmp(&item)), model.take(&item));
            }
            if step % 500 == 0 {
                versions.push((set.clone(), model.clone()));
            }
        }

        assert!(set.root.children.is_empty());
        for (set, model) in versions {
            for start in [0, random.u32(..3_000), 3_000] {
                assert!(set.iter_from(|item| *item < start).eq(model.range(start..)));
            }
        }
    }
}
