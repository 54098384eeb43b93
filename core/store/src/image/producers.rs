//! The message numbers that a store remembers for each producer, within the limits of
//! [`crate::Remember`].
//!
//! This module must not know about messages or whether a queue exists.

use super::aged::Aged;
use crate::{Recovered, RecoveredProducer};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use packhorse_model::{ProducerId, QueueId};

type Key = (QueueId, ProducerId);

#[derive(Clone, Debug)]
pub(super) struct Producer {
    floor: u64,
    /// The stored numbers from `floor` on.
    stored: BTreeSet<u64>,
}

/// The remembered producers of all queues, with their stored message numbers.
pub(super) type Producers = Aged<Key, Producer>;

impl Producers {
    /// Applies [`crate::Op::Producer`].
    pub(super) fn record(
        &mut self,
        key: Key,
        floor: u64,
        stored: Option<u64>,
        at_ms: u64,
        gaps_max: u32,
    ) {
        let (used_ms, mut producer) = match self.remove(key) {
            Some(known) => known,
            // Only an operation without a number registers a producer. This one may have been
            // forgotten, and a new entry would claim that its other numbers were never stored.
            None if stored.is_some() => return,
            None => (
                at_ms,
                Producer {
                    floor,
                    stored: BTreeSet::new(),
                },
            ),
        };

        producer.floor = producer.floor.max(floor);
        producer.stored.extend(stored);
        producer.drop_below_floor();

        // Limit the gaps by raising the floor past the lowest runs.
        while producer.runs().len() > gaps_max as usize + 1 {
            let (_, lowest_run_end) = producer.runs()[0];
            producer.floor = lowest_run_end.saturating_add(1);
            producer.drop_below_floor();
        }

        self.insert(key, used_ms.max(at_ms), producer);
    }

    /// Returns the producers of the queues that `owned` accepts.
    pub(super) fn recover(
        &self,
        owned: impl Fn(QueueId) -> bool,
    ) -> impl Iterator<Item = Recovered> {
        self.entries()
            .iter()
            .filter(move |((queue, _), _)| owned(*queue))
            .map(|(&(queue, producer), (used_ms, known))| {
                Recovered::Producer(Box::new(RecoveredProducer {
                    queue,
                    producer,
                    floor: known.floor,
                    runs: known.runs(),
                    used_ms: *used_ms,
                }))
            })
    }
}

impl Producer {
    fn drop_below_floor(&mut self) {
        self.stored = self.stored.split_off(&self.floor);
    }

    fn runs(&self) -> Vec<(u64, u64)> {
        let mut runs: Vec<(u64, u64)> = Vec::new();
        for &number in &self.stored {
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == number => *last = number,
                _ => runs.push((number, number)),
            }
        }
        runs
    }
}
