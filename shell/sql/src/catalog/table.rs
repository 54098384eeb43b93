//! The statements that read, extend and compact the log.

use crate::fence::replica::{ReplicaCheck, Verdict, sees_commit_wait};
use crate::{Connection, Error, ErrorKind, Lease, Param, Replication};
use std::time::Instant;
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use uuid::Uuid;

/// The most entries that one statement returns.
pub(super) const PAGE_ENTRIES: usize = 512;

/// Appends and reads. The first row is the entry at the cursor. The commit does not wait for its
/// flush, because it holds the log's lock, and the nodes would wait for their flushes in turn.
const ADVANCE: &str = "
    SELECT number, id, CASE WHEN number > $4 THEN proposal END AS proposal, set_config('synchronous_commit', 'off', true)
    FROM packhorse.advance_catalog($1, $2, $3, $4, $5, $6, $7)";

/// Flushes the entry `$1` with the id `$2`, and returns a row if this server has it. The row's lock
/// goes to the write-ahead log, so the commit waits for all that precedes it there.
const FLUSH: &str = "
    SELECT packhorse.commit_durably()
    FROM (SELECT FROM packhorse.catalog_entry WHERE number = $1 AND id = $2 FOR KEY SHARE) AS entry";

/// Reads the state of the replicas, and whether this server has the entry `$1` with the id `$2`.
const REPLICA_STATE: &str = "
    SELECT is_configured, reload_age, flushed, positions,
        flushed IS NOT NULL AND EXISTS (SELECT FROM packhorse.catalog_entry WHERE number = $1 AND id = $2) AS has_block
    FROM packhorse.replica_state(0, 0)";

/// Identifies an entry, and with it all entries before it.
#[derive(Clone, Copy)]
pub(super) struct Cursor {
    pub(super) number: i64,
    id: Uuid,
}

impl Cursor {
    fn of(row: &Row) -> Cursor {
        Cursor {
            number: row.get("number"),
            id: row.get("id"),
        }
    }

    fn params(&self) -> [Param<'_>; 2] {
        [(&self.number, Type::INT8), (&self.id, Type::UUID)]
    }
}

/// Consecutive entries.
pub(super) struct Page {
    pub(super) proposals: Vec<Vec<u8>>,
    pub(super) end: Cursor,
}

/// The encoded catalog after an entry.
pub(super) struct Snapshot {
    pub(super) state: Vec<u8>,
    pub(super) cursor: Cursor,
}

/// What founding does to an existing log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Keep,
    /// Replace it, provided that the database has no other node.
    Replace,
}

/// The log as the holder of a lease sees it.
pub(super) struct Table {
    lease: Lease,
    pub(super) connection: Connection,
    /// When the last successful search for a commit that waits for a replica began.
    wait_seen: Option<Instant>,
}

impl Table {
    pub(super) fn new(lease: &Lease) -> Table {
        Table {
            lease: lease.clone(),
            connection: Connection::new(lease.database(), "catalog"),
            wait_seen: None,
        }
    }

    /// Returns the number of the snapshot's entry, or `None` if there is no log.
    pub(super) async fn snapshot_number(&mut self) -> Result<Option<i64>, Error> {
        let sql = "SELECT max(number) FROM packhorse.catalog_snapshot";
        Ok(self.connection.query_one(sql, &[]).await?.get(0))
    }

    /// Returns the snapshot of a log that exists.
    pub(super) async fn snapshot(&mut self) -> Result<Snapshot, Error> {
        let sql = "SELECT number, id, state FROM packhorse.catalog_snapshot JOIN packhorse.catalog_entry USING (number)";
        let row = self.connection.query_one(sql, &[]).await?;

        Ok(Snapshot {
            state: row.get("state"),
            cursor: Cursor::of(&row),
        })
    }

    /// Returns whether compaction explains that an entry is gone.
    pub(super) async fn is_compacted(&mut self, cursor: Cursor) -> Result<bool, Error> {
        let sql = "SELECT min(number) FROM packhorse.catalog_entry";
        let first: Option<i64> = self.connection.query_one(sql, &[]).await?.get(0);
        Ok(first.is_some_and(|first| cursor.number < first))
    }

    /// Starts the log from `state`, and returns whether it did.
    pub(super) async fn found(&mut self, state: &[u8], existing: Existing) -> Result<bool, Error> {
        let sql = "SELECT packhorse.found_catalog($1, $2, $3, $4, $5)";
        let replaces = existing == Existing::Replace;
        let params: [Param<'_>; _] = [(&state, Type::BYTEA), (&replaces, Type::BOOL)];

        let rows = self.query_as_holder(sql, &params).await?;
        Ok(rows.iter().any(|row| row.get(0)))
    }

    /// Stores the catalog as of `cursor`, and deletes all but `kept` of the entries before it.
    pub(super) async fn compact(
        &mut self,
        cursor: Cursor,
        state: &[u8],
        kept: i64,
    ) -> Result<(), Error> {
        let sql = "SELECT packhorse.compact_catalog($1, $2, $3, $4)";
        let [number, id] = cursor.params();
        let params = [number, id, (&state, Type::BYTEA), (&kept, Type::INT8)];

        self.connection.query(sql, &params).await?;
        Ok(())
    }

    /// Appends `proposal`, and returns the durable entries after `cursor`. If the log no longer has
    /// that entry, it appends nothing and returns `None`.
    pub(super) async fn advance(
        &mut self,
        cursor: Cursor,
        proposal: Option<&[u8]>,
    ) -> Result<Option<Page>, Error> {
        let limit = PAGE_ENTRIES as i64 + 1;
        let [number, id] = cursor.params();
        let params = [number, id, (&proposal, Type::BYTEA), (&limit, Type::INT8)];
        let rows = self.query_as_holder(ADVANCE, &params).await?;

        let Some(last) = rows.last() else {
            return Ok(None);
        };
        let page = Page {
            proposals: rows[1..].iter().map(|row| row.get("proposal")).collect(),
            end: Cursor::of(last),
        };

        if !page.proposals.is_empty() {
            self.make_durable(page.end).await?;
        }
        Ok(Some(page))
    }

    /// Returns when an entry that was just read is durable, and with it all before it.
    ///
    /// An entry is visible before it is flushed. It can also be visible without being replicated,
    /// if its server has restarted. Each reader therefore commits something itself.
    pub(super) async fn make_durable(&mut self, entry: Cursor) -> Result<(), Error> {
        let sent = Instant::now();
        self.flush(entry).await?;

        if self.lease.replication() == Replication::Sync {
            self.await_replica(entry, sent).await?;
        }
        Ok(())
    }

    async fn flush(&mut self, entry: Cursor) -> Result<(), Error> {
        let params = entry.params();
        self.connection.prepare(FLUSH, &params).await?;
        let rows = self.connection.query(FLUSH, &params).await?;

        if rows.is_empty() {
            let why = "an entry of the catalog's log has gone since it was read";
            return Err(ErrorKind::Unavailable.error(why));
        }
        Ok(())
    }

    /// Checks that the clean commit that was sent at `sent` has waited for a replica. While that is
    /// uncertain, it commits again and checks that.
    async fn await_replica(&mut self, entry: Cursor, mut sent: Instant) -> Result<(), Error> {
        let mut check = ReplicaCheck::default();
        loop {
            let params = entry.params();
            self.connection.prepare(REPLICA_STATE, &params).await?;
            let state = self.connection.query_one(REPLICA_STATE, &params).await?;
            match check.judge(&state, sent, self.wait_seen)? {
                Verdict::Durable => return Ok(()),
                Verdict::Pause(pause) => tokio::time::sleep(pause).await,
                Verdict::Watch => Box::pin(self.watch_commits(entry)).await?,
            }

            sent = Instant::now();
            self.flush(entry).await?;
        }
    }

    /// Keeps committing while another session looks for a commit that waits for a replica.
    async fn watch_commits(&mut self, entry: Cursor) -> Result<(), Error> {
        let database = self.lease.database().clone();
        let started = Instant::now();

        if sees_commit_wait(&database, async || self.flush(entry).await).await? {
            self.wait_seen = Some(started);
        }
        Ok(())
    }

    /// Runs a statement in which `$1` to `$3` identify the holder, and `params` start at `$4`.
    async fn query_as_holder(
        &mut self,
        sql: &str,
        params: &[Param<'_>],
    ) -> Result<Vec<Row>, Error> {
        let holder: [Param<'_>; _] = [
            (&self.lease.node(), Type::INT4),
            (&self.lease.holder(), Type::UUID),
            (&self.lease.confirmed(), Type::INT8),
        ];
        let params = [&holder, params].concat();

        self.connection.prepare(sql, &params).await?;
        self.connection.query(sql, &params).await
    }
}
