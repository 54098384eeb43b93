//! Handles requests for XA branches: looks up the transition and carries it out.

use super::{BranchRequest, Completion, Goal, Home, Lost, Page, Txn, answer, check_limit, undo};
use crate::state::{Deed, Facts, Mine, State, Step, Verb, transition};
use crate::{
    Act, Audit, Cause, Code, Control, Effect, Limit, Purpose, Reply, ReplyTo, Scan, Start, Turn,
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
                Act::Commit => Verb::OperatorCommit,
                Act::Rollback => Verb::OperatorRollback,
                Act::Forget => Verb::OperatorForget,
                Act::Force(_) => Verb::Force,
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

    /// Returns the control that this request would associate with the branch, if it is a start, join or resume.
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

    fn into_audit(self) -> Option<Box<Audit>> {
        match self {
            BranchRequest::Operate { audit, .. } => Some(audit),
            _ => None,
        }
    }
}

impl<P> Home<P> {
    /// Applies a request to a branch, or queues the request while the branch is in a transitional state.
    pub(super) fn run_request(
        &mut self,
        xid: Xid,
        request: BranchRequest,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let id = self.names.get(&xid).copied();
        let state = id
            .and_then(|id| self.txns.get(&id))
            .map_or(State::None, |txn| txn.state);
        if !state.on_its_way() {
            // A loss that waited for one branch to end can reach the next branch with the same xid, which it must not
            // affect.
            if let (BranchRequest::Lose(lost), Some(id)) = (&request, id)
                && !self.remove_participant(id, *lost)
            {
                return;
            }
            if let Err(reply) = self.check_start(id, &request) {
                out.extend(request.to().map(|to| Effect::Reply { to, reply }));
                return;
            }
        }
        let chosen = id.and_then(|id| self.association(id, &request));
        let facts = self.facts(id, &xid, &request, chosen, turn);
        match transition(state, request.verb(), &facts) {
            Some(step) => self.apply_transition(xid, id, request, chosen, step, turn, out),
            None => {
                let Some(id) = id else { return };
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
                } else {
                    self.waiting_joins.extend(
                        request
                            .joining_control()
                            .map(|control| (control.connection, id)),
                    );
                    txn.waiting.push_back(request);
                }
            }
        }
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
                self.names.len(),
                None,
            )
        } else {
            Ok(())
        }
    }

    /// Removes a lost connection or control from the branch. Returns whether it had taken part in the branch.
    fn remove_participant(&mut self, id: TxnId, lost: Lost) -> bool {
        let Some(txn) = self.txns.get_mut(&id) else {
            return false;
        };
        let (active, before) = (&mut self.active, txn.controls.len());
        txn.controls.retain(|(control, _)| {
            let stays = !lost.covers(control);
            if !stays && active.get(control) == Some(&id) {
                active.remove(control);
            }
            stays
        });
        if let Lost::Connection(connection) = lost {
            txn.connections.retain(|c| *c != connection);
            return self.owners.remove(&(connection, id));
        }
        txn.controls.len() < before
    }

    /// Returns the association that a verb applies to: the caller's own or, if it has none and the branch is suspended,
    /// the first one.
    fn association(&self, id: TxnId, request: &BranchRequest) -> Option<(Control, bool)> {
        let BranchRequest::Xa { control, .. } = *request else {
            return None;
        };
        let txn = self.txns.get(&id)?;
        let own = txn.controls.iter().find(|(c, _)| *c == control);
        let any_suspended = || {
            txn.controls
                .first()
                .filter(|_| txn.state == State::Suspended)
        };
        own.or_else(any_suspended).copied()
    }

    fn facts(
        &self,
        id: Option<TxnId>,
        xid: &Xid,
        request: &BranchRequest,
        chosen: Option<(Control, bool)>,
        turn: &Turn,
    ) -> Facts {
        let Some(txn) = id.and_then(|id| self.txns.get(&id)) else {
            let memory = self.memory.get(xid, turn.broker_ms);
            return Facts {
                memory,
                memory_durable: self.memory.is_durable(xid),
                ..Facts::default()
            };
        };
        let others = |active| {
            txn.controls
                .iter()
                .any(|(c, a)| *a == active && chosen.is_none_or(|(chosen, _)| *c != chosen))
        };
        Facts {
            mine: match chosen {
                None => Mine::None,
                Some((_, true)) => Mine::Active,
                Some((_, false)) => Mine::Suspended,
            },
            others_active: others(true),
            others_suspended: others(false),
            work: !txn.parts.is_empty(),
            cause: txn.cause,
            full: self.full,
            has_part: matches!(request, BranchRequest::Operate { audit, .. }
                if matches!(audit.act, Act::Force(queue) if txn.parts.contains_key(&queue))),
            ..Facts::default()
        }
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "one caller, which has just found all of it out"
    )]
    fn apply_transition(
        &mut self,
        xid: Xid,
        id: Option<TxnId>,
        request: BranchRequest,
        chosen: Option<(Control, bool)>,
        step: Step,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let (verb, to) = (request.verb(), request.to());
        let Some(id) = id else {
            if let (
                Deed::Begin,
                BranchRequest::Xa {
                    control,
                    start: Some(start),
                    ..
                },
            ) = (step.deed, request)
            {
                let id = self.begin(xid, control, start, step.to, turn);
                if step.to == State::Starting
                    && let Some(txn) = self.txns.get_mut(&id)
                {
                    txn.completion = Some(Box::new(Completion::new(Goal::Start, to)));
                    self.write(id, turn, out);
                } else {
                    out.extend(to.map(|to| Effect::Reply {
                        to,
                        reply: Reply::Started(id),
                    }));
                }
            } else if let (Some(to), Some(code)) = (to, step.code) {
                answer(to, code, out);
            }
            return;
        };
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        txn.state = step.to;
        match step.deed {
            Deed::Nothing | Deed::Begin => {}
            Deed::Associate => {
                if let BranchRequest::Xa { control, .. } = request {
                    // The new association replaces the caller's existing one or, for a resume, the suspended one.
                    let replaced = chosen.map_or(control, |(chosen, _)| chosen);
                    txn.controls.retain(|(c, _)| *c != replaced);
                    txn.controls.push((control, true));
                    if !txn.connections.contains(&control.connection) {
                        txn.connections.push(control.connection);
                        self.owners.insert((control.connection, id));
                    }
                    self.active.insert(control, id);
                }
                out.extend(to.map(|to| Effect::Reply {
                    to,
                    reply: Reply::Started(id),
                }));
                return;
            }
            Deed::Disassociate | Deed::Suspend | Deed::Undo => {
                if let Some((chosen, _)) = chosen {
                    if self.active.get(&chosen) == Some(&id) {
                        self.active.remove(&chosen);
                    }
                    txn.controls.retain(|(c, _)| *c != chosen);
                    if step.deed == Deed::Suspend {
                        txn.controls.push((chosen, false));
                    }
                }
                if step.deed == Deed::Undo {
                    undo(id, txn, out);
                    match verb {
                        Verb::Fail => txn.cause = Some(Cause::WorkFailed),
                        Verb::Lose => txn.cause = Some(Cause::Lost),
                        Verb::Timeout => txn.cause = Some(Cause::Timeout),
                        _ => {}
                    }
                }
            }
            Deed::Gather(purpose) => {
                let goal = match purpose {
                    Purpose::Prepare => Goal::Prepare,
                    Purpose::Commit => Goal::Commit,
                    Purpose::Decide => Goal::DecideCommit,
                };
                txn.completion = Some(Box::new(Completion {
                    by: request.into_audit(),
                    ..Completion::new(goal, to)
                }));
                self.cancel_timeout(id);
                self.gather(id, purpose, turn, out);
                return;
            }
            Deed::Write => {
                let goal = match (verb, &request) {
                    (Verb::Force, BranchRequest::Operate { audit, .. })
                        if let Act::Force(queue) = audit.act =>
                    {
                        Goal::Force(queue)
                    }
                    (Verb::Forget | Verb::OperatorForget, _) => Goal::Forget,
                    _ => Goal::DecideRollback,
                };
                txn.completion = Some(Box::new(Completion {
                    by: request.into_audit(),
                    ..Completion::new(goal, to)
                }));
                self.write(id, turn, out);
                return;
            }
        }
        if step.to == State::RollbackOnly {
            self.watches.resolve(id, false);
            self.cancel_timeout(id);
        }
        if step.to == State::None {
            // A branch without work completes here, with no record.
            let read_only = step.code == Some(Code::ReadOnly);
            self.watches.resolve(
                id,
                read_only || verb == Verb::CommitOnePhase && step.code == Some(Code::Ok),
            );
            self.take(id);
            if let Some(how) = step.remember {
                self.memory.put(xid, how, turn.broker_ms, false);
            }
        }
        if let (Some(to), Some(code)) = (to, step.code) {
            answer(to, code, out);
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
        let longest = self.config.branch_timeout_max_ms;
        let asked = if start.timeout_ms > 0 {
            start.timeout_ms
        } else {
            self.config.branch_timeout_ms
        };
        let timeout = match (asked, longest) {
            (asked, 0) => asked,
            (0, longest) => longest,
            (asked, longest) => asked.min(longest),
        };
        let txn = Txn::new(
            Some(xid.clone()),
            start.client,
            state,
            turn.now.wall_ms,
            turn.broker_ms,
        );
        let id = self.open(txn, control, timeout, turn);
        self.active.insert(control, id);
        self.memory.remove(&xid);
        self.names.insert(xid, id);
        id
    }

    pub(super) fn recover(&mut self, to: ReplyTo, scan: Scan, max: u32, out: &mut Vec<Effect<P>>) {
        let (after, keeps) = match scan {
            Scan::After(after) => (after, None),
            Scan::Flags(flags) => {
                let open = self.scans.get(&to.control).cloned();
                let after = if flags & START_SCAN != 0 {
                    Some(None)
                } else {
                    open
                };
                let Some(after) = after.filter(|_| flags & !(START_SCAN | END_SCAN) == 0) else {
                    answer(to, Code::Invalid, out);
                    return;
                };
                (after, Some(flags & END_SCAN == 0))
            }
        };
        let page = self.page(after.as_ref(), max);
        match keeps {
            Some(true) => drop(
                self.scans
                    .insert(to.control, page.xids.last().cloned().or(after)),
            ),
            Some(false) => drop(self.scans.remove(&to.control)),
            None => {}
        }
        out.push(Effect::Reply {
            to,
            reply: Reply::Xids(Box::new(page)),
        });
    }

    /// Returns up to `max` of the xids that `recover` lists, starting after `after`.
    fn page(&self, after: Option<&Xid>, max: u32) -> Page {
        let from = after.map_or(Unbounded, Excluded);
        let listed = |id: &TxnId| self.txns.get(id).is_some_and(|txn| txn.state.listed());
        let mut found = self
            .names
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
