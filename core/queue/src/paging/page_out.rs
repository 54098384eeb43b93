//! Drops entries from memory. A *sweep* visits all resident entries in slices, and leaves those
//! that are in use or will be soon.

use super::pages::Page;
use super::{Paging, Window};
use crate::entries::Entries;
use crate::entry::State;
use crate::history::NONE;
use crate::input::Turn;
use crate::list::List;
use crate::slot::{Flag, Slot};
use crate::timers::Horizon;
use alloc::boxed::Box;
use alloc::vec::Vec;
use packhorse_model::{EntryKey, HeadFlags, Sequence};
use packhorse_store::{Op, Summary, Ticket};

/// Slots that one call visits.
const SLICE: usize = 1024;

/// The position of a sweep between two slices.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sweep {
    level: u8,
    from: Sequence,
    /// How many ready entries the sweep has kept at the head of this level.
    head: u64,
    /// The first sequence number of the tail, which stays in memory.
    tail: Sequence,
    horizon: Horizon,
}

impl Paging<'_> {
    /// Pages out one slice of the entries that exceed `window`, except those for which `is_in_use`
    /// is true. Returns whether more can be done at once.
    pub(crate) fn sweep(
        &mut self,
        window: Window,
        is_in_use: &impl Fn(&Entries, &Slot) -> bool,
        turn: &mut Turn<'_>,
    ) -> bool {
        let resident = self.pager.resident(self.entries);
        let kept = self.kept(window);
        let pager = &mut **self.pager;
        pager.unpageable = pager.unpageable.min(resident);
        pager.window_entries = window.entries;
        pager.load_entries = window.load_entries();

        // A sweep also visits the entries that must stay. Waiting until there are a quarter more
        // keeps its cost proportional to the new entries.
        let is_worthwhile =
            resident > pager.unpageable + pager.unpageable / 4 || window.entries < pager.swept_for;
        let mut sweep = match pager.sweep.take() {
            Some(sweep) if resident > 0 => sweep,
            _ if resident > kept.entries && is_worthwhile => Box::new(self.begin_sweep(window)),
            _ => {
                // No sweep is due. Free the pager if nothing needs it.
                self.pager.release_if(|pager| {
                    pager.count == 0 && pager.pins.is_empty() && resident <= window.entries
                });
                return false;
            }
        };

        let level_has_more = self.sweep_slice(&mut sweep, window, is_in_use, turn);
        if !level_has_more {
            // Continue at the next level that exists. After the last one, the sweep is complete.
            let higher_levels = self.entries.level_bits() >> (sweep.level + 1);
            if higher_levels == 0 {
                return true;
            }
            sweep.level += 1 + higher_levels.trailing_zeros() as u8;
            sweep.from = 0;
            sweep.head = 0;
        }

        self.pager.sweep = Some(sweep);
        true
    }

    /// Returns the window that this queue may keep in memory. A tiny window means that very many
    /// queues share the memory, and then a queue without consumers keeps nothing.
    fn kept(&self, window: Window) -> Window {
        let keeps_nothing = window.entries < window.threshold() && self.consumers.len() == 0;
        Window {
            entries: if keeps_nothing { 0 } else { window.entries },
            ..window
        }
    }

    /// Starts a sweep at the lowest level, and decides which regions stay in memory.
    fn begin_sweep(&mut self, window: Window) -> Sweep {
        self.pager.unpageable = self.pager.resident(self.entries);
        let has_shrunk = self.pager.swept_for > window.entries;
        self.pager.swept_for = window.entries;

        // Recently read ranges stay in memory too. The levels share two regions' worth of them.
        let ranges = 2 * window.kept_per_region()
            / window.load_entries()
            / u64::from(self.entries.level_bits().count_ones());
        for level in 0..10 {
            let Some(List { pages, .. }) = self.entries.try_list_mut(level) else {
                continue;
            };
            if has_shrunk {
                pages.clear_recent()
            } else {
                pages.limit_recent(ranges)
            }
        }

        let tail = self
            .entries
            .next_sequence()
            .saturating_sub(self.kept(window).kept_per_region());
        let horizon = self.timers.horizon(window.kept_per_region());
        Sweep {
            level: self.entries.level_bits().trailing_zeros() as u8,
            from: 0,
            head: 0,
            tail,
            horizon,
        }
    }

    /// Pages out what can go among the next [`SLICE`] slots. Returns whether the level may have
    /// more.
    fn sweep_slice(
        &mut self,
        sweep: &mut Sweep,
        window: Window,
        is_in_use: &impl Fn(&Entries, &Slot) -> bool,
        turn: &mut Turn<'_>,
    ) -> bool {
        let list = self.entries.list(sweep.level);
        let kept_at_head = self
            .kept(window)
            .kept_per_region()
            .div_ceil(self.entries.level_bits().count_ones().into());

        let mut victims = Vec::new();
        let mut next_recent = 0;
        let start = sweep.from;
        for slot in list
            .from(start)
            .take(SLICE)
            .take_while(|slot| slot.sequence < sweep.tail)
        {
            sweep.from = slot.sequence + 1;
            if next_recent <= slot.sequence {
                next_recent = list.pages.recent_from(slot.sequence);
            }

            let was_read_recently = slot.sequence >= next_recent;
            if slot.packed.state() == State::Available && sweep.head < kept_at_head {
                sweep.head += 1;
            } else if !was_read_recently
                && self.may_page(slot)
                && !is_in_use(self.entries, slot)
                && !self.timers.keeps_resident(slot, sweep.horizon, turn)
            {
                victims.push(*slot);
            }
        }

        let mut rest = &victims[..];
        while !rest.is_empty() {
            let handled = self.fill_page(sweep.level, rest, window, turn);
            rest = &rest[handled..];
        }
        sweep.from > start
    }

    /// Returns whether the store can restore an entry, and neither a flag, a back-off nor a pin
    /// keeps its slot.
    fn may_page(&self, slot: &Slot) -> bool {
        let Slot {
            sequence,
            ref packed,
        } = *slot;
        let is_waiting = match packed.state() {
            State::Available => true,
            State::Scheduled => !self.timers.backs_off(sequence),
            _ => false,
        };

        // A redelivery can change a last-value key, and a group may have the entry parked.
        let must_stay_indexed =
            packed.history != NONE || packed.head().flags.has(HeadFlags::GROUPED);
        if must_stay_indexed && self.matching.keeps_last_values() {
            return false;
        }

        let is_pageable =
            !(packed.has(Flag::Large) || packed.has(Flag::Held) || packed.has(Flag::Restricted));
        is_waiting
            && is_pageable
            && packed.has(Flag::Stored)
            && !self
                .pager
                .pins
                .values()
                .any(|pinned| pinned.contains(sequence))
    }

    /// Moves as many leading `victims` as fit into one page. Returns how many it has moved, or has
    /// skipped because their page is about to be loaded.
    fn fill_page(
        &mut self,
        level: u8,
        victims: &[Slot],
        window: Window,
        turn: &mut Turn<'_>,
    ) -> usize {
        let loading = self
            .pager
            .loading
            .filter(|load| load.level == level)
            .map(|load| load.last);
        let is_busy = |page: &Page| page.is_overdue || Some(page.summary.last) == loading;

        let pages = &self.entries.list(level).pages;
        let first = victims[0].sequence;
        let count_below = |end| victims.partition_point(|slot| slot.sequence < end);

        // Use the page that covers the first victim, or extend the page before it, or begin a new
        // one.
        let (page, count) = match pages.covering(first) {
            Some(page) if is_busy(page) => return count_below(page.summary.last + 1),
            Some(page) => (Some(page), count_below(page.summary.last + 1)),
            None => {
                // A page must not grow across a reader, which would have to load it.
                let page = pages.before(first).filter(|page| {
                    page.summary.count < window.page_entries
                        && !is_busy(page)
                        && pages.recent_from(page.summary.last) > first
                });
                let next = pages
                    .at_or_after(first)
                    .map_or(Sequence::MAX, |next| next.summary.first);
                let free = window.page_entries - page.map_or(0, |page| page.summary.count);
                let end = next.min(pages.recent_from(first));
                (page, count_below(end).min(free as usize))
            }
        };

        let mut summary = match page {
            Some(page) => self.take_page(level, page.summary.last).summary,
            None => Summary::new(level),
        };
        for slot in &victims[..count] {
            let head = self.timers.suspend(slot);
            summary.add(slot.sequence, &head, slot.packed.length());
            self.drop_slot(slot, window, turn);
        }

        // An empty batch is not submitted, so then the previous ticket covers the entries.
        let stored_by = Ticket(turn.ticket.0 - u64::from(turn.batch.is_empty()));
        self.put_page(
            Page {
                summary,
                stored_by,
                is_overdue: false,
            },
            turn,
        );
        count
    }

    /// Frees the slot and the history of an entry that has joined a page.
    fn drop_slot(&mut self, slot: &Slot, window: Window, turn: &mut Turn<'_>) {
        let Slot {
            sequence,
            ref packed,
        } = *slot;
        if packed.history != NONE {
            let history = self.entries.histories().get(packed.history);
            let entry = EntryKey {
                queue: self.entries.id(),
                sequence,
            };
            let deliveries = history.deliveries;
            let attempts = history.attempts;
            let overlay = self.entries.histories_mut().remove(packed.history);
            // Only a persistent entry's history is stored whenever it changes, so store any other
            // now.
            if !packed.persistent() {
                turn.batch.push(Op::Redeliver {
                    entry,
                    deliveries,
                    attempts,
                    overlay,
                });
            }
        }

        if packed.state() == State::Available
            && let Some(matcher) = self.matching.matcher_mut()
        {
            matcher.on_paged_out(slot, window);
        }

        self.entries.list_mut(packed.level()).page_out(sequence);
        let pager = &mut **self.pager;
        pager.paged.insert(sequence..sequence + 1);
        pager.unpageable = pager.unpageable.saturating_sub(1);
    }
}
