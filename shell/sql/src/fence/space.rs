//! Deletes the oldest retained messages when the database's disk is low, or a block finds it full.
//!
//! The shards cannot do that, because their batches wait behind the block. They are told afterwards.

use super::Restores;
use super::headroom::{self, Cause, HEADROOM_MIB, Headroom};
use crate::vacuum::{self, Refill};
use crate::{Connection, Error, Lease, Param};
use packhorse_model::{QueueId, RetentionQueue};
use packhorse_store::Displaced;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::types::Type;

/// What goes after each failed attempt at one block: a kind of retention queue, and how many
/// eighths of its range of sequence numbers.
const STAGES: [(RetentionQueue, u8); 8] = [
    (RetentionQueue::History, 1),
    // A table without retained messages may have to grow, for which the reserve now shrinks.
    (RetentionQueue::History, 0),
    (RetentionQueue::History, 2),
    (RetentionQueue::History, 4),
    (RetentionQueue::History, 8),
    // Consumed messages may have left dead rows, so a vacuum may be enough.
    (RetentionQueue::Undo, 0),
    (RetentionQueue::Undo, 4),
    (RetentionQueue::Undo, 8),
];

/// Outlasts the transaction of an overlapping block, which would hold back vacuum.
const SETTLING_TIME: Duration = Duration::from_secs(1);
/// The same between two blocks, when that transaction has just been abandoned.
const IDLE_SETTLING_TIME: Duration = Duration::from_millis(100);
/// A measurement can wait for an operator's statement that waits for the next block's transaction.
/// PostgreSQL cannot see that deadlock.
const MEASURING_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time between two checks of the reserve.
const RESERVE_INTERVAL: Duration = Duration::from_secs(600);
/// If the catalog's log fails again within this time, the last stage has not helped it.
const LOG_PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Lists the retention queues of kind `$2` with bounds for their messages, if the role may vacuum.
const RETENTION_QUEUES: &str = "
    SELECT id, least(own.first, moved.first), greatest(own.last, moved.last) FROM packhorse.queue, LATERAL (
        SELECT min(sequence) AS first, max(sequence) AS last FROM packhorse.ref
        WHERE ref.node = $1 AND ref.queue = queue.id) own, LATERAL (
        SELECT min(lower(present)) AS first, max(upper(present)) - 1 AS last FROM packhorse.moved
        WHERE moved.node = $1 AND moved.queue = queue.id) moved
    WHERE node = $1 AND id >> 62 <> 1 AND (id >> 57) & 3 = $2 AND least(own.first, moved.first) IS NOT NULL
        AND (SELECT pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = 'packhorse.ref'::regclass)";

const DELETE_SLICE: &str = "SELECT * FROM packhorse.evict($1, $2, $3, $4, $5, $6)";

/// What has been tried for one block.
#[derive(Default)]
pub(super) struct Progress {
    /// The next of [`STAGES`].
    stage: usize,
    /// Rows were deleted, and their space may not be usable yet.
    needs_vacuum: bool,
    /// The oldest transaction id of another application, as it was after the last deletion.
    oldest_id: Option<String>,
    /// A retention queue was left to a restore, which may end before there is space.
    has_spared: bool,
    has_vacuumed: bool,
}

/// What has been tried for the catalog's log, and when the last stage ended.
struct LogProgress {
    progress: Progress,
    ended: Instant,
}

/// What to do about a low disk.
pub(crate) struct LowDisk {
    cause: Cause,
    table_bytes: i64,
    /// How much of each history must go, from 0 to 1.
    share: f64,
}

/// The messages of a retention queue lie within `first..=last`.
struct Span {
    retention_queue: i64,
    first: i64,
    last: i64,
}

impl Span {
    fn length(&self) -> u64 {
        self.first.abs_diff(self.last) + 1
    }
}

/// Frees space for a node's blocks.
pub(crate) struct Reclaimer {
    lease: Lease,
    /// Stays open, because a login can need space, for the server's cache of its catalogs.
    connection: Connection,
    restores: Restores,
    report: Box<dyn Fn(Displaced) + Send + Sync>,
    reserve_due: Instant,
    log_progress: Option<LogProgress>,
    headroom: Headroom,
    /// What has been done about a low disk.
    trimming: Progress,
}

impl Reclaimer {
    pub(crate) fn new(
        lease: &Lease,
        restores: Restores,
        report: impl Fn(Displaced) + Send + Sync + 'static,
    ) -> Reclaimer {
        Reclaimer {
            lease: lease.clone(),
            connection: Connection::new(lease.database(), "vacuum"),
            restores,
            report: Box::new(report),
            reserve_due: Instant::now(),
            log_progress: None,
            headroom: Headroom::default(),
            trimming: Progress::default(),
        }
    }

    /// Holds back the space that a vacuum on a full disk will need.
    pub(crate) async fn keep_reserve(&mut self) {
        if Instant::now() < self.reserve_due {
            return;
        }

        self.reserve_due = Instant::now() + RESERVE_INTERVAL;
        Box::pin(vacuum::fill_reserve(&mut self.connection)).await;
    }

    /// Notes that the server may have crashed or been replaced, which empties the reserve.
    pub(super) fn on_lost_connection(&mut self) {
        self.reserve_due = Instant::now();
    }

    /// Counts what a block has written, and by how many messages it has lengthened histories.
    pub(crate) fn on_block(&mut self, bytes: u64, retained: i64) {
        self.headroom.on_block(bytes, retained);
    }

    /// Probes the disk, if that is due and this node has a history that could give way.
    pub(crate) async fn find_low_disk(&mut self) -> Option<LowDisk> {
        if !self.headroom.begin_measurement() {
            return None;
        }

        self.lease.set_writing(true);
        let low = Box::pin(self.probe_if_due()).await;
        self.lease.set_writing(false);
        low
    }

    async fn probe_if_due(&mut self) -> Option<LowDisk> {
        let measured = timeout(MEASURING_TIMEOUT, self.measure()).await.ok()?;
        let suspected = measured
            .inspect_err(|error| tracing::debug!("cannot measure the tables of messages: {error}"))
            .ok()??;

        let connection = &mut vacuum::another(&self.connection);
        if self.headroom.is_disk_low(connection).await? {
            return Some(suspected);
        }
        self.headroom.on_ample(suspected.table_bytes);
        None
    }

    /// Returns what must go if the disk is low, unless no probe is due.
    async fn measure(&mut self) -> Result<Option<LowDisk>, Error> {
        let table_bytes = headroom::measure_tables(&mut self.connection).await?;
        let Some(cause) = self.headroom.probe_cause(table_bytes) else {
            return Ok(None);
        };

        let histories = self.retention_queues(RetentionQueue::History).await?;
        if histories.is_empty() {
            self.headroom.on_skipped(table_bytes);
            return Ok(None);
        }

        let messages = histories.iter().map(Span::length).sum();
        Ok(Some(LowDisk {
            cause,
            table_bytes,
            share: self.headroom.share_to_delete(messages, table_bytes),
        }))
    }

    /// Deletes the oldest part of each history. Restorable messages stay until the disk is full.
    pub(crate) async fn trim_histories(&mut self, low: LowDisk) {
        let mut progress = std::mem::take(&mut self.trimming);
        self.lease.set_writing(true);
        let result = self.trim(&low, &mut progress).await;
        self.lease.set_writing(false);
        self.trimming = progress;

        if let Err(error) = result {
            tracing::debug!("cannot free the space of retained messages: {error}");
        }
    }

    async fn trim(&mut self, low: &LowDisk, progress: &mut Progress) -> Result<(), Error> {
        // While the last deletion has not been vacuumed, another would free no space.
        if !progress.needs_vacuum {
            progress.needs_vacuum = true;
            let deleted = self
                .delete_oldest(RetentionQueue::History, low.share, progress)
                .await?;
            self.headroom.on_low(low.table_bytes, low.cause, deleted);
            warn_of_deletion(
                &format!("has less than {HEADROOM_MIB} MiB free"),
                RetentionQueue::History,
                deleted,
            );
            progress.oldest_id = self.oldest_id().await?;
        }

        if !self.is_held_back(progress, IDLE_SETTLING_TIME).await? {
            vacuum::reclaim(&mut self.connection, Refill::Whole).await?;
            progress.needs_vacuum = false;
        }
        Ok(())
    }

    /// Runs the next stage for the catalog's log, which has found the disk full.
    pub(crate) async fn make_room_for_log(&mut self) {
        let mut progress = match self.log_progress.take() {
            Some(last) if last.ended.elapsed() < LOG_PROGRESS_TIMEOUT => last.progress,
            _ => Progress::default(),
        };

        self.make_room(&mut progress).await;
        self.log_progress = Some(LogProgress {
            progress,
            ended: Instant::now(),
        });
    }

    /// Returns whether space was freed, so that the next attempt may succeed.
    pub(super) async fn make_room(&mut self, progress: &mut Progress) -> bool {
        // A long vacuum must raise the alarm for a slow block.
        self.lease.set_writing(true);
        let result = Box::pin(self.run_stage(progress)).await;
        self.lease.set_writing(false);

        result.unwrap_or_else(|error| {
            tracing::debug!("cannot free the space of retained messages: {error}");
            false
        })
    }

    /// Runs the next stage that deletes anything. Deletes no more while vacuum is failing or held
    /// back, because that would free no space.
    async fn run_stage(&mut self, progress: &mut Progress) -> Result<bool, Error> {
        if progress.stage == STAGES.len() && std::mem::take(&mut progress.has_spared) {
            progress.stage -= 1;
        }

        while !progress.needs_vacuum
            && let Some(&(kind, eighths)) = STAGES.get(progress.stage)
        {
            progress.stage += 1;
            // After an error, some slices may have been deleted.
            progress.needs_vacuum = true;
            progress.needs_vacuum = if eighths == 0 {
                !self.retention_queues(kind).await?.is_empty()
            } else {
                let deleted = self
                    .delete_oldest(kind, f64::from(eighths) / 8.0, progress)
                    .await?;
                warn_of_deletion("is full", kind, deleted);
                deleted > 0
            };
            progress.oldest_id = self.oldest_id().await?;
        }
        if !progress.needs_vacuum {
            // Nothing is left to delete, so the reserve is of more use to the blocks.
            return vacuum::shrink_reserve(&mut self.connection, 0).await;
        }

        if self.is_held_back(progress, SETTLING_TIME).await? {
            return Ok(false);
        }

        // What the reserve gives up goes to whichever table grows first, and never returns.
        let refill = if progress.has_vacuumed {
            Refill::Smaller
        } else {
            Refill::Whole
        };
        vacuum::reclaim(&mut self.connection, refill).await?;
        progress.has_vacuumed = true;
        progress.needs_vacuum = false;
        Ok(true)
    }

    /// Returns whether a transaction from before the last deletion is still open after a pause.
    async fn is_held_back(&mut self, progress: &Progress, pause: Duration) -> Result<bool, Error> {
        sleep(pause).await;
        Ok(progress.oldest_id.is_some() && progress.oldest_id == self.oldest_id().await?)
    }

    async fn retention_queues(&mut self, kind: RetentionQueue) -> Result<Vec<Span>, Error> {
        let params: [Param<'_>; _] = [
            (&self.lease.node(), Type::INT4),
            (&(kind as i64), Type::INT8),
        ];
        let rows = self.connection.query(RETENTION_QUEUES, &params).await?;

        let spans = rows.iter().map(|row| Span {
            retention_queue: row.get(0),
            first: row.get(1),
            last: row.get(2),
        });
        Ok(spans.collect())
    }

    /// Deletes the first `share` of each retention queue of a kind. Returns the number of messages.
    async fn delete_oldest(
        &mut self,
        kind: RetentionQueue,
        share: f64,
        progress: &mut Progress,
    ) -> Result<u64, Error> {
        let mut messages = 0;
        for span in self.retention_queues(kind).await? {
            let id = span.retention_queue;
            let mut next = span.first;
            let last = next + (span.length() as f64 * share).ceil() as i64 - 1;

            while next <= last {
                if self.restores.is_taking_from(QueueId(id as u64)) {
                    progress.has_spared = true;
                    break;
                }
                let Some(displaced) = self.delete_slice(id, next, last).await? else {
                    break;
                };

                next = displaced.sequences.end as i64;
                messages += displaced.messages;
                (self.report)(displaced);

                // A deletion that makes progress is not stuck, however long it takes.
                self.lease.set_writing(true);
            }
        }
        Ok(messages)
    }

    async fn delete_slice(
        &mut self,
        retention_queue: i64,
        first: i64,
        last: i64,
    ) -> Result<Option<Displaced>, Error> {
        let params: [Param<'_>; _] = [
            (&self.lease.node(), Type::INT4),
            (&self.lease.holder(), Type::UUID),
            (&self.lease.confirmed(), Type::INT8),
            (&retention_queue, Type::INT8),
            (&first, Type::INT8),
            (&last, Type::INT8),
        ];
        let Some(row) = self.connection.query(DELETE_SLICE, &params).await?.pop() else {
            return Ok(None);
        };

        let column = |name: &str| row.get::<_, i64>(name) as u64;
        Ok(Some(Displaced {
            companion: QueueId(retention_queue as u64),
            sequences: first as u64..column("last") + 1,
            messages: column("messages"),
            bytes: column("bytes"),
            newest_ms: column("newest_ms"),
        }))
    }

    async fn oldest_id(&mut self) -> Result<Option<String>, Error> {
        let holders = self.connection.query(vacuum::OLDEST_SNAPSHOT, &[]).await?;
        Ok(holders.first().map(|holder| holder.get(1)))
    }
}

fn warn_of_deletion(disk_state: &str, kind: RetentionQueue, messages: u64) {
    let kind = match kind {
        RetentionQueue::Undo => "restorable",
        _ => "retained",
    };
    if messages > 0 {
        tracing::warn!(
            "the database's disk {disk_state}, so the oldest {messages} {kind} messages were removed early; \
             add space, or lower retain_ms or retain_bytes"
        );
    }
}
