//! Decides whether this member could stand in for another, and whether it is a second process of a
//! member that runs elsewhere.

use crate::local::Local;
use crate::peers::{DUPLICATE_AFTER, OtherMember};
use packhorse_consensus::types::{Metrics, ReplicaId};
use std::sync::atomic::Ordering;
use std::time::Instant;

#[derive(Default)]
pub(super) struct Readiness {
    /// The mirror has reached a leader's position, and has not fallen behind since.
    has_caught_up: bool,
    /// Since when others reach another process at this member's address.
    duplicate_since: Option<Instant>,
}

impl Readiness {
    pub(super) fn update(&mut self, local: &Local, metrics: &Metrics, others: &[OtherMember]) {
        let voters = voters(metrics);
        let leader_name = local.with(|state| state.leader.clone());
        let leader = others
            .iter()
            .find(|other| Some(&other.name) == leader_name.as_ref());
        self.follow_progress(local, leader);

        // The leader is the first to know that a change of the voters is committed.
        let leader_details = leader.and_then(|leader| leader.details.as_ref());
        let known_voters = leader_details.map_or(&voters, |details| &details.voters);
        let is_voting = self.has_caught_up
            && known_voters.contains(&local.storage().identity.replica)
            && others.iter().all(|other| is_reached_by(local, other));

        let is_duplicate = self.find_duplicate(local, others);
        let has_changed = local.with(|state| {
            state.is_voting != is_voting
                || state.is_duplicate != is_duplicate
                || state.voters != voters
        });
        if has_changed {
            local.change(|state| {
                state.is_voting = is_voting;
                state.is_duplicate = is_duplicate;
                state.voters = voters;
            });
            // An operator who sees this member ready may stop the leader at once.
            local.peers.announce();
        }
    }

    fn follow_progress(&mut self, local: &Local, leader: Option<&OtherMember>) {
        let mirror = &local.storage().mirror;
        let applied = mirror.applied();
        let is_behind = !mirror.is_complete()
            || applied.unwrap_or(0) < local.expected_index.load(Ordering::Relaxed)
            || local.with(|state| state.stalled.contains(&local.options.name));

        let leads = local.with(|state| state.serves().is_some());
        let has_reached_leader = leader.is_some_and(|leader| applied >= leader.standing.applied);
        self.has_caught_up = !is_behind && (self.has_caught_up || leads || has_reached_leader);
    }

    /// A duplicate stays one while the real member is down, and until its own address is in use.
    fn find_duplicate(&mut self, local: &Local, others: &[OtherMember]) -> bool {
        let runs = Vec::from_iter(others.iter().filter_map(OtherMember::reached_run));
        if runs.contains(&local.run) {
            self.duplicate_since = None;
            return false;
        }
        if local.with(|state| state.is_duplicate) {
            return true;
        }
        if runs.is_empty() {
            self.duplicate_since = None;
            return false;
        }

        let since = self.duplicate_since.get_or_insert_with(Instant::now);
        let is_duplicate = since.elapsed() >= DUPLICATE_AFTER;
        if is_duplicate {
            tracing::error!(
                "another process already runs as member {} of this replica set, so this one serves no clients",
                local.options.name
            );
        }
        is_duplicate
    }
}

fn is_reached_by(local: &Local, other: &OtherMember) -> bool {
    match &other.details {
        Some(details) => details.is_stopping || details.receiver_run == Some(local.run),
        None => local.credentials.keyring.is_old_caller(&other.name),
    }
}

/// During a change, a majority needs both the old and the new voters.
fn voters(metrics: &Metrics) -> Vec<ReplicaId> {
    let committed = metrics.committed_membership_config.membership();
    let sets = committed.get_joint_config();
    let is_in_all = |voter: &ReplicaId| sets.iter().all(|set| set.contains(voter));
    let voters = metrics.membership_config.voter_ids();
    voters.filter(is_in_all).collect()
}
