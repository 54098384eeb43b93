//! The right to serve a node, for a limited time after each renewal.

mod presence;
mod renewal;
mod standby;

pub(crate) use standby::Silence;
pub use standby::{LeaseOptions, Standby};

use crate::{Connection, Database, Error, ErrorKind, Param, Replication, block_on, rewind};
use packhorse_model::{BrokerId, QueueId};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, SystemTime};
use tokio::sync::Notify;
use tokio_postgres::types::Type;
use uuid::Uuid;

/// Pause before a failed statement is tried again.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A block that takes this long raises an alarm.
const SLOW_BLOCK_MS: u64 = 5_000;
/// How long the database may go without answering the relay's polls. This is more than their
/// interval, and less than a standby waits by default for a holder without sessions.
const MAX_SILENCE_MS: u64 = 350;
/// How long a crashing process waits for the record of its crash to be written.
const CRASH_TIMEOUT: Duration = Duration::from_secs(3);

/// A claimed node. A thread renews the lease until it ends or the last clone is dropped.
#[derive(Clone)]
pub struct Lease(Arc<Shared>);

/// What the claim established.
struct Claim {
    database: Database,
    name: String,
    node: i32,
    holder: Uuid,
    broker: BrokerId,
    run: u64,
    previous_run_orderly: bool,
    previous_run_crashed: bool,
    previous_crashed_queue: Option<QueueId>,
    /// When the previous run wrote its last block, in milliseconds since boot.
    last_write_ms: i64,
    duration: Duration,
    replication: Replication,
    rewind_accepted: SystemTime,
    database_identity: String,
}

/// The state that a lease's clones share with the thread that renews it. Times are in milliseconds
/// since boot.
struct Shared {
    claim: Claim,
    /// The last block that is known to be durable.
    confirmed: AtomicI64,
    /// A block has begun and is not confirmed.
    has_open_block: AtomicBool,
    /// The last attempt to append to the catalog's log has found the disk full.
    log_lacks_space: AtomicBool,
    /// The database has got its first replica since the claim.
    has_new_replica: AtomicBool,
    last_write: AtomicI64,
    valid_until: AtomicU64,
    /// When the database last answered a poll of the relay.
    last_contact: AtomicU64,
    /// When the last poll was sent that has found this process to be the holder.
    held_at: AtomicU64,
    /// When the block in flight was sent, or `u64::MAX`.
    writing_since: AtomicU64,
    /// When all shards were last known to be running, or `u64::MAX`.
    shards_alive_at: AtomicU64,
    /// A process of the adopted node has returned.
    wanted: AtomicBool,
    is_crashing: AtomicBool,
    /// The current alarm of each [`Task`].
    problems: Mutex<[Option<String>; 2]>,
    /// The first fatal error, which may be only a symptom of a rewind.
    failure: OnceLock<Error>,
    /// Wakes the renewing thread after a failure.
    failed: Arc<Notify>,
    /// Why the lease has ended for good.
    end: OnceLock<Error>,
}

/// What can be waiting for the database.
#[derive(Clone, Copy)]
pub(crate) enum Task {
    Writing,
    Renewing,
}

/// How a run has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RunEnd {
    Graceful,
    Failed,
}

pub(crate) fn now_ms() -> u64 {
    packhorse_os::time_since_boot().as_millis() as u64
}

impl Lease {
    /// Returns the database.
    pub fn database(&self) -> &Database {
        &self.0.claim.database
    }

    /// Returns the node's key in the tables.
    pub fn node(&self) -> i32 {
        self.0.claim.node
    }

    /// Returns the id of this claim.
    pub fn holder(&self) -> Uuid {
        self.0.claim.holder
    }

    /// Returns the node's broker id at the time of the claim.
    pub fn broker(&self) -> BrokerId {
        self.0.claim.broker
    }

    /// Returns for how long a renewal lets the holder serve. The last fifth of the lease is the
    /// margin in which clients are closed before a standby can claim.
    pub(crate) fn valid_ms(&self) -> u64 {
        self.0.claim.duration.as_millis() as u64 * 4 / 5
    }

    pub(crate) fn replication(&self) -> Replication {
        if self.0.has_new_replica.load(SeqCst) {
            Replication::Sync
        } else {
            self.0.claim.replication
        }
    }

    /// Makes all further commits count only if they have waited for a replica.
    pub(crate) fn require_replica(&self) {
        self.0.has_new_replica.store(true, SeqCst);
    }

    /// Returns the number of this run, counted from 1.
    pub fn run(&self) -> u64 {
        self.0.claim.run
    }

    /// Returns whether the previous holder, if any, released the node.
    pub fn previous_run_orderly(&self) -> bool {
        self.0.claim.previous_run_orderly
    }

    /// Returns whether the previous holder called [`Lease::record_crash`].
    pub fn previous_run_crashed(&self) -> bool {
        self.0.claim.previous_run_crashed
    }

    /// Returns the queue that the previous holder gave to [`Lease::record_crash`].
    pub fn previous_crashed_queue(&self) -> Option<QueueId> {
        self.0.claim.previous_crashed_queue
    }

    /// Returns a text that changes when a dump is loaded or a rewind is accepted, and that a
    /// failover keeps.
    pub fn database_identity(&self) -> &str {
        &self.0.claim.database_identity
    }

    /// Returns the time since the node's last block. It does not depend on any broker's wall clock.
    pub fn downtime_ms(&self) -> u64 {
        now_ms().saturating_sub_signed(self.0.last_write.load(SeqCst))
    }

    /// Returns the last block that is known to be durable.
    pub fn confirmed(&self) -> i64 {
        self.0.confirmed.load(SeqCst)
    }

    /// Returns whether clients may be served, because the last renewal has not run out.
    pub fn is_valid(&self) -> bool {
        now_ms() < self.0.valid_until.load(SeqCst)
            && self.0.failure.get().is_none()
            && !self.0.is_crashing.load(SeqCst)
    }

    /// Returns whether this process may have lost its database sessions. A standby can then take
    /// over before the lease runs out. The answer depends on the polls of a running
    /// [`Relay`](crate::Relay).
    pub fn has_lost_contact(&self) -> bool {
        now_ms().saturating_sub(self.0.last_contact.load(SeqCst)) > MAX_SILENCE_MS
    }

    /// Returns whether the database has named this process as the holder, in answer to a poll that
    /// was sent at or after `since_boot_ms`. The polls are those of a running
    /// [`Relay`](crate::Relay).
    pub fn was_held_since(&self, since_boot_ms: u64) -> bool {
        self.0.held_at.load(SeqCst) >= since_boot_ms
    }

    /// Notes that a poll which was sent at `sent_ms` has found this process to be the holder.
    pub(crate) fn note_contact(&self, sent_ms: u64) {
        self.0.held_at.store(sent_ms, SeqCst);
        self.0.last_contact.store(now_ms(), SeqCst);
    }

    /// Returns whether a process of the adopted node has returned.
    pub fn is_wanted(&self) -> bool {
        self.0.wanted.load(SeqCst)
    }

    /// Returns why the lease has ended for good, if it has.
    pub fn end(&self) -> Option<&Error> {
        self.0.end.get()
    }

    /// Ends the lease. [`Lease::end`] has the cause once a rewind is ruled out.
    pub fn fail(&self, error: Error) {
        self.0.failure.get_or_init(|| error);
        self.0.failed.notify_one();
    }

    /// Reports that all shards are running. After the first report, renewals depend on regular
    /// ones.
    pub fn report_shards_alive(&self) {
        self.0.shards_alive_at.store(now_ms(), SeqCst);
    }

    /// Returns what currently keeps blocks or renewals from being committed.
    pub fn alarms(&self) -> Vec<String> {
        let waited_ms = now_ms().saturating_sub(self.0.writing_since.load(SeqCst));
        let mut alarms: Vec<String> = self.problems().iter().flatten().cloned().collect();

        if waited_ms >= SLOW_BLOCK_MS {
            alarms.push(format!(
                "a commit has waited for {} s; check the database's replicas and locks",
                waited_ms / 1000
            ));
        }
        alarms
    }

    /// Records an orderly end and lets a standby take over at once. All blocks must be durable.
    pub fn release(&self) -> Result<(), Error> {
        self.0
            .end
            .get_or_init(|| ErrorKind::Fenced.error("the lease was released"));
        self.0.valid_until.store(0, SeqCst);

        // The release runs on its own thread because runtimes cannot be nested, and offline
        // commands call this from inside theirs.
        let release = || {
            block_on(self.give_up(
                &mut Connection::new(self.database(), "lease"),
                RunEnd::Graceful,
            ))
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, release)?;
            thread.join().expect("releasing does not panic")
        })
    }

    /// Stops serving, and briefly tries to tell the next holder that this process has crashed during
    /// a delivery from `queue`.
    pub fn record_crash(&self, queue: QueueId) {
        self.0.is_crashing.store(true, SeqCst);

        let lease = self.clone();
        let queue = queue.0.cast_signed();
        let (done, finished) = std::sync::mpsc::channel();
        let record = move || {
            let sql = "UPDATE packhorse.run SET crashed = true, crashed_queue = $3 WHERE node = $1 AND holder = $2";
            let [node, holder] = lease.key();
            let mut connection = Connection::new(lease.database(), "lease");
            let written = block_on(connection.query(sql, &[node, holder, (&queue, Type::INT8)]));
            done.send(written.is_ok())
        };

        if std::thread::Builder::new().spawn(record).is_ok() {
            let _ = finished.recv_timeout(CRASH_TIMEOUT);
        }
    }

    /// Frees the lease in the database, and records how the run has ended.
    async fn give_up(&self, connection: &mut Connection, end: RunEnd) -> Result<(), Error> {
        // Losing a release only delays the take-over, so it does not wait for a replica.
        let sql = "
            WITH released AS (
                UPDATE packhorse.node SET holder = NULL, expires = clock_timestamp(), confirmed = $3
                WHERE id = $1 AND holder = $2 RETURNING set_config('synchronous_commit', 'local', true))
            UPDATE packhorse.run SET orderly = $4 FROM released WHERE holder = $2";
        let [node, holder] = self.key();
        let params: [Param<'_>; _] = [
            node,
            holder,
            (&self.confirmed(), Type::INT8),
            (&(end == RunEnd::Graceful), Type::BOOL),
        ];

        connection.query(sql, &params).await?;
        Ok(())
    }

    /// Returns the node and the holder as parameters.
    fn key(&self) -> [Param<'_>; 2] {
        [
            (&self.0.claim.node, Type::INT4),
            (&self.0.claim.holder, Type::UUID),
        ]
    }

    fn problems(&self) -> MutexGuard<'_, [Option<String>; 2]> {
        self.0.problems.lock().expect("a panic ends the process")
    }

    /// Sets or clears an alarm, and logs the change.
    pub(crate) fn set_problem(&self, task: Task, error: Option<&Error>) {
        let action = match task {
            Task::Writing => "write to the database",
            Task::Renewing => "renew the lease",
        };
        let problem = error.map(|error| format!("cannot {action}: {error}; retrying"));

        let previous = std::mem::replace(&mut self.problems()[task as usize], problem.clone());
        if previous != problem {
            match problem {
                Some(problem) => tracing::warn!("{problem}"),
                None => tracing::info!("able to {action} again"),
            }
        }
    }

    /// Records whether the last attempt to append to the catalog's log has found the disk full.
    pub(crate) fn set_log_lacks_space(&self, lacks_space: bool) {
        self.0.log_lacks_space.store(lacks_space, SeqCst);
    }

    pub(crate) fn log_lacks_space(&self) -> bool {
        self.0.log_lacks_space.load(SeqCst)
    }

    /// Restarts or stops the timer by which a slow or stuck block is noticed.
    pub(crate) fn set_writing(&self, is_writing: bool) {
        let since = if is_writing { now_ms() } else { u64::MAX };
        self.0.writing_since.store(since, SeqCst);
    }

    /// Returns whether a writer has stopped during a block, which the database may still commit.
    pub(crate) fn has_open_block(&self) -> bool {
        self.0.has_open_block.load(SeqCst)
    }

    pub(crate) fn begin_block(&self) {
        self.0.has_open_block.store(true, SeqCst);
    }

    pub(crate) fn confirm(&self, block: i64) {
        self.0.confirmed.store(block, SeqCst);
        self.0.has_open_block.store(false, SeqCst);
        self.0.last_write.store(now_ms() as i64, SeqCst);
        self.set_problem(Task::Writing, None);
    }

    /// Returns the node's last block as soon as the database answers, unless it was rewound or has
    /// another holder.
    pub(crate) async fn locate(&self, connection: &mut Connection) -> Result<i64, Error> {
        loop {
            match self.try_locate(connection).await {
                Err(error) if error.is_transient() => tokio::time::sleep(RETRY_INTERVAL).await,
                result => return result,
            }
        }
    }

    /// Returns the last block of this run. Fails if the database was rewound or the node has
    /// another holder.
    async fn try_locate(&self, connection: &mut Connection) -> Result<i64, Error> {
        let sql = "
            SELECT rewound, rewind_accepted, ours.run IS NOT NULL AS has_run, (tip.holder = $2) IS TRUE AS is_holder,
                coalesce((SELECT min(first_block) - 1 FROM packhorse.run WHERE node = $1 AND run > ours.run), tip.block, 0)
                    AS last_block
            FROM packhorse.meta
            LEFT JOIN packhorse.tip ON tip.node = $1
            LEFT JOIN packhorse.run ours ON ours.holder = $2";

        if let Some(end) = self.end() {
            return Err(end.clone());
        }

        let confirmed = self.confirmed();
        let row = connection.query_one(sql, &self.key()).await?;
        let last_block = row.get("last_block");

        if row.get::<_, SystemTime>("rewind_accepted") > self.0.claim.rewind_accepted {
            Err(ErrorKind::Fenced.error("an operator has accepted a rewind"))
        } else if !row.get::<_, bool>("has_run") || last_block < confirmed {
            Err(rewind::report(connection, &self.0.claim.name, last_block, confirmed).await)
        } else if let Some(loss) = row.get("rewound") {
            Err(rewind::refusal(loss))
        } else if row.get("is_holder") {
            Ok(last_block)
        } else {
            Err(ErrorKind::Fenced.error("another process has taken over the node"))
        }
    }
}
