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
    /// Records sent to other nodes since the process started.
    pub sent_total: u64,
    /// Records received from other nodes since the process started.
    pub received_total: u64,
    /// The first 1,000 definitions that differ between nodes.
    pub conflicts: Vec<Conflict>,
}

/// A definition from before an upgrade or a join, of which each node keeps its own version.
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
