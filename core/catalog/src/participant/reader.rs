//! Applies the log's snapshots and entries to the catalog, and passes on what they say about leases
//! and proposals.

use super::BETWEEN_LOGS;
use super::fences::Fences;
use super::handle::{LogHandle, LogPhase};
use super::join_commands::JoinCommands;
use super::lease::OwnLease;
use super::others::OtherLeases;
use super::proposer::{Origin, Proposer};
use super::requests::Requests;
use crate::log::{Entry, LogEvent};
use crate::{Catalog, Holder, Lease, LogId, Mode, Outcome, State};
use packhorse_store::Batch;

pub(super) struct Reader<'a> {
    pub(super) own: Holder,
    pub(super) mode: Mode,
    /// The node had entered the log before these events.
    pub(super) had_entered: bool,
    pub(super) log: &'a mut LogHandle,
    pub(super) log_id: &'a mut LogId,
    pub(super) proposer: &'a mut Proposer,
    pub(super) lease: &'a mut OwnLease,
    pub(super) others: &'a mut OtherLeases,
    pub(super) requests: &'a mut Requests,
    pub(super) fences: &'a mut Fences,
    pub(super) join_commands: &'a mut JoinCommands,
    pub(super) has_news: &'a mut bool,
}

impl Reader<'_> {
    pub(super) fn read_inbox(&mut self, catalog: &mut Catalog, batch: &mut Batch, now_ms: u64) {
        let is_busy = self.had_entered && !catalog.is_in_force();
        let slow_work_ms = self.lease.pace.slow_work_ms();
        for event in self.log.take_events(is_busy, slow_work_ms, now_ms) {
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
                _ => self.on_missing(catalog, now_ms),
            }
        }
    }

    fn on_missing(&mut self, catalog: &mut Catalog, now_ms: u64) {
        catalog.has_gone_back = true;

        // This answers `Open`, and the node may have founded or followed a log since.
        let has_moved_on = self.log.phase() == LogPhase::Following && !self.log.is_replaying();
        if !has_moved_on {
            self.lease.limit(BETWEEN_LOGS, now_ms);
            self.log.set_phase(LogPhase::Missing);
        }
    }

    fn on_snapshot(&mut self, state: State, now_ms: u64) {
        if state.log_id() != *self.log_id {
            *self.log_id = state.log_id();
            *self.proposer = Proposer::default();
            self.requests.leave_log();
            self.lease.limit(BETWEEN_LOGS, now_ms);
        }

        self.log.begin_replay(state);
    }

    fn on_entry(&mut self, catalog: &mut Catalog, batch: &mut Batch, entry: &Entry, now_ms: u64) {
        let Some(position) = self.log.state(catalog).map(State::position) else {
            return;
        };
        if entry.position <= position {
            return;
        }
        assert_eq!(entry.position, position + 1, "the log leaves no gaps");

        if let Some(replay) = self.log.replay_mut() {
            replay
                .apply(&entry.bytes)
                .expect("the log reports only accepted proposals");
        } else {
            assert!(
                !catalog.has_local_changes(),
                "only the log changes a catalog that follows it"
            );
            if catalog.state().lease(self.own.node) == Lease::None {
                self.others.assume_extensions(catalog.state(), now_ms);
            }
            *self.has_news |= catalog.apply(batch, &entry.bytes);
            self.others.observe(catalog.state(), self.own.node, now_ms);
        }
        self.observe(catalog, batch, now_ms);
    }

    /// Reacts to a new position of the log's state.
    fn observe(&mut self, catalog: &mut Catalog, batch: &mut Batch, now_ms: u64) {
        let had_applied = self.proposer.has_applied();
        let state = self.log.state_or_stored(catalog);
        let outcomes = self.proposer.observe(state, self.own);
        *self.has_news |= had_applied != self.proposer.has_applied();

        // A state that shows this run's latest proposal has all that was committed before it.
        let continues_catalog = state.log_id() == catalog.state().log_id()
            && state.position() >= catalog.position()
            && !catalog.has_local_changes();
        if self.mode == Mode::Log
            && (continues_catalog || outcomes.is_some())
            && let Some(state) = self.log.end_replay()
        {
            *self.others = OtherLeases::of_snapshot(&state, self.own.node, now_ms);
            *self.fences = Fences::default();
            catalog.install(batch, state);
        }
        if self.log.phase() != LogPhase::Running {
            return;
        }

        self.fences.observe(catalog.state(), self.own.node);
        let lease = catalog.state().lease(self.own.node);
        if let Some(outcomes) = outcomes {
            catalog.has_gone_back = false;
            self.join_commands.on_own_proposal();
            self.requests.on_own_proposal();
            self.fences.on_log_read(self.proposer.sent_ms());
            self.on_outcomes(catalog, outcomes);

            let sent_ms = self.proposer.sent_ms();
            let version = catalog.needed_version();
            self.lease.renew(lease, sent_ms, version);
            self.lease.doubt.on_own_proposal(sent_ms, version);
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
}
