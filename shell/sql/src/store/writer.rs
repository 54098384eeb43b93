//! Group commit: one block is in flight, and the batches that arrive meanwhile form the next.

use super::Tasks;
use super::ledger::{Ledger, Start};
use super::outbox::{InFlight, Update};
use super::overlap::{Overlap, TIME_LIMIT};
use super::reader::Reader;
use super::recovered::RecoveredStore;
use super::shared::Completion;
use super::summary::{PageKey, PageSummary};
use super::uploads::Uploads;
use crate::fence::{PendingRestore, Reclaimer};
use crate::{Error, Fence};
use packhorse_model::{BrokerClock, QueueId, ShardId};
use packhorse_store::{
    BLAME_MS, Batch, Displaced, Event, LargeOp, Op, StoreStatus, Ticket, UncleanExit,
};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// A block takes no further batch once it has this size.
const BLOCK_BYTES: u64 = 4 << 20;
/// What an operation adds to a block besides its content.
const OP_BYTES: usize = 128;
/// How long batches that nobody waits for are held back, so that they can share a commit.
const LINGER: Duration = Duration::from_millis(5);
/// The database dates a block when it gets it, so the broker time in a block that took this long
/// may be stale.
const SLOW_BLOCK: Duration = Duration::from_millis(250);

/// A shard's batch on its way to the writer.
pub(super) struct Submitted {
    pub(super) shard: ShardId,
    pub(super) ticket: Ticket,
    pub(super) batch: Batch,
    pub(super) restores: Vec<PendingRestore>,
}

impl Submitted {
    /// Estimates how much the batch adds to a block.
    pub(super) fn bytes(&self) -> u64 {
        (self.batch.content_bytes() + self.batch.ops().len() * OP_BYTES) as u64
    }
}

/// A request to the writer.
pub(super) enum Write {
    Batch(Submitted),
    Large(ShardId, LargeOp),
    /// Removes a slice of garbage.
    Sweep,
    /// Makes a block due, because the writer frees space for the catalog's log only before one.
    Wake,
    Outbox(Update),
    /// Drops the summaries of retained messages that were deleted outside a block.
    Displaced(Displaced),
    /// Stores summaries, and asks which pages to read next.
    Summaries(Vec<PageSummary>, oneshot::Sender<Vec<PageKey>>),
}

impl Write {
    /// Returns whether this may join the next block during a commit. Other writes rely on all
    /// earlier blocks being durable.
    fn can_run_ahead(&self) -> bool {
        let Write::Batch(submitted) = self else {
            return false;
        };
        submitted
            .batch
            .ops()
            .iter()
            .all(|op| op.taken_outbox_row().is_none())
    }
}

pub(super) struct Writer<'a> {
    tasks: &'a Tasks,
    /// Taken while a block is in flight.
    fence: Option<Fence>,
    overlap: Overlap,
    /// A write that arrived during a commit and has to wait for its end.
    deferred: Option<Write>,
    ledger: Ledger,
    uploads: Uploads,
    outbox: InFlight,
    /// What the next block completes.
    completion: Completion,
    /// The restores whose batches are in the next block.
    restores: Vec<PendingRestore>,
    /// When the next block must be sent.
    due: Option<Instant>,
    /// Until when the writer commits a block every second, even an empty one. Recovery dates a
    /// crash by the last block, so an old exact mark would otherwise look recent and its message be
    /// blamed.
    heartbeat_until: Instant,
    /// Whether the last block was a slow one.
    was_slow: bool,
    pub(super) clock: BrokerClock,
    /// Monotonic time 0.
    origin: Instant,
    status: StoreStatus,
}

impl<'a> Writer<'a> {
    /// Recovers the node into `out`, and commits the first block of the run.
    pub(super) async fn start(
        tasks: &'a Tasks,
        reader: &mut Reader,
        out: &mut RecoveredStore,
    ) -> Result<Writer<'a>, Error> {
        let Tasks { lease, options, .. } = tasks;

        // The reader binds `$1` to the node, and `$3` to the last confirmed block.
        let sql = "SELECT broker_ms, next_queue FROM packhorse.tip WHERE node = $1 AND block >= $3";
        let tip = reader.query(sql, &[]).await?.remove(0);
        let last_ms: i64 = tip.get(0);
        let next_queue: i64 = tip.get(1);

        let has_crashed = options.exit == UncleanExit::Crash && !lease.previous_run_orderly();
        let crashed_ms = if has_crashed {
            Some(last_ms as u64)
        } else {
            None
        };
        let start = Start {
            remember: options.remember,
            page_entries: options.page_entries,
            next_queue: QueueId(next_queue as u64),
            now_ms: last_ms as u64 + lease.downtime_ms(),
            crashed_ms,
        };

        let now = Instant::now();
        let origin = options.origin.map_or(now, Instant::from_std);
        let started_us = mono_us(origin);
        let mut writer = Writer {
            tasks,
            fence: Some(Fence::new(lease)),
            overlap: Overlap::default(),
            deferred: None,
            ledger: Ledger::recover(reader, &start, out).await?,
            uploads: Uploads::default(),
            outbox: InFlight::default(),
            completion: Completion::default(),
            restores: Vec::new(),
            due: None,
            heartbeat_until: now,
            was_slow: false,
            clock: BrokerClock::new(start.now_ms, started_us),
            origin,
            status: StoreStatus::default(),
        };

        writer.commit(None).await?;
        if let Some(fence) = &mut writer.fence {
            fence.set_reclaimer(reclaimer(tasks));
        }
        Ok(writer)
    }

    /// Collects writes into a block and commits it, until an error occurs.
    pub(super) async fn run(mut self, mut writes: UnboundedReceiver<Write>) -> Result<(), Error> {
        loop {
            while let Some(write) = self.next_write(&mut writes).await {
                self.add(write);
            }
            self.commit(Some(&mut writes)).await?;
        }
    }

    /// Waits for the next write of the current block. Returns `None` when the block is full or due.
    async fn next_write(&mut self, writes: &mut UnboundedReceiver<Write>) -> Option<Write> {
        if self.deferred.is_some() || self.is_block_full() {
            return self.deferred.take();
        }

        match self.due {
            None => writes.recv().await,
            Some(due) if due <= Instant::now() => writes.try_recv().ok(),
            Some(due) => timeout_at(due, writes.recv()).await.ok()?,
        }
    }

    fn is_block_full(&self) -> bool {
        self.completion.bytes >= BLOCK_BYTES || self.ledger.block.is_full()
    }

    fn broker_ms(&self) -> u64 {
        self.clock.broker_ms(mono_us(self.origin))
    }

    /// Makes the next block due after `delay` at the latest.
    fn send_within(&mut self, delay: Duration) {
        let due = Instant::now() + delay;
        self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
    }

    /// Adds a write to the next block, and makes the block due if it now has something to commit.
    fn add(&mut self, write: Write) {
        let may_linger = matches!(&write, Write::Batch(submitted) if !submitted.batch.urgent());
        match write {
            Write::Batch(submitted) => self.add_batch(submitted),
            Write::Large(shard, op) => self.uploads.push(shard, op),
            Write::Sweep => self.ledger.block.more.sweep = true,
            Write::Wake => {}
            Write::Summaries(summaries, reply) => {
                let Some(pages) = &mut self.ledger.pages else {
                    return;
                };
                let has_changes = pages.finish_round(summaries);
                let _ = reply.send(pages.begin_round(Instant::now()));
                if !has_changes {
                    return;
                }
            }
            Write::Displaced(displaced) => {
                if let Some(pages) = &mut self.ledger.pages {
                    let is_deleted = true;
                    pages.note_touched(
                        displaced.retention_queue.0,
                        displaced.sequences,
                        is_deleted,
                    );
                }
            }
            Write::Outbox(update) => {
                let settlement = &mut self.ledger.block.more.outbox;
                self.outbox.update(update, settlement);
                if settlement.is_empty() {
                    return;
                }
            }
        }

        let delay = if may_linger { LINGER } else { Duration::ZERO };
        self.send_within(delay);
    }

    fn add_batch(&mut self, submitted: Submitted) {
        self.completion.requests += 1;
        self.completion.bytes += submitted.bytes();
        let durable = Event::Durable {
            up_to: submitted.ticket,
        };
        self.completion.events.push((submitted.shard, durable));
        self.status.content_bytes += submitted.batch.content_bytes() as u64;
        self.restores.extend(submitted.restores);

        let (ops, pieces) = submitted.batch.into_parts();
        if ops.iter().any(|op| matches!(op, Op::ExactMark { .. })) {
            self.heartbeat_until = Instant::now() + Duration::from_millis(BLAME_MS);
        }
        for row in ops.iter().filter_map(Op::taken_outbox_row) {
            self.outbox.take(row, &mut self.ledger.block.more.outbox);
        }
        self.ledger.add_batch(ops, pieces);
    }

    /// Builds and begins the next block until `committed` completes.
    async fn work_ahead(
        &mut self,
        writes: &mut UnboundedReceiver<Write>,
        mut committed: oneshot::Receiver<()>,
    ) -> Result<(), Error> {
        loop {
            let write = tokio::select! {
                biased;
                _ = &mut committed => return Ok(()),
                Some(write) = writes.recv(), if self.deferred.is_none() && !self.is_block_full() => write,
            };

            if write.can_run_ahead() {
                self.add(write);
            } else {
                self.deferred = Some(write);
            }

            if writes.is_empty() || self.is_block_full() {
                let broker_ms = self.broker_ms();
                self.overlap
                    .insert(&self.tasks.lease, &self.ledger.block, broker_ms)
                    .await?;
            }
        }
    }

    /// Makes room before the next block, if the catalog's log has found the disk full. The open
    /// transaction of that block is then abandoned, because it would hold back the vacuum.
    async fn free_space(&mut self, reclaimer: &mut Reclaimer) {
        if self.tasks.space.is_some() {
            reclaimer.keep_connection().await;
        }

        let lease = &self.tasks.lease;
        if lease.log_lacks_space() {
            self.overlap.abandon();
            Box::pin(reclaimer.make_room_for_log()).await;
            lease.set_log_lacks_space(false);
        }
    }

    /// Sends the block and returns when it is durable. Meanwhile it builds the next one from
    /// `writes`, if they are given.
    async fn commit(&mut self, writes: Option<&mut UnboundedReceiver<Write>>) -> Result<(), Error> {
        let Tasks {
            lease,
            shared,
            space,
            ..
        } = self.tasks;
        let mut fence = self.fence.take().expect("one block is in flight");

        if let Some(reclaimer) = fence.reclaimer() {
            self.free_space(reclaimer).await;
        }
        if let Some(space) = space {
            space.await_reserve().await;
        }

        let chunk_bytes = self
            .uploads
            .write(&mut self.ledger.block, &mut self.completion);
        let block = self.ledger.take_block();
        let completion = std::mem::take(&mut self.completion);
        let restores = std::mem::take(&mut self.restores);

        // If the block's first rows were inserted ahead, it continues their transaction.
        let sent = Instant::now();
        let mut broker_ms = self.broker_ms();
        let mut inserted = 0;
        if let Some(begun) = self.overlap.take()
            && !block.needs_steps()
        {
            self.overlap.set_spare(fence.adopt(begun.connection));
            broker_ms = begun.broker_ms;
            inserted = begun.rows;
        }

        self.due = if self.uploads.has_waiting() {
            Some(sent)
        } else {
            None
        };
        let writes = if fence.allows_overlap() { writes } else { None };
        let failures = fence.failures();
        let mut status = self.status;

        // Two tasks run side by side: `commit` stores this block, and `ahead` builds the next one
        // until `in_flight` is dropped.
        let (in_flight, committed) = oneshot::channel();

        let commit = async {
            let on_full = |full| shared.broadcast(&Event::Space { full });
            block
                .commit(&mut fence, broker_ms, inserted, on_full)
                .await?;

            let elapsed_us = sent.elapsed().as_micros() as u64;
            status.durable_block = lease.confirmed() as u64;
            status.flushes += 1;
            status.flush_us_total += elapsed_us;
            status.flush_us_max = status.flush_us_max.max(elapsed_us);
            status.written_bytes += completion.bytes + chunk_bytes;
            shared.set_status(status);
            if let Some(space) = space {
                space.on_block(completion.bytes + chunk_bytes);
            }

            shared.complete(completion);
            drop(in_flight);
            Ok::<(), Error>(())
        };
        let ahead = async {
            if let Some(writes) = writes {
                let result =
                    timeout_at(sent + TIME_LIMIT, self.work_ahead(writes, committed)).await;
                if !matches!(result, Ok(Ok(()))) {
                    self.overlap.abandon();
                }
            }
            Ok(())
        };
        tokio::try_join!(biased; commit, ahead)?;

        // After a failed attempt, the second connection may lead to a server that was replaced.
        if fence.failures() > failures {
            self.overlap.abandon();
        }
        self.fence = Some(fence);
        // The batches that were added during the commit have counted their content in
        // `self.status`.
        self.status = StoreStatus {
            content_bytes: self.status.content_bytes,
            ..status
        };
        self.outbox.on_durable();
        drop(restores);

        self.schedule_clock_update(sent);
        Ok(())
    }

    /// Makes another block due if the broker time in the one that was `sent` must be brought up to
    /// date.
    fn schedule_clock_update(&mut self, sent: Instant) {
        // The next holder continues from the broker time of the last block, which is stale if that
        // block was slow. One more block corrects it. If that is slow too, no third one follows.
        let is_slow = sent.elapsed() >= SLOW_BLOCK;
        if is_slow && !self.was_slow {
            self.send_within(Duration::ZERO);
        }
        self.was_slow = is_slow;

        if sent < self.heartbeat_until {
            self.send_within(Duration::from_secs(1));
        }
    }
}

/// Returns the monotonic time as the shards read it.
fn mono_us(origin: Instant) -> u64 {
    (packhorse_os::continuous_now() - origin.into_std()).as_micros() as u64
}

/// Returns a reclaimer that reports to the shards and to the writer.
fn reclaimer(tasks: &Tasks) -> Reclaimer {
    let shared = tasks.shared.clone();
    let writes = tasks.writes.clone();
    let report = move |displaced: Displaced| {
        shared.broadcast(&Event::Displaced(Box::new(displaced.clone())));
        let _ = writes.send(Write::Displaced(displaced));
    };

    let space = tasks.space.clone();
    let on_full = move || {
        if let Some(space) = &space {
            space.on_full();
        }
    };
    Reclaimer::new(&tasks.lease, tasks.restores.clone(), report, on_full)
}
