//! Decides when each checked login is answered.
//!
//! Failures are answered late and one at a time. A success waits only for the delay of the latest failure with the
//! same key: otherwise a guesser could take a short silence for a failure, and hang up.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// The time between the answers to two failures.
const INTERVAL: Duration = Duration::from_millis(20);
/// Pacing holds no answer longer than this, so that it precedes the default SASL timeout.
const MAX_PACING: Duration = Duration::from_secs(8);
/// Maximum held answers, and maximum remembered failures. The earliest give way.
const CAPACITY: usize = 1 << 16;

pub(crate) struct Throttle<K, T> {
    delay: Duration,
    /// Answers by their time and sequence number.
    held: BTreeMap<(Instant, u64), (K, bool, T)>,
    sequence: u64,
    next_failure: Instant,
    /// When the delay of each key's latest failure ends.
    delayed_until: BTreeMap<K, Instant>,
    /// The updates of `delayed_until`, oldest first.
    expiries: VecDeque<(K, Instant)>,
}

impl<K: Copy + Ord, T> Throttle<K, T> {
    pub(crate) fn new(delay: Duration, now: Instant) -> Self {
        let (held, delayed_until, expiries) = Default::default();
        Throttle {
            delay,
            held,
            sequence: 0,
            next_failure: now,
            delayed_until,
            expiries,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.held.len()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.held.first_key_value().map(|((due, _), _)| *due)
    }

    /// Delays the successes of `key`.
    pub(crate) fn note_failure(&mut self, key: K, arrived: Instant) {
        let until = arrived + self.delay;
        if self
            .delayed_until
            .get(&key)
            .is_none_or(|earlier| *earlier < until)
        {
            self.delayed_until.insert(key, until);
            self.expiries.push_back((key, until));
        }
    }

    pub(crate) fn push(&mut self, key: K, arrived: Instant, is_right: bool, item: T) {
        let delayed = arrived + self.delay;
        let due = if is_right {
            self.delayed_until
                .get(&key)
                .map_or(arrived, |until| delayed.min(*until))
        } else {
            self.note_failure(key, arrived);
            let due = self.next_failure.min(arrived + MAX_PACING).max(delayed);
            self.next_failure = self.next_failure.max(due + INTERVAL);
            due
        };
        self.sequence += 1;
        self.held
            .insert((due, self.sequence), (key, is_right, item));
    }

    /// Takes an answer that is due.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<(K, bool, T)> {
        while let Some(&(key, until)) = self.expiries.front()
            && (until <= now || self.expiries.len() > CAPACITY)
        {
            self.expiries.pop_front();
            if self.delayed_until.get(&key) == Some(&until) {
                self.delayed_until.remove(&key);
            }
        }
        let is_due = self.deadline()? <= now || self.len() > CAPACITY;
        self.held
            .first_entry()
            .filter(|_| is_due)
            .map(|entry| entry.remove())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_bounded_in_size_and_time_and_leaves_nothing() {
        let now = Instant::now();
        let mut throttle = Throttle::new(INTERVAL, now);
        (0..CAPACITY + 5).for_each(|key| throttle.push(key, now, false, ()));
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
