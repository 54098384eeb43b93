//! A model of the [log](crate::log) for tests and simulation, with delays, outages, lost and
//! repeated proposals, and compaction. One value serves all nodes.
//!
//! The model sends no messages. It takes two nodes to be connected while each lists the other in
//! [`LogRequest::Peers`].

use crate::log::{Entry, LogEvent, LogRequest, LogStatus};
use crate::{LogId, Proposal, State, stable_hash};
use bytes::Bytes;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap, SortedSet, sort_by_key};
use std::collections::VecDeque;

const MAX_VOTERS: usize = 5;

/// How the model behaves. The default is a log with voters, and without delays or losses.
#[derive(Clone, Debug)]
pub struct Behavior {
    /// All nodes share one log that needs no votes, as with PostgreSQL.
    pub is_database: bool,
    /// The longest delay of a proposal, and of the news of an entry.
    pub max_delay_ms: u64,
    /// How long a log has no leader after losing one.
    pub election_ms: u64,
    /// The share of proposals and reads that are lost.
    pub loss_percent: u64,
    /// The share of proposals that arrive twice.
    pub repeat_percent: u64,
    /// A node that is behind by more entries gets a snapshot.
    pub kept_entries: usize,
}

impl Default for Behavior {
    fn default() -> Behavior {
        Behavior {
            is_database: false,
            max_delay_ms: 0,
            election_ms: 0,
            loss_percent: 0,
            repeat_percent: 0,
            kept_entries: 16,
        }
    }
}

#[derive(Debug)]
struct Log {
    state: State,
    /// The state before `entries`.
    compacted: State,
    entries: VecDeque<Entry>,
    members: Vec<BrokerId>,
    voters: Vec<BrokerId>,
    leader: Option<BrokerId>,
    election_ends_ms: Option<u64>,
}

impl Log {
    fn append(&mut self, bytes: Bytes, kept_entries: usize) {
        let Some(applied) = self.state.apply(&bytes) else {
            return;
        };
        if applied.has_changed_nodes {
            self.members = self.state.members().map(|(node, _)| node).collect();
        }

        self.entries.push_back(Entry {
            position: self.state.position(),
            bytes,
        });
        let excess = self.entries.len().saturating_sub(kept_entries);
        for entry in self.entries.drain(..excess) {
            self.compacted.apply(&entry.bytes);
        }
    }

    /// Returns the events for a node that has read up to `position`.
    fn events_after(&self, position: Option<u64>) -> Vec<LogEvent> {
        let mut events = Vec::new();
        if position < Some(self.compacted.position()) {
            events.push(LogEvent::Snapshot(self.compacted.encode().into()));
        }

        let entries = Vec::from_iter(
            self.entries
                .iter()
                .filter(|entry| position < Some(entry.position))
                .cloned(),
        );
        if !entries.is_empty() {
            events.push(LogEvent::Entries(entries));
        }
        events
    }
}

/// What a node's log keeps across restarts.
#[derive(Debug)]
struct Disk {
    log_id: LogId,
    /// The last snapshot that the node got. Without one, it cannot vote.
    snapshot: Option<Bytes>,
}

/// An open log on one node.
#[derive(Debug, Default)]
struct Process {
    node: Option<BrokerId>,
    peers: Vec<BrokerId>,
    position: Option<u64>,
    /// When the node hears of the entries after `position`.
    news_ms: Option<u64>,
    status: LogStatus,
    has_handed_over: bool,
    events: Vec<LogEvent>,
}

#[derive(Debug)]
struct Delayed {
    at_ms: u64,
    machine: usize,
    log_id: LogId,
    bytes: Bytes,
}

impl Delayed {
    fn is_stalled(&self, machines: &SortedSet<usize>) -> bool {
        machines.contains(&self.machine)
            && Proposal::decode(&self.bytes).is_ok_and(|proposal| !proposal.commands.is_empty())
    }
}

/// The logs of any number of machines, which the caller numbers.
#[derive(Debug, Default)]
pub struct ModelLog {
    /// May be changed at any time, apart from `is_database`.
    pub behavior: Behavior,
    /// The machines that reach neither another's log nor the database, whatever their peers are.
    pub cut_off: SortedSet<usize>,
    /// The machines whose proposals wait on their way, as in a stalled socket, if they have
    /// commands.
    pub stalled: SortedSet<usize>,
    logs: SortedMap<LogId, Log>,
    disks: SortedMap<usize, Disk>,
    /// The node that last ran on each machine. Another one comes with a new disk.
    last_nodes: SortedMap<usize, BrokerId>,
    processes: SortedMap<usize, Process>,
    proposals: Vec<Delayed>,
    random: u64,
}

impl ModelLog {
    /// Creates a model whose faults follow from `seed`.
    pub fn new(behavior: Behavior, seed: u64) -> ModelLog {
        ModelLog {
            behavior,
            random: seed,
            ..ModelLog::default()
        }
    }

    /// Returns the committed state of a machine's log.
    pub fn state(&self, machine: usize) -> Option<&State> {
        Some(&self.logs.get(&self.log_of(machine)?)?.state)
    }

    /// Ends a machine's process. Its proposals that are on their way may still commit.
    pub fn kill(&mut self, machine: usize) {
        self.processes.remove(&machine);
    }

    /// Ends a machine's process and erases its log, as a new disk or a restore does.
    pub fn wipe(&mut self, machine: usize) {
        self.kill(machine);
        self.disks.remove(&machine);
    }

    /// Takes in a machine's request. All times are on one clock, which is the caller's.
    pub fn request(&mut self, machine: usize, request: LogRequest, now_ms: u64) {
        if let LogRequest::Open {
            node, is_restored, ..
        } = request
        {
            return self.open(machine, node, is_restored);
        }

        // A leader that has just lost its majority cannot give up its vote.
        if request == LogRequest::HandOver {
            self.advance(now_ms);
        }

        let process = self.processes.get_mut(&machine).expect("the log is open");
        match request {
            LogRequest::Open { .. } | LogRequest::Received { .. } => {}
            LogRequest::Peers(peers) => process.peers = peers,
            LogRequest::Found(snapshot) => {
                process.position = None;
                let founder = process.node;
                self.found(machine, founder, snapshot);
            }
            LogRequest::Follow(log_id) => {
                process.position = None;
                if self.log_of(machine) != Some(log_id) {
                    self.disks.insert(
                        machine,
                        Disk {
                            log_id,
                            snapshot: None,
                        },
                    );
                }
            }
            LogRequest::Propose(bytes) => self.propose(machine, &bytes, now_ms),
            LogRequest::Read(number) => self.read(machine, number, now_ms),
            LogRequest::HandOver => {
                process.has_handed_over = true;
                process.events.push(LogEvent::HandedOver);
                self.hand_over(machine);
            }
            LogRequest::Close => self.kill(machine),
        }
    }

    fn open(&mut self, machine: usize, node: BrokerId, is_restored: bool) {
        let previous_node = self.last_nodes.insert(machine, node);
        if is_restored || previous_node != Some(node) {
            self.wipe(machine);
        }

        let mut process = Process {
            node: Some(node),
            ..Process::default()
        };
        let snapshot = self
            .disks
            .get(&machine)
            .and_then(|disk| disk.snapshot.clone());
        if self.behavior.is_database {
            if self.logs.is_empty() {
                process.events.push(LogEvent::Missing);
            }
        } else if let Some(snapshot) = snapshot {
            process.events.push(LogEvent::Snapshot(snapshot));
        } else {
            self.disks.remove(&machine);
            process.events.push(LogEvent::Missing);
        }
        self.processes.insert(machine, process);
    }

    fn found(&mut self, machine: usize, founder: Option<BrokerId>, snapshot: Bytes) {
        if self.behavior.is_database && !self.logs.is_empty() {
            return;
        }

        let state = State::decode(&snapshot).expect("a founder's snapshot is valid");
        let log_id = state.log_id();
        let leader = if self.behavior.is_database {
            None
        } else {
            founder
        };
        let log = Log {
            members: state.members().map(|(node, _)| node).collect(),
            compacted: state.clone(),
            state,
            entries: VecDeque::new(),
            voters: Vec::from_iter(leader),
            leader,
            election_ends_ms: None,
        };
        self.logs.insert(log_id, log);
        self.disks.insert(
            machine,
            Disk {
                log_id,
                snapshot: Some(snapshot),
            },
        );
    }

    fn propose(&mut self, machine: usize, bytes: &Bytes, now_ms: u64) {
        self.advance(now_ms);
        let Some(log_id) = self.reachable_log(machine) else {
            return;
        };
        if self.random_below(100) < self.behavior.loss_percent {
            return;
        }

        let is_repeated = self.random_below(100) < self.behavior.repeat_percent;
        for _ in 0..=u8::from(is_repeated) {
            let at_ms = now_ms + self.random_below(self.behavior.max_delay_ms + 1);
            self.proposals.push(Delayed {
                at_ms,
                machine,
                log_id,
                bytes: bytes.clone(),
            });
        }
    }

    /// Answers at once, whereas the entries up to that position may be delayed.
    fn read(&mut self, machine: usize, number: u64, now_ms: u64) {
        self.advance(now_ms);
        let Some(log_id) = self.reachable_log(machine) else {
            return;
        };
        if self.random_below(100) < self.behavior.loss_percent {
            return;
        }

        let position = self.logs[&log_id].state.position();
        let process = self.processes.get_mut(&machine).expect("the log is open");
        process.events.push(LogEvent::Read { number, position });
    }

    /// Moves the leadership away without an election. One of two voters also gives up its vote.
    fn hand_over(&mut self, machine: usize) {
        let node = self.processes[&machine].node;
        let Some(log) = self
            .reachable_log(machine)
            .and_then(|id| self.logs.get_mut(&id))
        else {
            return;
        };

        if log.voters.len() == 2 {
            log.voters.retain(|voter| Some(*voter) != node);
        }
        if log.leader == node {
            log.leader = None;
            log.election_ends_ms = Some(0);
        }
    }

    /// Takes the events that are due on a machine.
    pub fn poll(&mut self, machine: usize, now_ms: u64) -> Vec<LogEvent> {
        if !self.processes.contains_key(&machine) {
            return Vec::new();
        }

        self.advance(now_ms);
        let status = self.status(machine);
        let process = self.processes.get_mut(&machine).expect("the log is open");
        let mut events = std::mem::take(&mut process.events);
        if process.status != status {
            process.status = status.clone();
            events.push(LogEvent::Status(status));
        }

        events.extend(self.take_news(machine, now_ms).unwrap_or_default());
        events
    }

    fn take_news(&mut self, machine: usize, now_ms: u64) -> Option<Vec<LogEvent>> {
        let news_ms = self.processes.get_mut(&machine)?.news_ms.take();
        let log_id = self.unread_log(machine)?;
        let news_ms =
            news_ms.unwrap_or_else(|| now_ms + self.random_below(self.behavior.max_delay_ms + 1));

        let process = self.processes.get_mut(&machine)?;
        if now_ms < news_ms {
            process.news_ms = Some(news_ms);
            return None;
        }

        let log = &self.logs[&log_id];
        let events = log.events_after(process.position.replace(log.state.position()));
        if let Some(LogEvent::Snapshot(snapshot)) = events.first() {
            self.disks.insert(
                machine,
                Disk {
                    log_id,
                    snapshot: Some(snapshot.clone()),
                },
            );
        }
        Some(events)
    }

    /// Returns when a machine should next be polled. Any other call may change that time.
    pub fn next_deadline(&self, machine: usize) -> Option<u64> {
        let process = self.processes.get(&machine)?;
        let has_unscheduled_news = process.news_ms.is_none() && self.unread_log(machine).is_some();
        if has_unscheduled_news
            || !process.events.is_empty()
            || process.status != self.status(machine)
        {
            return Some(0);
        }

        let proposals = self
            .proposals
            .iter()
            .filter(|proposal| !proposal.is_stalled(&self.stalled))
            .map(|proposal| proposal.at_ms);
        let elections = self.logs.values().filter_map(|log| log.election_ends_ms);
        proposals.chain(elections).chain(process.news_ms).min()
    }

    /// Elects leaders, and commits the proposals that have arrived.
    fn advance(&mut self, now_ms: u64) {
        if !self.behavior.is_database {
            for log_id in Vec::from_iter(self.logs.keys().copied()) {
                self.elect(log_id, now_ms);
                self.update_voters(log_id);
                self.continue_hand_over(log_id);
            }
        }

        for proposal in self.proposals.extract_if(.., |proposal| {
            proposal.at_ms <= now_ms && !proposal.is_stalled(&self.stalled)
        }) {
            if let Some(log) = self.logs.get_mut(&proposal.log_id)
                && (self.behavior.is_database || log.leader.is_some())
            {
                log.append(proposal.bytes, self.behavior.kept_entries);
            }
        }
    }

    fn elect(&mut self, log_id: LogId, now_ms: u64) {
        let log = &self.logs[&log_id];
        if log
            .leader
            .is_some_and(|leader| self.can_lead(log_id, leader))
        {
            return;
        }
        let candidate = log
            .voters
            .iter()
            .copied()
            .find(|voter| self.can_lead(log_id, *voter));

        let log = self.logs.get_mut(&log_id).expect("the log exists");
        log.leader = None;
        let ends_ms = log
            .election_ends_ms
            .take()
            .unwrap_or(now_ms + self.behavior.election_ms);
        if ends_ms <= now_ms {
            log.leader = candidate;
        } else if candidate.is_some() {
            log.election_ends_ms = Some(ends_ms);
        }
    }

    /// Makes the members that the leader reaches voters, and drops the voters that are no members.
    fn update_voters(&mut self, log_id: LogId) {
        let log = &self.logs[&log_id];
        if log.voters == log.members {
            return;
        }
        let Some(leader) = log
            .leader
            .and_then(|leader| self.machine_of(log_id, leader))
        else {
            return;
        };
        let is_ready = |node| {
            self.machine_of(log_id, node).is_some_and(|machine| {
                self.are_connected(leader, machine) && !self.processes[&machine].has_handed_over
            })
        };

        let members = log.members.iter().copied();
        let (mut voters, others): (Vec<_>, Vec<_>) =
            members.partition(|node| log.voters.contains(node));
        voters.extend(others.into_iter().filter(|node| is_ready(*node)));
        voters.truncate(MAX_VOTERS);
        sort_by_key(&mut voters, |voter| *voter);
        if !voters.is_empty() {
            self.logs.get_mut(&log_id).expect("the log exists").voters = voters;
        }
    }

    /// Takes the vote of one of two voters that could not give it up when it handed over.
    fn continue_hand_over(&mut self, log_id: LogId) {
        let log = &self.logs[&log_id];
        let Some(leader) = log.leader else {
            return;
        };
        if log.voters.len() != 2 {
            return;
        }

        let has_handed_over = |voter: BrokerId| {
            self.machine_of(log_id, voter)
                .is_some_and(|machine| self.processes[&machine].has_handed_over)
        };
        let mut followers = log.voters.iter().filter(|voter| **voter != leader);
        if followers.all(|follower| has_handed_over(*follower)) {
            self.logs.get_mut(&log_id).expect("the log exists").voters = vec![leader];
        }
    }

    fn can_lead(&self, log_id: LogId, node: BrokerId) -> bool {
        let voters = &self.logs[&log_id].voters;
        let Some(machine) = self.machine_of(log_id, node) else {
            return false;
        };

        let votes = voters
            .iter()
            .filter_map(|voter| self.machine_of(log_id, *voter))
            .filter(|voter| self.are_connected(machine, *voter));

        // The only voter leads even after its hand-over, until another node can take its place.
        let is_willing = !self.processes[&machine].has_handed_over || voters.len() == 1;
        voters.contains(&node) && is_willing && votes.count() * 2 > voters.len()
    }

    /// Returns the machine on which a node runs with a copy of this log.
    fn machine_of(&self, log_id: LogId, node: BrokerId) -> Option<usize> {
        let has_log = |disk: &Disk| disk.log_id == log_id && disk.snapshot.is_some();
        let (machine, _) = self.processes.iter().find(|(machine, process)| {
            process.node == Some(node) && self.disks.get(*machine).is_some_and(has_log)
        })?;
        Some(*machine)
    }

    fn are_connected(&self, one: usize, other: usize) -> bool {
        let reaches = |from: usize, to: usize| {
            let is_listed = |node| self.processes[&from].peers.contains(&node);
            !self.cut_off.contains(&from) && self.processes[&to].node.is_some_and(is_listed)
        };
        one == other || (reaches(one, other) && reaches(other, one))
    }

    fn log_of(&self, machine: usize) -> Option<LogId> {
        if self.behavior.is_database {
            return self.logs.keys().next().copied();
        }
        Some(self.disks.get(&machine)?.log_id)
    }

    /// Returns a machine's log if it can read and write it now.
    fn reachable_log(&self, machine: usize) -> Option<LogId> {
        let log_id = self.log_of(machine)?;
        let is_reachable = if self.behavior.is_database {
            !self.cut_off.contains(&machine)
        } else {
            let leader = self.machine_of(log_id, self.logs.get(&log_id)?.leader?)?;
            self.are_connected(machine, leader)
        };
        is_reachable.then_some(log_id)
    }

    fn unread_log(&self, machine: usize) -> Option<LogId> {
        let position = self.processes[&machine].position;
        self.reachable_log(machine)
            .filter(|log_id| position < Some(self.logs[log_id].state.position()))
    }

    fn status(&self, machine: usize) -> LogStatus {
        let mut status = LogStatus::default();
        if let Some(log) = self
            .log_of(machine)
            .and_then(|log_id| self.logs.get(&log_id))
        {
            status.voters.clone_from(&log.voters);
            if self.reachable_log(machine).is_some() {
                status.has_majority = true;
                status.leader = log.leader;
            }
        }
        status
    }

    fn random_below(&mut self, bound: u64) -> u64 {
        self.random = stable_hash(&self.random.encode());
        self.random % bound
    }
}
