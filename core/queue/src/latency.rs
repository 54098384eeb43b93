//! Histograms of the time that entries spend in a queue.

use crate::entry::{Reason, State, Transition};
use crate::footprint::{Empty, Lazy};

/// Bucket `n` ends at 4ⁿ ms, which makes finding it a bit scan. The last bucket has no end.
const BUCKETS: usize = 13;

/// Counts durations from 1 ms to 70 minutes, in steps of a factor of four.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    counts: [u64; BUCKETS],
    sum_ms: u64,
}

impl Histogram {
    #[inline]
    fn record(&mut self, ms: u64) {
        // The bucket is the logarithm to base 4, rounded up.
        let bucket = if ms <= 1 {
            0
        } else {
            (ms - 1).ilog2() as usize / 2 + 1
        };
        self.counts[bucket.min(BUCKETS - 1)] += 1;
        self.sum_ms = self.sum_ms.wrapping_add(ms);
    }

    fn add(&mut self, other: &Histogram) {
        for (sum, count) in self.counts.iter_mut().zip(other.counts) {
            *sum += count;
        }
        self.sum_ms = self.sum_ms.wrapping_add(other.sum_ms);
    }

    /// Returns each bucket's inclusive upper bound in milliseconds, and its own count. The last has
    /// no bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        self.counts
            .iter()
            .enumerate()
            .map(|(n, count)| ((n < BUCKETS - 1).then_some(1 << (2 * n)), *count))
    }

    /// Returns the sum of all durations, in milliseconds.
    pub fn sum_ms(&self) -> u64 {
        self.sum_ms
    }
}

/// The latencies of a queue since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    /// From a message's arrival to each delivery that is not a redelivery.
    pub delivery: Histogram,
    /// From a message's arrival to its acknowledgement.
    pub acknowledgement: Histogram,
}

impl Empty for Latency {
    const EMPTY: &'static Latency = &Latency {
        delivery: Histogram {
            counts: [0; BUCKETS],
            sum_ms: 0,
        },
        acknowledgement: Histogram {
            counts: [0; BUCKETS],
            sum_ms: 0,
        },
    };
}

impl Latency {
    pub(crate) fn counters(&mut self) -> impl Iterator<Item = &mut u64> {
        let Latency {
            delivery,
            acknowledgement,
        } = self;
        [delivery, acknowledgement]
            .into_iter()
            .flat_map(|Histogram { counts, sum_ms }| counts.iter_mut().chain([sum_ms]))
    }

    /// Adds the latencies of another queue.
    pub fn add(&mut self, other: &Latency) {
        self.delivery.add(&other.delivery);
        self.acknowledgement.add(&other.acknowledgement);
    }
}

impl Lazy<Latency> {
    /// Records the entry's age if this transition is its first delivery or its acknowledgement.
    /// `deliveries` counts the entry's earlier deliveries.
    #[inline(always)]
    pub(crate) fn observe(
        &mut self,
        transition: &Transition,
        deliveries: u32,
        arrived_ms: u64,
        now_ms: u64,
    ) {
        if transition.to == State::Acquired && deliveries == 0 && transition.deliveries == 0 {
            self.delivery.record(now_ms.saturating_sub(arrived_ms));
        } else if transition.reason == Some(Reason::Acknowledged) {
            self.acknowledgement
                .record(now_ms.saturating_sub(arrived_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_falls_into_the_first_bucket_that_can_hold_it() {
        for ms in (0..40).flat_map(|bit| [(1 << bit) - 1, 1 << bit, (1 << bit) + 1]) {
            let mut histogram = Histogram::default();
            histogram.record(ms);
            let (_, count) = histogram
                .buckets()
                .find(|(bound, _)| bound.is_none_or(|bound| ms <= bound))
                .unwrap();
            assert_eq!((count, histogram.sum_ms()), (1, ms));
        }
    }
}
