//! Handles requests for XA branches: looks up the transition and carries it out.

use super::{
    Association, BranchRequest, Completion, Coordinator, Goal, Lost, Page, Txn, answer,
    check_limit, send_reply, undo,
};
use crate::memory::Durability;
use crate::state::{CallerAssociation, Facts, State, Step, TransitionAction, Verb, transition};
use crate::{
    Audit, Cause, Code, Control, Effect, Limit, OperatorAction, Purpose, Reply, ReplyTo, Scan,
    Start, Turn,
};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};
use packhorse_model::{TxnId, Xid};

/// The `recover` flags `TMSTARTRSCAN` and `TMENDRSCAN`.
const START_SCAN: u32 = 0x0100_0000;
const END_SCAN: u32 = 0x0080_0000;

impl BranchRequest {
    fn verb(&self) -> Verb {
        match self {
            BranchRequest::Xa { verb, .. } => *verb,
            BranchRequest::Operate { audit, .. } => match audit.act {
                OperatorAction::Commit => Verb::OperatorCommit,
                OperatorAction::Rollback => Verb::OperatorRollback,
                OperatorAction::Forget => Verb::OperatorForget,
                OperatorAction::Force(_) => Verb::Force,
            },
            BranchRequest::Lose(_) => Verb::Lose,
            BranchRequest::Timeout => Verb::Timeout,
        }
    }

    pub(super) fn to(&self) -> Option<ReplyTo> {
        match self {
            BranchRequest::Xa { to, .. } => *to,
            BranchRequest::Operate { to, .. } => Some(*to),
            BranchRequest::Lose(_) | BranchRequest::Timeout => None,
        }
    }

    /// Returns the control that this request would associate with the branch, if it is a start,
    /// join or resume.
    pub(super) fn joining_control(&self) -> Option<Control> {
        match self {
            BranchRequest::Xa {
                control,
                verb: Verb::Start | Verb::Join | Verb::Resume,
                ..
            } => Some(*control),
            _ => None,
        }
    }

    /// Returns the goal of a request whose record needs nothing from the queues.
    fn goal_without_parts(&self) -> Goal {
        if let BranchRequest::Operate { audit, .. } = self
            && let OperatorAction::Force(queue) = audit.act
        {
            return Goal::Force(queue);
        }

        match self.verb() {
            Verb::Forget | Verb::OperatorForget => Goal::Forget,
            _ => Goal::DecideRollback,
        }
    }

    /// Returns a new completion for `goal`, with this request's reply address and audit entry.
    fn into_completion<P>(self, goal: Goal) -> Box<Completion<P>> {
        let to = self.to();
        Box::new(Completion {
            audit: self.into_audit(),
            ..Completion::new(goal, to)
        })
    }

    fn into_audit(self) -> Option<Box<Audit>> {
        match self {
            BranchRequest::Operate { audit, .. } => Some(audit),
            _ => None,
        }
    }
}

impl<P> Coordinator<P> {
    /// Applies a request to a branch, or queues the request while the branch is in a transitional
    /// state.
    pub(super) fn run_request(
        &mut self,
        xid: Xid,
        request: BranchRequest,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let id = self.branch_ids.get(&xid).copied();
        let state = id
            .and_then(|id| self.txns.get(&id))
            .map_or(State::None, |txn| txn.state);

        if !state.on_its_way() {
            // A loss that waited for one branch to end can reach the next branch with the same xid,
            // which it must not affect.
            if let (BranchRequest::Lose(lost), Some(id)) = (&request, id)
                && !self.remove_participant(id, *lost)
            {
                return;
            }
            if let Err(reply) = self.check_start(id, &request) {
                send_reply(request.to(), reply, out);
                return;
            }
        }

        let association = id.and_then(|id| self.association(id, &request));
        let facts = self.facts(id, &xid, &request, association, turn);
        match transition(state, request.verb(), &facts) {
            Some(step) => self.apply_transition(xid, id, request, association, step, turn, out),
            None => {
                if let Some(id) = id {
                    self.defer_request(id, request, out);
                }
            }
        }
    }

    /// Queues a request until the branch leaves its transitional state. A request that needs no
    /// reply is exempt from the limit, because nobody would repeat it.
    fn defer_request(&mut self, id: TxnId, request: BranchRequest, out: &mut Vec<Effect<P>>) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        if let Some(to) = request.to()
            && let Err(reply) = check_limit(
                Limit::Waiting,
                self.config.waiting_max,
                txn.waiting.len(),
                Some(id),
            )
        {
            out.push(Effect::Reply { to, reply });
            return;
        }

        if let Some(control) = request.joining_control() {
            self.waiting_joins.insert((control.connection, id));
        }
        txn.waiting.push_back(request);
    }

    /// Checks the conditions for a start, join or resume that do not depend on the branch's state.
    fn check_start(&self, id: Option<TxnId>, request: &BranchRequest) -> Result<(), Reply> {
        let BranchRequest::Xa {
            control,
            verb,
            start: Some(start),
            ..
        } = request
        else {
            return Ok(());
        };
        if start.local_work {
            return Err(Reply::Code(Code::Outside));
        }
        if self.active.contains_key(control) {
            return Err(Reply::Code(Code::Protocol));
        }

        // Only a branch that is new to the connection counts against its limit.
        let begins = id.is_none() && *verb == Verb::Start;
        let joins = id.is_some_and(|id| {
            *verb != Verb::Start && !self.owners.contains(&(control.connection, id))
        });
        if begins || joins {
            self.check_open_limit(control.connection)?;
        }

        if begins {
            check_limit(
                Limit::Branches,
                self.config.branches_max,
                self.branch_ids.len(),
                None,
            )?;
        }
        Ok(())
    }

    /// Removes a lost connection or control from the branch. Returns whether it had taken part in
    /// the branch.
    fn remove_participant(&mut self, id: TxnId, lost: Lost) -> bool {
        let Some(txn) = self.txns.get_mut(&id) else {
            return false;
        };

        let active = &mut self.active;
        let count_before = txn.controls.len();
        txn.controls.retain(|Association { control, .. }| {
            let stays = !lost.covers(control);
            if !stays && active.get(control) == Some(&id) {
                active.remove(control);
            }
            stays
        });

        if let Lost::Connection(connection) = lost {
            txn.connections.retain(|other| *other != connection);
            return self.owners.remove(&(connection, id));
        }
        txn.controls.len() < count_before
    }

    /// Returns the association that a verb applies to: the caller's own or, if it has none and the
    /// branch is suspended, the first one.
    fn association(&self, id: TxnId, request: &BranchRequest) -> Option<Association> {
        let BranchRequest::Xa { control, .. } = *request else {
            return None;
        };
        let txn = self.txns.get(&id)?;

        let own = txn
            .controls
            .iter()
            .find(|association| association.control == control);
        if own.is_none() && txn.state == State::Suspended {
            return txn.controls.first().copied();
        }
        own.copied()
    }

    /// Collects what [`transition`] needs to know about the branch and the caller.
    fn facts(
        &self,
        id: Option<TxnId>,
        xid: &Xid,
        request: &BranchRequest,
        association: Option<Association>,
        turn: &Turn,
    ) -> Facts {
        let Some(txn) = id.and_then(|id| self.txns.get(&id)) else {
            let memory = self.outcomes.get(xid, turn.broker_ms);
            return Facts {
                memory,
                memory_durable: self.outcomes.is_durable(xid),
                ..Facts::default()
            };
        };

        let is_other =
            |other: &Association| association.is_none_or(|own| other.control != own.control);
        let others = || txn.controls.iter().filter(|other| is_other(other));
        let has_part = if let BranchRequest::Operate { audit, .. } = request
            && let OperatorAction::Force(queue) = audit.act
        {
            txn.parts.contains_key(&queue)
        } else {
            false
        };

        Facts {
            mine: match association {
                None => CallerAssociation::None,
                Some(own) if own.is_active => CallerAssociation::Active,
                Some(_) => CallerAssociation::Suspended,
            },
            others_active: others().any(|other| other.is_active),
            others_suspended: others().any(|other| !other.is_active),
            work: !txn.parts.is_empty(),
            cause: txn.cause,
            full: self.is_disk_full,
            has_part,
            ..Facts::default()
        }
    }

    /// Moves the branch to its next state, performs the step's action, and replies unless a record
    /// must be written first.
    #[expect(
        clippy::too_many_arguments,
        reason = "one caller, which has just found all of it out"
    )]
    fn apply_transition(
        &mut self,
        xid: Xid,
        id: Option<TxnId>,
        request: BranchRequest,
        association: Option<Association>,
        step: Step,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let verb = request.verb();
        let to = request.to();
        let Some(id) = id else {
            self.apply_to_new_xid(xid, request, step, turn, out);
            return;
        };

        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        txn.state = step.to;

        match step.deed {
            TransitionAction::Nothing | TransitionAction::Begin => {}
            TransitionAction::Associate => {
                if let BranchRequest::Xa { control, .. } = request {
                    self.associate(id, control, association);
                }
                send_reply(to, Reply::Started(id), out);
                return;
            }
            TransitionAction::Disassociate | TransitionAction::Suspend | TransitionAction::Undo => {
                if let Some(Association { control, .. }) = association {
                    if self.active.get(&control) == Some(&id) {
                        self.active.remove(&control);
                    }
                    txn.controls.retain(|other| other.control != control);
                    if step.deed == TransitionAction::Suspend {
                        txn.controls.push(Association::suspended(control));
                    }
                }
                if step.deed == TransitionAction::Undo {
                    // The queues get the first cause, and the client gets the latest.
                    txn.cause = txn.cause.or(rollback_cause(verb));
                    undo(id, txn, out);
                    txn.cause = rollback_cause(verb).or(txn.cause);
                }
            }
            TransitionAction::Gather(purpose) => {
                let goal = match purpose {
                    Purpose::Prepare => Goal::Prepare,
                    Purpose::Commit => Goal::Commit,
                    Purpose::Decide => Goal::DecideCommit,
                };
                txn.completion = Some(request.into_completion(goal));
                self.cancel_timeout(id);
                self.gather(id, purpose, turn, out);
                return;
            }
            TransitionAction::Write => {
                let goal = request.goal_without_parts();
                txn.completion = Some(request.into_completion(goal));
                self.write(id, turn, out);
                return;
            }
        }

        self.finish_without_record(xid, id, verb, step, turn);
        if let Some(code) = step.code {
            send_reply(to, Reply::Code(code), out);
        }
    }

    /// Associates `control` with a branch. This replaces the `existing` association, which is the
    /// caller's own or the suspended one that it resumes.
    fn associate(&mut self, id: TxnId, control: Control, existing: Option<Association>) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };

        let replaced = existing.map_or(control, |existing| existing.control);
        txn.controls.retain(|other| other.control != replaced);
        txn.controls.push(Association::active(control));

        if !txn.connections.contains(&control.connection) {
            txn.connections.push(control.connection);
            self.owners.insert((control.connection, id));
        }
        self.active.insert(control, id);
    }

    /// Reports the outcome of a step that needs no record, and removes the branch if the step has
    /// ended it.
    #[inline]
    fn finish_without_record(&mut self, xid: Xid, id: TxnId, verb: Verb, step: Step, turn: &Turn) {
        if step.to == State::RollbackOnly {
            self.report_rollback(id);
            self.cancel_timeout(id);
        }

        if step.to == State::None {
            // Only a branch without work can succeed here. Any other was rolled back.
            let read_only = step.code == Some(Code::ReadOnly);
            let committed = verb == Verb::CommitOnePhase && step.code == Some(Code::Ok);
            self.report_outcome(id, read_only || committed);
            self.remove_txn(id);
            if let Some(outcome) = step.remember {
                self.outcomes
                    .put(xid, outcome, turn.broker_ms, Durability::Volatile);
            }
        }
    }

    /// Applies a step to an xid that has no branch: begins the branch, or only replies.
    fn apply_to_new_xid(
        &mut self,
        xid: Xid,
        request: BranchRequest,
        step: Step,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let to = request.to();
        if step.deed == TransitionAction::Begin
            && let BranchRequest::Xa {
                control,
                start: Some(start),
                ..
            } = request
        {
            let id = self.begin(xid, control, start, step.to, turn);

            if step.to == State::Starting
                && let Some(txn) = self.txns.get_mut(&id)
            {
                // The xid was used before, so the store must forget its old outcome before the
                // reply.
                txn.completion = Some(Box::new(Completion::new(Goal::Start, to)));
                self.write(id, turn, out);
            } else {
                send_reply(to, Reply::Started(id), out);
            }
        } else if let Some(code) = step.code {
            send_reply(to, Reply::Code(code), out);
        }
    }

    /// Creates a branch. In the state `Starting`, the caller must write its record.
    fn begin(
        &mut self,
        xid: Xid,
        control: Control,
        start: Start,
        state: State,
        turn: &Turn,
    ) -> TxnId {
        let requested_ms = if start.timeout_ms > 0 {
            start.timeout_ms
        } else {
            self.config.branch_timeout_ms
        };
        // For both values, 0 means unlimited.
        let timeout_ms = match (requested_ms, self.config.branch_timeout_max_ms) {
            (requested_ms, 0) => requested_ms,
            (0, max_ms) => max_ms,
            (requested_ms, max_ms) => requested_ms.min(max_ms),
        };

        let txn = Txn::new(
            Some(xid.clone()),
            start.client,
            state,
            turn.now.wall_ms,
            turn.broker_ms,
        );
        let id = self.open(txn, control, timeout_ms, turn);

        self.active.insert(control, id);
        self.outcomes.remove(&xid);
        self.branch_ids.insert(xid, id);
        id
    }

    /// Implements XA's `recover`: replies with one page of xids.
    pub(super) fn recover(&mut self, to: ReplyTo, scan: Scan, max: u32, out: &mut Vec<Effect<P>>) {
        let page = match scan {
            Scan::After(after) => self.page(after.as_ref(), max),
            Scan::Flags(flags) => {
                let Some(page) = self.advance_scan(to.control, flags, max) else {
                    answer(to, Code::Invalid, out);
                    return;
                };
                page
            }
        };
        out.push(Effect::Reply {
            to,
            reply: Reply::Xids(Box::new(page)),
        });
    }

    /// Returns the next page of a control's scan, and moves its cursor. Returns `None` if a flag is
    /// unknown, or if no scan is open and the flags do not start one.
    fn advance_scan(&mut self, control: Control, flags: u32, max: u32) -> Option<Page> {
        let cursor = self.scans.get(&control).cloned();
        let after = if flags & START_SCAN != 0 {
            None
        } else {
            cursor?
        };
        if flags & !(START_SCAN | END_SCAN) != 0 {
            return None;
        }

        let page = self.page(after.as_ref(), max);
        if flags & END_SCAN == 0 {
            self.scans
                .insert(control, page.xids.last().cloned().or(after));
        } else {
            self.scans.remove(&control);
        }
        Some(page)
    }

    /// Returns up to `max` of the xids that `recover` lists, starting after `after`.
    fn page(&self, after: Option<&Xid>, max: u32) -> Page {
        let from = after.map_or(Unbounded, Excluded);
        let listed = |id: &TxnId| self.txns.get(id).is_some_and(|txn| txn.state.listed());
        let mut found = self
            .branch_ids
            .range((from, Unbounded))
            .filter(|(_, id)| listed(id))
            .map(|(xid, _)| xid);

        let xids = found.by_ref().take(max.max(1) as usize).cloned().collect();
        Page {
            xids,
            more: found.next().is_some(),
        }
    }
}

/// Returns the cause to report for a rollback that this verb brings about by itself.
fn rollback_cause(verb: Verb) -> Option<Cause> {
    match verb {
        Verb::Fail => Some(Cause::WorkFailed),
        Verb::Lose => Some(Cause::Lost),
        Verb::Timeout => Some(Cause::Timeout),
        _ => None,
    }
}
