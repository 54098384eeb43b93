//! Messages about other brokers: between the front end of a connection, the lanes of each shard,
//! and the registry.

mod homes;

pub use homes::{HomeChange, HomeRecord, HomeRequest, HomeTenure, HomesMail};

use super::{Body, ClusterMail, Due, LinkRef, LinkRole, LinksMail, Principal, REGISTRY};
use crate::command::{
    HoldRequest, LaneFilter, LaneReport, LinkState, NetworkCommand, NetworkReply, Refusal, Stall,
    Traffic,
};
use crate::options::{Bridge, Cluster, HostPort, NetworkOptions};
use bytes::Bytes;
use packhorse_lane::wire::{Advert, Control, Frame, Patterns, Standing, Terms};
use packhorse_model::{
    BrokerId, ConnectionId, DuplicateId, LargeId, Pattern, QueueId, QueueName, ShardId, SortedMap,
    SortedSet,
};
use packhorse_store::OtherNode;
use std::sync::Arc;

/// How often a broker repeats `Ready` on each session.
pub const HEARTBEAT_MS: u64 = 2_500;
/// The first connection id for *circuits*, the sessions that are tunneled through a third node. The
/// ids of sockets never get this high.
const FIRST_CIRCUIT: u64 = 1 << 63;

/// Identifies a connection to another broker. Of two sockets or two circuits, the newer compares
/// higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionRef {
    pub connection: ConnectionId,
    pub shard: ShardId,
}

impl SessionRef {
    /// Returns the session that runs through the circuit with this number.
    pub fn circuit(number: u64) -> SessionRef {
        SessionRef {
            connection: ConnectionId(FIRST_CIRCUIT + number),
            shard: REGISTRY,
        }
    }

    /// Returns whether the session runs through a third node instead of a socket.
    pub fn is_circuit(self) -> bool {
        self.connection.0 >= FIRST_CIRCUIT
    }

    /// Returns the connection that log lines refer to.
    pub fn socket(self) -> Option<ConnectionId> {
        (!self.is_circuit()).then_some(self.connection)
    }

    /// Addresses an event to the connection's front end or circuit, which is on `self.shard`.
    pub fn event(self, event: PeerEvent) -> Body {
        if self.is_circuit() {
            return ClusterMail::Circuit(self, event).into();
        }
        Body::Links(LinksMail::Peer {
            connection: self.connection,
            event,
        })
    }

    /// Returns the mail that sends a frame on this session.
    pub fn frame(self, frame: &Frame<'_>) -> Body {
        let mut bytes = Vec::new();
        frame.write(&mut bytes);
        self.event(PeerEvent::Send(bytes.into()))
    }
}

/// A connection to another broker that has completed its handshake.
#[derive(Debug)]
pub struct Session {
    pub id: SessionRef,
    pub label: Arc<Label>,
    pub terms: Terms,
    /// Whose permissions apply to the local queues.
    pub principal: Principal,
    /// The peer speaks plain AMQP, so the front end moves the messages through ordinary links.
    pub plain: bool,
    /// The remote end of the socket.
    pub address: String,
}

impl Session {
    /// Returns the id of the other broker.
    pub fn peer(&self) -> BrokerId {
        self.label.peer
    }

    /// Returns whether messages are sent even if no consumer at the destination asks for them.
    /// `evacuates` is whether the source node is being drained into the destination.
    pub fn is_pushed(&self, evacuates: bool) -> bool {
        !self.terms.on_demand || (evacuates && self.is_cluster())
    }

    /// Returns whether the session connects two nodes of a cluster, and is not a bridge.
    pub fn is_cluster(&self) -> bool {
        self.terms.bridge.is_none()
    }

    /// Returns the session's terms without the include and exclude patterns, for a queue that is
    /// not selected by pattern.
    pub fn bare_terms(&self) -> Terms {
        Terms {
            bridge: self.terms.bridge.clone(),
            include: Patterns::default(),
            exclude: Patterns::default(),
            ..self.terms
        }
    }

    /// Returns a copy of the session with other terms.
    pub fn with_terms(&self, terms: Terms) -> Arc<Session> {
        let label = self.label.clone();
        let principal = self.principal.clone();
        let address = self.address.clone();
        Arc::new(Session {
            terms,
            label,
            principal,
            address,
            ..*self
        })
    }
}

/// Returns the terms of a session between two nodes of a cluster: all queues, in both directions,
/// and only on demand.
pub fn cluster_terms() -> Terms {
    Terms {
        bridge: None,
        sends: true,
        receives: true,
        on_demand: true,
        prefer_local: true,
        max_hops: Bridge::MAX_HOPS,
        window: Bridge::default().window,
        include: Patterns::from_iter([Pattern::any()]),
        exclude: Patterns::default(),
    }
}

/// The peer and the bridge of a session, as reports show them for its lanes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Label {
    pub peer: BrokerId,
    pub node: String,
    pub bridge: Option<QueueName>,
    /// Whether this broker defines the bridge.
    pub is_local: bool,
}

/// The purpose of an outgoing connection: a bridge, or another node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DialPlan {
    Bridge(Arc<Bridge>),
    Node(HostPort, Arc<Cluster>),
}

/// For the front end of a connection to another broker.
#[derive(Debug)]
pub enum PeerEvent {
    /// Whole lane frames.
    Send(Bytes),
    /// This side has accepted the handshake.
    Ready,
    Close(Box<Stall>),
    /// Plain AMQP: how many messages of a queue may be in flight on the link with this role.
    Window {
        queue: QueueId,
        name: QueueName,
        role: LinkRole,
        window: u32,
    },
}

/// What happens to a message for a topic, given what this node knows about the subscriptions on
/// other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Routing {
    #[default]
    Open,
    /// The message waits, unconfirmed, for the other nodes to answer.
    Deferred,
    /// The message is refused, because this node has not been able to join its cluster.
    Refused,
}

/// Mail for a shard's lanes.
#[derive(Debug)]
pub enum LanesMail {
    /// Registry only: this node has made progress in joining its cluster.
    Joining(Routing, Standing),
    /// Registry only: whether a node of the cluster may be about to connect.
    Connecting(bool),
    /// Registry only: sends the acknowledgement once the connected nodes have stored its
    /// subscription.
    Propagate(Box<Acknowledgement>),
    /// Registry only: a consumer has closed before it was acknowledged.
    OpenCancelled(LinkRef),
    /// Registry only: the frames before a node's `Sync` have been applied.
    SyncReceived {
        from: SessionRef,
        relay: bool,
    },
    /// Registry only: the frames before a node's `Sync` have been stored.
    SyncStored {
        from: SessionRef,
        relay: bool,
    },
    Configure(Arc<NetworkOptions>),
    /// The rights that a queue's lanes need may have changed.
    Reauthorize(QueueId),
    Draining(bool),
    /// The broker is shutting down. Answered by [`PeersMail::HandedOver`].
    Stopping,
    Homes(Box<HomesMail>),
    /// Registry only: a shard has stored which of its queues are exempt from a home's duplicate
    /// check. Carries the broker time since which it marks them.
    MarksStored(u64),
    /// A replay or restore fills a queue of this shard, or has ended.
    JobTarget {
        job: u64,
        queue: QueueId,
        is_running: bool,
    },
    /// The other nodes must forget a duplicate id of this shard's queue.
    IdFreed(QueueId, DuplicateId),
    /// Whether replies to the producers of a queue wait for another node.
    RemoteHome(QueueId, bool),
    /// To a queue's shard: sends `reply` when the queue's home has the messages that are in it now.
    AwaitHome {
        queue: QueueId,
        is_commit: bool,
        reply: Box<super::Due>,
    },
    /// The answer to one of the [`LanesMail::AwaitHome`] that the reply with this number waits for.
    HomeReached(u64),
    /// The bridges whose queues keep their messages on this node while it is being drained.
    Retaining(Arc<[Terms]>),
    /// Registry only: these nodes have stored subscriptions in the shared database, which a message
    /// from the outbox table would not reach yet.
    Missed(Vec<OtherNode>),
    /// Registry only: topics that match the pattern, or their local subscriptions, have come or
    /// gone.
    TopicsChanged(Pattern),
    /// The set of nodes with which these queues may exchange messages may have changed.
    PairingsChanged(Vec<QueueId>),
    /// Registry only: a reload has removed a bridge, and may have added it under another name.
    BridgeRemoved {
        name: String,
        may_be_renamed: bool,
    },
    /// Registry only. Answered by [`PeersMail::BridgeReleased`], or by a refusal of the command.
    RemoveBridge(Box<BridgeRemoval>),
    /// Registry only: the current bridges and known nodes.
    Defined(Arc<Defined>),
    /// Registry only: runs [`NetworkCommand::DiscardStranded`] as the command with this id.
    DiscardStranded(u64),
    /// From a front end of this shard: the next bytes of the peer's stream.
    Received(SessionRef, Vec<u8>),
    /// From the registry to the connection's shard: the peer is verified and recorded.
    Accepted(Arc<Session>),
    /// The session is ready. The connection's shard sends this, as well as `Frames` and `Down`, so
    /// that the three arrive in order.
    Up(Arc<Session>),
    /// Whole frames for queues of the receiving shard.
    Frames(SessionRef, Vec<u8>),
    Down(SessionRef),
    /// Close the session's lanes, and then answer with [`PeersMail::Quiet`].
    Ending(SessionRef),
    /// The queue that an advert named has been created, or cannot be.
    Resolved(SessionRef, Box<Advert>),
    /// To the registry: the advert names an unknown temporary destination.
    Lookup(SessionRef, Box<Advert>),
    Large(QueueId, LargeEvent),
    Plain(SessionRef, QueueId, LinkRole, Box<PlainStatus>),
    /// Collects the lanes' statistics from each shard in turn, and then returns to the registry.
    Survey(Box<Survey>),
    /// Drops the lanes to a peer on each shard in turn, and returns to the registry once that is
    /// durable.
    Abandon(Box<Abandonment>),
    /// Runs a step of a hold on each shard in turn. The last one replies.
    Hold(Box<HoldRound>),
    /// To the queue's shard, which replies to `command`. See
    /// [`MessageCommand::Gather`](crate::command::MessageCommand::Gather).
    Gather {
        command: u64,
        queue: QueueId,
        id: u64,
        /// The command only counts the messages, so the home goes on lending them.
        only_counts: bool,
    },
    /// To the queue's shard: ends the gathering with this id.
    EndGathering(QueueId, u64),
}

/// A command about a hold, on its way through the shards.
#[derive(Debug)]
pub struct HoldRound {
    pub command: u64,
    pub request: HoldRequest,
    pub moving: u64,
    pub refusal: Option<Refusal>,
}

/// The reply to a request for a durable subscription or for the queue of a virtual topic.
#[derive(Debug)]
pub struct Acknowledgement {
    pub queue: QueueId,
    /// The consumer that is being opened, if any.
    pub link: Option<LinkRef>,
    pub due: Due,
}

/// An operator's command to remove a bridge.
#[derive(Debug)]
pub struct BridgeRemoval {
    pub id: u64,
    pub name: String,
    pub force: bool,
    /// The brokers that the bridge has led to.
    pub peers: Vec<BrokerId>,
}

/// Identifies a bridge in a cluster. The files of two nodes can define different ones of one name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BridgeKey {
    pub name: QueueName,
    /// The peer's address if a configuration file defines the bridge, and otherwise empty.
    pub address: String,
}

/// The bridges that this broker defines, and the nodes of its cluster that it has met or shares a
/// database with.
#[derive(Debug, PartialEq, Eq)]
pub struct Defined {
    pub bridges: SortedSet<String>,
    /// The dynamic bridges that run on other nodes, each with the name that it has in `awaited`.
    pub remote_bridges: SortedMap<BridgeKey, QueueName>,
    pub nodes: SortedSet<BrokerId>,
    /// The sending bridges that have never connected, and for which topic messages are kept.
    pub awaited: Vec<Terms>,
}

/// Progress of a lane's large message.
#[derive(Debug)]
pub enum LargeEvent {
    Written(LargeId, u64),
    Synced(LargeId),
    /// The result of the read with this token. `None` if the file is unreadable.
    Read(u64, Option<Bytes>),
}

/// The state of a link to a plain AMQP peer. The totals count since the previous status.
#[derive(Clone, Debug, Default)]
pub struct PlainStatus {
    pub state: LinkState,
    pub stall: Option<Stall>,
    pub credit: u64,
    pub traffic: Traffic,
}

/// Mail for the registry's table of peers.
#[derive(Debug)]
pub enum PeersMail {
    Command(u64, Box<NetworkCommand>),
    /// A node has proved that it knows the cluster secret, and its login waits for the throttle.
    NodeCalling,
    Opened(Box<Opened>),
    Control(SessionRef, Control),
    /// Both sides are ready.
    Up(SessionRef),
    /// A node has sent its subscriptions.
    Heard(SessionRef, Standing),
    /// Whether all definitions that a node has are in force here.
    CaughtUp(SessionRef, bool),
    /// The definitions in the catalog that this node recovered at startup have been applied.
    InForce,
    /// One shard has closed the session's lanes.
    Quiet(SessionRef),
    /// At a shutdown, one shard has passed on the homes and messages that can move.
    HandedOver,
    /// The number of running replays, restores and handovers has changed.
    RunningJobs(u64),
    /// A connection to another broker has closed. `dial` is the token of the connection attempt, if
    /// this broker dialed.
    Closed {
        session: SessionRef,
        dial: Option<u64>,
        why: Box<Stall>,
    },
    /// The logs of a lane to or from this peer contradict each other.
    Conflict(BrokerId),
    /// No message waits for the bridge any more. Carries the number of discarded messages.
    BridgeReleased(Box<BridgeRemoval>, u64),
    /// Answers a command once everything so far is durable.
    Reply(u64, Box<NetworkReply>),
    Surveyed(Box<Survey>),
    Abandoned(Box<Abandonment>),
    /// The record of this node's removal is durable.
    Forget(BrokerId),
}

/// A connection to another broker has logged in and is open.
#[derive(Debug)]
pub struct Opened {
    pub session: SessionRef,
    pub dial: Option<u64>,
    pub principal: Principal,
    /// The peer's network address and port. For a circuit, a phrase that names the relay.
    pub address: Arc<str>,
    /// The broker that has proved that it knows the cluster's secret.
    pub member: Option<BrokerId>,
    /// The container id of a peer that speaks plain AMQP.
    pub plain: Option<Arc<str>>,
}

/// Collects what the shards know about their lanes, for an operator's command.
#[derive(Debug)]
pub struct Survey {
    pub id: u64,
    pub subject: Subject,
    /// Labels for lanes that have had no session in this run.
    pub labels: SortedMap<BrokerId, Arc<Label>>,
    /// For each pushing bridge that is down, the ready messages that it covers.
    pub backlogs: Vec<(Terms, u64)>,
    pub sums: SortedMap<Arc<Label>, (Traffic, Option<Stall>)>,
    pub lanes: Vec<LaneReport>,
    pub messages: u64,
    pub open_lanes: u64,
    /// During a drain, the retained messages that another node can take.
    pub retained: u64,
}

/// What a survey of the lanes is for.
#[derive(Debug)]
pub enum Subject {
    Bridges,
    Bridge { name: String, new: bool },
    Lanes(LaneFilter),
    BridgesFor(super::Caller),
    Departure,
    LocalBridges,
    Cluster,
}

/// Forgets all lanes to and from a peer.
#[derive(Debug)]
pub struct Abandonment {
    pub peer: BrokerId,
    pub cause: AbandonCause,
    pub lanes: u64,
    pub messages: u64,
}

/// Why the lanes to a peer are abandoned.
#[derive(Clone, Copy, Debug)]
pub enum AbandonCause {
    /// An operator has abandoned the peer with the command of this id. `None` if the peer was
    /// removed from the cluster instead.
    Command(Option<u64>),
    /// The peer has abandoned this broker, and has presented a new token on this session.
    NewToken(SessionRef, u64),
}
