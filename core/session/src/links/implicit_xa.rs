//! XA for protocols that carry no flags, and whose clients replay whole branches after a reconnect.
//!
//! The registry chooses between start, join and resume. It answers `XAER_DUPID` to the replay of a
//! branch that takes no more work, and the front end then discards that work.

use super::{Branches, Broker, TxnWork};
use packhorse_access::Role;
use packhorse_engine::mail::{
    Body, CoordinatorInput, LinksMail, Principal, REGISTRY, TransactionsMail, TxnAnswer, XaMode,
};
use packhorse_model::{ConnectionId, Xid};
use packhorse_txn::state::{State, Verb};
use packhorse_txn::{Cause, Code, Completed, Input, Reply};

impl TxnWork {
    pub(super) fn submit_implicit(
        &self,
        broker: &mut Broker<'_>,
        connection: ConnectionId,
        input: CoordinatorInput,
    ) {
        broker
            .transactions
            .prepare_request(broker.cx, broker.queues, connection);

        let replays = self.xa_mode == XaMode::Replaying;
        if broker.cx.shard() == REGISTRY {
            broker.branches().on_implicit(&self.user, input, replays);
        } else {
            let mail = LinksMail::ImplicitXa {
                user: self.user.clone(),
                input: Box::new(input),
                replays,
            };
            broker.cx.outbox.send(REGISTRY, Body::Links(mail));
        }
    }
}

impl Branches<'_> {
    /// Runs an XA request that came without flags, after inferring its verb from the branch's
    /// state.
    pub(crate) fn on_implicit(
        &mut self,
        user: &Principal,
        mut input: CoordinatorInput,
        replays: bool,
    ) {
        let is_admin = self.cx.access.role(user) == Some(Role::Admin);
        // Infer nothing for another user's branch, because the answer would reveal its state.
        if let Input::Xa { to, xid, verb, .. } = &mut input
            && (is_admin || !self.is_foreign(user, xid))
        {
            match self.infer_verb(xid, *verb, replays) {
                Ok(inferred) => *verb = inferred,
                Err(code) => {
                    return self.cx.outbox.answer_txn(TxnAnswer::Reply {
                        to: *to,
                        reply: Reply::Code(code),
                    });
                }
            }
        }

        if is_admin {
            self.transactions
                .on_mail(self.cx, self.queues, TransactionsMail::Coordinator(input));
        } else {
            self.on_restricted(user, input);
        }
    }

    /// Returns the verb that a request without flags stands for, or `Err` with the code to answer
    /// at once.
    fn infer_verb(&self, xid: &Xid, verb: Verb, replays: bool) -> Result<Verb, Code> {
        let (state, outcome) = self
            .transactions
            .coordinator()
            .standing(xid, self.cx.broker_ms());

        // The broker has rolled the branch back, and this start may be meant to join or resume it.
        // A new branch with that xid would commit only the rest of the work.
        if let (Verb::Start, State::None) = (verb, state)
            && let Some(Completed::RolledBack(cause)) = outcome
            && !replays
            && cause != Cause::Asked
        {
            return Err(cause.code());
        }

        // An earlier outcome matters only to a replay. Any other client may reuse the xid.
        let replayed_outcome = if replays { outcome } else { None };
        match (verb, state, replayed_outcome) {
            (Verb::Start, State::None, None) => Ok(Verb::Start),
            (Verb::Start, State::Starting | State::Associated | State::Idle, _) => Ok(Verb::Join),
            (Verb::Start, State::RollbackOnly, _) if !replays => Ok(Verb::Join),
            (Verb::Start, State::Suspended, _) => Ok(Verb::Resume),
            // Do not pass this start on: the coordinator would wait for a commit or rollback in
            // progress, and then begin a second branch.
            (Verb::Start, ..) => Err(Code::Duplicate),
            (Verb::Prepare, State::None, Some(Completed::Committed)) => Err(Code::Ok),
            _ => Ok(verb),
        }
    }
}
