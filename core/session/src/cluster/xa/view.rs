//! What the decisions about a branch need to know of the node and its cluster, as plain values.

use super::majority::{counted_others, works_alone};
use super::shutdown::{has_no_prepared_branch, may_count_as_stopped};
use packhorse_catalog::Mode;
use packhorse_engine::context::Context;
use packhorse_engine::mail::Members;
use packhorse_model::BrokerId;
use std::sync::Arc;

/// The cluster as one node sees it in the current turn.
pub(super) struct View {
    pub(super) own: BrokerId,
    pub(super) members: Arc<Members>,
    pub(super) mode: Mode,
    pub(super) mono_ms: u64,
    pub(super) branch_timeout_ms: u64,
    pub(super) shares_database: bool,
    /// The number of nodes, including this one, of which a majority is needed.
    pub(super) cluster_size: usize,
    /// See [`works_alone`].
    pub(super) works_alone: bool,
    /// See [`may_count_as_stopped`].
    pub(super) may_count_as_stopped: bool,
    /// The nodes that are known to have stopped without a prepared branch.
    pub(super) stopped_unprepared: Vec<BrokerId>,
}

impl View {
    pub(super) fn of(cx: &Context) -> View {
        let others = cx.members.others.keys().copied();
        View {
            own: cx.storage.broker_id(),
            members: cx.members.clone(),
            mode: cx.mode(),
            mono_ms: cx.now.mono_ms(),
            branch_timeout_ms: cx.config.transactions.branch_timeout_ms,
            shares_database: cx.network.shares_database,
            cluster_size: counted_others(cx).count() + 1,
            works_alone: works_alone(cx),
            may_count_as_stopped: may_count_as_stopped(cx),
            stopped_unprepared: others
                .filter(|node| has_no_prepared_branch(cx, *node))
                .collect(),
        }
    }
}
