//! Decides when segments are reviewed, which empty ones can be freed, and when a checkpoint is
//! brought forward to free more (`docs/formats/journal.md`, "Space").

use crate::checkpointer::{Checkpointer, Summary};

/// The review interval in µs is the segment size divided by this: one second at the default size.
const REVIEW_BYTES_PER_US: u64 = 64;
const MIN_REVIEW_US: u64 = 1_000;
const MAX_REVIEW_US: u64 = 2_000_000;
/// An early checkpoint must free at least this many times its own size.
const CHECKPOINT_GAIN: u64 = 16;

/// The schedule of reviews. A *review* frees empty segments, and starts compaction or a checkpoint
/// if that is worthwhile.
#[derive(Debug)]
pub(super) struct Reclaimer {
    /// Without checkpoints no segment is ever freed.
    is_enabled: bool,
    segment_bytes: u64,
    /// After this long without a batch the log counts as idle.
    idle_us: u64,
    /// `None` if a review would find nothing new.
    review_at_us: Option<u64>,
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
            review_at_us: Some(now_us),
            last_batch_us: now_us,
            older: None,
        }
    }

    /// The interval between reviews.
    pub(super) fn review_us(&self) -> u64 {
        (self.segment_bytes / REVIEW_BYTES_PER_US).clamp(MIN_REVIEW_US, MAX_REVIEW_US)
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.review_at_us
    }

    /// Schedules a review no later than `at_us`. Returns whether that changed the deadline.
    pub(super) fn schedule(&mut self, at_us: u64) -> bool {
        let is_earlier = self.is_enabled && self.review_at_us.is_none_or(|planned| planned > at_us);
        if is_earlier {
            self.review_at_us = Some(at_us);
        }
        is_earlier
    }

    /// Returns whether a review must happen now.
    pub(super) fn begin_review(&mut self, now_us: u64) -> bool {
        let due = self.review_at_us.take_if(|at_us| *at_us <= now_us);
        due.is_some() && self.is_enabled
    }

    pub(super) fn on_batch(&mut self, now_us: u64) {
        self.last_batch_us = now_us;
    }

    pub(super) fn last_batch_us(&self) -> u64 {
        self.last_batch_us
    }

    pub(super) fn idle_from_us(&self) -> u64 {
        self.last_batch_us.saturating_add(self.idle_us)
    }

    /// A checkpoint has become valid, and `older` is the one before it.
    pub(super) fn on_checkpoint(&mut self, older: Summary) {
        self.older = Some(older);
    }

    /// The last block that both checkpoints cover, if segments may be freed now.
    pub(super) fn covered_block(&self, checkpoints: &Checkpointer) -> Option<u64> {
        // A running checkpoint may already name a segment that has become empty since.
        if checkpoints.is_running() {
            return None;
        }
        self.older.as_ref().map(|older| older.block)
    }

    /// Returns whether a start from one of the two checkpoints may read this segment.
    pub(super) fn is_checkpointed(&self, id: u32, checkpoints: &Checkpointer) -> bool {
        // The newest can name a cold segment that was still empty for the older one.
        [self.older.as_ref(), checkpoints.newest()]
            .iter()
            .any(|checkpoint| checkpoint.is_none_or(|checkpoint| checkpoint.needs(id)))
    }

    /// Returns whether enough of the `empty` segments, given by id and size, wait for a checkpoint.
    /// While the log is idle, one is enough.
    pub(super) fn wants_checkpoint(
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
