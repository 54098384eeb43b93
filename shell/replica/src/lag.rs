//! Finds the members that make progress, but are far behind. If another member failed, confirms would
//! wait until they had caught up.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The least time between two samples.
const RESOLUTION: Duration = Duration::from_millis(100);

struct Sample {
    at: Instant,
    newest: Option<u64>,
}

/// The recent positions of the most advanced member, oldest first.
#[derive(Default)]
pub(crate) struct Progress {
    samples: VecDeque<Sample>,
}

impl Progress {
    /// Records the newest entry. Returns the one that was the newest `limit` ago.
    pub(crate) fn update(
        &mut self,
        newest: Option<u64>,
        now: Instant,
        limit: Duration,
    ) -> Option<u64> {
        let latest = self.samples.back();
        if latest.is_none_or(|sample| now >= sample.at + RESOLUTION) {
            self.samples.push_back(Sample { at: now, newest });
        }

        let is_old = |sample: &&Sample| now >= sample.at + limit;
        while self.samples.get(1).filter(is_old).is_some() {
            self.samples.pop_front();
        }
        self.samples.front().filter(is_old)?.newest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expected_entry_follows_the_newest_by_the_limit() {
        let start = Instant::now();
        let mut progress = Progress::default();
        let mut expected_at = |seconds, newest| {
            let now = start + Duration::from_secs(seconds);
            progress.update(Some(newest), now, Duration::from_secs(10))
        };

        assert_eq!(expected_at(0, 1), None);
        assert_eq!(expected_at(5, 50), None);
        assert_eq!(expected_at(10, 100), Some(1));
        assert_eq!(expected_at(16, 160), Some(50));
    }
}
