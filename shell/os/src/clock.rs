//! A monotonic clock that also counts the time in which the machine was suspended.

use crate::time_since_boot;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Both clocks at one moment.
struct Reading {
    awake: Instant,
    since_boot: Duration,
}

impl Reading {
    /// Returns the instant of this reading, plus the time that the machine has slept since `first`.
    fn with_sleep_since(&self, first: &Reading) -> Instant {
        let elapsed = self.since_boot.saturating_sub(first.since_boot);
        self.awake.max(first.awake + elapsed)
    }
}

/// Like [`Instant::now`], but a suspension of the machine counts like a pause of the process. A
/// lease on this clock therefore ends on time.
pub fn continuous_now() -> Instant {
    // The two readings take the clocks in opposite order, so that no delay looks like sleep.
    static FIRST: LazyLock<Reading> = LazyLock::new(|| Reading {
        awake: Instant::now(),
        since_boot: time_since_boot(),
    });
    let first = &*FIRST;
    let now = Reading {
        since_boot: time_since_boot(),
        awake: Instant::now(),
    };
    now.with_sleep_since(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleep_is_added_and_the_clock_is_never_behind_the_ordinary_one() {
        let start = Instant::now();
        let reading = |awake_s, since_boot_s| Reading {
            awake: start + Duration::from_secs(awake_s),
            since_boot: Duration::from_secs(since_boot_s),
        };

        for (since_boot_s, expected_s) in [(104, 5), (105, 5), (165, 65)] {
            let now = reading(5, since_boot_s).with_sleep_since(&reading(0, 100));
            assert_eq!(now - start, Duration::from_secs(expected_s));
        }
    }
}
