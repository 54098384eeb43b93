//! How many bytes in the newest segments belong to retained messages.

/// The bytes that were retained in each of the last two segments that had any. Nothing is subtracted
/// when a retained message ends, which is rare so soon after its arrival.
#[derive(Debug, Default)]
pub(super) struct RecentlyRetained {
    /// Indexed by the lowest bit of the segment's id.
    counts: [Count; 2],
}

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    segment: u32,
    bytes: u64,
}

impl RecentlyRetained {
    pub(super) fn add(&mut self, segment: u32, bytes: u64) {
        let count = &mut self.counts[segment as usize % 2];
        if segment > count.segment {
            *count = Count { segment, bytes };
        } else if segment == count.segment {
            count.bytes += bytes;
        }
    }

    pub(super) fn bytes_in(&self, segment: u32) -> u64 {
        let count = self.counts[segment as usize % 2];
        if count.segment == segment {
            count.bytes
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_segment_does_not_displace_a_newer_one() {
        let mut retained = RecentlyRetained::default();
        for (segment, bytes) in [(3, 1), (4, 2), (5, 4), (3, 8), (4, 16)] {
            retained.add(segment, bytes);
        }

        let bytes = [3, 4, 5, 6].map(|segment| retained.bytes_in(segment));
        assert_eq!(bytes, [0, 18, 4, 0]);
    }
}
