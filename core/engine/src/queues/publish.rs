//! A message's way into one queue: check duplicates, check limits, keep the body, enqueue or
//! stage, confirm. The copies of a routed message pass the same checks.

use super::DISPATCH_RUN;
use super::auto_delete::AutoDelete;
use super::backpressure::Backpressure;
use super::copies::{enqueue_copy, remember_identity};
use super::driver::Driver;
use super::duplicates::IdBudget;
use super::limits::{Finality, Rejection, check_limits, header_bytes};
use super::overflow::blocks;
use super::remote_homes::{ForwardedSend, RefusableSender};
use super::slots::Admission;
use super::topics::{Topics, TopicsMut};
use super::unchecked_ids::UncheckedIds;
use crate::context::Context;
use crate::mail::{
    AdvisoryKind, Answer, ClientKey, Completion, CopyVerdict, Message, Pacing, RoutedSend,
    STORE_OUTBOX,
};
use crate::publish::{Reservations, SharedBody};
use packhorse_model::{EntryKey, OnFull, Planted, QueueId, QueueKind, planted};
use packhorse_queue::{Enqueue, Input, Queue};

/// Takes messages through the owners that may hold them back or refuse them.
pub struct Publisher<'a> {
    pub(super) driver: &'a mut Driver,
    pub(super) id_budget: &'a mut IdBudget,
    pub(super) backpressure: &'a mut Backpressure,
    pub(super) topics: &'a mut Topics,
    pub(super) auto_delete: &'a mut AutoDelete,
    pub(super) reservations: &'a mut Reservations,
    pub(super) unchecked_ids: &'a mut UncheckedIds,
}

impl Publisher<'_> {
    /// Publishes a message to a queue of this shard. Its head must be adapted to that queue.
    ///
    /// A message is large, so the steps borrow it. Only one that has to wait is cloned.
    pub(super) fn publish(&mut self, cx: &mut Context, id: QueueId, message: &mut Message<'_>) {
        let Some(slot) = self.driver.slots.find(id) else {
            return Rejection::deleted().send(cx, self.driver, id, message);
        };
        match self.driver.slots.admission(slot) {
            Admission::Open => {}
            Admission::Sealed => return self.hold_for_seal(cx, id, message.clone()),
            Admission::Terminating => return self.reject_as_deleted(cx, id, message),
        }
        if self.topics.awaits_routes(cx, id) {
            return self.defer(cx, slot, message.clone());
        }

        self.publish_to(cx, slot, message);
    }

    /// Rejects a message for a terminating queue, which still counts its transactions' operations.
    #[cold]
    fn reject_as_deleted(&mut self, cx: &mut Context, id: QueueId, message: &Message<'_>) {
        Rejection::deleted().send(cx, self.driver, id, message);
        if let Completion::Stage(txn) = message.completion {
            self.driver.apply_to(cx, id, Input::StageRefused { txn });
        }
    }

    #[inline(always)]
    pub(super) fn publish_to(&mut self, cx: &mut Context, slot: usize, message: &mut Message<'_>) {
        if !self.driver.staged.holds.is_empty()
            && let Completion::Stage(txn) = message.completion
        {
            let id = self.driver.slots[slot].id();
            if self.driver.staged.holds.has_messages(id, txn) {
                return self.driver.hold_send(cx, id, txn, message);
            }
        }

        self.driver.slots[slot]
            .entries()
            .apply_durability(&mut message.head);
        if !self.is_new(cx, slot, message) {
            return;
        }

        if message.pacing != Pacing::Credit {
            return self.admit_without_credit(cx, slot, message);
        }

        let waiting = &mut self.backpressure.waiting;
        if waiting
            .of(slot)
            .holds_back(&self.driver.slots[slot], message)
        {
            waiting.hold(cx, self.driver, slot, message.clone())
        } else {
            self.admit(cx, slot, message)
        }
    }

    /// Passes free capacity on after a dispatch, first to waiting messages and then to blocked
    /// producers. Returns whether the queue needs another dispatch.
    pub(super) fn serve_producers(&mut self, cx: &mut Context, slot: usize) -> bool {
        let mut admitted = 0;
        while admitted < DISPATCH_RUN
            && let Some(mut message) = self.backpressure.waiting.pop_admitted(
                slot,
                &self.driver.slots[slot],
                cx.now.mono_us,
            )
        {
            self.publish_waited(cx, slot, &mut message);
            admitted += 1;
        }

        let Backpressure {
            capacity, waiting, ..
        } = self.backpressure;
        capacity.serve(cx, self.driver, waiting, slot, admitted > 0)
    }

    /// Stores the settled messages that wait, before a shutdown. Their producers will not send them
    /// again.
    pub fn store_waiting(&mut self, cx: &mut Context) {
        self.expire_seals(cx, u64::MAX);
        self.stop_routing(cx);
        if self.backpressure.waiting.bytes() == 0 {
            return;
        }

        for slot in self.driver.slots.occupied() {
            while let Some(mut message) = self.backpressure.waiting.pop_settled(slot) {
                self.publish_waited(cx, slot, &mut message);
            }
        }
    }

    /// Continues with a message that has waited for capacity. A duplicate of it may have been
    /// stored meanwhile.
    #[cold]
    fn publish_waited(&mut self, cx: &mut Context, slot: usize, message: &mut Message<'_>) {
        if self.is_new(cx, slot, message) {
            self.admit(cx, slot, message);
        }
    }

    #[inline(always)]
    fn admit(&mut self, cx: &mut Context, slot: usize, message: &mut Message<'_>) {
        let queue = &self.driver.slots[slot];
        if queue.capacity().limited()
            && queue.capacity().on_full() == OnFull::Block
            && queue.capacity().never_fits(message.payload.length())
        {
            return self
                .backpressure
                .waiting
                .reject_at_hard_limit(cx, self.driver, slot, message);
        }
        if let Err(rejection) = check_limits(cx, queue, message, Finality::Refusable) {
            return self.reject(cx, slot, rejection, message);
        }

        self.accept(cx, slot, message);
    }

    /// Refuses a message that exceeds a limit, and dead-letters it if its queue does that.
    #[cold]
    fn reject(
        &mut self,
        cx: &mut Context,
        slot: usize,
        rejection: Rejection,
        message: &mut Message<'_>,
    ) {
        let queue = &self.driver.slots[slot];
        let id = queue.id();
        if !rejection.leaves_dead_letter(cx, queue, message) {
            return rejection.send(cx, self.driver, id, message);
        }

        self.prepare(cx, slot, message);
        self.store_rejected(cx, slot, message, &mut SharedBody::default());

        if message.pacing == Pacing::Rerouted
            && let Completion::Enqueue {
                from,
                confirm: Some(tag),
            } = message.completion
        {
            cx.storage.confirm(from, tag, &mut cx.outbox);
        } else {
            rejection.answer(cx, self.driver, id, message);
        }
    }

    /// Stores a rejected message as a dead letter. If its producer gets a refusal, its identity is
    /// not recorded, so that the producer can send it again.
    #[cold]
    pub(super) fn store_rejected(
        &mut self,
        cx: &mut Context,
        slot: usize,
        message: &Message<'_>,
        body: &mut SharedBody,
    ) {
        let head = message.head;
        let sequence = self.driver.slots[slot].entries().next_sequence();
        enqueue_copy(cx, self.driver, slot, head, &message.payload, body, None);
        if message.pacing == Pacing::Rerouted {
            remember_identity(cx, self.driver, slot, message);
        }

        self.driver.lend(cx, slot, |queue, turn, out| {
            queue.reject_entry(head.level(), sequence, turn, out)
        });
    }

    #[inline(never)]
    fn admit_without_credit(&mut self, cx: &mut Context, slot: usize, message: &mut Message<'_>) {
        let queue = &self.driver.slots[slot];
        if is_oversized(queue, message) {
            return self
                .backpressure
                .waiting
                .reject_at_hard_limit(cx, self.driver, slot, message);
        }

        let is_excess = blocks(queue);
        if let Err(rejection) =
            self.check_without_credit(cx, slot, message, is_excess, Finality::Refusable)
        {
            return self.reject(cx, slot, rejection, message);
        }

        if is_excess {
            let length = message.payload.length();
            self.add_excess(cx, slot, length, message.pacing, &mut message.completion);
        }
        self.accept(cx, slot, message);
    }

    /// Charges a message to a full queue's overflow allowance, which may take its confirm out of
    /// `completion`. A confirm that waits for a home stays, because the home waits for capacity.
    #[cold]
    pub(super) fn add_excess(
        &mut self,
        cx: &mut Context,
        slot: usize,
        length: u64,
        pacing: Pacing,
        completion: &mut Completion,
    ) {
        let mut unconfirmed = *completion;
        let completion = match &mut unconfirmed {
            Completion::Enqueue { confirm, .. }
                if self
                    .driver
                    .remote_homes
                    .contains(self.driver.slots[slot].id()) =>
            {
                *confirm = None;
                &mut unconfirmed
            }
            _ => completion,
        };
        let overflows = &mut self.backpressure.overflows;
        overflows.add_excess(cx, &mut self.driver.slots, slot, length, pacing, completion);
    }

    /// Checks the limits for a message whose producer has no credit from this queue. `is_excess`
    /// says that the queue is full, so that the message needs the overflow allowance.
    #[inline(always)]
    fn check_without_credit(
        &mut self,
        cx: &Context,
        slot: usize,
        message: &Message<'_>,
        is_excess: bool,
        finality: Finality,
    ) -> Result<(), Rejection> {
        let slots = &mut self.driver.slots;
        let Backpressure {
            overflows,
            refusals,
            ..
        } = self.backpressure;

        if let Err(rejection) = check_limits(cx, &slots[slot], message, finality) {
            refusals.on_rejected(slot, &slots[slot], message);
            return Err(rejection);
        }
        if is_excess {
            overflows.check_allowance(slots, slot, message.pacing)?;
        }
        Ok(())
    }

    /// Runs all checks on the copy of a routed message. The copy is not stored or answered yet,
    /// because the other targets have a say too.
    pub(super) fn check_routed(
        &mut self,
        cx: &mut Context,
        slot: usize,
        send: &RoutedSend,
        copy: &Message<'_>,
    ) -> Result<CopyVerdict, Rejection> {
        match self.driver.slots.admission(slot) {
            Admission::Open => {}
            Admission::Sealed => self
                .driver
                .seals
                .check_copy(&self.driver.slots[slot], copy)?,
            Admission::Terminating => return Ok(CopyVerdict::Deleted),
        }

        let id = self.driver.slots[slot].id();
        if self.topics.awaits_routes(cx, id) {
            self.topics
                .check_unrouted_copy(self.driver.slots[slot].name(), copy)?;
        }

        if let Some(identity) = &copy.identity {
            let known = self.look_up(cx, slot, identity, copy);
            if self.is_duplicate(cx, slot, identity, copy, known)? {
                // An original that is only reserved counts only if the confirm can wait for it.
                if !send.may_delay_confirm && self.reservations.claim(id, identity).is_some() {
                    return Err(Rejection::id_is_claimed());
                }
                return Ok(CopyVerdict::Duplicate);
            }
        }

        let queue = &self.driver.slots[slot];
        if is_oversized(queue, copy) {
            return Err(Rejection::at_hard_limit(queue, copy.payload.length()));
        }
        let is_excess = blocks(queue);
        self.check_without_credit(cx, slot, copy, is_excess, Finality::of(send))?;

        if let Some(unchecked) = send.unchecked_id
            && unchecked.concerns(id)
        {
            self.unchecked_ids.add_queue(&mut cx.storage, id);
        }

        if is_excess {
            Ok(CopyVerdict::AcceptedAsExcess)
        } else if self.driver.awaits_home(slot) {
            Ok(CopyVerdict::AcceptedForHome)
        } else {
            Ok(CopyVerdict::Accepted)
        }
    }

    /// Applies the queue's defaults to a message that is about to become its next entry, and tells
    /// the observers.
    #[inline(always)]
    pub(super) fn prepare(&mut self, cx: &mut Context, slot: usize, message: &mut Message<'_>) {
        if self.driver.slots[slot].capacity().limits_bodies() {
            let headers = header_bytes(&message.head, &message.payload);
            self.driver.slots[slot]
                .capacity_mut()
                .measure_header(headers);
        }

        let queue = &self.driver.slots[slot];
        queue.entries().apply_default_times(&mut message.head);

        // Such a queue has refused all sends that get a confirm, except those of another broker.
        if queue.policy().has_provisional_ttl && message.pacing != Pacing::Bridged {
            queue.entries().apply_provisional_ttl(&mut message.head);
        }

        super::spans::on_enqueue(
            cx,
            &mut self.driver.tracer,
            queue,
            &message.head,
            &message.payload,
        );
        if cx.advisory_interest().includes(AdvisoryKind::NoConsumer)
            && queue.id().kind() == QueueKind::Queue
        {
            cx.advise_no_consumer(queue, message.head, message.payload.bytes());
        }
    }

    /// Gives a topic a message that has passed all checks, outside a transaction.
    pub(super) fn publish_to_topic(
        &mut self,
        cx: &mut Context,
        slot: usize,
        message: &Message<'_>,
        body: &mut SharedBody,
    ) {
        self.auto_delete.mark_used(slot);
        self.topics_mut().publish_to_topic(cx, slot, message, body);
    }

    /// Tells a topic that the next entry of its queue is a message of this client.
    pub(super) fn expect_topic_entry(&mut self, cx: &mut Context, slot: usize, client: ClientKey) {
        self.auto_delete.mark_used(slot);
        self.topics_mut().note_next_publisher(cx, slot, client);
    }

    fn topics_mut(&mut self) -> TopicsMut<'_> {
        TopicsMut {
            topics: self.topics,
            driver: self.driver,
        }
    }

    /// Stages a message that has passed all checks, or enqueues and confirms it.
    #[inline(always)]
    fn accept(&mut self, cx: &mut Context, slot: usize, message: &mut Message<'_>) {
        self.prepare(cx, slot, message);

        match message.completion {
            Completion::Stage(txn) => self.driver.stage(cx, slot, txn, message),
            Completion::Enqueue { from, confirm } => {
                let id = self.driver.slots[slot].id();
                // A row of the outbox must be deleted in the batch of its message.
                let awaits_home = self.driver.awaits_home(slot) && from.connection != STORE_OUTBOX;
                if awaits_home {
                    let queue = &self.driver.slots[slot];
                    let sequence = queue.entries().next_sequence();
                    let send = ForwardedSend {
                        sequence,
                        identity: message.identity,
                        sender: RefusableSender::of(queue, from, confirm, message.pacing),
                    };
                    self.driver.remote_homes.note_send(id, send);
                    if let Some(tag) = confirm {
                        self.driver.remote_homes.confirm(id, sequence, from, tag);
                    }
                }

                let must_wait = match id.kind() {
                    QueueKind::Topic => {
                        let mut body = SharedBody::default();
                        self.publish_to_topic(cx, slot, message, &mut body);
                        body.discard_if_unused(&mut cx.storage, &message.payload);
                        message.head.persistent()
                    }
                    _ => enqueue(cx, self.driver, slot, message),
                };

                match confirm {
                    _ if awaits_home => {}
                    Some(tag) if must_wait => cx.storage.confirm(from, tag, &mut cx.outbox),
                    Some(tag) => cx.outbox.answer(from, Answer::confirmed(tag)),
                    None => {}
                }
            }
        }
    }
}

/// Returns whether a message without credit must be refused because the queue could never hold it.
#[inline]
fn is_oversized(queue: &Queue, message: &Message<'_>) -> bool {
    !message.pacing.is_unrefusable()
        && queue.capacity().on_full() == OnFull::Block
        && queue.capacity().never_fits(message.payload.length())
}

/// Keeps the body and adds the entry. Returns whether the confirm must wait for durability.
#[inline(always)]
fn enqueue(cx: &mut Context, driver: &mut Driver, mut slot: usize, message: &Message<'_>) -> bool {
    let Message {
        head,
        ref payload,
        ref identity,
        ..
    } = *message;
    let planted_fault = |fault| identity.is_none() && planted(fault);
    if cx.storage.cache().is_short() && planted_fault(Planted::DropWhenFull) {
        return false;
    }
    if planted_fault(Planted::WrongQueue) {
        let other = driver
            .slots
            .iter()
            .find(|(index, other)| *index != slot && !other.entries().dead_letters());
        slot = other.map_or(slot, |(index, _)| index);
    }

    let persistent = head.persistent();
    let (content, stored) = cx.storage.keep(payload, persistent);
    let sequence = driver.apply_with(cx, slot, |queue, turn, _| {
        let entry = Enqueue {
            head,
            content,
            stored,
            overlay: None,
        };
        queue.enqueue(entry, turn)
    });

    if stored.is_none() {
        let key = EntryKey {
            queue: driver.slots[slot].id(),
            sequence,
        };
        cx.storage.register_volatile(content, head.level(), key);
    }
    if let Some(identity) = *identity {
        // The identity shares the message's batch, so a crash keeps both or neither.
        let input = Input::Identify {
            identity,
            persistent,
        };
        driver.apply(cx, slot, input);
    }

    persistent && !planted_fault(Planted::ConfirmEarly)
}
