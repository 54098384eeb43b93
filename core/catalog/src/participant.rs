//! One node's part in the log: it applies what the log reports, proposes the node's commands, and
//! decides when they are acknowledged.

mod lease;
mod others;
mod proposer;
mod requests;

pub use lease::Currency;
pub use requests::{Decision, REQUEST_TIMEOUT_MS, RequestId, Unavailable};

use crate::log::{Entry, LogEvent, LogRequest, LogStatus};
use crate::{
    Catalog, Command, Holder, Key, Kind, Lease, LogId, Mode, Operation, Outcome, State, hex,
};
use lease::OwnLease;
use others::OtherLeases;
use packhorse_model::BrokerId;
use packhorse_store::Batch;
use proposer::{Draft, Origin, Proposer};
use requests::{Purpose, Requests, Wait};
use std::collections::VecDeque;

const MIN_RENEWAL_MS: u64 = 500;
const MAX_RENEWAL_MS: u64 = 2_000;
const RENEWALS_PER_LEASE: u64 = 5;
/// After this long without the log, requests that can do without it stop waiting.
const OUTAGE_MS: u64 = 3_000;
/// How long entries wait for the services to finish the previous ones. Without that wait, holds
/// could overlap for ever under a stream of changes, and nothing would count as in force.
const DEFERRAL_MS: u64 = 250;
/// A node that needs no renewals still proposes when the state remembers this many deletions for it.
const MAX_UNREPORTED_DELETIONS: usize = 64;
/// Keeps a proposal within the encoding's limit on lists. Further ones follow in the next.
const MAX_CONTRIBUTIONS: usize = 60_000;
/// What is left of a lease on the way into another log. Clients keep their claims meanwhile.
const BETWEEN_LOGS: Lease = Lease::Limited {
    current_ms: 0,
    claims_ms: Lease::CLAIMS_MS,
};

/// How far a node has got with its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogPhase {
    /// The log has not been opened.
    Unopened,
    /// The log has yet to say whether it exists.
    Opening,
    /// There is no log to read.
    Missing,
    /// The node waits for a snapshot, or replays entries that its services must not see.
    Following,
    /// The catalog follows the log.
    Running,
    /// The node has stopped in the log, and waits for the others to take over.
    HandingOver,
    /// The log is closed.
    Closed,
}

/// One run of a node in its cluster's log.
#[derive(Debug)]
pub struct Participant {
    own: Holder,
    name: String,
    mode: Mode,
    phase: LogPhase,
    status: LogStatus,
    /// The log's state, while it must not replace the catalog's. It may lack what the node has
    /// stored or contributed, and the services would take that for deletions.
    replay: Option<State>,
    /// The log that `proposer` writes to.
    log_id: LogId,
    proposer: Proposer,
    lease: OwnLease,
    others: OtherLeases,
    requests: Requests,
    /// Commands for the proposal by which the node enters the log.
    contributions: Vec<Command>,
    /// No proposal leaves before this version of the catalog is durable.
    fence: u64,
    inbox: VecDeque<LogEvent>,
    /// When the inbox stops waiting for the services.
    deferral_ends_ms: Option<u64>,
    outbox: Vec<LogRequest>,
    /// Since when the node has been unable to propose commands.
    unavailable_since_ms: Option<u64>,
    /// The node was restored, and no other has compared catalogs with it since. This matters only
    /// during an upgrade, when there are no leases.
    is_stale: bool,
    is_stopping: bool,
    has_prepared_branches: bool,
    has_news: bool,
}

impl Participant {
    /// Creates the participant of a single broker.
    pub fn new(own: Holder, name: &str) -> Participant {
        Participant {
            own,
            name: name.to_owned(),
            mode: Mode::Single,
            phase: LogPhase::Unopened,
            status: LogStatus::default(),
            replay: None,
            log_id: 0,
            proposer: Proposer::default(),
            lease: OwnLease::default(),
            others: OtherLeases::default(),
            requests: Requests::default(),
            contributions: Vec::new(),
            fence: 0,
            inbox: VecDeque::new(),
            deferral_ends_ms: None,
            outbox: Vec::new(),
            unavailable_since_ms: None,
            is_stale: false,
            is_stopping: false,
            has_prepared_branches: true,
            has_news: false,
        }
    }

    /// Returns the holder that this run's claims have.
    pub fn holder(&self) -> Holder {
        self.own
    }

    /// Returns how the catalog changes.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns how far the node has got with its log.
    pub fn phase(&self) -> LogPhase {
        self.phase
    }

    /// Returns the log's latest status.
    pub fn status(&self) -> &LogStatus {
        &self.status
    }

    /// Returns whether the catalog follows the log, and shows a proposal of this run.
    pub fn has_entered(&self) -> bool {
        self.phase == LogPhase::Running && self.proposer.has_applied()
    }

    /// Returns whether another process has entered the log as this node.
    pub fn is_superseded(&self) -> bool {
        self.proposer.is_superseded()
    }

    /// Returns until when this node may rely on its catalog.
    pub fn currency(&self) -> Currency {
        match self.mode {
            Mode::Log => self.lease.currency(),
            Mode::Upgrading if self.is_stale => Currency {
                current_until_ms: 0,
                ..Currency::UNLIMITED
            },
            _ => Currency::UNLIMITED,
        }
    }

    /// Records that an upgrading node has its cluster's definitions, even if it was restored.
    pub fn set_caught_up(&mut self) {
        self.is_stale = false;
    }

    /// Returns whether another node's lease still runs, as far as this node has read the log.
    pub fn may_be_current(&self, node: BrokerId, now_ms: u64) -> bool {
        self.others.may_be_current(node, now_ms)
    }

    /// Returns the position that another node has reported to be in force.
    pub fn reported_position(&self, node: BrokerId) -> u64 {
        self.others.reported(node)
    }

    /// Returns whether commands have had to wait for longer than an election takes.
    pub fn is_outage(&self, now_ms: u64) -> bool {
        self.unavailable_since_ms
            .is_some_and(|since_ms| since_ms + OUTAGE_MS <= now_ms)
    }

    /// Returns whether every current node has the changes up to `position` in force.
    pub fn is_acknowledged(&self, catalog: &Catalog, position: u64) -> bool {
        self.mode != Mode::Log
            || position
                <= catalog
                    .stored
                    .flags
                    .acknowledged
                    .min(catalog.position_in_force())
    }

    /// Returns the number of undecided requests.
    pub fn pending_requests(&self) -> usize {
        self.requests.len()
    }

    /// Changes the mode. Outside [`Mode::Log`], an open log is read but has no effect.
    pub fn set_mode(&mut self, catalog: &Catalog, mode: Mode, now_ms: u64) {
        let old = std::mem::replace(&mut self.mode, mode);
        if old == mode {
            return;
        }

        self.has_news = true;
        if old == Mode::Log {
            self.requests.leave_log();
            self.lease.limit(BETWEEN_LOGS, now_ms);
            if self.phase == LogPhase::Running {
                self.replay = Some(catalog.state().clone());
                self.set_phase(LogPhase::Following);
            }
        } else if mode == Mode::Log && old != Mode::Single {
            self.lease.renew(BETWEEN_LOGS, now_ms, 0);
        }
    }

    /// Opens the log, unless it is open. The node enters whichever log it finds.
    pub fn open(&mut self, catalog: &Catalog, is_restored: bool, now_ms: u64) {
        if self.phase != LogPhase::Unopened {
            return;
        }

        self.is_stale = is_restored;
        self.set_phase(LogPhase::Opening);
        self.outbox.push(LogRequest::Open {
            node: self.own.node,
            name: self.name.clone(),
            is_restored,
        });

        self.log_id = catalog.state().log_id();
        self.others = OtherLeases::of_snapshot(catalog.state(), self.own.node, now_ms);
        if catalog.stored.flags.has_unlimited_lease && !is_restored && !catalog.has_local_changes()
        {
            self.lease
                .renew(Lease::Unlimited, now_ms, catalog.mark().version);
        }
    }

    /// Adds a command to this node's first proposal, so that the log has it before its state
    /// replaces the catalog. Must be called before the log's first snapshot.
    pub fn contribute(&mut self, command: Command) {
        self.contributions.push(command);
    }

    /// Founds a log from the catalog's state, changed by `command`.
    pub fn found(&mut self, catalog: &Catalog, log_id: LogId, command: Command, now_ms: u64) {
        // An upgrading node takes itself to be current until it hears of the log, or until it has
        // lost its database for too long.
        let outage_ms = self.status.tolerated_outage_ms;
        let lease = match self.mode {
            Mode::Upgrading if outage_ms == 0 => Lease::Unlimited,
            Mode::Upgrading => Lease::Limited {
                current_ms: outage_ms,
                claims_ms: outage_ms,
            },
            _ => Lease::DEFAULT,
        };
        let command = command.add_node(self.own.node, &self.name);
        let state = catalog.state().refounded(log_id, &command, lease);

        self.switch(catalog, LogRequest::Found(state.encode().into()), now_ms);
    }

    /// Enters the log that another node has, unless this node is reading it already.
    pub fn follow(&mut self, catalog: &Catalog, log_id: LogId, now_ms: u64) {
        if self
            .log_state(catalog)
            .is_some_and(|state| state.log_id() == log_id)
        {
            self.set_mode(catalog, Mode::Log, now_ms);
        } else {
            self.switch(catalog, LogRequest::Follow(log_id), now_ms);
        }
    }

    fn switch(&mut self, catalog: &Catalog, request: LogRequest, now_ms: u64) {
        if self.is_stopping {
            return;
        }

        let is_restored = false;
        self.open(catalog, is_restored, now_ms);
        self.set_mode(catalog, Mode::Log, now_ms);
        self.lease.limit(BETWEEN_LOGS, now_ms);
        self.replay = None;
        self.set_phase(LogPhase::Following);
        self.outbox.push(request);
    }

    /// Sets what the node's stop will record. Until this is called, it assumes such branches.
    pub fn set_has_prepared_branches(&mut self, has_prepared_branches: bool) {
        self.has_prepared_branches = has_prepared_branches;
    }

    /// Begins a graceful shutdown: after the queued commands, the node gives up its lease, claims
    /// and leadership, and closes the log. Without a majority it only closes the log.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Closes the log at once.
    pub fn close(&mut self) {
        self.is_stopping = true;
        self.send(LogRequest::Close);
        self.replay = None;
        self.set_phase(LogPhase::Closed);
    }

    fn set_phase(&mut self, phase: LogPhase) {
        self.has_news |= self.phase != phase;
        self.phase = phase;
    }

    /// Returns whether the log takes requests.
    pub fn is_open(&self) -> bool {
        !matches!(self.phase, LogPhase::Unopened | LogPhase::Closed)
    }

    /// Passes a request to the log, if that is open.
    pub fn send(&mut self, request: LogRequest) {
        if self.is_open() {
            self.outbox.push(request);
        }
    }

    /// Queues a client's command, which times out.
    pub fn propose(&mut self, command: Command, now_ms: u64) -> RequestId {
        self.requests.add_command(command, Some(now_ms))
    }

    /// Queues a command of the broker itself, which waits through any outage. If the log is
    /// replaced meanwhile, it may apply twice.
    pub fn register(&mut self, command: Command) -> RequestId {
        self.requests.add_command(command, None)
    }

    /// Fails the clients' commands, and stops repeating those that were sent.
    pub fn withdraw_commands(&mut self) {
        self.requests.leave_log();
        self.requests.refuse_commands(Unavailable::NotSent);
    }

    /// Returns an id for a request that the caller decides itself.
    pub fn reserve_id(&mut self) -> RequestId {
        self.requests.next_id(None)
    }

    /// Waits until the changes up to `position` are acknowledged.
    pub fn await_position(&mut self, catalog: &Catalog, position: u64, now_ms: u64) -> RequestId {
        let wait = Wait {
            position,
            ..Wait::new(catalog, Purpose::Read)
        };
        self.requests.add_wait(wait, now_ms)
    }

    /// Waits until the catalog, with the registrations and own records so far, is acknowledged. In
    /// an outage, it only has to be in force on this node.
    pub fn await_all(&mut self, catalog: &Catalog, now_ms: u64) -> RequestId {
        self.requests.add_barrier(catalog, now_ms)
    }

    /// Returns the first queued command after the request `after`.
    pub fn next_command(&self, after: RequestId) -> Option<(RequestId, Command)> {
        let (id, command) = self.requests.next_command(after)?;
        Some((id, command.clone()))
    }

    /// Records that the caller has carried out a queued command without the log.
    pub fn accept(&mut self, catalog: &Catalog, id: RequestId) {
        self.requests.on_outcome(id, Outcome::Accepted, catalog);
    }

    /// Takes in an event of the log. The caller delivers [`LogEvent::Send`] itself.
    pub fn on_event(&mut self, event: LogEvent) {
        match event {
            LogEvent::Status(status) if status != self.status => {
                self.status = status;
                self.has_news = true;
                self.proposer.repeat_now();
            }
            LogEvent::Status(_) | LogEvent::Send { .. } => {}
            LogEvent::HandedOver => self.close(),
            event => self.inbox.push_back(event),
        }
    }

    /// Does all work that is due. `reports` has the position of the catalog's log that each
    /// connected node has in force.
    pub fn update(
        &mut self,
        catalog: &mut Catalog,
        batch: &mut Batch,
        reports: &[(BrokerId, u64)],
        now_ms: u64,
    ) {
        let reported_log = catalog.state().log_id();
        self.read_inbox(catalog, batch, now_ms);
        if reported_log == catalog.state().log_id() {
            for &(node, in_force) in reports {
                self.others.on_report(node, in_force);
            }
        }

        self.lease.on_in_force(catalog.version_in_force());
        if self.mode != Mode::Log || self.is_available(now_ms) {
            self.unavailable_since_ms = None;
        } else {
            self.unavailable_since_ms.get_or_insert(now_ms);
        }

        self.requests.time_out(now_ms);
        if self.is_stopping {
            self.continue_stop(catalog);
        }
        match self.mode {
            Mode::Single | Mode::Alone => self.apply_locally(catalog, batch),
            Mode::Upgrading => self.requests.refuse_commands(Unavailable::Upgrading),
            Mode::Log => self.send_proposal(catalog, batch, now_ms),
        }

        self.update_acknowledged(catalog, batch, now_ms);
        self.decide(catalog, now_ms);
    }

    /// Returns the log's state as far as the node has read it.
    fn log_state<'a>(&'a self, catalog: &'a Catalog) -> Option<&'a State> {
        if self.phase == LogPhase::Running {
            Some(catalog.state())
        } else {
            self.replay.as_ref()
        }
    }

    fn is_available(&self, now_ms: u64) -> bool {
        self.has_entered() && self.status.has_majority && now_ms < self.currency().current_until_ms
    }

    fn read_inbox(&mut self, catalog: &mut Catalog, batch: &mut Batch, now_ms: u64) {
        if self.has_entered() && !self.inbox.is_empty() && !catalog.is_in_force() {
            let ends_ms = *self.deferral_ends_ms.get_or_insert(now_ms + DEFERRAL_MS);
            if now_ms < ends_ms {
                return;
            }
        }
        self.deferral_ends_ms = None;

        if matches!(self.phase, LogPhase::HandingOver | LogPhase::Closed) {
            self.inbox.clear();
        }
        while let Some(event) = self.inbox.pop_front() {
            match event {
                LogEvent::Snapshot(bytes) => {
                    let state = State::decode(&bytes).expect("the log has checked its snapshot");
                    self.on_snapshot(state, now_ms);
                    self.observe(catalog, batch, now_ms);
                }
                LogEvent::Entries(entries) => {
                    for entry in &entries {
                        self.on_entry(catalog, batch, entry, now_ms);
                    }
                }
                // This answers `Open`, and the node has founded or followed a log since.
                _ if self.phase == LogPhase::Following && self.replay.is_none() => {}
                _ => {
                    self.replay = None;
                    self.lease.limit(BETWEEN_LOGS, now_ms);
                    self.set_phase(LogPhase::Missing);
                }
            }
        }
    }

    fn on_snapshot(&mut self, state: State, now_ms: u64) {
        if state.log_id() != self.log_id {
            self.log_id = state.log_id();
            self.proposer = Proposer::default();
            self.requests.leave_log();
            self.lease.limit(BETWEEN_LOGS, now_ms);
        }

        self.replay = Some(state);
        self.set_phase(LogPhase::Following);
    }

    fn on_entry(&mut self, catalog: &mut Catalog, batch: &mut Batch, entry: &Entry, now_ms: u64) {
        let Some(position) = self.log_state(catalog).map(State::position) else {
            return;
        };
        if entry.position <= position {
            return;
        }
        assert_eq!(entry.position, position + 1, "the log leaves no gaps");

        if let Some(replay) = &mut self.replay {
            replay
                .apply(&entry.bytes)
                .expect("the log reports only accepted proposals");
        } else {
            assert!(
                !catalog.has_local_changes(),
                "only the log changes a catalog that follows it"
            );
            self.has_news |= catalog.apply(batch, &entry.bytes);
            self.others.observe(catalog.state(), self.own.node, now_ms);
        }
        self.observe(catalog, batch, now_ms);
    }

    /// Reacts to a new position of the log's state.
    fn observe(&mut self, catalog: &mut Catalog, batch: &mut Batch, now_ms: u64) {
        let had_applied = self.proposer.has_applied();
        let state = self.replay.as_ref().unwrap_or(catalog.state());
        let outcomes = self.proposer.observe(state, self.own);
        self.has_news |= had_applied != self.proposer.has_applied();

        // A state that shows this run's latest proposal has all that was committed before it.
        let continues_catalog = state.log_id() == catalog.state().log_id()
            && state.position() >= catalog.position()
            && !catalog.has_local_changes();
        if self.mode == Mode::Log
            && (continues_catalog || outcomes.is_some())
            && let Some(state) = self.replay.take()
        {
            self.others = OtherLeases::of_snapshot(&state, self.own.node, now_ms);
            catalog.install(batch, state);
            self.set_phase(LogPhase::Running);
        }
        if self.phase != LogPhase::Running {
            return;
        }

        let lease = catalog.state().lease(self.own.node);
        if let Some(outcomes) = outcomes {
            let proposed = self.contributions.len().min(MAX_CONTRIBUTIONS);
            self.contributions.drain(..proposed);
            self.on_outcomes(catalog, outcomes);
            self.lease
                .renew(lease, self.proposer.sent_ms(), catalog.mark().version);
        }
        if lease == Lease::None || self.proposer.is_superseded() {
            self.lease.limit(Lease::None, now_ms);
        }
    }

    fn on_outcomes(&mut self, catalog: &mut Catalog, outcomes: Vec<(Origin, Outcome)>) {
        for (origin, outcome) in outcomes {
            match origin {
                Origin::Request(id) => self.requests.on_outcome(id, outcome, catalog),
                Origin::OwnRecord(number) => catalog.on_own_outcome(number, outcome),
                Origin::Participant => {}
            }
        }
    }

    fn apply_locally(&mut self, catalog: &mut Catalog, batch: &mut Batch) {
        while let Some((id, command)) = self.requests.next_command(0) {
            let purpose = match catalog.apply_locally(batch, command) {
                Ok(keys) => {
                    for Key { kind, name } in keys {
                        catalog.reapply(kind, &name);
                    }
                    Purpose::Accepted
                }
                Err(condition) => Purpose::Rejected(condition),
            };
            self.requests.on_applied(id, Wait::new(catalog, purpose));
        }
    }

    fn continue_stop(&mut self, catalog: &Catalog) {
        let state = catalog.state();
        let has_left = state
            .node(self.own.node)
            .is_some_and(|node| node.is_stopped)
            || !state.is_member(self.own.node);

        if self.phase == LogPhase::HandingOver {
            self.requests.refuse_commands(Unavailable::NotSent);
        } else if !self.has_entered() || !self.status.has_majority || self.is_superseded() {
            self.requests.refuse_commands(Unavailable::NotSent);
            self.close();
        } else if has_left {
            self.send(LogRequest::HandOver);
            self.set_phase(LogPhase::HandingOver);
        }
    }

    fn send_proposal(&mut self, catalog: &mut Catalog, batch: &mut Batch, now_ms: u64) {
        if !self.is_open() {
            return;
        }

        let has_log = self.log_state(catalog).is_some();
        if has_log && self.proposer.can_begin() {
            self.begin_proposal(catalog, now_ms);
        }

        // After a crash, the node must not resume an unlimited lease that it has replaced.
        if catalog.stored.flags.has_unlimited_lease != self.lease.is_unlimited() {
            catalog.stored.flags.has_unlimited_lease = self.lease.is_unlimited();
            catalog.store_header(batch);
            if !self.lease.is_unlimited() {
                self.fence = catalog.advance();
            }
        }

        self.proposer.retain(|id| self.requests.is_queued(id));
        if has_log
            && self.fence <= catalog.version_in_force()
            && let Some(bytes) = self.proposer.take_due(now_ms)
        {
            self.send(LogRequest::Propose(bytes));
        }
    }

    fn begin_proposal(&mut self, catalog: &mut Catalog, now_ms: u64) {
        let mut draft = self.draft(catalog, now_ms);
        let mut lease = self.wanted_lease(catalog);
        if self.is_stopping && draft.is_empty() {
            let stop = Operation::Stop {
                has_prepared_branches: self.has_prepared_branches,
            };
            draft.add(Origin::Participant, &Command::new().with(stop));
            lease = Lease::None;
        }
        if draft.is_empty() && !self.must_renew(catalog, lease, now_ms) {
            return;
        }

        let state = self.replay.as_ref().unwrap_or(catalog.state());
        let applied = if self.replay.is_some() {
            0
        } else {
            catalog.position_in_force()
        };
        self.lease.limit(lease, now_ms);
        self.proposer
            .begin(state, self.own, applied, lease, draft, now_ms);
    }

    /// Collects the commands that can be proposed now.
    fn draft(&mut self, catalog: &mut Catalog, now_ms: u64) -> Draft {
        let mut draft = Draft::default();

        // An abandoned node becomes a member again, but a removed one does not.
        let state = self.replay.as_ref().unwrap_or(catalog.state());
        let is_listed = state
            .members()
            .any(|member| member == (self.own.node, &*self.name));
        if !is_listed {
            let removed = format!("removed:{}", hex(self.own.node));
            if state.get(Kind::Node, &removed).is_none() {
                let enter = Command::new()
                    .if_absent(Kind::Node, &removed)
                    .add_node(self.own.node, &self.name);
                draft.add(Origin::Participant, &enter);
            }
        }

        for contribution in self.contributions.iter().take(MAX_CONTRIBUTIONS) {
            draft.push(Origin::Participant, contribution);
        }

        if self.is_available(now_ms) {
            for expiry in self.others.expiries(now_ms) {
                draft.add(Origin::Participant, &Command::new().with(expiry));
            }
            catalog
                .own
                .propose(|number, command| draft.add(Origin::OwnRecord(number), command));
            self.requests.propose(&mut draft);
        }
        draft
    }

    fn wanted_lease(&self, catalog: &Catalog) -> Lease {
        // One of two voters is needed for every change anyway, so waiting for it costs nothing.
        let members = catalog.state().members().count();
        let is_voter = self.has_entered() && self.status.voters.contains(&self.own.node);
        if members <= 2 && (is_voter || self.lease.is_unlimited()) {
            return Lease::Unlimited;
        }

        // An outage may begin just before a renewal.
        let is_sole_member = members == 1 && self.has_entered();
        let interval_ms = if is_sole_member {
            MAX_RENEWAL_MS
        } else {
            MIN_RENEWAL_MS
        };
        let tolerated_ms = self.status.tolerated_outage_ms + interval_ms;

        let current_ms = if is_sole_member {
            Lease::CURRENT_MS.max(tolerated_ms)
        } else {
            Lease::CURRENT_MS
        };
        Lease::Limited {
            current_ms,
            claims_ms: Lease::CLAIMS_MS.max(tolerated_ms),
        }
    }

    fn must_renew(&self, catalog: &Catalog, wanted: Lease, now_ms: u64) -> bool {
        if !self.has_entered() {
            return true;
        }
        let state = catalog.state();
        let Some(node) = state.node(self.own.node) else {
            return true;
        };

        let has_other_lease =
            node.lease != wanted || (wanted == Lease::Unlimited && !self.lease.is_unlimited());
        let is_due = self.renewal_ms(wanted).is_some_and(|at_ms| at_ms <= now_ms);
        let must_report = state.unapplied_deletions(self.own.node) >= MAX_UNREPORTED_DELETIONS
            && node.applied < catalog.position_in_force();
        (has_other_lease || is_due || must_report) && state.is_member(self.own.node)
    }

    fn renewal_ms(&self, lease: Lease) -> Option<u64> {
        let Lease::Limited { current_ms, .. } = lease else {
            return None;
        };
        let interval_ms = (current_ms / RENEWALS_PER_LEASE).clamp(MIN_RENEWAL_MS, MAX_RENEWAL_MS);
        Some(self.proposer.sent_ms() + interval_ms)
    }

    fn update_acknowledged(&mut self, catalog: &mut Catalog, batch: &mut Batch, now_ms: u64) {
        let position = self
            .others
            .acknowledged(now_ms)
            .min(catalog.state().last_change());
        if !self.is_open() || position <= catalog.stored.flags.acknowledged {
            return;
        }

        // After a restart, limited leases run out by themselves. An unlimited one would hold back
        // the same changes again, for as long as its node is down.
        catalog.stored.flags.acknowledged = position;
        if self.others.has_unlimited() {
            catalog.store_header(batch);
        }
    }

    fn decide(&mut self, catalog: &Catalog, now_ms: u64) {
        let has_no_log = self.mode != Mode::Log;
        let is_outage = has_no_log || self.is_outage(now_ms) || self.phase == LogPhase::Closed;
        self.requests.advance_barriers(catalog, is_outage);

        // A proposal that was long on its way may grant claims that the node has already given up.
        let state = catalog.state();
        let may_grant = now_ms < self.currency().claims_until_ms
            || self.is_stopping
            || !state.is_member(self.own.node);

        self.requests.finish_waits(|wait| {
            if catalog.version_in_force() < wait.version {
                return None;
            }

            // A wait that began under another log may name a position beyond this one.
            let position = wait.position.min(state.last_change());
            let is_acknowledged = has_no_log || position <= catalog.stored.flags.acknowledged;
            let is_done = match &wait.purpose {
                Purpose::Rejected(condition) => return Some(Decision::Rejected(condition.clone())),
                Purpose::Accepted => is_acknowledged && may_grant,
                Purpose::Read => is_acknowledged,
                Purpose::Barrier => is_acknowledged || is_outage,
            };
            if !is_done {
                return None;
            }

            let behind = state
                .members()
                .filter(|(node, _)| {
                    *node != self.own.node && self.others.reported(*node) < position
                })
                .map(|(_, name)| name.to_owned());
            Some(Decision::Acknowledged {
                behind: behind.collect(),
            })
        });
    }

    /// Returns when [`Participant::update`] is next due, given that it has just run.
    pub fn next_deadline(&self, catalog: &Catalog, now_ms: u64) -> Option<u64> {
        let own = [
            self.deferral_ends_ms,
            self.proposer.repeat_ms(),
            self.renewal_ms(catalog.state().lease(self.own.node)),
            self.requests.next_deadline(),
            self.unavailable_since_ms
                .map(|since_ms| since_ms + OUTAGE_MS),
            Some(self.currency().current_until_ms),
        ];
        own.into_iter()
            .flatten()
            .chain(self.others.deadlines())
            .filter(|at_ms| now_ms < *at_ms && *at_ms < u64::MAX)
            .min()
    }

    /// Takes the requests for the log.
    pub fn take_requests(&mut self) -> Vec<LogRequest> {
        std::mem::take(&mut self.outbox)
    }

    /// Takes the decisions. Each request gets exactly one.
    pub fn take_decisions(&mut self) -> Vec<(RequestId, Decision)> {
        self.requests.take_decisions()
    }

    /// Returns whether the mode, the phase, the status or the table of nodes has changed since the
    /// last call.
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }
}
