//! Tells the store when the wall clock is set while messages wait for a time.
//!
//! A start measures the downtime from the wall-clock time of the store's last write. Without a
//! write after the step, it would mistake the step for downtime, and deliver or expire those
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
    pub(super) fn check(&mut self, cx: &mut Context, has_timers: bool) {
        let Some(previous) = self.previous.replace(cx.now) else {
            return;
        };
        if !has_timers {
            return;
        }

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

    /// Shortens the wait for a timer to the time of the next check.
    pub(super) fn limit(&self, deadline_us: u64) -> u64 {
        self.previous.map_or(deadline_us, |previous| {
            deadline_us.min(previous.mono_us + CHECK_INTERVAL_US)
        })
    }
}
