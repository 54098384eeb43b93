//! Operators' commands and their replies, independent of any protocol. `shell/http` renders them.

mod catalog;
mod clients;
mod management;
mod messages;
mod network;
mod parameters;
mod policies;
mod preview;
mod replay;
mod retained;
mod routing;
mod settings;
mod spans;
mod survey;
mod topics;
mod trace;
mod transactions;
mod users;

pub use catalog::*;
pub use clients::*;
pub use management::*;
pub use messages::*;
pub use network::*;
pub use packhorse_content::{NewMessage, TraceParent};
pub use parameters::*;
pub use policies::*;
pub use preview::*;
pub use replay::*;
pub use retained::*;
pub use routing::*;
pub use settings::*;
pub use spans::*;
pub use survey::*;
pub use topics::*;
pub use trace::*;
pub use transactions::*;
pub use users::*;

use packhorse_access::Principal;
use packhorse_model::{AddressRule, QueueId, QueueLimits, QueueSettings, TxnId, Xid, sort_by};
use packhorse_queue::{Discards, Limit};
use packhorse_store::StoreStatus;
use packhorse_txn::state::State;

/// An operator's command. Any shard accepts a command about one queue. A command marked "per shard"
/// covers only the shard that gets it, so the caller sends it to each shard and merges the replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Runs a queue command with the permissions and limits of a user. Answered as `command` is.
    As {
        /// The user whose permissions and limits apply.
        user: Principal,
        /// One of the `Queue…` commands.
        command: Box<Command>,
    },
    /// Runs a purge, or a deletion of messages, a queue, a topic or a subscription, and keeps what
    /// it removes for the queue's `undo_ms`. Answered as `command` is.
    ByOperator {
        /// The purge or the deletion.
        command: Box<Command>,
        /// Nothing is kept, not even by retention.
        is_permanent: bool,
        /// What the command must leave.
        limits: RemovalLimits,
    },
    /// Reports the shard's statistics (per shard). Answered by [`Reply::Shard`].
    Status,
    /// Lists blocked producers (per shard). Answered by [`Reply::Blocked`].
    Blocked,
    /// Ranks this shard's queues (per shard). Answered by [`Reply::Survey`].
    Survey(SurveyQuery),
    /// Takes the recorded spans (per shard). Answered by [`Reply::Spans`].
    TakeSpans,
    /// Sends a message of up to 1 MiB as a producer would. Answered by [`MessageReply::Done`] in
    /// place of the confirm.
    Publish {
        /// The address of a queue, a topic or an exchange.
        to: String,
        /// The message. Its delivery count and dead-letter history are ignored.
        message: Box<packhorse_content::NewMessage>,
    },
    /// Lists the shard's queues in name order (per shard). Answered by [`Reply::Queues`].
    QueueList {
        /// Only names after this one.
        after: Option<String>,
        /// Maximum number of queues.
        limit: usize,
    },
    /// Reports on one queue. Answered by [`Reply::Queue`].
    QueueGet {
        /// The queue's name.
        name: String,
    },
    /// Creates a queue, or does nothing if it exists with these settings. Answered by
    /// [`Reply::Created`] when durable.
    QueuePut {
        /// The queue's name.
        name: String,
        /// What to set; the rest has defaults.
        patch: QueuePatch,
    },
    /// Deletes a queue. Answered by [`Reply::Deleted`] when durable.
    QueueDelete {
        /// The queue's name.
        name: String,
        /// Deletes the queue even if it has messages or consumers.
        force: bool,
        /// Who forces the deletion, and why. Required if in-doubt branches have work in the queue,
        /// because that work is rolled back.
        by: Option<By>,
    },
    /// Removes the messages that are in the queue when the command runs, except those that are in
    /// use. Answered by [`Reply::Purged`] when durable.
    QueuePurge {
        /// The queue's name.
        name: String,
        /// Who forces the purge, and why. Required if in-doubt branches have work in the queue,
        /// because that work is rolled back.
        by: Option<By>,
    },
    /// Moves ready messages, oldest first, to the end of another queue, which is created if an
    /// attach would create it. Answered by [`Reply::Moved`] when the last of them is durable.
    QueueMove {
        /// The source queue.
        from: String,
        /// The target queue.
        to: String,
        /// Maximum number of messages.
        limit: u64,
    },
    /// Replaces a queue's limits. Answered by [`Reply::Changed`] when durable.
    QueueChange {
        /// The queue's name.
        name: String,
        /// The new limits.
        limits: QueueLimits,
    },
    /// A command about address rules or the settings of a queue.
    Settings(SettingsCommand),
    /// Reads or changes the messages of a queue. Answered by [`Reply::Messages`].
    Messages {
        /// The queue's name.
        queue: String,
        /// What to do.
        command: MessageCommand,
    },
    /// Lists, searches or erases retained messages. Answered by [`Reply::Retained`].
    Retained(RetainedCommand),
    /// Brings retained messages back. Answered by [`Reply::Replay`].
    Replay {
        /// The queue's name. Empty in a command about the jobs or removals of all queues.
        queue: String,
        /// What to do.
        command: ReplayCommand,
    },
    /// Asks which of these queues are paused (per shard). Answered by [`Reply::Paused`].
    QueuesPaused(Vec<QueueId>),
    /// Lists the dead-letter and expiry queues that have messages (per shard). Answered by
    /// [`Reply::Queues`].
    DeadLetterQueues,
    /// Lists or closes connections, sessions or links (per shard). Answered by [`Reply::Clients`].
    Clients(ClientCommand),
    /// Looks for a transaction or branch (per shard). Answered by [`Reply::Transactions`].
    TxFind(TxnId),
    /// Lists XA branches in xid order. Runs on shard 0, their coordinator. Answered by
    /// [`Reply::Transactions`].
    TxList {
        /// Only xids after this one.
        after: Option<Xid>,
        /// Only branches in one of these states. Empty means all.
        states: Vec<State>,
        /// Maximum number of branches.
        limit: usize,
    },
    /// Lists the shard's open local transactions (per shard). Answered by [`Reply::Transactions`].
    /// A reply with `limit` transactions may be incomplete.
    TxLocals {
        /// Maximum number of transactions.
        limit: usize,
    },
    /// Reports on one XA branch. Runs on shard 0. Answered by [`Reply::Transaction`].
    TxShow {
        /// The branch.
        xid: Xid,
    },
    /// Lists the messages that a transaction adds to a queue or removes from it. Answered by
    /// [`Reply::TxContents`].
    TxPart {
        /// The transaction.
        txn: TxnId,
        /// The queue.
        queue: QueueId,
        /// The index of the first message to list, from 0. Added messages come before removed ones.
        from: u64,
        /// Maximum number of messages.
        limit: usize,
    },
    /// Decides an in-doubt branch heuristically, or forgets such a decision. Runs on shard 0.
    /// Answered by [`Reply::Decided`] when durable.
    TxDecide {
        /// The branch.
        xid: Xid,
        /// The decision.
        act: TxAct,
        /// Who and why; a reason may be empty only with [`TxAct::Forget`].
        by: By,
    },
    /// A command about topics or subscriptions. Answered by [`Reply::Topics`].
    Topics(TopicCommand),
    /// A command about forwarding rules, exchanges, virtual hosts or policies. Answered by
    /// [`Reply::Routing`].
    Routing(RoutingCommand),
    /// A command about bridges, lanes or the cluster. Answered by [`Reply::Network`].
    Network(NetworkCommand),
    /// A step of a management request between two nodes. Answered by [`Reply::Management`].
    Management(ManagementCommand),
}

impl Command {
    /// Wraps a purge or a deletion in [`Command::ByOperator`], without limits.
    #[must_use]
    pub fn by_operator(self, is_permanent: bool) -> Command {
        Command::ByOperator {
            command: Box::new(self),
            is_permanent,
            limits: RemovalLimits::default(),
        }
    }
}

/// The settings that an operator gives a queue. `None` means the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueuePatch {
    /// See [`QueueSettings::default_durable`].
    pub default_durable: Option<bool>,
    /// See [`QueueSettings::delivery_limit`].
    pub max_deliveries: Option<u32>,
    /// See [`QueueSettings::dead_letter`].
    pub dead_letter: Option<String>,
    /// See [`QueueLimits`].
    pub limits: Option<QueueLimits>,
}

/// The reply to a [`Command`]. Each command gets exactly one.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The statistics of one shard.
    Shard(Box<ShardReport>),
    /// The reply to [`Command::Blocked`].
    Blocked(Vec<Blocked>),
    /// The reply to [`Command::Survey`].
    Survey(Box<Survey>),
    /// The reply to [`Command::TakeSpans`].
    Spans(Spans),
    /// A page of one shard's queues.
    Queues(ListPage),
    /// One queue.
    Queue(Box<QueueReport>),
    /// The queue exists as asked.
    Created {
        /// The queue as it is now.
        queue: Box<QueueReport>,
        /// Whether the command created the queue.
        new: bool,
    },
    /// The queue was deleted.
    Deleted {
        /// The number of messages that were deleted with it.
        messages: u64,
    },
    /// The queue was purged.
    Purged {
        /// The number of messages that were removed.
        messages: u64,
    },
    /// The move has ended.
    Moved {
        /// The number of messages that were moved. A move ends early if its target becomes full or
        /// is deleted.
        messages: u64,
    },
    /// The queue has the settings that were asked for.
    Changed {
        /// The queue as it is now.
        queue: Box<QueueReport>,
    },
    /// The settings of an address.
    Settings(Box<SettingsReport>),
    /// The address rules.
    Rules(Vec<AddressRule>),
    /// The reply to [`Command::Messages`].
    Messages(MessageReply),
    /// The reply to [`Command::Retained`].
    Retained(RetainedReply),
    /// The reply to [`Command::Replay`].
    Replay(ReplayReply),
    /// Queues that are paused.
    Paused(Vec<QueueId>),
    /// Connections, sessions or links.
    Clients(Vec<ClientReport>),
    /// A page of branches, or local transactions.
    Transactions(TxPage),
    /// One branch.
    Transaction(Box<TxReport>),
    /// A page of what a transaction has in a queue.
    TxContents(TxContents),
    /// A branch is decided, or forgotten.
    Decided {
        /// The branch as it is now, or `None` if it was forgotten.
        branch: Option<Box<TxReport>>,
    },
    /// The reply to [`Command::Topics`].
    Topics(TopicReply),
    /// The reply to [`Command::Routing`].
    Routing(RoutingReply),
    /// The reply to [`Command::Network`].
    Network(NetworkReply),
    /// The reply to [`Command::Management`].
    Management(ManagementReply),
    /// The command was refused.
    Refused(Refusal),
}

/// A page of queues.
#[derive(Clone, Debug, PartialEq)]
pub struct ListPage {
    /// The queues, in name order.
    pub queues: Vec<QueueReport>,
    /// Whether this shard has more after the last one.
    pub more: bool,
}

/// Kinds of refusals, each with a stable code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// The subject of the command does not exist.
    NotFound,
    /// The subject exists with other settings, or is in use.
    Conflict,
    /// The name or a value breaks a rule.
    Invalid,
    /// The broker is stopping or its store has failed.
    Unavailable,
    /// The user lacks a permission.
    Forbidden,
}

/// Why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The kind.
    pub kind: RefusalKind,
    /// Stable code, e.g. `queue-not-found`.
    pub code: &'static str,
    /// One sentence that states what failed, the value, the limit and the next step.
    pub detail: String,
}

/// Refuses a command whose subject does not exist.
pub fn missing(code: &'static str, detail: String) -> Refusal {
    Refusal {
        kind: RefusalKind::NotFound,
        code,
        detail,
    }
}

/// Refuses a command that the current state does not allow.
pub fn conflict(code: &'static str, detail: String) -> Refusal {
    Refusal {
        kind: RefusalKind::Conflict,
        code,
        detail,
    }
}

/// Refuses a command with an invalid argument.
pub fn invalid(code: &'static str, detail: String) -> Refusal {
    Refusal {
        kind: RefusalKind::Invalid,
        code,
        detail,
    }
}

/// Counts of one queue, each derived from its entries' states (`docs/guides/queues.md`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "docs/guides/queues.md defines the counters")]
pub struct Counters {
    pub ready: u64,
    pub scheduled: u64,
    pub acquired: u64,
    pub removing: u64,
    pub moving: u64,
    pub damaged: u64,
    pub staged: u64,
    pub prepared_in: u64,
    pub prepared_out: u64,
    pub depth: u64,
    pub bytes: u64,
    pub consumers: u64,
    pub credit: u64,
    pub blocked_producers: u64,
    pub enqueued_total: u64,
    pub acknowledged_total: u64,
    pub redelivered_total: u64,
    pub duplicates_total: u64,
    pub expired_total: u64,
    pub dead_lettered_total: u64,
    pub purged_total: u64,
    pub moved_total: u64,
}

impl Counters {
    /// Adds another queue's counts.
    pub fn add(&mut self, other: &Counters) {
        self.ready += other.ready;
        self.scheduled += other.scheduled;
        self.acquired += other.acquired;
        self.removing += other.removing;
        self.moving += other.moving;
        self.damaged += other.damaged;
        self.staged += other.staged;
        self.prepared_in += other.prepared_in;
        self.prepared_out += other.prepared_out;
        self.depth += other.depth;
        self.bytes += other.bytes;
        self.consumers += other.consumers;
        self.credit += other.credit;
        self.blocked_producers += other.blocked_producers;
        self.enqueued_total += other.enqueued_total;
        self.acknowledged_total += other.acknowledged_total;
        self.redelivered_total += other.redelivered_total;
        self.duplicates_total += other.duplicates_total;
        self.expired_total += other.expired_total;
        self.dead_lettered_total += other.dead_lettered_total;
        self.purged_total += other.purged_total;
        self.moved_total += other.moved_total;
    }
}

/// One queue as operators see it.
#[derive(Clone, Debug, PartialEq)]
pub struct QueueReport {
    /// The queue's id.
    pub id: QueueId,
    /// The queue's name.
    pub name: String,
    /// The queue's settings.
    pub settings: QueueSettings,
    /// The shard that owns it.
    pub shard: u16,
    /// The queue's counts.
    pub counters: Counters,
    /// The age of the oldest entry in milliseconds, or `None` if the queue is empty.
    pub oldest_age_ms: Option<u64>,
    /// The limit that the queue has reached, if any.
    pub full: Option<Limit>,
    /// The name of the queue's home, if this node knows one.
    pub home_node: Option<String>,
    /// Messages that went to other nodes, or `None` if there are no other nodes.
    pub transferred_total: Option<u64>,
}

/// Something that an operator should look at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarm {
    /// Stable code.
    pub code: &'static str,
    /// The problem, in one sentence.
    pub text: String,
}

/// The statistics of one shard. Their sums over all shards describe the node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShardReport {
    /// Open connections.
    pub connections: u64,
    /// Open sessions.
    pub sessions: u64,
    /// Open links.
    pub links: u64,
    /// The number of queues that the shard owns.
    pub queues: u64,
    /// The sums over the shard's queues.
    pub totals: Counters,
    /// Messages discarded since the start, also from queues that no longer exist.
    pub discards: Discards,
    /// Bytes of bodies in memory.
    pub memory_bytes: u64,
    /// The store's statistics. All shards share the store, so these must not be summed.
    pub store: StoreStatus,
    /// Statistics of the transactions whose coordinator is this shard.
    pub transactions: TxStatistics,
    /// Up to [`QUEUES_IN_DOUBT`] queues with in-doubt messages, those with the most first.
    pub in_doubt: Vec<QueueInDoubt>,
    /// Producers that wait for a full destination or disk.
    pub blocked: Vec<Blocked>,
    /// Alarms.
    pub alarms: Vec<Alarm>,
}

/// Maximum number of queues with in-doubt messages in the report of a shard or a node.
pub const QUEUES_IN_DOUBT: usize = 100;

/// The work of in-doubt branches in one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueInDoubt {
    /// The queue's name.
    pub name: String,
    /// Messages that the branches add.
    pub prepared_in: u64,
    /// Messages that the branches remove.
    pub prepared_out: u64,
}

impl QueueInDoubt {
    /// Sorts queues by their in-doubt messages, most first and then by name, and keeps the first
    /// [`QUEUES_IN_DOUBT`].
    pub fn keep_most(queues: &mut Vec<QueueInDoubt>) {
        sort_by(queues, |a, b| {
            let in_doubt = |queue: &QueueInDoubt| queue.prepared_in + queue.prepared_out;
            in_doubt(b)
                .cmp(&in_doubt(a))
                .then_with(|| a.name.cmp(&b.name))
        });
        queues.truncate(QUEUES_IN_DOUBT);
    }
}
