//! Stands in for a node's transaction coordinator, with one xid.

use crate::cluster::xa::wire::Standing;
use packhorse_txn::{Cause, Code};

/// `work` counts the connections whose work the branch has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub(super) enum Branch {
    #[default]
    Unknown,
    Open {
        work: u8,
    },
    /// Open, but its vote will roll it back.
    Failed,
    RolledBack,
    Prepared {
        work: u8,
    },
    Committed {
        work: u8,
    },
}

impl Branch {
    pub(super) fn standing(self) -> Standing {
        match self {
            Branch::Unknown => Standing::Unknown,
            Branch::Open { .. } | Branch::Failed => Standing::Open,
            Branch::RolledBack => {
                Standing::RolledBack(Some(Cause::Lost.code().wire().cast_unsigned()))
            }
            Branch::Prepared { .. } => Standing::Closed,
            Branch::Committed { .. } => Standing::Committed,
        }
    }

    /// Returns the work of a branch that has prepared or committed.
    pub(super) fn durable_work(self) -> Option<u8> {
        match self {
            Branch::Prepared { work } | Branch::Committed { work } => Some(work),
            _ => None,
        }
    }

    /// Begins or joins the branch, and adds `new_work` to it.
    pub(super) fn start(&mut self, new_work: u8, replays: bool) -> Code {
        match self {
            Branch::Prepared { .. } => return Code::Duplicate,
            Branch::RolledBack | Branch::Committed { .. } if replays => return Code::Duplicate,
            Branch::RolledBack => return Cause::Lost.code(),
            Branch::Unknown | Branch::Committed { .. } => *self = Branch::Open { work: new_work },
            Branch::Open { work } => *work += new_work,
            Branch::Failed => {}
        }
        Code::Ok
    }

    pub(super) fn vote(&mut self, is_one_phase: bool) -> Code {
        match *self {
            Branch::Unknown => return Code::NotThere,
            Branch::Failed | Branch::RolledBack => {
                *self = Branch::RolledBack;
                return Cause::Lost.code();
            }
            Branch::Open { work } if is_one_phase => *self = Branch::Committed { work },
            Branch::Open { work } => *self = Branch::Prepared { work },
            Branch::Prepared { .. } | Branch::Committed { .. } => {}
        }
        Code::Ok
    }

    /// Keeps the branch from committing. An unknown xid is remembered as rolled back.
    pub(super) fn fail(&mut self) {
        match self {
            Branch::Unknown => *self = Branch::RolledBack,
            Branch::Open { .. } => *self = Branch::Failed,
            _ => {}
        }
    }

    pub(super) fn on_connection_lost(&mut self) {
        if self.standing() == Standing::Open {
            *self = Branch::RolledBack;
        }
    }

    pub(super) fn on_crash(&mut self) {
        if self.durable_work().is_none() {
            *self = Branch::Unknown;
        }
    }
}
