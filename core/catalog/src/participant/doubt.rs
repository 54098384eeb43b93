//! Whether the log may hold a deletion that this node has not seen, and that nobody waits for.
//!
//! 1. Another node commits a deletion, and the majority is lost before this node learns of it.
//! 2. This node is still current, and as one of two voters it stays so. It confirms a declaration
//!    of the queue, and messages for it.
//! 3. The majority returns, and the deletion applies. It must not discard those messages.
//!
//! So the doubt lasts until a proposal from after the return is in force, with all before it.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Doubt {
    #[default]
    NoMajority,
    /// The majority returned at this time.
    AwaitsProposal {
        since_ms: u64,
    },
    /// This version of the catalog has all changes from before the return.
    AwaitsVersion(u64),
    Resolved,
}

impl Doubt {
    pub(super) fn on_status(&mut self, has_majority: bool, now_ms: u64) {
        if !has_majority {
            *self = Doubt::NoMajority;
        } else if *self == Doubt::NoMajority {
            *self = Doubt::AwaitsProposal { since_ms: now_ms };
        }
    }

    pub(super) fn needs_proposal(self) -> bool {
        matches!(self, Doubt::AwaitsProposal { .. })
    }

    /// Takes in a proposal that was first sent at `sent_ms`, and applied at this version.
    pub(super) fn on_own_proposal(&mut self, sent_ms: u64, version: u64) {
        if matches!(*self, Doubt::AwaitsProposal { since_ms } if since_ms <= sent_ms) {
            *self = Doubt::AwaitsVersion(version);
        }
    }

    pub(super) fn on_in_force(&mut self, version: u64) {
        if matches!(*self, Doubt::AwaitsVersion(awaited) if awaited <= version) {
            *self = Doubt::Resolved;
        }
    }
}
