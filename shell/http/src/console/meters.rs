//! The current rates of the items in a list, from the totals that they had when it was last shown.

use super::history::SPACING;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// How long a reading is kept. An older one would give an average instead of a current rate.
const MAX_AGE: Duration = Duration::from_secs(60);

/// Messages per second that come in and go out, once they are known.
pub(super) type Rates = Option<(f64, f64)>;

struct Reading {
    at: Instant,
    totals: [u64; 2],
    rates: Rates,
}

#[derive(Default)]
pub(super) struct Meters<K>(Mutex<HashMap<K, Reading>>);

impl<K: Eq + Hash> Meters<K> {
    /// Records an item's totals of incoming and outgoing messages, and returns its rates.
    pub(super) fn read(&self, key: K, totals: [u64; 2], at: Instant) -> Rates {
        let mut all = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let last = all.entry(key).or_insert(Reading {
            at,
            totals,
            rates: None,
        });
        if at >= last.at + SPACING {
            let rate = |n: usize| {
                totals[n].saturating_sub(last.totals[n]) as f64 / (at - last.at).as_secs_f64()
            };
            *last = Reading {
                at,
                totals,
                rates: Some((rate(0), rate(1))),
            };
        }
        last.rates
    }

    pub(super) fn expire(&self) {
        let mut all = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        all.retain(|_, last| last.at.elapsed() < MAX_AGE);
        all.shrink_to_fit();
    }
}

/// Returns the rate of the column `in` or `out` as a key for sorting, and 0 for any other column.
pub(super) fn rank(rates: Rates, column: &str) -> u64 {
    match (rates, column) {
        (Some((rate, _)), "in") | (Some((_, rate)), "out") => (rate * 1000.0) as u64,
        _ => 0,
    }
}
