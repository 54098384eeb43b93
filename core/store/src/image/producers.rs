//! The message numbers that a store remembers for each producer, within the limits of [`Remember`].
//!
//! This module must not know about messages or whether a queue exists.

use crate::{Recovered, RecoveredProducer, Remember};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use packhorse_model::{ProducerId, QueueId};

type Key = (QueueId, ProducerId);

#[derive(Clone, Debug)]
struct Producer {
    floor: u64,
    /// The stored numbers from `floor` on.
    stored: BTreeSet<u64>,
    used_ms: u64,
}

/// The remembered producers of all queues, with their stored message numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct Producers {
    bounds: Remember,
    known: BTreeMap<Key, Producer>,
    by_use: BTreeSet<(u64, Key)>,
}

impl Producers {
    pub(super) fn new(bounds: Remember) -> Producers {
        Producers { bounds, ..Producers::default() }
    }

    /// Applies [`crate::Op::Producer`].
    pub(super) fn take(&mut self, key: Key, floor: u64, stored: Option<u64>, at_ms: u64) {
        if stored.is_some() && !self.known.contains_key(&key) {
            // The producer may have been forgotten, along with other and possibly higher numbers.
            return;
        }
        let new = Producer { floor, stored: BTreeSet::new(), used_ms: at_ms };
        let producer = self.known.entry(key).or_insert(new);
        self.by_use.remove(&(producer.used_ms, key));
        producer.used_ms = producer.used_ms.max(at_ms);
        self.by_use.insert((producer.used_ms, key));
        producer.floor = producer.floor.max(floor);
        producer.stored.extend(stored);
        producer.drop_below_floor();
        while producer.runs().len() > self.bounds.gaps_max as usize + 1 {
            producer.floor = producer.runs()[0].1.saturating_add(1);
            producer.drop_below_floor();
        }
        while self.known.len() > self.bounds.producers_max as usize {
            let Some((_, oldest)) = self.by_use.pop_first() else { break };
            self.known.remove(&oldest);
        }
    }

    pub(super) fn on_queue_deleted(&mut self, queue: QueueId) {
        self.known.retain(|(id, _), _| *id != queue);
        self.by_use.retain(|(_, (id, _))| *id != queue);
    }

    /// Forgets the producers that have expired at `now_ms`.
    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some(&(used_ms, key)) = self.by_use.first()
            && used_ms.saturating_add(self.bounds.producers_ms) <= now_ms
        {
            self.by_use.pop_first();
            self.known.remove(&key);
        }
    }

    /// Returns the producers of the queues that `owned` accepts.
    pub(super) fn recover(&self, owned: impl Fn(QueueId) -> bool) -> impl Iterator<Item = Recovered> {
        self.known.iter().filter(move |((queue, _), _)| owned(*queue)).map(|(&(queue, producer), p)| {
            let (floor, runs, used_ms) = (p.floor, p.runs(), p.used_ms);
            Recovered::Producer(Box::new(RecoveredProducer { queue, producer, floor, runs, used_ms }))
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
