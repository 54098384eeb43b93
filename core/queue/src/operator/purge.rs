//! An operator's purge, which removes in slices all entries that no consumer, transaction or lane
//! holds.
//!
//! Entries that arrive after the request stay. So do dead letters and expired messages on their way
//! to another queue, unless that is full.

use super::Commands;
use super::spared::Spared;
use crate::context::Context;
use crate::discard::DiscardReason;
use crate::dispatch::Progress;
use crate::entry::State;
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::Effect;
use crate::marks::Marks;
use crate::relocate::Relocations;
use crate::retention::Remover;
use crate::timers::Timer;
use packhorse_model::Sequence;

/// A purge in progress.
#[derive(Debug)]
pub(super) struct Purge {
    token: u64,
    /// Entries from this sequence number on arrived after the request, and stay.
    below: Sequence,
    count: u64,
    /// The purge's cursor in the delay timers. The entries of earlier timers are purged, or arrived
    /// after the request.
    delayed: Timer,
    spared: Spared,
    remover: Remover,
}

impl Purge {
    /// Returns the next entry to remove: ready ones first, then scheduled ones, then damaged ones.
    fn next(
        &mut self,
        entries: &mut IndexedEntries,
        relocations: &Relocations,
    ) -> Option<(u8, Sequence)> {
        if let Some(ready) = self.spared.next_ready(entries, self.below) {
            return Some(ready);
        }

        let is_purged = |sequence| sequence < self.below && !self.spared.contains(sequence);
        let delayed = entries.timers().find_delayed(is_purged, &mut self.delayed);
        let scheduled = delayed.or_else(|| relocations.waiting_below(self.below));
        match scheduled {
            Some((sequence, level)) => Some((level, sequence)),
            None => entries.base.damaged_below(self.below),
        }
    }
}

impl Commands {
    #[cold]
    pub(super) fn begin_purge(&mut self, below: Sequence, token: u64, remover: Remover) {
        self.purges.push_back(Purge {
            token,
            below,
            count: 0,
            delayed: Timer::default(),
            spared: Spared::default(),
            remover,
        });
    }

    /// Continues the purges within the budget `work`.
    pub(crate) fn run_purges(
        &mut self,
        cx: &mut Context<'_, '_>,
        marks: &mut Marks,
        relocations: &mut Lazy<Relocations>,
        work: &mut u32,
    ) -> Progress {
        while let Some(purge) = self.purges.front_mut() {
            purge.spared.collect(cx.entries);
            while let Some((level, sequence)) = purge.next(cx.entries, relocations) {
                let place = cx
                    .entries
                    .find(level, sequence)
                    .expect("what is ready or set aside is in its list");
                let slot = cx.entries.slot(level, place);
                let ready = slot.packed.state() == State::Available;
                if ready && !marks.may_leave(cx.entries, slot, purge.below - sequence, cx.turn) {
                    return Progress::Blocked;
                }
                if *work == 0 {
                    return Progress::OutOfBudget;
                }

                *work -= 1;
                relocations.discard(
                    cx.entries,
                    level,
                    place,
                    DiscardReason::Purged,
                    &purge.remover,
                    cx.turn,
                );
                purge.count += 1;
            }

            // A reserved copy may hide messages that were confirmed before the request.
            let entries = &cx.entries.base;
            let has_hidden = entries.awaits_copy()
                && entries
                    .first_staged()
                    .is_some_and(|sequence| sequence < purge.below);
            if has_hidden || cx.entries.want_page_below(purge.below) {
                return Progress::Blocked;
            }
            cx.out.push(Effect::Purged {
                token: purge.token,
                count: purge.count,
            });
            self.purges.pop_front();
        }
        Progress::Done
    }

    /// Rewinds the running purge after a page was loaded, whose entries may be behind its cursors.
    pub(crate) fn rewind_purge(&mut self) {
        if let Some(purge) = self.purges.front_mut() {
            purge.delayed = Timer::default();
            purge.spared.rewind();
        }
    }

    pub(crate) fn purges(&self) -> impl Iterator<Item = (u64, u64)> {
        self.purges.iter().map(|purge| (purge.token, purge.count))
    }

    /// Returns how many entries a running purge has removed. With `stop`, it removes no more.
    pub(crate) fn purge_progress(&mut self, token: u64, stop: bool) -> Option<u64> {
        let purge = self.purges.iter_mut().find(|purge| purge.token == token)?;
        if stop {
            // No entry is below 0, so the next dispatch completes the purge.
            purge.below = 0;
        }
        Some(purge.count)
    }
}
