//! Limits how often a connection reports the errors that every message can cause.

use super::ErrorKind;

/// Minimum time between two reports of the same kind of error.
const REPORT_INTERVAL_MS: u64 = 1_000;

/// Rate limit for error reports. Holds the kind of the last reported error, and the time from which
/// that kind may be reported again.
#[derive(Debug, Default)]
pub struct Throttle(Option<(ErrorKind, u64)>);

impl Throttle {
    /// Returns whether to report an error: its kind is new, or the interval has passed.
    pub fn admit(&mut self, kind: ErrorKind, now_ms: u64) -> bool {
        let is_due = self
            .0
            .is_none_or(|(latest, until_ms)| latest != kind || now_ms >= until_ms);
        if is_due {
            self.0 = Some((kind, now_ms + REPORT_INTERVAL_MS));
        }
        is_due
    }
}
