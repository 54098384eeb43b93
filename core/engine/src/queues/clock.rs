//! Writes to the store when the wall clock jumps while messages wait for a delivery or expiry time.
//!
//! At startup, the broker measures its downtime from the wall-clock time of the store's last write.
//! Without a write after the jump, it would count the jump as downtime, and deliver or expire those
//! messages early.

use crate::context::Context;
use packhorse_model::Now;
use packhorse_store::MetaKind;

const CHECK_INTERVAL_US: u64 = 1_000_000;
const MIN_STEP_MS: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct ClockWatch {
    previous: Option<Now>,
}

impl ClockWatch {
    /// Compares the clocks with those of the previous turn. If the wall clock has jumped while a
    /// queue has a timer, makes the store write, so that it records the new time.
    pub(super) fn check(&mut self, cx: &mut Context, has_timers: bool) {
        let Some(previous) = self.previous.replace(cx.now) else {
            return;
        };
        if !has_timers {
            return;
        }

        // The difference between the two clocks is constant unless the wall clock is set.
        let origin = |now: Now| now.wall_ms.saturating_sub_unsigned(now.mono_ms());
        let step_ms = origin(cx.now).saturating_sub(origin(previous));
        if step_ms.unsigned_abs() >= MIN_STEP_MS {
            cx.storage.set_meta(MetaKind::ClockJump, Vec::new(), None);
            let text = format!(
                "the system clock jumped by {step_ms} ms; delays and expiry times are not affected"
            );
            cx.outbox.info(text);
        }
    }

    /// Returns `deadline_us`, or the time of the next clock check if that is earlier.
    pub(super) fn limit(&self, deadline_us: u64) -> u64 {
        self.previous.map_or(deadline_us, |previous| {
            deadline_us.min(previous.mono_us + CHECK_INTERVAL_US)
        })
    }
}
