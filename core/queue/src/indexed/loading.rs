//! Requests pages and bodies from the store, and takes in loaded bodies.

use super::{IndexedEntries, LOAD_BYTES, LOAD_COUNT};
use crate::entry::State;
use crate::input::{Effect, Turn};
use crate::list::Place;
use crate::paging::{Pager, Paging};
use alloc::vec::Vec;
use packhorse_model::Sequence;
use packhorse_store::{Load, Loaded, RecoveredPage};

impl IndexedEntries {
    /// Returns the number of entries that only the store has, and the length of their contents.
    pub fn paged(&self) -> (u64, u64) {
        self.pager.totals()
    }

    /// Returns the number of ready and scheduled entries in memory, which is what a
    /// [`crate::Window`] limits.
    #[inline]
    pub fn resident(&self) -> u64 {
        self.pager.resident(&self.base)
    }

    /// Returns the first paged entry at or above `from`. Methods that list or name entries see only
    /// resident ones.
    pub fn first_paged(&self, from: Sequence) -> Option<Sequence> {
        self.pager.first_from(from)
    }

    /// Returns whether any message from `first` to `last` is still in the queue, in whatever state.
    pub fn has_any_between(&self, first: Sequence, last: Sequence) -> bool {
        let resident = self.base.lists().filter_map(|list| {
            let slot = list.from(first).find(|slot| slot.is_live())?;
            Some(slot.sequence)
        });
        resident
            .chain(self.first_paged(first))
            .any(|sequence| sequence <= last)
    }

    /// Returns whether only the store has this entry.
    pub fn is_paged(&self, sequence: Sequence) -> bool {
        self.pager.contains(sequence)
    }

    /// Loads entries, and keeps them in memory until [`IndexedEntries::unpin`].
    pub fn pin(&mut self, token: u64, sequences: impl IntoIterator<Item = Sequence>) {
        for sequence in sequences {
            self.pager.pin(token, sequence);
        }
    }

    /// Releases the entries that were pinned with this token.
    pub fn unpin(&mut self, token: u64) {
        if let Some(pager) = self.pager.allocated() {
            pager.unpin(token);
        }
    }

    /// Returns whether a pinned entry may not be loaded yet.
    pub fn is_loading_pins(&self) -> bool {
        self.pager.has_needed()
    }

    /// Returns the number of entries in memory, in any state, and the bytes of their bodies.
    pub fn unpaged(&self) -> (u64, u64) {
        let (count, bytes) = self.base.counts().live();
        let (paged_count, paged_bytes) = self.paged();
        (count - paged_count, bytes - paged_bytes)
    }

    /// Restores entries that stay in the store.
    pub fn recover_page(&mut self, page: RecoveredPage, turn: &Turn<'_>) {
        self.recover_joined_page(page, 0, turn);
    }

    /// As [`Self::recover_page`], but merges the page with the preceding one if neither has a timer
    /// and together they have at most `joined` entries.
    pub fn recover_joined_page(&mut self, page: RecoveredPage, joined: u64, turn: &Turn<'_>) {
        self.paging().recover_page(page, joined, turn);
    }

    #[inline]
    pub(crate) fn has_pager(&self) -> bool {
        self.pager.if_allocated().is_some()
    }

    pub(crate) fn has_due_pages(&self) -> bool {
        self.pager.has_due_pages()
    }

    pub(crate) fn paging(&mut self) -> Paging<'_> {
        Paging {
            pager: &mut self.pager,
            entries: &mut self.base,
            timers: &mut self.timers,
            matching: &mut self.matching,
            consumers: &self.consumers,
        }
    }

    /// Asks for the page that covers a position.
    pub(crate) fn want_page(&mut self, level: u8, sequence: Sequence) {
        self.pager.want(level, sequence);
    }

    /// Asks for a page that begins below `below`. Returns whether there is one.
    pub(crate) fn want_page_below(&mut self, below: Sequence) -> bool {
        let Some(pager) = self.pager.allocated() else {
            return false;
        };

        let firsts = self
            .base
            .lists()
            .filter_map(|list| list.pages.summaries().next());
        if let Some((first, level)) = firsts.map(|page| (page.first, page.level)).min()
            && first < below
        {
            pager.want(level, first);
            return true;
        }
        false
    }

    /// The pager, if the queue has one.
    pub(crate) fn pager_mut(&mut self) -> Option<&mut Pager> {
        self.pager.allocated()
    }

    /// Requests the bodies from the entry `from` on, unless the level has a load in flight. If that
    /// entry is paged, requests its page instead.
    pub(crate) fn load(&mut self, level: u8, from: Sequence, out: &mut Vec<Effect>) {
        if self.base.is_loading(level) {
            return;
        }

        let mut count = LOAD_COUNT;
        if let Some(pager) = self.pager.allocated() {
            let Some(resident) = pager.resident_run(&mut self.base, level, from, count) else {
                return;
            };
            count = resident;
        }

        // The store loads an entry of a prepared branch only by itself.
        let slot = self.base.slot_at(level, from);
        if slot.is_some_and(|slot| slot.packed.state() == State::Removing) {
            count = 1;
        }

        let count = self.timers.load_count(&self.base, level, from, count);
        let load = Load {
            queue: self.base.id(),
            level,
            from,
            count,
            bytes: LOAD_BYTES,
        };
        self.base.begin_load(load);
        out.push(Effect::Load(load));
    }

    /// Requests the next bodies once half of the latest load has been delivered.
    #[inline(always)]
    pub(crate) fn load_ahead(
        &mut self,
        level: u8,
        delivered: Sequence,
        oldest_resident: u64,
        out: &mut Vec<Effect>,
    ) {
        if let Some(from) = self.base.take_read_ahead(level, delivered, oldest_resident) {
            self.load(level, from, out);
        }
    }

    /// Tells entries where their loaded bodies are in `buffer`, and sets the unreadable ones aside.
    /// Calls `skip` with each unreadable entry that a consumer or lane has.
    pub(crate) fn on_loaded(
        &mut self,
        buffer: u64,
        loaded: &Loaded,
        mut skip: impl FnMut(Sequence),
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        let level = loaded.load.level;
        let from = loaded.load.from;
        self.base.end_load(loaded);
        if let Some(matcher) = self.matching.matcher_mut() {
            matcher.on_loaded(Some(loaded.load));
        }
        if let Some(pager) = self.pager.allocated() {
            pager.read_ahead(&mut self.base, level, from);
        }

        let oldest_resident = turn.oldest_resident;
        let mut on_unreadable = |entries: &mut IndexedEntries, place| {
            entries.on_unreadable(loaded.load, place, &mut skip, turn, out)
        };

        for body in &loaded.bodies {
            // The entry may have been removed during the load.
            let Some(place) = self.base.find(level, body.sequence) else {
                continue;
            };
            match body.range {
                Some((offset, length)) => {
                    let packed = &mut self.base.slot_mut(level, place).packed;
                    if !packed.resident(oldest_resident) {
                        packed.place(buffer, offset, length);
                    }
                }
                None => on_unreadable(self, place),
            }
        }

        // If the answer lacks the requested entry, the store has lost it, unless it is a
        // non-persistent body that is still being written.
        let first_loaded = loaded.bodies.first().map(|body| body.sequence);
        if first_loaded != Some(from)
            && let Some(place) = self.base.find(level, from)
            && !self.base.volatile_pending()
        {
            on_unreadable(self, place);
        }
    }

    /// Handles an entry whose body `load` could not read. A waiting entry is set aside as damaged.
    /// One that a consumer or lane holds stays with it, and is passed to `skip`.
    fn on_unreadable(
        &mut self,
        load: Load,
        place: Place,
        skip: &mut impl FnMut(Sequence),
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        let Load { level, from, .. } = load;
        let slot = self.slot(level, place);
        if slot.packed.resident(turn.oldest_resident) {
            // The copy in memory can still be delivered.
            return;
        }

        match slot.packed.state() {
            State::Available => self.set_aside(level, place, turn, out),
            // A lane or a hold has requested this delayed entry, which must be ready to be set aside.
            State::Scheduled if slot.sequence == from && self.due_ms(level, from).is_some() => {
                self.end_delay(from, turn);
                self.set_aside(level, place, turn, out);
            }
            State::Acquired | State::Moving => skip(slot.sequence),
            State::Removing if slot.sequence == from => self.end_unreadable_hold(from),
            _ => {}
        }
    }

    /// Ends the hold of a prepared branch's entry, whose group cannot be known.
    fn end_unreadable_hold(&mut self, sequence: Sequence) {
        if let Some(matcher) = self.matching.matcher_mut() {
            matcher.end_hold(sequence);
        }
    }

    /// Resumes the searches that have waited for the start of a large message. An unreadable entry
    /// is set aside if it is ready. If a consumer or lane has it, `skip` is called with its level.
    pub(crate) fn on_prefix_loaded(
        &mut self,
        sequence: Sequence,
        readable: bool,
        skip: impl FnOnce(u8),
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        if !readable && let Some((level, place, state)) = self.find_live(sequence) {
            match state {
                State::Available => self.set_aside(level, place, turn, out),
                // A hold has requested this delayed entry, which must be ready to be set aside.
                State::Scheduled if self.due_ms(level, sequence).is_some() => {
                    self.end_delay(sequence, turn);
                    self.set_aside(level, place, turn, out);
                }
                State::Acquired | State::Moving => skip(level),
                State::Removing => self.end_unreadable_hold(sequence),
                _ => {}
            }
        }

        if let Some(matcher) = self.matching.matcher_mut() {
            matcher.on_loaded(None);
        }
    }
}
