//! The health and the status of the broker.

use crate::deployment::Deployment;
use crate::queues::Counts;
use crate::replicas::ReplicaSetStatus;
use crate::retention::RetainedSpace;
use crate::transactions::TransactionStats;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The result of a successful health check.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "schema", schema(as = Word))]
pub struct Health {
    pub status: String,
}

/// Where the broker serves AMQP.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Listeners {
    /// As in the status.
    pub broker_id: Option<String>,
    /// The bound addresses without TLS.
    pub amqp: Vec<String>,
    /// The bound addresses with TLS.
    pub amqps: Vec<String>,
}

keywords! {
    /// The lifecycle state of the broker.
    pub enum BrokerState {
        Recovering = "recovering",
        Ready = "ready",
        Stopping = "stopping",
        Standby = "standby",
        Suspended = "suspended",
    }
}

/// The status of the broker.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Status {
    pub version: String,
    pub name: String,
    /// Stable ID of the data directory; null until the store is open.
    pub broker_id: Option<String>,
    pub state: BrokerState,
    pub uptime_ms: u64,
    pub shards: u16,
    pub connections: u64,
    pub sessions: u64,
    pub links: u64,
    pub queues: u64,
    pub totals: Counts,
    /// Messages removed without an acknowledgement since the start, by reason. Includes deleted queues.
    pub discarded: BTreeMap<String, u64>,
    /// Size of the message bodies held in memory.
    pub memory_bytes: u64,
    /// Covers existing and deleted queues. Null while the node serves no clients.
    pub retention: Option<RetainedSpace>,
    pub store: Store,
    /// Null if the store is a database.
    pub disk: Option<DiskStatus>,
    /// Null if the store is a database.
    pub compaction: Option<CompactionStatus>,
    /// Null if the store is a database or the scrub is turned off.
    pub scrub: Option<ScrubStatus>,
    pub transactions: TransactionStats,
    /// Null if the store is the journal.
    pub database: Option<DatabaseStatus>,
    /// Null if the store is the journal, and while the database is unavailable.
    pub redundancy: Option<Redundancy>,
    /// Null unless the broker is a replica set.
    pub replica_set: Option<ReplicaSetStatus>,
    /// Null while a broker that is no replica set recovers.
    pub deployment: Option<Deployment>,
    /// Blocked producers by cause, those with the most producers first; at most 100 causes.
    pub blocked: Vec<BlockedProducers>,
    /// Active alarms.
    pub alarms: Vec<AlarmLine>,
    /// Resources that are running out: `disk-filling`, `memory-high` or `descriptors-high`.
    pub warnings: Vec<AlarmLine>,
    pub process: ProcessStatus,
}

merge_rules!(Status {
    Own: version, name, broker_id, state, uptime_ms, shards, totals, discarded, retention, store,
        disk, compaction, scrub, transactions, database, redundancy, replica_set, deployment,
        blocked, alarms, warnings, process;
    Sum: connections, sessions, links, memory_bytes;
    Shared: queues;
});

/// Journal statistics.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Store {
    /// Number of segment files.
    pub segments: u64,
    /// Total size of the segment files.
    pub bytes: u64,
    pub last_durable_block: String,
    pub flushes: u64,
    pub flush_latency_mean_us: u64,
    pub flush_latency_max_us: u64,
    /// Bytes written to the journal.
    pub written_bytes: u64,
    /// The part of `written_bytes` that is message content.
    pub content_bytes: u64,
}

/// A condition that needs the attention of an operator.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "schema", schema(as = Alarm))]
pub struct AlarmLine {
    /// Stable, machine-readable alarm code.
    pub code: String,
    /// Human-readable explanation.
    pub text: String,
}

/// Producers that wait for the same reason.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BlockedProducers {
    /// The full queue or topic; null if the data disk is full.
    pub address: Option<String>,
    /// Number of producers.
    pub producers: u64,
    /// IDs of up to 10 of their connections.
    pub connections: Vec<String>,
}

/// The background check of stored messages.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ScrubStatus {
    /// Complete passes since the start.
    pub passes: u64,
    /// Bytes read since the start.
    pub read_bytes: u64,
    /// Stored messages that were found damaged. At most 1000 messages or index pages are counted.
    pub damaged_messages: u64,
}

/// Journal compaction since the start.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CompactionStatus {
    /// Number of segments that compaction has emptied.
    pub segments: u64,
    /// Total size of these segments.
    pub emptied_bytes: u64,
    /// Bytes written to copy what was live in them.
    pub written_bytes: u64,
    /// Message bodies and index pages that were left in place because they were damaged or unreadable.
    pub read_errors: u64,
}

/// Space on the volume of the data directory.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DiskStatus {
    /// Space for new data, not counting the reserve.
    pub free_bytes: u64,
    /// Producers are paused when `free_bytes` falls below this.
    pub watermark_bytes: u64,
    /// Preallocated space that lets consumers continue on a full disk.
    pub reserve_bytes: u64,
}

/// The PostgreSQL database that is the store.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DatabaseStatus {
    /// The URL, without password and options.
    url: String,
    /// `sync`, `external` or `async`.
    replication: String,
    /// What this kind of replication puts at risk; null if nothing.
    warning: Option<String>,
}

impl DatabaseStatus {
    /// `url` must contain no password.
    pub fn new(
        url: String,
        replication: &'static str,
        warning: Option<&'static str>,
    ) -> DatabaseStatus {
        DatabaseStatus {
            url,
            replication: replication.into(),
            warning: warning.map(Into::into),
        }
    }

    pub fn replication(&self) -> &str {
        &self.replication
    }
}

/// The processes of this node and the replicas of its database, usually at most a second ago.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Redundancy {
    /// AMQP address of the process that has the lease; null if there is none.
    pub holder: Option<String>,
    /// AMQP addresses of the standbys that were seen in the last 12 seconds.
    pub standbys: Vec<String>,
    pub lease_ms: u64,
    pub lease_remaining_ms: u64,
    /// Connected replicas.
    pub replicas: u64,
    /// Connected replicas that can confirm a commit.
    pub synchronous_replicas: u64,
    /// Write-ahead log that the slowest replica has not flushed; null if no position is visible to the role.
    pub replication_lag_bytes: Option<u64>,
    /// Size of the whole database.
    pub database_bytes: u64,
    /// Rows that wait in the outbox, without refused ones.
    pub outbox_messages: u64,
    /// Age of the oldest of them, or 0.
    pub outbox_oldest_age_ms: u64,
}

/// The resources of the broker's process. What the system does not report or limit is null.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ProcessStatus {
    /// Resident memory.
    pub resident_bytes: Option<u64>,
    /// The memory limit of its control group.
    pub memory_limit_bytes: Option<u64>,
    pub open_descriptors: Option<u64>,
    pub descriptor_limit: Option<u64>,
}

/// The queues of the broker or its cluster for which someone probably has to act.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StuckQueues {
    pub count: u64,
    /// Up to ten of them, the most harmful first.
    pub queues: Vec<StuckQueue>,
}

/// A queue for which someone probably has to act.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StuckQueue {
    pub name: String,
    /// A short label, such as `no consumer`.
    pub symptom: String,
    /// The cause and the remedy, if the queue was examined.
    pub explanation: Option<String>,
}

responses!(Listeners, Status, StuckQueues);
