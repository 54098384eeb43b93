//! Reads what protects a node: its processes, its lease and the database's replicas.

use crate::connection::runtime;
use crate::{Connection, Database, Error};
use tokio::runtime::Runtime;
use tokio_postgres::types::Type;

/// Builds the `redundancy` object for the node named `$1`.
///
/// A process that has missed two heartbeats is gone, and so is one whose advertised address another
/// has taken.
///
/// Without `pg_read_all_stats`, a replica's state follows from its name, and its position from its
/// slot.
const SURVEY: &str = r#"
    WITH process AS (
        SELECT DISTINCT ON (CASE WHEN advertised THEN (host, port, tls_port)::text ELSE process::text END)
            role, member.holder = node.holder AS holds,
            concat_ws(':', regexp_replace(host, '.*:.*', '[\&]'), coalesce(port, tls_port)) AS address
        FROM packhorse.member JOIN packhorse.node ON node.id = member.node
        WHERE name = $1 AND (member.holder = node.holder OR now() - last_seen < '12 s')
        ORDER BY CASE WHEN advertised THEN (host, port, tls_port)::text ELSE process::text END, last_seen DESC),
    replica AS (
        SELECT pg_current_wal_flush_lsn() - coalesce(flush_lsn, confirmed_flush_lsn, restart_lsn) AS lag,
            coalesce(sync_state IN ('sync', 'quorum'), ARRAY['*', nullif(lower(application_name), '')]
                && regexp_split_to_array(lower(current_setting('synchronous_standby_names')), '[\s,()"]+')) AS is_sync
        FROM pg_stat_replication LEFT JOIN pg_replication_slots ON active_pid = pid),
    waiting AS (SELECT count(*), min(created) FROM packhorse.outbox WHERE error IS NULL)
    SELECT json_build_object(
        'holder', (SELECT min(address) FROM process WHERE holds),
        'standbys', ARRAY(SELECT address FROM process WHERE role = 'standby' ORDER BY 1 LIMIT 100),
        'lease_ms', lease_ms,
        'lease_remaining_ms', greatest(date_part('epoch', expires - clock_timestamp()) * 1000, 0)::int8,
        'replicas', (SELECT count(*) FROM replica),
        'synchronous_replicas', (SELECT count(*) FROM replica WHERE is_sync),
        'replication_lag_bytes', (SELECT max(greatest(lag, 0))::int8 FROM replica WHERE lag IS NOT NULL),
        'database_bytes', pg_database_size(current_database()),
        'outbox_messages', waiting.count,
        'outbox_oldest_age_ms', greatest(date_part('epoch', clock_timestamp() - waiting.min) * 1000, 0)::int8)::text
    FROM packhorse.node, waiting WHERE name = $1"#;

/// A connection for surveys, which are too slow for one that a lease depends on.
pub struct RedundancySurvey {
    connection: Connection,
    runtime: Runtime,
}

impl RedundancySurvey {
    /// Connects when it is first used.
    pub fn new(database: &Database) -> Result<RedundancySurvey, Error> {
        Ok(RedundancySurvey {
            connection: Connection::new(database, "survey"),
            runtime: runtime()?,
        })
    }

    /// Returns the `redundancy` object of the node's status as JSON. Blocks.
    pub fn read(&mut self, node: &str) -> Result<String, Error> {
        let row = self
            .runtime
            .block_on(self.connection.query_one(SURVEY, &[(&node, Type::TEXT)]))?;
        Ok(row.get(0))
    }
}
