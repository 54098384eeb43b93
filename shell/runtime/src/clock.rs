//! Reads the monotonic clock and the wall clock, which the core gets as [`Now`].

use packhorse_model::Now;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Returns the current time. `origin` is monotonic time 0, which the store must share with the
/// shards. That time goes on while the machine is suspended, so that leases run out.
pub(crate) fn now(origin: Instant) -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH);
    let elapsed = packhorse_os::continuous_now() - origin;
    Now {
        mono_us: u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX),
        // A wall clock before 1970 is set wrongly; it is for display only.
        wall_ms: wall.map_or(0, |since_epoch| {
            i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
        }),
    }
}
