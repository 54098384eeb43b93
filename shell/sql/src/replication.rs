//! Decides whether confirms must wait for a replica, when the operator has not said so.
//!
//! A database counts as replicated from the first sign of a replica on. The node's run records
//! that, because a replica without a slot leaves no trace while it is away, and a promoted one has
//! none of its former primary.

use crate::{Connection, Error};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

/// Returns the columns of [`Replicas`]. Any role may run it.
///
/// Logical replication and backups cannot be promoted. A sender of the former has a database.
pub(crate) const FIND_REPLICAS: &str = "
    SELECT current_setting('synchronous_standby_names') <> '' AS is_synchronous, (
        SELECT format('has the replication slot %I', slot_name) FROM pg_replication_slots
        WHERE slot_type = 'physical' AND NOT temporary
        UNION ALL
        SELECT format('streams to the replica %L', application_name)
        FROM pg_stat_get_wal_senders() sender, pg_stat_get_activity(sender.pid) session
        WHERE datid IS NULL AND application_name !~ '^(pg_basebackup|pg_receivewal|barman_)'
            AND sender.pid NOT IN (SELECT pid FROM pg_stat_get_progress_info('BASEBACKUP'))
            AND NOT EXISTS (SELECT FROM pg_replication_slots
                WHERE active_pid = sender.pid AND slot_name ~ '^pg_basebackup_')
        LIMIT 1) AS sign";

/// Returns whether the last run of node `$1` had a replica. A new node asks the others.
const WAS_REPLICATED: &str = "
    SELECT coalesce(
        (SELECT replication = 'sync' FROM packhorse.run WHERE node = $1 ORDER BY run DESC LIMIT 1),
        (SELECT bool_or(replication = 'sync') FROM packhorse.run JOIN packhorse.tip USING (node, holder)),
        false)";

/// What keeps commits when the database's machine is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replication {
    /// The database has no replica so far. This becomes [`Replication::Sync`] when it gets one.
    Auto,
    /// A synchronous replica. Nothing is confirmed while none is configured.
    Sync,
    /// Replicated storage.
    External,
    /// Nothing: a failover can lose confirmed messages.
    Async,
}

impl Replication {
    /// Returns the value of the setting `store.replication`.
    pub fn name(self) -> &'static str {
        match self {
            Replication::Auto => "auto",
            Replication::Sync => "sync",
            Replication::External => "external",
            Replication::Async => "async",
        }
    }

    /// The inverse of [`Replication::name`].
    pub fn by_name(name: &str) -> Option<Replication> {
        use Replication::{Async, Auto, External, Sync};
        [Auto, Sync, External, Async]
            .into_iter()
            .find(|mode| mode.name() == name)
    }
}

/// What is known about the replicas of a database.
#[derive(Default)]
pub(crate) struct Replicas {
    /// `synchronous_standby_names` is set.
    pub(crate) is_synchronous: bool,
    /// What shows that there is a replica. It completes "the database …".
    sign: Option<String>,
}

impl Replicas {
    /// Takes the row of [`FIND_REPLICAS`].
    pub(crate) fn from_row(row: &Row) -> Replicas {
        Replicas {
            is_synchronous: row.get("is_synchronous"),
            sign: row.get("sign"),
        }
    }

    /// Looks for the replicas that the database has, or had during the last run of `node`.
    pub(crate) async fn find(connection: &mut Connection, node: i32) -> Result<Replicas, Error> {
        let mut replicas = Replicas::from_row(&connection.query_one(FIND_REPLICAS, &[]).await?);
        if replicas.sign.is_none() {
            let row = connection
                .query_one(WAS_REPLICATED, &[(&node, Type::INT4)])
                .await?;
            if row.get(0) {
                replicas.sign = Some("had a replica when a broker last used it".into());
            }
        }
        Ok(replicas)
    }

    pub(crate) fn exist(&self) -> bool {
        self.is_synchronous || self.sign.is_some()
    }

    /// Names the operator's choices, if there is a replica for which commits do not wait.
    pub(crate) fn problem(&self) -> Option<String> {
        if self.is_synchronous {
            return None;
        }

        let sign = self.sign.as_ref()?;
        Some(format!(
            "the database {sign}, but synchronous_standby_names is empty, so a failover would lose confirmed \
             messages; set synchronous_standby_names in PostgreSQL to wait for a replica, or start with \
             store.replication = async to accept that loss, or with store.replication = external on replicated storage"
        ))
    }
}
