//! The side lane: everything that is neither a block nor a read for a shard. It decides which of the
//! preallocator, large files, compaction and checkpoints gets the disk next.

use super::blocks::Writer;
use super::compaction::{CompactionContext, Compactor, Progress};
use super::is_no_space;
use super::loads::Loads;
use super::operations::Work;
use super::pages::{self, Refresher};
use super::reads::Reads;
use super::reclaim::{ReclaimContext, Reclaimer};
use super::segments::Segments;
use super::shards::Shards;
use super::snapshot::Retention;
use super::space::{Allocation, DiskSpace};
use crate::checkpointer::Checkpointer;
use crate::index::Index;
use crate::io::{DiskOp, FileName, IoError, IoResult, Volume};
use crate::large::LargeFiles;
use crate::preallocator::{Preallocator, PreallocatorTask};
use packhorse_model::{LargeId, Now};
use packhorse_store::Event;

/// Which work goes ahead of its usual priority, so that none of it starves.
#[derive(Default)]
pub(super) struct SideTurns {
    /// Checkpoints alternate with the side lane's other work.
    is_checkpoint_turn: bool,
    /// The file of a large message was just created, so a deletion goes next.
    is_removal_turn: bool,
}

/// The parts of the log that the side lane works on.
pub(super) struct SideLane<'a> {
    pub(super) shards: &'a mut Shards,
    pub(super) index: &'a mut Index,
    pub(super) writer: &'a mut Writer,
    pub(super) segments: &'a mut Segments,
    pub(super) preallocator: &'a mut Preallocator,
    pub(super) large: &'a mut LargeFiles,
    pub(super) reads: &'a mut Reads,
    pub(super) loads: &'a Loads,
    pub(super) refresher: &'a mut Refresher,
    pub(super) space: &'a mut DiskSpace,
    pub(super) checkpoints: &'a mut Checkpointer,
    pub(super) compactor: &'a mut Compactor,
    pub(super) reclaimer: &'a mut Reclaimer,
    pub(super) retention: &'a mut Retention,
    pub(super) turns: &'a mut SideTurns,
    pub(super) side_due: &'a mut bool,
}

impl SideLane<'_> {
    /// Returns the side lane's next operation. The order of the checks is their priority.
    pub(super) fn next_side_io(&mut self, now: Now) -> Option<(Work, DiskOp)> {
        let now_us = now.mono_us;
        self.run_maintenance(now_us);

        if self.space.begin_measurement(now_us) {
            return Some((Work::Measure, DiskOp::Measure));
        }

        let is_wanted_early = self.compactor.wants_segment() || self.preallocator.is_full();
        if let Some(bytes) = self.segments.wanted_bytes(is_wanted_early)
            && !self.with_reclaimer(|_, cx| cx.must_reclaim_first(now_us))
        {
            self.preallocator
                .prepare(bytes, self.writer.last_block() + 1, now_us);
        }

        // A segment that flushes wait for goes first. Otherwise checkpoints alternate with all
        // other work.
        if !self.segments.is_blocked()
            && std::mem::take(&mut self.turns.is_checkpoint_turn)
            && let Some(op) = self.next_checkpoint_io(now)
        {
            return Some((Work::Checkpoint, op));
        }
        self.turns.is_checkpoint_turn = true;

        // A stream of large messages must not keep the reserve from being refilled.
        if self.space.is_monitored()
            && let Some((task, op)) = self.preallocator.next_urgent_io(now_us)
        {
            return Some((Work::Preallocator(task), op));
        }

        if let Some(io) = self.next_large_io(now_us) {
            return Some(io);
        }

        if let Some((task, op)) = self.preallocator.next_io(now_us) {
            return Some((Work::Preallocator(task), op));
        }

        let progress = self.with_compactor(|compactor, cx| compactor.advance(cx, now_us));
        if let Some(op) = self.on_compaction(progress, now_us) {
            return Some((Work::Compaction, op));
        }

        self.next_checkpoint_io(now)
            .map(|op| (Work::Checkpoint, op))
    }

    /// Starts the page refresh and the cleanup of segments, if they are due.
    fn run_maintenance(&mut self, now_us: u64) {
        self.refresher.begin_round_if_due(self.index, now_us);
        if !self.writer.is_closing() {
            let has_deferred_pages =
                self.refresher
                    .read_next(self.index, self.writer.durable_end(), self.reads);
            if has_deferred_pages {
                *self.side_due |=
                    self.refresher
                        .maintain(self.index, self.writer, self.checkpoints, now_us);
            }
        }

        if self.reclaimer.begin_cleanup(now_us) && !self.writer.is_closing() {
            *self.side_due |= self.with_reclaimer(|reclaimer, cx| reclaimer.cleanup(cx, now_us));
        }
    }

    /// Returns the next operation on a large message's file. Writes go before deletions, but each
    /// new file lets one deletion through. Consumed files would otherwise fill the disk and the page
    /// cache for as long as producers keep the lane busy.
    fn next_large_io(&mut self, now_us: u64) -> Option<(Work, DiskOp)> {
        if std::mem::take(&mut self.turns.is_removal_turn)
            && let Some(io) = self.next_removal_io()
        {
            return Some(io);
        }

        let Some((id, op)) = self.large.next_io(&self.writer.store(), now_us) else {
            return self.next_removal_io();
        };
        self.turns.is_removal_turn = matches!(op, DiskOp::Create { .. });
        let is_unlink = matches!(op, DiskOp::Unlink { .. });
        Some((Work::Large { id, is_unlink }, op))
    }

    fn next_removal_io(&mut self) -> Option<(Work, DiskOp)> {
        let id = self.retention.next_removal(self.space.stops_producers())?;
        let name = FileName::Large(id.0);
        Some((Work::Remove, DiskOp::Unlink { name }))
    }

    /// Passes a result to the preallocator. Unblocks the flush lane if the next segment is now
    /// ready, and tells the shards if the disk has become full or has space again.
    pub(super) fn on_preallocator_io(
        &mut self,
        task: PreallocatorTask,
        result: IoResult,
        now_us: u64,
    ) -> Result<(), IoError> {
        let outcome = self.preallocator.on_io(task, result, now_us);
        if task == PreallocatorTask::Recycling {
            *self.side_due |= self.reclaimer.schedule_soon(now_us);
        }

        if self.preallocator.is_ready() {
            self.segments.unblock();
        }

        // Whether the disk is full is known only once the preallocator has failed or succeeded.
        if self.preallocator.is_full() || self.preallocator.is_ready() {
            // A segment that only compaction wants is no reason to stop producers.
            let is_needed = self.segments.is_blocked() || self.segments.active().is_half_full();
            self.space.set_full(
                Allocation::Segment,
                self.preallocator.is_full() && is_needed,
                self.shards,
            );
        }

        outcome
    }

    /// Takes the result of an operation on a large message's file, and tells the shards of its
    /// progress or of a full disk.
    pub(super) fn on_large_io(
        &mut self,
        file: LargeId,
        is_unlink: bool,
        result: IoResult,
        now_us: u64,
    ) -> Result<(), IoError> {
        let no_space = is_no_space(&result);
        let events = self.large.on_io(file, result, now_us)?;

        if no_space {
            self.preallocator.release_for_large_files(now_us);
        }

        // On a monitored disk, the next measurement reports a waiting file as low space, because
        // the log itself can continue. Without a monitor, the disk counts as full until a write
        // succeeds or the file is deleted.
        let ends_wait = is_unlink || matches!(events[..], [(_, Event::LargeWritten { .. })]);
        if !self.space.is_monitored() && (self.large.is_waiting_for_space() || ends_wait) {
            self.space.set_full(
                Allocation::LargeFile,
                self.large.is_waiting_for_space(),
                self.shards,
            );
        }

        for (shard, event) in events {
            self.shards.send(shard, event);
        }
        Ok(())
    }

    /// Begins a checkpoint if one is due, and returns the running checkpoint's next operation.
    fn next_checkpoint_io(&mut self, now: Now) -> Option<DiskOp> {
        let needs_space = self.segments.is_blocked() && self.preallocator.is_full();
        let is_due = self.checkpoints.is_due(now.mono_us)
            || (self.writer.is_closed() && self.checkpoints.is_due_at_shutdown(now.mono_us))
            || (needs_space
                && self
                    .checkpoints
                    .is_due_for_space(now.mono_us, self.segments.all()));

        // Wait for the index, because a checkpoint covers whole blocks. Wait for due pages too, or
        // the checkpoint would copy the entries that are about to be paged.
        if is_due
            && !self.index.is_behind()
            && !pages::are_due(self.index, self.writer, self.segments, self.space)
            && !self.preallocator.is_reclaiming()
        {
            let position = self.writer.position(self.segments.active().end(), now);
            self.checkpoints.begin(position, self.index, now.mono_us);
        }

        let next_block = self.writer.last_block() + 1;
        let durable = self.writer.durable_block();
        self.checkpoints
            .next_io(self.index, self.segments.all(), next_block, durable)
    }

    /// Passes a result to the checkpointer. A completed checkpoint frees segments. One that found
    /// the disk full is repeated if a spare file can be deleted to make space.
    pub(super) fn on_checkpoint_io(
        &mut self,
        result: IoResult,
        now_us: u64,
    ) -> Result<(), IoError> {
        let no_space = is_no_space(&result);
        if let Some(older) = self.checkpoints.on_io(result, self.index, now_us)? {
            self.with_reclaimer(|reclaimer, cx| reclaimer.on_checkpoint(older, cx, now_us));
        }

        if no_space && self.preallocator.release_spare(now_us) {
            self.checkpoints.retry();
        }

        if !self.checkpoints.is_running() {
            self.space.measure_soon();
            *self.side_due |= self.reclaimer.schedule_soon(now_us);
        }
        Ok(())
    }

    pub(super) fn on_compaction_io(
        &mut self,
        result: IoResult,
        now_us: u64,
    ) -> Result<(), IoError> {
        let progress = self.with_compactor(|compactor, cx| compactor.on_io(result, cx, now_us))?;
        self.on_compaction(progress, now_us);
        Ok(())
    }

    /// Reacts to the compactor's progress. Returns the operation that it asks for, if any.
    fn on_compaction(&mut self, progress: Progress, now_us: u64) -> Option<DiskOp> {
        match progress {
            Progress::None => {}
            Progress::Io(op) => return Some(op),
            Progress::Moved => {
                self.checkpoints.mark_changed();
                self.compactor
                    .pause(self.reclaimer, self.space.is_tight(), now_us);
            }
            Progress::Ended => *self.side_due |= self.reclaimer.schedule_soon(now_us),
        }
        None
    }

    /// Takes a measurement of the volume.
    pub(super) fn on_measured(&mut self, volume: Option<Volume>, now_us: u64) {
        if !self.space.is_monitored() {
            return;
        }

        let mut available = None;
        if let Some(volume) = volume {
            self.preallocator.set_free_bytes(volume.free_bytes);
            available = Some(self.available_bytes());
        }

        self.space
            .on_measured(available, now_us, self.preallocator, self.shards);

        let trimmed_bytes = self.refresher.trimmed_bytes(self.index);
        // Segments on their way to the pool count neither as empty nor as available.
        if !self.preallocator.is_reclaiming() {
            self.space
                .report_shortfall(self.index, self.segments, trimmed_bytes, self.shards);
        }
        if trimmed_bytes > 0 && self.space.is_tight() {
            self.refresher.hasten(now_us);
            *self.side_due = true;
        }

        self.with_reclaimer(|_, cx| cx.reclaim_if_scarce(available, now_us));
    }

    /// Returns the space beyond the reserve that is left once everything submitted is written.
    fn available_bytes(&self) -> u64 {
        // A quota can refuse writes while the volume shows free space.
        if self.large.is_waiting_for_space() {
            return 0;
        }

        let free = self.preallocator.bytes_beyond_reserve() + self.segments.active().free_bytes();
        let unwritten = self.writer.waiting_bytes() + self.large.unwritten_bytes();
        free.saturating_sub(unwritten)
    }

    fn with_compactor<T>(
        &mut self,
        call: impl FnOnce(&mut Compactor, &mut CompactionContext<'_>) -> T,
    ) -> T {
        let mut cx = CompactionContext {
            index: self.index,
            segments: self.segments,
            preallocator: self.preallocator,
            writer: self.writer,
            space: self.space,
        };
        call(self.compactor, &mut cx)
    }

    fn with_reclaimer<T>(
        &mut self,
        call: impl FnOnce(&mut Reclaimer, &mut ReclaimContext<'_>) -> T,
    ) -> T {
        let mut cx = ReclaimContext {
            index: self.index,
            segments: self.segments,
            preallocator: self.preallocator,
            checkpoints: self.checkpoints,
            compactor: self.compactor,
            retention: self.retention,
            writer: self.writer,
            space: self.space,
            loads: self.loads,
        };
        call(self.reclaimer, &mut cx)
    }
}
