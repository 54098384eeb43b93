//! Lets a recovery scan do without a node that has shut down with no prepared branch.
//!
//! The log records that at the shutdown, and forgets it with the first proposal of the node's next
//! run. In between, the node must prepare nothing.

use super::{ClusterXa, Searches, spans_nodes};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{REGISTRY, XaQuery};
use packhorse_model::BrokerId;
use packhorse_txn::state::{State, Verb};

impl ClusterXa<'_> {
    /// Tells the log whether this node has prepared branches, at the start of a graceful shutdown.
    pub fn stop(&mut self) {
        let cx = &mut *self.branches.cx;
        if cx.shard() != REGISTRY {
            return;
        }

        let branches =
            self.branches
                .transactions
                .coordinator()
                .branches(None, usize::MAX, cx.broker_ms());
        let are_unprepared = branches.iter().all(|branch| {
            matches!(
                branch.state,
                State::Starting
                    | State::Associated
                    | State::Suspended
                    | State::Idle
                    | State::RollbackOnly
            )
        });
        self.state.refuses_prepares = are_unprepared;
        cx.log.set_has_prepared_branches(!are_unprepared);
    }
}

impl Searches {
    /// Returns whether a request would contradict what the shutdown records.
    pub(super) fn refuses(&self, query: &XaQuery) -> bool {
        self.refuses_prepares
            && matches!(
                query,
                XaQuery::Branch {
                    verb: Verb::Prepare,
                    ..
                }
            )
    }
}

/// Returns whether another node is known to have stopped without a prepared branch.
pub(super) fn has_no_prepared_branch(cx: &Context, node: BrokerId) -> bool {
    let is_unreachable = cx
        .members
        .others
        .get(&node)
        .is_some_and(|member| member.path.is_none());
    let state = cx.catalog.state().node(node);
    is_unreachable
        && cx.is_current()
        && state.is_some_and(|state| state.is_stopped && !state.has_prepared_branches)
}

/// Returns whether the scans of other nodes may skip this one, so that it must begin no branch. A
/// shared database lists the prepared branches of all nodes anyway.
pub(super) fn may_count_as_stopped(cx: &Context) -> bool {
    spans_nodes(cx) && !cx.network.shares_database && !cx.is_current() && !cx.log.has_entered()
}
