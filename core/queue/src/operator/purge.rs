//! An operator's purge: all that nobody holds goes, in slices.
//!
//! Must not know: who asked. Entries that come after the question stay.

use crate::discard::DiscardReason;
use crate::dispatch::Progress;
use crate::entry::State;
use crate::input::{Effect, Turn};
use crate::queue::Queue;
use crate::timers::Timer;
use alloc::vec::Vec;
use packhorse_model::Sequence;

/// A purge in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Purge {
    token: u64,
    /// Entries from here on came after it was asked for.
    below: Sequence,
    count: u64,
    /// Delayed entries before this timer were purged or came later.
    delayed: Timer,
}

impl Queue {
    #[cold]
    pub(crate) fn begin_purge(&mut self, token: u64) {
        self.rare.purges.push_back(Purge {
            token,
            below: self.entries.next_sequence(),
            count: 0,
            delayed: Timer::default(),
        });
        self.has_pending_work = true;
    }

    /// Returns how many entries a purge has removed, unless it has ended. With `stop`, it removes no more.
    pub fn purge_progress(&mut self, token: u64, stop: bool) -> Option<u64> {
        let purge = self.rare.purges.iter_mut().find(|purge| purge.token == token)?;
        if stop {
            purge.below = 0;
        }
        Some(purge.count)
    }

    /// Returns the token of each running purge, and how many entries it has removed.
    pub fn purges(&self) -> impl Iterator<Item = (u64, u64)> {
        self.rare.purges.iter().map(|purge| (purge.token, purge.count))
    }

    /// Goes on with purges as far as `work` goes.
    pub(crate) fn purge(&mut self, work: &mut u32, turn: &mut Turn<'_>, out: &mut Vec<Effect>) -> Progress {
        while let Some(&purge) = self.rare.purges.front() {
            while let Some((level, sequence)) = self.purgeable(purge.below) {
                let place = self.entries.find(level, sequence).expect("what is ready or set aside is in its list");
                let ready = self.entries.slot(level, place).packed.state() == State::Available;
                if ready && !self.may_leave(level, sequence, place, purge.below - sequence, turn) {
                    return Progress::Blocked;
                }
                if *work == 0 {
                    return Progress::OutOfBudget;
                }
                *work -= 1;
                self.relocations.end_relocation(&self.entries, level, sequence, place);
                self.entries.discard(level, place, DiscardReason::Purged, turn);
                self.rare.purges.front_mut().expect("it is under way").count += 1;
            }
            if self.entries.want_page_below(purge.below) {
                return Progress::Blocked;
            }
            let done = self.rare.purges.pop_front().expect("it is under way");
            out.push(Effect::Purged { token: done.token, count: done.count });
        }
        Progress::Done
    }

    /// Follows the loading of entries whose timers a purge may have passed.
    pub(crate) fn restart_purge_of_delayed(&mut self) {
        if !self.rare.purges.is_empty() {
            self.rare.purges[0].delayed = Timer::default();
        }
    }

    /// An entry below `below` that nobody holds and nobody waits for.
    fn purgeable(&mut self, below: Sequence) -> Option<(u8, Sequence)> {
        if let Some((level, sequence, _)) = self.entries.oldest_ready().filter(|(_, sequence, _)| *sequence < below) {
            return Some((level, sequence));
        }
        let delayed = self.entries.timers().delayed_below(below, &mut self.rare.purges.front_mut()?.delayed);
        let leaving = || self.relocations.waiting_below(below);
        let scheduled = delayed.or_else(leaving).map(|(sequence, level)| (level, sequence));
        scheduled.or_else(|| self.entries.damaged_below(below))
    }
}
