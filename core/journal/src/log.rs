//! The running journal: [`Log`] takes batches, hands out disk operations and releases events.
//!
//! This file passes calls and I/O results to the components in `log/`. Each I/O lane has a file
//! there that decides which of them runs next.
//!
//! Must not know: file handles, clocks, the rules of queues.

mod blocks;
mod compaction;
mod flush_lane;
mod loads;
mod operations;
mod overlap;
mod pages;
mod read_lane;
mod reads;
mod reclaim;
mod segments;
mod shards;
mod side_lane;
mod snapshot;
mod space;

use crate::block::UNIT;
use crate::checkpointer::{Checkpointer, SegmentInfo};
use crate::compaction::Compaction;
use crate::head::LogHead;
use crate::index::{Index, Lookup, Request};
use crate::io::{DiskOp, FileName, IoErrorKind, IoId, IoResult, Lane, Volume};
use crate::large::{self, LargeFiles};
use crate::page::Outline;
use crate::preallocator::{Preallocator, Segment};
use crate::record::Encoded;
use crate::scrub::{ScrubCursor, ScrubDamage, ScrubStep};
use crate::snapshot::Snapshot;
use crate::space::{Space, SpaceMonitor};
use blocks::Writer;
use compaction::Compactor;
use flush_lane::{FlushLane, is_roll_due, mark_expiry_us};
use loads::Loads;
use operations::{Operations, Running, Work};
use packhorse_model::{BrokerClock, Now, Planted, ShardId, SortedMap, TxnId, planted};
use packhorse_store::{
    Capacity, Event, Failure, LargeOp, Load, LoadEntries, LoadLarge, Recovered, StoreStatus, Ticket,
};
use pages::Refresher;
use read_lane::ReadLane;
use reads::{Purpose, Reads};
use reclaim::Reclaimer;
use segments::Segments;
use shards::Shards;
use side_lane::{SideLane, SideTurns};
use snapshot::Retention;
use space::{Allocation, DiskSpace};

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
    side_turns: SideTurns,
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
            side_turns: SideTurns::default(),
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
            self.read_lane().with_loads(|loads, cx| {
                loads.search(shard.0, Lookup::new(Request::Bodies(load)), cx)
            });
        }
    }

    /// Requests entries.
    pub fn load_entries(&mut self, shard: ShardId, load: LoadEntries) {
        if self.failed.is_none() {
            self.read_lane().with_loads(|loads, cx| {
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
        self.read_lane().with_loads(|loads, cx| match txn {
            Some(txn) => loads.read_bodies(shard.0, load, cx.index.export(&load, txn), cx),
            None => loads.search(shard.0, Lookup::new(Request::Export(load)), cx),
        });
    }

    /// Appends a shard's events since the last call.
    pub fn poll(&mut self, shard: ShardId, out: &mut Vec<Event>) {
        self.shards.poll(shard, out);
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
            Lane::Flush if !self.flush_due(now) => return None,
            Lane::Flush => self.flush_lane().next_block_io(now)?,
            Lane::Side => {
                let next = self.side_lane().next_side_io(now);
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
            Work::Preallocator(task) => self.side_lane().on_preallocator_io(task, result, now_us),
            Work::Checkpoint => self.side_lane().on_checkpoint_io(result, now_us),
            Work::Compaction => self.side_lane().on_compaction_io(result, now_us),
            Work::Large { id, is_unlink } => {
                self.side_lane().on_large_io(id, is_unlink, result, now_us)
            }
            Work::Remove => result.map(drop),
            Work::Measure => result.map(|done| self.on_measured(done.volume(), now_us)),
            Work::Read(read) => self.read_lane().on_read(read, result, now_us),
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

    /// Takes a measurement of the volume.
    pub(crate) fn on_measured(&mut self, volume: Option<Volume>, now_us: u64) {
        self.side_lane().on_measured(volume, now_us);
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
                || is_roll_due(&self.segments, &self.writer, &self.preallocator, UNIT)
                || mark_expiry_us(&self.index, &self.writer)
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
                next_block
                    .into_iter()
                    .chain(mark_expiry_us(&self.index, &self.writer))
                    .min()
            }
        }
    }

    pub(crate) fn next_cleanup_us(&self) -> Option<u64> {
        self.reclaimer.next_deadline()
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
        self.flush_lane().remove_when_durable(unlinks);

        if !self.index.is_behind() {
            self.side_due = true;
            self.read_lane().with_loads(Loads::unpark);
        }
    }

    fn on_flushed(&mut self, number: u64, now_us: u64) {
        self.flush_lane().on_flushed(number, now_us);
        self.read_lane().with_loads(Loads::unpark);
    }

    fn pages_due(&self) -> bool {
        pages::are_due(&self.index, &self.writer, &self.segments, &self.space)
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

/// The views that work on the lanes.
impl Log {
    #[inline]
    fn flush_lane(&mut self) -> FlushLane<'_> {
        FlushLane {
            shards: &mut self.shards,
            index: &mut self.index,
            writer: &mut self.writer,
            segments: &mut self.segments,
            preallocator: &mut self.preallocator,
            reads: &mut self.reads,
            refresher: &mut self.refresher,
            space: &mut self.space,
            checkpoints: &mut self.checkpoints,
            reclaimer: &mut self.reclaimer,
            retention: &mut self.retention,
            side_due: &mut self.side_due,
        }
    }

    #[inline]
    fn read_lane(&mut self) -> ReadLane<'_> {
        ReadLane {
            shards: &mut self.shards,
            index: &mut self.index,
            writer: &self.writer,
            segments: &self.segments,
            reads: &mut self.reads,
            loads: &mut self.loads,
            refresher: &mut self.refresher,
            checkpoints: &mut self.checkpoints,
            reclaimer: &mut self.reclaimer,
            side_due: &mut self.side_due,
        }
    }

    #[inline]
    fn side_lane(&mut self) -> SideLane<'_> {
        SideLane {
            shards: &mut self.shards,
            index: &mut self.index,
            writer: &mut self.writer,
            segments: &mut self.segments,
            preallocator: &mut self.preallocator,
            large: &mut self.large,
            reads: &mut self.reads,
            loads: &self.loads,
            refresher: &mut self.refresher,
            space: &mut self.space,
            checkpoints: &mut self.checkpoints,
            compactor: &mut self.compactor,
            reclaimer: &mut self.reclaimer,
            retention: &mut self.retention,
            turns: &mut self.side_turns,
            side_due: &mut self.side_due,
        }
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
        let active_bytes = self.index.unconsumed_bytes(active);
        let previous_bytes = self.index.unconsumed_bytes(active - 1);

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
