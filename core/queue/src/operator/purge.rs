//! An operator's purge: all that nobody holds goes, in slices.
//!
//! Must not know: who asked. Entries that come after the question stay.

use super::Commands;
use crate::discard::DiscardReason;
use crate::dispatch::Progress;
use crate::entries::Entries;
use crate::entry::State;
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::{Effect, Turn};
use crate::marks::Marks;
use crate::relocate::Relocations;
use crate::timers::Timer;
use alloc::vec::Vec;
use packhorse_model::Sequence;

/// A purge in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Purge {
    token: u64,
    /// Entries from here on came after it was asked for.
    below: Sequence,
    count: u64,
    /// Delayed entries before this timer were purged or came later.
    delayed: Timer,
}

impl Commands {
    #[cold]
    pub(crate) fn begin_purge(&mut self, entries: &Entries, token: u64) {
        self.purges.push_back(Purge { token, below: entries.next_sequence(), count: 0, delayed: Timer::default() });
    }

    /// Goes on with purges as far as `work` goes.
    pub(crate) fn run_purges(
        &mut self,
        entries: &mut IndexedEntries,
        marks: &mut Marks,
        relocations: &mut Lazy<Relocations>,
        work: &mut u32,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Progress {
        while let Some(&purge) = self.purges.front() {
            while let Some((level, sequence)) = self.purgeable(entries, relocations, purge.below) {
                let place = entries.find(level, sequence).expect("what is ready or set aside is in its list");
                let ready = entries.slot(level, place).packed.state() == State::Available;
                if ready && !marks.may_leave(entries, level, place, purge.below - sequence, turn) {
                    return Progress::Blocked;
                }
                if *work == 0 {
                    return Progress::OutOfBudget;
                }
                *work -= 1;
                relocations.discard(entries, level, place, DiscardReason::Purged, turn);
                self.purges.front_mut().expect("it is under way").count += 1;
            }
            if entries.want_page_below(purge.below) {
                return Progress::Blocked;
            }
            let done = self.purges.pop_front().expect("it is under way");
            out.push(Effect::Purged { token: done.token, count: done.count });
        }
        Progress::Done
    }

    /// Follows the loading of entries whose timers a purge may have passed.
    pub(crate) fn restart_purge_of_delayed(&mut self) {
        if let Some(purge) = self.purges.front_mut() {
            purge.delayed = Timer::default();
        }
    }

    /// An entry below `below` that nobody holds and nobody waits for.
    fn purgeable(
        &mut self,
        entries: &mut IndexedEntries,
        relocations: &Relocations,
        below: Sequence,
    ) -> Option<(u8, Sequence)> {
        if let Some((level, sequence, _)) = entries.oldest_ready().filter(|(_, sequence, _)| *sequence < below) {
            return Some((level, sequence));
        }
        let delayed = entries.timers().delayed_below(below, &mut self.purges.front_mut()?.delayed);
        let leaving = || relocations.waiting_below(below);
        let scheduled = delayed.or_else(leaving).map(|(sequence, level)| (level, sequence));
        scheduled.or_else(|| entries.damaged_below(below))
    }

    pub(crate) fn purges(&self) -> impl Iterator<Item = (u64, u64)> {
        self.purges.iter().map(|purge| (purge.token, purge.count))
    }

    pub(crate) fn purge_progress(&mut self, token: u64, stop: bool) -> Option<u64> {
        let purge = self.purges.iter_mut().find(|purge| purge.token == token)?;
        if stop {
            purge.below = 0;
        }
        Some(purge.count)
    }
}
