//! Makes the space of deleted rows usable at once, also on a full disk.
//!
//! Vacuum itself needs a little space, for visibility maps. The table `reserve` holds that back. It
//! has no rows, and any broker may create or empty it.

use crate::{Connection, Error, Lease};
use tokio_postgres::types::Type;

/// Names what has the oldest transaction id or snapshot, and that id. Only its own role can see
/// when a session's transaction began, so the caller measures how long the answer stays the same.
pub(crate) const OLDEST_SNAPSHOT: &str = "
    SELECT holder, id::text FROM (
        SELECT format('session %s of role %I (application %L)', pid, usename, application_name) AS holder,
            unnest(ARRAY[backend_xid, backend_xmin]) AS id, backend_xid IS NULL AS only_reads
        FROM pg_stat_activity
        WHERE coalesce(datname = current_database(), true) AND usename IS NOT NULL
            AND application_name NOT LIKE 'packhorse %'
        UNION ALL SELECT format('prepared transaction %L', gid), transaction, false FROM pg_prepared_xacts
        UNION ALL SELECT format('replication slot %I', slot_name), xmin, true FROM pg_replication_slots
    ) holders WHERE id IS NOT NULL ORDER BY age(id) DESC, only_reads, holder LIMIT 1";

/// The size of a full reserve. As visibility maps, these pages cover over 100 GiB.
pub(crate) const RESERVE_PAGES: i64 = 512;
/// What each vacuum leaves of the reserve to the small tables, which may have to grow.
const RELEASED_PAGES: i64 = 16;

const CREATE_RESERVE: &str = "
    CREATE TABLE IF NOT EXISTS packhorse.reserve (filler varchar(450))
    WITH (fillfactor = 10, autovacuum_enabled = false, vacuum_truncate = false)";

/// Extends the reserve to `$1` pages. Each row takes one.
const FILL_RESERVE: &str = "
    INSERT INTO packhorse.reserve SELECT repeat('x', 450)
    FROM generate_series(pg_relation_size('packhorse.reserve') / 8192 + 1, $1)";

const MEASURE_RESERVE: &str =
    "SELECT coalesce(pg_relation_size(to_regclass('packhorse.reserve')) / 8192, 0)";
const EMPTY_RESERVE: &str = "SET LOCAL lock_timeout = '1s'; TRUNCATE packhorse.reserve";

/// Truncation lets one table use the space that another has freed.
const VACUUM_MESSAGES: &str =
    "VACUUM (TRUNCATE true, INDEX_CLEANUP on) packhorse.body, packhorse.chunk, packhorse.ref";

const VACUUM_OTHERS: &str = "
    VACUUM packhorse.tip, packhorse.mark, packhorse.queue, packhorse.definition, packhorse.page, packhorse.work,
        packhorse.producer, packhorse.duplicate, packhorse.session, packhorse.prepared, packhorse.completed,
        packhorse.lane";

/// The fewest moved rows that are worth a vacuum.
const MIN_MOVED_ROWS: u64 = 4096;
/// A vacuum reads whole indexes, so one pass over a large table gets only this many.
const VACUUMS_PER_TABLE: u64 = 32;

const DESCRIBE_REFS: &str = "
    SELECT greatest(reltuples, 0)::int8 AS rows, pg_has_role(relowner, 'USAGE') AS may_vacuum
    FROM pg_class WHERE oid = 'packhorse.ref'::regclass";
const VACUUM_REFS: &str = "VACUUM (SKIP_LOCKED, PROCESS_TOAST false) packhorse.ref";

/// Vacuums during a large removal, so that the rows that are kept for undo take the space of those
/// before them. Autovacuum would come only after the table has doubled.
#[derive(Default)]
pub(crate) struct UndoVacuum {
    /// The rows that have moved since the last vacuum.
    moved_rows: u64,
    /// The server's latest estimate.
    table_rows: u64,
}

impl UndoVacuum {
    /// Counts the rows that a durable block has moved, and vacuums if that is due.
    pub(crate) async fn after_block(&mut self, lease: &Lease, moved_rows: u64) {
        self.moved_rows += moved_rows;
        if !self.is_due() {
            return;
        }

        // A long vacuum must raise the alarm for a slow block.
        lease.set_writing(true);
        if let Err(error) = self.run(lease).await {
            self.moved_rows = 0;
            tracing::debug!("cannot vacuum during a removal: {error}");
        }
        lease.set_writing(false);
    }

    fn is_due(&self) -> bool {
        self.moved_rows >= MIN_MOVED_ROWS.max(self.table_rows / VACUUMS_PER_TABLE)
    }

    async fn run(&mut self, lease: &Lease) -> Result<(), Error> {
        let mut connection = Connection::new(lease.database(), "vacuum");
        let table = connection.query_one(DESCRIBE_REFS, &[]).await?;
        self.table_rows = table.get::<_, i64>("rows") as u64;
        if !self.is_due() {
            return Ok(());
        }
        self.moved_rows = 0;

        let may_vacuum: bool = table.get("may_vacuum");
        if may_vacuum {
            connection.batch(VACUUM_REFS).await?;
        }
        Ok(())
    }
}

/// Extends the reserve to `pages`, as far as the disk and the role's rights allow.
pub(crate) async fn fill_reserve(connection: &mut Connection, pages: i64) {
    let fill = async {
        connection.begin().await?;
        connection.batch(CREATE_RESERVE).await?;
        connection.commit().await?;

        // The rows are rolled back, and their pages stay.
        connection.begin().await?;
        connection.batch("SAVEPOINT unfilled").await?;
        connection
            .query(FILL_RESERVE, &[(&pages, Type::INT8)])
            .await?;
        connection.batch("ROLLBACK TO unfilled").await?;
        connection.commit().await
    };
    if let Err(error) = fill.await {
        tracing::debug!("cannot reserve space for vacuum: {error}");
    }
}

/// Vacuums the tables that blocks write, with the space of the reserve.
pub(crate) async fn reclaim(connection: &mut Connection) -> Result<(), Error> {
    let pages: i64 = connection.query_one(MEASURE_RESERVE, &[]).await?.get(0);
    if pages > 0 {
        connection.begin().await?;
        connection.batch(EMPTY_RESERVE).await?;
        connection.commit().await?;
    }

    let result = vacuum(connection).await;
    fill_reserve(connection, pages - RELEASED_PAGES).await;
    result
}

async fn vacuum(connection: &mut Connection) -> Result<(), Error> {
    // An index reuses its empty pages only after another transaction and another vacuum.
    connection.batch(VACUUM_MESSAGES).await?;
    connection.batch("SELECT pg_current_xact_id()").await?;
    connection.batch(VACUUM_MESSAGES).await?;

    if let Err(error) = connection.batch(VACUUM_OTHERS).await {
        tracing::debug!("cannot vacuum the small tables: {error}");
    }
    Ok(())
}
