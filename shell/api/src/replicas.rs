//! A replica set, its members, and the requests that change it.

use crate::status::AlarmLine;
use serde::{Deserialize, Serialize};

keywords! {
    /// What a member does in its replica set.
    pub enum ReplicaRole {
        /// It serves the clients.
        Leader = "leader",
        /// It votes, and has a copy.
        Follower = "follower",
        /// It gets a copy, and does not count toward the majority yet.
        CatchingUp = "catching-up",
        /// It does not answer, or cannot be in this set.
        Unreachable = "unreachable",
    }
}

/// A replica set, as one member sees it.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ReplicaSetStatus {
    /// The member that answers.
    pub name: String,
    /// The member that serves the clients; null if none is known.
    pub leader: Option<String>,
    /// Increases with each election.
    pub term: u64,
    /// How many more members may fail while a majority with enough disk space remains.
    pub tolerated_failures: u64,
    /// Ordered by name.
    pub members: Vec<ReplicaMember>,
    /// Active alarms of the set.
    pub alarms: Vec<AlarmLine>,
}

/// A member of a replica set.
#[derive(Clone, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ReplicaMember {
    pub name: String,
    /// The host and port at which the other members reach it.
    pub address: String,
    pub role: ReplicaRole,
    /// Index of the last change that it has applied; null if unknown.
    pub applied: Option<u64>,
    /// Changes that it is behind the most advanced member; null if unknown.
    pub lag_entries: Option<u64>,
    /// Size of those changes; null if unknown.
    pub lag_bytes: Option<u64>,
    /// Free space of its disk; null if unknown.
    pub free_bytes: Option<u64>,
    /// Why it is unreachable.
    pub problem: Option<String>,
}

/// The member to add.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct MemberArguments {
    #[cfg_attr(feature = "schema", schema(required = true, nullable = false))]
    pub name: Option<String>,
    /// The host and port at which the other members reach it.
    #[cfg_attr(feature = "schema", schema(required = true, nullable = false))]
    pub address: Option<String>,
}

/// The member that is to lead.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct HandOverArguments {
    /// Its name. By default the leader chooses a follower.
    pub to: Option<String>,
}

responses!(ReplicaSetStatus);
