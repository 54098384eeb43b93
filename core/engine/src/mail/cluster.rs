//! The members of a cluster, and the messages of the services that span its nodes.

use super::{Body, Due, PeerEvent, SessionRef};
use crate::options::HostPort;
use bytes::Bytes;
use packhorse_catalog::log::LogEvent;
use packhorse_catalog::{Decision, Kind, Mark, Mode, ReadLease, RequestId};
use packhorse_lane::wire::{ClusterFrame, Definition};
use packhorse_model::{BrokerId, ShardId, SortedMap};
use std::sync::Arc;

pub use packhorse_catalog::{hex, parse_hex};

/// The largest payload of a call or a response.
pub const MAX_CALL_BYTES: usize = 4 << 20;

/// The other nodes of the cluster, as this node sees them. Every shard has a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Includes the nodes that are down, until they are removed or abandoned.
    pub others: SortedMap<BrokerId, Member>,
    /// This node has joined, and has caught up since its start. Before that, `others` and the
    /// catalog may be incomplete.
    pub is_complete: bool,
}

impl Members {
    /// Returns whether a session leads to a node that has exchanged its catalog with this one.
    pub fn is_synchronized(&self, node: BrokerId, session: SessionRef) -> bool {
        let Some(member) = self.others.get(&node) else {
            return false;
        };
        !member.is_synchronizing && member.path.is_some_and(|path| path.session == session)
    }

    /// Returns the nodes that are reachable only through another node, and have no circuit yet.
    pub fn awaiting_circuit(&self) -> impl Iterator<Item = BrokerId> {
        let is_relayed = |member: &Member| member.path.is_some_and(|path| path.relay.is_some());
        self.others
            .iter()
            .filter(move |(_, member)| is_relayed(member))
            .map(|(node, _)| *node)
    }
}

/// Another node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub name: String,
    /// How calls reach the node, or `None` while it is unreachable. Calls in progress may be lost
    /// whenever the path changes.
    pub path: Option<Path>,
    /// The log that the node reports over its session with this one, or 0.
    pub log_id: u64,
    /// The node reports over that session that it is not current.
    pub has_lapsed: bool,
    /// The node's lease has run out without such a report, so the session is probably dead.
    pub is_silent: bool,
    /// The node has connected, and the two nodes do not have each other's definitions in force yet.
    pub is_synchronizing: bool,
    /// The node's entry in [`KnownNodes::advertised`].
    pub advertised: Option<HostPort>,
}

/// What becomes of messages for topics and exchanges on a node that has founded a log, but may
/// belong to an older cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutingHold {
    Waiting,
    /// That cluster has called, and has not admitted the node in time.
    Refusing,
}

/// The way to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Path {
    /// The session that calls are sent on. It leads to the relay if there is one, and otherwise to
    /// the node itself.
    pub session: SessionRef,
    /// The node in between, and its connection to the destination.
    pub relay: Option<(BrokerId, u64)>,
    /// The destination's current run.
    pub incarnation: u64,
}

/// A part of the broker that calls its counterpart on other nodes, or follows the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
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
    Replay = 13,
}

impl Service {
    /// Every service, in the order of their numbers.
    pub const ALL: [Service; 13] = [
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
        Service::Replay,
    ];

    /// Returns the service that puts definitions of this kind in force.
    pub fn of(kind: Kind) -> Service {
        match kind {
            Kind::Node | Kind::Bridge => Service::Lifecycle,
            Kind::User => Service::Users,
            Kind::ClientId => Service::ClientIds,
            Kind::SoleConsumer => Service::Declarations,
            Kind::Home => Service::Homes,
            Kind::Undo => Service::Replay,
            Kind::BranchStarts => Service::Transactions,
            Kind::Queue | Kind::Topic | Kind::Subscription | Kind::Pause => Service::Definitions,
            Kind::Forward
            | Kind::Exchange
            | Kind::Binding
            | Kind::DeclaredQueue
            | Kind::VirtualHost
            | Kind::Policy
            | Kind::Parameter => Service::Definitions,
        }
    }

    /// Wraps an event as mail for this service.
    pub fn event(self, event: ServiceEvent) -> Body {
        Body::Service(self, Box::new(event))
    }
}

/// What the cluster tells a service.
#[derive(Debug)]
pub enum ServiceEvent {
    /// On the registry, once per run, if the node is in a cluster. The stored catalog is loaded. If
    /// it has never been in a log, the service should now seed it with its local definitions.
    Started,
    /// On the registry: this record has changed or was deleted, by any node. Several changes may
    /// share one event. After `Started`, each stored record that is not for routing gets one too.
    Defined(Kind, String),
    /// On the registry: the decision on the command with this token.
    Decided { token: u64, result: Decision },
    /// On the registry: the mode, the log's phase or status, or its table of nodes has changed. A
    /// renewal is no such change.
    LogChanged,
    /// On every shard: the node has become current, or has stopped being so. A lapse is reported
    /// before the shard handles any later input.
    ReadLeaseChanged,
    /// On every shard: other nodes may get this node's claims, so their connections must close. The
    /// log may still have the claims, so they must be released as usual.
    ClaimsLost,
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
pub struct Caller {
    pub node: BrokerId,
    pub incarnation: u64,
    pub number: u64,
    /// The session that the request came over. `None` for a call to the own node.
    pub session: Option<SessionRef>,
}

/// Why a call to another node has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallError {
    /// The request was not sent.
    Unreachable,
    /// The path broke or the time ran out. The request may have been carried out.
    Unanswered,
}

/// A request to a service on another node.
#[derive(Debug)]
pub struct Call {
    pub to: BrokerId,
    pub service: Service,
    pub shard: ShardId,
    pub token: u64,
    pub timeout_ms: u64,
    pub payload: Bytes,
}

/// A connected node.
#[derive(Clone, Copy, Debug)]
pub struct NodeSession {
    pub node: BrokerId,
    pub incarnation: u64,
    /// The token from the node's handshake. It changes when the two nodes discard their shared
    /// state and start over.
    pub token: u64,
}

/// What this node has learned about its cluster from the handshakes with other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownNodes {
    pub names: SortedMap<BrokerId, String>,
    /// The addresses of the connected nodes that advertise a host.
    pub advertised: SortedMap<BrokerId, HostPort>,
    /// A node may be about to connect.
    pub is_connecting: bool,
    pub has_joined: bool,
}

/// Mail for the cluster module. It goes to the registry shard unless a variant says otherwise.
#[derive(Debug)]
pub enum ClusterMail {
    Known(KnownNodes),
    Up(SessionRef, NodeSession),
    Down(SessionRef),
    Frame(SessionRef, ClusterFrame),
    Circuit(SessionRef, PeerEvent),
    /// Records of a node's catalog, from the shared database.
    Stored(BrokerId, Vec<Definition>),
    Call(Call),
    Respond(Caller, Bytes),
    /// From the shell.
    Log(LogEvent),
    /// From the shell, to every shard: the node drops all its clients.
    Suspended,
    /// From the shell: it stops serving clients, or serves them again after a suspension or a pause.
    Serving(bool),
    /// The node's part in the log has new work.
    Wake,
    /// A request waits for a claim of this node.
    WantClaims(BrokerId),
    /// The decision on a request. It follows the events of the changes before it.
    Decided(RequestId, Decision),
    /// Between the registry and each shard in turn: the catalog is durable up to `mark`, and in
    /// force on the shards before `next`.
    InForce {
        mark: Mark,
        next: ShardId,
    },
    /// To every shard: the node's mode and deadlines.
    ReadLease(Mode, ReadLease),
    /// To every shard: whether messages for topics and exchanges wait for a former cluster.
    RoutingHold(Option<RoutingHold>),
    /// To every shard: a send was refused because the node does not know its routes.
    SendRefused,
    /// Sends the message once the present catalog is acknowledged.
    WhenReplicated(Due),
    /// Answers the command with this id with a report on the catalog.
    Report(u64),
    /// Resolves the conflicts of an upgrade in favor of the node `from`, and then reports.
    Resolve {
        id: u64,
        from: String,
        name: Option<String>,
    },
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
