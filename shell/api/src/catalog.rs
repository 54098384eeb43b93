//! The definitions that the nodes of a cluster share.

use serde::{Deserialize, Serialize};

/// The catalog as one node has it.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Catalog {
    /// The number of definitions.
    pub definitions: u64,
    /// A hash of them, which is the same on nodes that have caught up with each other.
    pub digest: String,
    /// Proposals sent to the log since the process started.
    pub sent_total: u64,
    /// Entries and snapshots received from the log since the process started.
    pub received_total: u64,
    /// The first 1,000 definitions that differ between nodes.
    pub conflicts: Vec<Conflict>,
}

/// The log that orders all changes to the catalog, as one node sees it.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CatalogLog {
    /// The same on all nodes that share the log; null if this node has never been in one.
    pub id: Option<String>,
    /// The position that this node has applied.
    pub position: u64,
    /// The name of the leader; null during an election, and with PostgreSQL.
    pub leader: Option<String>,
    /// Whether this node reaches a majority of the voters, or its database.
    pub has_majority: bool,
    /// Whether every acknowledged change is in force on this node.
    pub current: bool,
    /// Whether there is no log yet, because the nodes are merging their catalogs of version 0.2.0.
    pub upgrading: bool,
    /// All nodes, including this one.
    pub members: Vec<LogMember>,
}

impl CatalogLog {
    /// Says in a few words whether this node can change definitions.
    pub fn describe(&self) -> &'static str {
        if self.upgrading {
            "waiting for all nodes to be upgraded"
        } else if !self.has_majority {
            "unavailable, because this node reaches no majority or no database"
        } else if self.current {
            "available"
        } else {
            "this node is not current"
        }
    }
}

/// A node that follows the log.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LogMember {
    pub node: String,
    pub broker_id: String,
    /// Whether it counts towards the majority. With PostgreSQL no node does.
    pub voter: bool,
    /// Whether changes wait for it. A node that is not current is not ready.
    pub current: bool,
    /// Whether it has shut down gracefully.
    pub stopped: bool,
    /// The entries of the log by which it is behind the latest change.
    pub lag: u64,
}

/// A definition that differs between the cluster and a broker, which therefore cannot join.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Conflict {
    /// What it defines, such as `queue` or `user`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// The names of the nodes, grouped by the version that they have.
    pub nodes: Vec<Vec<String>>,
}

/// The version that all nodes are to use.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ResolveArguments {
    /// The name or broker id of the node that has it.
    #[cfg_attr(feature = "schema", schema(required = true, nullable = false))]
    pub from: Option<String>,
    /// Only the conflict of this name; all by default.
    pub name: Option<String>,
}

responses!(Catalog);
