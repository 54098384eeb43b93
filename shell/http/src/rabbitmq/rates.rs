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

fn totals(it: &Counts) -> [u64; 4] {
    let delivered = it.acknowledged_total + it.acquired + it.redelivered_total;
    [
        it.enqueued_total,
        delivered,
        it.acknowledged_total,
        it.redelivered_total,
    ]
}

/// By the name of the queue. The empty name stands for the broker.
#[derive(Default)]
pub(super) struct Rates(Mutex<BTreeMap<String, Sample>>);

impl Rates {
    fn samples(&self) -> MutexGuard<'_, BTreeMap<String, Sample>> {
        self.0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Takes the first sample of each used queue that has none. Returns whether there was such a queue.
    pub(super) fn begin<'a>(
        &self,
        queues: impl IntoIterator<Item = (&'a str, &'a Counts)>,
    ) -> bool {
        let (mut samples, at) = (self.samples(), Instant::now());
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
        let (mut samples, at, totals) = (self.samples(), Instant::now(), totals(counts));
        if let Some(old) = samples
            .get_mut(name)
            .filter(|old| at - old.at >= MIN_INTERVAL)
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
        let figures = NAMES
            .into_iter()
            .zip(totals)
            .zip(samples.get(name).map_or([0.0; 4], |sample| sample.rates));
        figures
            .flat_map(|((name, total), rate)| {
                [
                    (name.into(), total.into()),
                    (format!("{name}_details"), json!({ "rate": rate })),
                ]
            })
            .collect()
    }
}
