//! Planted faults (`core/model/src/planted.rs`) that wrongly discard an in-doubt branch.
//!
//! They have no effect without the `planted` feature. Nothing is written to the store, so a restart
//! restores the branch.

use super::{Coordinator, Effect, Turn, apply};
use crate::Cause;
use crate::memory::{Completed, Durability};
use crate::state::State;
use alloc::vec::Vec;
use packhorse_model::{Planted, Resolution, Xid, planted};

impl<P> Coordinator<P> {
    /// Planted fault: rolls back an in-doubt branch as if it had timed out.
    #[inline]
    pub(super) fn plant_timeout(&mut self, turn: &Turn, out: &mut Vec<Effect<P>>) {
        if planted(Planted::TimeOutPrepared)
            && let Some(xid) = self.drop_in_doubt(out)
        {
            self.outcomes.put(
                xid,
                Completed::RolledBack(Cause::Timeout),
                turn.broker_ms,
                Durability::Volatile,
            );
        }
    }

    /// Planted fault: drops an in-doubt branch when a connection is lost.
    #[inline]
    pub(super) fn plant_loss(&mut self, out: &mut Vec<Effect<P>>) {
        if planted(Planted::ForgetBranch) {
            self.drop_in_doubt(out);
        }
    }

    fn drop_in_doubt(&mut self, out: &mut Vec<Effect<P>>) -> Option<Xid> {
        let (id, txn) = self
            .txns
            .iter()
            .find(|(_, txn)| txn.state == State::Prepared)?;
        let id = *id;
        apply(id, txn.parts.clone(), Resolution::Rollback, out);
        self.remove_txn(id)?.xid
    }
}
