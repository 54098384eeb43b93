//! A round-robin queue with two levels: sources take turns, and so do the lanes within each source.

use std::collections::{BTreeMap, VecDeque};

/// The items of one source that share a key, oldest first. A lane is never empty.
struct Lane<L, T> {
    key: L,
    items: VecDeque<T>,
}

/// Holds items of type `T` by source `S` and lane key `L`.
pub(crate) struct FairQueue<S, L, T> {
    /// The sources that have items, in the order of their turns.
    turns: VecDeque<S>,
    /// Each source's lanes, in the order of their turns.
    sources: BTreeMap<S, VecDeque<Lane<L, T>>>,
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
        let Some(lanes) = self.sources.get(&source) else {
            return 0;
        };
        lanes.iter().map(|lane| lane.items.len()).sum()
    }

    pub(crate) fn push(&mut self, source: S, key: L, item: T) {
        let lanes = self.sources.entry(source).or_default();
        if lanes.is_empty() {
            self.turns.push_back(source);
        }

        match lanes.iter_mut().find(|lane| lane.key == key) {
            Some(lane) => lane.items.push_back(item),
            None => lanes.push_back(Lane {
                key,
                items: [item].into(),
            }),
        }
        self.len += 1;
    }

    /// Returns the key of the lane that has the next item.
    pub(crate) fn next_lane(&self) -> Option<&L> {
        let lanes = self.sources.get(self.turns.front()?)?;
        Some(&lanes.front()?.key)
    }

    /// Takes the next item. If that `is_free`, meaning that it costs no work, its source and its
    /// lane keep their turn.
    pub(crate) fn pop(&mut self, is_free: impl FnOnce(&T) -> bool) -> Option<T> {
        let source = *self.turns.front()?;
        let lanes = self.sources.get_mut(&source)?;
        let item = lanes[0].items.pop_front()?;
        let ends_turn = !is_free(&item);

        if lanes[0].items.is_empty() {
            lanes.pop_front();
        } else if ends_turn {
            lanes.rotate_left(1);
        }

        if lanes.is_empty() {
            self.sources.remove(&source);
            self.turns.pop_front();
        } else if ends_turn {
            self.turns.rotate_left(1);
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
        for _ in 0..1000 {
            queue.push('a', 0, "flood");
        }
        queue.push('a', 1, "other lane");
        for item in ["other source", "free", "free"] {
            queue.push('b', 0, item);
        }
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
