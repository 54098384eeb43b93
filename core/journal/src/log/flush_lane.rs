//! The flush lane: builds blocks, and confirms their batches once they are durable.

use super::blocks::{Block, BlockPlan, Writer};
use super::operations::Work;
use super::pages::{self, PageBatch, Refresher};
use super::reads::Reads;
use super::reclaim::Reclaimer;
use super::segments::Segments;
use super::shards::Shards;
use super::snapshot::Retention;
use super::space::DiskSpace;
use crate::block;
use crate::checkpointer::Checkpointer;
use crate::index::Index;
use crate::io::{DiskOp, FileName};
use crate::preallocator::Preallocator;
use packhorse_model::{LargeId, Now};

/// From this many unflushed bytes a shard may be throttling its producers, unless the capacity is
/// smaller.
const BACKLOG_BYTES: u64 = 8 << 20;

/// The parts of the log that writing a block changes.
pub(super) struct FlushLane<'a> {
    pub(super) shards: &'a mut Shards,
    pub(super) index: &'a mut Index,
    pub(super) writer: &'a mut Writer,
    pub(super) segments: &'a mut Segments,
    pub(super) preallocator: &'a mut Preallocator,
    pub(super) reads: &'a mut Reads,
    pub(super) refresher: &'a mut Refresher,
    pub(super) space: &'a mut DiskSpace,
    pub(super) checkpoints: &'a mut Checkpointer,
    pub(super) reclaimer: &'a mut Reclaimer,
    pub(super) retention: &'a mut Retention,
    pub(super) side_due: &'a mut bool,
}

impl FlushLane<'_> {
    /// Builds the next block, which must be due, and applies it to the index.
    ///
    /// The index changes before the block is written, so it runs ahead of the disk. Confirms, reads
    /// of bodies and deletions of files therefore wait for [`FlushLane::on_flushed`].
    pub(super) fn next_block_io(&mut self, now: Now) -> Option<(Work, DiskOp)> {
        let plan = self.plan_block();

        // The block may have to wait for index pages to be read, or for a new segment.
        if !self.reads.resolve_sources(&plan.relocated, self.index) {
            return None;
        }
        if !self.roll_if_due(block::padded(plan.length), now.mono_us) {
            return None;
        }

        let pages = if pages::may_write(self.writer, self.segments, self.space) {
            PageBatch::draft(
                self.index,
                &plan,
                self.segments.active().free_bytes(),
                self.preallocator.max_block_bytes(),
            )
        } else {
            PageBatch::default()
        };
        let mut block = self
            .writer
            .build(&plan, &pages, self.segments.active(), now);
        let offset = self.segments.append(block.header.padded());
        let zeros = self.segments.pre_write();
        self.writer.append_zeros(&mut block, zeros);

        self.index.place_pages(pages.drafts, block.pages);
        // Resolve again, because the new pages may hold entries that this block relocates.
        self.reads.resolve_sources(&plan.relocated, self.index);
        let mut unlinks = Vec::new();
        self.index
            .apply(block.meta(), block.content, &mut unlinks)
            .expect("what was just encoded can be read");
        self.index.expire_marks(block.header.broker_ms);
        self.remove_when_durable(unlinks);

        self.schedule_side_work(&plan, &block, now.mono_us);

        let write = DiskOp::Write {
            name: FileName::Segment(self.segments.active().id),
            offset,
            pieces: block.pieces,
            sync: true,
        };
        let number = block.header.number;
        Some((Work::Block { number }, write))
    }

    /// Chooses the batches of the next block.
    #[inline]
    fn plan_block(&self) -> BlockPlan {
        // Use the rest of the active segment: on a small volume, skipping it could waste half of
        // the space.
        let preferred_bytes = if self.space.is_monitored() {
            Some(self.segments.active().free_bytes())
        } else {
            None
        };
        self.writer
            .plan(self.preallocator.max_block_bytes(), preferred_bytes)
    }

    /// Accounts for a new block, and wakes the side lane if the block gives it work.
    #[inline]
    fn schedule_side_work(&mut self, plan: &BlockPlan, block: &Block, now_us: u64) {
        *self.side_due |= self.space.consume(block.overhead_bytes, self.shards);
        let has_batches = block.header.count > 0;
        self.checkpoints
            .on_block(block.header.padded(), has_batches);
        *self.side_due |=
            self.refresher
                .maintain(self.index, self.writer, self.checkpoints, now_us);
        if plan.batches > 0 {
            self.reclaimer.on_batch(now_us);
            *self.side_due |= self.reclaimer.schedule_soon(now_us);
            self.preallocator.pause_fill(now_us);
        }

        let needs_next_segment =
            self.segments.active().is_half_full() && self.preallocator.is_idle();
        *self.side_due |= needs_next_segment || self.checkpoints.is_due(now_us);
    }

    /// Confirms the batches that a flush has made durable, and releases the files that waited for it.
    pub(super) fn on_flushed(&mut self, number: u64, now_us: u64) {
        // The backlog throttles all shards, including those that have no batch in it.
        if self.writer.unflushed_bytes()
            >= BACKLOG_BYTES.min(self.space.capacity().unflushed_bytes / 2)
        {
            self.shards.wake_all();
        }

        let unlinks = self.writer.on_flushed(number, now_us, self.shards);
        *self.side_due |= self.retention.remove(unlinks)
            || self.checkpoints.is_running()
            || self.writer.is_closed();
    }

    /// Deletes files of large messages once the block that released them, which is the last one, is
    /// durable.
    pub(super) fn remove_when_durable(&mut self, unlinks: Vec<LargeId>) {
        *self.side_due |= self.retention.remove(self.writer.defer_unlinks(unlinks));
    }

    /// Moves to the next segment if a block of `bytes` must or should begin it. Returns false if
    /// the block has to wait.
    fn roll_if_due(&mut self, bytes: u64, now_us: u64) -> bool {
        if bytes <= self.segments.active().free_bytes()
            && !is_roll_due(self.segments, self.writer, self.preallocator, bytes)
        {
            return true;
        }

        let was_requested = self.segments.wants_roll();
        if !self
            .segments
            .roll(self.writer.last_block() + 1, bytes, self.preallocator)
        {
            *self.side_due = true;
            return false;
        }

        if was_requested {
            self.space.measure_soon();
            *self.side_due = true;
        }

        *self.side_due |= self.reclaimer.schedule_soon(now_us);
        true
    }
}

/// Returns whether a block of `bytes` should begin the next segment although the active one has
/// space.
pub(super) fn is_roll_due(
    segments: &Segments,
    writer: &Writer,
    preallocator: &Preallocator,
    bytes: u64,
) -> bool {
    segments.wants_roll()
        && !writer.is_closing()
        && preallocator.ready_bytes().is_some_and(|free| free >= bytes)
}

/// Returns when an idle log writes a block only to record the time, in monotonic µs.
///
/// Recovery takes the time of a crash from the last block. Once that time is past the expiry of
/// an exact mark, the marked message is no longer blamed for a crash.
pub(super) fn mark_expiry_us(index: &Index, writer: &Writer) -> Option<u64> {
    let expiry_ms = index.mark_expiry_ms()?;
    match writer.clock().mono_us(expiry_ms) {
        u64::MAX => None,
        at_us => Some(at_us),
    }
}
