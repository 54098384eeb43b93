//! Which replicas learn and vote. The leader takes one step at a time, and Raft makes each safe.

use packhorse_consensus::types::ReplicaId;

/// More voters would add flushes and little availability.
const MAX_VOTERS: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The replica has announced itself, and gets no entries yet.
    Newcomer,
    Learner,
    Voter,
}

/// What the leader knows about a replica.
#[derive(Clone, Debug)]
pub(crate) struct Standing<'a> {
    pub(crate) id: ReplicaId,
    pub(crate) name: &'a str,
    pub(crate) role: Role,
    /// Whether the catalog lists its broker as a member.
    pub(crate) is_member: bool,
    /// Whether it has announced itself lately, and its broker is reachable.
    pub(crate) is_present: bool,
    /// Whether it answers the leader, and has nearly all entries.
    pub(crate) is_caught_up: bool,
    pub(crate) is_stopping: bool,
}

impl Standing<'_> {
    /// Returns whether the replica can be relied on as a voter.
    fn is_dependable(&self) -> bool {
        self.is_member && self.is_present && self.is_caught_up && !self.is_stopping
    }

    /// Returns whether this replica takes the place of `other`: on the same broker after a restore,
    /// or under the same name after the loss of a disk.
    fn replaces(&self, other: &Standing<'_>) -> bool {
        let is_same_node =
            self.id.broker == other.id.broker || (self.is_member && self.name == other.name);
        is_same_node && self.is_present && !other.is_present
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    AddLearner { id: ReplicaId, name: String },
    Promote(ReplicaId),
    Demote(ReplicaId),
    RemoveLearner(ReplicaId),
    TransferLeadership(ReplicaId),
}

/// Returns what `leader` should do next. `replicas` includes the leader.
pub(crate) fn next_step(leader: ReplicaId, replicas: &[Standing<'_>]) -> Option<Step> {
    let with_role = |role| replicas.iter().filter(move |replica| replica.role == role);
    let is_replaced = |replica: &Standing<'_>| replicas.iter().any(|other| other.replaces(replica));
    let voters = with_role(Role::Voter).count();
    let spare = with_role(Role::Learner).find(|learner| learner.is_dependable());

    if let Some(newcomer) = with_role(Role::Newcomer).find(|newcomer| newcomer.is_present) {
        return Some(Step::AddLearner {
            id: newcomer.id,
            name: newcomer.name.into(),
        });
    }

    let must_step_down = replicas
        .iter()
        .any(|replica| replica.id == leader && !replica.is_dependable());
    if must_step_down
        && let Some(successor) = with_role(Role::Voter).find(|voter| voter.is_dependable())
    {
        return Some(Step::TransferLeadership(successor.id));
    }

    for voter in with_role(Role::Voter).filter(|voter| voter.id != leader) {
        // Two voters need each other, so the one that stays could change nothing.
        let would_block_other = voters == 2 && voter.is_stopping;
        let is_away = voter.is_stopping || !(voter.is_present || voter.is_caught_up);
        let yields_to_spare = voters >= MAX_VOTERS && spare.is_some() && is_away;
        let should_go =
            !voter.is_member || is_replaced(voter) || would_block_other || yields_to_spare;

        let others_answering =
            with_role(Role::Voter).filter(|other| other.id != voter.id && other.is_caught_up);
        if should_go && others_answering.count() * 2 > voters - 1 {
            return Some(Step::Demote(voter.id));
        }
    }

    if voters < MAX_VOTERS
        && let Some(spare) = spare
    {
        return Some(Step::Promote(spare.id));
    }

    // A learner that is no member stays while it is there: it is joining, or must still learn that
    // it was removed.
    with_role(Role::Learner)
        .filter(|learner| !learner.is_present && !learner.is_caught_up)
        .find(|learner| !learner.is_member || is_replaced(learner))
        .map(|learner| Step::RemoveLearner(learner.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns healthy members, of which the first leads.
    fn cluster(voters: u64, learners: u64) -> Vec<Standing<'static>> {
        let standing = |(number, name)| Standing {
            id: ReplicaId::from(number),
            name,
            role: if number < voters {
                Role::Voter
            } else {
                Role::Learner
            },
            is_member: true,
            is_present: true,
            is_caught_up: true,
            is_stopping: false,
        };
        (0..voters + learners)
            .zip(["a", "b", "c", "d", "e", "f"])
            .map(standing)
            .collect()
    }

    fn kill(replica: &mut Standing<'_>) {
        replica.is_present = false;
        replica.is_caught_up = false;
    }

    fn step(replicas: &[Standing<'_>]) -> Option<Step> {
        next_step(replicas[0].id, replicas)
    }

    #[test]
    fn only_a_member_that_has_caught_up_gets_a_vote() {
        let mut replicas = cluster(1, 3);
        replicas[1].is_member = false;
        replicas[2].is_caught_up = false;
        assert_eq!(step(&replicas[..3]), None);
        assert_eq!(step(&replicas), Some(Step::Promote(3.into())));
    }

    #[test]
    fn a_sixth_member_votes_only_in_place_of_an_absent_one() {
        let mut replicas = cluster(5, 1);
        assert_eq!(step(&replicas), None);

        kill(&mut replicas[2]);
        assert_eq!(step(&replicas[..5]), None);
        assert_eq!(step(&replicas), Some(Step::Demote(2.into())));
    }

    #[test]
    fn a_stopping_voter_keeps_its_vote_unless_it_is_one_of_two() {
        let mut replicas = cluster(3, 0);
        replicas[1].is_stopping = true;
        assert_eq!(step(&replicas), None);
        assert_eq!(step(&replicas[..2]), Some(Step::Demote(1.into())));
    }

    #[test]
    fn a_stopping_leader_chooses_a_voter_that_stays() {
        let mut replicas = cluster(3, 0);
        replicas[0].is_stopping = true;
        replicas[1].is_stopping = true;
        assert_eq!(step(&replicas), Some(Step::TransferLeadership(2.into())));
    }

    #[test]
    fn no_demotion_costs_the_majority() {
        let mut replicas = cluster(3, 0);
        replicas[1].is_member = false;
        assert_eq!(step(&replicas), Some(Step::Demote(1.into())));

        kill(&mut replicas[2]);
        assert_eq!(step(&replicas), None);
    }

    #[test]
    fn only_a_member_replaces_the_absent_voter_of_its_name() {
        let mut replicas = cluster(3, 1);
        kill(&mut replicas[2]);
        replicas[3].name = "c";
        assert_eq!(step(&replicas), Some(Step::Demote(2.into())));

        replicas[3].is_member = false;
        assert_eq!(step(&replicas), None);
    }
}
