//! Publishes a message whose destinations an exchange, a forwarding rule or a composite destination
//! has chosen.

use super::routed::delay_queue;
use super::{Producer, Publish, Published};
use crate::links::relay::Recipient;
use crate::links::{Broker, TxnWork};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    LinkRef, OnRefusal, Payload, Principal, Receipt, Request, RoutedSend, STORE_OUTBOX, TxnHandle,
    UncheckedId, head_of_copy,
};
use packhorse_engine::outbox::CREDIT_TAG;
use packhorse_engine::publish::Rounds;
use packhorse_engine::topology::Route;
use packhorse_model::{Address, LargeId, QueueId};
use packhorse_txn::Cause;
use std::collections::VecDeque;
use std::task::{Poll, ready};

/// A destination that must be created before the message can be published.
#[derive(Debug)]
pub(super) struct MissingTarget {
    pub(super) recipient: Recipient,
    /// The sender has named the destination, and so counts as its creator.
    pub(super) is_named: bool,
}

/// The destinations of one message.
#[derive(Debug)]
pub(super) struct Copies {
    pub(super) routes: Vec<Route>,
    pub(super) missing: VecDeque<MissingTarget>,
    /// For a large message in a transaction, the files of all copies but one.
    pub(super) files: Vec<LargeId>,
    /// Whether a delayed exchange holds back one copy, in the queue of delayed messages. The other
    /// copies then ignore the message's delay.
    pub(super) is_delayed_by_exchange: bool,
    /// The address from which the message's duplicate id was derived, if it was.
    pub(super) id_source: Option<Address>,
    on_refusal: OnRefusal,
}

impl Copies {
    pub(super) fn new(routes: Vec<Route>, on_refusal: OnRefusal) -> Copies {
        Copies {
            routes,
            missing: VecDeque::new(),
            files: Vec::new(),
            is_delayed_by_exchange: false,
            id_source: None,
            on_refusal,
        }
    }

    /// Creates the missing destinations, one at a time. If that is pending,
    /// `ProducerSignal::DestinationCreated` follows.
    pub(super) fn poll_missing(
        &mut self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        user: &Principal,
        is_in_host: bool,
    ) -> Poll<Result<(), Error>> {
        while let Some(target) = self.missing.front_mut() {
            let creator = if target.is_named {
                user
            } else {
                &Principal::System
            };
            let declares = is_in_host && target.is_named;
            let found =
                ready!(broker.poll_recipient(link, creator, declares, &mut target.recipient));

            self.routes.push(found.map_err(as_failure_of_all)?);
            self.missing.pop_front();
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn on_created(&mut self, error: Option<Box<Error>>) {
        if let Some(target) = self.missing.front_mut() {
            target.recipient.on_created(error);
        }
    }

    /// Returns whether a full target will probably keep all others from storing the message.
    pub(super) fn expects_refusal(&self, rounds: &Rounds) -> bool {
        self.on_refusal == OnRefusal::StoreNone
            && self
                .routes
                .iter()
                .any(|route| route.limited && rounds.is_refusing(route.queue))
    }

    /// Publishes the message. All destinations must exist.
    pub(super) fn publish(
        mut self,
        broker: &mut Broker<'_>,
        from: &mut Producer,
        txns: &mut TxnWork,
        message: &Publish<'_>,
    ) -> Published {
        let result = match message.txn {
            Some(handle) => self.stage(broker, from, txns, handle, message),
            None => {
                self.store(broker, from, message);
                Published::Pending
            }
        };

        if self.routes.iter().any(|route| route.limited) {
            txns.may_be_blocked = true;
            self.withhold_credit(broker, from);
        }

        // The next message reuses the list's memory. Routing through an exchange takes the relay's
        // list, and leaves one without memory in its place. Any other list belongs to the shard.
        match &mut from.relay {
            Some(relay) if relay.routes.capacity() == 0 => relay.routes = self.routes,
            _ => broker.links.plan_buffers.recycle(self.routes),
        }
        result
    }

    fn store(&self, broker: &mut Broker<'_>, from: &mut Producer, message: &Publish<'_>) {
        let send = RoutedSend {
            link: from.link,
            client: from.client,
            confirm: message.confirm,
            may_delay_confirm: can_wait_for_targets(from),
            duplicate_id: message.duplicate_id(),
            unchecked_id: self.unchecked_id(broker, from, message),
            pacing: message.pacing,
            on_refusal: self.on_refusal,
            delay_queue: self.delay_queue(broker),
        };

        let mut head = message.head;
        if broker.cx.producers().is_enabled() {
            head = from.attribute(broker, &self.routes, head);
        }

        let earlier = broker.links.send_order.last_round(from);
        from.last_round = earlier;
        broker.queues.copier().publish(
            broker.cx,
            &self.routes,
            &send,
            head,
            &message.payload,
            &mut from.last_round,
        );
        if from.last_round != earlier {
            broker.record_round(from);
        }
    }

    /// Adds each copy to the sender's transaction, whose record makes them atomic.
    fn stage(
        &mut self,
        broker: &mut Broker<'_>,
        from: &mut Producer,
        txns: &mut TxnWork,
        handle: TxnHandle,
        message: &Publish<'_>,
    ) -> Published {
        let delay_queue = self.delay_queue(broker);
        let unchecked_id = self.unchecked_id(broker, from, message);
        let now_ms = broker.cx.broker_ms();
        let length = message.payload.length();

        let mut result = Published::Pending;
        for &route in &self.routes {
            let payload = match self.files.pop() {
                Some(id) => Payload::Large { id, length },
                None => message.payload.clone(),
            };
            if matches!(result, Published::Refused(_)) {
                broker.cx.storage.discard(&payload);
                continue;
            }

            if let Some(unchecked) = unchecked_id {
                broker.announce_unchecked_id(route.queue, unchecked);
            }
            let copy = Publish {
                head: head_of_copy(message.head, route.queue, delay_queue, now_ms),
                payload,
                ..*message
            };
            result = broker.publish_now(from, route, txns, copy);
        }

        if matches!(result, Published::Refused(_)) {
            txns.fail_txn(broker, handle, Cause::OperationFailed);
        }
        result
    }

    /// Returns what the targets must know if the broker has replaced the message's duplicate id.
    fn unchecked_id(
        &self,
        broker: &Broker<'_>,
        from: &Producer,
        message: &Publish<'_>,
    ) -> Option<UncheckedId> {
        let source = if from.is_brokers_own() {
            None
        } else {
            Some(self.id_source.as_ref()?)
        };
        if !message.has_unchecked_id() {
            return None;
        }

        let directory = broker.topology.directory();
        let source = source.and_then(|address| directory.by_address(address));
        Some(UncheckedId {
            source: source.map(|queue| queue.id),
        })
    }

    /// Returns the queue of delayed messages, if the delay in the head is only for its copy.
    fn delay_queue(&self, broker: &Broker<'_>) -> Option<QueueId> {
        if !self.is_delayed_by_exchange {
            return None;
        }
        let queue = broker.topology.directory().by_address(&delay_queue())?;
        Some(queue.id)
    }

    /// Gives a producer no new credit while a destination is full, as for the queue of its link.
    /// The credit of a relay depends on no queue.
    fn withhold_credit(&self, broker: &mut Broker<'_>, from: &Producer) {
        let link = from.link;
        let follows_targets =
            from.uses_credit && from.relay.is_none() && can_wait_for_targets(from);
        if !follows_targets || broker.cx.outbox.pending_answers().awaits(link, CREDIT_TAG) {
            return;
        }

        let receipt = Receipt {
            link,
            tag: CREDIT_TAG,
        };
        for route in self.routes.iter().filter(|route| route.limited) {
            broker
                .cx
                .outbox
                .pending_answers_mut()
                .expect(link, CREDIT_TAG, 1);
            broker.request(route.queue, Request::AwaitCapacity(receipt));
        }
    }
}

/// Returns whether full destinations may withhold answers from a producer. The store's outbox
/// cannot wait, because the confirm deletes its row, and must share the batch of the copies.
fn can_wait_for_targets(producer: &Producer) -> bool {
    !producer.closed && producer.link.connection != STORE_OUTBOX
}

/// Keeps an error from reading as the deletion of one destination. Some publishers ignore that,
/// as they assume that the other destinations have their copies.
fn as_failure_of_all(mut error: Error) -> Error {
    if matches!(error.kind, ErrorKind::Deleted | ErrorKind::Lapsed) {
        error.kind = ErrorKind::RolledBack;
    }
    error
}
