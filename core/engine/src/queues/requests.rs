//! Passes each [`Request`] for a queue of this shard to the owner that serves it.

use super::overflow::Withheld;
use super::publish::Publisher;
use super::staged;
use super::subscribers::Consumers;
use super::watch::Watches;
use crate::context::Context;
use crate::mail::Request;
use packhorse_model::{QueueId, Resolution};
use packhorse_queue::Input;

/// The owners that serve producers, consumers and transactions.
pub(super) struct Requests<'a> {
    pub(super) publisher: Publisher<'a>,
    pub(super) watches: &'a mut Watches,
}

impl Requests<'_> {
    /// Serves a request for a queue of this shard.
    pub(super) fn serve(&mut self, cx: &mut Context, id: QueueId, request: Request) {
        match request {
            Request::Publish(mut message) => {
                message.head = message.head.for_queue(id);
                self.publisher.publish(cx, id, &mut message)
            }
            Request::ExpectUncheckedId => {
                if self.publisher.driver.slots.find_live(id).is_some() {
                    self.publisher.unchecked_ids.add_queue(&mut cx.storage, id);
                }
            }
            Request::OpenProducer { from, numbering } => self
                .publisher
                .open_numbered_producer(cx, id, from, numbering),
            Request::Capacity(claim) => self.publisher.backpressure.request_capacity(
                cx,
                &mut self.publisher.driver.slots,
                id,
                claim,
            ),
            Request::OpenRelay { from } => {
                if let Some(slot) = self.publisher.driver.slots.find(id) {
                    self.publisher.backpressure.waiting.open_relay(slot, from);
                }
            }
            Request::CloseProducer { from } => {
                self.publisher
                    .backpressure
                    .close_producer(cx, self.publisher.driver, id, from)
            }
            Request::WithholdCommit(answer) => self.publisher.backpressure.overflows.withhold(
                cx,
                &mut self.publisher.driver.slots,
                id,
                Withheld::Commit(answer),
            ),
            Request::AwaitCapacity(to) => self.publisher.backpressure.overflows.withhold(
                cx,
                &mut self.publisher.driver.slots,
                id,
                Withheld::Confirm(to.link, to.tag),
            ),
            Request::AwaitCredit(receipt) => self.publisher.backpressure.await_credit(
                cx,
                &mut self.publisher.driver.slots,
                id,
                receipt,
            ),
            Request::PauseIfExhausted(link) => {
                if let Some(slot) = self.publisher.driver.slots.find(id) {
                    let queue = &self.publisher.driver.slots[slot];
                    self.publisher
                        .backpressure
                        .overflows
                        .pause_if_exhausted(cx, slot, queue, link);
                }
            }
            Request::Subscribe {
                from,
                subscription,
                options,
            } => self
                .consumers(cx)
                .subscribe(id, from, subscription, *options),
            Request::Credit {
                consumer,
                limit,
                further,
                drain,
            } => self
                .consumers(cx)
                .set_credit(consumer, limit, further, drain),
            Request::SetRole(consumer, role) => self.consumers(cx).set_role(consumer, role),
            Request::FreeId(freed) => {
                let driver = &mut self.publisher.driver;
                if let Some(slot) = driver.slots.find(id) {
                    driver.forget_id(cx, slot, freed);
                }
            }
            Request::AwaitArrivals(consumer, receipt) => {
                self.consumers(cx).await_arrivals(consumer, receipt)
            }
            Request::Halt {
                consumer,
                answer_to,
            } => self.consumers(cx).halt(consumer, answer_to),
            Request::Settle {
                key,
                outcome,
                receipt,
            } => self.consumers(cx).settle(id, key, outcome, receipt),
            Request::Input(input) => self.publisher.driver.apply_to(cx, id, input),
            Request::Unsubscribe {
                consumer,
                reason,
                cause,
            } => self.consumers(cx).unsubscribe(consumer, reason, cause),
            Request::StageSettle { txn, key, outcome } => self
                .publisher
                .driver
                .stage_settle(cx, id, txn, key, outcome),
            Request::StageAccept { txn, keys } => {
                self.publisher.driver.stage_accept(cx, id, txn, &keys)
            }
            Request::Gather {
                txn,
                operations,
                purpose,
            } => {
                let Some(slot) = self.publisher.driver.slots.find(id) else {
                    return staged::hand_over_deleted(cx, id, txn);
                };

                self.publisher
                    .backpressure
                    .waiting
                    .remember_fillers(slot, &self.publisher.driver.slots[slot]);
                self.publisher
                    .driver
                    .gather(cx, slot, txn, operations, purpose);
            }
            Request::Apply {
                txn,
                operations,
                resolution,
            } => {
                if let Some(tracer) = &mut self.publisher.driver.tracer {
                    tracer.resolve(id, txn, resolution, cx.now.wall_ms);
                }

                if resolution == Resolution::Commit {
                    self.publisher.driver.note_commit(id, txn);
                }

                let buffers = self
                    .publisher
                    .driver
                    .staged
                    .resolve(cx, id, txn, resolution);
                self.publisher.driver.apply_to(
                    cx,
                    id,
                    Input::Apply {
                        txn,
                        operations,
                        resolution,
                        buffers: &buffers,
                    },
                );
                self.publisher.driver.end_hold(cx, id, txn);
            }
            Request::DropRefused { txn, operations } => {
                self.publisher.driver.drop_refused(cx, id, txn, operations)
            }
        }
    }

    #[inline]
    fn consumers<'a>(&'a mut self, cx: &'a mut Context) -> Consumers<'a> {
        Consumers {
            cx,
            driver: self.publisher.driver,
            watches: self.watches,
            topics: self.publisher.topics,
        }
    }
}
