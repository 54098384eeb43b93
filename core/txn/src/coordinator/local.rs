//! Declares local transactions, and discharges transactions that a client identifies by id.

use super::{Association, BranchRequest, Completion, Coordinator, Txn, undo};
use crate::state::{State, Verb};
use crate::{Cause, Effect, Purpose, Reply, ReplyTo, Turn};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use packhorse_model::{Token, TxnId, Xid};

impl<P> Coordinator<P> {
    /// Begins a local transaction.
    pub(super) fn declare(
        &mut self,
        to: ReplyTo,
        client: Arc<str>,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        if let Err(reply) = self.check_open_limit(to.control.connection) {
            out.push(Effect::Reply { to, reply });
            return;
        }

        let txn = Txn::new(
            None,
            client,
            State::Associated,
            turn.now.wall_ms,
            turn.broker_ms,
        );
        let no_timeout = 0;
        let id = self.open(txn, to.control, no_timeout, turn);
        out.push(Effect::Reply {
            to,
            reply: Reply::Declared(id),
        });
    }

    /// Returns whether `id` is an open local transaction whose timeout has yet to start.
    #[inline]
    pub(super) fn lacks_local_timeout(&self, id: TxnId) -> bool {
        if self.config.local_timeout_ms == 0 {
            return false;
        }

        self.txns.get(&id).is_some_and(|txn| {
            txn.is_local() && txn.state == State::Associated && txn.deadline.is_none()
        })
    }

    /// Starts a local transaction's timeout at its first work. Some clients declare a transaction
    /// as soon as the previous one ends, and then wait for a message for any length of time.
    pub(super) fn start_local_timeout(&mut self, id: TxnId, turn: &Turn) {
        if self.lacks_local_timeout(id)
            && let Some(txn) = self.txns.get_mut(&id)
        {
            let timeout_us = self.config.local_timeout_ms.saturating_mul(1000);
            let at = turn.now.mono_us.saturating_add(timeout_us);
            txn.deadline = Some(at);
            self.deadlines.insert((at, id));
        }
    }

    /// Commits or rolls back a transaction that the caller is actively associated with.
    pub(super) fn discharge(
        &mut self,
        to: ReplyTo,
        id: TxnId,
        fail: bool,
        token: Option<Token>,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let Some(txn) = self
            .txns
            .get_mut(&id)
            .filter(|txn| txn.controls.contains(&Association::active(to.control)))
        else {
            out.push(Effect::Reply {
                to,
                reply: Reply::Unknown,
            });
            return;
        };

        if let Some(xid) = txn.xid.clone() {
            let verb = if fail {
                Verb::Rollback
            } else {
                Verb::CommitOnePhase
            };
            self.end_and_decide(to, xid, verb, turn, out);
            return;
        }

        let can_commit = txn.cause.is_none();
        match txn.state {
            State::Associated if fail => {
                self.drop_local(id, out);
                out.push(Effect::Reply {
                    to,
                    reply: Reply::RolledBack(Cause::Asked),
                });
            }
            State::Associated if can_commit => {
                txn.state = State::Committing;
                let mut completion = Completion::new(super::Goal::Commit, Some(to));
                // A commit with a token also needs the admission of the client session table.
                if let Some(Token {
                    session, counter, ..
                }) = token
                {
                    completion.token = token;
                    completion.awaits_admission = true;
                    out.push(Effect::Admit {
                        txn: id,
                        counter,
                        session,
                    });
                }

                txn.completion = Some(Box::new(completion));
                self.cancel_timeout(id);
                self.gather(id, Purpose::Commit, turn, out);
            }
            State::Associated | State::RollbackOnly => {
                let cause = txn.cause.unwrap_or(Cause::OperationFailed);
                self.drop_local(id, out);
                out.push(Effect::Reply {
                    to,
                    reply: Reply::RolledBack(cause),
                });
            }
            // The commit is already in progress, so the caller can no longer address the
            // transaction.
            _ => out.push(Effect::Reply {
                to,
                reply: Reply::Unknown,
            }),
        }
    }

    /// Discharges an XA branch: ends the caller's association, and then runs `decision`. Only the
    /// decision gets a reply.
    fn end_and_decide(
        &mut self,
        to: ReplyTo,
        xid: Xid,
        decision: Verb,
        turn: &Turn,
        out: &mut Vec<Effect<P>>,
    ) {
        let control = to.control;
        let request = |to, verb| BranchRequest::Xa {
            to,
            control,
            verb,
            start: None,
        };
        self.run_request(xid.clone(), request(None, Verb::End), turn, out);
        self.run_request(xid.clone(), request(Some(to), decision), turn, out);
    }

    /// Rolls back a local transaction that is not being committed.
    pub(super) fn drop_local(&mut self, id: TxnId, out: &mut Vec<Effect<P>>) {
        if let Some(mut txn) = self.remove_txn(id) {
            undo(id, &mut txn, out);
        }
    }
}
