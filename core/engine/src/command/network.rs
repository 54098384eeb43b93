//! Commands and reports for bridges, lanes and the cluster.

use crate::options::{Bridge, BridgeProtocol, HostPort, NetworkOptions};
use packhorse_model::BrokerId;

/// A command about other brokers. Any shard takes it, and the reply covers the whole node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkCommand {
    /// Replaces the settings that come from the configuration. Answered by [`NetworkReply::Done`].
    Configure(Box<NetworkOptions>),
    /// Runs the text of a [`crate::io::ForwardedRequest`]. Answered by [`NetworkReply::Forwarded`].
    Forwarded(String),
    /// Answered by [`NetworkReply::Done`] if clients should connect here, and otherwise refused
    /// with the reason.
    CheckReady,
    /// Lists the bridges of this node by name. Answered by [`NetworkReply::Bridges`].
    BridgeList,
    /// Shows the named bridge. Answered by [`NetworkReply::Bridge`].
    BridgeGet(String),
    /// Creates or replaces a bridge that the configuration does not define. Answered by
    /// [`NetworkReply::Bridge`] when durable.
    BridgePut(Box<Bridge>),
    /// Removes the named bridge, unless the configuration defines it or topic messages wait for it.
    /// Answered by [`NetworkReply::Done`] when durable.
    BridgeRemove(String),
    /// As `BridgeRemove`, but discards waiting topic messages. Answered by
    /// [`NetworkReply::Discarded`] when durable.
    BridgeForceRemove(String),
    /// Discards the topic messages for brokers that no bridge or known node leads to. Answered by
    /// [`NetworkReply::Discarded`] when durable.
    DiscardStranded,
    /// Starts or stops a bridge, including one from the configuration. The choice survives
    /// restarts. Answered by [`NetworkReply::Bridge`] when durable.
    BridgeEnable {
        /// The bridge.
        name: String,
        /// Whether it runs.
        enabled: bool,
    },
    /// Lists lanes, those of older queues first. Answered by [`NetworkReply::Lanes`].
    LaneList(LaneFilter),
    /// Answered by [`NetworkReply::Cluster`], also on a node that is in no cluster.
    ClusterStatus,
    /// Answered by [`NetworkReply::Catalog`].
    Catalog,
    /// Resolves conflicting definitions by giving all nodes the version of the node `from`.
    /// Answered by [`NetworkReply::Catalog`].
    ResolveConflicts {
        /// The node's name or broker id.
        from: String,
        /// Only the definitions of this name.
        name: Option<String>,
    },
    /// Begins (`true`) or cancels moving all messages to other nodes, until the node stops.
    /// Answered at once by [`NetworkReply::Cluster`]; poll for [`ClusterReport::drained`].
    ClusterDrain(bool),
    /// Forgets a disconnected peer, given by node name, bridge name or broker id. Messages in doubt
    /// become available here, flagged as redelivered. Answered by [`NetworkReply::Abandoned`] when
    /// durable.
    AbandonPeer(String),
    /// Begins or continues to remove the node with this name or broker id. Answered by
    /// [`NetworkReply::Removal`].
    RemoveNode(String),
    /// Waits until the other nodes have had a chance to detect that this node runs on a copied data
    /// directory, which takes at most 7 seconds. Listeners should open only afterwards. Answered by
    /// [`NetworkReply::Done`].
    AwaitVerification {
        /// Whether the store had messages at the start. A node without messages and peers does not
        /// wait.
        has_messages: bool,
    },
    /// As `BridgeList`, but also lists the bridges that only other nodes run.
    ClusterBridges,
    /// Shares users with the other nodes.
    Users(super::UserCommand),
    /// As `AbandonPeer`. If the cluster has no majority, the reachable nodes continue under a new
    /// log. The other nodes must not be running.
    ForceAbandonPeer(String),
    /// Founds the cluster although a seed has not answered. If the cluster has no majority although
    /// all its members are connected, continues it under a new log. Answered by
    /// [`NetworkReply::Done`], at once if the cluster has a majority.
    Bootstrap,
    /// Answered by [`NetworkReply::Held`].
    Hold(Box<HoldRequest>),
}

/// A step of a *hold*, which keeps messages from leaving for other nodes while all are copied.
///
/// After its lease, a hold stops nothing, and *lapses* when the first message leaves. It also
/// lapses when the node stops. All later steps are then refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HoldRequest {
    /// Identifies the hold, together with `queue`.
    pub id: u64,
    /// The queue, which need not exist. `None` stands for all stored queues.
    pub queue: Option<String>,
    /// What to do.
    pub step: HoldStep,
    /// For how many milliseconds from now no message leaves. Any but 0 needs the right `manage`.
    pub lease_ms: u32,
}

/// What a [`HoldRequest`] does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HoldStep {
    /// Creates the hold.
    #[default]
    Begin,
    /// Replaces its lease.
    Renew,
    /// Removes it. Success proves that no message has left since it began.
    End,
}

/// Selects lanes. A field that is `None` matches all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LaneFilter {
    /// Only the lane with this id.
    pub id: Option<String>,
    /// Only lanes of the queue with this name.
    pub queue: Option<String>,
    /// Only lanes of this bridge.
    pub bridge: Option<String>,
    /// Only lanes that are listed after this id.
    pub after: Option<String>,
    /// Maximum number of lanes.
    pub limit: Option<usize>,
}

/// The reply to a [`NetworkCommand`].
#[derive(Clone, Debug, PartialEq)]
pub enum NetworkReply {
    /// The command has taken effect.
    Done,
    /// The text for [`crate::io::ForwardedRequest::answer`].
    Forwarded(String),
    /// The command has taken effect, and has discarded this many messages.
    Discarded(u64),
    /// All bridges.
    Bridges(Vec<BridgeReport>),
    /// One bridge.
    Bridge {
        /// The bridge's current state.
        bridge: Box<BridgeReport>,
        /// Whether the command created it.
        new: bool,
    },
    /// A page of lanes.
    Lanes {
        /// The lanes, those of older queues first.
        lanes: Vec<LaneReport>,
        /// Whether more follow.
        more: bool,
    },
    /// The cluster as this node sees it.
    Cluster(Box<ClusterReport>),
    /// The catalog as this node has it.
    Catalog(Box<super::CatalogReport>),
    /// The progress of a node's removal.
    Removal {
        /// What the removal waits for. `None` when the node is removed.
        obstacle: Option<String>,
    },
    /// This node, which shares a database with others, is being removed and has begun to drain.
    /// This answers no command, and is sent with the command id 0.
    Leaving,
    /// The users to store and to put in force.
    Users(Box<super::StoredUsers>),
    /// A peer is forgotten.
    Abandoned {
        /// Lanes that were closed.
        lanes: u64,
        /// Messages that became available again.
        messages: u64,
    },
    /// A hold has not lapsed.
    Held {
        /// Messages that had left before the hold, and that their destination has yet to confirm.
        /// If a hold of all queues reports none, the store has none either.
        moving: u64,
    },
    /// A change is in force on every current node.
    Acknowledged {
        /// The names of the nodes that have not applied it.
        behind: Vec<String>,
    },
}

/// The state of a bridge, of a lane, or of the connection to a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkState {
    /// Not connected, and trying again.
    #[default]
    Connecting,
    /// Logging in or reconciling.
    Handshaking,
    /// Working.
    Up,
    /// One end refused the other. Attempts continue.
    Refused,
    /// Stopped by an operator.
    Disabled,
}

impl LinkState {
    /// Returns the keyword for the API.
    pub fn as_str(self) -> &'static str {
        match self {
            LinkState::Connecting => "connecting",
            LinkState::Handshaking => "handshaking",
            LinkState::Up => "up",
            LinkState::Refused => "refused",
            LinkState::Disabled => "disabled",
        }
    }
}

/// Why messages do not move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stall {
    /// A stable code, listed in `docs/formats/lanes.md`.
    pub code: &'static str,
    /// One sentence. It may quote a peer.
    pub text: String,
}

impl Stall {
    /// The prefix of `text` when the reason comes from the peer.
    pub const BY_PEER: &str = "closed by the peer: ";

    /// What an operator must do about nodes whose versions cannot share a cluster.
    pub const UPGRADE_STEP: &str = "stop all nodes, upgrade them, and start them again";

    /// Codes with which one broker refuses another's connection, as opposed to a failure of the
    /// network.
    pub const REFUSALS: [&str; 13] = [
        "other-log",
        "node-outdated",
        "definition-conflict",
        "node-removed",
        "login-refused",
        "wrong-secret",
        "wrong-cluster",
        "self-connection",
        "duplicate-broker",
        "duplicate-name",
        "forked-or-restored",
        "protocol-error",
        "limit",
    ];

    /// Creates a stall with a stable code and an explanation.
    pub fn new(code: &'static str, text: impl Into<String>) -> Stall {
        Stall {
            code,
            text: text.into(),
        }
    }

    /// Converts the reason that a peer has given for closing a session. An unknown code becomes
    /// `connection-lost`.
    pub fn by_peer(code: &str, text: &str) -> Stall {
        let code = Stall::REFUSALS
            .into_iter()
            .chain(["closing"])
            .find(|known| *known == code);
        Stall::new(
            code.unwrap_or("connection-lost"),
            format!("{}{text:.1000}", Stall::BY_PEER),
        )
    }

    /// The stall of a connection that a newer one has replaced.
    pub fn superseded() -> Stall {
        Stall::new(
            "closing",
            "another connection between the same brokers takes over",
        )
    }

    /// Returns the reason for refusing a peer that has this broker's own id.
    pub fn same_broker(is_same_process: bool) -> Stall {
        if is_same_process {
            return Stall::new(
                "self-connection",
                "the peer is this broker itself; name another broker",
            );
        }

        let text = "two running brokers have the same broker id, so one data directory is a copy of the other; stop \
                    the copy, or start it on an empty data directory";
        Stall::new("duplicate-broker", text)
    }

    /// Returns whether the code is one of [`Stall::REFUSALS`].
    pub fn is_refusal(&self) -> bool {
        Stall::REFUSALS.contains(&self.code)
    }
}

/// Statistics of one lane, or sums over several. Totals count from the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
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
    /// Messages stored here.
    pub received_total: u64,
    /// Messages that the destination refused.
    pub refused_total: u64,
    /// Messages that became available again because the peer did not have them.
    pub reclaimed_total: u64,
    /// Milliseconds since a message was last confirmed or stored.
    pub last_progress_ms: Option<u64>,
}

impl Traffic {
    /// Adds the statistics of other lanes.
    pub fn add(&mut self, other: &Traffic) {
        self.lanes += other.lanes;
        self.stalled += other.stalled;
        self.backlog += other.backlog;
        self.moving += other.moving;
        self.sent_total += other.sent_total;
        self.confirmed_total += other.confirmed_total;
        self.received_total += other.received_total;
        self.refused_total += other.refused_total;
        self.reclaimed_total += other.reclaimed_total;
        self.last_progress_ms = self
            .last_progress_ms
            .into_iter()
            .chain(other.last_progress_ms)
            .min();
    }
}

/// One bridge that this broker dials.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BridgeReport {
    /// The definition, without the password.
    pub definition: Bridge,
    /// Whether the bridge comes from the configuration file.
    pub from_config: bool,
    /// The node that runs the bridge. `None` if every node runs it, or if there is no cluster.
    pub node: Option<String>,
    /// The state of its connection.
    pub state: LinkState,
    /// Why the bridge is not up or, if it is up, why one of its lanes is stalled.
    pub stall: Option<Stall>,
    /// The protocol that the bridge uses, once it has connected.
    pub protocol: Option<BridgeProtocol>,
    /// The peer's node name or container id, once it has connected.
    pub peer_name: Option<String>,
    /// How often the bridge has connected.
    pub connects_total: u64,
    /// Sums over the bridge's lanes. While the bridge is down, the backlog counts the messages of
    /// all queues that it would forward.
    pub traffic: Traffic,
}

/// One end of a lane, which carries the messages of one queue from one broker to another.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LaneReport {
    /// The lane's id, which consists of letters, digits and hyphens.
    pub id: String,
    /// The name of the local queue.
    pub queue: String,
    /// Whether this broker is the source.
    pub outgoing: bool,
    /// The peer's node name, or else its broker id.
    pub peer: String,
    /// The name of the bridge, which the peer may have defined. `None` in a cluster.
    pub bridge: Option<String>,
    /// The lane's state.
    pub state: LinkState,
    /// Why messages do not move.
    pub stall: Option<Stall>,
    /// The current epoch.
    pub epoch: u64,
    /// Messages that the source may still send.
    pub credit: u64,
    /// The lane's statistics.
    pub traffic: Traffic,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterReport {
    /// The cluster's name, or `None` if the node is in none.
    pub name: Option<String>,
    /// This node's name.
    pub node: String,
    /// The address at which other nodes reach this node.
    pub advertise: Option<HostPort>,
    /// Whether this node is moving all its messages to other nodes.
    pub draining: bool,
    /// Whether the draining is complete: the node holds no message and has no open lane.
    pub drained: bool,
    /// Describes a bridge that keeps this node from being drained.
    pub drain_obstacle: Option<String>,
    /// Messages in its queues, including those of open transactions.
    pub messages: u64,
    /// Other nodes, and seeds that have not answered.
    pub peers: Vec<PeerReport>,
    /// Sums over all lanes of the node, including those of bridges that peers dial.
    pub traffic: Traffic,
    /// The health of the cluster's log.
    pub log: super::LogReport,
}

/// Another node of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerReport {
    /// The node's name. A seed that has not answered has none.
    pub node: Option<String>,
    /// The identity of its store.
    pub broker: Option<BrokerId>,
    /// The address that this node dials to reach the peer.
    pub address: Option<HostPort>,
    /// The state of the connection.
    pub state: LinkState,
    /// Why the connection is not up or, if it is up, why one of its lanes is stalled.
    pub stall: Option<Stall>,
    /// Sums over the lanes to and from it.
    pub traffic: Traffic,
}
