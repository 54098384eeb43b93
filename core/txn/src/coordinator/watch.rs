//! Reports the outcome of a branch to a party other than the one that decides it.

use super::{Coordinator, rollback_for};
use crate::Cause;
use crate::state::State;
use alloc::vec::Vec;
use packhorse_model::{Resolution, SortedSet, TxnId};

/// The watched branches.
#[derive(Debug, Default)]
pub(super) struct Watches {
    undecided: SortedSet<TxnId>,
    outcomes: Vec<(TxnId, Resolution)>,
}

impl<P> Coordinator<P> {
    /// Records the outcome of a watched branch. Only the first call for a branch counts.
    pub(super) fn report_outcome(&mut self, id: TxnId, committed: bool) {
        if !self.watches.undecided.remove(&id) {
            return;
        }

        let resolution = if committed {
            Resolution::Commit
        } else {
            self.rollback_of(id)
        };
        self.watches.outcomes.push((id, resolution));
    }

    /// Records that a watched branch was rolled back, unless its outcome is recorded already.
    #[inline]
    pub(super) fn report_rollback(&mut self, id: TxnId) {
        let committed = false;
        self.report_outcome(id, committed);
    }

    /// Returns how a transaction ends if it does not commit.
    pub fn rollback_of(&self, id: TxnId) -> Resolution {
        rollback_for(self.txns.get(&id).and_then(|txn| txn.cause))
    }

    /// Asks for the outcome of an unprepared branch to appear in [`Coordinator::take_outcomes`].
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

    /// Takes the watched branches that have ended, each with its outcome.
    pub fn take_outcomes(&mut self) -> Vec<(TxnId, Resolution)> {
        core::mem::take(&mut self.watches.outcomes)
    }
}
