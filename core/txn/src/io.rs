//! The inputs and effects of a [`Coordinator`](crate::Coordinator).
//!
//! Plain data only. An [`Effect`] is at most 64 bytes, and the caller reuses the vector that
//! collects them.

use crate::state::Verb;
use crate::{Cause, Code, Control, Heuristic, LostPart, Page, Part, Refusal, ReplyTo};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use packhorse_model::{
    ClientSession, ConnectionId, Now, Purpose, QueueId, Resolution, Token, TxnId, Xid,
};
use packhorse_store::Ticket;

/// The context of the shard's current turn.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// The time of this turn.
    pub now: Now,
    /// The time of this turn in broker time, in ms.
    pub broker_ms: u64,
    /// The ticket that this turn's batch will get. It covers every record written in the turn.
    pub ticket: Ticket,
}

/// The parameters of an XA start, join or resume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// Timeout of a new branch in ms, or 0 for the default.
    pub timeout_ms: u64,
    /// Whether the caller has work in a local transaction.
    pub local_work: bool,
    /// The client's name, shown to operators.
    pub client: Arc<str>,
}

/// Reports operations that a transaction performs in a queue. The coordinator must receive it
/// before any later verb from the same connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Work {
    /// The transaction.
    pub txn: TxnId,
    /// The control that performs the work.
    pub control: Control,
    /// The queue that receives the operations.
    pub queue: QueueId,
    /// The number and size of the operations.
    pub part: Part,
    /// Whether the operations were already sent to the queue, which must then be notified if the
    /// coordinator refuses them. If false, they are sent only after the coordinator accepts them.
    pub sent: bool,
}

/// Selects the page of xids that `recover` returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scan {
    /// XA flags: `0x0100_0000` starts a scan, 0 continues it, and `0x0080_0000` ends it. The
    /// coordinator keeps the cursor.
    Flags(u32),
    /// Continues after this xid, or starts from the beginning. The caller keeps the cursor.
    After(Option<Xid>),
}

/// An operator's action on a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperatorAction {
    /// Commit the branch heuristically.
    Commit,
    /// Roll the branch back heuristically.
    Rollback,
    /// Forget a heuristically completed branch.
    Forget,
    /// Roll back the part in one queue.
    Force(QueueId),
}

/// A queue's reply to [`Effect::Gather`]. The queue has closed its part and adds no more operations
/// to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gathered<P> {
    /// The part is ready to be written.
    Ready {
        /// The part's operations or, when a prepared branch commits, the sequence numbers assigned
        /// to its messages.
        part: P,
        /// Whether any operation in the part must survive a crash.
        persistent: bool,
        /// Number of non-persistent messages in the part.
        volatile: u64,
    },
    /// An operation in the part failed.
    Failed(Cause),
    /// The queue was deleted.
    Gone,
}

/// Whether a branch's parts take effect. Every record that completes a prepared branch carries one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Decision {
    /// The parts take effect.
    Commit,
    /// The parts are discarded.
    Rollback,
}

/// A record for the store. Parts are sorted by queue id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record<P> {
    /// A one-phase commit: the operations and the decision in one record. With `xid`, the store
    /// also remembers the branch's outcome.
    Commit {
        /// The transaction.
        txn: TxnId,
        /// The operations, by queue.
        parts: Vec<(QueueId, P)>,
        /// Identifies the commit, so that the client can query its outcome.
        token: Option<Token>,
        /// The xid, if the transaction is an XA branch.
        xid: Option<Xid>,
        /// Broker time, ms.
        at_ms: u64,
    },
    /// Prepares a branch.
    Prepare {
        /// The transaction.
        txn: TxnId,
        /// The branch.
        xid: Xid,
        /// The operations, by queue.
        parts: Vec<(QueueId, P)>,
        /// The operation counts and sizes, by queue.
        totals: Vec<(QueueId, Part)>,
        /// The name of the client that started the branch.
        client: Arc<str>,
        /// Wall clock, ms.
        wall_ms: i64,
        /// Broker time, ms.
        at_ms: u64,
    },
    /// Commits or rolls back a prepared branch. The store remembers the outcome.
    Decide {
        /// The branch.
        xid: Xid,
        /// Commit or rollback.
        decision: Decision,
        /// The sequence numbers assigned in each queue. Empty for a rollback.
        parts: Vec<(QueueId, P)>,
        /// Broker time, ms.
        at_ms: u64,
    },
    /// Records an operator's decision, or the transaction manager's decision after an operator
    /// rolled back a part. The store keeps the branch until it is forgotten.
    Heuristic {
        /// The branch.
        xid: Xid,
        /// The heuristic outcome.
        outcome: Heuristic,
        /// The decision for the branch's remaining parts.
        decision: Decision,
        /// The sequence numbers assigned in each queue. Empty for a rollback.
        parts: Vec<(QueueId, P)>,
        /// The operator's name.
        who: String,
        /// The operator's reason.
        reason: String,
        /// Wall clock, ms.
        wall_ms: i64,
        /// Broker time, ms.
        at_ms: u64,
    },
    /// Deletes the branch and any remembered outcome for its xid.
    Forget {
        /// The branch.
        xid: Xid,
    },
}

/// State recovered from the store at startup. Completed branches arrive in order of completion
/// time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recovered {
    /// A branch that is prepared or heuristically decided.
    Branch(RecoveredBranch),
    /// A completed branch whose outcome is still remembered.
    Completed {
        /// The branch.
        xid: Xid,
        /// Whether the branch was committed or rolled back.
        decision: Decision,
        /// Broker time of the completion, in ms.
        at_ms: u64,
    },
}

/// A prepared or heuristically decided branch, recovered from the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredBranch {
    /// The transaction id under which the queues recover their parts.
    pub txn: TxnId,
    /// The branch's xid.
    pub xid: Xid,
    /// The name of the client that started the branch.
    pub client: Arc<str>,
    /// Wall clock of the prepare, ms.
    pub wall_ms: i64,
    /// Broker time of the prepare, ms.
    pub at_ms: u64,
    /// The parts that survived the restart.
    pub parts: Vec<(QueueId, Part)>,
    /// Parts that an operator rolled back.
    pub lost: Vec<LostPart>,
    /// Number of operations that the restart lost because their messages were not persistent.
    pub volatile: u64,
    /// The operator's decision, if any.
    pub decided: Option<(Heuristic, Box<Audit>)>,
}

/// The audit log entry for an operator's decision. [`Effect::Audit`] emits it once the decision is
/// durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audit {
    /// The branch.
    pub xid: Xid,
    /// The operator's action.
    pub act: OperatorAction,
    /// The operator's name.
    pub who: String,
    /// The operator's reason.
    pub reason: String,
    /// Wall clock, ms.
    pub wall_ms: i64,
}

/// An input to [`Coordinator::handle`](crate::Coordinator::handle).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input<P> {
    /// Begins a local transaction. The reply is [`Reply::Declared`] or [`Reply::Refused`].
    Declare {
        /// Where to send the reply.
        to: ReplyTo,
        /// The client's name, shown to operators.
        client: Arc<str>,
    },
    /// Commits a transaction, or rolls it back if `fail` is set. The reply is [`Reply::Committed`],
    /// [`Reply::RolledBack`], [`Reply::Unknown`] or [`Reply::InDoubt`].
    ///
    /// For an XA branch, this ends the caller's association and then commits in one phase or rolls
    /// back. The reply is then [`Reply::Code`].
    Discharge {
        /// Where to send the reply.
        to: ReplyTo,
        /// The transaction.
        txn: TxnId,
        /// Roll back instead of committing.
        fail: bool,
        /// Identifies the commit, so that the client can query its outcome. Local transactions
        /// only.
        token: Option<Token>,
    },
    /// An XA verb, from [`Verb::Start`] to [`Verb::Forget`]. The reply is [`Reply::Started`] or
    /// [`Reply::Code`].
    Xa {
        /// Where to send the reply.
        to: ReplyTo,
        /// The branch.
        xid: Xid,
        /// The verb.
        verb: Verb,
        /// Required for a start, join or resume.
        start: Option<Start>,
    },
    /// XA `recover`. The reply is [`Reply::Xids`] or [`Reply::Code`].
    Recover {
        /// Where to send the reply.
        to: ReplyTo,
        /// The page to return.
        scan: Scan,
        /// Maximum number of xids to return. 0 is treated as 1.
        max: u32,
    },
    /// Adds work to a transaction. Only a refusal is answered, with [`Effect::Refused`].
    Work(Work),
    /// An operation failed in a queue, so the transaction can no longer commit.
    Failed {
        /// The transaction.
        txn: TxnId,
        /// The cause to report for the rollback.
        cause: Cause,
    },
    /// Work for a branch was dropped before it got here, so the branch can no longer commit. One
    /// that does not exist is remembered as rolled back, because a later start would begin it
    /// without that work.
    WorkDropped {
        /// The branch.
        xid: Xid,
    },
    /// A queue's reply to [`Effect::Gather`].
    Gathered {
        /// The transaction.
        txn: TxnId,
        /// The queue.
        queue: QueueId,
        /// The queue's part, or why it has none.
        answer: Gathered<P>,
    },
    /// The session table's reply to [`Effect::Admit`].
    Admitted {
        /// The transaction.
        txn: TxnId,
        /// Whether the commit may proceed.
        granted: bool,
    },
    /// The store reports batches as durable.
    Durable {
        /// This ticket and all earlier tickets of the shard are durable.
        up_to: Ticket,
    },
    /// The store has failed, and the process must exit. Every request that waits for a record gets
    /// [`Reply::InDoubt`].
    StoreFailed,
    /// The disk became full, or has space again.
    Space {
        /// Whether the disk is full.
        full: bool,
    },
    /// A coordinator link or session has ended. Rolls back its local transactions and the branches
    /// associated with it.
    ControlLost {
        /// The control that ended.
        control: Control,
    },
    /// A connection has ended. Rolls back its local transactions and every unprepared branch that
    /// it took part in.
    ConnectionLost {
        /// The connection that ended.
        connection: ConnectionId,
    },
    /// A connection is about to end through no fault of its messages. Its ended and suspended branches
    /// can no longer commit, and their rollback uses no delivery attempt.
    ConnectionInterrupted {
        /// The connection that will end.
        connection: ConnectionId,
    },
    /// An operator's decision. The reply is [`Reply::Code`]: `XA_OK` once the decision is durable,
    /// or an error code. A blank name or reason gives `XAER_INVAL`.
    Operate {
        /// Where to send the reply.
        to: ReplyTo,
        /// The branch.
        xid: Xid,
        /// The operator's action.
        act: OperatorAction,
        /// The operator's name.
        who: String,
        /// The operator's reason.
        reason: String,
    },
    /// State recovered from the store. Must precede all other inputs.
    Recovered(Box<Recovered>),
    /// Only advances the time, so that timeouts fire.
    Tick,
}

/// A coordinator's reply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The transaction has begun.
    Declared(TxnId),
    /// `XA_OK` for a start, join or resume, with the transaction id to use for the work.
    Started(TxnId),
    /// An XA return code.
    Code(Code),
    /// Committed.
    Committed,
    /// Rolled back.
    RolledBack(Cause),
    /// There is no such transaction.
    Unknown,
    /// A limit was reached. The XA code is `XAER_RMERR`.
    Refused(Box<Refusal>),
    /// The store failed, so the outcome is unknown. The XA code is `XAER_RMFAIL`.
    InDoubt,
    /// One page of `recover` results.
    Xids(Box<Page>),
}

impl Reply {
    /// Returns the equivalent XA code.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Reply::Declared(_) | Reply::Started(_) | Reply::Committed | Reply::Xids(_) => Code::Ok,
            Reply::Code(code) => *code,
            Reply::RolledBack(cause) => cause.code(),
            Reply::Unknown => Code::NotThere,
            Reply::Refused(_) => Code::ResourceError,
            Reply::InDoubt => Code::ResourceFailure,
        }
    }
}

/// Why work is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoWork {
    /// The transaction does not exist, no longer accepts work, or is not actively associated with
    /// the caller.
    Unknown,
    /// The transaction is rollback-only, and its work is already undone.
    RolledBack(Cause),
    /// This work would exceed a limit, so the transaction has just become rollback-only and its
    /// work is undone.
    Limit(Box<Refusal>),
}

/// An action that a coordinator asks its shard to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<P> {
    /// Send a reply.
    Reply {
        /// Where to send the reply.
        to: ReplyTo,
        /// The reply.
        reply: Reply,
    },
    /// Notify a control that its work was refused.
    Refused {
        /// The control to notify.
        control: Control,
        /// The transaction.
        txn: TxnId,
        /// The reason for the refusal.
        why: NoWork,
    },
    /// Ask a queue for its part. The queue replies with [`Input::Gathered`] once it has received
    /// all of the part's operations.
    Gather {
        /// The transaction.
        txn: TxnId,
        /// The queue.
        queue: QueueId,
        /// Total number of operations in the part.
        operations: u64,
        /// The kind of record that the part is needed for.
        purpose: Purpose,
    },
    /// Ask the client session table whether this commit may proceed. The table replies with
    /// [`Input::Admitted`].
    Admit {
        /// The transaction.
        txn: TxnId,
        /// The commit's number within the session.
        counter: u64,
        /// The session.
        session: ClientSession,
    },
    /// Report the outcome of an admitted commit to the client session table.
    Ended {
        /// The commit's number within the session.
        counter: u64,
        /// The session.
        session: ClientSession,
        /// True if the commit is durable, false if it will never happen.
        committed: bool,
    },
    /// Add this record to the turn's batch.
    Write(Box<Record<P>>),
    /// Tell a queue how its part is resolved. A rollback can overtake operations that are still in
    /// transit. The queue then counts how many are missing and drops that many as they arrive. No
    /// other resolution can overtake an operation.
    Apply {
        /// The transaction.
        txn: TxnId,
        /// The queue.
        queue: QueueId,
        /// Total number of operations in the part.
        operations: u64,
        /// Whether the part is prepared, committed or rolled back.
        resolution: Resolution,
    },
    /// Tell a queue to drop operations that the coordinator refused after they had been sent. If
    /// the transaction has an open part in the queue, that part consists only of such operations
    /// and is discarded. A part that was already gathered is unchanged.
    Drop {
        /// The transaction.
        txn: TxnId,
        /// The queue.
        queue: QueueId,
        /// Number of refused operations.
        operations: u64,
    },
    /// Log an operator's decision, which is now durable.
    Audit(Box<Audit>),
    /// Log that a committed branch had lost non-persistent operations in a crash.
    VolatileLost {
        /// The branch.
        xid: Xid,
        /// Number of lost operations.
        count: u64,
    },
}

const _: () = assert!(
    core::mem::size_of::<Effect<Box<[u64]>>>() <= 64,
    "an effect is at most 64 bytes"
);
