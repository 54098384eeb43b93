//! Message rates, measured between the requests for a queue. Nothing is sampled while nobody asks.

use packhorse_api::queues::Counts;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// A request that finds no sample takes one, and waits this long.
pub(super) const MIN_INTERVAL: Duration = Duration::from_millis(500);
const MAX_AGE: Duration = Duration::from_secs(90);
const NAMES: [&str; 4] = ["publish", "deliver_get", "ack", "redeliver"];

struct Sample {
    at: Instant,
    totals: [u64; 4],
    rates: [f64; 4],
}

/// Returns the counters in the order of [`NAMES`].
fn totals(counts: &Counts) -> [u64; 4] {
    let delivered = counts.acknowledged_total + counts.acquired + counts.redelivered_total;
    [
        counts.enqueued_total,
        delivered,
        counts.acknowledged_total,
        counts.redelivered_total,
    ]
}

/// The latest sample of each queue, by name. The empty name stands for the whole broker.
#[derive(Default)]
pub(super) struct Rates(Mutex<BTreeMap<String, Sample>>);

impl Rates {
    fn samples(&self) -> MutexGuard<'_, BTreeMap<String, Sample>> {
        self.0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Takes the first sample of each used queue that has none. Returns whether there was such a
    /// queue.
    pub(super) fn begin<'a>(
        &self,
        queues: impl IntoIterator<Item = (&'a str, &'a Counts)>,
    ) -> bool {
        let mut samples = self.samples();
        let at = Instant::now();
        samples.retain(|_, sample| at - sample.at < MAX_AGE);

        let known = samples.len();
        for (name, counts) in queues
            .into_iter()
            .filter(|(_, counts)| totals(counts) != [0; 4])
        {
            samples.entry(name.into()).or_insert(Sample {
                at,
                totals: totals(counts),
                rates: [0.0; 4],
            });
        }
        samples.len() > known
    }

    /// Returns `message_stats`.
    pub(super) fn show(&self, name: &str, counts: &Counts) -> Map<String, Value> {
        let mut samples = self.samples();
        let at = Instant::now();
        let totals = totals(counts);
        if let Some(old) = samples.get_mut(name)
            && at - old.at >= MIN_INTERVAL
        {
            let rate = |index: usize| {
                totals[index].saturating_sub(old.totals[index]) as f64 / (at - old.at).as_secs_f64()
            };
            *old = Sample {
                at,
                totals,
                rates: std::array::from_fn(|index| (rate(index) * 10.0).round() / 10.0),
            };
        }

        let rates = samples.get(name).map_or([0.0; 4], |sample| sample.rates);
        let mut statistics = Map::new();
        for (index, name) in NAMES.into_iter().enumerate() {
            statistics.insert(name.into(), totals[index].into());
            statistics.insert(format!("{name}_details"), json!({ "rate": rates[index] }));
        }
        statistics
    }
}
