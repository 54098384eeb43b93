//! Which consumer must not get which entry again (the outcome "undeliverable here"). Each such
//! pair is an *exclusion*.
//!
//! Exclusions are indexed both ways, so that they can be removed with their entry or with their
//! consumer.

use crate::ConsumerId;
use crate::footprint::Empty;
use packhorse_model::{Sequence, SortedSet};

/// An entry's priority level and sequence number.
type Entry = (u8, Sequence);

#[derive(Debug, Default)]
pub(crate) struct Exclusions {
    by_entry: SortedSet<(Entry, ConsumerId)>,
    by_consumer: SortedSet<(ConsumerId, Entry)>,
}

impl Empty for Exclusions {
    const EMPTY: &'static Exclusions = &Exclusions {
        by_entry: SortedSet::new(),
        by_consumer: SortedSet::new(),
    };
}

impl Exclusions {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_entry.is_empty()
    }

    pub(crate) fn add(&mut self, consumer: ConsumerId, level: u8, sequence: Sequence) {
        self.by_entry.insert(((level, sequence), consumer));
        self.by_consumer.insert((consumer, (level, sequence)));
    }

    pub(crate) fn contains(&self, consumer: ConsumerId, level: u8, sequence: Sequence) -> bool {
        self.by_entry.contains(&((level, sequence), consumer))
    }

    /// Forgets the exclusions of an entry that is gone.
    pub(crate) fn remove_entry(&mut self, level: u8, sequence: Sequence) {
        let entry = (level, sequence);
        while let Some(&(_, consumer)) = self
            .by_entry
            .range((entry, ConsumerId(0))..=(entry, ConsumerId(u64::MAX)))
            .next()
        {
            self.by_entry.remove(&(entry, consumer));
            self.by_consumer.remove(&(consumer, entry));
        }
    }

    /// Forgets one exclusion of a consumer that has left. Returns whether there was one.
    pub(crate) fn forget_one_of(&mut self, consumer: ConsumerId) -> bool {
        let mut all = self
            .by_consumer
            .range((consumer, (0, 0))..=(consumer, (u8::MAX, u64::MAX)));
        let Some(&(_, entry)) = all.next() else {
            return false;
        };
        self.by_consumer.remove(&(consumer, entry));
        self.by_entry.remove(&(entry, consumer));
        true
    }
}
