//! The running journal: [`Log`] takes batches, hands out disk operations and releases events.
//!
//! This file routes calls and I/O results between the components in `log/`, and decides which of
//! them runs next on each I/O lane.
//!
//! Must not know: file handles, clocks, the rules of queues.

mod blocks;
mod compaction;
mod loads;
mod operations;
mod overlap;
mod pages;
mod reads;
mod reclaim;
mod segments;
mod shards;
mod snapshot;
mod space;

use crate::block::{self, UNIT};
use crate::checkpointer::{Checkpointer, SegmentInfo};
use crate::compaction::Compaction;
use crate::head::LogHead;
use crate::index::{Index, Lookup, Request};
use crate::io::{DiskOp, FileName, IoDone, IoError, IoErrorKind, IoId, IoResult, Lane, Volume};
use crate::large::{self, LargeFiles};
use crate::page::{Extent, Outline, PageKey};
use crate::preallocator::{Preallocator, PreallocatorTask, Segment};
use crate::record::Encoded;
use crate::scrub::{ScrubCursor, ScrubDamage, ScrubStep};
use crate::snapshot::Snapshot;
use crate::space::{Space, SpaceMonitor};
use blocks::{Block, BlockPlan, Writer};
use bytes::Bytes;
use compaction::{CompactionContext, Compactor, Progress};
use loads::{LoadContext, Loads};
use operations::{Operations, Running, Work};
use packhorse_model::{
    BrokerClock, LargeId, Now, Planted, QueueId, ShardId, SortedMap, TxnId, planted,
};
use packhorse_store::{
    Capacity, Event, Failure, LargeOp, Load, LoadEntries, LoadLarge, Recovered, StoreStatus, Ticket,
};
use pages::{PageBatch, Refresher, check_unneeded};
use reads::{Purpose, Read, Reads, Waiter};
use reclaim::{ReclaimContext, Reclaimer};
use segments::Segments;
use shards::Shards;
use snapshot::Retention;
use space::{Allocation, DiskSpace};

/// From this many unflushed bytes a shard may be throttling its producers, unless the capacity is
/// smaller.
const BACKLOG_BYTES: u64 = 8 << 20;
/// With this many recent bytes unconsumed, the shards are unlikely to keep new bodies in memory
/// until their delivery.
const LAG_BYTES: u64 = 32 << 20;

/// The state that recovery hands to a new log.
pub(crate) struct InitialState {
    pub(crate) store: [u8; 16],
    pub(crate) run: u32,
    pub(crate) started_at_ms: u64,
    pub(crate) now: Now,
    pub(crate) next_block: u64,
    pub(crate) chain: u32,
    pub(crate) active: Segment,
    pub(crate) segments: SortedMap<u32, SegmentInfo>,
    pub(crate) preallocator: Preallocator,
    pub(crate) monitor: Option<SpaceMonitor>,
    pub(crate) attic: Vec<FileName>,
    pub(crate) checkpoints: Checkpointer,
    pub(crate) compaction_allowance: Option<u64>,
    pub(crate) index: Index,
    pub(crate) recovered: Vec<Vec<Recovered>>,
    /// `None` if `recovered` lists every entry.
    pub(crate) pages: Option<Vec<Outline>>,
}

/// The running journal, as a state machine that performs no I/O and reads no clock.
///
/// A process has one log, which all shards share behind a lock that is held for microseconds. Its
/// methods are of four kinds:
///
/// 1. **Requests of shards:** [`submit`](Log::submit), [`large`](Log::large) and the loads. The
///    answers arrive through [`poll`](Log::poll). Batches become durable in the order of their
///    submission.
/// 2. **Driving the disk:** for each [`Lane`], take an operation from [`next_io`](Log::next_io),
///    run it outside the lock and pass the result to [`on_io`](Log::on_io). Then call
///    [`catch_up`](Log::catch_up) while the log [`is_behind`](Log::is_behind), and wake the shards
///    from [`take_wakes`](Log::take_wakes). A lane without work sleeps until
///    [`next_deadline`](Log::next_deadline), or until [`flush_due`](Log::flush_due),
///    [`side_due`](Log::side_due) or [`read_due`](Log::read_due) holds.
/// 3. **Administration:** snapshots, the scrub and [`close`](Log::close).
/// 4. **Queries,** which change nothing.
///
/// A failed write, flush, rename or sync ends the log: nothing is retried, and every shard gets
/// [`Event::Failed`].
pub struct Log {
    shards: Shards,
    index: Index,

    // Writing.
    writer: Writer,
    segments: Segments,
    preallocator: Preallocator,
    large: LargeFiles,

    // Reading.
    reads: Reads,
    loads: Loads,
    refresher: Refresher,

    // Returning disk space.
    space: DiskSpace,
    checkpoints: Checkpointer,
    compactor: Compactor,
    reclaimer: Reclaimer,
    retention: Retention,

    operations: Operations,
    /// The side lane may have work, or a new deadline.
    side_due: bool,
    /// Checkpoints alternate with the side lane's other work.
    is_checkpoint_turn: bool,
    /// The file of a large message was just created, so a deletion goes next.
    is_removal_turn: bool,
    failed: Option<Failure>,
}

/// Requests of shards.
impl Log {
    pub(crate) fn new(initial: InitialState) -> Log {
        let segment_bytes = initial.preallocator.segment_bytes();
        Log {
            writer: Writer::new(&initial),
            shards: Shards::new(initial.recovered, initial.pages),
            index: initial.index,
            segments: Segments::new(initial.active, initial.segments),
            preallocator: initial.preallocator,
            large: LargeFiles::default(),
            reads: Reads::default(),
            loads: Loads::default(),
            refresher: Refresher::default(),
            space: DiskSpace::new(initial.monitor, initial.attic),
            compactor: Compactor::new(initial.compaction_allowance, segment_bytes),
            reclaimer: Reclaimer::new(&initial.checkpoints, segment_bytes, initial.now.mono_us),
            checkpoints: initial.checkpoints,
            retention: Retention::default(),
            operations: Operations::default(),
            side_due: true,
            is_checkpoint_turn: false,
            is_removal_turn: false,
            failed: None,
        }
    }

    /// Appends at most `limit` recovered items for a shard. Returns whether more remain.
    pub fn recover(&mut self, shard: ShardId, limit: usize, out: &mut Vec<Recovered>) -> bool {
        self.shards.recover(shard, limit, out)
    }

    /// Queues a shard's batch. Batches become durable in the order of all submissions.
    ///
    /// # Panics
    /// If the batch refers to a large message that is still being written, because a confirmed
    /// message could be lost.
    pub fn submit(&mut self, shard: ShardId, batch: Encoded, now: Now) -> Ticket {
        let ticket = self.shards.issue_ticket(shard);
        if self.failed.is_some() {
            return ticket;
        }

        for id in &batch.large {
            assert!(
                !self.large.is_incomplete(*id),
                "an Enqueue refers to large message {:x} before it is synced",
                id.0
            );
        }

        let bytes = self.writer.submit(shard.0, ticket, batch, now.mono_us);
        self.side_due |= self.space.consume(bytes, &mut self.shards);
        ticket
    }

    /// Queues an operation on the file of a large message.
    pub fn large(&mut self, shard: ShardId, op: LargeOp) {
        if self.failed.is_none() {
            if let LargeOp::Chunk { bytes, .. } = &op {
                self.space.consume(bytes.len() as u64, &mut self.shards);
            }
            self.large.step(shard.0, op);
            self.side_due = true;
        }
    }

    /// Requests bodies.
    pub fn load(&mut self, shard: ShardId, load: Load) {
        if self.failed.is_none() {
            self.with_loads(|loads, cx| {
                loads.search(shard.0, Lookup::new(Request::Bodies(load)), cx)
            });
        }
    }

    /// Requests entries.
    pub fn load_entries(&mut self, shard: ShardId, load: LoadEntries) {
        if self.failed.is_none() {
            self.with_loads(|loads, cx| {
                loads.search(shard.0, Lookup::new(Request::Entries(load)), cx)
            });
        }
    }

    /// Requests a part of a large message.
    pub fn load_large(&mut self, shard: ShardId, load: LoadLarge) {
        if self.failed.is_none() {
            self.reads.push(
                Purpose::Large {
                    shard: shard.0,
                    load,
                },
                large::read_op(load.id, load.offset, load.length),
            );
        }
    }

    /// Like [`Log::load`], for all priority levels and including entries that a branch holds. With
    /// `txn`, it loads the messages that this prepared branch adds to the queue, numbered by their
    /// index. No batch may be in flight.
    pub fn export(&mut self, shard: ShardId, load: Load, txn: Option<TxnId>) {
        self.with_loads(|loads, cx| match txn {
            Some(txn) => loads.read_bodies(shard.0, load, cx.index.export(&load, txn), cx),
            None => loads.search(shard.0, Lookup::new(Request::Export(load)), cx),
        });
    }

    /// Appends a shard's events since the last call.
    pub fn poll(&mut self, shard: ShardId, out: &mut Vec<Event>) {
        self.shards.poll(shard, out);
    }

    fn with_loads(&mut self, call: impl FnOnce(&mut Loads, &mut LoadContext<'_>)) {
        let Log {
            loads,
            index,
            writer,
            segments,
            reads,
            shards,
            ..
        } = self;
        call(
            loads,
            &mut LoadContext {
                index,
                writer,
                segments,
                reads,
                shards,
            },
        );
    }
}

/// Driving the disk.
impl Log {
    /// Returns the next operation of a lane, if there is one.
    pub fn next_io(&mut self, lane: Lane, now: Now) -> Option<(IoId, DiskOp)> {
        if self.failed.is_some() {
            return None;
        }

        let (work, op) = match lane {
            Lane::Flush => self.next_block_io(now)?,
            Lane::Side => {
                let next = self.next_side_io(now);
                self.side_due = next.is_some();
                next?
            }
            Lane::Read => {
                let read = self.reads.pop()?;
                let op = read.op.clone();
                (Work::Read(read), op)
            }
        };

        let id = self.operations.begin(work, &op);
        Some((id, op))
    }

    /// Takes the result of an operation.
    pub fn on_io(&mut self, id: IoId, result: IoResult, now: Now) {
        let Some(Running {
            work,
            verb,
            subject,
            ..
        }) = self.operations.finish(id)
        else {
            return;
        };
        if self.failed.is_some() {
            return;
        }

        // Any operation other than a flush or a read ran on the side lane, which may now continue.
        self.side_due |= !matches!(work, Work::Block { .. } | Work::Read(_));
        if is_no_space(&result) {
            self.space.measure_soon();
        }

        let now_us = now.mono_us;
        let outcome = match work {
            Work::Block { number } => result.map(|_| self.on_flushed(number, now_us)),
            Work::Preallocator(task) => self.on_preallocator_io(task, result, now_us),
            Work::Checkpoint => self.on_checkpoint_io(result, now_us),
            Work::Compaction => self.on_compaction_io(result, now_us),
            Work::Large { id, is_unlink } => self.on_large_io(id, is_unlink, result, now_us),
            Work::Remove => result.map(drop),
            Work::Measure => result.map(|done| self.on_measured(done.volume(), now_us)),
            Work::Read(read) => self.on_read(read, result, now_us),
        };

        if let Err(error) = outcome {
            self.fail(Failure {
                what: format!("the disk failed to {verb} {subject}: {}", error.text),
            });
        }
    }

    /// Records whether the driver is repeating the write of a block because the disk is full. The
    /// driver reports only the final result to [`Log::on_io`].
    pub fn set_block_waiting_for_space(&mut self, is_waiting: bool) {
        self.space
            .set_full(Allocation::Block, is_waiting, &mut self.shards);
        self.space.measure_soon();
        self.side_due = true;
    }

    /// Appends the shards that have new events. Wake them outside the lock.
    pub fn take_wakes(&mut self, out: &mut Vec<ShardId>) {
        self.shards.take_wakes(out);
    }

    /// Returns whether the flush lane has work now.
    pub fn flush_due(&self, now: Now) -> bool {
        if self.failed.is_some()
            || self.segments.is_blocked()
            || self.index.is_behind()
            || self.reads.is_blocking()
        {
            return false;
        }

        let wants_empty_block = || {
            self.pages_due()
                || self.is_roll_due(UNIT)
                || self
                    .mark_expiry_us()
                    .is_some_and(|at_us| at_us <= now.mono_us)
        };
        self.writer
            .is_due(now.mono_us, self.space.lazy_us(), wants_empty_block)
    }

    /// Returns whether the disk is so slow that flushes overlap as a rule. The driver should then
    /// meet the flush lane's deadline even while it is writing a block.
    pub fn staggers_flushes(&self) -> bool {
        self.writer.is_staggering()
    }

    /// Returns whether the side lane may have got work since it last had none.
    pub fn side_due(&self) -> bool {
        self.side_due && self.failed.is_none()
    }

    /// Returns whether the read lane has work.
    pub fn read_due(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Returns the monotonic time in µs at which a lane gets work if nothing else happens.
    pub fn next_deadline(&self, lane: Lane) -> Option<u64> {
        if self.failed.is_some() {
            return None;
        }

        match lane {
            Lane::Side => {
                // No checkpoint begins while pages are due.
                let checkpoint = if self.pages_due() {
                    None
                } else {
                    self.checkpoints.next_deadline()
                };
                let deadlines = [
                    self.preallocator.next_deadline(),
                    self.large.next_deadline(),
                    checkpoint,
                    self.refresher.next_deadline(),
                    self.next_cleanup_us(),
                    self.compactor.next_deadline(),
                    self.space.next_deadline(),
                ];
                deadlines.into_iter().flatten().min()
            }
            Lane::Read => None,
            Lane::Flush if self.segments.is_blocked() || self.reads.is_blocking() => None,
            Lane::Flush => {
                let next_block = self.writer.next_deadline(self.space.lazy_us());
                if !self.writer.is_drained() {
                    return next_block;
                }
                next_block.into_iter().chain(self.mark_expiry_us()).min()
            }
        }
    }

    /// Returns whether the index has not yet applied all transactions of the last block; see
    /// [`Log::catch_up`].
    pub fn is_behind(&self) -> bool {
        self.failed.is_none() && self.index.is_behind()
    }

    /// Applies up to [`Options::slice_operations`] more operations of decided transactions to the
    /// index. Call it while the log [`is_behind`](Log::is_behind), releasing the lock between
    /// calls. No further block is built until then.
    pub fn catch_up(&mut self) {
        if !self.is_behind() {
            return;
        }

        let mut unlinks = Vec::new();
        self.index
            .catch_up(self.index.slice(), &mut unlinks)
            .expect("what was just encoded can be read");
        self.remove_when_durable(unlinks);

        if !self.index.is_behind() {
            self.side_due = true;
            self.with_loads(Loads::unpark);
        }
    }

    /// Ends the log for good: drops all waiting work, and tells every shard.
    fn fail(&mut self, failure: Failure) {
        self.index.end_checkpoint();
        self.writer.discard_waiting();
        self.reads.clear();
        self.loads = Loads::default();
        self.shards.broadcast(|| Event::Failed(failure.clone()));
        self.failed = Some(failure);
    }
}

/// The flush lane.
impl Log {
    /// Builds the next block if one is due, and applies it to the index.
    ///
    /// The index changes before the block is written, so it runs ahead of the disk. Confirms, reads
    /// of bodies and deletions of files therefore wait for [`Log::on_flushed`].
    fn next_block_io(&mut self, now: Now) -> Option<(Work, DiskOp)> {
        if !self.flush_due(now) {
            return None;
        }

        let plan = self.plan_block();

        // The block may have to wait for index pages to be read, or for a new segment.
        if !self.reads.resolve_sources(&plan.relocated, &mut self.index) {
            return None;
        }
        if !self.roll_if_due(block::padded(plan.length), now.mono_us) {
            return None;
        }

        let pages = if self.may_write_pages() {
            PageBatch::draft(
                &mut self.index,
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
        self.reads.resolve_sources(&plan.relocated, &mut self.index);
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
        self.side_due |= self.space.consume(block.overhead_bytes, &mut self.shards);
        let has_batches = block.header.count > 0;
        self.checkpoints
            .on_block(block.header.padded(), has_batches);
        self.maintain_pages(now_us);
        if plan.batches > 0 {
            self.reclaimer.on_batch(now_us);
            self.cleanup_soon(now_us);
            self.preallocator.pause_fill(now_us);
        }

        let needs_next_segment =
            self.segments.active().is_half_full() && self.preallocator.is_idle();
        self.side_due |= needs_next_segment || self.checkpoints.is_due(now_us);
    }

    /// Confirms the batches that a flush has made durable, and resumes the work that waited for it.
    fn on_flushed(&mut self, number: u64, now_us: u64) {
        // The backlog throttles all shards, including those that have no batch in it.
        if self.writer.unflushed_bytes() >= BACKLOG_BYTES.min(self.capacity().unflushed_bytes / 2) {
            self.shards.wake_all();
        }

        let unlinks = self.writer.on_flushed(number, now_us, &mut self.shards);
        self.side_due |= self.retention.remove(unlinks)
            || self.checkpoints.is_running()
            || self.writer.is_closed();
        self.with_loads(Loads::unpark);
    }

    /// Deletes files of large messages once the block that released them, which is the last one, is
    /// durable.
    fn remove_when_durable(&mut self, unlinks: Vec<LargeId>) {
        self.side_due |= self.retention.remove(self.writer.defer_unlinks(unlinks));
    }

    /// Returns whether a block of `bytes` should begin the next segment although the active one has
    /// space.
    fn is_roll_due(&self, bytes: u64) -> bool {
        self.segments.wants_roll()
            && !self.writer.is_closing()
            && self
                .preallocator
                .ready_bytes()
                .is_some_and(|free| free >= bytes)
    }

    /// Moves to the next segment if a block of `bytes` must or should begin it. Returns false if
    /// the block has to wait.
    fn roll_if_due(&mut self, bytes: u64, now_us: u64) -> bool {
        if bytes <= self.segments.active().free_bytes() && !self.is_roll_due(bytes) {
            return true;
        }

        let was_requested = self.segments.wants_roll();
        if !self
            .segments
            .roll(self.writer.last_block() + 1, bytes, &mut self.preallocator)
        {
            self.side_due = true;
            return false;
        }

        if was_requested {
            self.space.measure_soon();
            self.side_due = true;
        }

        self.cleanup_soon(now_us);
        true
    }

    /// Returns when an idle log writes a block only to record the time, in monotonic µs.
    ///
    /// Recovery takes the time of a crash from the last block. Once that time is past the expiry of
    /// an exact mark, the marked message is no longer blamed for a crash.
    fn mark_expiry_us(&self) -> Option<u64> {
        let expiry_ms = self.index.mark_expiry_ms()?;
        match self.writer.clock().mono_us(expiry_ms) {
            u64::MAX => None,
            at_us => Some(at_us),
        }
    }

    fn may_write_pages(&self) -> bool {
        !self.writer.is_closing() && !self.segments.is_blocked() && self.capacity().body_bytes > 0
    }

    /// Returns whether pages need a block even if no batch waits, as after an upgrade or a large
    /// commit.
    fn pages_due(&self) -> bool {
        self.index.is_overfull() && self.may_write_pages()
    }

    /// Trims the page cache, and schedules the refresh and the checkpoint that changes to pages
    /// call for.
    fn maintain_pages(&mut self, now_us: u64) {
        self.index.pager.trim_cache(self.writer.durable_end());
        self.side_due |= self.refresher.schedule(&self.index, now_us);
        if self
            .index
            .pager
            .wants_checkpoint(self.checkpoints.every_entries())
        {
            self.checkpoints.make_due();
        }
    }
}

/// The read lane.
impl Log {
    /// Passes the result of a read to whatever waits for it.
    fn on_read(&mut self, read: Read, result: IoResult, now_us: u64) -> Result<(), IoError> {
        if let Purpose::Page { .. } = read.purpose {
            self.cleanup_soon(now_us);
        }

        // An I/O error may be transient, so the read is repeated once. A wrong checksum would only
        // repeat.
        if result.is_err() && !read.is_retry {
            self.reads.retry(read);
            return Ok(());
        }

        let bytes = |result: IoResult| result.ok()?.into_bytes();
        match read.purpose {
            Purpose::Bodies { job, read } => {
                self.loads
                    .on_read(job, read, bytes(result), &mut self.shards)
            }
            Purpose::Page { queue, extent } => self.on_page_read(queue, extent, result)?,
            Purpose::Large { shard, load } => {
                let bytes = bytes(result)
                    .and_then(|bytes| large::extract(load.id, load.offset, load.length, bytes));
                self.shards.send(
                    shard,
                    Event::LargeLoaded {
                        token: load.token,
                        bytes,
                    },
                );
            }
        }

        Ok(())
    }

    /// Resumes the waiters of a page. If the page is unreadable and still has entries, this returns
    /// an error that ends the log, because the entries are recorded nowhere else.
    fn on_page_read(
        &mut self,
        queue: QueueId,
        extent: Extent,
        result: IoResult,
    ) -> Result<(), IoError> {
        let bytes = match result {
            Ok(IoDone::Read(bytes)) if extent.matches(&bytes) => {
                self.index.pager.cache(extent.place, bytes.clone());
                bytes
            }
            other => {
                let cause = other
                    .as_ref()
                    .err()
                    .map_or("wrong checksum", |error| &error.text);
                check_unneeded(&self.index, queue, extent, cause)?;
                Bytes::new()
            }
        };

        for waiter in self.reads.take_waiters(extent.place) {
            match waiter {
                Waiter::Lookup(shard, mut lookup) => {
                    lookup.pages.push((extent.place, bytes.clone()));
                    self.with_loads(|loads, cx| loads.search(shard, lookup, cx));
                }
                Waiter::Relocation(keys) => {
                    self.reads.resolve_sources(&keys, &mut self.index);
                }
                Waiter::Refresh(key) => self.refresh_page(queue, key, extent, &bytes)?,
            }
        }

        self.index.pager.trim_cache(self.writer.durable_end());
        Ok(())
    }

    /// Refreshes a stale page that was just read, if the index still allows it.
    fn refresh_page(
        &mut self,
        queue: QueueId,
        key: PageKey,
        extent: Extent,
        bytes: &Bytes,
    ) -> Result<(), IoError> {
        self.side_due = true;
        if self.writer.is_closing() || !self.refresher.on_read(queue, key, extent, &self.index) {
            return Ok(());
        }

        // Only a checkpoint frees the segments that the page releases.
        self.checkpoints.mark_changed();
        if self.index.refresh_page(queue, key, bytes).is_err() {
            check_unneeded(&self.index, queue, extent, "wrong content")?;
        }
        Ok(())
    }
}

/// The side lane: everything that is neither a block nor a read for a shard.
impl Log {
    /// Starts the page refresh and the cleanup of segments, if they are due.
    fn run_maintenance(&mut self, now_us: u64) {
        self.refresher.begin_round_if_due(&mut self.index, now_us);
        if !self.writer.is_closing() {
            let has_deferred_pages = self.refresher.read_next(
                &mut self.index,
                self.writer.durable_end(),
                &mut self.reads,
            );
            if has_deferred_pages {
                self.maintain_pages(now_us);
            }
        }

        if self.reclaimer.begin_cleanup(now_us) && !self.writer.is_closing() {
            self.side_due |= self.with_reclaimer(|reclaimer, cx| reclaimer.cleanup(cx, now_us));
        }
    }

    /// Returns the side lane's next operation. The order of the checks is their priority.
    fn next_side_io(&mut self, now: Now) -> Option<(Work, DiskOp)> {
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
            && std::mem::take(&mut self.is_checkpoint_turn)
            && let Some(op) = self.next_checkpoint_io(now)
        {
            return Some((Work::Checkpoint, op));
        }
        self.is_checkpoint_turn = true;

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

    /// Returns the next operation on a large message's file. Writes go before deletions, but each
    /// new file lets one deletion through. Consumed files would otherwise fill the disk and the page
    /// cache for as long as producers keep the lane busy.
    fn next_large_io(&mut self, now_us: u64) -> Option<(Work, DiskOp)> {
        if std::mem::take(&mut self.is_removal_turn)
            && let Some(io) = self.next_removal_io()
        {
            return Some(io);
        }

        let Some((id, op)) = self.large.next_io(&self.writer.store(), now_us) else {
            return self.next_removal_io();
        };
        self.is_removal_turn = matches!(op, DiskOp::Create { .. });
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
    fn on_preallocator_io(
        &mut self,
        task: PreallocatorTask,
        result: IoResult,
        now_us: u64,
    ) -> Result<(), IoError> {
        let outcome = self.preallocator.on_io(task, result, now_us);
        if task == PreallocatorTask::Recycling {
            self.cleanup_soon(now_us);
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
                &mut self.shards,
            );
        }

        outcome
    }

    /// Takes the result of an operation on a large message's file, and tells the shards of its
    /// progress or of a full disk.
    fn on_large_io(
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
                &mut self.shards,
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
            && !self.pages_due()
            && !self.preallocator.is_reclaiming()
        {
            let position = self.writer.position(self.segments.active().end(), now);
            self.checkpoints
                .begin(position, &mut self.index, now.mono_us);
        }

        let next_block = self.writer.last_block() + 1;
        let durable = self.writer.durable_block();
        self.checkpoints
            .next_io(&mut self.index, self.segments.all(), next_block, durable)
    }

    /// Passes a result to the checkpointer. A completed checkpoint frees segments. One that found
    /// the disk full is repeated if a spare file can be deleted to make space.
    fn on_checkpoint_io(&mut self, result: IoResult, now_us: u64) -> Result<(), IoError> {
        let no_space = is_no_space(&result);
        if let Some(older) = self.checkpoints.on_io(result, &mut self.index, now_us)? {
            self.with_reclaimer(|reclaimer, cx| reclaimer.on_checkpoint(older, cx, now_us));
        }

        if no_space && self.preallocator.release_spare(now_us) {
            self.checkpoints.retry();
        }

        if !self.checkpoints.is_running() {
            self.space.measure_soon();
            self.cleanup_soon(now_us);
        }
        Ok(())
    }

    fn with_compactor<T>(
        &mut self,
        call: impl FnOnce(&mut Compactor, &mut CompactionContext<'_>) -> T,
    ) -> T {
        let Log {
            compactor,
            index,
            segments,
            preallocator,
            writer,
            space,
            ..
        } = self;
        call(
            compactor,
            &mut CompactionContext {
                index,
                segments,
                preallocator,
                writer,
                space,
            },
        )
    }

    fn on_compaction_io(&mut self, result: IoResult, now_us: u64) -> Result<(), IoError> {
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
                    .pause(&self.reclaimer, self.space.is_tight(), now_us);
            }
            Progress::Ended => self.cleanup_soon(now_us),
        }
        None
    }

    /// Takes a measurement of the volume.
    pub(crate) fn on_measured(&mut self, volume: Option<Volume>, now_us: u64) {
        if !self.space.is_monitored() {
            return;
        }

        let mut available = None;
        if let Some(volume) = volume {
            self.preallocator.set_free_bytes(volume.free_bytes);
            available = Some(self.available_bytes());
        }

        self.space
            .on_measured(available, now_us, &mut self.preallocator, &mut self.shards);

        let trimmed_bytes = self.refresher.trimmed_bytes(&self.index);
        // Segments on their way to the pool count neither as empty nor as available.
        if !self.preallocator.is_reclaiming() {
            self.space.report_shortfall(
                &self.index,
                &self.segments,
                trimmed_bytes,
                &mut self.shards,
            );
        }
        if trimmed_bytes > 0 && self.space.is_tight() {
            self.refresher.hasten(now_us);
            self.side_due = true;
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

    pub(crate) fn next_cleanup_us(&self) -> Option<u64> {
        self.reclaimer.next_deadline()
    }

    /// Schedules a cleanup, because something has changed that it should see.
    fn cleanup_soon(&mut self, now_us: u64) {
        self.side_due |= self.reclaimer.schedule_soon(now_us);
    }

    fn with_reclaimer<T>(
        &mut self,
        call: impl FnOnce(&mut Reclaimer, &mut ReclaimContext<'_>) -> T,
    ) -> T {
        let mut cx = ReclaimContext {
            index: &mut self.index,
            segments: &mut self.segments,
            preallocator: &mut self.preallocator,
            checkpoints: &mut self.checkpoints,
            compactor: &mut self.compactor,
            retention: &mut self.retention,
            writer: &self.writer,
            space: &self.space,
            loads: &self.loads,
        };
        call(&mut self.reclaimer, &mut cx)
    }
}

/// Administration.
impl Log {
    /// Begins a graceful shutdown. Waiting batches are flushed without delay, followed by a block
    /// that records the shutdown, and by a checkpoint.
    pub fn close(&mut self) {
        self.writer.close();
        self.side_due = true;
    }

    /// Pins everything that is durable now, until [`Log::end_snapshot`]. Returns `None` if a
    /// snapshot exists already.
    pub fn begin_snapshot(&mut self) -> Option<Snapshot> {
        self.retention.begin_snapshot(
            self.head(),
            self.writer.durable_end(),
            self.checkpoints.newest(),
            &self.segments,
        )
    }

    /// Releases a file that was copied, in the order of [`Snapshot::files`]. Returns false if the
    /// snapshot was revoked because space ran low. What was read of the file must then be
    /// discarded.
    pub fn release_snapshot_file(&mut self, name: FileName) -> bool {
        let is_valid = self.retention.release(name);
        self.side_due |= is_valid && matches!(name, FileName::Segment(_));
        is_valid
    }

    /// Releases all files of the snapshot.
    pub fn end_snapshot(&mut self) {
        self.retention.end_snapshot();
        // Only a checkpoint frees the segments that were kept.
        self.checkpoints.mark_changed();
        self.side_due = true;
    }

    /// Returns the next messages to check, or `None` at the end of the pass.
    pub fn next_scrub_step(&mut self, cursor: &mut ScrubCursor) -> Option<ScrubStep> {
        let durable_end = self.writer.durable_end();
        let work = self.index.scrub(&mut cursor.0, durable_end)?;
        let work = work.and_then(|(id, subject)| {
            Some((id, self.index.queue(id)?.facts.name.clone(), subject))
        });

        Some(ScrubStep {
            store: self.store(),
            durable_end,
            work,
        })
    }

    /// Returns whether the message or page that the scrub found damaged is still live.
    pub fn is_still_stored(&mut self, damage: &ScrubDamage) -> bool {
        if matches!(damage.file, FileName::Segment(id) if !self.segments.all().contains_key(&id)) {
            return false;
        }

        match (damage.page, damage.branch) {
            (Some(extent), _) => self.index.describe_damage(damage.id, extent).is_some(),
            (None, Some(txn)) => self.index.has_part(txn, damage.id),
            (None, None) => self.index.contains(damage.id, damage.sequences.0),
        }
    }
}

/// Queries.
impl Log {
    /// Returns the store's identity, which was drawn when the store was created.
    pub fn store(&self) -> [u8; 16] {
        self.writer.store()
    }

    /// Returns the number of this run. Each start of the store begins a new run.
    pub fn run(&self) -> u64 {
        self.writer.run().into()
    }

    /// Returns whether the log was opened with [`crate::Safeguards::paged`].
    pub fn is_paged(&self) -> bool {
        self.shards.is_paged()
    }

    /// Returns the broker time at the start of this run, in ms.
    pub fn started_at_ms(&self) -> u64 {
        self.clock().started_at_ms()
    }

    /// Returns the clock that blocks are stamped with.
    pub fn clock(&self) -> BrokerClock {
        self.writer.clock()
    }

    /// Returns the ticket of a shard's next batch.
    pub fn next_ticket(&self, shard: ShardId) -> Ticket {
        self.shards.next_ticket(shard)
    }

    /// Returns the bytes that are submitted and not yet durable.
    pub fn unflushed_bytes(&self) -> u64 {
        self.writer.unflushed_bytes()
    }

    /// Returns whether consumers lag so far behind that new bodies will probably be read back. The
    /// driver should then keep what it writes in the page cache.
    pub fn expects_reads(&self) -> bool {
        let active = self.segments.active().id;
        let (_, active_bytes) = self.index.occupancy(active);
        let (_, previous_bytes) = self.index.occupancy(active - 1);

        active_bytes + previous_bytes >= LAG_BYTES.min(self.preallocator.segment_bytes() / 2)
    }

    /// Returns how much more the log can take.
    pub fn capacity(&self) -> Capacity {
        self.space.capacity()
    }

    /// Returns the free space, if the disk reports it.
    pub fn disk_space(&self) -> Option<Space> {
        self.space.report(&self.preallocator)
    }

    /// Returns statistics for operators.
    pub fn status(&self) -> StoreStatus {
        StoreStatus {
            segments: self.segments.all().len() as u64,
            segment_bytes: self.segments.total_bytes(),
            ..self.writer.status()
        }
    }

    /// Returns what compaction has done since the start.
    pub fn compaction(&self) -> Compaction {
        self.compactor.statistics()
    }

    /// The durable end of the log. The driver records it with [`LogHead::write`] after each flush,
    /// before it wakes the shards.
    pub fn head(&self) -> LogHead {
        // A skipped flush must reach the harnesses as lost messages, not as a refused start.
        let block = if planted(Planted::SkipFlush) {
            0
        } else {
            self.writer.durable_block()
        };
        LogHead {
            store: self.store(),
            block,
            segment: self.writer.durable_end().segment,
        }
    }

    /// What [`Log::head`] will be once the blocks that were handed out are durable. It is valid only
    /// right after the flush lane has handed one out.
    pub fn pending_head(&self) -> LogHead {
        LogHead {
            store: self.store(),
            block: self.writer.last_block(),
            segment: self.segments.active().id,
        }
    }

    /// Returns the failure that ended the log, if one has.
    pub fn failed(&self) -> Option<&Failure> {
        self.failed.as_ref()
    }

    /// Returns whether no batch waits and no block is being flushed.
    pub fn idle(&self) -> bool {
        self.writer.is_drained()
    }

    /// Returns whether all batches are durable, or the log has failed. After [`Log::close`], the
    /// last block and the checkpoint must be written too.
    pub fn settled(&self) -> bool {
        let is_closed = self.writer.is_closed() && !self.checkpoints.delays_shutdown();
        let is_open_and_drained = !self.writer.is_closing() && self.writer.is_drained();
        is_closed || is_open_and_drained || self.failed.is_some()
    }

    /// Returns whether all batches, loads and operations on large messages are complete, or the log
    /// has failed.
    pub fn quiet(&self) -> bool {
        let is_reading = !self.loads.is_empty() || !self.reads.is_empty();
        let is_writing = !self.idle()
            || self.index.is_behind()
            || !self.large.is_idle()
            || self.retention.has_removals();

        !(is_reading || is_writing || self.operations.has_read_or_large_file())
            || self.failed.is_some()
    }
}

fn is_no_space(result: &IoResult) -> bool {
    result
        .as_ref()
        .is_err_and(|error| error.kind == IoErrorKind::NoSpace)
}
