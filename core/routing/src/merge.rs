//! Merges the values of several patterns into one ascending sequence.

use core::cmp::Reverse;
use smallvec::SmallVec;

pub(crate) struct Merge<I: Iterator> {
    /// The next value and the later ones of each pattern.
    cursors: SmallVec<[(I::Item, I); 8]>,
}

impl<I: Iterator<Item: Copy + Ord>> Merge<I> {
    pub(crate) fn new() -> Merge<I> {
        Merge {
            cursors: SmallVec::new(),
        }
    }

    /// Adds the values of a pattern, which must be in ascending order.
    pub(crate) fn add(&mut self, mut values: I) {
        if let Some(first) = values.next() {
            self.cursors.push((first, values));
        }
    }

    pub(crate) fn into_sorted(self) -> impl Iterator<Item = I::Item> {
        // The lowest next value is last.
        let mut cursors = self.cursors;
        cursors.sort_unstable_by_key(|(next, _)| Reverse(*next));

        core::iter::from_fn(move || {
            let (value, mut rest) = cursors.pop()?;
            if let Some(next) = rest.next() {
                let at = cursors.partition_point(|(other, _)| *other > next);
                cursors.insert(at, (next, rest));
            }
            Some(value)
        })
    }
}
