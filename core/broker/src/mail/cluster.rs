//! The members of a cluster, and the messages of the services that span its nodes.

use super::{Body, Due, PeerEvent, SessionRef};
use bytes::Bytes;
use packhorse_lane::wire::{ClusterFrame, Definition};
use packhorse_model::{BrokerId, ShardId, SortedMap};
use std::sync::Arc;

/// The largest payload of a call or a response.
pub(crate) const MAX_CALL_BYTES: usize = 4 << 20;

/// The other nodes of the cluster, as this node sees them. Every shard has a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// Includes the nodes that are down, until they are removed or abandoned.
    pub(crate) others: SortedMap<BrokerId, Member>,
    /// This node has joined, and has caught up since its start. Before that, `others` and the
    /// catalog may be incomplete.
    pub(crate) is_complete: bool,
}

impl Members {
    /// Returns whether a session leads to a node that has exchanged its catalog with this one.
    pub(crate) fn is_synchronized(&self, node: BrokerId, session: SessionRef) -> bool {
        let Some(member) = self.others.get(&node) else {
            return false;
        };
        !member.is_synchronizing && member.path.is_some_and(|path| path.session == session)
    }

    /// Returns the nodes that calls reach through a relay, and to which a circuit is about to open.
    pub(crate) fn awaiting_circuit(&self) -> impl Iterator<Item = BrokerId> {
        let is_relayed = |member: &Member| member.path.is_some_and(|path| path.relay.is_some());
        self.others
            .iter()
            .filter(move |(_, member)| is_relayed(member))
            .map(|(node, _)| *node)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) name: String,
    /// `None` while the node is unreachable. After any change of it, calls may have been lost.
    pub(crate) path: Option<Path>,
    /// The node runs a version that has neither calls nor a catalog.
    pub(crate) is_legacy: bool,
    /// The node has connected, and the two nodes do not have each other's definitions in force yet.
    pub(crate) is_synchronizing: bool,
}

/// The way to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Path {
    /// The session to the node itself, which may be a circuit, or to the relay.
    pub(crate) session: SessionRef,
    /// The node in between, and its connection to the destination.
    pub(crate) relay: Option<(BrokerId, u64)>,
    /// The destination's current run.
    pub(crate) incarnation: u64,
}

/// A part of the broker that calls its counterpart on other nodes, or follows the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Service {
    Definitions = 1,
    Users = 2,
    Lifecycle = 3,
    Transactions = 4,
    ClientIds = 5,
    Homes = 6,
    Browsing = 7,
    Temporary = 8,
    Management = 9,
    Requests = 10,
    Advisories = 11,
    Declarations = 12,
}

impl Service {
    pub(crate) const ALL: [Service; 12] = [
        Service::Definitions,
        Service::Users,
        Service::Lifecycle,
        Service::Transactions,
        Service::ClientIds,
        Service::Homes,
        Service::Browsing,
        Service::Temporary,
        Service::Management,
        Service::Requests,
        Service::Advisories,
        Service::Declarations,
    ];

    pub(crate) fn event(self, event: ServiceEvent) -> Body {
        Body::Service(self, Box::new(event))
    }
}

/// The namespace of a definition in the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Node = 1,
    User = 2,
    Home = 3,
    Queue = 4,
    Topic = 5,
    Subscription = 6,
    Bridge = 7,
    Forward = 8,
    Exchange = 9,
    Binding = 10,
    DeclaredQueue = 11,
    VirtualHost = 12,
}

impl Kind {
    pub(crate) fn from_number(number: u8) -> Option<Kind> {
        let all = [
            Kind::Node,
            Kind::User,
            Kind::Home,
            Kind::Queue,
            Kind::Topic,
            Kind::Subscription,
            Kind::Bridge,
            Kind::Forward,
            Kind::Exchange,
            Kind::Binding,
            Kind::DeclaredQueue,
            Kind::VirtualHost,
        ];
        all.into_iter().find(|kind| *kind as u8 == number)
    }

    /// Returns whether every shard needs the definition to route messages. A single broker keeps
    /// these in its catalog too.
    pub(crate) fn is_routing(self) -> bool {
        matches!(
            self,
            Kind::Forward
                | Kind::Exchange
                | Kind::Binding
                | Kind::DeclaredQueue
                | Kind::VirtualHost
        )
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Node => "node",
            Kind::User => "user",
            Kind::Home => "home",
            Kind::Queue => "queue",
            Kind::Topic => "topic",
            Kind::Subscription => "subscription",
            Kind::Bridge => "bridge",
            Kind::Forward => "forwarding rule",
            Kind::Exchange => "exchange",
            Kind::Binding => "binding",
            Kind::DeclaredQueue => "queue declaration",
            Kind::VirtualHost => "virtual host",
        }
    }

    /// Returns the service that puts such definitions in force.
    pub(crate) fn service(self) -> Service {
        match self {
            Kind::Node | Kind::Bridge => Service::Lifecycle,
            Kind::User => Service::Users,
            Kind::Home => Service::Homes,
            Kind::Queue | Kind::Topic | Kind::Subscription => Service::Definitions,
            Kind::Forward
            | Kind::Exchange
            | Kind::Binding
            | Kind::DeclaredQueue
            | Kind::VirtualHost => Service::Definitions,
        }
    }
}

#[derive(Debug)]
pub(crate) enum ServiceEvent {
    /// On the registry, once per run, when the node is in a cluster: the time to import what the
    /// catalog lacks.
    Started,
    /// On the registry: another node has changed this definition. After `Started`, it comes for
    /// every stored one.
    Defined(Kind, String),
    /// On every shard: the members have changed. Carries the previous members.
    MembersChanged(Arc<Members>),
    /// On the registry: a node has called the service. Any shard may respond.
    Request(Caller, Bytes),
    /// On the calling shard: the result of a call. Each call gets exactly one.
    Response {
        token: u64,
        from: BrokerId,
        result: Result<Bytes, CallError>,
    },
    /// On the shard that set the timer with this token.
    Timer(u64),
}

/// Where the response to a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Caller {
    pub(crate) node: BrokerId,
    pub(crate) incarnation: u64,
    pub(crate) number: u64,
    /// The session that the request came over. `None` for a call to the own node.
    pub(crate) session: Option<SessionRef>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallError {
    /// The request was not sent.
    Unreachable,
    /// The request was not sent, because the node's version takes no calls.
    Legacy,
    /// The path broke or the time ran out. The request may have been carried out.
    Unanswered,
}

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) to: BrokerId,
    pub(crate) service: Service,
    pub(crate) shard: ShardId,
    pub(crate) token: u64,
    pub(crate) timeout_ms: u64,
    pub(crate) payload: Bytes,
}

/// A connected node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeSession {
    pub(crate) node: BrokerId,
    pub(crate) incarnation: u64,
    /// The token from its handshake, which changes when the two nodes start over.
    pub(crate) token: u64,
    pub(crate) is_legacy: bool,
}

/// What the handshakes have established.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownNodes {
    pub(crate) names: SortedMap<BrokerId, String>,
    /// A node may be about to connect.
    pub(crate) is_connecting: bool,
    pub(crate) has_joined: bool,
}

/// For the registry, unless stated otherwise.
#[derive(Debug)]
pub(crate) enum ClusterMail {
    Known(KnownNodes),
    Up(SessionRef, NodeSession),
    Down(SessionRef),
    Frame(SessionRef, ClusterFrame),
    Circuit(SessionRef, PeerEvent),
    /// Records of a node's catalog, from the shared database.
    Stored(BrokerId, Vec<Definition>),
    Call(Call),
    Respond(Caller, Bytes),
    /// Sends the message once every reachable node has the present catalog in force.
    WhenReplicated(Due),
    /// Answers the command with this id with a report on the catalog.
    Report(u64),
    /// Raises or clears the alarm with this code.
    Alarm(&'static str, Option<String>),
    /// To every shard: the current members.
    Members(Arc<Members>),
    /// To the same shard: sets or cancels a service's timer with this token.
    Timer(Service, u64, Option<u64>),
}

impl From<ClusterMail> for Body {
    fn from(mail: ClusterMail) -> Body {
        Body::Cluster(Box::new(mail))
    }
}

/// Returns a broker id as operators see it, which is also a node's name in the catalog.
pub(crate) fn hex(broker: BrokerId) -> String {
    format!("{:032x}", u128::from_be_bytes(broker.0))
}

pub(crate) fn parse_hex(text: &str) -> Option<BrokerId> {
    u128::from_str_radix(&text.replace('-', ""), 16)
        .ok()
        .map(|id| BrokerId(id.to_be_bytes()))
}
