//! Counts bodies by segment.

use std::collections::VecDeque;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Count {
    bodies: u64,
    bytes: u64,
}

/// A count for each segment from `first` on. Segment ids are dense and only increase, so the counts
/// are a deque.
#[derive(Clone, Debug, Default)]
pub(crate) struct SegmentCounts {
    first: u32,
    counts: VecDeque<Count>,
    is_disabled: bool,
}

impl SegmentCounts {
    /// Returns counts that ignore all changes.
    pub(crate) fn disabled() -> SegmentCounts {
        SegmentCounts {
            is_disabled: true,
            ..SegmentCounts::default()
        }
    }

    pub(crate) fn add(&mut self, segment: u32, bodies: u64) {
        self.add_sized(segment, bodies, 0);
    }

    /// Adds to a segment's counts, and first extends the deque at either end to reach that segment.
    #[inline]
    pub(crate) fn add_sized(&mut self, segment: u32, bodies: u64, bytes: u64) {
        if bodies == 0 || self.is_disabled {
            return;
        }

        if self.counts.is_empty() {
            self.first = segment;
        }
        while segment < self.first {
            self.counts.push_front(Count::default());
            self.first -= 1;
        }
        let at = (segment - self.first) as usize;
        if at >= self.counts.len() {
            self.counts.resize(at + 1, Count::default());
        }

        let count = &mut self.counts[at];
        count.bodies += bodies;
        count.bytes += bytes;
    }

    /// Subtracts what was added before.
    pub(crate) fn take(&mut self, segment: u32, bodies: u64, bytes: u64) {
        if self.is_disabled {
            return;
        }

        let count = segment
            .checked_sub(self.first)
            .and_then(|at| self.counts.get_mut(at as usize));
        let count = count.unwrap_or_else(|| panic!("segment {segment} was never counted"));
        count.bodies -= bodies;
        count.bytes -= bytes;

        while self.counts.front() == Some(&Count::default()) {
            self.counts.pop_front();
            self.first += 1;
        }
    }

    pub(crate) fn get(&self, segment: u32) -> u64 {
        self.sized(segment).0
    }

    /// Returns the number of bodies in a segment, and their bytes.
    pub(crate) fn sized(&self, segment: u32) -> (u64, u64) {
        segment
            .checked_sub(self.first)
            .and_then(|at| self.counts.get(at as usize))
            .map_or((0, 0), |count| (count.bodies, count.bytes))
    }

    /// Segments whose count is not 0.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, u64)> + '_ {
        self.counts
            .iter()
            .enumerate()
            .filter(|(_, count)| count.bodies > 0)
            .map(|(at, count)| (self.first + at as u32, count.bodies))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_come_and_go_in_any_order() {
        let mut segment_counts = SegmentCounts::default();
        for segment in [7, 9, 3, 9] {
            segment_counts.add(segment, 2);
        }
        segment_counts.add(5, 0);
        assert_eq!(
            segment_counts.iter().collect::<Vec<_>>(),
            [(3, 2), (7, 2), (9, 4)]
        );
        segment_counts.take(3, 2, 0);
        segment_counts.take(9, 1, 0);
        assert_eq!(
            (
                segment_counts.get(3),
                segment_counts.get(7),
                segment_counts.get(8),
                segment_counts.get(9),
                segment_counts.get(100)
            ),
            (0, 2, 0, 3, 0)
        );
        assert_eq!(segment_counts.first, 7, "leading empty counts are dropped");
        segment_counts.take(7, 2, 0);
        segment_counts.take(9, 3, 0);
        assert_eq!(segment_counts.iter().count(), 0);
        segment_counts.add(2, 1);
        assert_eq!(segment_counts.iter().collect::<Vec<_>>(), [(2, 1)]);
    }
}
