//! Makes room when a block finds the database's disk full: first the reserve gives way, and then the
//! oldest retained messages.
//!
//! The shards cannot delete those, because their batches wait behind the block. They are told
//! afterwards.

use super::Restores;
use crate::{Connection, Error, Lease, Param, vacuum};
use packhorse_model::{QueueId, RetentionQueue};
use packhorse_store::Displaced;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_postgres::types::Type;

/// What goes after each failed attempt at one block: a kind of retention queue, and how many
/// eighths of its range of sequence numbers.
const STAGES: [(RetentionQueue, u8); 7] = [
    (RetentionQueue::History, 1),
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
/// The time between two checks of the connection.
const CONNECTION_INTERVAL: Duration = Duration::from_secs(600);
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
}

/// What has been tried for the catalog's log, and when the last stage ended.
struct LogProgress {
    progress: Progress,
    ended: Instant,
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
    /// Pauses the producers.
    on_full: Box<dyn Fn() + Send + Sync>,
    connection_due: Instant,
    log_progress: Option<LogProgress>,
}

impl Reclaimer {
    pub(crate) fn new(
        lease: &Lease,
        restores: Restores,
        report: impl Fn(Displaced) + Send + Sync + 'static,
        on_full: impl Fn() + Send + Sync + 'static,
    ) -> Reclaimer {
        Reclaimer {
            lease: lease.clone(),
            connection: Connection::new(lease.database(), "vacuum"),
            restores,
            report: Box::new(report),
            on_full: Box::new(on_full),
            connection_due: Instant::now(),
            log_progress: None,
        }
    }

    /// Opens the connection before the disk is full.
    pub(crate) async fn keep_connection(&mut self) {
        if Instant::now() < self.connection_due {
            return;
        }

        self.connection_due = Instant::now() + CONNECTION_INTERVAL;
        if let Err(error) = Box::pin(self.connection.query("SELECT", &[])).await {
            tracing::debug!("cannot connect for a full disk: {error}");
        }
    }

    /// Notes that the server may have crashed or been replaced.
    pub(super) fn on_lost_connection(&mut self) {
        self.connection_due = Instant::now();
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
        (self.on_full)();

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
        if vacuum::shrink_reserve(&mut self.connection).await {
            return Ok(true);
        }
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
                warn_of_deletion(kind, deleted);
                deleted > 0
            };
            progress.oldest_id = self.oldest_id().await?;
        }
        if !progress.needs_vacuum || self.is_held_back(progress).await? {
            return Ok(false);
        }

        vacuum::reclaim(&mut self.connection).await?;
        progress.needs_vacuum = false;
        Ok(true)
    }

    /// Returns whether a transaction from before the last deletion is still open after a pause.
    async fn is_held_back(&mut self, progress: &Progress) -> Result<bool, Error> {
        sleep(SETTLING_TIME).await;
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
            retention_queue: QueueId(retention_queue as u64),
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

fn warn_of_deletion(kind: RetentionQueue, messages: u64) {
    let kind = match kind {
        RetentionQueue::Undo => "restorable",
        _ => "retained",
    };
    if messages > 0 {
        tracing::warn!(
            "the database's disk is full, so the oldest {messages} {kind} messages were removed early; \
             add space, or lower retain_ms or retain_bytes"
        );
    }
}
