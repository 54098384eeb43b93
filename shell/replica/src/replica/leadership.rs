//! What a member does as Raft's leader: it begins and ends its tenure, chooses the voters, and passes
//! leadership on when another member is better suited.

use crate::Raft;
use crate::change::Key;
use crate::local::{Local, Resignation};
use crate::members::Members;
use crate::peers::OtherMember;
use crate::restore::Restorer;
use crate::tenure::{Tenure, proposer};
use crate::timing::Timing;
use crate::transport::message::{Stage, Standing};
use crate::{upgrade, voters};
use openraft::Instant as _;
use openraft::LogIdOptionExt;
use packhorse_consensus::types::{Metrics, ReplicaId, random};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// A learner counts as caught up within this many entries of the last committed one.
const MAX_LAG_ENTRIES: u64 = 1000;
/// The pause before a transfer of leadership is tried again.
const TRANSFER_RETRY: Duration = Duration::from_secs(1);
/// For this long after an election, the replica looks at its state more often.
const TAKE_OVER: Duration = Duration::from_secs(1);
/// A member that lacks disk space declines to lead once in this time. If it is elected again, no
/// other member has managed to take over, and it serves the consumers.
const DECLINE_INTERVAL: Duration = Duration::from_secs(60);
/// How long other members must have had more space before a leader hands over. Their reports of it
/// are older than its own.
const LOW_SPACE_DELAY: Duration = Duration::from_secs(3);

pub(super) struct Leadership {
    local: Arc<Local>,
    raft: Raft,
    restorer: Restorer,
    tenure: Option<(Arc<Tenure>, JoinHandle<()>)>,
    /// The term of the last tenure. Its proposals are numbered, so a term can have only one.
    used_term: Option<u64>,
    /// The smallest time scale that any member has had during the tenure. That member is the first to
    /// vote for another leader, so the lease must follow it.
    min_time_scale: u32,
    membership_step: Option<JoinHandle<()>>,
    transferred_at: Option<Instant>,
    voted_at: Option<Instant>,
    declined_at: Option<Instant>,
    /// Since when producers would be better off under another leader.
    low_on_space_since: Option<Instant>,
}

/// Returns whether this member has applied an entry of the current leader, and so all earlier ones.
pub(super) fn is_established(metrics: &Metrics) -> bool {
    metrics
        .last_applied
        .is_some_and(|entry| entry.leader_id == metrics.vote.leader_id)
}

fn is_voter(metrics: &Metrics, replica: ReplicaId) -> bool {
    let mut voters = metrics.membership_config.voter_ids();
    voters.any(|voter| voter == replica)
}

/// Returns the number of voters. During a change, that is the smaller of the old and the new number.
fn count_voters(metrics: &Metrics) -> usize {
    let membership = metrics.committed_membership_config.membership();
    let sets = membership.get_joint_config().iter();
    sets.map(|voters| voters.len()).min().unwrap_or(0)
}

impl Leadership {
    pub(super) fn new(local: Arc<Local>, raft: Raft) -> Leadership {
        Leadership {
            min_time_scale: local.timing.scale,
            restorer: Restorer::start(Arc::clone(&local)),
            local,
            raft,
            tenure: None,
            used_term: None,
            membership_step: None,
            transferred_at: None,
            voted_at: None,
            declined_at: None,
            low_on_space_since: None,
        }
    }

    /// Returns whether clients are probably waiting for the next step.
    pub(super) fn is_changing(&self) -> bool {
        self.tenure.is_none() && self.voted_at.is_some_and(|at| at.elapsed() < TAKE_OVER)
    }

    /// Ends the tenure at a vote for a later term, before that vote is flushed.
    pub(super) fn on_vote(&mut self, term: u64) {
        self.voted_at = Some(Instant::now());
        if self.used_term < Some(term) {
            self.end_tenure();
        }
    }

    pub(super) async fn update(
        &mut self,
        metrics: &Metrics,
        others: &[OtherMember],
    ) -> io::Result<()> {
        let leads = metrics.state.is_leader();
        let has_other_vote =
            |(tenure, _): &(Arc<Tenure>, _)| tenure.leader != metrics.vote.leader_id;
        if !leads || self.tenure.as_ref().is_some_and(has_other_vote) {
            self.end_tenure();
        }

        let successors = self.successors(metrics, others);
        if leads && let Some(why) = self.reason_to_resign(&successors) {
            tracing::warn!("{why}: passing the leadership of the replica set on");
            self.local.resign(None);
        }
        if self.local.with(|state| state.resignation.is_some()) {
            self.end_tenure();
            return self
                .continue_resignation(metrics, others, &successors)
                .await;
        }
        if !leads || !is_established(metrics) {
            return Ok(());
        }

        self.adjust_voters(metrics, others);
        if self.local.with(|state| state.serving_term.is_none())
            && let Some(successor) = self.better_leader(metrics, others, &successors)
        {
            self.end_tenure();
            return self.transfer_to(successor).await;
        }

        if self.may_begin_tenure(metrics, others) {
            if self.should_decline(&successors) {
                return self.decline(metrics, successors[0]).await;
            }
            self.begin_tenure(metrics, random()?);
        }
        self.watch_space(metrics, others, &successors);
        self.support_tenure(metrics, others);
        Ok(())
    }

    /// Returns the voters that could lead now, the best first.
    ///
    /// Among those that have caught up, that is the one which was started last. During a rolling
    /// restart it is not the next to stop.
    fn successors<'a>(&self, metrics: &Metrics, others: &'a [OtherMember]) -> Vec<&'a OtherMember> {
        let mut successors = Vec::from_iter(others.iter().filter(|other| {
            !other.standing.avoids_leading
                && !self.local.with(|state| state.stalled.contains(&other.name))
                && is_voter(metrics, other.standing.replica())
                && self.local.peers.is_fresh(&other.name)
                && !upgrade::is_too_old(&self.local, other.journal_format)
        }));

        successors.sort_by_key(|other| {
            let stored = stored_index(metrics, other.standing.replica());
            let newest = metrics.last_log_index.unwrap_or(0);
            let lag = newest.saturating_sub(stored.unwrap_or(0));
            let details = other.details.as_ref();
            (
                other.standing.lacks_space_to_lead(),
                lag / MAX_LAG_ENTRIES,
                !other.is_voting(),
                details.map_or(u64::MAX, |details| details.uptime_ms),
            )
        });
        successors
    }

    /// Returns why this member, which may be serving, should make way for a healthier one.
    fn reason_to_resign(&self, successors: &[&OtherMember]) -> Option<&'static str> {
        if successors.is_empty() || self.local.with(|state| state.resignation.is_some()) {
            return None;
        }

        let name = &self.local.options.name;
        if self.local.with(|state| state.stalled.contains(name)) {
            return Some("this member's disk is stuck or full");
        }

        // The broker may have taken messages for damaged, which only a new start reads again.
        if self.local.with(|state| state.has_served_damage) {
            return Some("a file of the running journal was damaged");
        }
        None
    }

    /// Returns the member that should open the journal instead of this one.
    fn better_leader<'a>(
        &self,
        metrics: &Metrics,
        others: &[OtherMember],
        successors: &[&'a OtherMember],
    ) -> Option<&'a OtherMember> {
        let has_lost_tenure = self.tenure.is_none() && self.used_term == Some(metrics.current_term);
        if has_lost_tenure || self.local.with(|state| state.suspicion.is_some()) {
            return successors.first().copied();
        }
        if self.may_write_current_format(metrics, others) {
            return None;
        }

        let mut older = successors.iter().copied();
        older.find(|other| other.journal_format < packhorse_journal::FORMAT)
    }

    fn may_write_current_format(&self, metrics: &Metrics, others: &[OtherMember]) -> bool {
        let readers = others.iter().filter(|other| {
            other.journal_format >= packhorse_journal::FORMAT
                && is_voter(metrics, other.standing.replica())
        });
        (readers.count() + 1) * 2 > count_voters(metrics)
            || upgrade::has_current_format(&self.local)
    }

    fn may_begin_tenure(&self, metrics: &Metrics, others: &[OtherMember]) -> bool {
        self.used_term < Some(metrics.current_term)
            && count_voters(metrics) >= Members::MIN
            && self.may_write_current_format(metrics, others)
            && self.local.storage().mirror.value(Key::Successor).is_none()
    }

    /// Returns whether producers would stop under this member, but not under a successor.
    fn should_decline(&self, successors: &[&OtherMember]) -> bool {
        let has_declined = self
            .declined_at
            .is_some_and(|at| at.elapsed() < DECLINE_INTERVAL);
        let has_space = |other: &&OtherMember| !other.standing.lacks_space_to_lead();

        !has_declined && successors.iter().any(has_space) && self.local.lacks_space_to_lead()
    }

    /// Returns the member under which producers could go on, if they cannot under this one.
    fn roomier_member(
        &self,
        metrics: &Metrics,
        others: &[OtherMember],
        successors: &[&OtherMember],
    ) -> Option<String> {
        let Stage::Joined(own) = self.local.stage() else {
            return None;
        };

        // Each member of the majority must have the space that the leader requires. By default that
        // follows the leader's volume, so smaller followers can stop a leader that has space.
        let majority = count_voters(metrics) / 2 + 1;
        let supporters = others.iter().filter(|other| {
            is_voter(metrics, other.standing.replica())
                && !other.standing.is_running_out_of_space_under(&own)
        });
        if !own.is_running_out_of_space_under(&own) && supporters.count() + 1 >= majority {
            return None;
        }

        let chosen = successors.iter().find(|leader| {
            let has_space = |one: &&Standing| one.has_ample_space_under(&leader.standing);
            let followers = successors.iter().map(|other| &other.standing);
            let with_space = followers.chain([&own]).filter(has_space);
            has_space(&&leader.standing) && with_space.count() >= majority
        });
        chosen.map(|member| member.name.clone())
    }

    /// Asks the broker to hand over gracefully, once another member has had more space for a while.
    fn watch_space(
        &mut self,
        metrics: &Metrics,
        others: &[OtherMember],
        successors: &[&OtherMember],
    ) {
        let is_serving = self.local.with(|state| state.serves().is_some());
        let roomier = self.roomier_member(metrics, others, successors);
        if !is_serving || roomier.is_none() {
            self.low_on_space_since = None;
            return;
        }

        let since = self.low_on_space_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= LOW_SPACE_DELAY {
            self.local.change(|state| state.roomier_member = roomier);
        }
    }

    /// Uses up this term without a tenure. If the successor does not take over in time, Raft begins
    /// an election.
    async fn decline(&mut self, metrics: &Metrics, successor: &OtherMember) -> io::Result<()> {
        tracing::warn!("this member is low on disk space: another one should lead the replica set");
        self.used_term = Some(metrics.current_term);
        self.declined_at = Some(Instant::now());

        self.transfer_to(successor).await
    }

    fn begin_tenure(&mut self, metrics: &Metrics, random: u64) {
        let storage = self.local.storage();
        let mirror = Arc::clone(&storage.mirror);
        mirror.limit_content_to(metrics.last_applied.next_index().saturating_sub(1));

        let tenure = Arc::new(Tenure::new(
            metrics.vote.leader_id,
            mirror,
            self.restorer.clone(),
            self.local.timing,
        ));
        tenure.propose_fingerprint(random);

        let proposer = proposer::run(Arc::clone(&tenure), self.raft.clone(), storage.log.clone());
        self.tenure = Some((Arc::clone(&tenure), tokio::spawn(proposer)));
        self.used_term = Some(metrics.current_term);
        self.min_time_scale = self.local.timing.scale;

        self.local.change(|state| state.tenure = Some(tenure));
    }

    fn end_tenure(&mut self) {
        let Some((tenure, proposer)) = self.tenure.take() else {
            return;
        };

        tenure.end();
        proposer.abort();
        self.local.change(|state| state.tenure = None);
        self.local.peers.announce();
    }

    /// Gives the tenure its lease, and the space of the followers.
    fn support_tenure(&mut self, metrics: &Metrics, others: &[OtherMember]) {
        let Some((tenure, _)) = &self.tenure else {
            return;
        };

        for other in others {
            self.min_time_scale = self.min_time_scale.min(other.time_scale);
        }
        if let Some(sent) = metrics.last_quorum_acked
            && let Some(sent) = Instant::now().checked_sub(sent.into_inner().elapsed())
        {
            let scale = self.min_time_scale;
            tenure.renew_lease(sent, Timing { scale }.lease());
        }

        let mut capacities = Vec::new();
        for other in others {
            if is_voter(metrics, other.standing.replica()) {
                capacities.push(other.standing.capacity_bytes.unwrap_or(u64::MAX));
            }
        }
        capacities.sort_unstable_by(|one, other| other.cmp(one));

        let needed_followers = count_voters(metrics) / 2;
        if let Some(bytes) = capacities.get(needed_followers.saturating_sub(1)) {
            tenure.set_followers_capacity(*bytes);
        }
    }

    fn adjust_voters(&mut self, metrics: &Metrics, others: &[OtherMember]) {
        let is_running = |step: &JoinHandle<()>| !step.is_finished();
        let membership = &metrics.membership_config;
        if self.membership_step.as_ref().is_some_and(is_running)
            || membership.log_id() != metrics.committed_membership_config.log_id()
        {
            return;
        }

        let is_caught_up = |replica| {
            let stored = stored_index(metrics, replica);
            stored.is_some_and(|index| {
                index + MAX_LAG_ENTRIES >= metrics.local_committed.next_index()
            })
        };
        let members = self.local.members();
        let step = voters::next_step(
            metrics.id,
            membership.membership(),
            &members,
            others,
            is_caught_up,
        );
        let Some(step) = step else { return };

        tracing::debug!("replica set: {step:?}");
        let raft = self.raft.clone();
        let local = Arc::clone(&self.local);
        self.membership_step = Some(tokio::spawn(async move {
            // A step that fails is planned again, by whichever member leads then.
            let keeps_former_voters = false;
            if raft
                .change_membership(step, keeps_former_voters)
                .await
                .is_ok()
            {
                local.changed.notify_one();
            }
        }));
    }

    async fn continue_resignation(
        &mut self,
        metrics: &Metrics,
        others: &[OtherMember],
        successors: &[&OtherMember],
    ) -> io::Result<()> {
        let Some(Resignation {
            successor,
            deadline,
            is_complete: false,
        }) = self.local.with(|state| state.resignation.clone())
        else {
            return Ok(());
        };

        // The successor may need this member's vote, and its flush of the first entry.
        let has_successor = !metrics.state.is_leader() && is_established(metrics);
        if has_successor || successors.is_empty() || Instant::now() >= deadline {
            self.local.change(|state| {
                if let Some(resignation) = &mut state.resignation {
                    resignation.is_complete = true;
                }
            });
            return Ok(());
        }

        if metrics.state.is_leader() {
            // A named member that suspects its copy passes leadership on by itself.
            let wanted = others.iter().find(|other| {
                Some(&other.name) == successor.as_ref()
                    && is_voter(metrics, other.standing.replica())
                    && !upgrade::is_too_old(&self.local, other.journal_format)
            });
            self.transfer_to(wanted.unwrap_or(successors[0])).await?;
        }
        Ok(())
    }

    /// The successor is elected without waiting for the lease, so the tenure must have ended.
    async fn transfer_to(&mut self, successor: &OtherMember) -> io::Result<()> {
        if self
            .transferred_at
            .is_some_and(|at| at.elapsed() < TRANSFER_RETRY)
        {
            return Ok(());
        }
        self.transferred_at = Some(Instant::now());

        tracing::info!("handing the replica set over to member {}", successor.name);
        let trigger = self.raft.trigger();
        let transferred = trigger.transfer_leader(successor.standing.replica()).await;
        transferred.map_err(io::Error::other)
    }
}

impl Drop for Leadership {
    fn drop(&mut self) {
        self.end_tenure();
    }
}

/// Returns the index of the last entry that a follower has flushed, as far as the leader knows.
fn stored_index(metrics: &Metrics, replica: ReplicaId) -> Option<u64> {
    let stored = (*metrics.replication.as_ref()?.get(&replica)?)?;
    Some(stored.index)
}
