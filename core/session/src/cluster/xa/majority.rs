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

use packhorse_engine::mail::{Members, XaMode};
use packhorse_txn::state::Verb;

/// Counts this node and the others that can answer calls, including those that are down.
fn count_nodes(members: &Members) -> usize {
    let others = members.others.values();
    1 + others.filter(|member| !member.is_legacy).count()
}

/// Returns whether the rules apply. Two nodes are exempt, because the survivor of a crash would
/// have no majority.
pub(super) fn is_required(members: &Members, mode: XaMode) -> bool {
    mode != XaMode::Explicit && count_nodes(members) > 2
}

/// Returns whether this node and `others` further nodes are a majority.
pub(super) fn is_reached(members: &Members, others: usize) -> bool {
    1 + others > count_nodes(members) / 2
}

/// Returns whether a verb is a vote that a majority must allow.
pub(crate) fn is_checked_vote(members: &Members, mode: XaMode, verb: Verb) -> bool {
    matches!(verb, Verb::Prepare | Verb::CommitOnePhase) && is_required(members, mode)
}
