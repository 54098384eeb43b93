//! Writes new index pages with a block, and refreshes stale ones.

use super::blocks::{BlockPlan, Writer};
use super::reads::{Reads, Waiter};
use super::segments::Segments;
use super::space::DiskSpace;
use crate::checkpointer::Checkpointer;
use crate::index::{Draft, Index, Place};
use crate::io::{IoError, IoErrorKind};
use crate::page::{Extent, Page, PageKey};
use crate::record::{BATCH_BYTES, copies_meta};
use packhorse_model::QueueId;

/// A block may page one entry for this many bytes of its metadata, and one for each that it
/// relocates. That is more entries than the block can add, so paging keeps up.
const META_BYTES_PER_ENTRY: usize = 32;
/// Pages that a block may write in addition, to work off a backlog.
const EXTRA_PAGES: usize = 4;

/// Returns whether a block may have pages.
pub(super) fn may_write(writer: &Writer, segments: &Segments, space: &DiskSpace) -> bool {
    !writer.is_closing() && !segments.is_blocked() && space.capacity().body_bytes > 0
}

/// Returns whether pages need a block even if no batch waits, as after an upgrade or a large commit.
pub(super) fn are_due(
    index: &Index,
    writer: &Writer,
    segments: &Segments,
    space: &DiskSpace,
) -> bool {
    index.is_overfull() && may_write(writer, segments, space)
}

/// The pages that end a block, as a batch of their own.
#[derive(Default)]
pub(super) struct PageBatch {
    pub(super) drafts: Vec<Draft>,
    pub(super) meta: Vec<u8>,
    pub(super) content: u64,
}

impl PageBatch {
    /// Drafts the pages for a block whose segment has `free_bytes` left, out of `segment_capacity`.
    pub(super) fn draft(
        index: &mut Index,
        plan: &BlockPlan,
        free_bytes: u64,
        segment_capacity: u64,
    ) -> PageBatch {
        let budget = plan.meta_bytes / META_BYTES_PER_ENTRY
            + plan.relocated.len()
            + EXTRA_PAGES * index.pager.rules.page_entries;
        let max_bytes = ((free_bytes - plan.length) as usize).saturating_sub(BATCH_BYTES);
        let drafts = index.draft_pages(budget, max_bytes, segment_capacity as usize);
        if drafts.is_empty() {
            return PageBatch::default();
        }

        let pages: Vec<_> = drafts
            .iter()
            .map(|draft| (draft.queue, draft.page.extent))
            .collect();
        let content = pages
            .iter()
            .map(|(_, extent)| u64::from(extent.length))
            .sum();
        PageBatch {
            drafts,
            meta: copies_meta(&[], &pages),
            content,
        }
    }
}

/// Refreshes stale pages in rounds, one page at a time.
#[derive(Debug, Default)]
pub(super) struct Refresher {
    round: Vec<(QueueId, PageKey)>,
    reading: Option<(QueueId, PageKey)>,
    next_round_us: Option<u64>,
}

impl Refresher {
    /// Trims the page cache, and schedules the refresh and the checkpoint that changes to pages call
    /// for. Returns whether the side lane has a new deadline.
    pub(super) fn maintain(
        &mut self,
        index: &mut Index,
        writer: &Writer,
        checkpoints: &mut Checkpointer,
        now_us: u64,
    ) -> bool {
        index.pager.trim_cache(writer.durable_end());
        let is_scheduled = self.schedule(index, now_us);
        if index.pager.wants_checkpoint(checkpoints.every_entries()) {
            checkpoints.make_due();
        }
        is_scheduled
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.next_round_us
    }

    /// Schedules a round if pages are stale. Returns whether that set a new deadline.
    pub(super) fn schedule(&mut self, index: &Index, now_us: u64) -> bool {
        let is_new = !index.pager.stale.is_empty() && self.next_round_us.is_none();
        if is_new {
            self.next_round_us = Some(now_us + index.pager.rules.refresh_us());
        }
        is_new
    }

    /// Makes a scheduled round due now.
    pub(super) fn hasten(&mut self, now_us: u64) {
        if let Some(at_us) = &mut self.next_round_us {
            *at_us = now_us;
        }
    }

    /// Estimates the bytes of removed retained messages that only stale pages keep alive.
    pub(super) fn trimmed_bytes(&self, index: &Index) -> u64 {
        let stale = index
            .pager
            .stale
            .iter()
            .chain(&self.round)
            .chain(&self.reading);
        stale
            .filter(|(queue, _)| queue.is_retention_queue())
            .filter_map(|&(queue, key)| index.get(queue)?.pages.get(key))
            .map(Page::removed_bytes)
            .sum()
    }

    pub(super) fn begin_round_if_due(&mut self, index: &mut Index, now_us: u64) {
        if self.next_round_us.is_some_and(|at_us| at_us <= now_us) {
            self.next_round_us = None;
            self.round.append(&mut index.pager.stale);
        }
    }

    /// Reads the round's next page. Returns whether it left pages that are not durable yet for a
    /// later round.
    pub(super) fn read_next(
        &mut self,
        index: &mut Index,
        durable_end: Place,
        reads: &mut Reads,
    ) -> bool {
        let mut has_deferred = false;
        while self.reading.is_none()
            && index.can_page()
            && let Some((queue, key)) = self.round.pop()
        {
            match index.stale_extent(queue, key) {
                Some(extent) if durable_end.covers(extent.place) => {
                    self.reading = Some((queue, key));
                    reads.await_page(queue, extent, Waiter::Refresh(key));
                }
                Some(_) => {
                    index.pager.stale.push((queue, key));
                    has_deferred = true;
                }
                None => {}
            }
        }

        has_deferred
    }

    /// Ends the read of a page. Returns whether the page can be refreshed now. Otherwise it returns
    /// to the round.
    pub(super) fn on_read(
        &mut self,
        queue: QueueId,
        key: PageKey,
        extent: Extent,
        index: &Index,
    ) -> bool {
        self.reading = None;
        let can_refresh = index.can_page() && index.stale_extent(queue, key) == Some(extent);
        if !can_refresh {
            self.round.push((queue, key));
        }
        can_refresh
    }
}

/// Fails if the index still needs a page that could not be read. An unneeded page is no damage,
/// because its segment may have been recycled during the read.
pub(super) fn check_unneeded(
    index: &Index,
    queue: QueueId,
    extent: Extent,
    cause: &str,
) -> Result<(), IoError> {
    let Some(what) = index.describe_damage(queue, extent) else {
        return Ok(());
    };

    let text = format!(
        "{cause} at offset {}: {what}; run `packhorse journal verify`",
        extent.place.offset
    );
    Err(IoError {
        kind: IoErrorKind::Other,
        text,
    })
}
