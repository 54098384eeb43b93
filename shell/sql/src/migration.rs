//! A node as the source or target of a migration.

use crate::fence::Transaction;
use crate::{Connection, Database, Error, ErrorKind, Fence, Lease, Param, block_on};
use packhorse_model::BrokerId;
use packhorse_store::{Migration, Phase, Predecessor};
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use uuid::Uuid;

/// The tables that hold a node's contents.
const NODE_TABLES: [&str; 15] = [
    "ref",
    "moved",
    "body",
    "chunk",
    "garbage",
    "queue",
    "mark",
    "prepared",
    "work",
    "completed",
    "session",
    "producer",
    "duplicate",
    "lane",
    "definition",
];
/// The pages of a table that one statement clears.
const STEP_PAGES: usize = 64;

/// Numbers this run after the predecessor's run `$3`, and resets the next queue id. It also
/// disables index scans, so that [`clear`] finds its rows by position.
const CONTINUE_RUNS: &str = "
    WITH reset AS (UPDATE packhorse.tip SET next_queue = 0 WHERE node = $1)
    UPDATE packhorse.run SET run = greatest(run, $3 + 1) WHERE holder = $2
    RETURNING set_config('enable_indexscan', 'off', true)";

/// A claimed node in any phase. Dropping it releases the lease. It must not write while a store is
/// open on the lease.
pub struct OfflineNode {
    lease: Lease,
}

impl OfflineNode {
    /// Returns the names of a database's nodes, without creating anything.
    pub fn names(database: &Database) -> Result<Vec<String>, Error> {
        block_on(async {
            let mut connection = Connection::new(database, "migrate");

            let sql = "SELECT to_regclass('packhorse.node') IS NULL";
            let lacks_schema: bool = connection.query_one(sql, &[]).await?.get(0);
            if lacks_schema {
                return Ok(Vec::new());
            }

            let sql = "SELECT ARRAY(SELECT name FROM packhorse.node ORDER BY 1)";
            let row = connection.query_one(sql, &[]).await?;
            Ok(row.get(0))
        })
    }

    /// Claims a node, creating it if necessary; see [`Lease::acquire`].
    pub fn acquire(database: &Database, name: &str) -> Result<OfflineNode, Error> {
        Ok(OfflineNode {
            lease: Lease::acquire(database, name)?,
        })
    }

    /// Returns the lease, for opening the store.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Returns the record of the latest migration.
    pub fn migration(&self) -> Result<Option<Migration>, Error> {
        let row =
            self.query("SELECT state, broker, migration FROM packhorse.node WHERE id = $1")?;
        let phase = Phase::parse(row.get(0))
            .ok_or_else(|| ErrorKind::Data.error("the node has an unknown state"))?;
        let broker = BrokerId(row.get::<_, Uuid>(1).into_bytes());
        let id: Option<Uuid> = row.get(2);

        Ok(id.map(|id| Migration {
            phase,
            broker,
            id: id.as_u128(),
        }))
    }

    /// Returns whether the node has no queues, branches, lanes or definitions.
    pub fn is_empty(&self) -> Result<bool, Error> {
        let sql = "SELECT $1 NOT IN (SELECT node FROM packhorse.queue UNION SELECT node FROM packhorse.prepared
                   UNION SELECT node FROM packhorse.lane UNION SELECT node FROM packhorse.definition)";
        Ok(self.query(sql)?.get(0))
    }

    /// Returns whether the database has another node that can be served.
    pub fn has_peers(&self) -> Result<bool, Error> {
        let sql = "SELECT EXISTS (SELECT FROM packhorse.node WHERE id <> $1 AND state = 'active')";
        Ok(self.query(sql)?.get(0))
    }

    /// Returns the number of rows in the database's outbox.
    pub fn outbox_rows(&self) -> Result<i64, Error> {
        Ok(self.query("SELECT count(*) FROM packhorse.outbox")?.get(0))
    }

    /// Replaces the record durably, and gives the node the id of the broker that moves.
    pub fn record(&self, Migration { phase, broker, id }: Migration) -> Result<(), Error> {
        let broker = Uuid::from_bytes(broker.0);
        let id = Uuid::from_u128(id);
        let params: [Param<'_>; _] = [
            (&phase.as_str(), Type::TEXT),
            (&broker, Type::UUID),
            (&id, Type::UUID),
        ];

        // The fence binds `$1` to `$3` itself, so `params` start at `$4`.
        let sql = "SELECT packhorse.record_migration($1, $2, $3, $4, $5, $6)";
        block_on(Fence::new(&self.lease).commit(sql, &params, |_| {}))
    }

    /// Deletes the node's contents, and makes it continue another store.
    pub fn recreate(&self, predecessor: Predecessor) -> Result<(), Error> {
        let steps = async |transaction: &mut Transaction<'_>| {
            transaction.pass_fence(predecessor.broker_ms as i64).await?;

            let run: [Param<'_>; _] = [
                (&self.lease.holder(), Type::UUID),
                (&(predecessor.run as i64), Type::INT8),
            ];
            transaction.query(CONTINUE_RUNS, &run).await?;

            for table in NODE_TABLES {
                clear(transaction, table).await?;
            }
            Ok(())
        };

        block_on(Fence::new(&self.lease).commit_in_steps(steps, |_| {}))
    }

    /// Runs a statement that returns a row, with the node as `$1`, on a connection of its own.
    fn query(&self, sql: &str) -> Result<Row, Error> {
        let mut connection = Connection::new(self.lease.database(), "migrate");
        block_on(connection.query_one(sql, &[(&self.lease.node(), Type::INT4)]))
    }
}

/// Deletes the node's rows. It goes by position, because a search would pass all the rows that it
/// has deleted so far.
async fn clear(transaction: &mut Transaction<'_>, table: &str) -> Result<(), Error> {
    // The lock keeps `VACUUM FULL` from moving rows.
    let lock = format!("LOCK packhorse.{table} IN ROW EXCLUSIVE MODE");
    transaction.query(&lock, &[]).await?;

    let size = format!(
        "SELECT pg_relation_size('packhorse.{table}') / current_setting('block_size')::int8"
    );
    let pages: i64 = transaction.query(&size, &[]).await?.remove(0).get(0);

    for first in (0..pages as usize).step_by(STEP_PAGES) {
        let range = format!(
            "ctid >= '({first},0)' AND ctid < '({},0)'",
            first + STEP_PAGES
        );
        let delete = format!("DELETE FROM packhorse.{table} WHERE {range} AND node = $1");
        transaction.query(&delete, &[]).await?;
    }
    Ok(())
}

impl Drop for OfflineNode {
    fn drop(&mut self) {
        // If this fails, the lease expires instead.
        let _ = self.lease.release();
    }
}
