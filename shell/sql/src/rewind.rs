//! A database that has lost confirmed blocks, through a failover to a lagging replica or a restore.

use crate::{Connection, Database, Error, ErrorKind, block_on, schema};
use std::time::{Duration, Instant, SystemTime};
use tokio_postgres::types::Type;

/// How long an unexpired lease is watched for a renewal. A holder renews at least three times in
/// this period.
const WATCH_TIME: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Fences all holders, and skips the run numbers that the lost history may have used.
const ACCEPT: &str = "
    SELECT packhorse.commit_durably();
    UPDATE packhorse.node SET holder = NULL, expires = clock_timestamp();
    UPDATE packhorse.tip SET holder = NULL, block = block + 1;
    INSERT INTO packhorse.run (node, run, holder, first_block)
    SELECT node, coalesce((SELECT max(run) FROM packhorse.run WHERE run.node = tip.node), 0) + 1000,
        gen_random_uuid(), block
    FROM packhorse.tip;
    SELECT packhorse.advance_after_rewind();
    UPDATE packhorse.meta SET rewound = NULL, rewind_accepted = clock_timestamp()";

/// Lets nodes start again after a rewind. Returns what was recorded as lost, if a process noticed
/// it.
///
/// # Errors
/// [`ErrorKind::InUse`] if no rewind is recorded and a node has a live holder.
pub fn accept_rewind(database: &Database) -> Result<Option<String>, Error> {
    block_on(async {
        let mut connection = Connection::new(database, "rewind");
        schema::prepare(&mut connection).await?;
        refuse_live_holders(&mut connection).await?;

        let loss = connection
            .query_one("SELECT rewound FROM packhorse.meta", &[])
            .await?
            .get(0);

        connection.begin().await?;
        connection.batch(ACCEPT).await?;
        connection.commit().await?;
        Ok(loss)
    })
}

/// Fails if a node has a live holder and no rewind is recorded. A restored backup can contain a
/// lease that has not expired yet, so only a renewal proves that its holder is alive.
async fn refuse_live_holders(connection: &mut Connection) -> Result<(), Error> {
    let sql = "SELECT name, expires FROM packhorse.node, packhorse.meta
               WHERE rewound IS NULL AND holder IS NOT NULL AND expires > clock_timestamp()";
    let started = Instant::now();
    let mut first_seen = None;

    loop {
        let rows = connection.query(sql, &[]).await?;
        let leases: Vec<(String, SystemTime)> =
            rows.iter().map(|row| (row.get(0), row.get(1))).collect();

        // A lease that differs from the first poll has been renewed or claimed since.
        let first = first_seen.get_or_insert_with(|| leases.clone());
        if let Some((node, _)) = leases.iter().find(|lease| !first.contains(lease)) {
            return Err(ErrorKind::InUse.error(format!(
                "node {node:?} is in use and no rewind is recorded; if the database was restored, stop all brokers first"
            )));
        }

        if leases.is_empty() || started.elapsed() >= WATCH_TIME {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Records a loss, which stops all nodes. Returns the error to exit with, or a transient one if it
/// is not yet recorded.
pub(crate) async fn report(
    connection: &mut Connection,
    node: &str,
    last_kept: i64,
    confirmed: i64,
) -> Error {
    let loss = format!(
        "node {node:?} has lost its confirmed blocks {} to {confirmed}",
        (last_kept + 1).min(confirmed)
    );

    // The promoted server may have no replica to wait for.
    let sql = "UPDATE packhorse.meta SET rewound = coalesce(rewound, $1)
               RETURNING set_config('synchronous_commit', 'local', true)";
    match connection.query(sql, &[(&loss, Type::TEXT)]).await {
        Ok(_) => refusal(&loss),
        Err(error) => error,
    }
}

/// Returns the error with which a node refuses to serve after `loss`.
pub(crate) fn refusal(loss: &str) -> Error {
    ErrorKind::Data.error(format!(
        "the database was rewound: {loss}; switch to a server that has them, or run `packhorse store accept-rewind`"
    ))
}
