//! A running replica: it passes proposals and messages to Raft, and reports Raft's status.

use crate::Host;
use crate::Raft;
use crate::leader::{self, Roster};
use crate::machine::StateMachine;
use crate::message::{Announcement, Append, Greeting, Request, Response};
use crate::rpc::{self, INSTALL_TIMEOUT, Network, WRITE_TIMEOUT};
use crate::storage::{Identity, Storage};
use crate::transport::{Caller, PART_BYTES, Transport};
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Config, Instant as _, SnapshotPolicy};
use packhorse_catalog::log::{Applied, LogEvent, LogRequest, LogStatus};
use packhorse_consensus::backoff::ElectionBackoff;
use packhorse_consensus::rollback::Sighting;
use packhorse_consensus::types::{Metrics, Proposal, ReplicaId, StoredMembership, Vote, random};
use packhorse_model::BrokerId;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

const TICK: Duration = Duration::from_millis(250);
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(500);
/// A reachable majority counts as lost after this time without a leader. That is longer than an
/// election with flushes of a second.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for two voters. Their leases do not run out, so only this tells them that they may lack
/// a change.
const PAIR_LEADERLESS_TIMEOUT: Duration = Duration::from_secs(2);
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Entries between two compactions.
const SNAPSHOT_ENTRIES: u64 = if cfg!(test) { 30 } else { 2000 };

fn config(time_scale: u32) -> Config {
    let config = Config {
        heartbeat_interval: 250,
        // A follower waits for the maximum and then for a random timeout: 0.9 to 1.2 s in all.
        election_timeout_min: 300 * u64::from(time_scale),
        election_timeout_max: 600 * u64::from(time_scale),
        enable_pre_vote: Some(true),
        backoff: Some("100ms 100ms 100ms".into()),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES),
        max_in_snapshot_log_to_keep: SNAPSHOT_ENTRIES / 10,
        ..Config::default()
    };
    config.validate().expect("the constants are consistent")
}

/// What a node keeps from one replica to the next.
pub(crate) struct Local {
    pub(crate) host: Arc<Host>,
    pub(crate) storage: Storage,
    pub(crate) name: String,
    pub(crate) peers: Vec<BrokerId>,
}

pub(crate) struct Replica<'a> {
    identity: Identity,
    local: &'a mut Local,
    raft: Raft,
    machine: StateMachine,
    transport: Arc<Transport>,
    /// Asks for an [`update`](Self::update) before the next tick.
    changed: Arc<Notify>,
    lost_entries: Arc<Notify>,
    /// The files as this run has found them.
    start: Sighting,
    /// The reachable peers that have seen no later state of the files. Raft talks only to these.
    checked_peers: Vec<BrokerId>,
    /// Sends a large proposal to the leader.
    forwarding: Option<JoinHandle<()>>,

    backoff: ElectionBackoff,
    roster: Roster,
    announced_at: Instant,
    membership_step: Option<JoinHandle<()>>,
    is_stopping: bool,
    hand_over_deadline: Option<Instant>,

    /// When this replica last heard from a leader or, as the leader, from a majority.
    led_at: Option<Instant>,
    reported: Option<LogStatus>,
}

impl<'a> Replica<'a> {
    /// Recovers the catalog from the storage, reports it, and starts Raft.
    pub(crate) async fn start(identity: Identity, local: &'a mut Local) -> io::Result<Replica<'a>> {
        let start = Sighting {
            replica: identity.replica,
            run: random()?,
            watermark: local.storage.watermark(),
        };
        local.storage.flush().await?;

        let transport = Arc::new(Transport::new(identity, Arc::clone(&local.host))?);

        let changed = Arc::new(Notify::new());
        let machine = StateMachine::new(local.storage.clone(), Arc::clone(&changed))?;
        let network = Network::new(Arc::clone(&transport));
        let raft = Raft::build(
            identity.replica,
            Arc::new(config(local.host.time_scale)),
            network,
            local.storage.clone(),
            machine.clone(),
        )
        .await
        .map_err(io::Error::other)?;
        machine.report_to(Arc::clone(&local.host));
        raft.run();

        Ok(Replica {
            identity,
            local,
            raft,
            machine,
            transport,
            changed,
            lost_entries: Arc::default(),
            start,
            checked_peers: Vec::new(),
            forwarding: None,
            backoff: ElectionBackoff::default(),
            roster: Roster::default(),
            announced_at: Instant::now(),
            membership_step: None,
            is_stopping: false,
            hand_over_deadline: None,
            led_at: None,
            reported: None,
        })
    }

    /// Runs until the requests end, or until one ends this replica. Returns that request.
    pub(crate) async fn run(
        mut self,
        requests: &mut UnboundedReceiver<LogRequest>,
    ) -> io::Result<Option<LogRequest>> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut votes = self.local.storage.watch_votes();
        self.announce();

        loop {
            tokio::select! {
                request = requests.recv() => match request {
                    Some(LogRequest::Propose(bytes)) => self.propose(Proposal(bytes)),
                    Some(LogRequest::Read(number)) => self.read(number),
                    Some(LogRequest::Received { from, bytes }) => self.receive(from, bytes)?,
                    Some(LogRequest::Peers(peers)) => self.set_peers(peers),
                    Some(LogRequest::HandOver) => self.hand_over(),
                    Some(LogRequest::Follow(log_id)) if log_id == self.identity.log_id => {}
                    other => return Ok(other),
                },
                Ok(()) = votes.changed() => {
                    let vote = *votes.borrow_and_update();
                    self.on_vote(vote)?;
                }
                _ = ticks.tick() => self.update().await?,
                () = self.changed.notified() => self.update().await?,
                () = self.lost_entries.notified() => break,
            }
        }

        tracing::warn!(
            "the catalog log has lost entries that it had stored, as after a rollback of the disk: this node votes again once it has fetched the log from its cluster"
        );
        self.local.host.emit(LogEvent::Status(LogStatus::default()));
        Ok(Some(LogRequest::Open {
            node: self.identity.replica.broker,
            name: self.local.name.clone(),
            is_restored: true,
            applied: Applied::default(),
        }))
    }

    fn on_vote(&mut self, vote: Option<Vote>) -> io::Result<()> {
        if let Some(vote) = vote {
            self.backoff
                .on_vote(vote.leader_id.term, random()?, Instant::now());
            self.pace_elections();
        }
        Ok(())
    }

    fn pace_elections(&self) {
        let is_allowed = self.backoff.allows_election(Instant::now());
        let config = self.raft.runtime_config();
        if config.is_elect_enabled() != is_allowed {
            config.elect(is_allowed);
        }
    }

    /// Passes a proposal to the leader, if one is known. The broker repeats it if it is lost.
    fn propose(&mut self, proposal: Proposal) {
        let Some(leader) = self.raft.metrics().borrow_watched().current_leader else {
            return;
        };

        if leader == self.identity.replica {
            self.append(proposal);
        } else if proposal.0.len() < PART_BYTES / 2 {
            self.transport
                .notify(leader.broker, &Request::Propose(proposal));
        } else if !is_running(&self.forwarding) {
            let transport = Arc::clone(&self.transport);
            self.forwarding = Some(tokio::spawn(async move {
                transport
                    .call(leader, Request::Propose(proposal), WRITE_TIMEOUT)
                    .await;
            }));
        }
    }

    /// Appends a proposal if this replica leads. Repeats must not add to the load of a slow disk.
    fn append(&self, proposal: Proposal) {
        if !self.local.storage.is_pending(&proposal) {
            let raft = self.raft.clone();
            tokio::spawn(async move { raft.client_write_ff(proposal, None).await.is_ok() });
        }
    }

    /// Reports the catalog's position once it has all that is committed now.
    fn read(&self, number: u64) {
        let raft = self.raft.clone();
        let transport = Arc::clone(&self.transport);
        let machine = self.machine.clone();
        let host = Arc::clone(&self.local.host);
        let read = async move {
            let index = rpc::read_index(&raft, &transport).await?;
            let wait = raft.wait(None);
            wait.applied_index_at_least(Some(index), "read")
                .await
                .ok()?;

            let position = machine.position();
            host.emit(LogEvent::Read { number, position });
            Some(())
        };

        let timeout = WRITE_TIMEOUT * self.local.host.time_scale;
        tokio::spawn(tokio::time::timeout(timeout, read));
    }

    fn receive(&mut self, from: BrokerId, bytes: Bytes) -> io::Result<()> {
        let Some((caller, request)) = self.transport.receive(from, bytes) else {
            return Ok(());
        };

        match request {
            Request::Announce(greeting) => self.on_greeting(caller.replica, greeting),
            _ if !self.checked_peers.contains(&from) => {}
            Request::Propose(proposal) => {
                self.append(proposal);
                self.transport.respond(caller, Response::Received);
            }
            Request::Append(append) => {
                self.check_history(&append)?;
                self.serve(caller, Request::Append(append));
            }
            request => self.serve(caller, request),
        }
        Ok(())
    }

    fn on_greeting(&mut self, sender: ReplicaId, greeting: Greeting) {
        if greeting
            .receiver
            .is_some_and(|seen| seen.proves_rollback(&self.start))
        {
            return self.lost_entries.notify_one();
        }
        if let Some(sighting) = greeting.sender
            && sighting.replica == sender
        {
            self.local.storage.note_sighting(sighting);
        }

        let is_first = !self.checked_peers.contains(&sender.broker);
        if is_first {
            self.checked_peers.push(sender.broker);
            self.transport.set_peers(&self.checked_peers);
        }

        // The sender may have started after this replica's last announcement.
        let is_news = self.roster.insert(sender, greeting.announcement);
        if is_first || is_news || greeting.sender.is_none() {
            self.greet(sender.broker);
            self.changed.notify_one();
        }
    }

    /// Drops the log and fails if the leader lacks entries that this replica has applied. That takes
    /// a rollback which none of its voters could know of. Raft would skip the conflicting entries.
    fn check_history(&self, Append { request, .. }: &Append) -> io::Result<()> {
        let storage = &self.local.storage;
        let mut entries = request
            .entries
            .iter()
            .map(|entry| entry.log_id)
            .chain(request.prev_log_id);
        if !entries.any(|entry| storage.is_contradicted(request.vote.leader_id, entry)) {
            return Ok(());
        }

        storage.reset(None);
        storage.write();
        Err(io::Error::other(
            "the other nodes have gone on without changes that this node has applied, as after a rollback of a disk; \
             start this node again to adopt their definitions, and then check queues, bindings and users",
        ))
    }

    fn serve(&self, caller: Caller, request: Request) {
        let raft = self.raft.clone();
        let transport = Arc::clone(&self.transport);
        let lost_entries = Arc::clone(&self.lost_entries);
        let serve = async move {
            if let Some(response) = rpc::serve(&raft, request, &lost_entries).await {
                transport.respond(caller, response);
            }
        };
        // No caller waits longer, and requests must not pile up behind a full disk.
        let timeout = INSTALL_TIMEOUT * self.local.host.time_scale;
        tokio::spawn(tokio::time::timeout(timeout, serve));
    }

    fn set_peers(&mut self, peers: Vec<BrokerId>) {
        self.checked_peers.retain(|peer| peers.contains(peer));
        self.transport.set_peers(&self.checked_peers);
        self.roster.retain(&peers);
        self.local.peers = peers;
        self.announce();
        self.changed.notify_one();
    }

    fn hand_over(&mut self) {
        self.is_stopping = true;
        self.hand_over_deadline = Some(Instant::now() + HAND_OVER_TIMEOUT);
        self.announce();
        self.changed.notify_one();
    }

    fn announcement(&self) -> Announcement {
        Announcement {
            name: self.local.name.clone(),
            is_stopping: self.is_stopping,
        }
    }

    fn announce(&mut self) {
        self.roster
            .insert(self.identity.replica, self.announcement());
        for &peer in &self.local.peers {
            self.greet(peer);
        }
        self.announced_at = Instant::now();
    }

    fn greet(&self, peer: BrokerId) {
        let own = Sighting {
            watermark: self.local.storage.watermark(),
            ..self.start
        };
        let greeting = Greeting {
            announcement: self.announcement(),
            sender: self.checked_peers.contains(&peer).then_some(own),
            receiver: self.local.storage.sighting(peer),
        };
        self.transport.notify(peer, &Request::Announce(greeting));
    }

    /// Acts on Raft's state and on the passing of time.
    async fn update(&mut self) -> io::Result<()> {
        // Lets Raft's task publish the change that asked for this update.
        tokio::task::yield_now().await;
        let metrics = self.raft.metrics().borrow_watched().clone();
        metrics.running_state.clone().map_err(io::Error::other)?;

        if is_leader_established(&metrics) {
            self.backoff.on_leader(metrics.vote.leader_id.term);
        }
        self.pace_elections();

        if self.announced_at.elapsed() >= ANNOUNCE_INTERVAL {
            self.announce();
            self.transport.expire();
        }
        if self.local.storage.is_snapshot_due() && metrics.last_applied > metrics.snapshot {
            self.raft
                .trigger()
                .snapshot()
                .await
                .map_err(io::Error::other)?;
        }
        if metrics.state.is_leader() {
            self.adjust_membership(&metrics);
        }

        let status = self.status(&metrics);
        if self.reported.as_ref() != Some(&status) {
            self.reported = Some(status.clone());
            self.local.host.emit(LogEvent::Status(status.clone()));
        }

        if let Some(deadline) = self.hand_over_deadline
            && (!status.has_majority
                || self.has_handed_over(&metrics)
                || Instant::now() >= deadline)
        {
            self.hand_over_deadline = None;
            self.local.host.emit(LogEvent::HandedOver);
        }
        Ok(())
    }

    fn adjust_membership(&mut self, metrics: &Metrics) {
        if is_running(&self.membership_step) || !is_settled(metrics) {
            return;
        }
        let Some(step) = self.roster.next_step(metrics, &self.machine.members()) else {
            return;
        };

        tracing::debug!("catalog log: {step:?}");
        let raft = self.raft.clone();
        let changed = Arc::clone(&self.changed);
        self.membership_step = Some(tokio::spawn(async move {
            if leader::take_step(&raft, step).await {
                changed.notify_one();
            }
        }));
    }

    /// Returns whether the other replicas depend on this one as little as they can.
    fn has_handed_over(&self, metrics: &Metrics) -> bool {
        if !is_settled(metrics) {
            return false;
        }
        if metrics.state.is_leader() {
            return !is_running(&self.membership_step);
        }

        let voters: Vec<_> = metrics.membership_config.voter_ids().collect();
        voters.len() != 2 || !voters.contains(&self.identity.replica)
    }

    fn status(&mut self, metrics: &Metrics) -> LogStatus {
        let membership = &metrics.membership_config;
        let voters = voting_brokers(self.identity.replica, membership);
        let own = self.identity.replica.broker;

        if metrics.state.is_leader() && voters == [own] {
            self.led_at = Some(Instant::now());
        } else if let Some(contact) = metrics.last_quorum_acked.or(metrics.last_leader_contact) {
            self.led_at = Instant::now().checked_sub(contact.into_inner().elapsed());
        }

        // A leader without a majority keeps sending heartbeats, so those alone prove nothing.
        let is_reachable = |broker: &BrokerId| *broker == own || self.local.peers.contains(broker);
        let reachable = voters.iter().copied().filter(is_reachable).count();
        let unscaled_timeout = if membership.voter_ids().count() > 2 {
            LEADERLESS_TIMEOUT
        } else {
            PAIR_LEADERLESS_TIMEOUT
        };
        let leaderless_timeout = unscaled_timeout * self.local.host.time_scale;
        let has_majority = reachable * 2 > membership.voter_ids().count()
            && self
                .led_at
                .is_some_and(|time| time.elapsed() < leaderless_timeout);

        // The broker repeats its proposal at each new status, so a leader must take it by then.
        let mut leader = None;
        if has_majority && is_leader_established(metrics) {
            leader = metrics
                .current_leader
                .map(|leader| leader.broker)
                .filter(is_reachable);
        }
        LogStatus {
            leader,
            voters: reported_voters(
                self.identity.replica,
                membership,
                &metrics.committed_membership_config,
            ),
            has_majority,
            tolerated_outage_ms: 0,
        }
    }
}

/// Returns the brokers that vote. A vote of this broker's earlier replica is not this node's.
fn voting_brokers(own: ReplicaId, membership: &StoredMembership) -> Vec<BrokerId> {
    membership
        .voter_ids()
        .filter(|voter| voter.broker != own.broker || *voter == own)
        .map(|voter| voter.broker)
        .collect()
}

/// Returns the voters for the status. This replica counts as one until the loss of its vote is
/// committed: a leader that crashes before it has flushed that change needs the vote again.
pub(crate) fn reported_voters(
    own: ReplicaId,
    latest: &StoredMembership,
    committed: &StoredMembership,
) -> Vec<BrokerId> {
    let has_vote = |membership: &StoredMembership| membership.voter_ids().any(|voter| voter == own);
    if has_vote(committed) && !has_vote(latest) {
        voting_brokers(own, committed)
    } else {
        voting_brokers(own, latest)
    }
}

/// Returns whether this replica has applied an entry of the current leader, and so all earlier
/// ones.
fn is_leader_established(metrics: &Metrics) -> bool {
    metrics
        .last_applied
        .is_some_and(|entry| entry.leader_id == metrics.vote.leader_id)
}

/// Returns whether neither an election nor a change of the membership is under way.
fn is_settled(metrics: &Metrics) -> bool {
    is_leader_established(metrics)
        && metrics.membership_config.log_id() == metrics.committed_membership_config.log_id()
}

fn is_running(task: &Option<JoinHandle<()>>) -> bool {
    task.as_ref().is_some_and(|task| !task.is_finished())
}
