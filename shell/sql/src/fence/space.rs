//! Deletes the oldest retained messages when a block finds the database's disk full.
//!
//! The shards cannot do that, because their batches wait behind the block. They are told afterwards.

use crate::{Connection, Error, Lease, Param, vacuum};
use packhorse_model::{Companion, QueueId};
use packhorse_store::Displaced;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_postgres::types::Type;

/// What goes after each failed attempt at one block: a kind of companion, and how many eighths of
/// its range of sequence numbers.
const STAGES: [(Companion, u64); 7] = [
    (Companion::History, 1),
    (Companion::History, 2),
    (Companion::History, 4),
    (Companion::History, 8),
    // A purge or a restore deletes as much as it writes, so a vacuum may be enough.
    (Companion::Undo, 0),
    (Companion::Undo, 4),
    (Companion::Undo, 8),
];

/// Outlasts the transaction of an overlapping block, which would hold back vacuum.
const SETTLING_TIME: Duration = Duration::from_secs(1);
/// The least time between two checks of the reserve.
const RESERVE_INTERVAL: Duration = Duration::from_secs(600);

/// Lists the companions of kind `$2` with their first and last messages, if the role may vacuum.
const COMPANIONS: &str = "
    SELECT id, first, last FROM packhorse.queue, LATERAL (
        SELECT min(sequence) AS first, max(sequence) AS last FROM packhorse.ref
        WHERE ref.node = $1 AND ref.queue = queue.id) bounds
    WHERE node = $1 AND id >> 62 <> 1 AND (id >> 57) & 3 = $2 AND first IS NOT NULL
        AND (SELECT pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = 'packhorse.ref'::regclass)";

/// Deletes the first messages of companion `$4` from `$5` to `$6`, and the contents that only they
/// refer to. It inserts nothing, so it needs no space in a table. The lock on the tip proves that
/// the snapshot has the node's last block.
const DELETE_SLICE: &str = "
    WITH fence AS (
        SELECT FROM packhorse.tip WHERE node = $1 AND holder = $2 AND block = $3 FOR UPDATE
    ), refs AS (
        DELETE FROM packhorse.ref WHERE EXISTS (SELECT FROM fence) AND ctid = ANY (ARRAY(
            SELECT ctid FROM packhorse.ref WHERE node = $1 AND queue = $4 AND sequence BETWEEN $5 AND $6
            ORDER BY sequence LIMIT 1024))
        RETURNING sequence, length, head, body
    ), slice AS (
        SELECT max(sequence) AS last, count(*) AS messages, sum(length)::int8 AS bytes,
            max(('x' || encode(substr(head, 1, 8), 'hex'))::bit(64)::int8) AS newest_ms
        FROM refs
    ), bodies AS (
        DELETE FROM packhorse.body WHERE node = $1 AND id = ANY (ARRAY(
            SELECT refs.body FROM refs, slice
            WHERE NOT EXISTS (SELECT FROM packhorse.ref WHERE ref.body = refs.body AND ref.node + 0 = $1
                    AND NOT (ref.queue = $4 AND ref.sequence BETWEEN $5 AND slice.last) OFFSET 0)
                AND NOT EXISTS (SELECT FROM packhorse.work WHERE work.body = refs.body AND work.node + 0 = $1 OFFSET 0)))
        RETURNING id
    ), chunks AS (
        DELETE FROM packhorse.chunk WHERE node = $1 AND body = ANY (ARRAY(SELECT id FROM bodies WHERE id >= 0))
    ), pages AS (
        DELETE FROM packhorse.page WHERE node = $1 AND queue = $4 AND first <= (SELECT last FROM slice)
    )
    SELECT last, messages, bytes, newest_ms FROM slice WHERE messages > 0";

/// What has been tried for one block.
#[derive(Default)]
pub(super) struct Progress {
    /// The next of [`STAGES`].
    stage: usize,
    /// Rows were deleted, and their space may not be usable yet.
    needs_vacuum: bool,
    /// The oldest transaction id of another application, as it was after the last deletion.
    oldest_id: Option<String>,
}

/// Frees space for a node's blocks.
pub(crate) struct Reclaimer {
    lease: Lease,
    report: Box<dyn Fn(Displaced) + Send + Sync>,
    reserve_due: Instant,
}

impl Reclaimer {
    pub(crate) fn new(
        lease: &Lease,
        report: impl Fn(Displaced) + Send + Sync + 'static,
    ) -> Reclaimer {
        Reclaimer {
            lease: lease.clone(),
            report: Box::new(report),
            reserve_due: Instant::now(),
        }
    }

    pub(super) async fn keep_reserve(&mut self, connection: &mut Connection) {
        if Instant::now() < self.reserve_due {
            return;
        }

        self.reserve_due = Instant::now() + RESERVE_INTERVAL;
        Box::pin(vacuum::fill_reserve(connection, vacuum::RESERVE_PAGES)).await;
    }

    /// Returns whether space was freed, so that the next attempt may succeed.
    pub(super) async fn make_room(&self, progress: &mut Progress) -> bool {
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
    async fn run_stage(&self, progress: &mut Progress) -> Result<bool, Error> {
        if !progress.needs_vacuum && progress.stage == STAGES.len() {
            return Ok(false);
        }

        let connection = &mut Connection::new(self.lease.database(), "vacuum");
        while !progress.needs_vacuum
            && let Some(&(kind, eighths)) = STAGES.get(progress.stage)
        {
            progress.stage += 1;
            // After an error, some slices may have been deleted.
            progress.needs_vacuum = true;
            progress.needs_vacuum = self.delete_oldest(connection, kind, eighths).await?;
            progress.oldest_id = oldest_id(connection).await?;
        }
        if !progress.needs_vacuum {
            return Ok(false);
        }

        sleep(SETTLING_TIME).await;
        let is_held_back =
            progress.oldest_id.is_some() && progress.oldest_id == oldest_id(connection).await?;
        if is_held_back {
            return Ok(false);
        }

        vacuum::reclaim(connection).await?;
        progress.needs_vacuum = false;
        Ok(true)
    }

    /// Deletes the first part of each companion of a kind. Returns whether any had messages.
    async fn delete_oldest(
        &self,
        connection: &mut Connection,
        kind: Companion,
        eighths: u64,
    ) -> Result<bool, Error> {
        let params: [Param<'_>; _] = [
            (&self.lease.node(), Type::INT4),
            (&(kind as i64), Type::INT8),
        ];
        let companions = connection.query(COMPANIONS, &params).await?;

        let mut messages = 0;
        for companion in &companions {
            let id: i64 = companion.get(0);
            let mut next: i64 = companion.get(1);
            let range = next.abs_diff(companion.get(2)) + 1;
            let last = next + (range.div_ceil(8) * eighths) as i64 - 1;

            while let Some(displaced) = self.delete_slice(connection, id, next, last).await? {
                next = displaced.sequences.end as i64;
                messages += displaced.messages;
                (self.report)(displaced);
            }
        }

        if messages > 0 {
            tracing::warn!(
                "the database's disk is full, so the oldest {messages} retained or restorable messages were \
                 removed early; add space, or lower retain_ms or retain_bytes"
            );
        }
        Ok(!companions.is_empty())
    }

    async fn delete_slice(
        &self,
        connection: &mut Connection,
        companion: i64,
        first: i64,
        last: i64,
    ) -> Result<Option<Displaced>, Error> {
        let params: [Param<'_>; _] = [
            (&self.lease.node(), Type::INT4),
            (&self.lease.holder(), Type::UUID),
            (&self.lease.confirmed(), Type::INT8),
            (&companion, Type::INT8),
            (&first, Type::INT8),
            (&last, Type::INT8),
        ];
        let Some(row) = connection.query(DELETE_SLICE, &params).await?.pop() else {
            return Ok(None);
        };

        let column = |name: &str| row.get::<_, i64>(name) as u64;
        Ok(Some(Displaced {
            companion: QueueId(companion as u64),
            sequences: first as u64..column("last") + 1,
            messages: column("messages"),
            bytes: column("bytes"),
            newest_ms: column("newest_ms"),
        }))
    }
}

async fn oldest_id(connection: &mut Connection) -> Result<Option<String>, Error> {
    let holders = connection.query(vacuum::OLDEST_SNAPSHOT, &[]).await?;
    Ok(holders.first().map(|holder| holder.get(1)))
}
