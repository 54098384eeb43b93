//! Measures how fast a consumer settles its deliveries.

use super::{ConsumerId, Consumers};
use crate::history::{Histories, NONE};

/// A measurement covers the previous window and the current, incomplete one.
const WINDOW_MS: u64 = 10_000;
/// The rate of a consumer that has settled nothing for this long is zero.
const IDLE_MS: u64 = 30_000;
/// A shorter measurement would turn a few quick settlements into an enormous rate.
const MIN_SPAN_MS: u64 = 1_000;

/// The recent work of one consumer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Pace {
    /// Deliveries that the consumer has settled during the measurement.
    pub settled: u64,
    /// Settlements per second.
    pub per_second: f64,
    /// The part of the measurement in which the consumer had a delivery to work on. Unlike the
    /// rate, this time per message does not depend on how many messages the consumer is given.
    pub busy_ms: u64,
    /// Time since the consumer's oldest unsettled delivery.
    pub held_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Window {
    start_ms: u64,
    settled: u64,
    busy_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct PaceMeter {
    previous: Window,
    current: Window,
    /// When `current` ends. It is 0 before the first settlement.
    end_ms: u64,
    /// The time of the latest settlement.
    latest_ms: u64,
}

impl PaceMeter {
    #[inline]
    pub(super) fn record(&mut self, acquired_ms: u64, now_ms: u64) {
        let began_ms = acquired_ms.max(self.latest_ms);
        if now_ms >= self.end_ms {
            self.begin_window(began_ms, now_ms);
        }

        self.current.settled += 1;
        self.current.busy_ms += now_ms.saturating_sub(began_ms);
        self.latest_ms = now_ms;
    }

    #[cold]
    fn begin_window(&mut self, start_ms: u64, now_ms: u64) {
        let empty = Window {
            start_ms,
            ..Window::default()
        };
        let starts_over = self.current.settled == 0 || start_ms - self.latest_ms >= IDLE_MS;
        self.previous = if starts_over { empty } else { self.current };
        self.current = empty;
        self.end_ms = now_ms + WINDOW_MS;
    }

    fn read(&self, oldest_acquired_ms: Option<u64>, now_ms: u64) -> Pace {
        let since = |at_ms: u64| now_ms.saturating_sub(at_ms);
        let settled = self.previous.settled + self.current.settled;
        let span_ms = since(self.previous.start_ms).max(MIN_SPAN_MS);
        let per_second = if since(self.latest_ms) < IDLE_MS {
            settled as f64 * 1e3 / span_ms as f64
        } else {
            0.0
        };

        let unfinished_ms = oldest_acquired_ms.map_or(0, |at_ms| since(at_ms.max(self.latest_ms)));
        Pace {
            settled,
            per_second,
            busy_ms: self.previous.busy_ms + self.current.busy_ms + unfinished_ms,
            held_ms: oldest_acquired_ms.map(since),
        }
    }
}

impl Consumers {
    /// Counts the end of a delivery that began at `acquired_ms`.
    #[inline]
    pub(crate) fn count_settlement(&mut self, index: u32, acquired_ms: u64, now_ms: u64) {
        self.get_mut(index).pace.record(acquired_ms, now_ms);
    }

    pub(crate) fn pace_of(
        &self,
        id: ConsumerId,
        histories: &Histories,
        now_ms: u64,
    ) -> Option<Pace> {
        let consumer = self.get(self.index(id)?);
        let oldest_acquired_ms = match consumer.chain.first {
            NONE => None,
            first => Some(histories.get(first).acquired_ms),
        };
        Some(consumer.pace.read(oldest_acquired_ms, now_ms))
    }
}
