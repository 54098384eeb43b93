//! The three steps of a decision: gather the parts, write one record, apply.

use super::{BranchRequest, Completion, Coordinator, Goal, Txn, apply, send_reply, undo};
use crate::memory::Durability;
use crate::state::State;
use crate::{
    Audit, Cause, Code, Completed, Decision, Effect, Gathered, Heuristic, LostPart, OperatorAction,
    Purpose, Record, Reply, ReplyTo, Resolution, Turn,
};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use packhorse_model::{QueueId, SortedSet, Token, TxnId, Xid};

impl<P> Completion<P> {
    pub(super) fn new(goal: Goal, to: Option<ReplyTo>) -> Completion<P> {
        Completion {
            goal,
            to,
            audit: None,
            pending: SortedSet::new(),
            awaits_admission: false,
            token: None,
            parts: Vec::new(),
            persistent: false,
            volatile: 0,
            written: false,
        }
    }

    /// Returns the effect that reports the outcome to the client session table, if the commit has a
    /// token.
    fn ended(&self, decision: Decision) -> Option<Effect<P>> {
        let Token {
            session, counter, ..
        } = self.token?;
        Some(Effect::Ended {
            counter,
            session,
            committed: decision == Decision::Commit,
        })
    }
}

impl<P> Coordinator<P> {
    /// Asks all queues for their parts.
    pub(super) fn gather(
        &mut self,
        id: TxnId,
        purpose: Purpose,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        let Some(completion) = txn.completion.as_mut() else {
            return;
        };

        for (&queue, part) in &txn.parts {
            completion.pending.insert(queue);
            out.push(Effect::Gather {
                txn: id,
                queue,
                operations: part.operations(),
                purpose,
            });
        }
        self.decide_if_gathered(id, turn, out);
    }

    /// Takes a queue's answer to [`Effect::Gather`].
    pub(super) fn gathered(
        &mut self,
        id: TxnId,
        queue: QueueId,
        answer: Gathered<P>,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        let Some(completion) = txn.completion.as_mut() else {
            return;
        };
        if !completion.pending.remove(&queue) {
            return;
        }

        match answer {
            Gathered::Ready {
                part,
                persistent,
                volatile,
            } => {
                completion.parts.push((queue, part));
                completion.persistent |= persistent;
                completion.volatile += volatile;
            }
            Gathered::Failed(cause) => {
                txn.cause.get_or_insert(cause);
            }
            // The commit of a prepared branch cannot fail, so it goes on without this part.
            Gathered::Gone if completion.goal == Goal::DecideCommit => {
                txn.parts.remove(&queue);
                let reason =
                    String::from("the queue was deleted together with the branch's work in it");
                txn.lost.push(LostPart {
                    queue,
                    who: String::from("broker"),
                    reason,
                    wall_ms: turn.now.wall_ms,
                });
            }
            Gathered::Gone => {
                txn.parts.remove(&queue);
                txn.cause.get_or_insert(Cause::QueueGone);
            }
        }

        self.decide_if_gathered(id, turn, out);
    }

    /// Takes the session table's answer to [`Effect::Admit`].
    pub(super) fn admitted(
        &mut self,
        id: TxnId,
        granted: bool,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        let Some(completion) = txn.completion.as_mut() else {
            return;
        };
        if !completion.awaits_admission {
            return;
        }

        completion.awaits_admission = false;
        if !granted {
            completion.token = None;
            txn.cause.get_or_insert(Cause::Fenced);
        }
        self.decide_if_gathered(id, turn, out);
    }

    /// Once all parts and the admission have arrived, writes the record, or rolls everything back
    /// if anything failed.
    fn decide_if_gathered(&mut self, id: TxnId, turn: &Turn, out: &mut Vec<Effect<P>>) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        let is_local = txn.is_local();
        let Some(completion) = txn.completion.as_mut() else {
            return;
        };
        if !completion.pending.is_empty() || completion.awaits_admission || completion.written {
            return;
        }

        completion.parts.sort_unstable_by_key(|(queue, _)| *queue);
        if completion.goal == Goal::Prepare {
            txn.volatile = completion.volatile;
        }

        if matches!(completion.goal, Goal::Prepare | Goal::Commit)
            && let Some(cause) = txn.cause
        {
            out.extend(completion.ended(Decision::Rollback));
            let to = completion.to;
            self.abort(id, to, cause, turn, out);
            return;
        }

        // A local commit needs no record if it has only non-persistent work and no token.
        let nothing_to_keep = is_local && !completion.persistent && completion.token.is_none();
        if completion.goal == Goal::Commit && nothing_to_keep {
            completion.written = true;
            self.finish(id, turn, out);
        } else {
            self.write(id, turn, out);
        }
    }

    /// Rolls back a transaction whose prepare or commit has failed before its record was written.
    fn abort(
        &mut self,
        id: TxnId,
        to: Option<ReplyTo>,
        cause: Cause,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let Some(mut txn) = self.remove_txn(id) else {
            return;
        };
        txn.cause = Some(cause);
        undo(id, &mut txn, out);

        let reply = if txn.is_local() {
            Reply::RolledBack(cause)
        } else {
            Reply::Code(cause.code())
        };
        send_reply(to, reply, out);

        if let Some(xid) = &txn.xid {
            let outcome = Completed::RolledBack(cause);
            self.outcomes
                .put(xid.clone(), outcome, turn.broker_ms, Durability::Volatile);
        }
        self.run_waiting(id, txn.xid, txn.waiting, turn, out);
    }

    /// Writes the record. After this, the operation can no longer be aborted.
    pub(super) fn write(&mut self, id: TxnId, turn: &Turn, out: &mut Vec<Effect<P>>) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        let Some(mut completion) = txn.completion.take() else {
            return;
        };

        let record = txn.record(id, &mut completion, turn);
        completion.written = true;
        txn.completion = Some(completion);

        self.flushing.push_back((turn.ticket, id));
        out.push(Effect::Write(Box::new(record)));
    }

    /// Completes the pending operation once its record is durable, or at once if it needs no
    /// record.
    pub(super) fn finish(&mut self, id: TxnId, turn: &Turn, out: &mut Vec<Effect<P>>) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        let Some(completion) = txn.completion.take() else {
            return;
        };

        let Completion {
            goal, to, audit, ..
        } = &*completion;
        let by_operator = audit.is_some();
        let mut code = Code::Ok;
        match goal {
            Goal::Start => {
                txn.state = State::Associated;
                if let Some(at) = txn.deadline {
                    self.deadlines.insert((at, id));
                }
                send_reply(*to, Reply::Started(id), out);
                self.resume_waiting(id, turn, out);
                return;
            }
            Goal::Prepare => {
                txn.state = State::Prepared;
                txn.wall_ms = turn.now.wall_ms;
                txn.at_ms = turn.broker_ms;
                apply(id, txn.parts.clone(), Resolution::Prepared, out);
                self.detach_participants(id);
            }
            Goal::Commit => {
                apply(id, core::mem::take(&mut txn.parts), Resolution::Commit, out);
                out.extend(completion.ended(Decision::Commit));
                txn.state = State::None;
            }
            Goal::DecideCommit => code = txn.apply_decision(id, Decision::Commit, by_operator, out),
            Goal::DecideRollback => {
                code = txn.apply_decision(id, Decision::Rollback, by_operator, out)
            }
            Goal::Force(queue) => txn.roll_back_part(id, *queue, audit.as_deref(), out),
            Goal::Forget => txn.state = State::None,
        }

        self.report_completion(id, *completion, code, turn, out);
    }

    /// Reports a completed operation, removes the transaction if it has ended, and runs the
    /// requests that waited.
    fn report_completion(
        &mut self,
        id: TxnId,
        completion: Completion<P>,
        code: Code,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let Completion {
            to, goal, audit, ..
        } = completion;
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };

        if let Some(audit) = audit {
            if audit.act != OperatorAction::Forget {
                self.heuristics += 1;
            }
            out.push(Effect::Audit(audit.clone()));
            txn.decided = Some(audit);
        }

        let state = txn.state;
        let is_decided = state != State::Prepared;
        if is_decided {
            let committed = matches!(goal, Goal::Commit | Goal::DecideCommit);
            self.report_outcome(id, committed);
        }

        // A branch stays while it is prepared, or until its heuristic outcome is forgotten.
        if state != State::None {
            send_reply(to, Reply::Code(code), out);
            self.resume_waiting(id, turn, out);
            return;
        }

        let Some(txn) = self.remove_txn(id) else {
            return;
        };
        let decision = match goal {
            Goal::Commit | Goal::DecideCommit => Some(Decision::Commit),
            Goal::DecideRollback => Some(Decision::Rollback),
            _ => None,
        };
        if let Some(xid) = &txn.xid
            && let Some(decision) = decision
        {
            self.outcomes.put(
                xid.clone(),
                decision.into(),
                turn.broker_ms,
                Durability::Durable,
            );
        }

        let reply = if txn.is_local() {
            Reply::Committed
        } else {
            Reply::Code(code)
        };
        send_reply(to, reply, out);
        self.run_waiting(id, txn.xid, txn.waiting, turn, out);
    }

    /// Runs the requests that waited for this transaction.
    fn resume_waiting(&mut self, id: TxnId, turn: &Turn, out: &mut Vec<Effect<P>>) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        let xid = txn.xid.clone();
        let waiting = core::mem::take(&mut txn.waiting);
        self.run_waiting(id, xid, waiting, turn, out);
    }

    /// Runs the `waiting` requests in order. The transaction that they waited for may no longer
    /// exist.
    fn run_waiting(
        &mut self,
        id: TxnId,
        xid: Option<Xid>,
        waiting: VecDeque<BranchRequest>,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        // Requests wait only for branches, never for local transactions.
        let Some(xid) = xid else { return };

        for control in waiting.iter().filter_map(BranchRequest::joining_control) {
            self.waiting_joins.remove(&(control.connection, id));
        }
        for request in waiting {
            self.run_request(xid.clone(), request, turn, out);
        }
    }
}

impl<P> Txn<P> {
    /// Applies the durable decision for a prepared branch to its parts. Returns the code for the
    /// reply.
    fn apply_decision(
        &mut self,
        id: TxnId,
        decision: Decision,
        by_operator: bool,
        out: &mut Vec<Effect<P>>,
    ) -> Code {
        let resolution = match decision {
            Decision::Commit => Resolution::Commit,
            Decision::Rollback => Resolution::Rollback,
        };
        apply(id, self.parts.clone(), resolution, out);

        // A restart has lost the branch's non-persistent messages, which operators should know.
        if decision == Decision::Commit
            && self.recovered
            && self.volatile > 0
            && let Some(xid) = &self.xid
        {
            out.push(Effect::VolatileLost {
                xid: xid.clone(),
                count: self.volatile,
            });
        }

        let is_mixed = !self.lost.is_empty();
        self.state = if is_mixed {
            State::HeuristicMixed
        } else if !by_operator {
            State::None
        } else if decision == Decision::Commit {
            State::HeuristicCommitted
        } else {
            State::HeuristicRolledBack
        };

        if is_mixed && !by_operator {
            Code::HeuristicMixed
        } else {
            Code::Ok
        }
    }

    /// Rolls back the part in one queue by force. The branch stays prepared if it has other parts.
    fn roll_back_part(
        &mut self,
        id: TxnId,
        queue: QueueId,
        audit: Option<&Audit>,
        out: &mut Vec<Effect<P>>,
    ) {
        let operations = self.parts.remove(&queue).unwrap_or_default().operations();
        out.push(Effect::Apply {
            txn: id,
            queue,
            operations,
            resolution: Resolution::Rollback,
        });

        self.state = if self.parts.is_empty() {
            State::HeuristicRolledBack
        } else {
            State::Prepared
        };
        if let Some(audit) = audit {
            let Audit {
                who,
                reason,
                wall_ms,
                ..
            } = audit.clone();
            self.lost.push(LostPart {
                queue,
                who,
                reason,
                wall_ms,
            });
        }
    }

    /// Builds the record for the transaction's pending operation.
    fn record(&self, txn: TxnId, completion: &mut Completion<P>, turn: &Turn) -> Record<P> {
        let at_ms = turn.broker_ms;
        let wall_ms = turn.now.wall_ms;
        let parts = core::mem::take(&mut completion.parts);

        let Some(xid) = self.xid.clone() else {
            // A local transaction writes a record only to commit.
            return Record::Commit {
                txn,
                parts,
                token: completion.token,
                xid: None,
                at_ms,
            };
        };

        let (decision, mut outcome) = match completion.goal {
            // A start writes a record only to delete the old outcome of a reused xid.
            Goal::Start | Goal::Forget => return Record::Forget { xid },
            Goal::Commit => {
                return Record::Commit {
                    txn,
                    parts,
                    token: None,
                    xid: Some(xid),
                    at_ms,
                };
            }
            Goal::Prepare => {
                let totals = self
                    .parts
                    .iter()
                    .map(|(queue, part)| (*queue, *part))
                    .collect();
                let client = self.client.clone();
                return Record::Prepare {
                    txn,
                    xid,
                    parts,
                    totals,
                    client,
                    wall_ms,
                    at_ms,
                };
            }
            Goal::DecideCommit => (Decision::Commit, Heuristic::Committed),
            Goal::DecideRollback => (Decision::Rollback, Heuristic::RolledBack),
            // Forcing out the only part rolls back the whole branch.
            Goal::Force(_) if self.parts.len() == 1 => (Decision::Rollback, Heuristic::RolledBack),
            Goal::Force(queue) => (Decision::Rollback, Heuristic::PartRolledBack(queue)),
        };

        // The outcome is heuristic if an operator decides now, or if a part was lost earlier.
        let (who, reason) = match (&completion.audit, self.lost.last()) {
            (Some(audit), _) => (audit.who.clone(), audit.reason.clone()),
            (None, Some(lost)) => (lost.who.clone(), lost.reason.clone()),
            (None, None) => {
                return Record::Decide {
                    xid,
                    decision,
                    parts,
                    at_ms,
                };
            }
        };

        if !self.lost.is_empty()
            && matches!(completion.goal, Goal::DecideCommit | Goal::DecideRollback)
        {
            outcome = Heuristic::Mixed;
        }

        Record::Heuristic {
            xid,
            outcome,
            decision,
            parts,
            who,
            reason,
            wall_ms,
            at_ms,
        }
    }
}
