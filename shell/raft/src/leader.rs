//! The leader's care for the membership: it gathers the facts for `voters.rs`, and takes the steps.

use crate::Raft;
use crate::message::Announcement;
use crate::voters::{self, Role, Standing, Step};
use openraft::{ChangeMembers, Instant as _, LogIdOptionExt};
use packhorse_consensus::types::{Metrics, ReplicaId};
use packhorse_model::{BrokerId, SortedMap};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A replica counts as absent after this time without an announcement or a response.
const SILENCE: Duration = Duration::from_millis(1500);
/// A replica has caught up if it lacks at most this many committed entries.
const MAX_LAG: u64 = 64;

struct ReplicaProgress {
    replica: ReplicaId,
    announcement: Announcement,
    at: Instant,
}

/// The latest announcement of each reachable broker, including this one. Followers keep it too, so
/// that a new leader can act at once.
#[derive(Default)]
pub(crate) struct Roster(SortedMap<BrokerId, ReplicaProgress>);

impl Roster {
    /// Notes an announcement, and returns whether it is news.
    pub(crate) fn insert(&mut self, replica: ReplicaId, announcement: Announcement) -> bool {
        let is_news = self.get(replica) != Some(&announcement);
        self.0.insert(
            replica.broker,
            ReplicaProgress {
                replica,
                announcement,
                at: Instant::now(),
            },
        );
        is_news
    }

    pub(crate) fn retain(&mut self, peers: &[BrokerId]) {
        self.0.retain(|broker, _| peers.contains(broker));
    }

    fn get(&self, replica: ReplicaId) -> Option<&Announcement> {
        let heard = self.0.get(&replica.broker)?;
        (heard.replica == replica && heard.at.elapsed() < SILENCE).then_some(&heard.announcement)
    }

    /// Returns the leader's next step towards the right voters for the catalog's `members`.
    pub(crate) fn next_step(&self, metrics: &Metrics, members: &[BrokerId]) -> Option<Step> {
        let membership = &metrics.membership_config;
        let voters: Vec<_> = membership.voter_ids().collect();
        let standing = |id: ReplicaId, name, role| Standing {
            id,
            name,
            role,
            is_member: members.contains(&id.broker),
            is_present: self.get(id).is_some(),
            is_caught_up: id == metrics.id || is_caught_up(metrics, id),
            is_stopping: self
                .get(id)
                .is_some_and(|announcement| announcement.is_stopping),
        };

        let mut replicas = Vec::new();
        for (id, name) in membership.nodes() {
            let role = if voters.contains(id) {
                Role::Voter
            } else {
                Role::Learner
            };
            replicas.push(standing(*id, name.as_str(), role));
        }
        for heard in self.0.values() {
            if membership.get_node(&heard.replica).is_none() {
                replicas.push(standing(
                    heard.replica,
                    &heard.announcement.name,
                    Role::Newcomer,
                ));
            }
        }
        voters::next_step(metrics.id, &replicas)
    }
}

fn is_caught_up(metrics: &Metrics, replica: ReplicaId) -> bool {
    let answered_at = metrics
        .heartbeat
        .as_ref()
        .and_then(|times| *times.get(&replica)?);
    let stored = metrics
        .replication
        .as_ref()
        .and_then(|entries| *entries.get(&replica)?);

    answered_at.is_some_and(|time| time.into_inner().elapsed() < SILENCE)
        && stored.is_some_and(|entry| entry.index + MAX_LAG >= metrics.local_committed.next_index())
}

/// Takes a step, and returns whether the membership has changed. A step that fails, for example
/// because another node leads by now, is planned again by the leader.
pub(crate) async fn take_step(raft: &Raft, step: Step) -> bool {
    let change = match step {
        Step::AddLearner { id, name } => ChangeMembers::AddNodes(BTreeMap::from([(id, name)])),
        Step::Promote(id) => ChangeMembers::AddVoterIds(BTreeSet::from([id])),
        Step::Demote(id) => ChangeMembers::RemoveVoters(BTreeSet::from([id])),
        Step::RemoveLearner(id) => ChangeMembers::RemoveNodes(BTreeSet::from([id])),
        Step::TransferLeadership(id) => {
            let _ = raft.trigger().transfer_leader(id).await;
            return false;
        }
    };

    let keeps_demoted_as_learner = true;
    raft.change_membership(change, keeps_demoted_as_learner)
        .await
        .is_ok()
}
