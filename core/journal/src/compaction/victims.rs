//! Chooses the segments that are worth compacting.

use crate::block::UNIT;
use crate::record::ENQUEUE_BYTES;
use packhorse_model::{Map, SortedSet, sort_by_key};

/// A pass takes further victims only up to this many bodies.
const PASS_BODIES: u64 = 1 << 17;

/// What is live in a full segment. A shared body counts for each of its entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occupancy {
    pub(crate) id: u32,
    pub(crate) size: u64,
    pub(crate) bodies: u64,
    pub(crate) bytes: u64,
}

impl Occupancy {
    /// The bytes that copies would take.
    pub(crate) fn weight(&self) -> u64 {
        self.bytes + self.bodies * ENQUEUE_BYTES as u64
    }

    /// The bytes that the segment takes beyond twice its live bytes.
    pub(crate) fn waste(&self) -> u64 {
        self.size.saturating_sub(2 * self.weight())
    }

    /// Less than half of it is live. The allowance for header and padding keeps a filled cold
    /// segment from counting as sparse.
    fn is_sparse(&self) -> bool {
        self.bodies > 0 && 2 * self.weight() < self.size.saturating_sub(2 * UNIT).max(UNIT)
    }
}

/// Picks the victims: the segments that a pass of compaction empties.
#[derive(Debug, Default)]
pub(crate) struct Selector {
    /// Compaction begins when more than this is wasted.
    allowance: u64,
    /// The weights of the sparse segments at the last selection.
    previous: Map<u32, u64>,
    /// A sparse segment was new or shrinking at the last selection, so the next may choose
    /// differently.
    pub(crate) is_unsettled: bool,
}

impl Selector {
    pub(crate) fn new(allowance: u64) -> Selector {
        Selector {
            allowance,
            ..Selector::default()
        }
    }

    /// Returns the segments that the next pass should empty, preferring the emptiest. `segments`
    /// must be in order of id.
    ///
    /// A segment wastes what it takes beyond twice its live bytes. Nothing is selected until the
    /// total waste exceeds the allowance.
    pub(crate) fn select(
        &mut self,
        segments: impl Iterator<Item = Occupancy>,
        segment_bytes: u64,
    ) -> SortedSet<u32> {
        let mut sparse: Vec<Occupancy> = segments.filter(Occupancy::is_sparse).collect();
        let weights = sparse
            .iter()
            .map(|segment| (segment.id, segment.weight()))
            .collect();
        let previous = std::mem::replace(&mut self.previous, weights);

        // Skip segments that are new or have shrunk by more than an eighth: consumers may empty
        // them without any copying.
        sparse.retain(|segment| {
            previous
                .get(&segment.id)
                .is_some_and(|before| segment.weight() >= before - before / 8)
        });
        self.is_unsettled = sparse.len() < self.previous.len();

        let wasted: u64 = sparse.iter().map(Occupancy::waste).sum();
        if wasted <= self.allowance {
            return SortedSet::new();
        }

        // Equally sparse segments keep their order, which is by id.
        sort_by_key(&mut sparse, |segment| {
            segment.weight() * 1024 / segment.size
        });
        let mut victims = SortedSet::new();
        let mut weight = 0;
        let mut bodies = 0;
        for segment in sparse {
            weight += segment.weight();
            bodies += segment.bodies;
            if !victims.is_empty() && (weight > segment_bytes || bodies > PASS_BODIES) {
                break;
            }
            victims.insert(segment.id);
        }
        victims
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn select(selector: &mut Selector, live_mib: &[u64]) -> Vec<u32> {
        let segments = (1..).zip(live_mib).map(|(id, mib)| Occupancy {
            id,
            size: 64 * MIB,
            bodies: *mib,
            bytes: mib * MIB,
        });
        selector.select(segments, 64 * MIB).into_iter().collect()
    }

    fn select_twice(live_mib: &[u64]) -> Vec<u32> {
        let mut selector = Selector::new(64 * MIB);
        assert_eq!(
            select(&mut selector, live_mib),
            [],
            "a segment is not chosen when it is first seen"
        );
        select(&mut selector, live_mib)
    }

    #[test]
    fn half_live_segments_and_a_single_sparse_one_are_left_alone() {
        assert_eq!(select_twice(&[1, 0, 32, 40, 63]), []);
        assert_eq!(select_twice(&[1, 0, 32, 2, 63]), [1, 4]);
    }

    #[test]
    fn a_pass_takes_the_emptiest_up_to_one_segment_of_copies() {
        assert_eq!(select_twice(&[30, 20, 25, 10, 5]), [2, 3, 4, 5]);
    }

    #[test]
    fn segments_that_are_being_consumed_wait() {
        let mut selector = Selector::new(64 * MIB);
        select(&mut selector, &[20, 20, 20, 20]);
        assert_eq!(select(&mut selector, &[10, 10, 10, 10]), []);
        assert!(selector.is_unsettled);
        assert_eq!(select(&mut selector, &[10, 10, 10, 5]), [1, 2, 3]);
    }
}
