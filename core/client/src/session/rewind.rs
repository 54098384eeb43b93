//! Returning a session's deliveries to the broker, so that they come again in their original order.
//!
//! With the extension this is one request (`docs/formats/amqp-rollback.md`). Without it, the links
//! are drained, the unseen deliveries released, and the seen ones rolled back or settled as failed.

use super::consumer::Consumer;
use super::context::Context;
use super::coordinator::{Purpose, refusal};
use super::link::LinkState;
use super::operations::Stage;
use super::state::{Channel, Mode, Session, Work};
use super::{Error, ErrorKind, Outcome, Reply};
use alloc::vec::Vec;
use packhorse_amqp10::codec::{DeliveryState, Discharge};
use packhorse_amqp10::rollback::{MAX_CONSUMERS, Position, Rollback, RollbackResult};
use packhorse_amqp10::transaction::Request;

pub(super) enum Rewind {
    Preparing,
    /// The extension's request for these consumers is at the broker.
    Requested(Vec<Position>),
    /// A standard `discharge` is at the broker.
    Discharging,
}

impl Work {
    /// Returns the txn-id if the broker holds work under it.
    fn staged_id(&self) -> Option<&[u8]> {
        if self.is_staged {
            self.id.as_deref()
        } else {
            None
        }
    }
}

impl Session {
    /// Starts to roll back. The first operation then ends with `result`.
    pub(super) fn begin_rewind(&mut self, cx: &mut Context, result: Result<Reply, Error>) {
        if self.mode.is_transactional() {
            self.abandon_work(cx);
        }
        self.generation += 1;
        self.stage = Stage::Rewinding(Rewind::Preparing, result);
    }

    pub(super) fn abandon_work(&mut self, cx: &mut Context) {
        let rolled_back = Err(Error::new(
            ErrorKind::TransactionRolledBack,
            "the transaction was rolled back",
        ));
        for producer in self.producers.values_mut() {
            producer.abandon(cx, &rolled_back);
        }
        for consumer in self.consumers.values_mut() {
            consumer.unsettled.forget_outcomes();
        }
    }

    /// Returns the consumers whose deliveries a rollback returns.
    fn participants(&mut self) -> impl Iterator<Item = &mut Consumer> {
        self.consumers
            .values_mut()
            .filter(|consumer| consumer.terminus.acquires() && consumer.link.attached().is_some())
    }

    /// Sends the rollback of a rewind that has begun, as soon as all consumers are ready for it.
    pub(super) fn advance_rewind(&mut self, cx: &mut Context) {
        if !matches!(self.stage, Stage::Rewinding(Rewind::Preparing, _)) {
            return;
        }

        let mut must_wait = false;
        for consumer in self.consumers.values_mut() {
            // The outcome of a streamed message can be sent only after its last frame.
            let is_body_arriving = consumer.skip_unread_body(cx);
            let owes_outcome = is_body_arriving && consumer.unsettled.has_deferred_outcome();

            // An attach in flight names the old epoch, and the broker would forget a confirm in
            // flight.
            let is_attaching = matches!(consumer.link.state, LinkState::Attaching(_));
            if owes_outcome || is_attaching || consumer.unsettled.awaits_confirms() {
                must_wait = true;
            }
        }
        if must_wait {
            return;
        }

        let has_extension = self.coordinator.link.error.is_none()
            && (1..=MAX_CONSUMERS).contains(&self.participants().count())
            && self.participants().all(|consumer| consumer.is_enrolled());
        let sent = if has_extension {
            self.request_rollback(cx)
        } else {
            self.rewind_by_standard(cx)
        };

        if let Some(sent) = sent
            && let Stage::Rewinding(step, _) = &mut self.stage
        {
            *step = sent;
            // A transaction without work at the broker is kept for the next round.
            let id = if self.work.is_staged {
                None
            } else {
                self.work.id.take()
            };
            self.work = Work {
                id,
                ..Work::default()
            };
        }
    }

    /// Sends the extension's rollback request. Returns `None` if it must be tried again later.
    fn request_rollback(&mut self, cx: &mut Context) -> Option<Rewind> {
        let resumes = self.closing.is_none();
        let consumers = self
            .participants()
            .map(|consumer| consumer.position(resumes))
            .collect();
        let txn_id = self.work.staged_id();
        let request = Rollback {
            epoch: self.epoch,
            consumers,
            txn_id,
        };
        let is_sent = self
            .coordinator
            .send(cx, Purpose::Operation, |out| request.encode(out));
        if !is_sent {
            return None;
        }

        let positions = request.consumers;
        self.epoch = self.epoch.wrapping_add(1);
        for (consumer, position) in self.participants().zip(&positions) {
            consumer.on_rollback_sent(cx, position);
        }
        Some(Rewind::Requested(positions))
    }

    /// Rolls back without the extension. Returns `None` if it must be called again, or has finished
    /// without a request.
    fn rewind_by_standard(&mut self, cx: &mut Context) -> Option<Rewind> {
        let mut all_quiet = true;
        for consumer in self.participants() {
            all_quiet &= consumer.stop(cx);
        }
        if !all_quiet {
            return None;
        }

        if self.mode != Mode::Xa {
            self.enlist_all(cx);
        }
        for consumer in self.participants() {
            consumer.settle_all(cx, &Outcome::RETRY);
            consumer.release_unwanted(cx);
        }

        let Some(txn_id) = self.work.staged_id() else {
            self.restart_consumers(cx);
            return None;
        };
        let request = Request::Discharge(Discharge { txn_id, fail: true });
        let is_sent = self
            .coordinator
            .send(cx, Purpose::Operation, |out| request.encode(out));
        if is_sent {
            Some(Rewind::Discharging)
        } else {
            None
        }
    }

    /// Completes a rewind with the broker's answer. After a rollback request, the consumers get
    /// their delivery counts from the answer. After a plain discharge, they restart.
    pub(super) fn on_rewind_answer(&mut self, cx: &mut Context, state: Option<&DeliveryState<'_>>) {
        let (Stage::Rewinding(Rewind::Requested(positions), _), Channel::Begun(id)) =
            (&self.stage, self.channel)
        else {
            // The answer is to a plain discharge. Its outcome does not matter, because the
            // transaction is rolled back even if the broker has refused the discharge.
            return self.restart_consumers(cx);
        };
        let result = state
            .and_then(RollbackResult::read)
            .filter(|result| result.delivery_counts.len() == positions.len());
        let Some(result) = result else {
            return self.fail(cx, &refusal(&crate::response(state)));
        };

        for (position, count) in positions.iter().zip(result.delivery_counts) {
            if let Some(consumer) = self.consumers.get_mut(&position.consumer)
                && let Some(count) = count
            {
                consumer.on_rollback_answered(cx, id, count);
            }
        }
        self.finish_rewind(cx);
    }

    fn restart_consumers(&mut self, cx: &mut Context) {
        for consumer in self.participants() {
            consumer.restart(cx, &Error::stale());
        }
        self.finish_rewind(cx);
    }

    pub(super) fn finish_rewind(&mut self, cx: &mut Context) {
        if let Stage::Rewinding(_, result) = core::mem::replace(&mut self.stage, Stage::Queued) {
            self.work = Work {
                id: self.work.id.take(),
                ..Work::default()
            };
            self.finish_operation(cx, result);
        }
    }
}
