//! A queue in which sources take turns, and within each source its lanes.

use std::collections::{BTreeMap, VecDeque};

/// One source's nonempty lanes, in the order of their turns.
type Lanes<L, T> = VecDeque<(L, VecDeque<T>)>;

pub(crate) struct FairQueue<S, L, T> {
    turns: VecDeque<S>,
    sources: BTreeMap<S, Lanes<L, T>>,
    len: usize,
}

impl<S: Copy + Ord, L: Eq, T> FairQueue<S, L, T> {
    pub(crate) fn new() -> Self {
        FairQueue {
            turns: VecDeque::new(),
            sources: BTreeMap::new(),
            len: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn len_of(&self, source: S) -> usize {
        self.sources
            .get(&source)
            .into_iter()
            .flatten()
            .map(|(_, items)| items.len())
            .sum()
    }

    pub(crate) fn push(&mut self, source: S, lane: L, item: T) {
        let lanes = self.sources.entry(source).or_default();
        if lanes.is_empty() {
            self.turns.push_back(source);
        }
        match lanes.iter_mut().find(|(other, _)| *other == lane) {
            Some((_, items)) => items.push_back(item),
            None => lanes.push_back((lane, [item].into())),
        }
        self.len += 1;
    }

    /// Takes the next item. Its lane keeps the turn if the item `is_free`.
    pub(crate) fn pop(&mut self, is_free: impl FnOnce(&T) -> bool) -> Option<T> {
        let source = *self.turns.front()?;
        let lanes = self.sources.get_mut(&source)?;
        let item = lanes[0].1.pop_front()?;
        let steps = usize::from(!is_free(&item));
        if lanes[0].1.is_empty() {
            lanes.pop_front();
        } else {
            lanes.rotate_left(steps);
        }
        if lanes.is_empty() {
            self.sources.remove(&source);
            self.turns.pop_front();
        } else {
            self.turns.rotate_left(steps);
        }
        self.len -= 1;
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_delays_other_sources_and_lanes_by_one_item() {
        let mut queue = FairQueue::new();
        (0..1000).for_each(|_| queue.push('a', 0, "flood"));
        queue.push('a', 1, "other lane");
        ["other source", "free", "free"]
            .into_iter()
            .for_each(|item| queue.push('b', 0, item));
        assert_eq!((queue.len(), queue.len_of('b')), (1004, 3));
        let order: Vec<_> = std::iter::from_fn(|| queue.pop(|item| *item == "free")).collect();
        assert_eq!(
            order[..6],
            [
                "flood",
                "other source",
                "other lane",
                "free",
                "free",
                "flood"
            ]
        );
        assert_eq!(
            (order.len(), queue.len(), queue.sources.len()),
            (1004, 0, 0)
        );
    }
}
