//! The monotonic clock that all processes of one machine share, and the phases of a run.

use rustix::time::{ClockId, clock_gettime};

/// Nanoseconds of the machine's monotonic clock.
pub(super) fn now_ns() -> u64 {
    let at = clock_gettime(ClockId::Monotonic);
    at.tv_sec as u64 * 1_000_000_000 + at.tv_nsec as u64
}

/// Seconds as nanoseconds.
pub(super) fn ns(seconds: f64) -> u64 {
    (seconds * 1e9) as u64
}

/// The phases of a run, on the monotonic clock. With `--count`, `to_ns` and `stop_ns` are
/// `u64::MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    /// Sending begins.
    pub(super) start_ns: u64,
    /// The warm-up ends, and the measurement begins.
    pub(super) from_ns: u64,
    /// The measurement ends.
    pub(super) to_ns: u64,
    /// Sending ends.
    pub(super) stop_ns: u64,
}

impl Span {
    /// Returns the length of the measurement in seconds, unless the run ends by count.
    pub(super) fn measured_seconds(&self) -> Option<f64> {
        if self.to_ns == u64::MAX {
            return None;
        }
        Some((self.to_ns - self.from_ns) as f64 / 1e9)
    }

    /// Returns whether an event at this time belongs to the measurement.
    pub(super) fn is_measured(&self, at_ns: u64) -> bool {
        at_ns >= self.from_ns && at_ns < self.to_ns
    }
}
