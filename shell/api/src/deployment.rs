//! The processes that serve a broker.

use serde::{Deserialize, Serialize};

keywords! {
    /// How a broker is deployed.
    pub enum DeploymentKind {
        /// One process with a journal.
        Single = "single",
        /// Members that each have a copy of the journal.
        ReplicaSet = "replica-set",
        /// One node on PostgreSQL: the holder of its lease, and any standbys.
        HighAvailability = "ha",
        /// Active nodes that share their definitions.
        Cluster = "cluster",
    }
}

keywords! {
    /// What a process does in its deployment.
    pub enum ProcessRole {
        /// A single broker, the holder of a lease, or a node of a cluster.
        Active = "active",
        /// It waits for the lease of its node.
        Standby = "standby",
        /// It runs the broker of a replica set.
        Leader = "leader",
        /// A member of a replica set that neither leads nor is known to be catching up.
        Follower = "follower",
        /// A member of a replica set that does not count toward the majority yet.
        CatchingUp = "catching-up",
    }
}

/// The processes that serve this broker, as the one that answers sees them.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Deployment {
    pub kind: DeploymentKind,
    /// The name of the cluster, of a replica set's first member, or of the broker.
    pub name: String,
    /// How many more processes may stop, whichever they are, while the others go on serving.
    pub tolerated_failures: u64,
    /// In a cluster, this node comes first, and the standbys of other nodes are missing.
    pub processes: Vec<Process>,
}

impl Deployment {
    /// Returns one process for each node or member, which leaves out the standbys.
    pub fn nodes(&self) -> impl Iterator<Item = &Process> {
        let processes = self.processes.iter();
        processes.filter(|process| process.role != ProcessRole::Standby)
    }

    /// Returns the node or member with this name.
    pub fn node(&self, name: &str) -> Option<&Process> {
        self.nodes().find(|node| node.name == name)
    }
}

/// One process of a deployment.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Process {
    /// The name of the node or member. A standby has that of its node.
    pub name: String,
    /// Its AMQP address, or in a replica set its replication address; null if unknown.
    pub address: Option<String>,
    pub role: ProcessRole,
    /// Whether it is running and reachable.
    pub up: bool,
    /// Whether the others would have no majority without it.
    pub quorum_critical: bool,
    /// Free space of a member's disk; null if unknown, and outside a replica set.
    pub free_bytes: Option<u64>,
}

impl Process {
    /// Returns its role, or `down`.
    pub fn state(&self) -> &str {
        if self.up { self.role.as_str() } else { "down" }
    }
}
