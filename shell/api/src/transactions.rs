//! XA branches and local transactions. An XID comes in all three notations, each of which is
//! accepted in return.

use crate::not_null;
use serde::{Deserialize, Serialize};

keywords! {
    /// Whether a transaction is an XA branch or a local transaction.
    pub enum TransactionKind {
        Branch = "branch",
        Local = "local",
    }
}

keywords! {
    /// What an operator did to a branch.
    pub enum OperatorAction {
        Commit = "commit",
        Rollback = "rollback",
        Forget = "forget",
        RollbackOfPart = "rollback-of-part",
    }
}

keywords! {
    /// What a transaction does with a message.
    pub enum MessageAction {
        Add = "add",
        Remove = "remove",
    }
}

/// An XA branch or a local transaction.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Transaction {
    pub id: String,
    pub kind: TransactionKind,
    /// The XID as `format:hex:hex`; null for a local transaction.
    pub xid: Option<String>,
    /// The XID as JDBC drivers write it: `format_base64_base64`.
    pub xid_base64: Option<String>,
    /// The XID as SQL databases write it: `X'hex',X'hex',format`.
    pub xid_sql: Option<String>,
    pub state: String,
    pub in_doubt: bool,
    /// Time since the transaction was prepared or, if it is not prepared, since it began.
    pub age_ms: u64,
    /// The time from which `age_ms` counts.
    pub since_unix_ms: i64,
    pub client: String,
    /// The user who owns the transaction; null if it began without a login.
    pub user: Option<String>,
    pub connections: Vec<String>,
    /// Why the transaction is rollback-only; null if it is not.
    pub cause: Option<String>,
    pub adds: u64,
    pub removes: u64,
    pub bytes: u64,
    /// Operations on non-persistent messages, which do not survive a crash.
    pub volatile: u64,
    pub queues: Vec<Part>,
    /// Work that a forced purge or deletion rolled back.
    pub lost: Vec<Lost>,
    pub decision: Option<Decision>,
    /// In a list, the other node of the database that has the branch; absent for this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// The work of a transaction in one queue.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "schema", schema(as = TransactionPart))]
pub struct Part {
    /// Name of the queue; null if it was deleted.
    pub queue: Option<String>,
    pub queue_id: String,
    pub adds: u64,
    pub removes: u64,
    /// Total size of the added messages.
    pub bytes: u64,
}

/// Work in one queue that a forced purge or deletion rolled back.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "schema", schema(as = TransactionLost))]
pub struct Lost {
    /// Name of the queue; null if it was deleted.
    pub queue: Option<String>,
    pub queue_id: String,
    pub who: String,
    pub reason: String,
    pub at_unix_ms: i64,
}

/// The latest decision of an operator on a branch.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "schema", schema(as = TransactionDecision))]
pub struct Decision {
    pub act: OperatorAction,
    pub who: String,
    pub reason: String,
    pub at_unix_ms: i64,
}

/// One page of transactions.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TransactionPage {
    pub transactions: Vec<Transaction>,
    /// The `after` value for the next page; null on the last page and for local transactions.
    pub next: Option<String>,
    /// Whether more transactions exist than this page holds.
    pub more: bool,
    /// Other nodes of the database that have branches and did not answer; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unavailable_nodes: Option<Vec<String>>,
    /// Why other nodes of the database could not be asked. If present, only this node's branches are listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_nodes_error: Option<String>,
}

/// A branch and one page of its messages.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "schema", schema(as = TransactionShown))]
pub struct Shown {
    #[serde(flatten)]
    pub transaction: Transaction,
    pub contents: Vec<Contents>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// The messages on this page that belong to one queue.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "schema", schema(as = TransactionContents))]
pub struct Contents {
    /// Name of the queue; null if it was deleted.
    pub queue: Option<String>,
    pub queue_id: String,
    pub messages: Vec<Message>,
}

/// A message that a transaction adds or removes.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "schema", schema(as = TransactionMessage))]
pub struct Message {
    pub does: MessageAction,
    /// Sequence number in the queue; null for an added message, which is numbered on commit.
    pub sequence: Option<String>,
    pub bytes: u64,
    pub priority: u8,
    pub persistent: bool,
}

/// The audit record of a heuristic decision.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DecisionArguments {
    /// Reason for the decision. It is logged and stored with the branch.
    #[serde(default, deserialize_with = "not_null")]
    #[cfg_attr(
        feature = "schema",
        schema(required = true, nullable = false, min_length = 1, max_length = 1024)
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Name of the operator, recorded beside the authenticated user. Without users, the default is "local operator".
    #[serde(default, deserialize_with = "not_null")]
    #[cfg_attr(feature = "schema", schema(nullable = false, max_length = 256))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub who: Option<String>,
}

/// The audit record for forgetting a branch.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ForgetArguments {
    /// Reason for the log.
    #[cfg_attr(feature = "schema", schema(nullable = false, max_length = 1024))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Name of the operator.
    #[cfg_attr(feature = "schema", schema(nullable = false, max_length = 256))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub who: Option<String>,
}

/// The result of a commit, rollback or forget.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Decided {
    pub xid: String,
    /// The branch after the decision; null if it was forgotten.
    pub transaction: Option<Transaction>,
}

/// Transaction statistics.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "schema", schema(as = TransactionFigures))]
pub struct TransactionStats {
    /// Open local transactions.
    pub local: u64,
    /// XA branches in any state.
    pub branches: u64,
    /// Prepared branches that await a decision.
    pub in_doubt: u64,
    /// Age of the oldest in-doubt branch; 0 if there is none.
    pub in_doubt_age_ms: u64,
    /// Heuristically completed branches that have not been forgotten.
    pub heuristic: u64,
    /// Heuristic decisions since the broker started.
    pub heuristic_decisions: u64,
    /// Completed branches whose outcome is still remembered.
    pub remembered: u64,
}

merge_rules!(TransactionStats {
    Sum: local, branches, in_doubt, heuristic, heuristic_decisions, remembered;
    Max: in_doubt_age_ms;
});

responses!(TransactionPage, Shown, Decided);
pages!(TransactionPage.transactions: Transaction);
