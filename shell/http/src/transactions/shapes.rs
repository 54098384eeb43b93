//! Shapes of answers about transactions. An xid comes in all three notations, each of which is taken in return.

use super::IN_DOUBT;
use packhorse_access::split_client;
use packhorse_broker::{Act, Audit, TxFigures, TxMessage, TxReport};
use serde::Serialize;
use utoipa::ToSchema;

/// Whether a transaction is an XA branch or a local transaction.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum TransactionKind {
    Branch,
    Local,
}

/// What an operator did to a branch.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum OperatorAction {
    Commit,
    Rollback,
    Forget,
    RollbackOfPart,
}

/// What a transaction does with a message.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum MessageAction {
    Add,
    Remove,
}

/// An XA branch or a local transaction.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Transaction {
    id: String,
    kind: TransactionKind,
    /// The XID as `format:hex:hex`; null for a local transaction.
    xid: Option<String>,
    /// The XID as JDBC drivers write it: `format_base64_base64`.
    xid_base64: Option<String>,
    /// The XID as SQL databases write it: `X'hex',X'hex',format`.
    xid_sql: Option<String>,
    state: &'static str,
    in_doubt: bool,
    /// Time since the transaction was prepared or, if it is not prepared, since it began.
    age_ms: u64,
    /// The time from which `age_ms` counts.
    since_unix_ms: i64,
    client: String,
    /// The user who owns the transaction; null if it began without a login.
    user: Option<String>,
    connections: Vec<String>,
    /// Why the transaction is rollback-only; null if it is not.
    cause: Option<String>,
    adds: u64,
    removes: u64,
    bytes: u64,
    /// Operations on non-persistent messages, which do not survive a crash.
    volatile: u64,
    queues: Vec<Part>,
    /// Work that a forced purge or deletion rolled back.
    lost: Vec<Lost>,
    decision: Option<Decision>,
    /// In a list, the other node of the database that has the branch; absent for this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
}

/// The work of a transaction in one queue.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = TransactionPart)]
struct Part {
    /// Name of the queue; null if it was deleted.
    queue: Option<String>,
    queue_id: String,
    adds: u64,
    removes: u64,
    /// Total size of the added messages.
    bytes: u64,
}

/// Work in one queue that a forced purge or deletion rolled back.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = TransactionLost)]
struct Lost {
    /// Name of the queue; null if it was deleted.
    queue: Option<String>,
    queue_id: String,
    who: String,
    reason: String,
    at_unix_ms: i64,
}

/// The latest decision of an operator on a branch.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = TransactionDecision)]
struct Decision {
    act: OperatorAction,
    who: String,
    reason: String,
    at_unix_ms: i64,
}

impl From<&Audit> for Decision {
    fn from(audit: &Audit) -> Decision {
        Decision {
            act: match audit.act {
                Act::Commit => OperatorAction::Commit,
                Act::Rollback => OperatorAction::Rollback,
                Act::Forget => OperatorAction::Forget,
                Act::Force(_) => OperatorAction::RollbackOfPart,
            },
            who: audit.who.clone(),
            reason: audit.reason.clone(),
            at_unix_ms: audit.wall_ms,
        }
    }
}

impl From<TxReport> for Transaction {
    fn from(report: TxReport) -> Transaction {
        let view = &report.view;
        let xid = view.xid.as_ref();
        let sum = |figure: fn(&packhorse_broker::Part) -> u64| report.parts.iter().map(|p| figure(&p.part)).sum();
        Transaction {
            id: view.txn.to_string(),
            node: None,
            kind: if xid.is_some() { TransactionKind::Branch } else { TransactionKind::Local },
            xid: xid.map(|xid| xid.to_string()),
            xid_base64: xid.map(|xid| xid.base64()),
            xid_sql: xid.map(|xid| xid.sql()),
            state: view.state.word(),
            in_doubt: xid.is_some() && IN_DOUBT.contains(&view.state),
            age_ms: view.age_ms,
            since_unix_ms: view.wall_ms,
            client: split_client(&view.client).1.into(),
            user: split_client(&view.client).0.map(Into::into),
            connections: view.connections.iter().map(|connection| connection.0.to_string()).collect(),
            cause: view.cause.map(|cause| cause.to_string()),
            adds: sum(|part| part.adds),
            removes: sum(|part| part.removes),
            bytes: sum(|part| part.bytes),
            volatile: view.volatile,
            queues: report
                .parts
                .iter()
                .map(|p| Part {
                    queue: p.name.clone(),
                    queue_id: p.queue.to_string(),
                    adds: p.part.adds,
                    removes: p.part.removes,
                    bytes: p.part.bytes,
                })
                .collect(),
            lost: report
                .lost
                .iter()
                .map(|lost| Lost {
                    queue: lost.name.clone(),
                    queue_id: lost.queue.to_string(),
                    who: lost.by.who.clone(),
                    reason: lost.by.reason.clone(),
                    at_unix_ms: lost.wall_ms,
                })
                .collect(),
            decision: report.decided().map(Decision::from),
        }
    }
}

/// One page of transactions.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TransactionPage {
    pub(crate) transactions: Vec<Transaction>,
    /// The `after` value for the next page; null on the last page and for local transactions.
    pub(crate) next: Option<String>,
    /// Whether more transactions exist than this page holds.
    pub(crate) more: bool,
    /// Other nodes of the database that have branches and did not answer; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unavailable_nodes: Option<Vec<String>>,
    /// Why other nodes of the database could not be asked. If present, only this node's branches are listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) other_nodes_error: Option<String>,
}

/// A branch and one page of its messages.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = TransactionShown)]
pub(crate) struct Shown {
    #[serde(flatten)]
    pub(crate) transaction: Transaction,
    pub(crate) contents: Vec<Contents>,
    /// The `after` value for the next page; null on the last page.
    pub(crate) next: Option<String>,
}

/// The messages on this page that belong to one queue.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = TransactionContents)]
pub(crate) struct Contents {
    /// Name of the queue; null if it was deleted.
    pub(crate) queue: Option<String>,
    pub(crate) queue_id: String,
    pub(crate) messages: Vec<Message>,
}

/// A message that a transaction adds or removes.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = TransactionMessage)]
pub(crate) struct Message {
    does: MessageAction,
    /// Sequence number in the queue; null for an added message, which is numbered on commit.
    sequence: Option<String>,
    bytes: u64,
    priority: u8,
    persistent: bool,
}

impl From<TxMessage> for Message {
    fn from(message: TxMessage) -> Message {
        Message {
            does: if message.removes.is_some() { MessageAction::Remove } else { MessageAction::Add },
            sequence: message.removes.map(|sequence| sequence.to_string()),
            bytes: message.length,
            priority: message.priority,
            persistent: message.persistent,
        }
    }
}

/// The result of a commit, rollback or forget.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Decided {
    pub(crate) xid: String,
    /// The branch after the decision; null if it was forgotten.
    pub(crate) transaction: Option<Transaction>,
}

/// Transaction statistics.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = TransactionFigures)]
pub(crate) struct Figures {
    /// Open local transactions.
    local: u64,
    /// XA branches in any state.
    branches: u64,
    /// Prepared branches that await a decision.
    in_doubt: u64,
    /// Age of the oldest in-doubt branch; 0 if there is none.
    in_doubt_age_ms: u64,
    /// Heuristically completed branches that have not been forgotten.
    heuristic: u64,
    /// Heuristic decisions since the broker started.
    heuristic_decisions: u64,
    /// Completed branches whose outcome is still remembered.
    remembered: u64,
}

impl From<TxFigures> for Figures {
    fn from(TxFigures(stats): TxFigures) -> Figures {
        Figures {
            local: stats.local,
            branches: stats.branches,
            in_doubt: stats.in_doubt,
            in_doubt_age_ms: stats.in_doubt_age_ms,
            heuristic: stats.heuristic,
            heuristic_decisions: stats.heuristic_decisions,
            remembered: stats.remembered,
        }
    }
}
