//! Messages about other brokers: between the front end of a connection, the lanes of each shard,
//! and the registry.

use super::{Body, ClusterMail, Due, LinkRef, LinkRole, LinksMail, Principal, REGISTRY};
use crate::command::{
    LaneFilter, LaneReport, LinkState, NetworkCommand, NetworkReply, Stall, Traffic,
};
use crate::options::{Bridge, Cluster, HostPort, NetworkOptions};
use bytes::Bytes;
use packhorse_lane::wire::{Advert, Control, Frame, Patterns, Standing, Terms};
use packhorse_model::{
    BrokerId, ConnectionId, LargeId, Pattern, QueueId, QueueName, ShardId, SortedMap, SortedSet,
};
use packhorse_store::OtherNode;
use std::sync::Arc;

/// How often a broker repeats `Ready` on each session.
pub(crate) const HEARTBEAT_MS: u64 = 2_500;
/// Circuits take their connection ids from here on. No socket gets that far.
const FIRST_CIRCUIT: u64 = 1 << 63;

/// Identifies a connection to another broker. Of two sockets or two circuits, the newer compares
/// higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionRef {
    pub(crate) connection: ConnectionId,
    pub(crate) shard: ShardId,
}

impl SessionRef {
    pub(crate) fn circuit(number: u64) -> SessionRef {
        SessionRef {
            connection: ConnectionId(FIRST_CIRCUIT + number),
            shard: REGISTRY,
        }
    }

    /// Returns whether the session runs through a third node instead of a socket.
    pub(crate) fn is_circuit(self) -> bool {
        self.connection.0 >= FIRST_CIRCUIT
    }

    /// Returns the connection that log lines refer to.
    pub(crate) fn socket(self) -> Option<ConnectionId> {
        (!self.is_circuit()).then_some(self.connection)
    }

    /// Addresses an event to the connection's front end or circuit, which is on `self.shard`.
    pub(crate) fn event(self, event: PeerEvent) -> Body {
        if self.is_circuit() {
            return ClusterMail::Circuit(self, event).into();
        }
        Body::Links(LinksMail::Peer {
            connection: self.connection,
            event,
        })
    }

    pub(crate) fn frame(self, frame: &Frame<'_>) -> Body {
        let mut bytes = Vec::new();
        frame.write(&mut bytes);
        self.event(PeerEvent::Send(bytes.into()))
    }
}

/// A connection to another broker that has completed its handshake.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: SessionRef,
    pub(crate) label: Arc<Label>,
    pub(crate) terms: Terms,
    /// Whose permissions apply to the local queues.
    pub(crate) principal: Principal,
    /// The peer speaks plain AMQP, so the front end moves the messages through ordinary links.
    pub(crate) plain: bool,
    /// The peer's version of the lane protocol has topics.
    pub(crate) carries_topics: bool,
    /// The peer is a node of the cluster that reports its standing and answers `Sync`.
    pub(crate) reports_standing: bool,
    /// The version of the lane protocol that the peer speaks, or 0 if it speaks none.
    pub(crate) lane_version: u16,
    /// The remote end of the socket.
    pub(crate) address: String,
}

impl Session {
    pub(crate) fn peer(&self) -> BrokerId {
        self.label.peer
    }

    /// Returns whether messages move without demand, given whether their source is draining into
    /// their destination.
    pub(crate) fn is_pushed(&self, evacuates: bool) -> bool {
        !self.terms.on_demand || evacuates && self.is_cluster()
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.terms.bridge.is_none()
    }

    /// Returns the terms without their patterns, for a queue that these do not apply to.
    pub(crate) fn bare_terms(&self) -> Terms {
        Terms {
            bridge: self.terms.bridge.clone(),
            include: Patterns::default(),
            exclude: Patterns::default(),
            ..self.terms
        }
    }

    pub(crate) fn with_terms(&self, terms: Terms) -> Arc<Session> {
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

/// Returns what a session between two nodes carries.
pub(crate) fn cluster_terms() -> Terms {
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

/// What operators know a session's lanes by.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Label {
    pub(crate) peer: BrokerId,
    pub(crate) node: String,
    pub(crate) bridge: Option<QueueName>,
    /// Whether this broker defines the bridge.
    pub(crate) is_local: bool,
}

/// Why this broker dials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DialPlan {
    Bridge(Arc<Bridge>),
    Node(HostPort, Arc<Cluster>),
}

/// For the front end of a connection to another broker.
#[derive(Debug)]
pub(crate) enum PeerEvent {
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
pub(crate) enum Routing {
    #[default]
    Open,
    /// The message waits, unconfirmed, for the other nodes to answer.
    Deferred,
    /// The message is refused, because this node has not been able to join its cluster.
    Refused,
}

#[derive(Debug)]
pub(crate) enum LanesMail {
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
    Draining(bool),
    /// Registry only: a queue needs a home, and proposes this node.
    HomeWanted(QueueName, BrokerId),
    /// Registry only: this node has stopped being a queue's home, in favor of another or of none.
    HomeYielded(QueueName, Option<BrokerId>),
    /// The catalog durably has this home for a queue.
    HomeChanged(QueueName, Option<BrokerId>),
    /// Whether replies to the producers of a queue wait for another node.
    RemoteHome(QueueId, bool),
    /// The queues that these bridges cover stay on a draining node.
    Retaining(Arc<[Terms]>),
    /// Registry only: the database has subscriptions that a row of the outbox would miss.
    Missed(Vec<OtherNode>),
    /// Registry only: topics that match the pattern, or their local subscriptions, have come or
    /// gone.
    TopicsChanged(Pattern),
    /// These subscriptions may now pair with other nodes than before.
    PairingsChanged(Vec<QueueId>),
    /// Registry only: the durable subscription whose key has this hash has ended.
    Unsubscribed(u64),
    /// Registry only: a reload has removed a bridge, and may have added it under another name.
    BridgeRemoved {
        name: String,
        may_be_renamed: bool,
    },
    /// Registry only. Answered by [`PeersMail::BridgeReleased`], or by a refusal of the command.
    RemoveBridge(Box<BridgeRemoval>),
    /// Registry only: the current bridges and known nodes.
    Defined(Arc<Defined>),
    /// Registry only: runs the command with this id.
    DiscardStranded(u64),
    /// From a front end of this shard: the next bytes of the peer's stream.
    Received(SessionRef, Vec<u8>),
    /// From the registry to the connection's shard: the peer is verified and recorded.
    Accepted(Arc<Session>),
    /// From the connection's shard, as are `Frames` and `Down`, so that they keep their order.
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
    /// Visits each shard in turn, and returns to the registry.
    Survey(Box<Survey>),
    /// Visits each shard in turn, and returns to the registry when all is durable.
    Abandon(Box<Abandonment>),
}

/// The reply to a request for a durable subscription or for the queue of a virtual topic.
#[derive(Debug)]
pub(crate) struct Acknowledgement {
    pub(crate) queue: QueueId,
    /// The consumer that is being opened, if any.
    pub(crate) link: Option<LinkRef>,
    pub(crate) due: Due,
}

/// An operator's command to remove a bridge.
#[derive(Debug)]
pub(crate) struct BridgeRemoval {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) force: bool,
    /// The brokers that the bridge has led to.
    pub(crate) peers: Vec<BrokerId>,
}

/// The bridges that this broker defines, and the nodes of its cluster that it has met or shares a
/// database with.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Defined {
    pub(crate) bridges: SortedSet<String>,
    pub(crate) nodes: SortedSet<BrokerId>,
}

/// Progress of a lane's large message.
#[derive(Debug)]
pub(crate) enum LargeEvent {
    Written(LargeId, u64),
    Synced(LargeId),
    /// The result of the read with this token. `None` if the file is unreadable.
    Read(u64, Option<Bytes>),
}

/// The state of a link to a plain AMQP peer. The totals count since the previous status.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlainStatus {
    pub(crate) state: LinkState,
    pub(crate) stall: Option<Stall>,
    pub(crate) credit: u64,
    pub(crate) traffic: Traffic,
}

#[derive(Debug)]
pub(crate) enum PeersMail {
    Command(u64, Box<NetworkCommand>),
    Opened(Box<Opened>),
    Control(SessionRef, Control),
    /// Both sides are ready.
    Up(SessionRef),
    /// A node has sent its subscriptions.
    Heard(SessionRef, Standing),
    /// Whether all definitions that a node has are in force here.
    CaughtUp(SessionRef, bool),
    /// The catalog that this node started with is in force.
    InForce,
    /// One shard has closed the session's lanes.
    Quiet(SessionRef),
    /// `dial` is the token of the attempt, if this broker dialed.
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
pub(crate) struct Opened {
    pub(crate) session: SessionRef,
    pub(crate) dial: Option<u64>,
    pub(crate) principal: Principal,
    /// The peer's network address and port. For a circuit, a phrase that names the relay.
    pub(crate) address: Arc<str>,
    /// The broker that has proved that it knows the cluster's secret.
    pub(crate) member: Option<BrokerId>,
    /// The container id of a peer that speaks plain AMQP.
    pub(crate) plain: Option<Arc<str>>,
}

/// Collects what the shards know about their lanes, for an operator's command.
#[derive(Debug)]
pub(crate) struct Survey {
    pub(crate) id: u64,
    pub(crate) subject: Subject,
    /// Labels for lanes that have had no session in this run.
    pub(crate) labels: SortedMap<BrokerId, Arc<Label>>,
    /// For each pushing bridge that is down, the ready messages that it covers.
    pub(crate) backlogs: Vec<(Terms, u64)>,
    pub(crate) sums: SortedMap<Arc<Label>, (Traffic, Option<Stall>)>,
    pub(crate) lanes: Vec<LaneReport>,
    pub(crate) messages: u64,
    pub(crate) open_lanes: u64,
}

#[derive(Debug)]
pub(crate) enum Subject {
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
pub(crate) struct Abandonment {
    pub(crate) peer: BrokerId,
    pub(crate) cause: AbandonCause,
    pub(crate) lanes: u64,
    pub(crate) messages: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum AbandonCause {
    /// With the id of an operator's command, unless the peer was removed from the cluster.
    Command(Option<u64>),
    /// The peer has abandoned this broker, and has presented a new token on this session.
    NewToken(SessionRef, u64),
}
