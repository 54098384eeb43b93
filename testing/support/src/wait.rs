//! Waits in real time for other processes, which can only be polled.

use std::time::{Duration, Instant};

/// Sleeps in real time.
pub fn pause(time: Duration) {
    #[expect(clippy::disallowed_methods, reason = "another process gives no notice")]
    std::thread::sleep(time);
}

/// Polls until `condition` holds. Panics with `what` after a timeout that suits a busy machine.
#[track_caller]
pub fn until(what: &str, condition: impl FnMut() -> bool) {
    let wait = Wait::up_to(Duration::from_secs(240)).backing_off_ms(20, 50);
    assert!(wait.until(condition), "timed out waiting for: {what}");
}

/// How long and how often to poll.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Wait {
    timeout: Duration,
    min_interval: Duration,
    max_interval: Duration,
}

impl Wait {
    /// Polls every 10 ms until `timeout` has passed.
    pub fn up_to(timeout: Duration) -> Wait {
        let interval = Duration::from_millis(10);
        Wait {
            timeout,
            min_interval: interval,
            max_interval: interval,
        }
    }

    /// Sets a fixed interval.
    pub fn every_ms(self, interval: u64) -> Wait {
        self.backing_off_ms(interval, interval)
    }

    /// Makes the interval a tenth of the time waited so far, within these bounds.
    pub fn backing_off_ms(self, min: u64, max: u64) -> Wait {
        Wait {
            min_interval: Duration::from_millis(min),
            max_interval: Duration::from_millis(max),
            ..self
        }
    }

    /// Returns whether `condition` held before the timeout.
    #[must_use]
    pub fn until(self, mut condition: impl FnMut() -> bool) -> bool {
        self.until_some(|| condition().then_some(())).is_some()
    }

    /// Returns the first value of `probe`, or `None` after the timeout.
    #[must_use]
    pub fn until_some<T>(self, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
        let started = Instant::now();
        loop {
            if let Some(value) = probe() {
                return Some(value);
            }

            let elapsed = started.elapsed();
            if elapsed >= self.timeout {
                return None;
            }
            pause((elapsed / 10).clamp(self.min_interval, self.max_interval));
        }
    }

    /// Like [`Wait::until`], but stops at the first error of `condition`.
    pub fn try_until<E>(self, mut condition: impl FnMut() -> Result<bool, E>) -> Result<bool, E> {
        let outcome = self.until_some(|| match condition() {
            Ok(false) => None,
            outcome => Some(outcome),
        });
        outcome.unwrap_or(Ok(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_is_checked_before_the_timeout() {
        let wait = Wait::up_to(Duration::ZERO);
        assert!(wait.until(|| true));
        assert!(!wait.until(|| false));
    }

    #[test]
    fn an_error_ends_the_wait() {
        let mut results = [Ok(false), Err("failed"), Ok(true)].into_iter();
        let outcome = Wait::up_to(Duration::MAX).try_until(|| results.next().unwrap());
        assert_eq!(outcome, Err("failed"));
    }
}
