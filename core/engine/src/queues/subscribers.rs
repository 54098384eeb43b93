//! The consumers of this shard's queues: subscriptions, credit, deliveries and settlements.

use super::driver::Driver;
use super::topics::{TopicView, Topics};
use super::tracer::Tracer;
use super::watch::{POLL_WAIT_MS, Watches};
use crate::context::Context;
use crate::error::Error;
use crate::mail::{
    AgentMail, Answer, CloseReason, ConsumerRole, Deliver, Departure, LinkRef, OpenStep,
    QueueCounts, REGISTRY, Receipt, Subscription, TopicsMail,
};
use crate::storage::Due;
use packhorse_content as content;
use packhorse_model::{
    Content, IdMap, Outcome, Overlay, QueueId, QueueKind, QueueType, ReturnCause, Seed, SortedMap,
    SortedSet,
};
use packhorse_queue::{
    self as queue, ConsumerId, ConsumerOptions, DeliveryKey, EarlierDeliveries, Gate, Input,
    Passive, Queue,
};

/// After this long, the wait before a cancellation may have ended because a node was slow, and not
/// because it had nothing. The lanes wait as long for a node's answer.
const SLOW_ARRIVALS_MS: u64 = POLL_WAIT_MS / 2;

#[derive(Debug)]
struct Subscriber {
    link: LinkRef,
    slot: usize,
    subscription: Subscription,
    /// The consumer's credit beyond what its link has passed on to the queue. It counts as demand
    /// for messages from other brokers.
    further: u32,
    role: Option<ConsumerRole>,
    /// The wait before the consumer's cancellation may have ended before all messages had arrived.
    may_miss_messages: bool,
}

/// A cancellation that waits for the messages of other nodes.
#[derive(Debug)]
struct Cancellation {
    consumer: ConsumerId,
    receipt: Receipt,
    /// When the request arrived, in monotonic milliseconds.
    since_ms: u64,
}

/// A consumer's request to use up its credit or be told that the queue is empty.
#[derive(Debug)]
struct Drain {
    limit: u64,
    /// When the request arrived, in monotonic milliseconds.
    since_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Subscribers {
    last_id: u64,
    by_id: IdMap<ConsumerId, Subscriber>,
    by_queue: SortedSet<(usize, ConsumerId)>,
    /// The drains that have not been answered.
    drains: SortedMap<ConsumerId, Drain>,
    cancellations: Vec<Cancellation>,
}

/// Returns the range of [`Subscribers::by_queue`] that holds the consumers of one queue.
fn consumers_in(slot: usize) -> std::ops::Range<(usize, ConsumerId)> {
    (slot, ConsumerId(0))..(slot + 1, ConsumerId(0))
}

impl Subscribers {
    pub(super) fn new(seed: Seed) -> Subscribers {
        Subscribers {
            by_id: seed.id_map(),
            ..Subscribers::default()
        }
    }

    /// Counts the consumers and drains of clients, to detect leaks. The agent's consumers are left
    /// out, because they never close.
    pub(super) fn len(&self) -> usize {
        let is_agent = |id| {
            self.link_of(id)
                .is_some_and(|link| link.connection == crate::mail::AGENT)
        };
        let agent_consumers = self.by_queue.iter().filter(|(_, id)| is_agent(*id)).count();

        // Both indexes list the same consumers. Taking the larger reveals a leak in either.
        let consumers = self.by_id.len().max(self.by_queue.len());
        consumers + self.drains.len() + self.cancellations.len() - agent_consumers
    }

    fn insert(&mut self, link: LinkRef, slot: usize, subscription: Subscription) -> ConsumerId {
        self.last_id += 1;
        let id = ConsumerId(self.last_id);
        let subscriber = Subscriber {
            link,
            slot,
            subscription,
            further: 0,
            role: None,
            may_miss_messages: false,
        };
        self.by_id.insert(id, subscriber);
        self.by_queue.insert((slot, id));
        id
    }

    fn remove(&mut self, id: ConsumerId) -> Option<Subscriber> {
        let subscriber = self.by_id.remove(&id)?;
        self.by_queue.remove(&(subscriber.slot, id));
        self.drains.remove(&id);
        Some(subscriber)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn link_of(&self, consumer: ConsumerId) -> Option<LinkRef> {
        self.by_id.get(&consumer).map(|subscriber| subscriber.link)
    }

    pub(super) fn links_of(&self, slot: usize) -> impl Iterator<Item = LinkRef> {
        self.by_queue
            .range(consumers_in(slot))
            .map(|(_, id)| self.by_id[id].link)
    }

    /// Returns the consumers of a queue, without browsers and passive consumers.
    fn active(&self, slot: usize) -> impl Iterator<Item = &Subscriber> {
        let all = self
            .by_queue
            .range(consumers_in(slot))
            .map(|(_, id)| &self.by_id[id]);
        all.filter(|subscriber| {
            !subscriber.subscription.browses
                && !subscriber.role.is_some_and(ConsumerRole::is_passive)
        })
    }

    /// Ends the links of a deleted queue's consumers.
    pub(super) fn remove_queue(&mut self, cx: &mut Context, slot: usize, queue: QueueId) {
        while let Some(&(_, id)) = self.by_queue.range(consumers_in(slot)).next()
            && let Some(subscriber) = self.remove(id)
        {
            cx.outbox
                .answer(subscriber.link, Answer::Ended(Error::deleted_queue(queue)));
        }
    }

    /// Sends a dispatched entry to its link. `overlay` is given if the entry has already left the
    /// queue.
    #[inline]
    pub(super) fn deliver(
        &self,
        cx: &mut Context,
        tracer: &mut Option<Tracer>,
        queue: &Queue,
        entry: &queue::Deliver,
        mut overlay: Option<Box<Overlay>>,
    ) {
        let Some(&Subscriber {
            link,
            ref subscription,
            ..
        }) = self.by_id.get(&entry.consumer)
        else {
            return;
        };
        super::spans::on_deliver(cx, tracer, queue, entry, subscription);

        let key = entry.key();
        let content = entry.content();
        if overlay.is_none() && entry.has_overlay() {
            overlay = queue
                .entries()
                .overlay(key.level, key.sequence)
                .cloned()
                .map(Box::new);
        }

        // A link on another shard cannot read this shard's cache, so the body is sent along.
        let body = match content {
            Content::Body(place) if link.shard != cx.shard() => cx.storage.cache().get(place),
            _ => None,
        };

        let deliveries = entry.deliveries;
        let past = if deliveries > 0 {
            queue.entries().past(key)
        } else {
            EarlierDeliveries::default()
        };

        let deliver = Deliver {
            key,
            head: entry.head(),
            content,
            body,
            deliveries,
            past,
            overlay,
        };
        cx.outbox.answer(link, Answer::Deliver(deliver));
    }
}

/// Serves the requests of consumers.
pub struct Consumers<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) driver: &'a mut Driver,
    pub(super) watches: &'a mut Watches,
    pub(super) topics: &'a mut Topics,
}

impl Consumers<'_> {
    fn topics(&self) -> TopicView<'_> {
        TopicView {
            topics: self.topics,
            driver: self.driver,
        }
    }

    /// Adds a consumer or browser to a queue, and tells its link when it is ready.
    pub(super) fn subscribe(
        &mut self,
        id: QueueId,
        from: LinkRef,
        subscription: Subscription,
        options: ConsumerOptions,
    ) {
        let Some(slot) = self.driver.slots.find_live(id) else {
            return self
                .cx
                .outbox
                .answer(from, Answer::Ended(Error::deleted_while_opening()));
        };

        let consumer = self.driver.subscribers.insert(from, slot, subscription);
        let Subscription {
            pre_settled,
            browses,
            bridges,
        } = subscription;
        self.watches.demand_mut(slot).bridges += u64::from(bridges);

        let input = if browses {
            Input::Browse { consumer }
        } else {
            Input::Subscribe {
                consumer,
                pre_settled,
            }
        };
        self.driver.apply(self.cx, slot, input);
        let consumes = !browses && !options.polls;
        self.driver.slots[slot]
            .subscribers_mut()
            .set_options(consumer, options);

        let is_declared = self.driver.slots[slot].policy().queue_type.is_some();
        if is_declared && consumes {
            self.cx
                .outbox
                .send(REGISTRY, AgentMail::Consumed(id).into());
        }

        let subscribed = OpenStep::Subscribed {
            queue: id,
            consumer,
        }
        .of(from);
        if self.cx.must_propagate(id) && !browses && !self.topics().is_propagated(id) {
            self.cx
                .when_propagated(id, Some(from), Due::mail(from.shard, subscribed));
        } else if id.kind() == QueueKind::Subscription && !id.is_transient() {
            // The durable subscription may just have been created. The client must not be told that
            // it exists before its record is durable.
            self.cx.send_when_durable(from.shard, subscribed);
        } else {
            self.cx.outbox.send(from.shard, subscribed);
        }
    }

    pub(super) fn unsubscribe(
        &mut self,
        consumer: ConsumerId,
        reason: CloseReason,
        cause: ReturnCause,
    ) {
        let Some(subscriber) = self.driver.subscribers.remove(consumer) else {
            return;
        };

        let demand = self.watches.demand_mut(subscriber.slot);
        demand.credit -= u64::from(subscriber.further);
        demand.bridges -= u64::from(subscriber.subscription.bridges);
        demand.stopped |= reason == CloseReason::Shutdown;

        let input = Input::Unsubscribe { consumer, cause };
        self.driver.apply(self.cx, subscriber.slot, input);

        if reason != CloseReason::Shutdown {
            self.on_role_ended(
                subscriber.slot,
                subscriber.role,
                reason,
                subscriber.may_miss_messages,
            );
        }
        let id = self.driver.slots[subscriber.slot].id();
        if let Some(tracer) = &mut self.driver.tracer {
            tracer.remove_consumer(id, consumer, self.cx.now.wall_ms);
        }
        if id.kind() == QueueKind::Subscription {
            self.cx.outbox.send(REGISTRY, TopicsMail::Left(id).into());
        }
    }

    /// Ends all consumers of a queue with `error`, and returns their deliveries to the queue.
    pub(super) fn evict_all(&mut self, slot: usize, error: &Error) {
        let subscribers = &self.driver.subscribers;
        let consumers = subscribers.by_queue.range(consumers_in(slot));
        let links = consumers.map(|(_, consumer)| (*consumer, subscribers.by_id[consumer].link));

        for (consumer, link) in Vec::from_iter(links) {
            // As in a shutdown, no message is to blame, and no automatic deletion follows. But the
            // queue's messages must still move to other nodes.
            let was_stopped = self.watches.demand_mut(slot).stopped;
            self.unsubscribe(consumer, CloseReason::Shutdown, ReturnCause::Interrupted);
            self.watches.demand_mut(slot).stopped = was_stopped;

            self.cx.outbox.answer(link, Answer::Ended(error.clone()));
        }
    }

    pub(super) fn set_role(&mut self, consumer: ConsumerId, role: ConsumerRole) {
        if let Some(subscriber) = self.driver.subscribers.by_id.get_mut(&consumer)
            && !subscriber.subscription.browses
        {
            let slot = subscriber.slot;
            let former = subscriber.role.replace(role);
            let may_miss_messages = subscriber.may_miss_messages;
            if !role.is_passive() {
                let queue = self.driver.slots[slot].id();
                self.cx
                    .outbox
                    .send(REGISTRY, AgentMail::Consumed(queue).into());
            }
            self.on_role_ended(slot, former, CloseReason::Clean, may_miss_messages);

            if let ConsumerRole::Passive(passive) = role {
                self.driver.slots[slot]
                    .indexed_mut()
                    .set_passive(consumer, passive);
                self.driver.slots.wake(slot);
            }
        }
    }

    /// Tells the agent that a consumer has ended or given up `role`, as far as that affects the
    /// queue's expiry (`x-expires`) or automatic deletion.
    fn on_role_ended(
        &mut self,
        slot: usize,
        role: Option<ConsumerRole>,
        reason: CloseReason,
        may_miss_messages: bool,
    ) {
        let queue = &self.driver.slots[slot];

        // An idle consumer only holds unacknowledged messages. That keeps a quorum queue in use, so
        // its `x-expires` period starts again now.
        if role == Some(ConsumerRole::Passive(Passive::Idle))
            && queue.policy().queue_type == Some(QueueType::Quorum)
        {
            self.cx
                .outbox
                .send(REGISTRY, AgentMail::Used(queue.id()).into());
        }

        let can_be_declared = queue.id().kind() == QueueKind::Queue && !queue.id().is_transient();
        if !can_be_declared
            || role.is_some_and(ConsumerRole::is_passive)
            || self.driver.subscribers.active(slot).next().is_some()
        {
            return;
        }

        let departure = match role {
            _ if self.cx.is_involuntary(reason) => Departure::Involuntary,
            Some(_) if may_miss_messages => Departure::Premature,
            Some(_) => Departure::Final,
            None => Departure::Ordinary,
        };
        let mail = AgentMail::Unused(queue.id(), departure);
        self.cx.outbox.send(REGISTRY, mail.into());
    }

    /// Counts the messages and consumers of a queue of this shard, as AMQP 0-9-1 reports them.
    pub fn queue_counts(&self, queue: QueueId) -> Option<QueueCounts> {
        let slot = self.driver.slots.find(queue)?;
        let queue = &self.driver.slots[slot];
        let active = || self.driver.subscribers.active(slot);
        let stats = queue.stats();

        // Confirmed messages may wait behind a copy that another shard has yet to release.
        let hidden = if queue.entries().awaits_copy() {
            queue.entries().count_unflushed()
        } else {
            0
        };

        Some(QueueCounts {
            messages: queue.ready() + hidden,
            depth: stats.depth + hidden,
            unacknowledged: stats.acquired,
            is_in_doubt: queue.in_doubt(),
            is_recent: queue
                .overdue()
                .has_backlog_of_dead_letters(self.cx.broker_ms()),
            next_sequence: Some(queue.entries().next_sequence()),
            consumers: active().count() as u64,
            has_sole_consumer: active()
                .any(|subscriber| subscriber.role == Some(ConsumerRole::Sole)),
            ..QueueCounts::default()
        })
    }

    /// Updates a consumer's credit. The arguments are the fields of
    /// [`crate::mail::Request::Credit`].
    pub(super) fn set_credit(
        &mut self,
        consumer: ConsumerId,
        limit: u64,
        further: u32,
        drain: bool,
    ) {
        let Some(subscriber) = self.driver.subscribers.by_id.get_mut(&consumer) else {
            return;
        };

        let slot = subscriber.slot;
        let consumes = !subscriber.subscription.browses;
        if consumes {
            let demand = self.watches.demand_mut(slot);
            demand.credit = demand.credit + u64::from(further) - u64::from(subscriber.further);
            subscriber.further = further;
        }

        if drain {
            let request = Drain {
                limit,
                since_ms: self.cx.now.mono_ms(),
            };
            self.driver.subscribers.drains.insert(consumer, request);
            self.topics
                .on_drain(self.cx, slot, self.driver.slots[slot].id());
        } else {
            self.driver.subscribers.drains.remove(&consumer);
        }

        self.driver
            .apply(self.cx, slot, Input::Credit { consumer, limit });
        let queue = &mut self.driver.slots[slot];
        queue.subscribers_mut().expect_credit(consumer, further);
        let has_credit = || consumes && queue.subscribers().credit_of(consumer) > 0;
        self.watches
            .note_credit(slot, self.cx.now.mono_ms(), drain, has_credit);
    }

    /// Withdraws all credit of a consumer, and tells its link that no further delivery follows.
    #[cold]
    pub(super) fn halt(&mut self, consumer: ConsumerId, answer_to: LinkRef) {
        let drain = false;
        self.set_credit(consumer, 0, 0, drain);
        self.cx.outbox.answer(answer_to, Answer::Halted);
    }

    /// Answers `receipt` once a consumer has received what other nodes have for its credit. The
    /// lanes treat the wait as a drain, but the consumer keeps its credit.
    pub(super) fn await_arrivals(&mut self, consumer: ConsumerId, receipt: Receipt) {
        let Some(subscriber) = self.driver.subscribers.by_id.get(&consumer) else {
            return self.end_wait(receipt);
        };

        let slot = subscriber.slot;
        let home = Gate::of(&self.driver.slots[slot]).and_then(|gate| gate.home);
        let is_at_home = home == Some(self.cx.storage.broker_id());
        if is_at_home || !self.has_credit(consumer, subscriber) {
            return self.end_wait(receipt);
        }

        let since_ms = self.cx.now.mono_ms();
        let drain = true;
        self.watches.note_credit(slot, since_ms, drain, || true);
        self.driver.slots.wake(slot);
        self.driver.subscribers.cancellations.push(Cancellation {
            consumer,
            receipt,
            since_ms,
        });
    }

    fn has_credit(&self, consumer: ConsumerId, subscriber: &Subscriber) -> bool {
        let queue = &self.driver.slots[subscriber.slot];
        subscriber.further > 0 || queue.subscribers().credit_of(consumer) > 0
    }

    fn end_wait(&mut self, Receipt { link, tag }: Receipt) {
        self.cx.outbox.answer(link, Answer::Settled { tag });
    }

    #[cold]
    fn answer_cancellations(&mut self) {
        for cancellation in std::mem::take(&mut self.driver.subscribers.cancellations) {
            let Cancellation {
                consumer,
                receipt,
                since_ms,
            } = cancellation;
            let Some(subscriber) = self.driver.subscribers.by_id.get(&consumer) else {
                self.end_wait(receipt);
                continue;
            };

            // The link is about to pass on more credit if the queue has used up its read-ahead.
            let queue = &self.driver.slots[subscriber.slot];
            let has_credit = self.has_credit(consumer, subscriber);
            let awaits_link = has_credit && queue.subscribers().credit_of(consumer) == 0;
            let waited_ms = self.cx.now.mono_ms() - since_ms;
            if waited_ms < POLL_WAIT_MS
                && (awaits_link || self.drain_must_wait(consumer, subscriber, since_ms))
            {
                self.driver.subscribers.cancellations.push(cancellation);
                continue;
            }

            if let Some(subscriber) = self.driver.subscribers.by_id.get_mut(&consumer) {
                subscriber.may_miss_messages = has_credit && waited_ms >= SLOW_ARRIVALS_MS;
            }
            self.end_wait(receipt);
        }
    }

    /// Completes each drain request and cancellation whose consumer has used up its credit or has
    /// no more messages to receive.
    pub fn answer_drains(&mut self) {
        if !self.driver.subscribers.cancellations.is_empty() {
            self.answer_cancellations();
        }
        if self.driver.subscribers.drains.is_empty() {
            return;
        }

        let mut drains = std::mem::take(&mut self.driver.subscribers.drains);
        drains.retain(|&consumer, &mut Drain { limit, since_ms }| {
            let subscriber = &self.driver.subscribers.by_id[&consumer];
            let waits = self.drain_must_wait(consumer, subscriber, since_ms);
            if !waits {
                let Subscriber { link, slot, .. } = *subscriber;
                self.driver
                    .apply(self.cx, slot, Input::Credit { consumer, limit: 0 });
                self.cx.outbox.answer(link, Answer::Drained { limit });
            }
            waits
        });
        self.driver.subscribers.drains = drains;
    }

    /// Returns whether a draining consumer has credit left, and may still get a message for it.
    #[inline]
    fn drain_must_wait(
        &self,
        consumer: ConsumerId,
        subscriber: &Subscriber,
        since_ms: u64,
    ) -> bool {
        let Subscriber {
            slot, subscription, ..
        } = *subscriber;
        let queue = &self.driver.slots[slot];

        // Wait a limited time for messages that are on their way from a topic or another
        // broker.
        let expects_messages = self.watches.holds_drains(slot)
            || queue.entries().awaits_copy()
            || self.topics().awaits_fan_out(slot);
        let is_held = expects_messages
            && !subscription.browses
            && self.cx.now.mono_ms() < since_ms + POLL_WAIT_MS;

        // Wait for a scheduled dispatch, unless consumers search for their messages, as with
        // selectors. Such a queue may stay busy with the messages of other consumers.
        let is_busy = self.driver.slots.is_ready(slot)
            && (subscription.browses || !queue.indexed().is_matching());

        queue.subscribers().credit_of(consumer) > 0
            && (is_busy || is_held || !queue.activity().is_drained_for(consumer))
    }

    #[inline]
    pub(super) fn settle(
        &mut self,
        id: QueueId,
        key: DeliveryKey,
        mut outcome: Outcome,
        receipt: Option<Receipt>,
    ) {
        let mut settled = false;
        if let Some(slot) = self.driver.slots.find(id) {
            merge_earlier_annotations(&self.driver.slots[slot], key, &mut outcome);
            settled = self.driver.apply_with(self.cx, slot, |queue, turn, out| {
                queue.settle(key, outcome, turn, out)
            });
            if let Some(tracer) = &mut self.driver.tracer
                && settled
            {
                super::spans::on_settled(self.cx, tracer, &self.driver.slots[slot], key.sequence);
            }
        }

        let Some(receipt) = receipt else { return };

        // A dead letter's settlement is complete only when the entry is in the dead-letter queue.
        let is_held = settled && self.driver.relocations.hold_receipt(id, key, receipt);
        if !is_held {
            self.cx.when_durable(Due::Settled(receipt));
        }
    }
}

/// Adds an entry's earlier annotations to those of `outcome`. A consumer sends only the new ones,
/// but the queue stores the complete set.
#[inline]
pub(super) fn merge_earlier_annotations(queue: &Queue, key: DeliveryKey, outcome: &mut Outcome) {
    if let Outcome::Return { annotations, .. } = outcome
        && !annotations.is_empty()
        && let Some(overlay) = queue.entries().overlay(key.level, key.sequence)
        && !overlay.annotations.is_empty()
    {
        *annotations = content::merge_annotations(&overlay.annotations, annotations);
    }
}
