//! Why a node of a cluster admits no client.

use crate::command::{Refusal, RefusalKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closure {
    Leaving,
    Removed,
    Copy,
}

impl Closure {
    pub(crate) fn refusal(self) -> Refusal {
        let (code, detail) = match self {
            Closure::Leaving => (
                "node-leaving",
                "this node is being removed from its cluster; connect to another node",
            ),
            Closure::Removed => (
                "node-removed",
                "this node was removed from its cluster and can be stopped; connect to another node",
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
