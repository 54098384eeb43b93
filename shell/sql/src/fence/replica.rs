//! Decides whether a clean commit has waited for a synchronous replica.
//!
//! A reload that empties `synchronous_standby_names` wakes the waiting commits without a warning,
//! and a second reload can restore the setting before anybody has seen it empty. After a reload
//! that fills the setting, commits skip the wait until the checkpointer has applied it. So a commit
//! counts only if no reload overlaps it. Soon after a reload, a replica must also be seen to have
//! the commit. If the role cannot see that, a commit must first be seen to wait, which shows that
//! the checkpointer has applied the setting.

use crate::{Connection, Database, Error, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};
use tokio_postgres::Row;

/// How long after a reload a commit needs evidence that it has waited.
const CHECK_PERIOD: Duration = Duration::from_secs(60);
/// How long the checkpointer gets to apply a reload, before a waiting commit counts as evidence.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The most commits that are judged for one block before the attempt fails.
const MAX_REPEATS: u32 = 10;

/// Reads the state of the replicas after node `$1` has committed block `$2`.
pub(super) const STATE: &str = "SELECT * FROM packhorse.replica_state($1, $2)";

/// Lists the connected replicas, which settles the usual case at a fraction of the cost of
/// [`STATE`]. It does not check that this server has the block, so it must run in the server
/// process that has committed the block.
pub(super) const SENDERS: &str = "
    SELECT current_setting('synchronous_standby_names') AS standby_names, pg_conf_load_time() AS reloaded,
        clock_timestamp() AS now, flush_lsn >= pg_current_wal_flush_lsn() AS is_caught_up
    FROM pg_stat_get_wal_senders()";

/// Polls for a commit that waits for a replica. A role can see that of its own sessions. The
/// reference to `look` makes the server repeat the subquery.
const WATCH: &str = "
    WITH RECURSIVE look (seen) AS (
        SELECT false UNION ALL
        SELECT EXISTS (SELECT FROM pg_stat_get_backend_idset() id
            WHERE pg_stat_get_backend_wait_event(id) = 'SyncRep' AND NOT look.seen)
        FROM look WHERE NOT seen AND clock_timestamp() < statement_timestamp() + interval '200 ms')
    SELECT bool_or(seen) FROM look";

/// Repeats `commit` for a short time, and returns whether another session sees a commit wait for a
/// replica.
pub(crate) async fn sees_commit_wait(
    database: &Database,
    mut commit: impl AsyncFnMut() -> Result<(), Error>,
) -> Result<bool, Error> {
    let is_done = AtomicBool::new(false);
    let watch = async {
        let row = Connection::new(database, "watcher")
            .query_one(WATCH, &[])
            .await;
        is_done.store(true, Relaxed);
        row.is_ok_and(|row| row.get::<_, bool>(0))
    };
    let repeat = async {
        while !is_done.load(Relaxed) {
            commit().await?;
        }
        Ok::<(), Error>(())
    };

    let (is_seen, result) = tokio::join!(watch, repeat);
    result.map(|()| is_seen)
}

/// What was read about the replicas in the round trip of a commit.
pub(super) enum Evidence {
    /// The rows of [`SENDERS`].
    Senders(Vec<Row>),
    /// The row of [`STATE`].
    State(Row),
}

/// Returns whether the rows of [`SENDERS`] show that a commit that was sent at `sent` is durable.
/// If they do not, [`ReplicaCheck::judge`] decides.
pub(super) fn proves_durable(senders: &[Row], sent: Instant) -> bool {
    senders.iter().any(|sender| {
        let now: SystemTime = sender.get("now");
        let Ok(reload_age) = now.duration_since(sender.get("reloaded")) else {
            return false;
        };
        let Some(since_reload) = reload_age.checked_sub(sent.elapsed()) else {
            // The reload has overlapped the commit.
            return false;
        };

        let standby_names: &str = sender.get("standby_names");
        let is_caught_up: Option<bool> = sender.get("is_caught_up");
        !standby_names.is_empty() && (since_reload >= CHECK_PERIOD || is_caught_up == Some(true))
    })
}

/// What the writer does after a clean commit. Unless the block is durable, the writer commits an
/// empty block and has that one judged.
pub(crate) enum Verdict {
    /// The commit has waited for a replica, so the block is durable.
    Durable,
    /// Sleep this long before committing the empty block.
    Pause(Duration),
    /// Keep committing empty blocks while a second session checks, with [`sees_commit_wait`],
    /// that commits do wait for a replica.
    Watch,
}

/// The evidence about one block, over the empty blocks that follow it.
#[derive(Default)]
pub(crate) struct ReplicaCheck {
    /// A position in the write-ahead log after the block's commit.
    commit_position: Option<i64>,
    repeats: u32,
}

impl ReplicaCheck {
    /// Judges a commit that was sent at `sent` by the [`STATE`] after it. `wait_seen` is when a
    /// commit was last seen to wait.
    pub(crate) fn judge(
        &mut self,
        state: &Row,
        sent: Instant,
        wait_seen: Option<Instant>,
    ) -> Result<Verdict, Error> {
        let positions: Vec<Option<i64>> = state.get("positions");
        let unconfirmed = |why| {
            Err(ErrorKind::Unavailable.error(format!("store.replication is sync, but {why}")))
        };
        if !state.get::<_, bool>("is_configured") {
            return unconfirmed("synchronous_standby_names is empty");
        } else if positions.is_empty() {
            return unconfirmed("no replica is connected");
        } else if !state.get::<_, bool>("has_block") {
            // A pooler can send this statement to another server than the block.
            return unconfirmed("the server has changed during a commit");
        }

        // A reload in the future means that the clock was set back since.
        let Ok(reload_age) = Duration::try_from_secs_f64(state.get("reload_age")) else {
            return Ok(Verdict::Durable);
        };
        let needed = *self.commit_position.get_or_insert(state.get("flushed"));
        self.repeats += 1;
        let may_repeat = self.repeats < MAX_REPEATS;
        let backoff = Duration::from_millis((self.repeats - 1).into());

        // The time from the last reload to the commit. There is none if the reload came after the
        // commit was sent.
        let Some(since_reload) = reload_age.checked_sub(sent.elapsed()) else {
            if may_repeat {
                return Ok(Verdict::Pause(backoff));
            }
            return unconfirmed("the server reloads its settings during every commit");
        };

        let is_replicated = positions.iter().any(|position| *position >= Some(needed));
        if since_reload >= CHECK_PERIOD || is_replicated {
            return Ok(Verdict::Durable);
        }

        let sees_all_positions = !positions.contains(&None);
        if sees_all_positions {
            if may_repeat {
                return Ok(Verdict::Pause(backoff));
            }
            return unconfirmed("no replica has received the last commit");
        }

        // The role cannot see how far a replica is, so the evidence must be a commit that has
        // waited since the reload.
        if since_reload < SETTLE_TIME {
            Ok(Verdict::Pause(SETTLE_TIME - since_reload))
        } else if wait_seen.is_some_and(|at| at.elapsed() < reload_age) {
            Ok(Verdict::Durable)
        } else if may_repeat {
            Ok(Verdict::Watch)
        } else {
            unconfirmed("no commit has waited for a replica since the server's last reload")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block_on;

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn senders_prove_a_commit_only_with_a_configured_replica_and_no_doubt_about_a_reload() {
        let server = packhorse_postgres::Postgres::start().expect("needs PostgreSQL");
        let database = Database::parse(&server.url()).unwrap();
        let proves = |sql: &str| {
            let senders = block_on(Connection::new(&database, "test").query(sql, &[])).unwrap();
            proves_durable(&senders, Instant::now() - Duration::from_secs(2))
        };
        assert!(!proves(SENDERS), "no replica is connected");

        for (names, reload_age_s, is_caught_up, expected) in [
            ("*", 3600, "NULL", true),
            ("", 3600, "true", false),
            ("*", 61, "true", true),
            ("*", 61, "false", false),
            ("*", 61, "NULL", false),
            ("*", 1, "true", false),
            ("*", -3600, "true", false),
        ] {
            let sql = format!(
                "SELECT '{names}' AS standby_names, now() - interval '{reload_age_s} s' AS reloaded, now(),
                    {is_caught_up}::bool AS is_caught_up"
            );
            assert_eq!(proves(&sql), expected, "{sql}");
        }
    }
}
