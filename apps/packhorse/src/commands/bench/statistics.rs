//! The throughput and latencies of one side of a run: its producers, consumers or workers.

use super::findings::Findings;
use super::report::{Latencies, Statistics};
use hdrhistogram::Histogram;

/// The histogram records longer latencies as this value.
const LONGEST_NS: u64 = 600_000_000_000;

/// The measurements of one side.
pub(super) struct Side {
    /// Messages confirmed, or received for the first time.
    pub(super) done: u64,
    /// The part of `done` that falls into the measured span.
    counted: u64,
    /// When the first message was sent or received.
    first_ns: u64,
    /// When the last message was done.
    last_ns: u64,
    latency: Histogram<u64>,
    /// The generator's largest delay behind the schedule of `--rate`.
    late_ns: u64,
    message_bytes: usize,
    pub(super) findings: Findings,
}

impl Side {
    /// `message_bytes` is the encoded size of a message, or 0 for a side that does not send.
    pub(super) fn new(message_bytes: usize) -> Side {
        let latency = Histogram::new_with_bounds(1, LONGEST_NS, 3)
            .expect("the bounds are those of any histogram");
        Side {
            done: 0,
            counted: 0,
            first_ns: 0,
            last_ns: 0,
            latency,
            late_ns: 0,
            message_bytes,
            findings: Findings::default(),
        }
    }

    /// Records that a message is sent or arrives.
    pub(super) fn record_start(&mut self, now_ns: u64) {
        if self.first_ns == 0 {
            self.first_ns = now_ns;
        }
    }

    /// Counts a finished message. It has a latency only if it belongs to the measured span.
    pub(super) fn record_done(&mut self, now_ns: u64, latency_ns: Option<u64>) {
        self.done += 1;
        self.last_ns = now_ns;
        if let Some(latency) = latency_ns {
            self.counted += 1;
            self.latency.saturating_record(latency.max(1));
        }
    }

    /// Records that a message is sent this long after its scheduled time.
    pub(super) fn record_lateness(&mut self, by_ns: u64) {
        self.late_ns = self.late_ns.max(by_ns);
    }

    /// Returns the statistics without latencies. `seconds` is the length of the measured span, if
    /// the run had one.
    pub(super) fn statistics(&self, seconds: Option<f64>) -> Statistics {
        let total_seconds = self.last_ns.saturating_sub(self.first_ns) as f64 / 1e9;
        let seconds = seconds.unwrap_or(total_seconds);
        let sends = self.message_bytes > 0;
        Statistics {
            total: self.done,
            total_seconds,
            counted: self.counted,
            seconds,
            per_second: per_second(self.counted, seconds),
            findings: self.findings.clone(),
            message_bytes: sends.then_some(self.message_bytes),
            generator_late_us: sends.then(|| us(self.late_ns)),
            confirm_us: None,
            end_to_end_us: None,
        }
    }

    pub(super) fn latencies(&self) -> Option<Latencies> {
        if self.latency.is_empty() {
            return None;
        }

        let percentile = |percent| us(self.latency.value_at_percentile(percent));
        Some(Latencies {
            p50: percentile(50.0),
            p90: percentile(90.0),
            p99: percentile(99.0),
            p99_9: percentile(99.9),
            p99_99: percentile(99.99),
            max: us(self.latency.max()),
            mean: (self.latency.mean() / 100.0).round() / 10.0,
            count: self.latency.len(),
        })
    }
}

pub(super) fn per_second(count: u64, seconds: f64) -> f64 {
    if seconds > 0.0 {
        count as f64 / seconds
    } else {
        0.0
    }
}

/// Nanoseconds as microseconds with one decimal.
fn us(ns: u64) -> f64 {
    (ns as f64 / 100.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_of_the_span_and_latencies_of_what_counts() {
        let mut side = Side::new(1100);
        side.record_start(1_000_000_000);
        for n in 1..=100u64 {
            side.record_done(1_000_000_000 + n * 10_000_000, (n > 50).then_some(n * 1000));
        }
        let spanned = side.statistics(Some(0.5));
        assert_eq!((spanned.total, spanned.counted), (100, 50));
        assert_eq!((spanned.per_second, spanned.total_seconds), (100.0, 1.0));
        let points = side.latencies().unwrap();
        assert_eq!((points.p50, points.max, points.count), (75.0, 100.0, 50));
        assert_eq!(side.statistics(None).per_second, 50.0);
    }
}
