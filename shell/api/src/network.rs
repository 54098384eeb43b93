//! Bridges, lanes and the cluster.

use crate::catalog::CatalogLog;
use serde::{Deserialize, Serialize};

/// The state and statistics of a lane, or of all lanes of a bridge or node. Totals restart with the process.
#[derive(Clone, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Progress {
    /// `connecting`, `handshaking`, `up`, `refused` or `disabled`.
    pub state: String,
    /// Why messages do not move.
    pub reason: Option<String>,
    /// The stable code of `reason`.
    pub reason_code: Option<String>,
    /// Number of lanes.
    pub lanes: u64,
    /// Lanes that are refused, or whose backlog cannot move.
    pub stalled: u64,
    /// Ready messages at the source.
    pub backlog: u64,
    /// Messages that were handed over and are not confirmed.
    pub moving: u64,
    /// Messages sent, including those that were sent again.
    pub sent_total: u64,
    /// Messages that the peer has confirmed.
    pub confirmed_total: u64,
    /// Messages received and stored.
    pub received_total: u64,
    /// Messages that the destination refused.
    pub refused_total: u64,
    /// Messages that became available again because the peer did not have them.
    pub reclaimed_total: u64,
    /// Milliseconds since a message was last confirmed or stored.
    pub last_progress_ms: Option<u64>,
}

/// A bridge: its state, and the fields of `BridgeArguments` without the password.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Bridge {
    pub name: String,
    pub peer: String,
    pub include: Vec<String>,
    pub exclude: Vec<String>,
    pub mode: String,
    pub direction: String,
    pub protocol: String,
    pub max_hops: u8,
    pub window: u32,
    pub prefer_local: bool,
    pub user: Option<String>,
    pub ca_file: Option<String>,
    pub cert_file: Option<String>,
    pub key_file: Option<String>,
    pub address_prefix: Option<String>,
    pub hostname: Option<String>,
    pub enabled: bool,
    /// Where it is defined: `file` or `api`.
    pub origin: String,
    /// The node that runs it. Null if every node does, and outside a cluster.
    pub runs_on: Option<String>,
    /// `lanes` (exactly once) or `amqp` (at least once), once it has connected.
    pub negotiated_protocol: Option<String>,
    /// The peer's node name or container id, once it has connected.
    pub peer_name: Option<String>,
    /// How often it has come up.
    pub connects_total: u64,
    #[serde(flatten)]
    pub progress: Progress,
}

/// One page of bridges.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BridgePage {
    pub bridges: Vec<Bridge>,
    /// The `after` value of the next page; null on the last one.
    pub next: Option<String>,
}

/// The definition of a bridge.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BridgeArguments {
    /// Must match the path, if given.
    pub name: Option<String>,
    /// `amqp://[USER:PASSWORD@]HOST:PORT`, or `amqps://…` for TLS.
    #[cfg_attr(feature = "schema", schema(required = true, nullable = false))]
    pub peer: Option<String>,
    /// The queues to forward.
    #[cfg_attr(feature = "schema", schema(required = true, nullable = false))]
    pub include: Option<Patterns>,
    /// The queues to leave out.
    pub exclude: Option<Patterns>,
    /// `static` (the default) or `dynamic`.
    pub mode: Option<String>,
    /// `push` (the default), `pull` or `both`.
    pub direction: Option<String>,
    /// `auto` (the default), `lanes` or `amqp`.
    pub protocol: Option<String>,
    /// How many hops from its first broker the bridge may take a message.
    #[cfg_attr(feature = "schema", schema(value_type = Option<u8>))]
    pub max_hops: Option<u64>,
    /// Maximum unconfirmed messages per queue.
    #[cfg_attr(feature = "schema", schema(value_type = Option<u32>))]
    pub window: Option<u64>,
    /// Whether a dynamic bridge leaves messages to local consumers.
    pub prefer_local: Option<bool>,
    /// Overrides the user in `peer`.
    pub user: Option<String>,
    /// Overrides the password in `peer`. No response contains it.
    #[cfg_attr(feature = "schema", schema(write_only))]
    pub password: Option<String>,
    /// PEM file on the broker's machine with the authorities to trust.
    pub ca_file: Option<String>,
    /// PEM file with the client certificate.
    pub cert_file: Option<String>,
    /// PEM file with the key of the client certificate.
    pub key_file: Option<String>,
    /// What precedes a queue's name in the addresses of a plain AMQP peer.
    pub address_prefix: Option<String>,
    /// The `hostname` of the AMQP `open` frame.
    pub hostname: Option<String>,
    /// Whether the bridge runs.
    pub enabled: Option<bool>,
}

/// Address patterns: `.` separates segments, `*` matches one segment and `#` any number.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum Patterns {
    List(Vec<String>),
    /// Separated by commas. `\,` is a comma within a pattern.
    Text(String),
}

impl Patterns {
    /// Returns the single patterns.
    pub fn into_list(self) -> Vec<String> {
        match self {
            Patterns::List(patterns) => patterns,
            Patterns::Text(text) => {
                let mut previous = ' ';
                let parts = text.split(|c| {
                    let is_separator = c == ',' && previous != '\\';
                    previous = c;
                    is_separator
                });
                parts
                    .map(|part| part.trim().replace("\\,", ","))
                    .filter(|part| !part.is_empty())
                    .collect()
            }
        }
    }
}

/// A bridge that was removed.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RemovedBridge {
    pub name: String,
    /// Messages that stay withheld, because the peer was not connected and may have them.
    pub held: u64,
    /// Topic messages that waited for the bridge, and were discarded with `force`.
    pub discarded: u64,
}

/// The result of discarding stranded messages.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Discarded {
    /// The number of messages.
    pub discarded: u64,
}

/// This broker's end of a lane, which moves the messages of one queue to one other broker.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Lane {
    pub id: String,
    /// The local queue.
    pub queue: String,
    /// `out` if this broker is the source, otherwise `in`.
    pub direction: String,
    /// The peer's node name or broker id.
    pub peer: String,
    /// The bridge, which the peer may have defined; null in a cluster.
    pub bridge: Option<String>,
    /// Rises whenever the lane attaches.
    pub epoch: u64,
    /// Messages that the source may still send.
    pub credit: u64,
    #[serde(flatten)]
    pub progress: Progress,
}

/// One page of lanes.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LanePage {
    pub lanes: Vec<Lane>,
    /// The `after` value of the next page; null on the last one.
    pub next: Option<String>,
}

/// The cluster as this node sees it.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Cluster {
    /// Null if the node is in no cluster.
    pub name: Option<String>,
    /// This node's name.
    pub node: String,
    /// Where other nodes reach this one. Without a host, they use the address that they see.
    pub advertise: Option<String>,
    /// Whether the node moves all messages to other nodes.
    pub draining: bool,
    /// Whether it is draining, holds no message and has no open lane.
    pub drained: bool,
    /// Describes a bridge that keeps it from being drained.
    pub drain_obstacle: Option<String>,
    /// Messages on this node, including those of open transactions.
    pub messages: u64,
    pub peers: Vec<ClusterPeer>,
}

/// The cluster and its catalog's log, as this node sees them.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ClusterStatus {
    #[serde(flatten)]
    pub cluster: Cluster,
    /// Null if the node is in no cluster.
    pub log: Option<CatalogLog>,
}

/// Another node, or a seed that has not answered.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ClusterPeer {
    pub node: Option<String>,
    pub broker_id: Option<String>,
    pub address: Option<String>,
    #[serde(flatten)]
    pub progress: Progress,
}

/// The peer to abandon.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AbandonArguments {
    /// A node name, bridge name or broker id.
    #[cfg_attr(feature = "schema", schema(required = true, nullable = false))]
    pub peer: Option<String>,
}

/// A peer that was abandoned.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Abandoned {
    pub peer: String,
    /// Lanes that were closed.
    pub lanes: u64,
    /// Messages that became available again, flagged as redelivered.
    pub messages: u64,
}

/// The node to remove.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RemoveArguments {
    /// A node name or broker id.
    #[cfg_attr(feature = "schema", schema(required = true, nullable = false))]
    pub node: Option<String>,
}

/// The progress of a node's removal.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeRemoval {
    pub node: String,
    /// Whether the node is empty, and all reachable nodes have forgotten it.
    pub removed: bool,
    /// What the removal waits for.
    pub obstacle: Option<String>,
}

/// Keeps each message on its node while all nodes are backed up.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Hold {
    /// Names the hold in the request that ends it.
    pub id: String,
    /// Why messages may have changed nodes nevertheless. Each entry names a node.
    pub errors: Vec<String>,
}

responses!(
    Hold,
    NodeRemoval,
    Bridge,
    BridgePage,
    RemovedBridge,
    Discarded,
    Lane,
    LanePage,
    Cluster,
    ClusterStatus,
    Abandoned
);
pages!(BridgePage.bridges: Bridge, LanePage.lanes: Lane);
