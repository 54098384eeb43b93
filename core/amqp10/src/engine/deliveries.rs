//! A map by delivery-id, for the unsettled deliveries of one session and direction.
//!
//! Its memory is proportional to the number of entries, whatever ids the peer chooses and however
//! long one delivery stays unsettled. It does not interpret its values.

use alloc::collections::{BTreeMap, VecDeque};

use super::serial::Serial;

/// Consecutive ids are stored in a ring and indexed by their offset from `base`. Outliers are
/// stored in a tree: irregular ids from the peer, and old deliveries that stay unsettled while
/// thousands of newer ones are settled.
#[derive(Debug)]
pub(crate) struct Deliveries<T> {
    /// The id at the front of the ring.
    base: Serial,
    ring: VecDeque<Option<T>>,
    /// The number of occupied slots in the ring.
    in_ring: usize,
    outliers: BTreeMap<u32, T>,
}

/// The number of empty slots that the ring may always have.
const SLACK: usize = 64;

impl<T> Default for Deliveries<T> {
    fn default() -> Self {
        Self {
            base: Serial(0),
            ring: VecDeque::new(),
            in_ring: 0,
            outliers: BTreeMap::new(),
        }
    }
}

impl<T> Deliveries<T> {
    /// Returns the number of deliveries.
    pub(crate) fn len(&self) -> usize {
        self.in_ring + self.outliers.len()
    }

    fn slot(&self, id: Serial) -> Option<usize> {
        let slot = id.since(self.base) as usize;
        (slot < self.ring.len()).then_some(slot)
    }

    /// Returns the delivery with this id.
    pub(crate) fn get(&self, id: Serial) -> Option<&T> {
        match self.slot(id) {
            Some(slot) if self.ring[slot].is_some() => self.ring[slot].as_ref(),
            _ => self.outliers.get(&id.0),
        }
    }

    /// Returns the delivery with this id for modification.
    pub(crate) fn get_mut(&mut self, id: Serial) -> Option<&mut T> {
        match self.slot(id) {
            Some(slot) if self.ring[slot].is_some() => self.ring[slot].as_mut(),
            _ => self.outliers.get_mut(&id.0),
        }
    }

    /// Adds a delivery; its id must be free.
    #[inline(always)]
    pub(crate) fn insert(&mut self, id: Serial, value: T) {
        debug_assert!(self.get(id).is_none(), "delivery-id {id:?} twice");
        let is_next = id.since(self.base) as usize == self.ring.len();
        if is_next {
            self.ring.push_back(Some(value));
            self.in_ring += 1;
        } else {
            self.insert_out_of_order(id, value);
        }
    }

    /// Adds a delivery whose id does not follow the last slot of the ring.
    #[inline(never)]
    fn insert_out_of_order(&mut self, id: Serial, value: T) {
        if self.in_ring == 0 {
            self.ring.clear();
            self.base = id;
        }

        let end = self
            .base
            .plus(u32::try_from(self.ring.len()).unwrap_or(u32::MAX));
        let gap = id.since(end) as usize;
        if id.before(end) {
            self.outliers.insert(id.0, value);
            return;
        }

        if gap > SLACK {
            // Pre-settled deliveries have used the ids in between, or the peer has skipped them, so
            // the ring restarts here. Each delivery moves to the tree at most once.
            while !self.ring.is_empty() {
                self.pop_front();
            }
            self.base = id;
        } else {
            self.ring.extend(core::iter::repeat_with(|| None).take(gap));
        }

        self.ring.push_back(Some(value));
        self.in_ring += 1;
        self.compact();
    }

    /// Removes a delivery and returns it.
    #[inline(always)]
    pub(crate) fn remove(&mut self, id: Serial) -> Option<T> {
        // Deliveries are usually settled in order, which leaves no empty slots to compact.
        let has_no_gaps = self.in_ring == self.ring.len();
        if id == self.base
            && has_no_gaps
            && let Some(oldest) = self.ring.pop_front()
        {
            self.base = id.plus(1);
            self.in_ring -= 1;
            return oldest;
        }

        self.remove_out_of_order(id)
    }

    #[inline(never)]
    fn remove_out_of_order(&mut self, id: Serial) -> Option<T> {
        let from_ring = self.slot(id).and_then(|slot| self.ring[slot].take());
        match from_ring {
            Some(value) => {
                self.in_ring -= 1;
                self.compact();
                Some(value)
            }
            None => self.outliers.remove(&id.0),
        }
    }

    /// Visits the deliveries in `first..=last`, and removes those for which `keep` returns false.
    /// `last` must not precede `first`. Outliers come first, then the ring, each in id order. The
    /// cost depends on the number of deliveries, not on the width of the range.
    pub(crate) fn visit(
        &mut self,
        first: Serial,
        last: Serial,
        mut keep: impl FnMut(Serial, &mut T) -> bool,
    ) {
        // Outliers go first, because compacting the ring turns visited deliveries into outliers.
        if !self.outliers.is_empty() {
            let mut visit = |ids| {
                self.outliers
                    .extract_if(ids, |id, value| !keep(Serial(*id), value))
                    .for_each(drop)
            };
            if first.0 <= last.0 {
                visit(first.0..=last.0);
            } else {
                // The range wraps around.
                visit(first.0..=u32::MAX);
                visit(0..=last.0);
            }
        }

        // The range as offsets into the ring. It may extend beyond either end.
        let start = i64::from(first.distance(self.base));
        let end = start + i64::from(last.since(first));
        let slots = i64::try_from(self.ring.len()).unwrap_or(i64::MAX);
        let mut removed = false;
        for slot in start.max(0)..(end + 1).min(slots) {
            let slot = usize::try_from(slot).unwrap_or(0);
            let id = self.base.plus(u32::try_from(slot).unwrap_or(0));
            if let Some(value) = self.ring[slot].as_mut()
                && !keep(id, value)
            {
                self.ring[slot] = None;
                self.in_ring -= 1;
                removed = true;
            }
        }

        if removed {
            self.compact();
        }
    }

    /// Removes the deliveries for which `keep` returns false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(Serial, &mut T) -> bool) {
        for slot in 0..self.ring.len() {
            let id = self.base.plus(u32::try_from(slot).unwrap_or(0));
            if let Some(value) = self.ring[slot].as_mut()
                && !keep(id, value)
            {
                self.ring[slot] = None;
                self.in_ring -= 1;
            }
        }

        self.outliers.retain(|id, value| keep(Serial(*id), value));
        self.compact();
    }

    /// Advances the ring by one id. A delivery in that slot becomes an outlier.
    fn pop_front(&mut self) {
        let id = self.base.take();
        if let Some(Some(value)) = self.ring.pop_front() {
            self.in_ring -= 1;
            self.outliers.insert(id.0, value);
        }
    }

    /// Drops empty slots at the front of the ring. Old deliveries that keep many empty slots alive
    /// move to the tree.
    fn compact(&mut self) {
        while let Some(None) = self.ring.front() {
            self.ring.pop_front();
            self.base = self.base.plus(1);
        }
        while self.ring.len() > SLACK + 4 * self.in_ring {
            self.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    /// AMQP 1.0, section 2.7.6.
    #[test]
    fn a_range_of_all_ids_costs_what_is_outstanding() {
        let mut table = Deliveries::default();
        for id in 0..5 {
            table.insert(Serial(u32::MAX - 1).plus(id), id);
        }
        let mut seen = Vec::new();
        table.visit(Serial(0x8000_0001), Serial(0x7fff_ffff), |_, value| {
            seen.push(*value);
            *value != 3
        });
        assert_eq!(seen, [0, 1, 2, 3, 4]);
        assert_eq!(table.len(), 4);
        assert!(table.get(Serial(1)).is_none());
    }

    #[test]
    fn memory_follows_what_is_unsettled_when_one_old_delivery_stays() {
        let mut table = Deliveries::default();
        table.insert(Serial(7), ());
        for n in 8..100_000 {
            table.insert(Serial(n), ());
            if n > 20 {
                table.remove(Serial(n - 10)).unwrap();
            }
        }
        assert!(table.ring.len() < 500, "{}", table.ring.len());
        assert!(table.get(Serial(7)).is_some());
        assert_eq!(table.remove(Serial(7)), Some(()));
    }

    proptest! {
        #[test]
        fn agrees_with_a_plain_set(start in any::<u32>(), steps in prop::collection::vec((0u8..6, 0u32..300, 0u32..300), 1..400)) {
            let mut table = Deliveries::default();
            let mut model = BTreeSet::new();
            let mut next = Serial(start);
            for (what, a, b) in steps {
                match what {
                    0..=2 => {
                        let id = if what == 2 { next.plus(a) } else { next };
                        if model.insert(id.0) {
                            table.insert(id, id.0);
                        }
                        next = id.plus(1);
                    }
                    3 => {
                        let id = next.minus(a);
                        prop_assert_eq!(table.remove(id).is_some(), model.remove(&id.0));
                    }
                    4 => {
                        let first = next.minus(a);
                        let last = first.plus(b);
                        let mut hit = BTreeSet::new();
                        table.visit(first, last, |id, value| {
                            assert_eq!(id.0, *value);
                            assert!(hit.insert(id.0));
                            id.0 % 3 == 0
                        });
                        let want: BTreeSet<u32> = model.iter().copied().filter(|id| Serial(*id).since(first) <= b).collect();
                        prop_assert_eq!(&hit, &want);
                        model.retain(|id| !hit.contains(id) || id % 3 == 0);
                    }
                    _ => {
                        table.retain(|id, _| id.0 % 7 != 0);
                        model.retain(|id| id % 7 != 0);
                    }
                }
                prop_assert_eq!(table.len(), model.len());
                for id in &model {
                    prop_assert_eq!(table.get(Serial(*id)), Some(id));
                }
                prop_assert!(table.ring.len() <= SLACK + 4 * table.in_ring);
            }
        }
    }
}
