//! Decides when each checked login is answered.
//!
//! Failures are answered late and one at a time. A success waits only for the delay of the latest
//! failure with the same key: otherwise a guesser could take a short silence for a failure, and
//! hang up.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// The time between the answers to two failures.
const INTERVAL: Duration = Duration::from_millis(20);
/// Pacing holds no answer longer than this, so that the answer comes before the default SASL
/// timeout.
const MAX_PACING: Duration = Duration::from_secs(8);
/// Maximum held answers, and maximum remembered failures. Beyond that, the earliest are answered or
/// forgotten at once.
const CAPACITY: usize = 1 << 16;

/// The result of a check, which the throttle holds until it is due.
pub(crate) struct Answer<K, T> {
    pub(crate) key: K,
    pub(crate) is_right: bool,
    pub(crate) item: T,
}

/// Holds answers of type `T`. A failure delays the successes that have the same key `K`.
pub(crate) struct Throttle<K, T> {
    /// The least time from the arrival of a failed attempt to its answer.
    delay: Duration,
    /// Answers by their due time, and by a sequence number that keeps equal times apart.
    held: BTreeMap<(Instant, u64), Answer<K, T>>,
    sequence: u64,
    /// The earliest time at which pacing lets another failure be answered.
    next_failure: Instant,
    /// When the delay of each key's latest failure ends.
    delayed_until: BTreeMap<K, Instant>,
    /// The updates of `delayed_until`, oldest first.
    expiries: VecDeque<(K, Instant)>,
}

impl<K: Copy + Ord, T> Throttle<K, T> {
    pub(crate) fn new(delay: Duration, now: Instant) -> Self {
        Throttle {
            delay,
            held: BTreeMap::new(),
            sequence: 0,
            next_failure: now,
            delayed_until: BTreeMap::new(),
            expiries: VecDeque::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.held.len()
    }

    /// Returns when the next answer is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.held.first_key_value().map(|((due, _), _)| *due)
    }

    /// Delays the successes of `key`.
    pub(crate) fn note_failure(&mut self, key: K, arrived: Instant) {
        let until = arrived + self.delay;
        let previous = self.delayed_until.get(&key);
        if previous.is_none_or(|previous| *previous < until) {
            self.delayed_until.insert(key, until);
            self.expiries.push_back((key, until));
        }
    }

    /// Holds the answer to an attempt that came in at `arrived`.
    pub(crate) fn push(&mut self, key: K, arrived: Instant, is_right: bool, item: T) {
        let due = if is_right {
            self.success_due(key, arrived)
        } else {
            self.schedule_failure(key, arrived)
        };

        self.sequence += 1;
        self.held.insert(
            (due, self.sequence),
            Answer {
                key,
                is_right,
                item,
            },
        );
    }

    /// A success waits for the latest failure with its key, but never longer than the delay.
    fn success_due(&self, key: K, arrived: Instant) -> Instant {
        match self.delayed_until.get(&key) {
            Some(&until) => until.min(arrived + self.delay),
            None => arrived,
        }
    }

    /// Records a failure and returns when to answer it: after the delay, and one interval after the
    /// previous failure.
    fn schedule_failure(&mut self, key: K, arrived: Instant) -> Instant {
        self.note_failure(key, arrived);

        let paced = self.next_failure.min(arrived + MAX_PACING);
        let due = paced.max(arrived + self.delay);
        self.next_failure = self.next_failure.max(due + INTERVAL);
        due
    }

    /// Takes an answer that is due.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<Answer<K, T>> {
        self.forget_old_failures(now);

        let is_due = self.deadline()? <= now || self.len() > CAPACITY;
        if !is_due {
            return None;
        }
        self.held.pop_first().map(|(_, answer)| answer)
    }

    fn forget_old_failures(&mut self, now: Instant) {
        while let Some(&(key, until)) = self.expiries.front()
            && (until <= now || self.expiries.len() > CAPACITY)
        {
            self.expiries.pop_front();

            // A later failure with the same key may have extended the delay.
            if self.delayed_until.get(&key) == Some(&until) {
                self.delayed_until.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_bounded_in_size_and_time_and_leaves_nothing() {
        let now = Instant::now();
        let mut throttle = Throttle::new(INTERVAL, now);
        for key in 0..CAPACITY + 5 {
            throttle.push(key, now, false, ());
        }

        for (at, answered, left) in [(now, 5, CAPACITY), (now + MAX_PACING, CAPACITY, 0)] {
            assert_eq!(std::iter::from_fn(|| throttle.pop(at)).count(), answered);
            assert_eq!(
                [
                    throttle.len(),
                    throttle.delayed_until.len(),
                    throttle.expiries.len()
                ],
                [left; 3]
            );
        }
    }
}
