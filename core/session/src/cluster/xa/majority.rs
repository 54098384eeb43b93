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
//! Nodes store the starts that they have seen, so a restart changes none of this. One of two nodes
//! may work alone, and then has the log as its witness.
//!
//! The other protocols need none of this, because their clients name a join and wait for its
//! answer.

use packhorse_engine::context::Context;
use packhorse_engine::mail::XaMode;
use packhorse_txn::state::Verb;

/// Returns whether the rules apply.
pub(super) fn is_required(cx: &Context, mode: XaMode) -> bool {
    mode != XaMode::Explicit && !cx.members.others.is_empty()
}

/// Returns whether `witnesses` nodes, which may include this one, are enough.
pub(super) fn is_reached(cx: &Context, witnesses: usize) -> bool {
    2 * witnesses > cx.members.others.len() + 1 || works_alone(cx)
}

/// Returns whether this node is one of two, and the other has stopped or its lease has run out.
pub(super) fn works_alone(cx: &Context) -> bool {
    let others = &cx.members.others;
    let may_be_current = |node: &_| cx.log.may_be_current(*node, cx.now.mono_ms());
    others.len() == 1 && cx.is_current() && !others.keys().any(may_be_current)
}

/// Returns whether a verb is a vote that a majority must allow.
pub(crate) fn is_checked_vote(cx: &Context, mode: XaMode, verb: Verb) -> bool {
    matches!(verb, Verb::Prepare | Verb::CommitOnePhase) && is_required(cx, mode)
}
