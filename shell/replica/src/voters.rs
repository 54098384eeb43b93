//! How the leader brings Raft's membership in line with the set's members, one step at a time.
//!
//! A member's copy first becomes a learner. Once that has caught up, it replaces the voter of the
//! same name, which is the copy that the member had before it was wiped, rolled back or damaged.

use crate::members::Members;
use crate::peers::OtherMember;
use openraft::ChangeMembers;
use packhorse_consensus::types::{Membership, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) type Step = ChangeMembers<ReplicaId, String>;

pub(crate) fn next_step(
    own: ReplicaId,
    membership: &Membership,
    members: &Members,
    others: &[OtherMember],
    is_caught_up: impl Fn(ReplicaId) -> bool,
) -> Option<Step> {
    // A leader has failed in the middle of a change.
    let [voters] = &membership.get_joint_config()[..] else {
        let target = membership.get_joint_config().last()?;
        return Some(Step::ReplaceAllVoters(target.clone()));
    };

    for (&replica, name) in membership.nodes() {
        let is_removed = members.get(name).is_none();
        let is_superseded = others
            .iter()
            .any(|other| other.name == *name && other.standing.replica() != replica);

        if !voters.contains(&replica) && (is_removed || is_superseded) {
            return Some(Step::RemoveNodes(BTreeSet::from([replica])));
        }
        if is_removed && replica != own {
            return Some(Step::RemoveVoters(BTreeSet::from([replica])));
        }
    }

    let mut steps = others.iter().filter_map(|other| {
        let replica = other.standing.replica();
        if membership.get_node(&replica).is_none() {
            let learner = BTreeMap::from([(replica, other.name.clone())]);
            return Some(Step::AddNodes(learner));
        }
        if voters.contains(&replica) || !is_caught_up(replica) {
            return None;
        }

        let kept = voters.iter().filter(|voter| voter.broker != replica.broker);
        Some(Step::ReplaceAllVoters(
            kept.copied().chain([replica]).collect(),
        ))
    });
    steps.next()
}
