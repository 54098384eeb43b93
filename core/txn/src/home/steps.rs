//! The three steps of a decision: gather the parts, write one record, apply.

use super::{BranchRequest, Completion, Goal, Home, Txn, apply, undo};
use crate::state::State;
use crate::{
    Act, Audit, Cause, Code, Completed, Decision, Effect, Gathered, Heuristic, LostPart, Purpose,
    Record, Reply, ReplyTo, Resolution, Turn,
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
            by: None,
            pending: SortedSet::new(),
            admission: false,
            token: None,
            parts: Vec::new(),
            persistent: false,
            volatile: 0,
            written: false,
        }
    }

    /// Returns the effect that reports the outcome to the client session table, if the commit has a token.
    fn ended(&self, committed: bool) -> Option<Effect<P>> {
        let Token {
            session, counter, ..
        } = self.token?;
        Some(Effect::Ended {
            counter,
            session,
            committed,
        })
    }
}

impl<P> Home<P> {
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
        self.gathered_all(id, turn, out);
    }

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
            Gathered::Failed(cause) => drop(txn.cause.get_or_insert(cause)),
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
        self.gathered_all(id, turn, out);
    }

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
        let Some(completion) = txn
            .completion
            .as_mut()
            .filter(|completion| completion.admission)
        else {
            return;
        };
        completion.admission = false;
        if !granted {
            completion.token = None;
            txn.cause.get_or_insert(Cause::Fenced);
        }
        self.gathered_all(id, turn, out);
    }

    /// Once all parts and the admission have arrived, writes the record, or rolls everything back if anything failed.
    fn gathered_all(&mut self, id: TxnId, turn: &Turn, out: &mut Vec<Effect<P>>) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        let Some(completion) = txn.completion.as_mut() else {
            return;
        };
        if !completion.pending.is_empty() || completion.admission || completion.written {
            return;
        }
        completion.parts.sort_unstable_by_key(|(queue, _)| *queue);
        if completion.goal == Goal::Prepare {
            txn.volatile = completion.volatile;
        }
        if let (Goal::Prepare | Goal::Commit, Some(cause)) = (completion.goal, txn.cause) {
            out.extend(completion.ended(false));
            let to = completion.to;
            let Some(mut txn) = self.take(id) else { return };
            undo(id, &mut txn, out);
            let reply = if txn.xid.is_some() {
                Reply::Code(cause.code())
            } else {
                Reply::RolledBack(cause)
            };
            out.extend(to.map(|to| Effect::Reply { to, reply }));
            if let Some(xid) = &txn.xid {
                self.memory.put(
                    xid.clone(),
                    Completed::RolledBack(cause),
                    turn.broker_ms,
                    false,
                );
            }
            self.run_waiting(id, txn.xid, txn.waiting, turn, out);
            return;
        }
        let nothing_to_keep =
            txn.xid.is_none() && !completion.persistent && completion.token.is_none();
        if completion.goal == Goal::Commit && nothing_to_keep {
            completion.written = true;
            self.finish(id, turn, out);
        } else {
            self.write(id, turn, out);
        }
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

    /// Completes the pending operation once its record is durable, or at once if it needs no record.
    pub(super) fn finish(&mut self, id: TxnId, turn: &Turn, out: &mut Vec<Effect<P>>) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        let Some(completion) = txn.completion.take() else {
            return;
        };
        let Completion { goal, to, by, .. } = &*completion;
        let mixed = !txn.lost.is_empty();
        let mut code = Code::Ok;
        match goal {
            Goal::Start => {
                txn.state = State::Associated;
                self.deadlines.extend(txn.deadline.map(|at| (at, id)));
                out.extend(to.map(|to| Effect::Reply {
                    to,
                    reply: Reply::Started(id),
                }));
                self.resume_waiting(id, turn, out);
                return;
            }
            Goal::Prepare => {
                txn.state = State::Prepared;
                (txn.wall_ms, txn.at_ms) = (turn.now.wall_ms, turn.broker_ms);
                apply(id, txn.parts.clone(), Resolution::Prepared, out);
                self.release(id);
            }
            Goal::Commit => {
                apply(id, core::mem::take(&mut txn.parts), Resolution::Commit, out);
                out.extend(completion.ended(true));
                txn.state = State::None;
            }
            Goal::DecideCommit | Goal::DecideRollback => {
                let commits = *goal == Goal::DecideCommit;
                let resolution = if commits {
                    Resolution::Commit
                } else {
                    Resolution::Rollback
                };
                apply(id, txn.parts.clone(), resolution, out);
                if commits
                    && let Some(xid) = txn
                        .xid
                        .as_ref()
                        .filter(|_| txn.volatile > 0 && txn.recovered)
                {
                    out.push(Effect::VolatileLost {
                        xid: xid.clone(),
                        count: txn.volatile,
                    });
                }
                txn.state = match (by.is_some(), mixed, commits) {
                    (_, true, _) => State::HeuristicMixed,
                    (false, false, _) => State::None,
                    (true, false, true) => State::HeuristicCommitted,
                    (true, false, false) => State::HeuristicRolledBack,
                };
                if by.is_none() && mixed {
                    code = Code::HeuristicMixed;
                }
            }
            Goal::Force(queue) => {
                let operations = txn.parts.remove(queue).unwrap_or_default().operations();
                out.push(Effect::Apply {
                    txn: id,
                    queue: *queue,
                    operations,
                    resolution: Resolution::Rollback,
                });
                txn.state = if txn.parts.is_empty() {
                    State::HeuristicRolledBack
                } else {
                    State::Prepared
                };
                if let Some(audit) = by {
                    let Audit {
                        who,
                        reason,
                        wall_ms,
                        ..
                    } = (**audit).clone();
                    txn.lost.push(LostPart {
                        queue: *queue,
                        who,
                        reason,
                        wall_ms,
                    });
                }
            }
            Goal::Forget => txn.state = State::None,
        }
        let Completion { to, goal, by, .. } = *completion;
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        if let Some(audit) = by {
            self.heuristics += u64::from(audit.act != Act::Forget);
            out.push(Effect::Audit(audit.clone()));
            txn.decided = Some(audit);
        }
        let local = txn.xid.is_none();
        if txn.state != State::Prepared {
            self.watches
                .resolve(id, matches!(goal, Goal::Commit | Goal::DecideCommit));
        }
        if txn.state == State::None {
            let Some(txn) = self.take(id) else { return };
            let how = match goal {
                Goal::Commit | Goal::DecideCommit => Some(Decision::Commit),
                Goal::DecideRollback => Some(Decision::Rollback),
                _ => None,
            };
            if let (Some(xid), Some(how)) = (&txn.xid, how) {
                self.memory
                    .put(xid.clone(), how.into(), turn.broker_ms, true);
            }
            let reply = if local {
                Reply::Committed
            } else {
                Reply::Code(code)
            };
            out.extend(to.map(|to| Effect::Reply { to, reply }));
            self.run_waiting(id, txn.xid, txn.waiting, turn, out);
        } else {
            out.extend(to.map(|to| Effect::Reply {
                to,
                reply: Reply::Code(code),
            }));
            self.resume_waiting(id, turn, out);
        }
    }

    /// Runs the requests that waited for this transaction.
    fn resume_waiting(&mut self, id: TxnId, turn: &Turn, out: &mut Vec<Effect<P>>) {
        let Some(txn) = self.txns.get_mut(&id) else {
            return;
        };
        let (xid, waiting) = (txn.xid.clone(), core::mem::take(&mut txn.waiting));
        self.run_waiting(id, xid, waiting, turn, out);
    }

    /// Runs the `waiting` requests in order. The transaction that they waited for may no longer exist.
    fn run_waiting(
        &mut self,
        id: TxnId,
        xid: Option<Xid>,
        waiting: VecDeque<BranchRequest>,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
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
    /// Builds the record for the transaction's pending operation.
    fn record(&self, txn: TxnId, completion: &mut Completion<P>, turn: &Turn) -> Record<P> {
        let (at_ms, wall_ms) = (turn.broker_ms, turn.now.wall_ms);
        let parts = core::mem::take(&mut completion.parts);
        let Some(xid) = self.xid.clone() else {
            return Record::Commit {
                txn,
                parts,
                token: completion.token,
                xid: None,
                at_ms,
            };
        };
        let (decision, mut outcome) = match completion.goal {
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
                let figures = self
                    .parts
                    .iter()
                    .map(|(queue, part)| (*queue, *part))
                    .collect();
                let client = self.client.clone();
                return Record::Prepare {
                    txn,
                    xid,
                    parts,
                    figures,
                    client,
                    wall_ms,
                    at_ms,
                };
            }
            Goal::DecideCommit => (Decision::Commit, Heuristic::Committed),
            Goal::DecideRollback => (Decision::Rollback, Heuristic::RolledBack),
            Goal::Force(_) if self.parts.len() == 1 => (Decision::Rollback, Heuristic::RolledBack),
            Goal::Force(queue) => (Decision::Rollback, Heuristic::PartRolledBack(queue)),
        };
        let (who, reason) = match (&completion.by, self.lost.last()) {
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
