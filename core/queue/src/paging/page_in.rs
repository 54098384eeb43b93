//! Loads paged entries. A queue has one load in flight, which takes entries from the front of a
//! page.

use super::{Pager, Paging, Window};
use crate::entries::{Entries, HIGHEST_LEVEL};
use crate::entry::State;
use crate::input::Turn;
use crate::relocate::Target;
use crate::slot::Slot;
use packhorse_model::{Content, ContentFormat, EntryKey, Head, HeadFlags, Resident, Sequence};
use packhorse_store::{LoadEntries, LoadedEntries, RecoveredEntry, Summary, Ticket};

impl Paging<'_> {
    /// Returns the next load, unless one is in flight.
    pub(crate) fn begin_load(
        &mut self,
        window: Window,
        expiry_queue: &Target,
    ) -> Option<(LoadEntries, Ticket)> {
        if self.pager.loading.is_some() {
            return None;
        }

        // Expired entries stay in memory until the expiry queue has them, and loads are faster than
        // that queue. So pause while it catches up. If it is full, it may never do so: then only
        // the pages that would be loaded just to expire must wait.
        let expiry_lags = expiry_queue.waiting() > window.load_entries();
        if expiry_lags && !expiry_queue.is_full() {
            return None;
        }

        self.want_needed_pages();

        if let Some(&overdue) = self.pager.overdue.first()
            && !(overdue.only_expires && expiry_lags)
        {
            let pages = &self.entries.list(overdue.level).pages;
            let first = pages.covering(overdue.last)?.summary.first;
            self.pager.want(overdue.level, first);
        }

        self.load_first_wanted(window)
    }

    /// Begins the load for the longest-waiting request whose position is still paged.
    fn load_first_wanted(&mut self, window: Window) -> Option<(LoadEntries, Ticket)> {
        loop {
            let (level, sequence) = self.pager.wanted.pop_front()?;
            let Some(&page) = self.entries.list(level).pages.covering(sequence) else {
                continue;
            };

            // A load starts at the front of its page, and reads ahead of the wanted position.
            let Summary { first, last, .. } = page.summary;
            let count = (sequence - first + window.load_entries()).min(window.page_entries) as u32;
            let load = LoadEntries {
                queue: self.entries.id(),
                level,
                first,
                last,
                count,
            };
            self.pager.loading = Some(load);
            return Some((load, page.stored_by));
        }
    }

    /// Asks for the pages that may have the first entry in `needed`.
    fn want_needed_pages(&mut self) {
        // A damaged store may have lost a needed entry.
        while let Some(&sequence) = self.pager.needed.first()
            && !self.is_in_a_page(sequence)
        {
            self.pager.needed.pop_first();
            self.pager.paged.remove(sequence);
        }

        if let Some(&sequence) = self.pager.needed.first() {
            let used = self.entries.level_bits();
            // The entry's level is unknown.
            for level in (0..10).filter(|level| used & (1 << level) != 0) {
                self.pager.want(level, sequence);
            }
        }
    }

    fn is_in_a_page(&self, sequence: Sequence) -> bool {
        self.entries
            .lists()
            .any(|list| list.pages.covering(sequence).is_some())
    }

    /// Restores the entries of a loaded page. Returns how many the store has lost, or `None` if no
    /// such load is in flight.
    pub(crate) fn on_loaded(&mut self, loaded: LoadedEntries, turn: &mut Turn<'_>) -> Option<u64> {
        let LoadedEntries { load, entries } = loaded;
        self.pager.loading.take_if(|loading| *loading == load)?;

        // An answer with fewer entries than requested has covered the whole page.
        let end = match entries.last() {
            Some(last) if entries.len() >= load.count as usize => last.key.sequence,
            _ => load.last,
        };

        if load.level == HIGHEST_LEVEL
            && let Some(unread) = self.pager.first_unread(self.entries)
            && (load.first..=end).contains(&unread)
        {
            self.pager.unread.start = end + 1;
        }

        // The store may also return entries that are resident or gone. Those are skipped.
        let mut page = self.take_page(load.level, load.last);
        for entry in entries {
            if page.summary.count > 0 && self.pager.paged.remove(entry.key.sequence) {
                self.restore(entry, &mut page.summary, turn);
            }
        }

        self.entries
            .list_mut(load.level)
            .pages
            .touch(load.first..=end);
        if let Some(matcher) = self.matching.matcher_mut() {
            matcher.on_page_loaded();
        }

        if page.summary.count == 0 {
            return Some(0);
        }
        match self.pager.first_from(end + 1) {
            Some(first) if first <= load.last => {
                page.summary.first = first;
                self.put_page(page, turn);
                Some(0)
            }
            // The page still counts entries, but nothing of its range is left to load.
            _ => Some(self.write_off(&page.summary)),
        }
    }

    /// Gives a paged, ready entry a slot without a load. Only its length is real, so the caller
    /// must discard it at once.
    pub(crate) fn restore_for_discard(
        &mut self,
        level: u8,
        sequence: Sequence,
        length: u32,
        turn: &mut Turn<'_>,
    ) {
        let page = self.entries.list(level).pages.covering(sequence);
        let last = page.expect("a paged entry has a page").summary.last;
        let mut page = self.take_page(level, last);

        let entry = RecoveredEntry {
            key: EntryKey {
                queue: self.entries.id(),
                sequence,
            },
            head: Head {
                arrived_ms: page.summary.arrived_ms,
                ttl_ms: 0,
                message_format: 0,
                priority: level,
                flags: HeadFlags::PERSISTENT,
                format: ContentFormat::default(),
            },
            content: Content::Body(Resident {
                buffer: 0,
                offset: 0,
                length,
            }),
            deliveries: 0,
            attempts: 0,
            suspect: None,
            overlay: None,
        };

        self.pager.paged.remove(sequence);
        self.restore(entry, &mut page.summary, turn);

        // The answer to a load needs its page, even an empty one.
        let is_loading = self
            .pager
            .loading
            .is_some_and(|load| load.level == level && load.last == last);
        if page.summary.count > 0 || is_loading {
            self.put_page(page, turn);
        } else if let Some(matcher) = self.matching.matcher_mut() {
            matcher.on_page_loaded();
        }
    }

    /// Moves an entry from its page into its list.
    fn restore(&mut self, mut entry: RecoveredEntry, page: &mut Summary, turn: &mut Turn<'_>) {
        if let Some(at_ms) = self
            .timers
            .commit_time(self.entries, entry.key.sequence, &entry.head)
        {
            entry.head.restart_ttl(at_ms);
        }

        let sequence = entry.key.sequence;
        let head = entry.head;
        let was_delayed = head
            .due_ms()
            .is_some_and(|due_ms| due_ms >= page.first_due_ms);
        let counts_as_delayed = deduct_from_page(page, &entry, was_delayed);

        // The entry's delay may have ended while it was paged, so correct the count of its state.
        let is_delayed = self
            .timers
            .resume_delay(self.entries, sequence, &head, turn);
        let from = waiting_state(counts_as_delayed);
        let to = waiting_state(is_delayed);
        let counts = self.entries.counts_mut();
        counts.shift(from, to, 1);
        counts
            .bodies
            .on_entry_transition(sequence, from, to, entry.content.length());

        entry.suspect = None;
        let mut packed = self.entries.unpack(entry, to).packed;
        if is_delayed {
            packed.set_delayed(true);
        }
        self.entries
            .list_mut(page.level)
            .page_in(Slot { sequence, packed });
        self.pager.needed.remove(&sequence);
        if is_delayed {
            return;
        }

        self.entries.track_top_priority(page.level, sequence);

        // The entry is ready. Cursors may have skipped it while it counted as delayed.
        self.matching
            .on_paged_in(self.entries, self.consumers, head.flags);
        if was_delayed || counts_as_delayed {
            self.recall_cursors(page.level, sequence);
        }
        if packed.is_timed() && self.entries.runs_timers() {
            let place = self
                .entries
                .find(page.level, sequence)
                .expect("a ready entry is in its list");
            self.timers
                .watch_expiry(self.entries, page.level, place, turn);
        }
    }

    /// Forgets the rest of a page, which the store does not have. Returns the number of entries.
    #[cold]
    fn write_off(&mut self, page: &Summary) -> u64 {
        self.entries.on_missing(page);

        // The set of paged entries covers all levels, so keep the numbers that another page may
        // have.
        let mut from = 0;
        while let Some(sequence) = self.pager.first_from(from)
            && sequence <= page.last
        {
            from = sequence + 1;
            if !self.is_in_a_page(sequence) {
                self.pager.paged.remove(sequence);
            }

            let pages = &self.entries.list(page.level).pages;
            if pages.covering(sequence).is_none()
                && let Some(matcher) = self.matching.matcher_mut()
            {
                matcher.on_unready(page.level, sequence, HeadFlags::default());
            }
        }
        page.count
    }
}

/// Takes an entry out of its page's summary. Returns whether it was deducted as a delayed entry.
#[inline]
fn deduct_from_page(page: &mut Summary, entry: &RecoveredEntry, was_delayed: bool) -> bool {
    // A recovered summary may count too many entries as delayed. Once all remaining entries
    // count as delayed, each is deducted as such, so that both counts reach zero together.
    let counts_as_delayed = page.delayed == page.count || (page.delayed > 0 && was_delayed);
    if counts_as_delayed {
        page.delayed -= 1;
    }

    page.count -= 1;
    page.bytes = page.bytes.saturating_sub(entry.content.length());
    if entry.head.due_ms().is_none() {
        page.arrived_ms = entry.head.arrived_ms;
    }
    counts_as_delayed
}

#[inline]
fn waiting_state(is_delayed: bool) -> State {
    if is_delayed {
        State::Scheduled
    } else {
        State::Available
    }
}

impl Pager {
    /// Returns how many bodies to load at `from`, up to `max`, and keeps their entries in memory
    /// meanwhile. If the entry itself must be loaded first, asks for that and returns `None`.
    pub(crate) fn resident_run(
        &mut self,
        entries: &mut Entries,
        level: u8,
        from: Sequence,
        max: u32,
    ) -> Option<u32> {
        let list = entries.try_list_mut(level)?;
        let state = list.find(from).map(|place| list.slot(place).packed.state());
        let is_resident = match state {
            Some(State::Available | State::Acquired) => true,
            // A hold reads its entry. But a cursor names such a position when it needs the page.
            Some(State::Scheduled | State::Removing) => list.pages.covering(from).is_none(),
            _ => false,
        };
        if !is_resident {
            self.want(level, from);
            return None;
        }

        // The run of resident entries ends at the next page.
        let paged_boundary = list
            .pages
            .paged_boundary_from(from)
            .unwrap_or(Sequence::MAX);
        let run = list
            .from(from)
            .take_while(|slot| slot.sequence <= paged_boundary);
        let max = max.min(self.load_entries.max(1) as u32);
        let (count, last) = (1..=max).zip(run).last()?;
        let last = last.sequence;
        list.pages.touch(from..=last);
        Some(count)
    }

    /// Keeps the entries whose bodies have arrived, and asks for the next page if their reader is
    /// close to it.
    pub(crate) fn read_ahead(&mut self, entries: &mut Entries, level: u8, from: Sequence) {
        let Some(list) = entries.try_list_mut(level) else {
            return;
        };
        list.pages.touch(from..=from);

        let Some(paged_boundary) = list.pages.paged_boundary_from(from) else {
            return;
        };
        let is_within_one_load = list
            .from(from)
            .nth(self.load_entries as usize)
            .is_none_or(|slot| slot.sequence >= paged_boundary);
        if is_within_one_load {
            self.want(level, paged_boundary);
        }
    }
}
