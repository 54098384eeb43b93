//! One node's part in the log: it applies what the log reports, proposes the node's commands, and
//! decides when they are acknowledged.

mod acknowledgement;
mod doubt;
mod extension;
mod fences;
mod handle;
mod join_commands;
mod lease;
mod others;
mod pace;
mod proposer;
mod reader;
mod renewal;
mod requests;
mod writer;

pub use handle::LogPhase;
pub use lease::ReadLease;
pub use requests::{Decision, REQUEST_TIMEOUT_MS, RequestId, Unavailable};

use crate::log::{Applied, LogEvent, LogRequest, LogStatus};
use crate::{Catalog, Command, Holder, Key, Kind, Lease, LogId, Mode, Outcome};
use acknowledgement::Acknowledger;
use extension::Extender;
use fences::Fences;
use handle::LogHandle;
use join_commands::JoinCommands;
use lease::OwnLease;
use others::OtherLeases;
use pace::MAX_MEASURED_MS;
use packhorse_lane::wire::LeaseFrame;
use packhorse_model::BrokerId;
use packhorse_store::Batch;
use proposer::Proposer;
use reader::Reader;
use renewal::renewal_ms;
use requests::{Purpose, Requests, Wait};
use writer::Writer;

/// After this long without the log, requests that can do without it stop waiting.
const OUTAGE_MS: u64 = 3_000;
/// The most that slow nodes add to [`REQUEST_TIMEOUT_MS`].
pub const MAX_SLOWNESS_MS: u64 = LEASES_PER_REQUEST * (MAX_MEASURED_MS - Lease::CURRENT_MS);
/// A request can need three proposals, and can wait behind changes of users, which take several flushes.
const LEASES_PER_REQUEST: u64 = 4;
/// What is left of a lease on the way into another log. Clients keep their claims meanwhile.
const BETWEEN_LOGS: Lease = Lease::Limited {
    current_ms: 0,
    claims_ms: Lease::CLAIMS_MS,
};

/// One run of a node in its cluster's log.
#[derive(Debug)]
pub struct Participant {
    own: Holder,
    mode: Mode,
    log: LogHandle,
    /// The log that `proposer` writes to.
    log_id: LogId,
    proposer: Proposer,
    lease: OwnLease,
    extender: Extender,
    others: OtherLeases,
    grace_ms: u64,
    requests: Requests,
    fences: Fences,
    join_commands: JoinCommands,
    /// No proposal leaves before this version of the catalog is durable.
    required_version: u64,
    /// Since when the node has been unable to propose commands.
    unavailable_since_ms: Option<u64>,
    /// The node was restored, and no other has compared catalogs with it since. This matters only
    /// during an upgrade, when there are no leases.
    is_stale: bool,
    is_stopping: bool,
    /// A stop leaves the log open for as long as the other nodes need this node's vote.
    stays_while_needed: bool,
    /// The log has answered [`LogRequest::HandOver`].
    has_handed_over: bool,
    has_prepared_branches: bool,
    has_news: bool,
}

impl Participant {
    /// Creates the participant of a single broker.
    pub fn new(own: Holder, name: &str) -> Participant {
        Participant {
            own,
            mode: Mode::Single,
            log: LogHandle::default(),
            log_id: 0,
            proposer: Proposer::default(),
            lease: OwnLease::default(),
            extender: Extender::default(),
            others: OtherLeases::default(),
            grace_ms: 0,
            requests: Requests::default(),
            fences: Fences::default(),
            join_commands: JoinCommands::new(own.node, name),
            required_version: 0,
            unavailable_since_ms: None,
            is_stale: false,
            is_stopping: false,
            stays_while_needed: false,
            has_handed_over: false,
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
        self.log.phase()
    }

    /// Returns the log's latest status.
    pub fn status(&self) -> &LogStatus {
        self.log.status()
    }

    /// Returns whether the catalog follows the log, and shows a proposal of this run.
    pub fn has_entered(&self) -> bool {
        self.phase() == LogPhase::Running && self.proposer.has_applied()
    }

    /// Returns whether another process has entered the log as this node.
    pub fn is_superseded(&self) -> bool {
        self.proposer.is_superseded()
    }

    /// Returns until when this node may rely on its catalog.
    pub fn read_lease(&self) -> ReadLease {
        match self.mode {
            Mode::Log => self.lease.read_lease(),
            Mode::Upgrading if self.is_stale => ReadLease {
                current_until_ms: 0,
                ..ReadLease::UNLIMITED
            },
            _ => ReadLease::UNLIMITED,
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

    /// Returns whether another node has renewed its lease within the [grace](Participant::set_times).
    pub fn is_within_grace(&self, node: BrokerId, now_ms: u64) -> bool {
        let renewed_ms = self.others.renewed_ms(node);
        renewed_ms.is_some_and(|renewed_ms| now_ms < renewed_ms + self.grace_ms)
    }

    /// Ends another node's claims as soon as its lease allows, unless it renews that first.
    pub fn want_claims_of(&mut self, node: BrokerId) {
        self.others.want_claims(node);
    }

    /// Sets the factor for this node's leases and timeouts, and the grace: for how long the clients of
    /// a silent node keep what nobody else asks for.
    pub fn set_times(&mut self, scale: u64, grace_ms: u64) {
        self.lease.pace.scale = scale;
        self.grace_ms = grace_ms;
    }

    /// Returns how much longer requests wait, because this node or another is slow.
    pub fn slowness_ms(&self) -> u64 {
        let pace = &self.lease.pace;
        let longest_ms = self.others.longest_current_ms().max(pace.expected_ms());
        let measured_ms = longest_ms.min(MAX_MEASURED_MS);
        LEASES_PER_REQUEST * measured_ms.saturating_sub(Lease::CURRENT_MS * pace.scale)
    }

    fn outage_ms(&self) -> u64 {
        OUTAGE_MS * self.lease.pace.scale
    }

    /// Returns the position that another node has reported to be in force.
    pub fn reported_position(&self, node: BrokerId) -> u64 {
        self.others.reported(node)
    }

    /// Returns whether commands have had to wait for longer than an election takes.
    pub fn is_outage(&self, now_ms: u64) -> bool {
        self.unavailable_since_ms
            .is_some_and(|since_ms| since_ms + self.outage_ms() <= now_ms)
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

    /// Returns whether a record is safe from the commands whose clients have got an error, or have
    /// lost their node. Without the log, this node can tell that only for its own commands.
    pub fn is_settled(&self, catalog: &Catalog, kind: Kind, name: &str, now_ms: u64) -> bool {
        !self.awaits_fences(catalog, now_ms) && !self.proposer.may_change(kind, name)
    }

    fn awaits_fences(&self, catalog: &Catalog, now_ms: u64) -> bool {
        self.has_entered()
            && self.status().has_majority
            && !self.is_outage(now_ms)
            && self
                .fences
                .suspects(catalog.state(), now_ms)
                .next()
                .is_some()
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
            if self.phase() == LogPhase::Running {
                self.log.begin_replay(catalog.state().clone());
            }
        } else if mode == Mode::Log && old != Mode::Single {
            self.lease.renew(BETWEEN_LOGS, now_ms, 0);
            self.lease.limit(BETWEEN_LOGS, now_ms);
        }
    }

    /// Opens the log, unless it is open. The node enters whichever log it finds.
    pub fn open(&mut self, catalog: &Catalog, is_restored: bool, now_ms: u64) {
        if self.phase() != LogPhase::Unopened {
            return;
        }

        self.is_stale = is_restored;
        self.log.set_phase(LogPhase::Opening);
        self.log.send(LogRequest::Open {
            node: self.own.node,
            name: self.join_commands.name().to_owned(),
            is_restored,
            applied: Applied {
                log_id: catalog.state().log_id(),
                position: catalog.state().last_change(),
            },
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
        self.join_commands.contribute(command);
    }

    /// Founds a log from the catalog's state, changed by `command`.
    pub fn found(&mut self, catalog: &Catalog, log_id: LogId, command: Command, now_ms: u64) {
        // An upgrading node takes itself to be current until it hears of the log, or until it has
        // lost its database for too long.
        let outage_ms = self.status().tolerated_outage_ms;
        let lease = match self.mode {
            Mode::Upgrading if outage_ms == 0 => Lease::Unlimited,
            Mode::Upgrading => Lease::Limited {
                current_ms: outage_ms,
                claims_ms: outage_ms,
            },
            _ => Lease::DEFAULT,
        };
        let command = command.add_node(self.own.node, self.join_commands.name());
        let state = catalog.state().refounded(log_id, &command, lease);

        self.switch(catalog, LogRequest::Found(state.encode().into()), now_ms);
    }

    /// Enters the log that another node has, unless this node is reading it already.
    pub fn follow(&mut self, catalog: &Catalog, log_id: LogId, now_ms: u64) {
        if self
            .log
            .state(catalog)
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
        self.log.set_phase(LogPhase::Following);
        self.log.send(request);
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

    /// Sets whether a [stop](Participant::stop) leaves the log open for as long as the other nodes
    /// need this node's vote.
    pub fn set_stays_while_needed(&mut self, stays_while_needed: bool) {
        self.stays_while_needed = stays_while_needed;
    }

    /// Returns whether the log must stay open, because the other nodes need this node's vote.
    pub fn must_stay(&self) -> bool {
        self.stays_while_needed && self.status().needs_vote_of(self.own.node)
    }

    /// Closes the log at once.
    pub fn close(&mut self) {
        self.is_stopping = true;
        self.send(LogRequest::Close);
        self.log.set_phase(LogPhase::Closed);
    }

    /// Returns whether the log takes requests.
    pub fn is_open(&self) -> bool {
        self.log.is_open()
    }

    /// Passes a request to the log, if that is open.
    pub fn send(&mut self, request: LogRequest) {
        self.log.send(request);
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

    /// Waits until a record [is settled](Participant::is_settled), and the changes up to `position`
    /// are acknowledged. The request is rejected if a late command has changed the record.
    pub fn await_record(
        &mut self,
        catalog: &Catalog,
        key: Key,
        position: u64,
        now_ms: u64,
    ) -> RequestId {
        if !self.is_settled(catalog, key.kind, &key.name, now_ms) {
            return self.requests.add_read(catalog, key, position, now_ms);
        }
        self.requests
            .add_wait(Wait::read(catalog, position), now_ms)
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
            LogEvent::Status(status) if status != *self.status() => {
                self.log.set_status(status);
                self.proposer.repeat_now();
            }
            LogEvent::Status(_) | LogEvent::Send { .. } => {}
            LogEvent::Read { number, position } => self.extender.on_read(number, position),
            LogEvent::HandedOver => self.has_handed_over = true,
            event => self.log.push_event(event),
        }
    }

    /// Takes in another node's request to extend its lease, or its answer to this node's.
    pub fn on_lease_frame(
        &mut self,
        catalog: &Catalog,
        from: BrokerId,
        frame: LeaseFrame,
        now_ms: u64,
    ) {
        self.extender.on_frame_from(from);
        if self.mode != Mode::Log || !self.has_entered() || self.is_superseded() {
            return;
        }

        match frame {
            LeaseFrame::Extend(extension) => {
                if self.others.extend(catalog.state(), from, extension, now_ms) {
                    let granted = LeaseFrame::Granted {
                        run: extension.run,
                        number: extension.number,
                        idle_after: self.proposer.idle_after(),
                    };
                    self.extender.send(from, granted);
                }
            }
            LeaseFrame::Granted {
                run,
                number,
                idle_after,
            } => {
                if run == self.own.run
                    && let Some(asked_ms) = self.extender.on_granted(from, number)
                    && let Some(sequence) = idle_after
                {
                    self.fences.on_idle(from, sequence, asked_ms);
                }
            }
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
        self.lease
            .doubt
            .on_status(self.log.status().has_majority, now_ms);
        self.reader().read_inbox(catalog, batch, now_ms);
        if reported_log == catalog.state().log_id() {
            for &(node, in_force) in reports {
                self.others.on_report(node, in_force);
            }
        }

        self.fences.on_reports(reports, now_ms);
        self.extend_lease(catalog, now_ms);
        let in_force = catalog.version_in_force();
        self.lease.on_in_force(in_force, now_ms);
        self.lease
            .pace
            .on_progress(catalog.needed_version(), in_force, now_ms);

        if self.mode != Mode::Log || self.is_available(now_ms) {
            self.unavailable_since_ms = None;
        } else {
            self.unavailable_since_ms.get_or_insert(now_ms);
        }

        self.requests.timeout_ms = REQUEST_TIMEOUT_MS * self.lease.pace.scale + self.slowness_ms();
        self.requests.time_out(now_ms, self.proposer.overdue_ms());
        if self.is_stopping {
            self.continue_stop(catalog);
        }
        match self.mode {
            Mode::Single | Mode::Alone => self.apply_locally(catalog, batch),
            Mode::Upgrading => self.requests.refuse_commands(Unavailable::Upgrading),
            Mode::Log => self.writer(now_ms).send_proposal(catalog, batch, now_ms),
        }

        self.update_acknowledged(catalog, batch, now_ms);
        self.decide(catalog, now_ms);
    }

    fn extend_lease(&mut self, catalog: &Catalog, now_ms: u64) {
        let state = catalog.state();
        let lease = state.lease(self.own.node);
        if !self.may_extend(lease, now_ms) {
            return self.extender.fail();
        }

        if let Some(began_ms) = self.extender.advance(state, self.own, &mut self.log) {
            self.lease.extend(lease, began_ms, catalog.needed_version());
            self.fences.on_log_read(began_ms);
        }

        let is_current = now_ms < self.read_lease().current_until_ms;
        self.extender
            .begin_if_due(state, self.own, is_current, now_ms);
    }

    fn may_extend(&self, lease: Lease, now_ms: u64) -> bool {
        let status = self.status();
        let is_in_log = self.mode == Mode::Log && self.has_entered() && !self.is_superseded();
        let can_read = status.has_majority && !status.voters.is_empty();
        let keeps_lease = self
            .proposer
            .lease_in_flight()
            .is_none_or(|next| next == lease);

        // Once the claims have run out, their expiry may be on its way. Only a proposal voids that.
        let holds_claims = now_ms < self.read_lease().claims_until_ms;
        is_in_log && can_read && keeps_lease && holds_claims
    }

    fn is_available(&self, now_ms: u64) -> bool {
        self.has_entered()
            && self.status().has_majority
            && now_ms < self.read_lease().current_until_ms
    }

    fn reader(&mut self) -> Reader<'_> {
        Reader {
            own: self.own,
            mode: self.mode,
            had_entered: self.has_entered(),
            log: &mut self.log,
            log_id: &mut self.log_id,
            proposer: &mut self.proposer,
            lease: &mut self.lease,
            others: &mut self.others,
            requests: &mut self.requests,
            fences: &mut self.fences,
            join_commands: &mut self.join_commands,
            has_news: &mut self.has_news,
        }
    }

    fn writer(&mut self, now_ms: u64) -> Writer<'_> {
        Writer {
            own: self.own,
            has_entered: self.has_entered(),
            is_available: self.is_available(now_ms),
            is_stopping: self.is_stopping,
            is_extending: self.extender.is_working(),
            has_prepared_branches: self.has_prepared_branches,
            grace_ms: self.grace_ms,
            others: &self.others,
            fences: &self.fences,
            join_commands: &self.join_commands,
            log: &mut self.log,
            proposer: &mut self.proposer,
            lease: &mut self.lease,
            requests: &mut self.requests,
            required_version: &mut self.required_version,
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

        if self.phase() == LogPhase::HandingOver {
            self.requests.refuse_commands(Unavailable::NotSent);
            if self.has_handed_over && !self.must_stay() {
                self.close();
            }
        } else if !self.has_entered() || !self.status().has_majority || self.is_superseded() {
            self.requests.refuse_commands(Unavailable::NotSent);
            if !self.must_stay() {
                self.close();
            }
        } else if has_left {
            self.send(LogRequest::HandOver);
            self.log.set_phase(LogPhase::HandingOver);
        }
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
        let is_outage = has_no_log || self.is_outage(now_ms) || self.phase() == LogPhase::Closed;
        self.requests.advance_barriers(catalog, is_outage);

        if !self.awaits_fences(catalog, now_ms) {
            self.requests
                .advance_reads(catalog, |key| self.proposer.may_change(key.kind, &key.name));
        }

        // A proposal that was long on its way may grant claims that the node has already given up.
        let may_grant = now_ms < self.read_lease().claims_until_ms
            || self.is_stopping
            || !catalog.state().is_member(self.own.node);
        let acknowledger = Acknowledger {
            node: self.own.node,
            catalog,
            others: &self.others,
            has_no_log,
            is_outage,
            may_grant,
        };
        self.requests.finish_waits(|wait| acknowledger.decide(wait));
    }

    /// Returns when [`Participant::update`] is next due, given that it has just run.
    pub fn next_deadline(&self, catalog: &Catalog, now_ms: u64) -> Option<u64> {
        let own = [
            self.log.next_deadline(),
            self.proposer.repeat_ms(),
            self.proposer.overdue_ms(),
            renewal_ms(
                catalog.state().lease(self.own.node),
                self.proposer.sent_ms(),
            ),
            Some(self.extender.due_ms()),
            self.requests.next_deadline(now_ms),
            self.unavailable_since_ms
                .map(|since_ms| since_ms + self.outage_ms()),
            Some(self.read_lease().current_until_ms),
        ];
        own.into_iter()
            .flatten()
            .chain(self.others.deadlines(self.grace_ms))
            .filter(|at_ms| now_ms < *at_ms && *at_ms < u64::MAX)
            .min()
    }

    /// Takes the requests for the log.
    pub fn take_requests(&mut self) -> Vec<LogRequest> {
        self.log.take_requests()
    }

    /// Takes the frames for other nodes, which may be lost.
    pub fn take_lease_frames(&mut self) -> Vec<(BrokerId, LeaseFrame)> {
        self.extender.take_frames()
    }

    /// Takes the decisions. Each request gets exactly one.
    pub fn take_decisions(&mut self) -> Vec<(RequestId, Decision)> {
        self.requests.take_decisions()
    }

    /// Returns whether the mode, the phase, the status or the table of nodes has changed since the
    /// last call.
    pub fn take_news(&mut self) -> bool {
        self.has_news |= self.log.take_news();
        std::mem::take(&mut self.has_news)
    }
}
