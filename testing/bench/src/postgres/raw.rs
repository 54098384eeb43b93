//! The database without a broker: one prepared statement inserts a batch into one table and deletes the batch before.

use super::Result;
use crate::scenario::{Case, Times};
use packhorse_postgres::Postgres;
use std::time::Instant;
use tokio_postgres::NoTls;

const SETUP: &str = "CREATE TABLE raw (id bigint PRIMARY KEY, bytes bytea NOT NULL);
    SET enable_seqscan = off; SET enable_bitmapscan = off; SET plan_cache_mode = force_generic_plan";
const STEP: &str =
    "WITH consumed AS (DELETE FROM raw WHERE id >= $1::bigint - $2::bigint AND id < $1)
    INSERT INTO raw SELECT generate_series($1, $1 + $2 - 1), unnest($3::bytea[])";

/// Returns rows per second, with batches of all the messages that the case has in flight.
pub(super) fn throughput(server: &Postgres, case: &Case, times: &Times) -> Result<f64> {
    let batch = i64::from(case.connections * case.window);
    let bodies = vec![vec![7u8; case.size]; batch as usize];
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(async {
            let (client, connection) = tokio_postgres::connect(&server.url(), NoTls).await?;
            tokio::spawn(connection);
            client.batch_execute(SETUP).await?;
            let step = client.prepare(STEP).await?;
            let mut next = 0i64;
            let mut rate = 0.0;

            for seconds in [times.warm_up, times.measured] {
                let first = next;
                let started = Instant::now();
                while started.elapsed().as_secs_f64() < seconds {
                    next += client.execute(&step, &[&next, &batch, &bodies]).await? as i64;
                }
                rate = (next - first) as f64 / started.elapsed().as_secs_f64();
            }
            Ok(rate)
        })
}
