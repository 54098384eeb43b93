//! The [planted faults](packhorse_model::Planted) of replica sets. Without the feature `planted`,
//! they compile to nothing.

use crate::change::{Change, Numbered};
use packhorse_model::{Planted, planted};

/// One proposal in this many is missing. The number decides, so that all mirrors lack the same ones.
const GAP_EACH: u64 = 32;

/// Returns the changes to apply. The fault leaves some proposals out, as if Raft had refused them and
/// nobody had noticed. Real refusals are too rare to wait for.
#[inline]
pub(crate) fn leave_gap(proposal: Numbered) -> Vec<Change> {
    if planted(Planted::ProposalGap) && proposal.number % GAP_EACH == GAP_EACH - 1 {
        return Vec::new();
    }
    proposal.changes
}

/// Returns the change of `HEAD` that goes with a block. The fault drops it.
#[inline]
pub(crate) fn omit_head(head: Change) -> Option<Change> {
    if planted(Planted::OmitHead) {
        return None;
    }
    Some(head)
}

/// Returns whether damage passes unnoticed. The checksums would otherwise make up for the missing `HEAD`.
#[inline]
pub(crate) fn ignores_checksums() -> bool {
    planted(Planted::OmitHead)
}

/// Returns the oldest request that a follower has not answered. The fault hides it, so that neither
/// a deadline nor a full log ends the stream.
#[inline]
pub(crate) fn hide_request<T>(oldest: Option<T>) -> Option<T> {
    if planted(Planted::AwaitSilentFollower) {
        return None;
    }
    oldest
}
