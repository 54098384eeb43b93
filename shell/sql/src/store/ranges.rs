//! A set of numbers, stored as a JSON list of closed ranges.

use serde::{Deserialize, Serialize};

/// Ascending ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Ranges(Vec<(u64, u64)>);

impl Ranges {
    pub(super) fn as_slice(&self) -> &[(u64, u64)] {
        &self.0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn overlaps(&self, first: u64, last: u64) -> bool {
        let index = self.0.partition_point(|&(_, high)| high < first);
        self.0.get(index).is_some_and(|&(low, _)| low <= last)
    }

    pub(super) fn insert(&mut self, first: u64, last: u64) {
        // The ranges at `start..end` overlap or touch the new one, and are merged with it.
        let start = self
            .0
            .partition_point(|&(_, high)| high.saturating_add(1) < first);
        let end = self
            .0
            .partition_point(|&(low, _)| low <= last.saturating_add(1));

        let mut merged_first = first;
        let mut merged_last = last;
        for &(low, high) in &self.0[start..end] {
            merged_first = merged_first.min(low);
            merged_last = merged_last.max(high);
        }
        self.0.splice(start..end, [(merged_first, merged_last)]);
    }

    pub(super) fn remove_below(&mut self, floor: u64) {
        let below = self.0.partition_point(|&(_, high)| high < floor);
        self.0.drain(..below);

        if let Some((first, _)) = self.0.first_mut() {
            *first = floor.max(*first);
        }
    }

    /// Drops the lowest ranges until at most `gaps` gaps remain. Returns the number after the last
    /// one dropped, or 0.
    pub(super) fn limit_gaps(&mut self, gaps: u32) -> u64 {
        let excess = self.0.len().saturating_sub(gaps as usize + 1);
        self.0
            .drain(..excess)
            .next_back()
            .map_or(0, |(_, last)| last + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_merge_and_shrink_from_below() {
        let mut ranges = Ranges::default();
        for (first, last) in [
            (7, 8),
            (1, 2),
            (u64::MAX, u64::MAX),
            (12, 20),
            (3, 6),
            (14, 15),
        ] {
            ranges.insert(first, last);
        }
        assert_eq!(ranges.as_slice(), [(1, 8), (12, 20), (u64::MAX, u64::MAX)]);
        assert_eq!(
            [0, 1, 8, 9, u64::MAX].map(|number| ranges.overlaps(number, number)),
            [false, true, true, false, true]
        );
        assert_eq!((ranges.limit_gaps(2), ranges.limit_gaps(1)), (0, 9));
        ranges.remove_below(15);
        assert_eq!(ranges.as_slice(), [(15, 20), (u64::MAX, u64::MAX)]);
    }
}
