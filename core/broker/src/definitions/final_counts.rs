//! Remembers how many messages this node's latest evictions have removed, until the deleting node
//! asks. Registry only.

use packhorse_catalog::{Key, stable_hash};
use packhorse_engine::mail::{FinalCount, UsageRules};
use packhorse_lane::wire::Wire;
use std::collections::VecDeque;

/// Nobody asks about some evictions, so the oldest are dropped beyond this number.
pub(super) const MAX_COUNTS: usize = 4_096;

/// Identifies one generation of a queue. The queues of an upgraded cluster share a generation, so
/// that alone is not enough.
pub(super) fn digest(key: &Key, generation: u64) -> u64 {
    stable_hash(&(key.clone(), generation).encode())
}

#[derive(Debug)]
struct Evicted {
    digest: u64,
    count: FinalCount,
}

#[derive(Debug, Default)]
pub(super) struct FinalCounts {
    oldest_first: VecDeque<Evicted>,
}

impl FinalCounts {
    pub(super) fn insert(&mut self, digest: u64, count: FinalCount) {
        if self.oldest_first.len() == MAX_COUNTS {
            self.oldest_first.pop_front();
        }
        self.oldest_first.push_back(Evicted { digest, count });
    }

    /// Removes and returns the count of a queue.
    pub(super) fn take(&mut self, digest: u64, rules: UsageRules) -> Option<u64> {
        let index = self
            .oldest_first
            .iter()
            .rposition(|evicted| evicted.digest == digest)?;
        let count = self.oldest_first.remove(index)?.count;
        Some(if rules == UsageRules::RabbitMq {
            count.ready
        } else {
            count.all
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_engine::mail::Inquiry;

    #[test]
    fn only_the_latest_counts_are_kept() {
        let mut counts = FinalCounts::default();
        for digest in 0..=MAX_COUNTS as u64 {
            counts.insert(digest, FinalCount { all: 5, ready: 3 });
        }

        assert_eq!(counts.take(0, UsageRules::Operator), None);
        assert_eq!(counts.take(1, UsageRules::Operator), Some(5));
        assert_eq!(counts.take(2, UsageRules::RabbitMq), Some(3));
    }

    #[test]
    fn a_recount_keeps_its_encoding() {
        let inquiry = Inquiry::Recount {
            rules: UsageRules::TopicOperator,
            subscriptions: vec![9],
        };
        assert_eq!(inquiry.encode(), b"\x04\x01\0\0\0\x01\0\0\0\0\0\0\0\x09");
    }
}
