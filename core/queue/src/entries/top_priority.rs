//! Lets priority 10 overtake priority 9, although both are on the highest level.
//!
//! The stores have ten levels, and the usual `x-max-priority=10` asks for eleven. So a queue keeps
//! one bit for each ready entry with the top priority, also while that entry is paged.

use super::Entries;
use crate::entry::State;
use crate::slot::Slot;
use packhorse_model::Sequence;

pub(crate) const HIGHEST_LEVEL: u8 = 9;

fn is_ready_with_top_priority(slot: &Slot) -> bool {
    slot.packed.state() == State::Available && slot.packed.head().priority > HIGHEST_LEVEL
}

impl Entries {
    /// Notes that an entry is in its list and ready, in case it has the top priority.
    #[inline(always)]
    pub(crate) fn track_top_priority(&mut self, level: u8, sequence: Sequence) {
        if level == HIGHEST_LEVEL {
            self.insert_top_priority(sequence);
        }
    }

    #[inline(never)]
    fn insert_top_priority(&mut self, sequence: Sequence) {
        let slot = self.slot_at(HIGHEST_LEVEL, sequence);
        if slot.is_some_and(is_ready_with_top_priority) {
            self.rare.top_priority.insert(sequence..sequence + 1);
        }
    }

    /// Notes that an entry of the highest level is no longer ready.
    #[inline(never)]
    pub(crate) fn untrack_top_priority(&mut self, sequence: Sequence) {
        if self.rare.top_priority.contains(sequence) {
            self.rare.top_priority.remove(sequence);
        }
    }

    /// Returns the oldest ready entry that is known to have the top priority. It may be paged.
    pub(crate) fn first_of_top_priority(&self) -> Option<Sequence> {
        self.rare.top_priority.first_from(0)
    }
}
