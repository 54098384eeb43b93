//! A session's commits, rollbacks, XA verbs and close, which run one at a time.

use super::consumer::Consumer;
use super::context::{Context, RequestId};
use super::coordinator::{Purpose, refusal};
use super::rewind::Rewind;
use super::state::{Channel, Session, Work};
use super::xa::XaCall;
use super::{Error, Reply};
use packhorse_amqp10::codec::DeliveryState;
use packhorse_amqp10::transaction::{Response, TxStatus};

pub(super) struct Operation {
    /// The request to answer. A close has none, because it is answered only when the session has
    /// ended.
    pub(super) request: Option<RequestId>,
    pub(super) action: Action,
}

pub(super) enum Action {
    Commit,
    /// Rolls back a transacted session, and recovers any other.
    Rollback,
    Xa(XaCall),
    Close,
}

/// The progress of a session's first operation.
pub(super) enum Stage {
    Queued,
    Committing(Option<TxStatus>),
    /// The answer to the commit was lost, and the fence will tell its outcome.
    Resolving,
    XaSent,
    /// The operation ends with this result once the broker has taken the deliveries back.
    Rewinding(Rewind, Result<Reply, Error>),
}

impl Stage {
    pub(super) fn is_rewinding(&self) -> bool {
        matches!(self, Stage::Rewinding(..))
    }

    /// Returns whether the operation has begun, so that only the broker can bring it to an end.
    pub(super) fn is_at_broker(&self) -> bool {
        !matches!(self, Stage::Queued)
    }
}

impl Session {
    pub(super) fn close(&mut self, cx: &mut Context, request: Option<RequestId>) {
        if self.closing.is_none() {
            self.operations.push_back(Operation {
                request: None,
                action: Action::Close,
            });
        }
        self.closing.get_or_insert_default().extend(request);
        self.wake_links(cx);
    }

    fn wake_links(&mut self, cx: &mut Context) {
        for link in self.links() {
            link.wake(cx);
        }
    }

    /// Runs the queued operations until one must wait.
    pub(super) fn advance_operations(&mut self, cx: &mut Context) {
        while let Some(operation) = self.operations.front() {
            let remaining = self.operations.len();
            match (&self.stage, &operation.action) {
                (Stage::Queued, Action::Commit) => self.commit(cx),
                (Stage::Queued, Action::Rollback) => self.begin_rewind(cx, Ok(Reply::Done)),
                (Stage::Queued, Action::Xa(_)) => self.send_xa(cx),
                (Stage::Queued, Action::Close)
                    if self.mode.is_transactional()
                        || self.producers.values().all(|producer| producer.is_idle()) =>
                {
                    self.begin_rewind(cx, Ok(Reply::Done));
                }
                _ => {}
            }

            self.advance_rewind(cx);
            let is_waiting = self.operations.len() == remaining;
            if is_waiting {
                break;
            }
        }
    }

    fn commit(&mut self, cx: &mut Context) {
        if let Some(failure) = &self.work.failure {
            return self.begin_rewind(cx, Err(failure.rolled_back()));
        }
        if !self.work.is_dirty {
            let result = self.commit_error.clone().map_or(Ok(Reply::Done), Err);
            return self.finish_operation(cx, result);
        }

        if self.stage_work(cx)
            && let Some(id) = &self.work.id
        {
            let token = self.coordinator.next_token(cx);
            if self.coordinator.commit(cx, Purpose::Operation, id, token) {
                self.stage = Stage::Committing(token);
                self.work = Work::default();
            }
        }
    }

    /// Sends the transaction's acknowledgements. Returns whether all its work is on the way to the
    /// broker, so that the request that ends the transaction can follow.
    pub(super) fn stage_work(&mut self, cx: &mut Context) -> bool {
        // Packhorse fails a transaction in which a send fails, so its answers need not be awaited.
        let mut is_complete = self
            .producers
            .values()
            .all(|producer| producer.is_idle() || cx.is_packhorse() && !producer.has_unwritten());
        for consumer in self.consumers.values_mut() {
            if consumer.skip_unread_body(cx) {
                is_complete = false;
            }
        }

        self.enlist_all(cx);
        is_complete
    }

    pub(super) fn on_operation_answer(
        &mut self,
        cx: &mut Context,
        state: Option<&DeliveryState<'_>>,
    ) {
        match (&self.stage, crate::response(state)) {
            (Stage::Committing(_), Response::Accepted) => {
                self.coordinator.on_committed(cx);
                self.finish_operation(cx, Ok(Reply::Done));
            }
            // The received messages are back in their queues, ahead of the prefetched ones, which
            // must return too.
            (Stage::Committing(_), Response::Rejected(error)) => {
                self.begin_rewind(cx, Err(Error::rejected(error).rolled_back()));
            }
            (Stage::XaSent, response) => self.on_xa_answer(cx, &response),
            (Stage::Rewinding(..), _) => self.on_rewind_answer(cx, state),
            (_, response) => self.fail(cx, &refusal(&response)),
        }
    }

    pub(super) fn on_commit_resolved(&mut self, cx: &mut Context, result: Result<(), Error>) {
        if matches!(self.stage, Stage::Resolving) {
            self.finish_operation(cx, result.map(|()| Reply::Done));
        }
    }

    pub(super) fn finish_operation(&mut self, cx: &mut Context, result: Result<Reply, Error>) {
        self.stage = Stage::Queued;
        match self.operations.pop_front() {
            Some(Operation {
                action: Action::Close,
                ..
            }) => self.fail(cx, &Error::closed("session")),
            Some(Operation { request, action }) => {
                cx.finish_all(request, &result);
                self.commit_error = match action {
                    Action::Commit => result.err(),
                    _ => None,
                };
            }
            None => {}
        }
        self.wake_links(cx);
    }

    /// Handles the loss of the connection during the first operation.
    pub(super) fn interrupt_operation(&mut self, cx: &mut Context, cause: &Error) {
        match self.stage {
            Stage::Queued | Stage::Resolving => {}
            Stage::Committing(Some(token)) => {
                self.stage = Stage::Resolving;
                self.coordinator.fence = Some(token);
            }
            Stage::Committing(None) => self.finish_operation(cx, Err(cause.in_doubt("commit"))),
            Stage::XaSent => self.interrupt_xa(cx, cause),
            Stage::Rewinding(..) => {
                // The old connection may still hold the transaction that was being rolled back.
                if self.mode.is_transactional() {
                    self.coordinator.fence = self.coordinator.next_token(cx);
                }
                self.finish_rewind(cx);
            }
        }
    }

    /// Returns what `cause` means for the caller of the first operation, if that is given up.
    fn operation_error(&self, cause: &Error) -> Error {
        let action = self.operations.front().map(|operation| &operation.action);
        match (&self.stage, action) {
            (Stage::Committing(_) | Stage::Resolving, _) => cause.in_doubt("commit"),
            (Stage::Rewinding(_, Err(error)), _) => error.clone(),
            (_, Some(Action::Xa(call))) => call.error(cause),
            (_, Some(Action::Commit)) => cause.rolled_back(),
            _ => cause.clone(),
        }
    }

    pub(super) fn fail_operations(&mut self, cx: &mut Context, cause: &Error) {
        while !self.operations.is_empty() {
            self.finish_operation(cx, Err(self.operation_error(cause)));
        }
    }

    /// Handles the expiry of a request, if it is this session's. Returns whether the broker has
    /// stopped answering.
    pub(super) fn on_timeout(
        &mut self,
        cx: &mut Context,
        request: RequestId,
        cause: &Error,
    ) -> bool {
        let awaits_confirm = |consumer: &Consumer| consumer.unsettled.awaits(request);
        if let Some(requests) = &self.closing
            && requests.contains(&request)
        {
            self.fail(cx, cause);
        } else if self.consumers.values().any(awaits_confirm) {
            cx.finish(request, Err(cause.in_doubt("acknowledgement")));
            return true;
        }

        let Some(index) = self
            .operations
            .iter()
            .position(|operation| operation.request == Some(request))
        else {
            return false;
        };
        self.on_operation_timeout(cx, index, request, cause)
    }

    /// Handles the expiry of `request`, which belongs to the operation at `index`. Returns whether
    /// that operation was waiting for the broker's answer.
    fn on_operation_timeout(
        &mut self,
        cx: &mut Context,
        index: usize,
        request: RequestId,
        cause: &Error,
    ) -> bool {
        let has_expired_before = cx.is_watchdog(request);
        if has_expired_before && matches!(self.channel, Channel::Begun(_)) {
            self.fail(cx, cause);
            return false;
        }

        // Sends and receives wait for the operation, so it needs a deadline even after its caller
        // has been answered.
        self.operations[index].request = Some(cx.watchdog());
        let is_current = index == 0;
        if is_current || matches!(self.operations[index].action, Action::Commit) {
            cx.finish(request, Err(self.operation_error(cause)));
        }
        if is_current && self.stage.is_at_broker() {
            return true;
        }

        // The caller has been told that the operation failed, so it must not take effect later.
        match self.operations[index].action {
            Action::Xa(_) => {
                self.operations.remove(index);
            }
            Action::Commit => self.work.failure = Some(cause.clone()),
            Action::Rollback | Action::Close => {}
        }
        self.wake_links(cx);
        false
    }
}
