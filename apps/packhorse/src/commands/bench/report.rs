//! The result of a run, as JSON or text.

use super::findings::Findings;
use super::options::Bench;
use super::verdict::Verdict;
use crate::output::escape;
use serde::Serialize;
use serde_json::Value;

#[derive(Default, Serialize)]
pub(crate) struct Report {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) settings: Option<Settings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) producer: Option<Statistics>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) consumer: Option<Statistics>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) mover: Option<Mover>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) recover: Option<BranchRecovery>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) history: Option<Verdict>,
    pub(super) violations: u64,
}

/// The flags that shaped the run.
#[derive(Serialize)]
pub(super) struct Settings {
    pub(super) connections: u32,
    pub(super) credit: u32,
    pub(super) size: usize,
    pub(super) durable: bool,
    pub(super) count: Option<u64>,
    #[serde(flatten)]
    pub(super) scenario: ScenarioSettings,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum ScenarioSettings {
    Pipe {
        queues: usize,
        consumers: Option<u32>,
        window: u32,
        rate: Option<f64>,
    },
    Moving {
        workers: u32,
        batch: u32,
        ring: Option<u64>,
    },
}

/// What one side measured. `counted` and the rate cover only the measured span.
#[derive(Serialize)]
pub(super) struct Statistics {
    pub(super) total: u64,
    pub(super) total_seconds: f64,
    pub(super) counted: u64,
    pub(super) seconds: f64,
    pub(super) per_second: f64,
    #[serde(flatten)]
    pub(super) findings: Findings,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) message_bytes: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) generator_late_us: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) confirm_us: Option<Latencies>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) end_to_end_us: Option<Latencies>,
}

/// Percentiles in microseconds.
#[derive(Serialize)]
pub(super) struct Latencies {
    pub(super) p50: f64,
    pub(super) p90: f64,
    pub(super) p99: f64,
    pub(super) p99_9: f64,
    pub(super) p99_99: f64,
    pub(super) max: f64,
    pub(super) mean: f64,
    pub(super) count: u64,
}

/// The workers that move messages. `statistics` counts their units of work, each of which may move
/// several messages.
#[derive(Serialize)]
pub(super) struct Mover {
    #[serde(flatten)]
    pub(super) statistics: Statistics,
    pub(super) whole_us: Option<Latencies>,
    pub(super) messages: u64,
    pub(super) messages_total: u64,
    pub(super) messages_per_second: f64,
}

/// The recovery of prepared branches.
#[derive(Serialize)]
pub(super) struct BranchRecovery {
    pub(super) expected: usize,
    pub(super) answered: usize,
    pub(super) missing: usize,
    pub(super) unexpected: usize,
    pub(super) begun_ns: u64,
    pub(super) complete_ns: u64,
    pub(super) milliseconds: f64,
    #[serde(flatten)]
    pub(super) findings: Findings,
}

impl Report {
    pub(super) fn print(&self) {
        if let Some(statistics) = &self.producer {
            statistics.print_rate("producer", "confirmed");
            print_latencies("confirm latency", statistics.confirm_us.as_ref());
        }
        if let Some(statistics) = &self.consumer {
            statistics.print_rate("consumer", "received");
            print_latencies("end to end", statistics.end_to_end_us.as_ref());
        }
        if let Some(Mover {
            statistics,
            messages,
            messages_per_second,
            ..
        }) = &self.mover
        {
            statistics.print_rate("mover", "done");
            outln!("          {messages} messages moved: {messages_per_second:.0} a second");
            print_latencies("end to answer", statistics.confirm_us.as_ref());
        }
        if let Some(BranchRecovery {
            answered,
            expected,
            milliseconds,
            ..
        }) = &self.recover
        {
            outln!("recover   {answered} of {expected} branches in {milliseconds:.1} ms");
        }

        self.print_violations();
    }

    fn print_violations(&self) {
        let sides = self
            .producer
            .iter()
            .chain(&self.consumer)
            .chain(self.mover.as_ref().map(|mover| &mover.statistics));
        let of_recovery = self
            .recover
            .iter()
            .flat_map(|recovery| &recovery.findings.descriptions);
        for violation in sides
            .flat_map(|side| &side.findings.descriptions)
            .chain(of_recovery)
        {
            outln!("violation {}", escape(violation));
        }

        if let Some(verdict) = &self.history {
            outln!("checker   {}", verdict.line());
            for violation in verdict.0.violations() {
                outln!(
                    "violation {}: {}",
                    violation.invariant.code(),
                    Value::from(violation.sentence.as_str())
                );
            }
        }

        let has_received =
            self.consumer.is_some() || self.mover.is_some() || self.recover.is_some();
        match self.violations {
            0 if has_received => outln!("history   every message once, in order, unchanged"),
            0 => outln!("history   every message confirmed"),
            count => outln!("history   {count} VIOLATIONS"),
        }
    }
}

impl Statistics {
    fn print_rate(&self, side: &str, verb: &str) {
        outln!(
            "{side:<9} {:>12} {verb} in {:.1} s: {:.0} a second",
            self.counted,
            self.seconds,
            self.per_second
        );
    }
}

fn print_latencies(what: &str, latencies: Option<&Latencies>) {
    let Some(&Latencies {
        p50,
        p90,
        p99,
        p99_9,
        p99_99,
        max,
        count,
        ..
    }) = latencies
    else {
        return;
    };

    let [p50, p90, p99, p99_9, p99_99, max] = [p50, p90, p99, p99_9, p99_99, max].map(time);
    outln!(
        "          {what}: p50 {p50}, p90 {p90}, p99 {p99}, p99.9 {p99_9}, p99.99 {p99_99}, max {max} ({count} messages)"
    );
}

/// Formats microseconds with a unit that fits.
fn time(us: f64) -> String {
    match us {
        us if us < 1000.0 => format!("{us:.0} µs"),
        us if us < 1_000_000.0 => format!("{:.2} ms", us / 1000.0),
        us => format!("{:.2} s", us / 1_000_000.0),
    }
}

pub(super) fn settings(bench: &Bench, scenario: ScenarioSettings) -> Settings {
    Settings {
        connections: bench.connections,
        credit: bench.credit,
        size: bench.size,
        durable: bench.durable,
        count: bench.count,
        scenario,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_a_unit_that_fits() {
        assert_eq!(
            [time(12.4), time(1234.0), time(2_500_000.0)],
            ["12 µs", "1.23 ms", "2.50 s"]
        );
    }
}
