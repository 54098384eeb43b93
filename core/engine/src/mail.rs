//! *Mail*: the internal messages that the modules of the broker send each other, as plain data.
//!
//! The same message serves as mail to another shard and as an event for a higher module of the same
//! shard.

#![expect(
    missing_docs,
    reason = "a comment on a plain field or variant would repeat its name"
)]

mod agent;
mod client_id;
mod closure;
mod cluster;
mod declarations;
mod definitions;
mod ids;
mod link;
mod network;
mod placement;
mod producer;
mod queue;
mod replay;
mod rounds;
mod targets;
mod topics;
mod undo;
mod xa;

pub use agent::{
    AGENT, AGENT_COMMANDS, Advisory, AdvisoryDelivery, AdvisoryKind, AgentMail, ConsumerKey,
    Interest, Inventory, LetterProbe, NewAnycastQueue, PUBLICATION_LINK, Query, Row,
    ServiceRequest, Watcher,
};
pub use client_id::{ClientIdClaim, ClientIdEvent, ClientIdMail, Exclusivity};
pub use closure::Closure;
pub use cluster::{
    Call, CallError, Caller, ClusterMail, KnownNodes, MAX_CALL_BYTES, Member, Members, NodeSession,
    Path, RoutingHold, Service, ServiceEvent, hex, parse_hex,
};
pub use declarations::{
    ConsumerRole, Declaration, Departure, ExchangeChange, HostLimits, PendingConsumer,
    PendingConsumerKey, QueueAction, QueueCounts, Requester,
};
pub use definitions::{
    Attempt, DefinitionsMail, Deleter, Deletion, DeletionTerms, Eviction, FinalCount, Holding,
    Inquiry, ROLLBACK_COMMANDS, StoredGeneration, UsageRules,
};
pub use ids::{IdQuestion, IdsMail};
pub use link::{
    Answer, DecidedBy, Deliver, ExtraCredit, LinkName, LinkRef, LinkRole, OpenStep, Pause,
    ProducerSignal, TxnAnswer, TxnHandle,
};
pub use network::{
    AbandonCause, Abandonment, Acknowledgement, BridgeKey, BridgeRemoval, Defined, DialPlan,
    HEARTBEAT_MS, HoldRound, HomeChange, HomeRecord, HomeRequest, HomeTenure, HomesMail, Label,
    LanesMail, LargeEvent, Opened, PeerEvent, PeersMail, PlainStatus, Routing, Session, SessionRef,
    Subject, Survey, cluster_terms,
};
pub use packhorse_access::Principal;
pub use placement::{ConnectionsMail, PlacementMail};
pub use producer::StoredProducer;
pub(crate) use queue::RelocatedEntry;
pub use queue::{
    Claim, CloseReason, Completion, Message, Numbering, OnDuplicate, Pacing, Payload, Receipt,
    Request, Subscription,
};
pub use replay::{
    DeletedList, EarlierCursor, EarlierList, EarlierReplay, FreeCapacity, HandedOver, JobBatch,
    JobContent, JobCursor, JobEnd, JobExtension, JobFilter, JobItem, JobKind, JobMessage, JobOwner,
    JobRecord, JobSubject, ListId, ListLosses, ListsFor, LocalBacklog, NewReplay, ReplayCopies,
    ReplayMail, SequenceRange, SourceList, StoreResult,
};
pub(crate) use rounds::{
    CopySource, CopyVerdict, Offer, Position, RoundContents, RoundCopy, RoundId, RoundMail,
    RoundMessage, Vote,
};
pub use rounds::{OnRefusal, RoutedSend, UncheckedId, head_of_copy};
pub use targets::TargetMail;
pub(crate) use targets::{Fill, Report};
pub use topics::{
    Binding, ClientKey, Definer, Join, MAX_MEMBERS, Origin, SubscriptionKey, TopicsMail,
};
pub use undo::{Account, DeletedQueue, RemovalIntent, UndoRecord};
pub use xa::{XaMail, XaMode, XaQuery, XaRequest};

use crate::command::{Command, Reply};
use crate::error::Error;
use crate::retained::{Asker, Found};
use bytes::Bytes;
use packhorse_access::{Access, Verdict};
use packhorse_catalog::Kind;
use packhorse_model::{
    Address, ClientSession, ConnectionId, EntryKey, LargeId, PolicyPatch, QueueId, QueueKind,
    QueueName, QueueSettings, ShardId, SortedMap, TxnId,
};
use packhorse_store::{Loaded, TxnPart};
use packhorse_txn::{Audit, Code, Control, ReplyTo, SessionInput};
use std::sync::Arc;

/// The shard that creates queues and is the coordinator of XA branches and client sessions.
pub const REGISTRY: ShardId = ShardId(0);

/// The pseudo-connection of the producers that publish the rows of the database's outbox table.
pub const STORE_OUTBOX: ConnectionId = ConnectionId(u64::MAX - 2);

/// An input for the coordinator of a transaction.
pub type CoordinatorInput = packhorse_txn::Input<TxnPart>;

/// A reply or mail whose sending is postponed, usually until a batch is durable.
#[derive(Debug)]
pub enum Due {
    /// Confirms a range of a producer's tags.
    Confirm {
        link: LinkRef,
        first: u64,
        last: u64,
    },
    Settled(Receipt),
    Mail(ShardId, Box<Body>),
}

impl Due {
    /// Returns the confirm of one tag.
    pub fn confirm(link: LinkRef, tag: u64) -> Due {
        Due::Confirm {
            link,
            first: tag,
            last: tag,
        }
    }

    /// Returns a reply that consists of mail to a shard.
    pub fn mail(to: ShardId, body: Body) -> Due {
        Due::Mail(to, Box::new(body))
    }
}

/// The content of a piece of mail. The variant selects the module that handles it.
#[derive(Debug)]
pub enum Body {
    Agent(Box<AgentMail>),
    /// From the shell: the users have changed.
    Access(Arc<Access>),
    /// To every shard: the node closes to clients, or opens again.
    Closure(Option<Closure>),
    /// From the shell: the store does not answer, so another process may have taken the node over.
    StoreSilent,
    /// To every other shard: the sender has stored the record of a producer.
    Producer(Box<StoredProducer>),
    Topology(TopologyMail),
    Queues(QueuesMail),
    Transactions(TransactionsMail),
    Lanes(LanesMail),
    Peers(PeersMail),
    Cluster(Box<ClusterMail>),
    Definitions(Box<DefinitionsMail>),
    Service(Service, Box<ServiceEvent>),
    Links(LinksMail),
    Admin(AdminMail),
    Frontend(FrontendMail),
    Connections(ConnectionsMail),
}

/// What every shard knows about a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueDefinition {
    pub id: QueueId,
    pub name: QueueName,
    pub settings: Arc<QueueSettings>,
}

impl QueueDefinition {
    /// Returns the name that permissions and address settings apply to. For a subscription, that is
    /// its topic.
    pub fn address(&self) -> &str {
        let name = self.name.as_str();
        // The queue of a subscription is named `TOPIC::SUFFIX`.
        match name.rsplit_once("::") {
            Some((topic, _)) if self.id.kind() == QueueKind::Subscription => topic,
            _ => name,
        }
    }
}

/// Mail for a shard's topology.
#[derive(Debug)]
pub enum TopologyMail {
    /// From the registry: the last snapshot has changed this queue declaration or forwarding rule.
    Route { kind: Kind, name: String },
    /// From the registry: the shared definitions have changed.
    Shared(crate::shared::SharedDefinitions),
    /// To the registry: shard `from` needs this queue.
    Create {
        address: Address,
        from: ShardId,
        user: Principal,
        /// A client in a virtual host other than `/` has named the queue.
        is_in_host: bool,
    },
    /// From the shard of a new temporary destination: the prefix of its virtual host.
    TemporaryHost { id: QueueId, prefix: Arc<str> },
    /// From the registry: who has created this queue.
    Creator { id: QueueId, user: Option<Arc<str>> },
    /// From the registry: the queue cannot be created for this user.
    Refused {
        address: Address,
        user: Option<Arc<str>>,
        error: Error,
    },
    /// From the queue's shard: the queue is ready for use.
    Created(QueueDefinition),
    /// From the registry: the definition of a durable subscription, or its end.
    Subscription(QueueId, Option<Arc<Binding>>),
    /// The deletion is durable.
    Deleted(QueueId),
    /// The cluster has deleted the queue. Its name is free, but it still has contents.
    Terminating(QueueId),
    /// From the registry: the queue has this generation, or is provisional again.
    Generation(QueueId, Option<StoredGeneration>),
    /// An operator has declared or updated the queue.
    OwnSettings {
        id: QueueId,
        own: PolicyPatch,
        authors: SettingAuthors,
    },
    /// From the queue's shard: its record has new settings.
    Changed {
        id: QueueId,
        settings: QueueSettings,
    },
}

/// Mail for a shard's queues.
#[derive(Debug)]
pub enum QueuesMail {
    Topics(TopicsMail),
    Target(TargetMail),
    Round(RoundMail),
    Ids(Box<IdsMail>),
    Request {
        queue: QueueId,
        request: Request,
    },
    /// The record of a new queue is durable, and the receiver owns the queue.
    Create(QueueDefinition),
    /// Answered by [`OpenStep::TemporaryCreated`] or [`Answer::Ended`].
    CreateTemporary(NewTemporary),
    DeleteTemporary(QueueName, Option<LinkRef>),
    /// The queue has become, or has stopped being, another queue's dead-letter queue.
    DeadLetterRole {
        queue: QueueId,
        is_dead_letter_queue: bool,
    },
    /// The queue's policy has changed.
    PolicyChanged(QueueId),
    /// [`LinksMail::Probe`] has found no producer of this queue on any shard.
    NoProducers(QueueId),
    /// A connection has closed, and full queues must release the answers that they withhold from
    /// it.
    ConnectionClosed(packhorse_model::ConnectionId),
    /// As `ConnectionClosed`, for one producer whose close is answered only after its confirms.
    ProducerClosed(LinkRef),
    /// The start of a large message, or `None` if its file is unreadable.
    PrefixRead(EntryKey, Option<bytes::Bytes>),
    /// This entry is ready to relocate, and its target must be looked up.
    Route(EntryKey),
    /// To the target of a relocation: reserve a position.
    Reserve {
        from: EntryKey,
        to: QueueId,
        entry: RelocatedEntry,
    },
    /// To the source: the target has reserved this position.
    Reserved {
        from: EntryKey,
        to: EntryKey,
        level: u8,
    },
    /// To the source: the target is full or missing.
    NotReserved(EntryKey),
    /// The flush that the retained list of this queue has waited for is complete.
    RetainedFlushed(QueueId),
    /// A part of a large message that the retained list of this queue has read.
    RetainedRead(QueueId, Option<Bytes>),
}

/// A temporary destination that is to be created.
#[derive(Debug)]
pub struct NewTemporary {
    pub name: QueueName,
    /// The name that the client chose.
    pub alias: Option<Arc<str>>,
    pub creator: LinkRef,
    pub user: Option<Arc<str>>,
    /// The prefix of the virtual host whose policies apply.
    pub host_prefix: Arc<str>,
}

/// Mail for a shard's transactions.
#[derive(Debug)]
pub enum TransactionsMail {
    /// The reply to a commit, whose messages have reached the homes of their queues.
    AfterHomeNodes(Box<TxnAnswer>),
    Coordinator(CoordinatorInput),
    /// To the registry's table of client sessions.
    Session(SessionInput),
    /// To the registry: one shard has carried out [`LinksMail::CloseOthers`].
    OthersClosed {
        but: ReplyTo,
    },
    /// To the registry: send [`TxnAnswer::Decided`] when the branch has an outcome.
    Watch {
        txn: TxnId,
        control: Control,
        handle: TxnHandle,
    },
}

/// What a user must keep until a transaction is prepared, beyond the rights on its queues.
#[derive(Debug)]
pub struct TxnDependency {
    pub user: Principal,
    pub requirement: Requirement,
}

/// The subject of a [`TxnDependency`].
#[derive(Debug, PartialEq)]
pub enum Requirement {
    /// The right to publish to an exchange.
    Exchange(String),
    /// The right to send to an address whose messages may be stored elsewhere.
    Source(QueueName),
    /// The groups of a user of an identity provider, unchanged.
    Groups,
}

/// Mail for a shard's link layer.
#[derive(Debug)]
pub enum LinksMail {
    Placement(PlacementMail),
    /// To a transaction's coordinator.
    TxnDependency(packhorse_model::TxnId, Box<TxnDependency>),
    /// A queue was put on an anycast address.
    Reauthorize(QueueName),
    Declared(LinkRef, Box<Result<crate::mail::QueueCounts, Error>>),
    /// The agent has handled a producer's request, unless there is an error.
    Served(LinkRef, Option<Box<Error>>),
    Advisory(ConnectionId, Box<AdvisoryDelivery>),
    Answer {
        to: LinkRef,
        answer: Answer,
    },
    Transaction(TxnAnswer),
    Login {
        connection: ConnectionId,
        verdict: Verdict,
    },
    /// To the registry: a request of another node, which came as command `id`.
    Forwarded {
        id: u64,
        request: String,
    },
    /// To the registry: an XA request that must be checked against the owners of branches.
    Restricted {
        user: Principal,
        input: Box<CoordinatorInput>,
    },
    Opening {
        link: LinkRef,
        step: OpenStep,
    },
    /// A signal for a producer's backlog, which gets it even if the connection has ended.
    Backlog {
        link: LinkRef,
        signal: ProducerSignal,
    },
    Peer {
        connection: ConnectionId,
        event: PeerEvent,
    },
    /// To the registry: a connection claims or releases this client id.
    ClientIds(Arc<str>, ClientIdMail),
    /// To the registry: an XA request that may concern another node.
    Xa(Box<XaMail>),
    ClientId {
        connection: ConnectionId,
        event: ClientIdEvent,
    },
    /// The destination of a relayed message has been created, unless there is an error.
    DestinationCreated(LinkRef, Option<Box<Error>>),
    /// Stop reading this link's connection.
    Pause(LinkRef, Pause),
    Resume(LinkRef, Pause),
    /// To another shard, which answers with [`LinksMail::Resume`]. Mail keeps its order, so the
    /// answer proves that the shard has handled all earlier mail.
    CatchUp(LinkRef),
    QueueCreated(QueueId),
    /// To all shards: a temporary destination exists, with the name that its client chose.
    TemporaryCreated(QueueId, Option<Arc<str>>),
    /// To all shards: answer when everything so far is durable.
    Barrier(Receipt),
    /// To the registry: an XA request whose meaning depends on the state of the branch.
    ImplicitXa {
        user: Principal,
        input: Box<CoordinatorInput>,
        replays: bool,
    },
    QueueDeleted(QueueId, QueueName),
    QueueChanged(QueueId),
    /// To each shard in turn: look for a producer of this unused queue.
    Probe(QueueId),
    /// A client session asks for the outcome of a commit, so its other connections must close.
    CloseOthers {
        session: ClientSession,
        but: ReplyTo,
    },
}

/// Mail for the part of a shard that runs operators' commands.
#[derive(Debug)]
pub enum AdminMail {
    /// Advances the operator's command with this id.
    Step(u64, CommandStep),
    /// A queue of this shard was deleted, which ends its purges and moves. The list has the command
    /// id of each interrupted purge, and the number of messages that it had removed.
    QueueDeleted(QueueId, Vec<(u64, u64)>),
    /// The coordinator has answered an operator's decision.
    Decided {
        question: u32,
        code: Code,
    },
    /// To the queue's shard: a client deletes a queue or topic.
    DeleteUnused {
        queue: QueueId,
        receipt: Receipt,
    },
    /// An operator's decision is durable and must be logged.
    Audit(Box<Audit>),
    Replay(Box<ReplayMail>),
    /// The answer to a query about retained messages.
    Retained(Asker, Box<Found>),
}

/// The next step of an operator's command.
#[derive(Debug)]
pub enum CommandStep {
    Run(Command),
    /// Runs a command again, after the cluster has created what it asks for.
    Created(Command),
    /// A reply that waited for durability.
    Reply(Reply),
    /// To the queue's shard: reply with a report on the queue.
    Report(QueueId, ReportAs),
    /// The queue that the command waits for exists, or cannot be created.
    QueueCreated(Result<QueueDefinition, Error>),
    /// The purge has ended, and has removed this many messages.
    Purged(u64),
    Moved,
    /// Bodies that the command asked the store for.
    Peeked(Box<Loaded>),
    /// A part of a large message, or `None` if its file is unreadable.
    Chunk(Option<Bytes>),
    FileSynced(LargeId),
    /// To the registry: these prepared transactions have work in the queue that the command names.
    InDoubt(QueueId, Vec<TxnId>, Command),
}

impl CommandStep {
    /// Addresses the step to command `id`.
    pub fn of(self, id: u64) -> Body {
        Body::Admin(AdminMail::Step(id, self))
    }
}

/// The reply that a queue report is wrapped in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportAs {
    Queue,
    Created { new: bool },
    Changed,
}

/// The mail by which shards keep link names unique. Each `peer` field is a client's network
/// address.
#[derive(Debug)]
pub enum FrontendMail {
    /// A link of this shard wants the name. Answered by [`OpenStep::Resolve`].
    Claim {
        name: Arc<LinkName>,
        link: LinkRef,
        peer: Arc<str>,
    },
    /// A link of this shard has ended and returned its deliveries.
    Release(LinkRef),
    /// A link of another shard wants the name. Answered by [`FrontendMail::Vacated`].
    Steal {
        name: Arc<LinkName>,
        by: LinkRef,
        peer: Arc<str>,
    },
    /// Shard `from` has no older link of the name that `by` wants.
    Vacated { by: LinkRef, from: ShardId },
    /// To the registry, which counts takeovers.
    Takeover {
        name: Arc<LinkName>,
        old_peer: Arc<str>,
        new_peer: Arc<str>,
    },
}

/// For each setting that names a dead-letter or expiry queue, the user who set it. An empty name
/// stands for the broker itself. A setting without an entry was set by the queue's creator.
pub(crate) type SettingAuthors = SortedMap<&'static str, Arc<str>>;
