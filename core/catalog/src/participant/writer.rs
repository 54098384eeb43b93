//! Composes the node's next proposal, and hands it to the log.

use super::fences::Fences;
use super::handle::LogHandle;
use super::join_commands::JoinCommands;
use super::lease::OwnLease;
use super::others::OtherLeases;
use super::proposer::{Draft, Origin, Proposer};
use super::renewal::RenewalPolicy;
use super::requests::Requests;
use crate::log::LogRequest;
use crate::{Catalog, Command, Holder, Lease, Operation, fence};
use packhorse_store::Batch;

pub(super) struct Writer<'a> {
    pub(super) own: Holder,
    pub(super) has_entered: bool,
    /// The node may propose commands.
    pub(super) is_available: bool,
    pub(super) is_stopping: bool,
    /// The lease needs no proposals to last.
    pub(super) is_extending: bool,
    pub(super) has_prepared_branches: bool,
    pub(super) grace_ms: u64,
    pub(super) others: &'a OtherLeases,
    pub(super) fences: &'a Fences,
    pub(super) join_commands: &'a JoinCommands,
    pub(super) log: &'a mut LogHandle,
    pub(super) proposer: &'a mut Proposer,
    pub(super) lease: &'a mut OwnLease,
    pub(super) requests: &'a mut Requests,
    pub(super) required_version: &'a mut u64,
}

impl Writer<'_> {
    pub(super) fn send_proposal(&mut self, catalog: &mut Catalog, batch: &mut Batch, now_ms: u64) {
        if !self.log.is_open() {
            return;
        }

        let has_log = self.log.state(catalog).is_some();
        if has_log && self.proposer.can_begin() {
            self.begin_proposal(catalog, now_ms);
        }

        // After a crash, the node must not resume an unlimited lease that it has replaced.
        if catalog.stored.flags.has_unlimited_lease != self.lease.is_unlimited() {
            catalog.stored.flags.has_unlimited_lease = self.lease.is_unlimited();
            catalog.store_header(batch);
            if !self.lease.is_unlimited() {
                *self.required_version = catalog.advance();
            }
        }

        self.proposer.note_doubts(catalog.state(), now_ms);
        self.proposer.retain(|id| self.requests.is_queued(id));
        if has_log
            && *self.required_version <= catalog.version_in_force()
            && let Some(bytes) = self.proposer.take_due(now_ms)
        {
            self.log.send(LogRequest::Propose(bytes));
        }
    }

    fn begin_proposal(&mut self, catalog: &mut Catalog, now_ms: u64) {
        let mut draft = self.draft(catalog, now_ms);
        let policy = RenewalPolicy {
            node: self.own.node,
            catalog,
            status: self.log.status(),
            lease: self.lease,
            has_entered: self.has_entered,
            is_extending: self.is_extending,
            sent_ms: self.proposer.sent_ms(),
        };

        let mut lease = policy.wanted_lease();
        if self.is_stopping && draft.is_empty() {
            let stop = Operation::Stop {
                has_prepared_branches: self.has_prepared_branches,
            };
            draft.add(Origin::Participant, &Command::new().with(stop));
            lease = Lease::None;
        }
        if draft.is_empty() && !policy.must_renew(lease, now_ms) {
            return;
        }

        // The other shards must know of a shorter lease before another node does.
        let previous = catalog.state().lease(self.own.node);
        if lease.or_longer(previous) != lease {
            *self.required_version = catalog.advance();
        }

        let state = self.log.state_or_stored(catalog);
        let applied = if self.log.is_replaying() {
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
        self.join_commands
            .propose(self.log.state_or_stored(catalog), &mut draft);
        if !self.is_available {
            return draft;
        }

        // A fence is a change, so while its node may be current it would delay other answers.
        for node in self.fences.suspects(catalog.state(), now_ms) {
            if self.requests.needs_fences()
                || !self.others.may_be_current(node, now_ms)
                || self.fences.is_stalled(node, now_ms)
            {
                draft.push(Origin::Participant, &fence::set(node));
            }
        }
        for expiry in self.others.expiries(catalog.state(), self.grace_ms, now_ms) {
            draft.add(Origin::Participant, &Command::new().with(expiry));
        }
        catalog
            .own
            .propose(|number, command| draft.add(Origin::OwnRecord(number), command));

        // This proposal may be delayed too, so no request may pass the fence with it.
        if fence::is_set(catalog.state(), self.own.node) {
            draft.push(Origin::Participant, &fence::lift(self.own.node));
        } else {
            self.requests
                .propose(catalog.state(), self.own.node, &mut draft);
        }
        draft
    }
}
