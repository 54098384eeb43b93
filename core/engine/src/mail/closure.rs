//! Why a node of a cluster admits no client.

use crate::command::{Refusal, RefusalKind};

/// Why this node refuses clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closure {
    Leaving,
    Removed,
    Copy,
}

impl Closure {
    /// Returns the refusal that explains this state.
    pub fn refusal(self) -> Refusal {
        let (code, detail) = match self {
            Closure::Leaving => (
                "node-leaving",
                "this node is being removed from its cluster; connect to another node",
            ),
            Closure::Removed => (
                "node-removed",
                "this node was removed from its cluster; connect to another node",
            ),
            Closure::Copy => (
                "copied-directory",
                "this node's data directory is a copy or an older backup, so it serves no client; start it on an empty \
                 one, or see `packhorse cluster status`",
            ),
        };

        Refusal {
            kind: RefusalKind::Unavailable,
            code,
            detail: detail.into(),
        }
    }
}
