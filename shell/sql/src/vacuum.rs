//! Makes the space of deleted rows usable at once, also on a full disk.
//!
//! Vacuum itself needs a little space, for visibility maps. The table `reserve` holds that back. It
//! has no rows, and any broker may create or drop it.

use crate::{Connection, Error, ErrorKind};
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
const RESERVE_PAGES: i64 = 512;
/// What the reserve gives up at a time, for tables that must grow although others have free space.
const RELEASED_PAGES: i64 = 16;
/// The reserve keeps this much, for a login and for new maps of free space and visibility.
const MIN_RESERVE_PAGES: i64 = 64;

/// Crash recovery empties an unlogged table first, and so finds space too.
const CREATE_RESERVE: &str = "
    CREATE UNLOGGED TABLE IF NOT EXISTS packhorse.reserve (filler varchar(450))
    WITH (fillfactor = 10, autovacuum_enabled = false, vacuum_truncate = false)";

/// Extends the reserve to `$1` pages. Each row takes one.
const FILL_RESERVE: &str = "
    INSERT INTO packhorse.reserve SELECT repeat('x', 450)
    FROM generate_series(pg_relation_size('packhorse.reserve') / 8192 + 1, $1)";

const MEASURE_RESERVE: &str =
    "SELECT coalesce(pg_relation_size(to_regclass('packhorse.reserve')) / 8192, 0)";
/// Unlike `TRUNCATE`, this writes no row to the server's catalogs, so it needs no space.
const DROP_RESERVE: &str = "SET LOCAL lock_timeout = '1s'; DROP TABLE IF EXISTS packhorse.reserve";

/// Truncation lets one table use the space that another has freed.
const VACUUM_MESSAGES: &str = "VACUUM (TRUNCATE true, INDEX_CLEANUP on) packhorse.body, packhorse.chunk, packhorse.ref, packhorse.moved";

const VACUUM_OTHERS: &str = "
    VACUUM packhorse.tip, packhorse.mark, packhorse.queue, packhorse.definition, packhorse.page, packhorse.work,
        packhorse.producer, packhorse.duplicate, packhorse.session, packhorse.prepared, packhorse.completed,
        packhorse.lane, packhorse.garbage, packhorse.node, packhorse.catalog_entry, packhorse.catalog_snapshot";

/// What becomes of the reserve after a vacuum.
#[derive(Clone, Copy)]
pub(crate) enum Refill {
    /// It gets its former size.
    Whole,
    /// It leaves [`RELEASED_PAGES`] to the other tables.
    Smaller,
}

impl Refill {
    fn pages(self, former: i64) -> i64 {
        match self {
            Refill::Whole => former,
            Refill::Smaller => (former - RELEASED_PAGES).max(former.min(MIN_RESERVE_PAGES)),
        }
    }
}

/// Fills the reserve, as far as the disk and the role's rights allow. Leaves `connection` open.
pub(crate) async fn fill_reserve(connection: &mut Connection) {
    let fill = async {
        let former = measure_reserve(connection).await?;
        match extend_reserve(&mut another(connection), RESERVE_PAGES).await {
            // The reserve has taken the disk's last pages, which blocks need more.
            Err(error) if error.kind == ErrorKind::Full => {
                shrink_reserve(connection, former).await.map(drop)
            }
            result => result,
        }
    };
    if let Err(error) = fill.await {
        tracing::debug!("cannot reserve space for vacuum: {error}");
    }
}

/// Returns a connection for statements that need space. Their failure closes it, and the caller's
/// own must survive a full disk.
pub(crate) fn another(connection: &Connection) -> Connection {
    Connection::new(connection.database(), "vacuum")
}

async fn extend_reserve(connection: &mut Connection, pages: i64) -> Result<(), Error> {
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
}

async fn measure_reserve(connection: &mut Connection) -> Result<i64, Error> {
    Ok(connection.query_one(MEASURE_RESERVE, &[]).await?.get(0))
}

/// Gives up the reserve's space beyond `pages` and its minimum. Returns whether it had any.
pub(crate) async fn shrink_reserve(connection: &mut Connection, pages: i64) -> Result<bool, Error> {
    let pages = pages.max(MIN_RESERVE_PAGES);
    if measure_reserve(connection).await? <= pages {
        return Ok(false);
    }

    release_reserve(connection).await?;
    extend_reserve(&mut another(connection), pages).await?;
    Ok(true)
}

/// Returns the reserve's space to the disk. Returns how many pages it had.
async fn release_reserve(connection: &mut Connection) -> Result<i64, Error> {
    let pages = measure_reserve(connection).await?;
    if pages > 0 {
        connection.begin().await?;
        connection.batch(DROP_RESERVE).await?;
        connection.commit().await?;
    }
    Ok(pages)
}

/// Vacuums the tables that blocks write, with the space of the reserve.
pub(crate) async fn reclaim(connection: &mut Connection, refill: Refill) -> Result<(), Error> {
    let pages = release_reserve(connection).await?;

    let worker = &mut another(connection);
    let result = vacuum(worker).await;

    // If others have taken some of the reserve's space, this vacuum may have returned it.
    let pages = refill.pages(pages).max(MIN_RESERVE_PAGES);
    if let Err(error) = extend_reserve(worker, pages).await {
        tracing::debug!("cannot reserve space for the next vacuum: {error}");
    }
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
