//! Lets priority 10 overtake priority 9, although both are on the highest level.
//!
//! The stores have ten levels, and the usual `x-max-priority=10` asks for eleven. The order within
//! the level is only kept in memory, so it does not reach past a page.

use super::Entries;
use crate::entry::State;
use crate::list::Place;
use crate::slot::Slot;
use packhorse_model::Sequence;

const HIGHEST_LEVEL: u8 = 9;

fn is_ready_with_top_priority(slot: &Slot) -> bool {
    slot.packed.state() == State::Available && slot.packed.head().priority > HIGHEST_LEVEL
}

impl Entries {
    /// Notes that an entry is in its list and ready, in case it has the top priority.
    #[inline(always)]
    pub(crate) fn track_top_priority(&mut self, level: u8, sequence: Sequence) {
        if level == HIGHEST_LEVEL {
            self.lower_top_priority_floor(sequence);
        }
    }

    #[inline(never)]
    fn lower_top_priority_floor(&mut self, sequence: Sequence) {
        let slot = self.slot_at(HIGHEST_LEVEL, sequence);
        if slot.is_some_and(is_ready_with_top_priority) {
            let floor = self.rare.top_priority_floor.get_or_insert(sequence);
            *floor = sequence.min(*floor);
        }
    }

    /// Returns the level and the place of the oldest ready entry with the top priority, unless an
    /// older one may be paged.
    #[inline(never)]
    pub(crate) fn first_of_top_priority(&mut self) -> Option<(u8, Place)> {
        let floor = self.rare.top_priority_floor?;
        let list = self.reader().list(HIGHEST_LEVEL)?;
        let barrier = list.pages.barrier();
        let first = list
            .from(floor)
            .find(|slot| is_ready_with_top_priority(slot))
            .map(|slot| slot.sequence);
        self.rare.top_priority_floor = first;

        let first = first?;
        if barrier.is_some_and(|barrier| barrier < first) {
            return None;
        }
        Some((HIGHEST_LEVEL, self.find(HIGHEST_LEVEL, first)?))
    }
}
