//! Long operations on messages and definitions.

use serde::{Deserialize, Serialize};

keywords! {
    /// What an operation does.
    pub enum OperationKind {
        Move = "move",
        Retry = "retry",
        Delete = "delete",
        Import = "import",
        Purge = "purge",
        Replay = "replay",
        Restore = "restore",
        Erase = "erase",
        /// An import of definitions. It has no queue, and counts definitions instead of messages.
        Definitions = "definitions",
    }
}

keywords! {
    /// Whether and how an operation has ended. What it has done stays done.
    pub enum OperationState {
        Running = "running",
        Done = "done",
        Canceled = "canceled",
        Failed = "failed",
    }
}

/// A move, retry, deletion, purge, import, replay, restore or erasure.
#[derive(Clone, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Operation {
    pub id: String,
    pub kind: OperationKind,
    pub queue: String,
    /// The destination, if the request named one.
    pub target: Option<String>,
    /// Who started it.
    pub user: String,
    pub state: OperationState,
    /// Messages in the queue or in the import when it began. For a replay, a restore or a dry run, the selected ones.
    pub total: u64,
    /// Messages looked at so far.
    pub scanned: u64,
    /// Messages moved, retried, deleted or imported so far. These changes are durable.
    pub messages: u64,
    /// Matching messages that stayed where they were.
    pub skipped: u64,
    /// Why it failed, why messages were skipped, or why a replay found none.
    pub detail: Option<String>,
    pub elapsed_ms: u64,
    /// Present if it only counts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Present if a restore has created its queue again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub created_queue: bool,
    /// Present once a replay has done all but the part of these nodes, which do not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_nodes: Vec<String>,
}

impl Operation {
    /// Returns whether it has ended without some messages that it had selected. A dry run leaves
    /// nothing undone.
    pub fn is_partial(&self) -> bool {
        let copies = matches!(self.kind, OperationKind::Replay | OperationKind::Restore);
        let has_missed = copies && self.messages < self.total;
        let has_ended = self.state != OperationState::Running;
        has_ended && !self.dry_run && (has_missed || self.skipped > 0)
    }
}

/// Running and recent operations.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct OperationList {
    /// The newest comes first.
    pub operations: Vec<Operation>,
}

responses!(Operation, OperationList);
