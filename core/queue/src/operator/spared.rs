//! The entries that a purge leaves because consumers held them when it began.
//!
//! A purge for another node can outlast its client's answer, if this node is paused or cut off. A
//! message that the client returns afterwards must stay.

use crate::entry::State;
use crate::indexed::IndexedEntries;
use packhorse_model::{Sequence, SortedSet};

#[derive(Debug, Default)]
pub(super) struct Spared {
    is_collected: bool,
    sequences: SortedSet<Sequence>,
    /// While a spared entry is the oldest ready one, the search for others continues here.
    cursor: Sequence,
}

impl Spared {
    /// Notes the held entries, at the first call. Earlier returns and rollbacks must be complete.
    pub(super) fn collect(&mut self, entries: &IndexedEntries) {
        if core::mem::replace(&mut self.is_collected, true) {
            return;
        }

        // Held entries are never paged, and are usually the first.
        let counts = entries.counts();
        let count = counts.of(State::Acquired) + counts.of(State::Removing);
        let held = entries
            .entries(0)
            .filter(|entry| matches!(entry.state, State::Acquired | State::Removing));
        for entry in held.take(count as usize) {
            self.sequences.insert(entry.sequence);
        }
    }

    pub(super) fn contains(&self, sequence: Sequence) -> bool {
        self.sequences.contains(&sequence)
    }

    pub(super) fn rewind(&mut self) {
        self.cursor = 0;
    }

    /// Returns the level and the sequence number of a ready entry below `below` that is not spared.
    pub(super) fn next_ready(
        &mut self,
        entries: &mut IndexedEntries,
        below: Sequence,
    ) -> Option<(u8, Sequence)> {
        let (level, oldest, _) = entries.oldest_ready()?;
        if !self.contains(oldest) {
            return (oldest < below).then_some((level, oldest));
        }

        let next = entries
            .entries(self.cursor)
            .take_while(|entry| entry.sequence < below)
            .find(|entry| entry.state == State::Available && !self.contains(entry.sequence))?;
        self.cursor = next.sequence;

        let (level, _, _) = entries.find_live(self.cursor)?;
        Some((level, self.cursor))
    }
}
