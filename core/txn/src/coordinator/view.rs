//! Read-only views of transactions, and statistics, for operators.

use super::{Coordinator, Txn};
use crate::state::State;
use crate::{Audit, Cause, Completed, LostPart, Part};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};
use packhorse_model::{ConnectionId, QueueId, TxnId, Xid};

/// One page of `recover` results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The xids, in ascending order.
    pub xids: Vec<Xid>,
    /// Whether more xids follow this page.
    pub more: bool,
}

/// A transaction as shown to operators. Only its queues know the individual messages that it adds
/// and removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The transaction id.
    pub txn: TxnId,
    /// The xid, if the transaction is a branch. Format it with `Display`, [`Xid::base64`] or
    /// [`Xid::sql`].
    pub xid: Option<Xid>,
    /// The current state. An open local transaction is `Associated`.
    pub state: State,
    /// Broker time since the prepare or, if not prepared, since the start, in ms.
    pub age_ms: u64,
    /// Wall-clock time of the prepare or, if not prepared, of the start, in ms.
    pub wall_ms: i64,
    /// The name of the client that began the transaction.
    pub client: Arc<str>,
    /// Connections that take or took part in the transaction. Empty once it is prepared.
    pub connections: Vec<ConnectionId>,
    /// Why the transaction cannot commit.
    pub cause: Option<Cause>,
    /// The transaction's work in each queue.
    pub parts: Vec<(QueueId, Part)>,
    /// Parts that were rolled back by force.
    pub lost: Vec<LostPart>,
    /// Number of non-persistent messages, which a crash would lose or has lost. Known once the
    /// branch is prepared.
    pub volatile: u64,
    /// The latest operator decision for the branch.
    pub decided: Option<Audit>,
}

/// Transaction statistics of one coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Local transactions, open or committing.
    pub local: u64,
    /// Total number of branches.
    pub branches: u64,
    /// Branches in doubt.
    pub in_doubt: u64,
    /// Age of the oldest in-doubt branch, in ms.
    pub in_doubt_age_ms: u64,
    /// Branches decided by operators and not forgotten.
    pub heuristic: u64,
    /// Heuristic decisions by operators since startup.
    pub heuristic_decisions: u64,
    /// Remembered outcomes of completed branches.
    pub remembered: u64,
}

impl<P> Coordinator<P> {
    /// Returns up to `max` branches after `after`, in xid order. A shorter list is the last page.
    #[must_use]
    pub fn branches(&self, after: Option<&Xid>, max: usize, broker_ms: u64) -> Vec<View> {
        let from = after.map_or(Unbounded, Excluded);
        self.branch_ids
            .range((from, Unbounded))
            .filter_map(|(_, id)| self.view(*id, broker_ms))
            .take(max)
            .collect()
    }

    /// Returns up to `max` local transactions after `after`, in id order. A shorter list is the
    /// last page.
    #[must_use]
    pub fn locals(&self, after: Option<TxnId>, max: usize, broker_ms: u64) -> Vec<View> {
        let from = after.map_or(Unbounded, Excluded);
        self.txns
            .range((from, Unbounded))
            .filter(|(_, txn)| txn.is_local())
            .map(|(id, txn)| txn.view(*id, broker_ms))
            .take(max)
            .collect()
    }

    /// Returns the branch with this xid.
    #[must_use]
    pub fn branch(&self, xid: &Xid, broker_ms: u64) -> Option<View> {
        self.view(*self.branch_ids.get(xid)?, broker_ms)
    }

    /// Returns the state of a branch, and its outcome if it has completed and is still remembered.
    #[must_use]
    pub fn standing(&self, xid: &Xid, broker_ms: u64) -> (State, Option<Completed>) {
        match self.branch_ids.get(xid).and_then(|id| self.txns.get(id)) {
            Some(txn) => (txn.state, None),
            None => (State::None, self.outcomes.get(xid, broker_ms)),
        }
    }

    /// Returns the transaction with this id.
    #[must_use]
    pub fn view(&self, id: TxnId, broker_ms: u64) -> Option<View> {
        Some(self.txns.get(&id)?.view(id, broker_ms))
    }

    /// Returns the statistics at time `broker_ms`.
    #[must_use]
    pub fn stats(&self, broker_ms: u64) -> Stats {
        let mut stats = Stats {
            heuristic_decisions: self.heuristics,
            remembered: self.outcomes.len() as u64,
            branches: self.branch_ids.len() as u64,
            local: (self.txns.len() - self.branch_ids.len()) as u64,
            ..Stats::default()
        };

        for txn in self.branch_ids.values().filter_map(|id| self.txns.get(id)) {
            if matches!(txn.state, State::Prepared | State::Deciding) {
                stats.in_doubt += 1;
                let age_ms = broker_ms.saturating_sub(txn.at_ms);
                stats.in_doubt_age_ms = stats.in_doubt_age_ms.max(age_ms);
            }
            if txn.state.heuristic().is_some() {
                stats.heuristic += 1;
            }
        }
        stats
    }
}

impl<P> Txn<P> {
    fn view(&self, txn: TxnId, broker_ms: u64) -> View {
        View {
            txn,
            xid: self.xid.clone(),
            state: self.state,
            age_ms: broker_ms.saturating_sub(self.at_ms),
            wall_ms: self.wall_ms,
            client: self.client.clone(),
            connections: self.connections.clone(),
            cause: self.cause,
            parts: self
                .parts
                .iter()
                .map(|(queue, part)| (*queue, *part))
                .collect(),
            lost: self.lost.clone(),
            volatile: self.volatile,
            decided: self.decided.as_deref().cloned(),
        }
    }
}
