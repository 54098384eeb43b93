//! The monotonic clock that all processes of a run share.

use rustix::time::{ClockId, clock_gettime};

/// Returns the machine's monotonic clock in nanoseconds.
pub fn now_ns() -> u64 {
    let at = clock_gettime(ClockId::Monotonic);
    at.tv_sec as u64 * 1_000_000_000 + at.tv_nsec as u64
}
