//! Returns disk space: frees segments, and reviews them periodically to bring compaction and checkpoints forward
//! (`docs/formats/journal.md`, "Space").

use super::Log;
use crate::block::UNIT;
use crate::checkpointer::{Kept, Summary};
use crate::io::FileName;

/// Segments are reviewed once per microsecond for this many bytes of a segment: every second at the default size.
const REVIEW_BYTES_PER_US: u64 = 64;
const MIN_REVIEW_US: u64 = 1_000;
const MAX_REVIEW_US: u64 = 2_000_000;
/// An early checkpoint must free at least this many times its own size.
const CHECKPOINT_GAIN: u64 = 16;

#[derive(Debug)]
pub(super) struct Reclaimer {
    /// `None` if a review would find nothing new.
    review_at_us: Option<u64>,
    /// When the last block with a shard's batch was built.
    pub(super) last_batch_us: u64,
    /// The log is to continue in the next segment although the active one has room.
    pub(super) wants_roll: bool,
    /// The checkpoint before the newest, once this run has written one.
    older: Option<Summary>,
}

impl Reclaimer {
    pub(super) fn new(now_us: u64) -> Reclaimer {
        Reclaimer { review_at_us: Some(now_us), last_batch_us: now_us, wants_roll: false, older: None }
    }
}

impl Log {
    pub(super) fn review_us(&self) -> u64 {
        (self.supply.segment_bytes() / REVIEW_BYTES_PER_US).clamp(MIN_REVIEW_US, MAX_REVIEW_US)
    }

    pub(crate) fn next_review_us(&self) -> Option<u64> {
        self.reclaimer.review_at_us
    }

    /// Something has changed that a review should see.
    pub(super) fn review_soon(&mut self, now_us: u64) {
        self.review_at(now_us + self.review_us());
    }

    fn review_at(&mut self, at_us: u64) {
        if self.checkpoints.is_enabled() && self.reclaimer.review_at_us.is_none_or(|planned| planned > at_us) {
            self.reclaimer.review_at_us = Some(at_us);
            self.side = true;
        }
    }

    /// Reviews the segments if that is due.
    pub(super) fn review_segments(&mut self, now_us: u64) {
        let is_due = self.reclaimer.review_at_us.take_if(|at_us| *at_us <= now_us).is_some();
        if !is_due || self.closing || !self.checkpoints.is_enabled() {
            return;
        }
        let is_idle = now_us >= self.idle_from_us();
        if is_idle || self.is_space_tight() {
            self.close_empty_cold_segment();
        }
        self.free_segments();
        if is_idle {
            // Behind a half-full segment the next one stands ready. Moving on to it frees one of the two.
            let has_next = self.active.half_full() || (self.supply.ready() && !self.compactor.wants_segment);
            // The smallest segment is half full with the block that began it.
            let is_used = self.active.offset > 2 * UNIT;
            self.reclaimer.wants_roll |= has_next && is_used && self.index.live_in(self.active.id) == 0;
            self.supply.release_surplus();
        } else {
            self.review_at(self.idle_from_us());
        }
        self.plan_compaction(now_us);
        self.request_early_checkpoint(now_us);
    }

    fn idle_from_us(&self) -> u64 {
        self.reclaimer.last_batch_us.saturating_add(self.checkpoints.idle_us())
    }

    /// Asks for a checkpoint if enough empty segments wait for one, or any while the log is idle.
    fn request_early_checkpoint(&mut self, now_us: u64) {
        let is_waiting = |id| self.is_empty_segment(id) && self.is_checkpointed(id);
        let waiting = self.segments.range(..self.active.id).filter(|(id, _)| is_waiting(**id));
        let bytes: u64 = waiting.map(|(_, kept)| kept.size).sum();
        // A segment that is reused soon saves pre-writing a new one, which competes with the flushes.
        let worthwhile = (self.checkpoints.every_bytes() / 4)
            .max(self.supply.segment_bytes())
            .max(CHECKPOINT_GAIN * self.checkpoints.last_bytes());
        if !self.closing && (bytes >= worthwhile || (bytes > 0 && now_us >= self.idle_from_us())) {
            self.checkpoints.request(now_us);
        }
    }

    /// A checkpoint has become valid, and `older` is the one before it.
    pub(super) fn on_checkpoint(&mut self, older: Summary, now_us: u64) {
        self.reclaimer.older = Some(older);
        self.free_segments();
        self.request_early_checkpoint(now_us);
    }

    /// Returns whether the index refers to nothing in this segment and, unless it is the active one, never will.
    pub(super) fn is_empty_segment(&self, id: u32) -> bool {
        self.index.live_in(id) == 0 && !self.compactor.pins(id)
    }

    /// Returns whether a start from one of the two checkpoints may read this segment.
    fn is_checkpointed(&self, id: u32) -> bool {
        // The newest can name a cold segment that was still empty for the older one.
        [self.reclaimer.older.as_ref(), self.checkpoints.newest()].iter().any(|c| c.is_none_or(|c| c.needs(id)))
    }

    /// Gives back the segments that nothing needs any more.
    fn free_segments(&mut self) {
        // A running checkpoint may already name a segment that has become empty since.
        let Some(older) = self.reclaimer.older.as_ref().filter(|_| !self.checkpoints.busy()) else { return };
        let needed = |id: u32| {
            !self.is_empty_segment(id) || self.is_checkpointed(id) || self.jobs.values().any(|job| job.reads_from(id))
        };
        let (mut free, covered): (Vec<u32>, _) =
            (self.segments.keys().copied().filter(|id| !needed(*id)).collect(), older.block);
        free.retain(|id| !self.must_keep(FileName::Segment(*id)));
        for id in &free {
            let kept = self.segments.remove(id).expect("it was just found");
            self.status.segments -= 1;
            self.status.segment_bytes -= kept.size;
            self.supply.covers(covered);
            self.supply.give_back(*id, kept.size);
        }
        if !free.is_empty() {
            self.supply.end_give_back();
        }
    }

    pub(super) fn add_segment(&mut self, id: u32, kept: Kept) {
        self.segments.insert(id, kept);
        self.status.segments += 1;
        self.status.segment_bytes += kept.size;
    }

    /// Returns whether a block of `bytes` is to begin the next segment although the active one has room.
    pub(super) fn is_roll_due(&self, bytes: u64) -> bool {
        self.reclaimer.wants_roll && !self.closing && self.supply.ready_room().is_some_and(|room| room >= bytes)
    }
}
