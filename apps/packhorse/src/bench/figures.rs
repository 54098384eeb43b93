//! What one side measured.

use super::findings::Findings;
use super::report::{Figures, Latencies};
use hdrhistogram::Histogram;

/// Longest latency that is told apart, ns.
const LONGEST_NS: u64 = 600_000_000_000;

/// Figures of one side: of all messages, and of those that count.
pub(super) struct Side {
    /// Messages confirmed, or received for the first time.
    pub(super) done: u64,
    /// Of those, the ones that count.
    counted: u64,
    /// When the first one was sent or came, when the last was done.
    first_ns: u64,
    last_ns: u64,
    latency: Histogram<u64>,
    /// How late the generator itself was at most, behind a schedule.
    late_ns: u64,
    message_bytes: usize,
    pub(super) findings: Findings,
}

impl Side {
    /// Nothing happened yet; messages are of so many bytes, encoded.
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

    /// A message is sent, or comes.
    pub(super) fn begun(&mut self, now_ns: u64) {
        if self.first_ns == 0 {
            self.first_ns = now_ns;
        }
    }

    /// A message is done; with its latency if it counts.
    pub(super) fn happened(&mut self, now_ns: u64, latency_ns: Option<u64>) {
        self.done += 1;
        self.last_ns = now_ns;
        if let Some(latency) = latency_ns {
            self.counted += 1;
            self.latency.saturating_record(latency.max(1));
        }
    }

    /// A message goes out so much later than it was due.
    pub(super) fn late(&mut self, by_ns: u64) {
        self.late_ns = self.late_ns.max(by_ns);
    }

    /// Returns the figures without latencies. `seconds` is the length of the measured span, if the run had one.
    pub(super) fn figures(&self, seconds: Option<f64>) -> Figures {
        let total_seconds = self.last_ns.saturating_sub(self.first_ns) as f64 / 1e9;
        let seconds = seconds.unwrap_or(total_seconds);
        let sends = self.message_bytes > 0;
        Figures {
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
        let [p50, p90, p99, p99_9, p99_99] = [50.0, 90.0, 99.0, 99.9, 99.99]
            .map(|percent| us(self.latency.value_at_percentile(percent)));
        let max = us(self.latency.max());
        let mean = (self.latency.mean() / 100.0).round() / 10.0;
        let count = self.latency.len();
        (count > 0).then_some(Latencies {
            p50,
            p90,
            p99,
            p99_9,
            p99_99,
            max,
            mean,
            count,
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
        side.begun(1_000_000_000);
        for n in 1..=100u64 {
            side.happened(1_000_000_000 + n * 10_000_000, (n > 50).then_some(n * 1000));
        }
        let spanned = side.figures(Some(0.5));
        assert_eq!((spanned.total, spanned.counted), (100, 50));
        assert_eq!((spanned.per_second, spanned.total_seconds), (100.0, 1.0));
        let points = side.latencies().unwrap();
        assert_eq!((points.p50, points.max, points.count), (75.0, 100.0, 50));
        assert_eq!(side.figures(None).per_second, 50.0);
    }
}
