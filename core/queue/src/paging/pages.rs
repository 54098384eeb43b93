//! The pages of one priority level. Their ranges are disjoint, but may include resident entries.

use crate::footprint::Lazy;
use crate::timers::Timer;
use alloc::collections::VecDeque;
use core::ops::RangeInclusive;
use packhorse_model::{Sequence, SortedMap, SortedSet};
use packhorse_store::{Summary, Ticket};

/// Bounds of the number of recently read ranges that stay in memory.
const MIN_RECENT: usize = 4;
const MAX_RECENT: usize = 32;

/// A range of paged entries, of which only a summary is in memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct Page {
    /// `delayed` counts the scheduled entries. The others are ready.
    pub(super) summary: Summary,
    /// The page may be loaded once this ticket is durable. Until then the store may be out of date.
    pub(super) stored_by: Ticket,
    /// A delay or time to live in the page has ended, so the page must be loaded.
    pub(super) is_overdue: bool,
}

impl Page {
    /// Returns the timer for the page's first delay or expiry, unless it has none or is overdue.
    pub(super) fn timer(&self) -> Option<Timer> {
        let at_ms = self.summary.first_due_ms.min(self.summary.expires_ms);
        if at_ms == u64::MAX || self.is_overdue {
            return None;
        }
        Some(Timer {
            at_ms,
            sequence: self.summary.last,
            level: self.summary.level,
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Pages {
    by_last: SortedMap<Sequence, Page>,
    /// The keys of the open pages, which may have a ready entry.
    open: SortedSet<Sequence>,
    /// The first sequence number of the first open page.
    paged_boundary: Option<Sequence>,
    /// Ranges that were read, the latest first.
    recent: Lazy<VecDeque<RangeInclusive<Sequence>>>,
}

impl Pages {
    /// Returns the first position that may be a paged, ready entry.
    #[inline]
    pub(crate) fn paged_boundary(&self) -> Option<Sequence> {
        self.paged_boundary
    }

    /// Returns the first position at or above `from` that may be a paged, ready entry.
    #[inline]
    pub(crate) fn paged_boundary_from(&self, from: Sequence) -> Option<Sequence> {
        if self.paged_boundary? >= from {
            return self.paged_boundary;
        }
        self.open
            .range(from..)
            .next()
            .map(|last| self.by_last[last].summary.first.max(from))
    }

    /// Returns whether this position may be a paged, ready entry.
    pub(crate) fn may_be_ready(&self, sequence: Sequence) -> bool {
        self.paged_boundary_from(sequence) == Some(sequence)
    }

    pub(crate) fn summaries(&self) -> impl Iterator<Item = &Summary> {
        self.by_last.values().map(|page| &page.summary)
    }

    /// Returns the earliest arrival in the first page and in the first open one.
    pub(crate) fn arrived_ms(&self) -> Option<u64> {
        let open = self.open.first().map(|last| &self.by_last[last].summary);
        self.summaries()
            .take(1)
            .chain(open)
            .map(|page| page.arrived_ms)
            .min()
    }

    pub(super) fn at_or_after(&self, sequence: Sequence) -> Option<&Page> {
        self.by_last.range(sequence..).next().map(|(_, page)| page)
    }

    pub(super) fn covering(&self, sequence: Sequence) -> Option<&Page> {
        self.at_or_after(sequence)
            .filter(|page| page.summary.first <= sequence)
    }

    pub(super) fn before(&self, sequence: Sequence) -> Option<&Page> {
        self.by_last
            .range(..sequence)
            .next_back()
            .map(|(_, page)| page)
    }

    pub(super) fn insert(&mut self, page: Page) {
        let Summary {
            first,
            last,
            count,
            delayed,
            ..
        } = page.summary;
        self.by_last.insert(last, page);

        let may_have_ready = count > delayed || page.is_overdue;
        if may_have_ready {
            self.open.insert(last);
            self.paged_boundary = Some(
                self.paged_boundary
                    .map_or(first, |paged_boundary| paged_boundary.min(first)),
            );
        }
    }

    pub(super) fn remove(&mut self, last: Sequence) -> Page {
        self.open.remove(&last);
        self.paged_boundary = self
            .open
            .first()
            .map(|last| self.by_last[last].summary.first);
        self.by_last
            .remove(&last)
            .expect("a page is named by its last sequence number")
    }

    /// Notes that a range is being read, so that sweeps leave it in memory.
    pub(super) fn touch(&mut self, range: RangeInclusive<Sequence>) {
        // If a known range includes the new one, move that to the front instead.
        let known = self
            .recent
            .iter()
            .position(|known| known.contains(range.start()) && known.contains(range.end()));
        let range = known.and_then(|at| self.recent.remove(at)).unwrap_or(range);

        self.recent.truncate(MAX_RECENT - 1);
        self.recent.push_front(range);
    }

    pub(super) fn limit_recent(&mut self, ranges: u64) {
        if let Some(recent) = self.recent.allocated() {
            recent.truncate(MIN_RECENT.max(ranges as usize));
        }
    }

    pub(super) fn clear_recent(&mut self) {
        self.recent = Lazy::NEW;
    }

    /// Returns the first recently read position at or above `from`.
    pub(super) fn recent_from(&self, from: Sequence) -> Sequence {
        let ranges = self.recent.iter().filter(|range| *range.end() >= from);
        ranges
            .map(|range| from.max(*range.start()))
            .min()
            .unwrap_or(Sequence::MAX)
    }
}
