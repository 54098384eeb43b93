//! Keeps most entries of a deep queue in the store only (`docs/decisions/0030-queue-paging.md`).
//!
//! A *paged* entry is ready or delayed, has no slot, and is counted in a [`Page`] of its level. A
//! reader that reaches a page which may have a ready entry asks for it and waits, so no entry is
//! overtaken.
//!
//! A consumer, browser, lane or search must wait at the boundary to the paged entries.

mod page_in;
mod page_out;
mod pages;
mod sequences;

pub(crate) use pages::Pages;
pub(crate) use sequences::{Bitmap, SPAN, SequenceSet};

use crate::consumers::Consumers;
use crate::entries::{Entries, HIGHEST_LEVEL};
use crate::entry::State;
use crate::footprint::{Empty, Lazy};
use crate::input::Turn;
use crate::matching::Matching;
use crate::timers::Timers;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::ops::Range;
use packhorse_model::{Sequence, SortedMap, SortedSet};
use packhorse_store::{LoadEntries, RecoveredPage, Summary, Ticket};
use page_out::Sweep;
use pages::Page;

/// How much of a queue stays in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// Paging begins when more waiting entries than this are in memory.
    pub entries: u64,
    /// Entries per page, which is also the size of the largest load.
    pub page_entries: u64,
}

impl Window {
    /// Returns a window. Both sizes are at least 1.
    pub fn new(entries: u64, page_entries: u64) -> Window {
        Window {
            entries: entries.max(1),
            page_entries: page_entries.clamp(1, u32::MAX.into()),
        }
    }

    /// The depth above which a queue begins to page. For fewer entries, a page takes more memory
    /// than it frees.
    #[inline]
    pub(crate) fn threshold(self) -> u64 {
        self.entries.max(self.page_entries / 128)
    }

    /// Returns how many entries stay in memory in each of three regions: the queue's head, its
    /// tail, and the entries whose timers run out next.
    fn kept_per_region(self) -> u64 {
        self.entries.div_ceil(8)
    }

    /// Returns how many entries are loaded for a reader at a time.
    fn load_entries(self) -> u64 {
        self.kept_per_region()
            .clamp(self.page_entries.div_ceil(8), self.page_entries)
    }
}

/// A page whose timer has run out. Those with delayed entries sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct OverduePage {
    only_expires: bool,
    last: Sequence,
    level: u8,
}

impl OverduePage {
    fn of(summary: &Summary) -> OverduePage {
        OverduePage {
            only_expires: summary.delayed == 0,
            last: summary.last,
            level: summary.level,
        }
    }
}

/// Tracks paged entries and requests for them. It is allocated only while a queue exceeds its
/// window, or has paged or pinned entries.
#[derive(Debug, Default)]
pub(crate) struct Pager {
    /// The paged entries of all levels. A load is filtered by this set, because the store may also
    /// return entries that are resident or gone.
    paged: SequenceSet,
    count: u64,
    bytes: u64,
    /// The levels and positions at which readers wait, oldest first.
    wanted: Lazy<VecDeque<(u8, Sequence)>>,
    /// Paged entries that must be loaded although no reader waits.
    needed: Lazy<SortedSet<Sequence>>,
    overdue: Lazy<SortedSet<OverduePage>>,
    loading: Option<LoadEntries>,
    /// The part of the highest level that recovery has left in the store, and that has not been
    /// loaded since. Any of its entries may have the highest priority.
    unread: Range<Sequence>,
    /// Entries that stay in memory, by the token of the operation that uses them.
    pins: Lazy<SortedMap<u64, SequenceSet>>,
    sweep: Option<Box<Sweep>>,
    /// The number of entries that the last sweep had to leave in memory.
    unpageable: u64,
    /// The size of the window that the last sweep used.
    swept_for: u64,
    /// The size of the current window.
    window_entries: u64,
    /// [`Window::load_entries`] of the current window.
    load_entries: u64,
}

impl Empty for Pager {
    const EMPTY: &'static Pager = &Pager {
        paged: SequenceSet::EMPTY,
        count: 0,
        bytes: 0,
        wanted: Lazy::NEW,
        needed: Lazy::NEW,
        overdue: Lazy::NEW,
        loading: None,
        unread: 0..0,
        pins: Lazy::NEW,
        sweep: None,
        unpageable: 0,
        swept_for: 0,
        window_entries: 0,
        load_entries: 0,
    };
}

impl Pager {
    /// Asks for the page that covers a position.
    #[cold]
    pub(crate) fn want(&mut self, level: u8, sequence: Sequence) {
        if !self.wanted.contains(&(level, sequence)) {
            self.wanted.push_back((level, sequence));
        }
    }

    /// Notes that a non-persistent entry is now in the store, so that a sweep can page it out.
    pub(crate) fn on_spilled(&mut self) {
        self.unpageable = self.unpageable.saturating_sub(1);
    }

    /// The number of paged entries, and the length of their contents.
    #[inline]
    pub(crate) fn totals(&self) -> (u64, u64) {
        (self.count, self.bytes)
    }

    /// The number of ready and scheduled entries in memory.
    #[inline]
    pub(crate) fn resident(&self, entries: &Entries) -> u64 {
        entries.counts().of(State::Available) + entries.counts().of(State::Scheduled) - self.count
    }

    /// Returns the number of paged entries that count as scheduled. Visits every page.
    pub(crate) fn delayed(entries: &Entries) -> u64 {
        entries
            .lists()
            .flat_map(|list| list.pages.summaries())
            .map(|page| page.delayed)
            .sum()
    }

    pub(crate) fn window_entries(&self) -> u64 {
        self.window_entries
    }

    pub(crate) fn first_from(&self, from: Sequence) -> Option<Sequence> {
        self.paged.first_from(from)
    }

    pub(crate) fn sequences(&self) -> &SequenceSet {
        &self.paged
    }

    pub(crate) fn contains(&self, sequence: Sequence) -> bool {
        self.paged.contains(sequence)
    }

    /// Returns the first position of the highest level that may be a ready entry of unknown priority.
    pub(crate) fn first_unread(&self, entries: &Entries) -> Option<Sequence> {
        let list = entries.reader().list(HIGHEST_LEVEL)?;
        let paged_boundary = list.pages.paged_boundary_from(self.unread.start)?;
        self.unread
            .contains(&paged_boundary)
            .then_some(paged_boundary)
    }

    pub(crate) fn pin(&mut self, token: u64, sequence: Sequence) {
        self.pins
            .entry(token)
            .or_default()
            .insert(sequence..sequence.saturating_add(1));
        self.need(sequence);
    }

    pub(crate) fn unpin(&mut self, token: u64) {
        if let Some(pinned) = self.pins.remove(&token) {
            self.unpageable = self.unpageable.saturating_sub(pinned.len());
        }
    }

    /// Requests the load of an entry if it is paged.
    pub(crate) fn need(&mut self, sequence: Sequence) {
        if self.contains(sequence) {
            self.needed.insert(sequence);
        }
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.wanted.release_if(VecDeque::is_empty);
        self.needed.release_if(SortedSet::is_empty);
        self.overdue.release_if(SortedSet::is_empty);
        self.pins.release_if(SortedMap::is_empty);
    }

    pub(crate) fn has_overdue_pages(&self) -> bool {
        !self.overdue.is_empty()
    }

    pub(crate) fn has_needed(&self) -> bool {
        !self.needed.is_empty()
    }

    /// Returns whether the delay of a paged entry may have ended.
    pub(crate) fn has_due_pages(&self) -> bool {
        self.overdue.first().is_some_and(|page| !page.only_expires)
    }

    pub(crate) fn audit(&self, entries: &Entries) -> Result<(), &'static str> {
        let lists = || entries.lists();
        let pages = || lists().flat_map(|list| list.pages.summaries());
        let count: u64 = pages().map(|page| page.count).sum();
        let bytes: u64 = pages().map(|page| page.bytes).sum();
        if (count, bytes) != self.totals() || count != self.paged.len() {
            return Err("the paged entries are miscounted");
        }

        if !lists().all(|list| {
            list.pages
                .summaries()
                .is_sorted_by(|page, next| page.last < next.first)
        }) {
            return Err("pages overlap");
        }

        if count > 0
            && lists()
                .flat_map(|list| list.live())
                .any(|slot| self.contains(slot.sequence))
        {
            return Err("an entry is both paged and resident");
        }
        Ok(())
    }
}

/// Moves entries between their lists and their pages. Their timers and the matcher's indexes move
/// with them.
pub(crate) struct Paging<'a> {
    pub(crate) pager: &'a mut Lazy<Pager>,
    pub(crate) entries: &'a mut Entries,
    pub(crate) timers: &'a mut Lazy<Timers>,
    pub(crate) matching: &'a mut Matching,
    pub(crate) consumers: &'a Consumers,
}

impl Paging<'_> {
    /// Marks a page as overdue, so that it is loaded. Its first delay or time to live has ended.
    pub(crate) fn on_page_timer(&mut self, level: u8, last: Sequence, turn: &Turn<'_>) {
        let mut page = self.take_page(level, last);
        page.is_overdue = true;
        self.put_page(page, turn);
    }

    /// Removes the page that ends at `last` from its list, the timers and the totals. To change a
    /// page, take it and [put it back](Self::put_page).
    fn take_page(&mut self, level: u8, last: Sequence) -> Page {
        let page = self.entries.list_mut(level).pages.remove(last);
        if let Some(timer) = page.timer() {
            self.timers.remove_page(timer);
        }

        let pager = &mut **self.pager;
        pager.overdue.remove(&OverduePage::of(&page.summary));
        pager.count -= page.summary.count;
        pager.bytes -= page.summary.bytes;
        page
    }

    /// Adds a page to its list, the timers and the totals.
    fn put_page(&mut self, page: Page, turn: &Turn<'_>) {
        let summary = page.summary;
        let pager = &mut **self.pager;
        pager.count += summary.count;
        pager.bytes += summary.bytes;
        if page.is_overdue {
            pager.overdue.insert(OverduePage::of(&summary));
        }

        self.entries.list_mut(summary.level).pages.insert(page);
        if let Some(timer) = page.timer() {
            self.timers.add_page(timer, turn);
        } else if summary.delayed > 0 {
            // The page is overdue, so cursors that skipped it as delayed may now find ready
            // entries.
            self.recall_cursors(summary.level, summary.first);
        }
    }

    /// Makes the lanes and searches that have passed a position look at it again.
    fn recall_cursors(&mut self, level: u8, sequence: Sequence) {
        self.entries.list_mut(level).announce(sequence);
        if let Some(matcher) = self.matching.matcher_mut() {
            matcher.recall(level, sequence, self.entries.counts().live_count());
        }
    }

    /// Adds the entries that recovery has left in the store, as one page per level. Neighboring
    /// pages are merged up to `joined` entries.
    pub(crate) fn recover_page(&mut self, page: RecoveredPage, joined: u64, turn: &Turn<'_>) {
        for range in page.sequences {
            self.pager.paged.insert(range);
        }

        for mut summary in page.levels.into_iter().filter(|summary| summary.count > 0) {
            // Drop the timers that have ended or do not apply here. `u64::MAX` means none.
            if !self.entries.runs_timers() || summary.last_due_ms <= turn.broker_ms {
                summary.delayed = 0;
                summary.first_due_ms = u64::MAX;
            }
            if !self.entries.runs_timers() || self.entries.policy().expiry.is_none() {
                summary.expires_ms = u64::MAX;
            }
            summary.delayed = summary.delayed.min(summary.count);
            self.entries.recover_summary(&summary);
            if summary.level == HIGHEST_LEVEL {
                self.pager.unread.end = self.pager.unread.end.max(summary.last + 1);
            }

            self.absorb_overlapping(&mut summary);
            self.absorb_preceding(&mut summary, joined);
            self.put_page(
                Page {
                    summary,
                    stored_by: Ticket(0),
                    is_overdue: false,
                },
                turn,
            );
        }
    }

    /// Merges the pages that overlap a recovered one into it, because pages must be disjoint.
    fn absorb_overlapping(&mut self, summary: &mut Summary) {
        loop {
            let pages = &self.entries.ensure_list(summary.level).pages;
            let last = match pages.at_or_after(summary.first) {
                Some(other) if other.summary.first <= summary.last => other.summary.last,
                _ => return,
            };
            summary.merge(&self.take_page(summary.level, last).summary);
        }
    }

    /// Merges the preceding page into a recovered one, if neither has a timer and together they
    /// have at most `max_entries`.
    fn absorb_preceding(&mut self, summary: &mut Summary, max_entries: u64) {
        let pages = &self.entries.list(summary.level).pages;
        let has_timer = summary.first_due_ms.min(summary.expires_ms) != u64::MAX;
        if let Some(before) = pages.before(summary.first)
            && before.summary.count + summary.count <= max_entries
            && before.timer().is_none()
            && !has_timer
        {
            summary.merge(&self.take_page(summary.level, before.summary.last).summary);
        }
    }
}
