//! Notices pauses of the process. A lease that has run out during one is usually renewed at once, so
//! the shards wait for that instead of closing their clients.

use packhorse_os::continuous_now;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// A longer time between two checks means that the process did not run.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// How long a renewal may take after a pause. It allows for a reconnect and two slow commits.
const RECOVERY: Duration = Duration::from_secs(4);

pub(super) struct Pauses(Mutex<Times>);

struct Times {
    checked: Instant,
    recovery_ends: Instant,
}

impl Pauses {
    pub(super) fn new() -> Pauses {
        let now = continuous_now();
        Pauses(Mutex::new(Times {
            checked: now,
            recovery_ends: now,
        }))
    }

    /// Returns whether a pause has just ended. Some thread must call this several times a second.
    pub(super) fn check(&self) -> bool {
        let mut times = self.0.lock().expect("a panic ends the process");
        let now = continuous_now();
        if now - times.checked >= MIN_PAUSE {
            times.recovery_ends = now + RECOVERY;
        }

        times.checked = now;
        now < times.recovery_ends
    }
}
