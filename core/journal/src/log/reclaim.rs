//! Frees empty segments, and starts the compaction or checkpoint that lets more be freed
//! (`docs/formats/journal.md`, "Space").

use super::blocks::Writer;
use super::compaction::{CompactionContext, Compactor};
use super::loads::Loads;
use super::segments::Segments;
use super::snapshot::Retention;
use super::space::DiskSpace;
use crate::block::UNIT;
use crate::checkpointer::{Checkpointer, Summary};
use crate::index::Index;
use crate::io::FileName;
use crate::preallocator::Preallocator;

/// The cleanup interval in µs is the segment size divided by this: one second at the default size.
const CLEANUP_BYTES_PER_US: u64 = 64;
const MIN_CLEANUP_US: u64 = 1_000;
const MAX_CLEANUP_US: u64 = 2_000_000;
/// An early checkpoint must free at least this many times its own size.
const CHECKPOINT_GAIN: u64 = 16;

/// The segments, and every part of the log that can keep one in use or help to free it.
pub(super) struct ReclaimContext<'a> {
    pub(super) index: &'a mut Index,
    pub(super) segments: &'a mut Segments,
    pub(super) preallocator: &'a mut Preallocator,
    pub(super) checkpoints: &'a mut Checkpointer,
    pub(super) compactor: &'a mut Compactor,
    pub(super) retention: &'a mut Retention,
    pub(super) writer: &'a Writer,
    pub(super) space: &'a DiskSpace,
    pub(super) loads: &'a Loads,
}

impl ReclaimContext<'_> {
    /// Begins to free the empty segments if a measurement has found little space `available`.
    pub(super) fn reclaim_if_scarce(&mut self, available: Option<u64>, now_us: u64) {
        // Freeing a segment takes two checkpoints. Begin once the empty segments hold more than is
        // available, or producers could reach the watermark first.
        let is_scarce =
            |available| available < self.empty_segments().iter().map(|(_, size)| size).sum();
        if self.space.is_tight() || available.is_some_and(is_scarce) {
            self.reclaim_segments(now_us);
        }
    }

    /// Asks for a checkpoint if a segment is empty. Returns whether that segment will be freed.
    fn reclaim_segments(&mut self, now_us: u64) -> bool {
        !self.empty_segments().is_empty() && self.checkpoints.request(now_us)
    }

    /// Returns whether the next segment must wait for one that is being freed. Otherwise fast
    /// acknowledgements could outrun the checkpoints and use up the reserve.
    pub(super) fn must_reclaim_first(&mut self, now_us: u64) -> bool {
        self.preallocator.is_idle()
            && self.preallocator.is_nearly_exhausted()
            && (self.preallocator.is_reclaiming() || self.reclaim_segments(now_us))
    }

    /// Requests a roll if the active segment is used but holds nothing live, so that it can be
    /// freed.
    fn roll_past_empty_segment(&mut self) {
        let active = self.segments.active();
        // The preallocator prepares the next segment once the active one is half full.
        let has_next = active.is_half_full()
            || (self.preallocator.is_ready() && !self.compactor.wants_segment());
        // Require more than the header and one block, which alone fill half of the smallest
        // segment.
        let is_used = active.offset > 2 * UNIT;

        if has_next && is_used && self.index.live_in(active.id) == 0 {
            self.segments.request_roll();
        }
    }

    /// The id and size of each segment before the active one that the index does not refer to and
    /// never will.
    fn empty_segments(&self) -> Vec<(u32, u64)> {
        let full = self
            .segments
            .all()
            .range(..self.segments.active().id)
            .map(|(id, info)| (*id, info.size));
        full.filter(|(id, _)| self.index.live_in(*id) == 0 && !self.compactor.pins(*id))
            .collect()
    }

    /// Begins a pass of compaction if one is worthwhile. Returns whether a later cleanup may decide
    /// otherwise.
    fn plan_compaction(&mut self, now_us: u64) -> bool {
        let slice_entries = self.checkpoints.slice_entries() / 4;
        let cx = CompactionContext {
            index: self.index,
            segments: self.segments,
            preallocator: self.preallocator,
            writer: self.writer,
            space: self.space,
        };
        self.compactor.plan(&cx, slice_entries, now_us)
    }
}

/// Schedules and runs cleanups. Each frees empty segments, and starts compaction or a
/// checkpoint if that is worthwhile.
#[derive(Debug)]
pub(super) struct Reclaimer {
    /// Without checkpoints no segment is ever freed.
    is_enabled: bool,
    segment_bytes: u64,
    /// After this long without a batch the log counts as idle.
    idle_us: u64,
    /// `None` if a cleanup would find nothing new.
    cleanup_at_us: Option<u64>,
    /// When the last block with a shard's batch was built.
    last_batch_us: u64,
    /// The checkpoint before the newest, once this run has written one.
    older: Option<Summary>,
}

impl Reclaimer {
    pub(super) fn new(checkpoints: &Checkpointer, segment_bytes: u64, now_us: u64) -> Reclaimer {
        let is_enabled = checkpoints.is_enabled();
        let idle_us = checkpoints.idle_us();
        Reclaimer {
            is_enabled,
            segment_bytes,
            idle_us,
            cleanup_at_us: Some(now_us),
            last_batch_us: now_us,
            older: None,
        }
    }

    /// The interval between cleanups.
    pub(super) fn cleanup_us(&self) -> u64 {
        (self.segment_bytes / CLEANUP_BYTES_PER_US).clamp(MIN_CLEANUP_US, MAX_CLEANUP_US)
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.cleanup_at_us
    }

    /// Schedules a cleanup no later than `at_us`. Returns whether that changed the deadline.
    fn schedule(&mut self, at_us: u64) -> bool {
        let is_earlier =
            self.is_enabled && self.cleanup_at_us.is_none_or(|planned| planned > at_us);
        if is_earlier {
            self.cleanup_at_us = Some(at_us);
        }
        is_earlier
    }

    /// Schedules a cleanup within one interval. Returns whether that changed the deadline.
    #[inline]
    pub(super) fn schedule_soon(&mut self, now_us: u64) -> bool {
        self.schedule(now_us + self.cleanup_us())
    }

    /// Returns whether a cleanup must happen now.
    pub(super) fn begin_cleanup(&mut self, now_us: u64) -> bool {
        let due = self.cleanup_at_us.take_if(|at_us| *at_us <= now_us);
        due.is_some() && self.is_enabled
    }

    /// Frees empty segments, and starts compaction or a checkpoint if that would free more. Returns
    /// whether it scheduled another cleanup.
    pub(super) fn cleanup(&mut self, cx: &mut ReclaimContext<'_>, now_us: u64) -> bool {
        let is_idle = now_us >= self.idle_from_us();
        if is_idle || cx.space.is_tight() {
            cx.compactor.close_empty_cold_segment(cx.index);
        }
        self.free_segments(cx);

        let mut is_rescheduled = false;
        if is_idle {
            cx.roll_past_empty_segment();
            cx.preallocator.release_surplus();
        } else {
            is_rescheduled |= self.schedule(self.idle_from_us());
        }

        let may_compact_later = cx.plan_compaction(now_us);
        if may_compact_later {
            is_rescheduled |= self.schedule_soon(now_us);
        }

        self.request_early_checkpoint(cx, now_us);
        is_rescheduled
    }

    pub(super) fn on_batch(&mut self, now_us: u64) {
        self.last_batch_us = now_us;
    }

    pub(super) fn last_batch_us(&self) -> u64 {
        self.last_batch_us
    }

    fn idle_from_us(&self) -> u64 {
        self.last_batch_us.saturating_add(self.idle_us)
    }

    /// Frees the segments that a newly valid checkpoint releases. `older` is its predecessor.
    pub(super) fn on_checkpoint(
        &mut self,
        older: Summary,
        cx: &mut ReclaimContext<'_>,
        now_us: u64,
    ) {
        self.older = Some(older);
        self.free_segments(cx);
        self.request_early_checkpoint(cx, now_us);
    }

    /// Frees the empty segments that no checkpoint, load or snapshot needs.
    fn free_segments(&self, cx: &mut ReclaimContext<'_>) {
        let Some(covered) = self.covered_block(cx.checkpoints) else {
            return;
        };

        let needs_space = cx.space.stops_producers();
        let mut unneeded = Vec::new();
        for (id, _) in cx.empty_segments() {
            if self.is_checkpointed(id, cx.checkpoints) || cx.loads.reads_from(id) {
                continue;
            }
            // Check the snapshot last, because this revokes it if space is needed.
            if !cx.retention.must_keep(FileName::Segment(id), needs_space) {
                unneeded.push(id);
            }
        }

        cx.segments.free(&unneeded, covered, cx.preallocator);
    }

    fn request_early_checkpoint(&self, cx: &mut ReclaimContext<'_>, now_us: u64) {
        if !cx.writer.is_closing()
            && self.wants_checkpoint(&cx.empty_segments(), cx.checkpoints, now_us)
        {
            cx.checkpoints.request(now_us);
        }
    }

    /// The last block that both checkpoints cover, if segments may be freed now.
    fn covered_block(&self, checkpoints: &Checkpointer) -> Option<u64> {
        // A running checkpoint may already name a segment that has become empty since.
        if checkpoints.is_running() {
            return None;
        }
        self.older.as_ref().map(|older| older.block)
    }

    /// Returns whether a start from one of the two checkpoints may read this segment. A checkpoint
    /// that is not known counts as needing every segment.
    fn is_checkpointed(&self, id: u32, checkpoints: &Checkpointer) -> bool {
        // The newest can name a cold segment that was still empty for the older one.
        [self.older.as_ref(), checkpoints.newest()]
            .iter()
            .any(|checkpoint| checkpoint.is_none_or(|checkpoint| checkpoint.needs(id)))
    }

    /// Returns whether enough of the `empty` segments, given by id and size, wait for a checkpoint.
    /// While the log is idle, one is enough.
    fn wants_checkpoint(
        &self,
        empty: &[(u32, u64)],
        checkpoints: &Checkpointer,
        now_us: u64,
    ) -> bool {
        let bytes: u64 = empty
            .iter()
            .filter(|(id, _)| self.is_checkpointed(*id, checkpoints))
            .map(|(_, size)| size)
            .sum();

        // A segment that is reused soon saves pre-writing a new one, which competes with the
        // flushes.
        let worthwhile = (checkpoints.every_bytes() / 4)
            .max(self.segment_bytes)
            .max(CHECKPOINT_GAIN * checkpoints.last_bytes());
        bytes >= worthwhile || (bytes > 0 && now_us >= self.idle_from_us())
    }
}
