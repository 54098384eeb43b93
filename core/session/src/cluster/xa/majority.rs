//! Says which requests need answers from a majority of the nodes.
//!
//! An OpenWire start may be meant to join a branch on the other side of a partition. Any two
//! majorities share a node, so three rules keep such a branch from committing in part:
//!
//! 1. A branch begins only when a majority has seen its start. A later start therefore learns of
//!    it, and does not begin a second branch.
//! 2. The end of dropped work is answered only when the owner knows, or when a majority has seen
//!    the failed start.
//! 3. Before a *vote*, which is a prepare or a one-phase commit, a majority lists the nodes that
//!    have tried to start the branch. Each of those must confirm that it has dropped no work.
//!
//! The other protocols need none of this, because their clients name a join and wait for its
//! answer.

use packhorse_engine::context::Context;
use packhorse_engine::mail::XaMode;
use packhorse_txn::state::Verb;

/// Returns whether the rules apply. Two journal nodes are exempt, because neither can tell a crash
/// of the other from a partition.
pub(super) fn is_required(cx: &Context, mode: XaMode) -> bool {
    let min_others = if cx.network.shares_database { 1 } else { 2 };
    mode != XaMode::Explicit && cx.members.others.len() >= min_others
}

/// Returns whether this node and the `answered` others are a majority. Between two nodes, the
/// database breaks the tie in favor of one that alone has a lease.
pub(super) fn is_reached(cx: &Context, answered: usize) -> bool {
    let others = &cx.members.others;
    if 2 * answered >= others.len() {
        return true;
    }

    let may_be_current = |node: &_| cx.log.may_be_current(*node, cx.now.mono_ms());
    others.len() == 1 && cx.is_current() && !others.keys().any(may_be_current)
}

/// Returns whether a verb is a vote that a majority must allow.
pub(crate) fn is_checked_vote(cx: &Context, mode: XaMode, verb: Verb) -> bool {
    matches!(verb, Verb::Prepare | Verb::CommitOnePhase) && is_required(cx, mode)
}
