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
//! may work alone, and then has the log as its witness. A node that has lost its store is no
//! witness until it has [caught up](super::catch_up).
//!
//! The other protocols need none of this, because their clients name a join and wait for its
//! answer.
//!
//! `model.rs` checks these rules for three nodes.

use super::view::View;
use super::wire::Standing;
use packhorse_catalog::{Kind, hex};
use packhorse_engine::context::Context;
use packhorse_engine::mail::XaMode;
use packhorse_model::BrokerId;
use packhorse_txn::state::Verb;

impl View {
    /// Returns whether the rules apply.
    pub(super) fn requires_majority(&self, mode: XaMode) -> bool {
        mode != XaMode::Explicit && !self.members.others.is_empty()
    }

    /// Returns whether `witnesses` nodes, which may include this one, are enough.
    pub(super) fn is_majority(&self, witnesses: usize) -> bool {
        2 * witnesses > self.cluster_size || self.works_alone
    }

    /// Returns whether a verb is a vote that a majority must allow.
    pub(super) fn is_checked_vote(&self, mode: XaMode, verb: Verb) -> bool {
        matches!(verb, Verb::Prepare | Verb::CommitOnePhase) && self.requires_majority(mode)
    }

    /// Returns whether this node has the branch, and may run the verb without asking the others.
    pub(super) fn can_decide_alone(&self, standing: Standing, mode: XaMode, verb: Verb) -> bool {
        match standing {
            Standing::Open => !self.is_checked_vote(mode, verb),
            standing => standing > Standing::Open,
        }
    }
}

/// Returns the other nodes that count towards the size of the cluster. A replaced node stays a
/// member until it is abandoned, but counts only while it can still act as a witness.
pub(super) fn counted_others(cx: &Context) -> impl Iterator<Item = BrokerId> {
    cx.members
        .others
        .iter()
        .filter(|(node, member)| member.path.is_some() || !is_replaced(cx, **node, &member.name))
        .map(|(node, _)| *node)
}

/// Returns whether another node has entered the cluster under the same name, after `node`.
fn is_replaced(cx: &Context, node: BrokerId, name: &str) -> bool {
    let entered = |node| {
        let record = cx.catalog.get(Kind::Node, &hex(node));
        record.map(|record| record.generation)
    };

    cx.catalog
        .state()
        .members()
        .filter(|(other, other_name)| *other != node && *other_name == name)
        .any(|(same_name, _)| entered(same_name) > entered(node))
}

/// Returns whether this node is one of two, and the other has stopped or its lease has run out.
pub(super) fn works_alone(cx: &Context) -> bool {
    let others = &cx.members.others;
    let may_be_current = |node: &_| cx.log.may_be_current(*node, cx.now.mono_ms());
    counted_others(cx).count() == 1 && cx.is_current() && !others.keys().any(may_be_current)
}

/// Returns whether a verb is a vote that a majority must allow.
pub(crate) fn is_checked_vote(cx: &Context, mode: XaMode, verb: Verb) -> bool {
    View::of(cx).is_checked_vote(mode, verb)
}
