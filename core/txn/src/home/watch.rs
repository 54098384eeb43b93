//! Reports the outcome of a branch to a party other than the one that decides it.

use super::Home;
use crate::Cause;
use crate::state::State;
use alloc::vec::Vec;
use packhorse_model::{SortedSet, TxnId};

/// The watched branches.
#[derive(Debug, Default)]
pub(super) struct Watches {
    undecided: SortedSet<TxnId>,
    /// The branches that have ended, each with whether it committed.
    outcomes: Vec<(TxnId, bool)>,
}

impl Watches {
    /// Records the outcome of a watched branch. Only the first call for a branch counts.
    pub(super) fn resolve(&mut self, id: TxnId, committed: bool) {
        if self.undecided.remove(&id) {
            self.outcomes.push((id, committed));
        }
    }

    /// Records that a watched branch was rolled back, unless its outcome is recorded already.
    #[inline]
    pub(super) fn on_rolled_back(&mut self, id: TxnId) {
        let committed = false;
        self.resolve(id, committed);
    }
}

impl<P> Home<P> {
    /// Asks for the outcome of an unprepared branch to appear in [`Home::take_outcomes`].
    ///
    /// Returns false if the branch has already been rolled back.
    pub fn watch(&mut self, id: TxnId) -> bool {
        let undecided = self
            .txns
            .get(&id)
            .is_some_and(|txn| txn.state != State::RollbackOnly);
        if undecided {
            self.watches.undecided.insert(id);
        }
        undecided
    }

    /// Returns whether a timeout or an operator has undone work of a transaction without its
    /// client's knowledge.
    pub fn was_overruled(&self, id: TxnId) -> bool {
        self.txns.get(&id).is_some_and(|txn| {
            let was_rolled_back = matches!(
                txn.state,
                State::HeuristicRolledBack | State::HeuristicMixed
            );
            txn.cause == Some(Cause::Timeout) || was_rolled_back
        })
    }

    /// Takes the watched branches that have ended, each with whether it committed.
    pub fn take_outcomes(&mut self) -> Vec<(TxnId, bool)> {
        core::mem::take(&mut self.watches.outcomes)
    }
}
