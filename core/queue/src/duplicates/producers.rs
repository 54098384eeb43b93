//! The message numbers that a queue has accepted from each producer, so that a resent message is
//! stored once (`docs/decisions/0013-numbered-producers.md`).
//!
//! A number that has been forgotten never counts as new. Its producer gets [`Known::Lost`] instead.

use alloc::vec::Vec;
use packhorse_model::{Numbered, ProducerId, SortedMap, SortedSet, TxnId};
use packhorse_store::{RecoveredProducer, Ticket};

/// A producer that is idle for this long is forgotten.
const KEPT_MS: u64 = 600_000;
/// Maximum producers per queue. Beyond that, the least recently used is forgotten.
const KEPT_MAX: usize = 10_000;
/// Maximum runs of numbers per producer. Beyond that, the lowest is forgotten.
const RUNS_MAX: usize = 1_001;

/// Whether a queue has seen a message before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Known {
    /// The message has not arrived before.
    New,
    /// The queue has accepted the message, or the asking transaction contains it.
    Stored,
    /// The queue no longer knows whether it has accepted the message.
    Lost,
    /// A message of this number is in a transaction that is not decided.
    Undecided(TxnId),
}

#[derive(Debug)]
struct Producer {
    /// Numbers below this one are forgotten.
    floor: u64,
    /// The accepted numbers from the floor on, as inclusive ranges that ascend and do not touch.
    runs: Vec<(u64, u64)>,
    used_ms: u64,
    /// The ticket of the batch that stores the latest message.
    last_ticket: Ticket,
}

/// The numbered producers that a queue remembers.
#[derive(Debug, Default)]
pub(super) struct Producers {
    known: SortedMap<ProducerId, Producer>,
    /// The producers by the time of their latest use, in milliseconds.
    by_use: SortedSet<(u64, ProducerId)>,
}

impl Producers {
    pub(super) const NONE: Producers = Producers {
        known: SortedMap::new(),
        by_use: SortedSet::new(),
    };

    pub(super) fn knows(&self, producer: ProducerId) -> bool {
        self.known.contains_key(&producer)
    }

    /// Notes the ticket of the batch that stores a producer's latest message.
    pub(super) fn set_last_ticket(&mut self, producer: ProducerId, ticket: Ticket) {
        if let Some(known) = self.known.get_mut(&producer) {
            known.last_ticket = ticket;
        }
    }

    /// Registers a producer with its `lowest` unconfirmed number and its `next` unsent one. Returns
    /// its floor, and whether it is new.
    pub(super) fn open(
        &mut self,
        id: ProducerId,
        lowest: u64,
        next: u64,
        now_ms: u64,
    ) -> (u64, bool) {
        self.expire(now_ms);
        let is_new = !self.known.contains_key(&id);
        let producer = self.touch(id, next, now_ms);
        producer.raise_floor(lowest);
        let floor = producer.floor;

        self.evict_excess();
        (floor, is_new)
    }

    /// Returns whether the queue has accepted a message with this number.
    pub(super) fn look_up(&mut self, numbered: &Numbered, now_ms: u64) -> Known {
        self.expire(now_ms);
        match self.known.get(&numbered.producer) {
            // An unknown producer may have been forgotten, so only a first send is known to be new.
            None if numbered.fresh => Known::New,
            None => Known::Lost,
            Some(producer) if numbered.number < producer.floor => Known::Lost,
            Some(producer) if producer.has(numbered.number) => Known::Stored,
            Some(_) => Known::New,
        }
    }

    /// Records a number as accepted, and returns the producer's floor. Returns `None` if the
    /// producer has been forgotten.
    pub(super) fn record(&mut self, numbered: &Numbered, now_ms: u64) -> Option<u64> {
        if !self.known.contains_key(&numbered.producer) {
            return None;
        }

        // The producer exists, so the floor for a new one is not used.
        let producer = self.touch(numbered.producer, 0, now_ms);
        producer.raise_floor(numbered.lowest);
        producer.add(numbered.number);
        Some(producer.floor)
    }

    /// Returns the floor that the producer will have once this message is recorded.
    pub(super) fn floor(&self, numbered: &Numbered) -> u64 {
        self.known
            .get(&numbered.producer)
            .map_or(numbered.lowest, |known| known.floor.max(numbered.lowest))
    }

    /// Returns the ticket after which all accepted messages of a producer are durable.
    pub(super) fn last_ticket(&self, producer: ProducerId) -> Ticket {
        self.known
            .get(&producer)
            .map_or(Ticket(0), |known| known.last_ticket)
    }

    /// Marks a producer as used now. An unknown one is created with this floor.
    fn touch(&mut self, id: ProducerId, floor: u64, now_ms: u64) -> &mut Producer {
        let producer = self.known.entry(id).or_insert(Producer {
            floor,
            runs: Vec::new(),
            used_ms: now_ms,
            last_ticket: Ticket(0),
        });

        if producer.used_ms != now_ms {
            self.by_use.remove(&(producer.used_ms, id));
            producer.used_ms = producer.used_ms.max(now_ms);
        }
        self.by_use.insert((producer.used_ms, id));
        producer
    }

    pub(super) fn recovered(&mut self, recovered: RecoveredProducer) {
        let RecoveredProducer {
            producer,
            floor,
            runs,
            used_ms,
            ..
        } = recovered;
        self.by_use.insert((used_ms, producer));
        self.known.insert(
            producer,
            Producer {
                floor,
                runs,
                used_ms,
                last_ticket: Ticket(0),
            },
        );
        self.evict_excess();
    }

    /// Forgets the least recently used producers beyond [`KEPT_MAX`].
    fn evict_excess(&mut self) {
        while self.known.len() > KEPT_MAX {
            let Some((_, oldest)) = self.by_use.pop_first() else {
                return;
            };
            self.known.remove(&oldest);
        }
    }

    /// Forgets the producers that have been idle for [`KEPT_MS`].
    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some(&(used_ms, id)) = self.by_use.first()
            && used_ms.saturating_add(KEPT_MS) <= now_ms
        {
            self.by_use.pop_first();
            self.known.remove(&id);
        }
    }
}

impl Producer {
    /// Returns the index of the first run that ends at or after `number`.
    fn run_index(&self, number: u64) -> usize {
        self.runs.partition_point(|(_, last)| *last < number)
    }

    fn has(&self, number: u64) -> bool {
        self.runs
            .get(self.run_index(number))
            .is_some_and(|(first, _)| *first <= number)
    }

    /// Forgets the numbers below `floor`.
    fn raise_floor(&mut self, floor: u64) {
        if floor <= self.floor {
            return;
        }

        self.floor = floor;
        self.runs.drain(..self.run_index(floor));
        if let Some((first, _)) = self.runs.first_mut() {
            *first = floor.max(*first);
        }
    }

    /// Adds an accepted number, and merges the runs that it connects.
    fn add(&mut self, number: u64) {
        if number < self.floor || self.has(number) {
            return;
        }

        let at = self.run_index(number);
        let joins_before = at > 0 && self.runs[at - 1].1 + 1 == number;
        let joins_after = self
            .runs
            .get(at)
            .is_some_and(|(first, _)| number + 1 == *first);

        match (joins_before, joins_after) {
            (true, true) => {
                self.runs[at - 1].1 = self.runs[at].1;
                self.runs.remove(at);
            }
            (true, false) => self.runs[at - 1].1 = number,
            (false, true) => self.runs[at].0 = number,
            (false, false) => self.runs.insert(at, (number, number)),
        }

        if self.runs.len() > RUNS_MAX {
            let (_, last) = self.runs.remove(0);
            self.floor = self.floor.max(last.saturating_add(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u16) -> ProducerId {
        let mut name = [0; 16];
        name[..2].copy_from_slice(&n.to_be_bytes());
        ProducerId(name)
    }

    fn numbered(number: u64, lowest: u64, fresh: bool) -> Numbered {
        Numbered {
            producer: id(1),
            number,
            lowest,
            fresh,
        }
    }

    #[test]
    fn what_is_known_is_what_was_taken_from_the_floor_on() {
        // A generator for the test's choices.
        let mut state = 1u64;
        let mut below = |n: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % n
        };
        let mut seen = [0; 3];
        for _ in 0..200 {
            let mut producers = Producers::default();
            let mut floor = below(10);
            assert_eq!(
                producers.open(id(1), floor.min(below(10)), floor, 0),
                (floor, true)
            );
            let mut taken = SortedSet::new();
            for _ in 0..100 {
                let number = below(60);
                let lowest = below(30);
                let message = numbered(number, lowest.min(number), below(2) == 0);
                let expected = match number {
                    _ if number < floor => Known::Lost,
                    _ if taken.contains(&number) => Known::Stored,
                    _ => Known::New,
                };
                assert_eq!(producers.look_up(&message, 0), expected);
                seen[[Known::New, Known::Stored, Known::Lost]
                    .iter()
                    .position(|k| *k == expected)
                    .unwrap()] += 1;
                if expected == Known::New {
                    floor = floor.max(message.lowest);
                    taken.insert(number);
                    assert_eq!(producers.record(&message, 0), Some(floor));
                }
                let known = &producers.known[&id(1)];
                assert!(
                    known.runs.is_sorted_by(|a, b| a.1 + 1 < b.0)
                        && known.runs.iter().all(|r| r.0 <= r.1)
                );
                assert!(known.runs.first().is_none_or(|run| run.0 >= floor));
            }
        }
        assert!(seen.iter().all(|n| *n > 1_000), "{seen:?}");
    }

    #[test]
    fn one_that_is_forgotten_is_never_taken_for_new() {
        let mut producers = Producers::default();
        assert_eq!(
            producers.look_up(&numbered(0, 0, false), 0),
            Known::Lost,
            "it did not come"
        );
        assert_eq!(producers.open(id(1), 0, 0, 0), (0, true));
        assert_eq!(
            producers.look_up(&numbered(0, 0, false), KEPT_MS - 1),
            Known::New,
            "it was known all the time"
        );
        producers.record(&numbered(0, 0, false), 5);
        assert_eq!(producers.open(id(1), 0, 1, KEPT_MS + 4), (0, false));
        assert_eq!(
            producers.look_up(&numbered(0, 0, false), KEPT_MS + 5),
            Known::Stored,
            "it was used by coming again"
        );
        let later = 2 * KEPT_MS + 4;
        assert_eq!(
            producers.look_up(&numbered(0, 0, false), later),
            Known::Lost
        );
        // What was never sent can be taken all the same; of what is below nothing is known then.
        assert_eq!(producers.look_up(&numbered(7, 3, true), later), Known::New);
        assert_eq!(
            producers.record(&numbered(7, 3, true), later),
            None,
            "more than this one may be forgotten"
        );
        assert_eq!(
            producers.open(id(1), 3, 7, later),
            (7, true),
            "until it is known that this is the highest"
        );
        assert_eq!(producers.record(&numbered(7, 3, true), later), Some(7));
        assert_eq!(
            producers.look_up(&numbered(6, 3, false), later),
            Known::Lost
        );
        assert_eq!(
            producers.look_up(&numbered(7, 3, false), later),
            Known::Stored
        );
        // Beyond the count the one that was used first goes.
        for n in 2..=KEPT_MAX as u16 + 1 {
            producers.open(id(n), 0, 0, later + 1);
        }
        assert_eq!(producers.known.len(), KEPT_MAX);
        assert_eq!(
            producers.look_up(&numbered(7, 3, false), later + 1),
            Known::Lost
        );
        assert_eq!(
            producers.open(id(1), 3, 8, later + 2),
            (8, true),
            "it begins with what it never sent"
        );
    }

    #[test]
    fn a_producer_has_so_many_gaps() {
        let mut producers = Producers::default();
        producers.open(id(1), 0, 0, 0);
        for n in 0..RUNS_MAX as u64 {
            producers.record(&numbered(2 * n, 0, true), 0);
        }
        assert_eq!(producers.look_up(&numbered(0, 0, false), 0), Known::Stored);
        let next = 2 * RUNS_MAX as u64;
        assert_eq!(producers.record(&numbered(next, 0, true), 0), Some(1));
        assert_eq!(producers.look_up(&numbered(0, 0, false), 0), Known::Lost);
        assert_eq!(producers.look_up(&numbered(1, 0, false), 0), Known::New);
    }
}
