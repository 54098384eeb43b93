//! The entries that must not be paged out, because an owner expects to find them in memory.

use crate::entries::Entries;
use crate::footprint::Lazy;
use crate::lanes::Lanes;
use crate::relocate::Relocations;
use crate::slot::Slot;
use crate::suspects::Suspects;

/// The owners that refer to ready or scheduled entries.
pub(crate) struct InUse<'a> {
    pub(crate) relocations: &'a Lazy<Relocations>,
    pub(crate) suspects: &'a Lazy<Suspects>,
    pub(crate) lanes: &'a Lazy<Lanes>,
}

impl InUse<'_> {
    #[inline]
    pub(crate) fn contains(&self, entries: &Entries, slot: &Slot) -> bool {
        self.relocations.has_scheduled(slot)
            || self
                .suspects
                .is_suspect(entries, slot.sequence, slot.packed.history)
            || self.lanes.awaits_answer_for(slot)
    }
}
