//! Measures how fast messages enter and leave a queue while it has a backlog, to tell a slow
//! consumer from a stuck one.

use crate::command::Rates;
use crate::per_slot::PerSlot;
use packhorse_queue::Queue;

/// Rates are measured over the previous window and the current, incomplete one.
const WINDOW_US: u64 = 10_000_000;
/// The shortest measurement from which rates are reported.
const MIN_SPAN_US: u64 = 500_000;
/// If the consumers acknowledge nothing for this long, the measurement starts over.
const MAX_PAUSE_US: u64 = 30_000_000;
/// Consumers stop counting as steady when their pause exceeds both `MIN_PAUSE_US` and this many
/// times their mean interval between acknowledgements.
const PAUSE_INTERVALS: u64 = 3;
const MIN_PAUSE_US: u64 = 2_000_000;

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    at_us: u64,
    enqueued: u64,
    acknowledged: u64,
    /// Dispatches that followed an acknowledgement. A batch of acknowledgements is one step.
    steps: u64,
}

#[derive(Debug, Default)]
struct Meter {
    /// The sample with which the previous window began.
    previous_start: Sample,
    /// The sample with which the current window began.
    current_start: Sample,
    /// The latest step, or `None` while there is no backlog.
    latest: Option<Sample>,
}

impl Meter {
    /// Samples the queue's totals, if a message has been acknowledged since the last sample.
    #[inline]
    fn record(&mut self, (enqueued, acknowledged): (u64, u64), at_us: u64) {
        let mut sample = Sample {
            at_us,
            enqueued,
            acknowledged,
            steps: 0,
        };
        match self.latest {
            Some(latest) if latest.acknowledged == acknowledged => return,
            Some(latest) if at_us - latest.at_us < MAX_PAUSE_US => {
                sample.steps = latest.steps + 1;
                if at_us - self.current_start.at_us >= WINDOW_US {
                    self.previous_start = self.current_start;
                    self.current_start = sample;
                }
            }
            // The backlog is new, or the consumers have paused for too long. Start over.
            _ => {
                self.previous_start = sample;
                self.current_start = sample;
            }
        }
        self.latest = Some(sample);
    }

    /// Returns the rates since the previous window began. Returns `None` if that time is too short,
    /// or if the consumers have since stopped acknowledging.
    fn rates(&self, enqueued: u64, now_us: u64) -> Option<Rates> {
        let first = self.previous_start;
        let latest = self.latest?;
        let span_us = latest.at_us - first.at_us;
        let interval_us = span_us.checked_div(latest.steps - first.steps)?;

        let allowed_pause_us = (PAUSE_INTERVALS * interval_us).clamp(MIN_PAUSE_US, MAX_PAUSE_US);
        let is_steady = now_us - latest.at_us <= allowed_pause_us;
        if !is_steady || span_us < MIN_SPAN_US {
            return None;
        }

        let per_second = |count: u64, us: u64| count as f64 * 1e6 / us as f64;
        Some(Rates {
            enqueued: per_second(enqueued - first.enqueued, now_us - first.at_us),
            acknowledged: per_second(latest.acknowledged - first.acknowledged, span_us),
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Meters(PerSlot<Meter>);

impl Meters {
    /// Samples the totals of a queue after its dispatch.
    #[inline]
    pub(super) fn update(&mut self, slot: usize, queue: &Queue, now_us: u64) {
        let Some(totals) = queue.capacity().totals_during_backlog() else {
            if let Some(meter) = self.0.get_mut(slot) {
                meter.latest = None;
            }
            return;
        };
        if let Some(meter) = self.0.get_mut(slot) {
            return meter.record(totals, now_us);
        }

        // A queue needs a meter only once it has a consumer, here or on another node.
        let (consumers, _) = queue.indexed().consumer_demand();
        let (_, taken) = totals;
        if consumers > 0 || taken > 0 {
            self.0.get_or_default(slot).record(totals, now_us);
        }
    }

    pub(super) fn rates(&self, slot: usize, queue: &Queue, now_us: u64) -> Option<Rates> {
        let meter = self.0.get(slot)?;
        let (enqueued, _) = queue.capacity().totals_during_backlog()?;
        meter.rates(enqueued, now_us)
    }

    pub(super) fn shrink(&mut self, slot: usize) {
        self.0.remove_if(slot, |meter| meter.latest.is_none());
    }

    pub(super) fn remove_queue(&mut self, slot: usize) {
        self.0.remove(slot);
    }
}
