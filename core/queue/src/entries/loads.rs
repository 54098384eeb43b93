//! Tracks the load of bodies that each priority level may have in flight.

use super::{Entries, Level, ReadAhead};
use crate::entry::State;
use packhorse_model::Sequence;
use packhorse_store::{Load, Loaded};

impl Entries {
    pub(crate) fn is_loading(&mut self, level: u8) -> bool {
        self.level_mut(level).loading.is_some()
    }

    pub(crate) fn begin_load(&mut self, load: Load) {
        self.level_mut(load.level).loading = Some(load);
    }

    /// Ends a level's load, and notes at which delivery the next one should begin.
    pub(crate) fn end_load(&mut self, loaded: &Loaded) {
        let Loaded { load, bodies, .. } = loaded;
        let level = self.level_mut(load.level);
        if level.loading == Some(*load) {
            level.loading = None;
        }

        level.ahead = bodies.last().map(|last| ReadAhead {
            middle: bodies[bodies.len() / 2].sequence,
            last: last.sequence,
        });
    }

    /// Returns where the next load should begin, once half of the latest one has been delivered.
    #[inline(always)]
    pub(crate) fn take_read_ahead(
        &mut self,
        level: u8,
        delivered: Sequence,
        oldest_resident: u64,
    ) -> Option<Sequence> {
        let Level {
            list,
            loading,
            ahead,
            ..
        } = self.level_mut(level);
        let ReadAhead { middle, last } = (*ahead)?;
        if delivered < middle || loading.is_some() {
            return None;
        }
        *ahead = None;

        let slot = list.after(last)?;
        if slot.packed.state() != State::Available || slot.packed.resident(oldest_resident) {
            return None;
        }

        // A paged entry may come before this one, and its page must be loaded first.
        if let Some(paged_boundary) = list.pages.paged_boundary_from(last)
            && paged_boundary <= slot.sequence
        {
            return None;
        }
        Some(slot.sequence)
    }
}
