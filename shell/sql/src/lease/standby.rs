//! Waits for a node's lease and claims it.

use super::presence::{self, Presence, Viewpoint};
use super::{Claim, Lease, now_ms};
use crate::connection::runtime;
use crate::replication::Replicas;
use crate::{Connection, Database, Error, ErrorKind, Param, Replication, rewind, schema};
use packhorse_model::{BrokerId, QueueId};
use std::time::{Duration, Instant, SystemTime};
use tokio::runtime::Runtime;
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use uuid::Uuid;

const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause between polls while the lease's holder has no database sessions, and so may be dead.
const ALERT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most that the time between two polls counts for. In a longer gap the holder may have been
/// cut off as well.
const MAX_POLL_GAP: Duration = Duration::from_secs(1);

/// How to hold a node.
#[derive(Clone, Copy, Debug)]
pub struct LeaseOptions {
    /// How long a standby waits for a silent holder.
    pub duration: Duration,
    /// How long it waits for a holder whose database sessions have ended. `None` waits for the
    /// lease.
    pub session_grace: Option<Duration>,
    /// The setting `store.replication`.
    pub replication: Replication,
    /// Whether this process only stands in until one of the node's own returns.
    pub adopts: bool,
}

impl Default for LeaseOptions {
    fn default() -> LeaseOptions {
        LeaseOptions {
            duration: Duration::from_secs(10),
            session_grace: None,
            replication: Replication::Auto,
            adopts: false,
        }
    }
}

/// Measures how long a lease has gone without renewal. It compares no clocks, so any of them may be
/// set.
#[derive(Default)]
pub(crate) struct Silence {
    /// The expiry that the last poll read, and the time of that poll.
    last: Option<(SystemTime, Instant)>,
    length: Duration,
}

impl Silence {
    /// Takes the expiry that a poll has read, and returns for how long it has not changed.
    pub(crate) fn observe(&mut self, expires: SystemTime) -> Duration {
        self.length = match self.last.replace((expires, Instant::now())) {
            Some((seen, at)) if seen == expires => self.length + at.elapsed().min(MAX_POLL_GAP),
            _ => Duration::ZERO,
        };
        self.length
    }
}

/// Dates the holder's last block by the monotonic clock, in milliseconds since boot. Broker time
/// continues from that block, so a wrong date would expire messages and remembered outcomes early.
#[derive(Default)]
struct LastWrite {
    last_poll: Option<PolledBlock>,
    at_ms: i64,
}

struct PolledBlock {
    /// The block's timestamp in the database.
    stamp: i64,
    polled_ms: i64,
}

impl LastWrite {
    /// Takes the timestamp and the age of the last block, as a poll has read them. `age_ms` is by
    /// the database's clock, which may have been set.
    fn observe(&mut self, stamp: i64, age_ms: i64, now_ms: i64) {
        let reported = now_ms - age_ms.max(0);
        let poll = PolledBlock {
            stamp,
            polled_ms: now_ms,
        };

        self.at_ms = match self.last_poll.replace(poll) {
            Some(previous) if previous.stamp == stamp => self.at_ms,
            // A new block was written after the previous poll.
            Some(previous) => reported.max(previous.polled_ms),
            None => reported,
        };
    }
}

/// A process that waits for a node. Its methods block.
pub struct Standby {
    candidate: Candidate,
    runtime: Runtime,
}

/// What a [`Standby`] knows from its polls so far.
struct Candidate {
    connection: Connection,
    name: String,
    options: LeaseOptions,
    /// What [`Replication::Auto`] has found out. Other modes do not look.
    replicas: Replicas,
    /// Offline commands may hold a node that is being migrated, and do not wait for a live holder.
    is_offline: bool,
    silence: Silence,
    presence: Presence,
    last_write: LastWrite,
    /// The expiry that the first poll read. Any other shows that the holder is alive.
    first_expiry: Option<SystemTime>,
    seen: HighWaterMark,
    /// A claim whose outcome is unknown. It has won if it appears as the holder.
    attempt: Option<Uuid>,
    /// The node had been removed from its cluster when this process started, so the process is
    /// meant to be a new node. A standby that outlives the removal is not.
    replaces_removed: bool,
}

/// The last accepted rewind, and the highest confirmed block that was seen since. Marks are ordered
/// by the rewind first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HighWaterMark {
    rewind_accepted: SystemTime,
    confirmed: i64,
}

impl Standby {
    /// Checks the server, and creates the schema and the node if necessary.
    pub fn connect(
        database: &Database,
        name: &str,
        options: LeaseOptions,
    ) -> Result<Standby, Error> {
        let runtime = runtime()?;
        let mut connection = Connection::for_heartbeats(database, "standby");
        runtime.block_on(schema::prepare(&mut connection))?;

        let sql = "SELECT id, packhorse.is_removed_and_empty(id) AS is_removed FROM packhorse.ensure_node($1) id";
        let row = runtime.block_on(connection.query_one(sql, &[(&name, Type::TEXT)]))?;

        let mut candidate = Candidate {
            connection,
            name: name.into(),
            options,
            replicas: Replicas::default(),
            is_offline: false,
            silence: Silence::default(),
            presence: Presence::default(),
            last_write: LastWrite::default(),
            first_expiry: None,
            seen: HighWaterMark {
                rewind_accepted: SystemTime::UNIX_EPOCH,
                confirmed: 0,
            },
            attempt: None,
            replaces_removed: row.get("is_removed") && !options.adopts,
        };
        runtime.block_on(candidate.find_replicas(row.get("id")))?;
        Ok(Standby { candidate, runtime })
    }

    /// Returns the configured or detected replication.
    pub fn replication(&self) -> Replication {
        self.candidate.replication()
    }

    /// Checks that a holder could confirm messages.
    ///
    /// # Errors
    /// [`ErrorKind::Config`] if the database has an asynchronous replica, and the operator has not
    /// chosen what to do about that.
    pub fn check_replication(&self) -> Result<(), Error> {
        match self.candidate.replicas.problem() {
            Some(problem) => Err(ErrorKind::Config.error(problem)),
            None => Ok(()),
        }
    }

    /// Returns the pause between polls.
    pub fn poll_interval(&self) -> Duration {
        let longest = if self.candidate.presence.is_missing() {
            ALERT_POLL_INTERVAL
        } else {
            MAX_POLL_INTERVAL
        };
        (self.candidate.options.duration / 20).min(longest)
    }

    /// Claims the node if its lease is free. Poll again after `None` or a transient error.
    ///
    /// # Errors
    /// An adopter gets [`ErrorKind::InUse`] when the node turns out to have a live holder.
    pub fn poll(&mut self) -> Result<Option<Lease>, Error> {
        let result = self.runtime.block_on(self.candidate.poll());
        if result.is_err() {
            // The holder may have been cut off as well, so what was measured so far does not count.
            self.candidate.silence = Silence::default();
            self.candidate.presence = Presence::default();
        }
        result
    }

    fn acquire(mut self) -> Result<Lease, Error> {
        self.candidate.is_offline = true;
        self.candidate.replaces_removed = false;
        loop {
            if let Some(lease) = self.poll()? {
                return Ok(lease);
            }

            let pause = self.poll_interval();
            self.runtime
                .block_on(async { tokio::time::sleep(pause).await });
        }
    }
}

impl Lease {
    /// Claims a node in any state for an offline command, and waits out the lease of a dead holder.
    ///
    /// # Errors
    /// [`ErrorKind::InUse`] if the holder is alive.
    pub fn acquire(database: &Database, name: &str) -> Result<Lease, Error> {
        Standby::connect(database, name, LeaseOptions::default())?.acquire()
    }

    /// Like [`Lease::acquire`], but takes the node from any holder at once. The fence makes that
    /// safe.
    pub fn seize(database: &Database, name: &str) -> Result<Lease, Error> {
        let mut standby = Standby::connect(database, name, LeaseOptions::default())?;

        let revoke = "UPDATE packhorse.node SET holder = NULL WHERE name = $1";
        let connection = &mut standby.candidate.connection;
        standby
            .runtime
            .block_on(connection.query(revoke, &[(&name, Type::TEXT)]))?;

        standby.acquire()
    }
}

impl Candidate {
    async fn find_replicas(&mut self, node: i32) -> Result<(), Error> {
        if self.options.replication == Replication::Auto {
            self.replicas = Replicas::find(&mut self.connection, node).await?;
        }
        Ok(())
    }

    fn replication(&self) -> Replication {
        match self.options.replication {
            Replication::Auto if self.connection.database().allows_fsync_off() => {
                Replication::External
            }
            // An offline command confirms nothing to a client, and has no setting for a choice.
            Replication::Auto if self.is_offline && !self.replicas.is_synchronous => {
                Replication::Async
            }
            Replication::Auto if self.replicas.exist() => Replication::Sync,
            configured => configured,
        }
    }

    /// Reads the node's row, and claims the node if it is free or its holder is silent or dead.
    async fn poll(&mut self) -> Result<Option<Lease>, Error> {
        let sql = "
            SELECT node.*, min_version, rewound, rewind_accepted, block, wall_ms,
                pg_postmaster_start_time() AS server_started, pg_backend_pid() AS backend,
                EXISTS (SELECT FROM pg_stat_get_activity(NULL)
                    WHERE application_name LIKE 'packhorse % ' || left(node.holder::text, 8) || '%') AS has_session,
                coalesce(date_part('epoch', now()) * 1000 - nullif(wall_ms, 0), 0)::int8 AS age_ms
            FROM packhorse.meta LEFT JOIN packhorse.node ON name = $1
            LEFT JOIN LATERAL (SELECT * FROM packhorse.tip WHERE tip.node = id ORDER BY block DESC LIMIT 1) tip ON true";
        let node = self
            .connection
            .query_one(sql, &[(&self.name, Type::TEXT)])
            .await?;
        self.check(&node).await?;
        self.last_write.observe(
            node.try_get("wall_ms")?,
            node.get("age_ms"),
            now_ms() as i64,
        );

        let holder: Option<Uuid> = node.get("holder");
        let expires = node.get("expires");
        let lease_ms: i32 = node.get("lease_ms");
        let is_silent = self.silence.observe(expires).as_millis() >= lease_ms as u128;
        let is_free = holder.is_none();
        let has_won_earlier = holder == self.attempt;
        if is_free || has_won_earlier || is_silent {
            return self.claim(&node).await;
        }

        // The lease has not run out, but a holder whose database sessions have ended may be dead.
        let from = Viewpoint {
            holder,
            server_started: node.get("server_started"),
            backend: node.get("backend"),
        };
        if let Some(grace) = self.options.session_grace
            && self
                .presence
                .observe(from, node.get("has_session"), grace, Instant::now())
            && presence::revoke_if_dead(&mut self.connection, holder, expires).await?
        {
            return self.claim(&node).await;
        }

        self.on_held(&node, expires).await?;
        Ok(None)
    }

    /// Reacts to a node that another process holds. An adopter is asked to hand the node back.
    /// Otherwise, a candidate that must not wait fails as soon as the holder proves to be alive.
    async fn on_held(&mut self, node: &Row, expires: SystemTime) -> Result<(), Error> {
        if node.get("adopted") && !self.options.adopts {
            let sql = "UPDATE packhorse.node SET wanted = true WHERE name = $1 AND adopted AND NOT wanted";
            self.connection
                .query(sql, &[(&self.name, Type::TEXT)])
                .await?;
            return Ok(());
        }

        let may_wait = !self.is_offline && !self.options.adopts;
        if may_wait {
            return Ok(());
        }

        let was_renewed = *self.first_expiry.get_or_insert(expires) != expires;
        if was_renewed {
            return Err(ErrorKind::InUse.error(format!(
                "node {:?} is in use; stop its brokers first",
                self.name
            )));
        }
        Ok(())
    }

    /// Fails if the node must not be served.
    async fn check(&mut self, node: &Row) -> Result<(), Error> {
        schema::check_minimum(node.get("min_version"), schema::VERSION)?;
        if let Some(loss) = node.get("rewound") {
            return Err(rewind::refusal(loss));
        }

        // If the last stored block is below one that was seen confirmed, the database has lost
        // data.
        let number = |column| node.get::<_, Option<i64>>(column).unwrap_or(0);
        self.seen = self.seen.max(HighWaterMark {
            rewind_accepted: node.get("rewind_accepted"),
            confirmed: number("confirmed"),
        });

        let tip = number("block");
        let confirmed = self.seen.confirmed;
        if tip < confirmed {
            return Err(rewind::report(&mut self.connection, &self.name, tip, confirmed).await);
        }

        let problem = match node.get("state") {
            Some("active") => return Ok(()),
            Some(_) if self.is_offline => return Ok(()),
            Some("sealed") => {
                "is sealed, because it was migrated to another store; serve from that store"
            }
            Some(_) => "is incomplete; run `packhorse store migrate` again to finish the migration",
            None => "is no longer in the database; start again to create it",
        };
        Err(ErrorKind::Data.error(format!("node {:?} {problem}", self.name)))
    }

    /// Gives a removed node a new broker id and an empty store, so that it joins as a new node.
    async fn replace_removed(&mut self, id: i32, expires: SystemTime) -> Result<(), Error> {
        let sql = "SELECT packhorse.replace_removed($1, $2)";
        let params: [Param<'_>; _] = [(&id, Type::INT4), (&expires, Type::TIMESTAMPTZ)];
        let is_replaced: bool = self.connection.query_one(sql, &params).await?.get(0);

        self.replaces_removed = false;
        if is_replaced {
            tracing::info!(
                "node {:?} was removed from its cluster: joining as a new node",
                self.name
            );
        }
        Ok(())
    }

    /// Claims the node whose row was just polled. Returns `None` if the claim has lost.
    async fn claim(&mut self, node: &Row) -> Result<Option<Lease>, Error> {
        let id: i32 = node.get("id");
        let expires: SystemTime = node.get("expires");

        if self.replaces_removed {
            // The next poll reads the new broker id.
            self.replace_removed(id, expires).await?;
            return Ok(None);
        }

        // The database may have got a replica while this process was waiting.
        self.find_replicas(id).await?;

        // A delayed claim cannot win later, because any claim changes the expiry that it names.
        let holder = match self.attempt {
            Some(attempt) if node.get::<_, Option<Uuid>>("holder") == Some(attempt) => attempt,
            _ => presence::holder_id(&self.connection),
        };
        self.attempt = Some(holder);

        let sql = "
            SELECT won.run, won.first_block, previous.orderly IS NOT FALSE AS orderly, previous.crashed IS TRUE AS crashed,
                previous.crashed_queue,
                (SELECT concat_ws('-', oid, meta.tableoid, extract(epoch FROM rewind_accepted))
                    FROM pg_database, packhorse.meta WHERE datname = current_database()) AS identity
            FROM packhorse.claim($1, $2, $3, $4, $5, $6) won
            LEFT JOIN packhorse.run previous ON previous.node = $1 AND previous.run = won.run - 1";
        let replication = match self.replication() {
            Replication::External if self.connection.database().allows_fsync_off() => {
                "external-without-fsync"
            }
            // A restart may be a restore from a backup, which the fence treats as a failover.
            Replication::Auto => Replication::Async.name(),
            replication => replication.name(),
        };
        let params: [Param<'_>; 6] = [
            (&id, Type::INT4),
            (&holder, Type::UUID),
            (&expires, Type::TIMESTAMPTZ),
            (&(self.options.duration.as_millis() as i32), Type::INT4),
            (&replication, Type::TEXT),
            (&self.options.adopts, Type::BOOL),
        ];

        let sent_ms = now_ms();
        let Some(won) = self.connection.query(sql, &params).await?.pop() else {
            return Ok(None);
        };

        let first_block: i64 = won.get("first_block");
        let wrote_since_poll = first_block > node.get::<_, i64>("block") + 1;
        let claim = Claim {
            database: self.connection.database().clone(),
            name: self.name.clone(),
            node: id,
            holder,
            broker: BrokerId(node.get::<_, Uuid>("broker").into_bytes()),
            run: won.get::<_, i64>("run") as u64,
            previous_run_orderly: won.get("orderly"),
            previous_run_crashed: won.get("crashed"),
            previous_crashed_queue: won
                .get::<_, Option<i64>>("crashed_queue")
                .map(|id| QueueId(id.cast_unsigned())),
            last_write_ms: if wrote_since_poll {
                sent_ms as i64
            } else {
                self.last_write.at_ms
            },
            duration: self.options.duration,
            replication: self.replication(),
            rewind_accepted: node.get("rewind_accepted"),
            database_identity: won.get("identity"),
        };
        Lease::start(claim, first_block, sent_ms).map(Some)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_step_of_the_database_clock_does_not_age_the_last_write() {
        let mut last = super::LastWrite::default();
        let hour = 3_600_000;
        for (stamp, age_ms, now_ms, expected) in [
            (1, 300, 1000, 700),
            (1, hour, 1500, 700),
            (2, hour, 2000, 1500),
            (3, -hour, 2500, 2500),
        ] {
            last.observe(stamp, age_ms, now_ms);
            assert_eq!(last.at_ms, expected);
        }
    }
}
