//! The state of the process outside its shards: its phase, configuration, users and store.

use crate::operations::{Operations, Questions};
use crate::{DataDirectory, DatabaseStatus, LeaseHolder, Monitoring, ReloadRequest, ReplicaSet};
use packhorse_access::Access;
use packhorse_api::status::Redundancy;
use packhorse_auth::{Accounts, Checker};
use packhorse_broker::Alarm;
use packhorse_tls::SharedServerTls;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Instant, UNIX_EPOCH};
use tokio::sync::Semaphore;

/// The lifecycle phase of the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Reading the journal; listeners of AMQP are closed.
    Recovering,
    /// Serving.
    Ready,
    /// Shutting down gracefully.
    Stopping,
    /// The store has failed for this reason, and the process is about to exit.
    Failed(String),
    /// Waiting for the lease of a node that another process holds, or following in a replica set.
    Standby,
}

/// What the runtime reports about the process, and the state that all requests share.
pub struct Node {
    /// The broker's name (`broker.name`).
    pub name: String,
    /// An id of the broker's data directory, stable over restarts; `None` until the store is open.
    broker_id: Mutex<Option<String>>,
    /// When the process began to serve.
    pub started: Instant,
    /// The document of `/api/v1/config` at startup.
    pub config: serde_json::Value,
    reloaded_config: Mutex<Option<serde_json::Value>>,
    reloader: OnceLock<Box<dyn Fn(ReloadRequest) + Send + Sync>>,
    pub(crate) monitoring: OnceLock<Monitoring>,
    pub(crate) amqp: OnceLock<crate::listeners::AmqpAddresses>,
    /// The scheme and the address of every listener.
    pub(crate) listeners: OnceLock<Vec<(&'static str, std::net::SocketAddr)>>,
    tls: OnceLock<SharedServerTls>,
    users: OnceLock<(Arc<Accounts>, Checker)>,
    phase: Mutex<Phase>,
    pub(crate) database: OnceLock<DatabaseStatus>,
    redundancy: Mutex<Option<Redundancy>>,
    pub(crate) directory: OnceLock<Arc<dyn DataDirectory>>,
    pub(crate) holder: OnceLock<Arc<dyn LeaseHolder>>,
    standby_alarms: OnceLock<Box<dyn Fn() -> Vec<Alarm> + Send + Sync>>,
    replica_set: OnceLock<Arc<dyn ReplicaSet>>,
    pub(crate) operations: Operations,
    pub(crate) replay_questions: Questions,
    pub(crate) silent: crate::nodes::SilentNodes,
    pub(crate) streams: crate::nodes::Streams,
    pub(crate) uploads: Arc<Semaphore>,
    /// Lets one document of RabbitMQ's definitions be parsed and translated at a time.
    pub(crate) translation: Arc<tokio::sync::Mutex<()>>,
    pub(crate) deep_scans: Arc<Semaphore>,
    #[cfg(feature = "failpoints")]
    failpoints: Mutex<Option<Arc<dyn crate::Failpoints>>>,
}

impl Node {
    /// Creates a node in the phase [`Phase::Recovering`].
    pub fn new(name: String, config: serde_json::Value) -> Node {
        Node {
            name,
            broker_id: Mutex::new(None),
            started: Instant::now(),
            config,
            reloaded_config: Mutex::new(None),
            reloader: OnceLock::new(),
            monitoring: OnceLock::new(),
            amqp: OnceLock::new(),
            listeners: OnceLock::new(),
            tls: OnceLock::new(),
            users: OnceLock::new(),
            phase: Mutex::new(Phase::Recovering),
            database: OnceLock::new(),
            redundancy: Mutex::default(),
            directory: OnceLock::new(),
            holder: OnceLock::new(),
            standby_alarms: OnceLock::new(),
            replica_set: OnceLock::new(),
            operations: Operations::default(),
            replay_questions: Questions::default(),
            silent: Default::default(),
            streams: Default::default(),
            deep_scans: Arc::new(Semaphore::new(crate::messages::DEEP_SCANS)),
            uploads: Arc::new(Semaphore::new(crate::upload::CONCURRENT)),
            translation: Arc::default(),
            #[cfg(feature = "failpoints")]
            failpoints: Mutex::new(None),
        }
    }

    /// Sets the addresses of the AMQP listeners without and with TLS.
    pub fn set_amqp_addresses(
        &self,
        plain: Vec<std::net::SocketAddr>,
        tls: Vec<std::net::SocketAddr>,
    ) {
        self.amqp
            .get_or_init(|| crate::listeners::AmqpAddresses { plain, tls });
    }

    /// Sets the scheme, such as `amqp` or `https`, and the address of every listener.
    pub fn set_listeners(&self, all: Vec<(&'static str, std::net::SocketAddr)>) {
        self.listeners.get_or_init(|| all);
    }

    /// Gives the process failpoints.
    #[cfg(feature = "failpoints")]
    pub fn set_failpoints(&self, points: Arc<dyn crate::Failpoints>) {
        *self.failpoints.lock().expect("a panic ends the process") = Some(points);
    }

    #[cfg(feature = "failpoints")]
    pub(crate) fn failpoints(&self) -> Option<Arc<dyn crate::Failpoints>> {
        self.failpoints
            .lock()
            .expect("a panic ends the process")
            .clone()
    }

    /// Sets the function that takes requests to reload. It must not block. Only the first call has
    /// an effect.
    pub fn set_reloader(&self, reloader: impl Fn(ReloadRequest) + Send + Sync + 'static) {
        self.reloader.get_or_init(|| Box::new(reloader));
    }

    pub(crate) fn request_reload(&self, request: ReloadRequest) {
        if let Some(reloader) = self.reloader.get() {
            reloader(request);
        }
    }

    /// Replaces the document of `/api/v1/config`.
    pub fn set_config(&self, config: serde_json::Value) {
        *self
            .reloaded_config
            .lock()
            .expect("a panic ends the process") = Some(config);
    }

    pub(crate) fn current_config(&self) -> serde_json::Value {
        self.reloaded_config
            .lock()
            .expect("a panic ends the process")
            .as_ref()
            .unwrap_or(&self.config)
            .clone()
    }

    /// Enables per-queue metrics, traces and the sampling for charts. Call it once, before the
    /// server starts.
    pub fn set_monitoring(&self, monitoring: Monitoring) {
        self.monitoring.get_or_init(|| monitoring);
    }

    /// Sets the certificate that `/metrics` reports on. Only the first call has an effect.
    pub fn set_tls(&self, tls: SharedServerTls) {
        self.tls.get_or_init(|| tls);
    }

    pub(crate) fn certificate_expiry(&self) -> Option<u64> {
        let expires = self.tls.get()?.current().expires;
        let since_epoch = expires.duration_since(UNIX_EPOCH).ok()?;
        Some(since_epoch.as_secs())
    }

    /// Sets the users. Without them the API is open to loopback peers only. Only the first call has
    /// an effect.
    pub fn set_users(&self, accounts: Arc<Accounts>, checker: Checker) {
        self.users.get_or_init(|| (accounts, checker));
    }

    pub(crate) fn accounts(&self) -> Option<Arc<Accounts>> {
        self.users.get().map(|(accounts, _)| Arc::clone(accounts))
    }

    pub(crate) fn checker(&self) -> Option<&Checker> {
        self.users.get().map(|(_, checker)| checker)
    }

    pub(crate) fn access(&self) -> Arc<Access> {
        self.accounts()
            .map(|accounts| accounts.access())
            .unwrap_or_default()
    }

    /// Replaces the statistics on standbys and replicas. `None` means that they are unknown.
    pub fn set_redundancy(&self, redundancy: Option<Redundancy>) {
        *self.redundancy.lock().expect("a panic ends the process") = redundancy;
    }

    /// Returns the replication mode, and the statistics on standbys and replicas.
    pub(crate) fn redundancy(&self) -> Option<(String, Redundancy)> {
        let mode = self.database.get()?.replication().into();
        Some((
            mode,
            self.redundancy
                .lock()
                .expect("a panic ends the process")
                .clone()?,
        ))
    }

    /// Describes the database that is the store. Only the first call has an effect.
    pub fn set_database(&self, database: DatabaseStatus) {
        self.database.get_or_init(|| database);
    }

    /// Sets the data directory that is the store. Only the first call has an effect.
    pub fn set_directory(&self, directory: Arc<dyn DataDirectory>) {
        self.directory.get_or_init(|| directory);
    }

    /// Reports that this process has won its node's lease. Only the first call has an effect.
    pub fn set_holder(&self, holder: Arc<dyn LeaseHolder>) {
        self.holder.get_or_init(|| holder);
    }

    /// Sets the source of alarms for as long as the process is a standby. Only the first call has
    /// an effect.
    pub fn set_standby_alarms(&self, alarms: impl Fn() -> Vec<Alarm> + Send + Sync + 'static) {
        self.standby_alarms.get_or_init(|| Box::new(alarms));
    }

    /// Returns the alarms of the holder or the standby.
    pub(crate) fn database_alarms(&self) -> Vec<Alarm> {
        match (self.holder.get(), self.standby_alarms.get()) {
            (Some(holder), _) => holder.alarms(),
            (None, Some(alarms)) if self.phase() == Phase::Standby => alarms(),
            (None, _) => Vec::new(),
        }
    }

    /// Makes the process a member of a replica set. Only the first call has an effect.
    pub fn set_replica_set(&self, set: Arc<dyn ReplicaSet>) {
        self.replica_set.get_or_init(|| set);
    }

    pub(crate) fn replica_set(&self) -> Option<&Arc<dyn ReplicaSet>> {
        self.replica_set.get()
    }

    /// Returns the alarms that need no shard: those of the database or the replica set.
    pub(crate) fn process_alarms(&self) -> Vec<Alarm> {
        let mut alarms = self.database_alarms();
        if let Some(set) = self.replica_set() {
            alarms.extend(set.alarms());
        }
        alarms
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.holder.get().is_some_and(|holder| !holder.may_serve())
            || self.replica_set().is_some_and(|set| !set.serves())
    }

    /// Returns the current phase.
    pub fn phase(&self) -> Phase {
        self.phase.lock().expect("a panic ends the process").clone()
    }

    /// Changes the phase, unless it is [`Phase::Failed`], which is final.
    pub fn enter(&self, phase: Phase) {
        let mut current = self.phase.lock().expect("a panic ends the process");
        if !matches!(*current, Phase::Failed(_)) {
            *current = phase;
        }
    }

    /// The id of the data directory, once known.
    pub fn broker_id(&self) -> Option<String> {
        self.broker_id
            .lock()
            .expect("a panic ends the process")
            .clone()
    }

    /// Sets the id of the data directory.
    pub fn set_broker_id(&self, id: String) {
        *self.broker_id.lock().expect("a panic ends the process") = Some(id);
    }
}

/// Returns the milliseconds since 1970.
pub(crate) fn wall_ms() -> i64 {
    UNIX_EPOCH
        .elapsed()
        .map_or(0, |elapsed| elapsed.as_millis() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_final() {
        let node = Node::new("n".into(), serde_json::Value::Null);
        assert_eq!(node.phase(), Phase::Recovering);
        node.enter(Phase::Failed("flush".into()));
        node.enter(Phase::Ready);
        assert_eq!(node.phase(), Phase::Failed("flush".into()));
    }
}
