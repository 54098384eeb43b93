//! A member that belongs to a set: it runs Raft, and acts on Raft's state and on time.

mod dissolution;
mod housekeeping;
mod leadership;
mod readiness;

use crate::Raft;
use crate::end::End;
use crate::lag::Progress;
use crate::local::Local;
use crate::machine::StateMachine;
use crate::peers::OtherMember;
use crate::relay::Target;
use crate::stalls::Stalls;
use crate::transport::client::Network;
use dissolution::Dissolution;
use leadership::Leadership;
use openraft::async_runtime::watch::WatchReceiver;
use packhorse_consensus::backoff::ElectionBackoff;
use packhorse_consensus::types::{Metrics, random};
use readiness::Readiness;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::time::MissedTickBehavior;

const TICK: Duration = Duration::from_millis(50);
/// Replaces [`TICK`] while a leader is elected and does not serve yet.
const TAKE_OVER_TICK: Duration = Duration::from_millis(5);
/// The longest that the space of unlinked files stays taken.
const UNLINK_DELAY: Duration = Duration::from_secs(1);
/// The longest that changes stay without a checkpoint.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// After this time without an entry, a checkpoint makes the files independent of the log.
const IDLE_CHECKPOINT_DELAY: Duration = Duration::from_secs(2);

struct Replica {
    local: Arc<Local>,
    raft: Raft,
    leadership: Leadership,
    backoff: ElectionBackoff,
    stalls: Stalls,
    progress: Progress,
    checkpoint_at: Instant,
    last_applied: Option<u64>,
    applied_at: Instant,
    /// When this run has begun, until it has seen a leader.
    started_at: Option<Instant>,
    readiness: Readiness,
    dissolution: Dissolution,
    /// The mirror was complete at the last update.
    was_complete: bool,
}

/// Runs until the member ends or is stopped. `on_started` is called once Raft runs.
pub(crate) async fn run(local: Arc<Local>, on_started: impl FnOnce()) -> Result<(), End> {
    let storage = local.storage();
    if storage.mirror.lacks_files()? {
        local.suspect("files of the journal are missing".into());
    }

    let machine = StateMachine::start(Arc::clone(&storage.mirror), storage.log.clone())?;
    let raft = Raft::new(
        storage.identity.replica,
        Arc::new(local.timing.raft_config()),
        Network(Arc::clone(&local)),
        storage.log.clone(),
        machine,
    )
    .await
    .map_err(io::Error::other)?;

    local.raft.get_or_init(|| raft.clone());
    on_started();
    local.peers.announce();
    tokio::spawn(crate::verify::run(Arc::clone(&local)));
    tokio::spawn(housekeeping::run(Arc::clone(&local)));

    let replica = Replica {
        leadership: Leadership::new(Arc::clone(&local), raft.clone()),
        was_complete: storage.mirror.is_complete(),
        local,
        raft,
        backoff: ElectionBackoff::default(),
        stalls: Stalls::default(),
        progress: Progress::default(),
        checkpoint_at: Instant::now(),
        last_applied: None,
        applied_at: Instant::now(),
        started_at: Some(Instant::now()),
        readiness: Readiness::default(),
        dissolution: Dissolution::default(),
    };
    replica.run().await
}

impl Replica {
    async fn run(mut self) -> Result<(), End> {
        let local = Arc::clone(&self.local);
        let mut terms = local.storage().log.watch_terms();
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while !local.has_ended() {
            self.update().await?;
            tokio::select! {
                _ = ticks.tick() => {}
                () = local.changed.notified() => {}
                () = tokio::time::sleep(TAKE_OVER_TICK), if self.leadership.is_changing() => {}
                Ok(()) = terms.changed() => {
                    let term = *terms.borrow_and_update();
                    self.backoff.on_vote(term, random()?, Instant::now());
                    self.leadership.on_vote(term);
                    self.stalls.forget();
                }
            }
        }
        Ok(())
    }

    async fn update(&mut self) -> Result<(), End> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        if let Err(error) = &metrics.running_state {
            if self.local.storage().mirror.is_copy_overtaken() {
                return Err(End::Restart(format!("catching up has failed: {error}")));
            }
            if self.local.storage().log.is_damaged() {
                return Err(End::Restart(format!("the log cannot be read: {error}")));
            }
            return Err(io::Error::other(error.clone()).into());
        }

        let local = Arc::clone(&self.local);
        local.peers.follow_members(&local);
        let others = local.peers.in_set(local.storage().identity.set_id);

        self.dissolution.update(&local, &others)?;
        self.pace_elections(&metrics, &others);
        self.find_stalled(&metrics, &others);
        self.follow_progress(&others);
        self.leadership.update(&metrics, &others).await?;
        self.follow_leader(&metrics, &others);
        self.readiness.update(&local, &metrics, &others);
        self.report_completion();
        self.maintain_log(&metrics, &others).await
    }

    fn find_stalled(&mut self, metrics: &Metrics, others: &[OtherMember]) {
        // Without a leader, nobody can make progress.
        let local = &self.local;
        if !metrics.state.is_leader() && local.with(|state| state.leader.is_none()) {
            self.stalls.forget();
            self.progress = Progress::default();
        }

        let mut positions = BTreeMap::new();
        for other in others {
            positions.insert(other.name.clone(), other.standing.applied);
        }

        // If the disks of all followers are stuck, nobody applies the leader's latest entries.
        let mut own = local.storage().mirror.applied();
        if metrics.state.is_leader() && positions.values().all(|other| *other <= own) {
            own = metrics.last_log_index;
        }
        positions.insert(local.options.name.clone(), own);

        let limit = local.timing.stuck_disk();
        let stalled = self.stalls.update(positions, Instant::now(), limit);
        let before = local.with(|state| state.stalled.clone());
        if stalled == before {
            return;
        }

        for name in stalled.difference(&before) {
            tracing::warn!(
                "member {name} is falling behind: it is copying files, its link is too slow, or its disk is full or stuck"
            );
        }
        local.change(|state| state.stalled = stalled);
    }

    fn follow_progress(&mut self, others: &[OtherMember]) {
        let local = &self.local;
        let positions = others.iter().map(|other| other.standing.applied);
        let newest = positions.fold(local.storage().mirror.applied(), Option::max);

        let expected = self
            .progress
            .update(newest, Instant::now(), local.timing.max_lag());
        local
            .expected_index
            .store(expected.unwrap_or(0), Ordering::Relaxed);
    }

    fn report_completion(&mut self) {
        let is_complete = self.local.storage().mirror.is_complete();
        if is_complete && !self.was_complete {
            tracing::info!("caught up: this member's copy is complete");
        }
        self.was_complete = is_complete;
    }

    /// Returns whether another member may have entries that this one lacks, soon after a start. If a
    /// disk has lost confirmed entries, those survive only if that member is elected.
    fn awaits_better_candidate(&self, others: &[OtherMember]) -> bool {
        let local = &self.local;
        let grace = local.timing.start_grace();
        if self.started_at.is_none_or(|at| at.elapsed() >= grace) {
            return false;
        }

        let own = local.storage().log.with(|state| state.last);
        let mut details = others.iter().filter_map(|other| other.details.as_ref());
        let contacts = local.peers.contacts();
        details.any(|details| details.last_entry > own)
            || contacts.iter().any(|(name, _)| !local.peers.answers(name))
    }

    fn pace_elections(&mut self, metrics: &Metrics, others: &[OtherMember]) {
        if leadership::is_established(metrics) {
            self.backoff.on_leader(metrics.vote.leader_id.term);
        }
        if self.local.with(|state| state.leader.is_some()) {
            self.started_at = None;
        }

        let is_barred = self
            .local
            .with(|state| state.resignation.is_some() || state.is_duplicate);
        let is_allowed = !is_barred
            && self.backoff.allows_election(Instant::now())
            && !self.awaits_better_candidate(others);
        let config = self.raft.runtime_config();
        if config.is_elect_enabled() != is_allowed {
            config.elect(is_allowed);
        }
    }

    /// Finds the member that serves clients, and has the relays go there.
    fn follow_leader(&self, metrics: &Metrics, others: &[OtherMember]) {
        let local = &self.local;
        // A leader of an earlier term may be paused, and still count as answering.
        let min_term = if metrics.vote.committed {
            metrics.vote.leader_id.term
        } else {
            0
        };
        let serving = others
            .iter()
            .filter(|other| other.standing.serving_term >= Some(min_term))
            .max_by_key(|other| other.standing.serving_term);

        // A member that was away when it was removed never gets that entry.
        let members = local.members();
        let listed = serving.map_or(&members, |leader| &leader.members);
        let is_member = listed.get(&local.options.name).is_some();
        if serving.is_some() && local.with(|state| state.is_removed) == is_member {
            local.change(|state| state.is_removed = !is_member);
        }

        let mut target = None;
        if is_member
            && let Some(leader) = serving
            && leader.reached_run().is_none_or(|run| run == local.run)
            && !local.with(|state| state.is_duplicate)
            && let Some(member) = members.get(&leader.name).cloned()
            && let Some(term) = leader.standing.serving_term
        {
            target = Some(Target { member, term });
        }

        let mut name = target.as_ref().map(|target| target.member.name.clone());

        // Clients that have reached this member before it led are passed to its own listeners.
        if let Some(term) = local.with(|state| state.serves())
            && let Some(member) = members.get(&local.options.name).cloned()
        {
            target = Some(Target { member, term });
            name = None;
        }

        if local.relays.set_target(target) {
            if let Some(name) = &name {
                tracing::info!("member {name} leads the replica set: relaying clients to it");
            }
            local.change(|state| state.leader = name);
        }

        // The leader had applied all that was copied from it before it was asked for its status.
        if let Some(leader) = serving
            && let Some(applied) = leader.standing.applied
            && local.copying.try_lock().is_ok()
            && local.with(|state| state.copied_at) < Some(leader.asked_at)
        {
            local.storage().mirror.limit_content_to(applied);
        }
    }

    /// Asks for checkpoints and purges as the log fills.
    async fn maintain_log(&mut self, metrics: &Metrics, others: &[OtherMember]) -> Result<(), End> {
        let storage = self.local.storage();
        let checkpointed = metrics.snapshot.map(|entry| entry.index);
        let purge = storage.log.due_purge(replicated_to(others, metrics));
        let backlog = storage.mirror.backlog();
        let elapsed = self.checkpoint_at.elapsed();

        let applied = storage.mirror.applied();
        if std::mem::replace(&mut self.last_applied, applied) != applied {
            self.applied_at = Instant::now();
        }

        let is_due = purge > checkpointed
            || elapsed.min(self.applied_at.elapsed()) >= IDLE_CHECKPOINT_DELAY
            || backlog.entry_bytes >= storage.log.layout().capacity_bytes() / 8
            || (backlog.has_unlinked && elapsed >= UNLINK_DELAY)
            || elapsed >= CHECKPOINT_INTERVAL;

        let trigger = self.raft.trigger();
        let has_news = metrics.last_applied > metrics.snapshot;
        if is_due && has_news {
            self.checkpoint_at = Instant::now();
            trigger.snapshot().await.map_err(io::Error::other)?;
        }
        if storage.mirror.has_become_complete() {
            // Raft builds no snapshot without a new entry. A failure is repeated at the next tick.
            let mirror = Arc::clone(&storage.mirror);
            tokio::task::spawn_blocking(move || mirror.checkpoint());
        }
        if let Some(index) = purge.min(checkpointed) {
            trigger.purge_log(index).await.map_err(io::Error::other)?;
        }
        Ok(())
    }
}

/// Returns the last index that the followers among `answering` are all known to have. Only a leader
/// has followers.
fn replicated_to(answering: &[OtherMember], metrics: &Metrics) -> Option<u64> {
    let mut lowest = metrics.last_log_index;
    let Some(followers) = &metrics.replication else {
        return lowest;
    };

    for other in answering {
        if let Some(last) = followers.get(&other.standing.replica()) {
            lowest = lowest.min(last.map(|entry| entry.index));
        }
    }
    lowest
}
