//! A channel's subscriptions: their prefetch windows, their turns at the output, and their
//! acknowledgements.
//!
//! Frames cannot be interleaved, so a channel sends one large message at a time. An acknowledgement
//! in a transaction reaches its queue only with the commit. After a rollback the client still holds
//! the message and acknowledges it again, as it does with ActiveMQ Classic.

use super::receipts::Reply;
use super::unacked::{AckId, Deferred, Sent, Unacked, all_of};
use super::{Channel, Temporaries, Wait};
use crate::ack_timeouts::AckTimeouts;
use bytes::Bytes;
use packhorse_content::stream::{Outline, Target};
use packhorse_engine::command::ClientKind;
use packhorse_engine::mail::{Answer, CloseReason, SubscriptionKey, TxnHandle};
use packhorse_model::{Outcome, QueueName, ReturnCause, SortedMap};
use packhorse_session::links::{Broker, Settlement, Window};
use packhorse_session::session::{
    Delivery, Link, LinkEnd, LinkPart, Output, Part, Piece, Pump, Sink, Stored, Unsent, clip,
};
use packhorse_stomp::ServerEncoder;
use std::collections::VecDeque;
use std::sync::Arc;

const OPEN: &str = "deliveries end with their subscriber";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckMode {
    /// The broker acknowledges a message when it writes it to the output. Unlike with pre-settling,
    /// a message that was dispatched but never written returns to its queue.
    Auto,
    Cumulative,
    Individual,
}

/// What keeps the messages of a durable subscription.
#[derive(Clone)]
pub(crate) enum Durable {
    Subscription(SubscriptionKey),
    /// A queue that is bound to an exchange.
    Queue {
        queue: QueueName,
        /// The encoded table of the queue's arguments.
        arguments: Vec<u8>,
    },
}

/// What a client asks of a subscription.
#[derive(Clone)]
pub(crate) struct Terms {
    pub(crate) name: Arc<str>,
    /// The destination as the client wrote it, without options.
    pub(crate) destination: Box<str>,
    pub(crate) has_wildcards: bool,
    /// The client follows RabbitMQ, where `/topic/` stands for the exchange `amq.topic`.
    pub(crate) maps_topics: bool,
    /// The form in which the client wants bodies.
    pub(crate) transformation: Option<Box<str>>,
    pub(crate) ack: AckMode,
    pub(crate) browses: bool,
    /// Set if RabbitMQ's headers make the subscription durable.
    pub(crate) durable: Option<Durable>,
    /// The limits on unacknowledged messages.
    pub(crate) prefetch: u32,
    pub(crate) window_bytes: u64,
}

/// How a client names a subscription.
pub(crate) enum SubscriberTarget<'a> {
    Name(&'a str),
    /// The oldest one with any of these destinations.
    Destination(&'a [&'a str]),
}

/// How a client names a delivery.
pub(crate) enum AckTarget<'a> {
    Id(AckId),
    Message {
        id: &'a str,
        subscription: Option<&'a str>,
    },
}

/// The result of looking up the delivery that an `ACK` or `NACK` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Unacknowledged(AckId),
    /// The delivery is not outstanding, but may have been. Another thread of the client may have
    /// ended it with a cumulative ack or an unsubscribe while it was being processed.
    PossiblyLate,
    Unknown,
}

/// What a channel knows about a delivery that is to be encoded.
pub(crate) struct Heading<'a> {
    pub(crate) id: AckId,
    pub(crate) terms: &'a Terms,
    pub(crate) delivery: &'a Delivery,
    pub(crate) temporaries: &'a Temporaries,
    /// Returns whether the subscriber has an unacknowledged message with this id.
    pub(crate) is_outstanding: &'a dyn Fn(&str) -> bool,
}

/// What a channel must remember about a message that it has written.
pub(crate) struct WrittenMessage {
    /// The `stable_hash` of the message id, or 0 if the message needs no ack.
    pub(crate) id_hash: u64,
    pub(crate) body_bytes: u64,
}

/// Extends the codec's encoder with the frames that a channel writes.
pub(crate) trait Encoder {
    /// The protocol's name in the log.
    const PROTOCOL: &str;
    const TARGET: Target;

    /// Writes a message. For a large message it only opens the frame, and the body follows in
    /// chunks.
    fn message(
        &self,
        broker: &Broker<'_>,
        output: &mut Output,
        heading: Heading<'_>,
        stored: Stored<'_>,
    ) -> WrittenMessage;

    /// Returns how a client names a queue.
    fn queue_destination(queue: &str) -> Box<str>;

    fn end_of_browse(&self, output: &mut Output, terms: &Terms);

    fn reply(&self, output: &mut Output, reply: &Reply, is_authenticated: bool);
}

/// A subscriber's limits, and how much of them is used.
struct Prefetch {
    terms: Box<Terms>,
    unacked: u32,
    unacked_bytes: u64,
}

impl Prefetch {
    fn window(&self) -> Window {
        let free_bytes = self.terms.window_bytes.saturating_sub(self.unacked_bytes);
        // Credit counts messages, so estimate how many fit into the free bytes from the mean size
        // of the unacknowledged ones. If there are none, allow one message.
        let by_size = match self.unacked_bytes.checked_div(self.unacked.into()) {
            _ if self.terms.window_bytes == u64::MAX => u64::MAX,
            Some(mean_bytes) => free_bytes.div_ceil(mean_bytes.max(1)),
            None => 1,
        };

        let credit = by_size.min(self.terms.prefetch.saturating_sub(self.unacked).into()) as u32;
        Window {
            credit,
            drain: self.terms.browses && credit > 0,
        }
    }

    fn charge(&mut self, bytes: u64) {
        self.unacked += 1;
        self.unacked_bytes += bytes;
    }
}

struct Subscriber {
    pump: Pump,
    prefetch: Prefetch,
    /// The number of the command that subscribed if its receipt must precede all messages;
    /// otherwise 0.
    receipt: u64,
    awaits_turn: bool,
}

#[derive(Default)]
pub(super) struct Subscriptions {
    /// The subscribers, by the generation of their links.
    subscribers: SortedMap<u32, Subscriber>,
    /// The subscriber or the group of each subscription.
    pub(super) by_name: SortedMap<Arc<str>, u32>,
    /// The terms and the receipt of the latest subscription to begin opening.
    opening: Option<(Box<Terms>, u64)>,
    /// Subscribers that wait for their turn to write, oldest first.
    turns: VecDeque<u32>,
    /// The subscriber whose large message is being sent.
    streaming: Option<u32>,
    unacked: Unacked,
    timeouts: AckTimeouts,
    /// The monotonic time of the next check of `timeouts`.
    pub(super) next_timeout_check_ms: Option<u64>,
}

impl Subscriptions {
    /// Returns whether a consumer of groups has settled a message in a transaction since the last call.
    pub(super) fn take_staged_groups(&mut self) -> bool {
        let mut has_staged = false;
        for subscriber in self.subscribers.values_mut() {
            has_staged |= subscriber.pump.consumer.take_oldest_staged().is_some();
        }
        has_staged
    }

    pub(super) fn terms(&self, subscriber: u32) -> Option<&Terms> {
        self.subscribers
            .get(&subscriber)
            .map(|subscriber| &*subscriber.prefetch.terms)
    }

    pub(super) fn is_streaming(&self) -> bool {
        self.streaming.is_some()
    }

    pub(super) fn is_streamed(&self, subscriber: u32) -> bool {
        self.streaming == Some(subscriber)
    }

    pub(super) fn is_being_sent(&self, id: AckId) -> bool {
        self.is_streaming() && id.number == self.unacked.last_number()
    }

    pub(super) fn expect(&mut self, terms: Box<Terms>, receipt: u64) {
        self.opening = Some((terms, receipt));
    }
}

impl Channel {
    pub(crate) fn count_links(&self) -> usize {
        self.subscriptions.subscribers.len() + usize::from(self.producers.relay.is_some())
    }

    /// Lists the channel or its links for operators. It has no sessions.
    pub(crate) fn list_parts(&self, kind: ClientKind) -> Vec<Part<'_>> {
        let relay = self.producers.relay.iter().map(|relay| {
            let link = LinkPart {
                end: LinkEnd::Producer(relay, 0),
                session: 0,
                name: String::new(),
                credit: 0,
            };
            Part {
                number: relay.producer_state().link.generation,
                links: 0,
                link: Some(link),
            }
        });

        let subscribers = self.subscriptions.subscribers.iter().map(
            |(number, Subscriber { pump, prefetch, .. })| {
                let name = clip(&prefetch.terms.name).into();
                let credit = prefetch.window().credit;
                let link = LinkPart {
                    end: LinkEnd::Consumer(pump),
                    session: 0,
                    name,
                    credit,
                };
                Part {
                    number: *number,
                    links: 0,
                    link: Some(link),
                }
            },
        );

        match kind {
            ClientKind::Connection if !self.is_closing => {
                vec![Part {
                    number: 0,
                    links: self.count_links(),
                    link: None,
                }]
            }
            ClientKind::Link => subscribers.chain(relay).collect(),
            _ => Vec::new(),
        }
    }

    /// Gives up the large message that is being sent, because the socket is gone.
    pub(crate) fn on_socket_lost(&mut self) {
        self.subscriptions.streaming = None;
        if self.wait == Some(Wait::Streaming) {
            self.wait = None;
        }
    }

    pub(crate) fn free_spare(&mut self) {
        self.output.free_spare();
        for subscriber in self.subscriptions.subscribers.values_mut() {
            subscriber.pump.consumer.free_spare();
        }
    }

    pub(crate) fn find_subscriber(&self, by: SubscriberTarget<'_>) -> Option<u32> {
        let Subscriptions { by_name, .. } = &self.subscriptions;
        match by {
            SubscriberTarget::Name(name) => by_name.get(name).copied(),
            SubscriberTarget::Destination(texts) => {
                let terms = |number| {
                    self.subscriptions
                        .terms(number)
                        .or(self.groups.get(number).map(|group| &group.terms))
                };
                let matches = |number: &u32| {
                    terms(*number).is_some_and(|terms| texts.contains(&&*terms.destination))
                };
                by_name.values().copied().filter(matches).min()
            }
        }
    }

    pub(crate) fn terms_of(&self, subscriber: u32) -> Option<&Terms> {
        self.subscriptions.terms(subscriber)
    }

    pub(crate) fn find_delivery(&self, target: AckTarget<'_>) -> Found {
        let Subscriptions {
            unacked, by_name, ..
        } = &self.subscriptions;
        let (found, could_be_late) = match target {
            AckTarget::Id(id) => (
                unacked.contains(id).then_some(id),
                unacked.was_delivered(id.number),
            ),
            AckTarget::Message { id, subscription } => {
                // An unknown subscription name becomes generation 0, which matches no subscriber.
                let named = subscription.map(|name| by_name.get(name).copied().unwrap_or(0));
                let terms = named.and_then(|named| self.subscriptions.terms(named));
                // With individual acks, no other ack can have covered the message.
                let is_exact =
                    terms.is_some_and(|terms| terms.ack == AckMode::Individual && !terms.browses);
                let found = match named.and_then(|number| self.groups.get(number)) {
                    Some(group) => unacked
                        .find_all(id, None)
                        .find(|found| group.links.contains(&found.subscriber)),
                    // The client may not have read a later copy, or the messages before that.
                    None => unacked.find_all(id, named).min_by_key(|found| found.number),
                };
                (found, !is_exact && unacked.has_delivered())
            }
        };

        match found {
            Some(id) => Found::Unacknowledged(id),
            None if could_be_late => Found::PossiblyLate,
            None => Found::Unknown,
        }
    }

    pub(super) fn add_subscriber(&mut self, broker: &mut Broker<'_>, pump: Pump) {
        if self.subscriptions.unacked.last_number() == 0 {
            self.subscriptions.unacked.randomize(broker.nonce());
        }

        let generation = pump.consumer.state().link.generation;
        let (terms, receipt) = match self.groups.on_opened(generation) {
            Some(member) => member,
            None => {
                let (terms, receipt) = self
                    .subscriptions
                    .opening
                    .take()
                    .expect("a subscription is opening");
                self.subscriptions
                    .by_name
                    .insert(terms.name.clone(), generation);
                self.wait = None;
                (terms, receipt)
            }
        };
        self.end_group_wait();

        if let Some(timeout_ms) = broker.consumer_timeout_ms(pump.consumer.state().queue) {
            self.subscriptions.timeouts.insert(generation, timeout_ms);
            self.subscriptions.next_timeout_check_ms = Some(broker.env().mono_ms);
        }

        let prefetch = Prefetch {
            terms,
            unacked: 0,
            unacked_bytes: 0,
        };
        let subscriber = Subscriber {
            pump,
            prefetch,
            receipt,
            awaits_turn: false,
        };
        self.subscriptions
            .subscribers
            .insert(generation, subscriber);
        self.serve(broker, generation, None);
    }

    /// Closes the channel if a subscriber has exceeded its queue's `consumer-timeout`.
    pub(crate) fn check_timeouts(&mut self, broker: &mut Broker<'_>) {
        let Subscriptions {
            timeouts,
            next_timeout_check_ms,
            unacked,
            ..
        } = &mut self.subscriptions;
        let now_ms = broker.env().mono_ms;
        if next_timeout_check_ms.is_none_or(|at_ms| now_ms < at_ms) {
            return;
        }

        *next_timeout_check_ms = None;
        // The acknowledgements of a paused user are not read.
        let is_paused = broker.is_paused(&self.session.txns);
        let has_unacked = |subscriber, number| !is_paused && unacked.has_up_to(subscriber, number);
        let late = timeouts.find_late(
            now_ms,
            unacked.last_number(),
            next_timeout_check_ms,
            has_unacked,
        );
        if let Some(ms) = late {
            let text = format!("delivery acknowledgement timed out: consumer-timeout is {ms} ms");
            self.fail_channel(broker, CloseReason::Failed, &text);
        }
    }

    /// Runs a subscriber's pump. If the subscriber may not write afterwards, it waits for its turn.
    pub(super) fn serve(
        &mut self,
        broker: &mut Broker<'_>,
        generation: u32,
        answer: Option<Answer>,
    ) {
        let Subscriptions {
            subscribers,
            unacked,
            streaming,
            turns,
            ..
        } = &mut self.subscriptions;
        // The queue takes back the deliveries of a closed link.
        let Some(Subscriber {
            pump,
            prefetch,
            receipt,
            awaits_turn,
        }) = subscribers.get_mut(&generation)
        else {
            return;
        };

        let mut writer = Writer {
            encoder: &self.encoder,
            output: &mut self.output,
            temporaries: &self.temporaries,
            unacked,
            streaming,
            generation,
            prefetch,
            is_member: self.groups.of_link(generation).is_some(),
            may_write: !self.session.peer.is_lost && self.receipts.is_durable(*receipt),
        };
        pump.pump(broker, &mut self.session.txns, answer, &mut writer);
        if writer.is_suspended() && !*awaits_turn {
            *awaits_turn = true;
            turns.push_back(generation);
        }
    }

    /// Reads more of a large message, or lets the waiting subscribers write.
    pub(super) fn take_turns(&mut self, broker: &mut Broker<'_>) {
        if let Some(generation) = self.subscriptions.streaming {
            self.serve(broker, generation, None);
        }

        for _ in 0..self.subscriptions.turns.len() {
            if !self.output.fill().is_ready || self.subscriptions.is_streaming() {
                break;
            }
            let Some(generation) = self.subscriptions.turns.pop_front() else {
                break;
            };
            self.subscriptions
                .subscribers
                .get_mut(&generation)
                .expect(OPEN)
                .awaits_turn = false;
            self.serve(broker, generation, None);
        }
    }

    /// Settles the delivery `last`. In the cumulative mode this includes all earlier deliveries of
    /// the subscription, from each of its destinations.
    pub(super) fn settle(
        &mut self,
        broker: &mut Broker<'_>,
        last: AckId,
        failure: Option<Outcome>,
        txn: Option<TxnHandle>,
    ) {
        match self.groups.of_link(last.subscriber) {
            Some(group) if group.terms.ack == AckMode::Cumulative => {
                let subscribers = self.subscriptions.unacked.subscribers();
                let members: Vec<_> = subscribers
                    .filter(|subscriber| group.links.contains(subscriber))
                    .collect();
                for subscriber in members {
                    self.settle_with(broker, AckId { subscriber, ..last }, &failure, txn);
                }
            }
            _ => self.settle_with(broker, last, &failure, txn),
        }
    }

    /// Settles one subscriber's share of an `ACK` or `NACK`, or defers it to the commit of `txn`.
    fn settle_with(
        &mut self,
        broker: &mut Broker<'_>,
        last: AckId,
        failure: &Option<Outcome>,
        txn: Option<TxnHandle>,
    ) {
        let Subscriber { pump, prefetch, .. } = self
            .subscriptions
            .subscribers
            .get_mut(&last.subscriber)
            .expect(OPEN);

        // On a queue with a RabbitMQ queue type, a plain `NACK` requeues the message, as in
        // RabbitMQ. Such a queue could discard a rejected message.
        let failure = match failure {
            Some(Outcome::Fail { .. }) if broker.has_queue_type(pump.consumer.state().queue) => {
                &Some(Outcome::returned(ReturnCause::Requeued))
            }
            other => other,
        };

        let first = if prefetch.terms.ack == AckMode::Cumulative {
            AckId { number: 0, ..last }
        } else {
            last
        };
        while let Some((id, sent)) = self.subscriptions.unacked.pop(first..=last) {
            prefetch.unacked -= 1;
            prefetch.unacked_bytes -= sent.bytes;
            if let Some(txn) = txn {
                self.subscriptions
                    .unacked
                    .defer(txn, id, sent, failure.clone());
                continue;
            }

            // The receipt for a `NACK` waits for a confirm of its own, because a barrier does not
            // cover the message's move to the dead-letter queue.
            let is_nack = failure.is_some();
            let confirm = if is_nack {
                self.receipts.expect_answer(self.command)
            } else {
                None
            };
            let settlement = Settlement {
                delivery: sent.delivery,
                outcome: failure.clone(),
                confirm,
                txn: None,
            };
            pump.consumer
                .settle(broker, &mut self.session.txns, settlement);
        }

        self.serve(broker, last.subscriber, None);
    }

    /// Passes a transaction's settlements on to their queues, or makes their messages
    /// unacknowledged again.
    pub(super) fn end_transaction(
        &mut self,
        broker: &mut Broker<'_>,
        txn: TxnHandle,
        commits: bool,
    ) {
        if commits {
            return self.stage(broker, txn, None);
        }

        let mut restored = self
            .subscriptions
            .unacked
            .take_deferred(txn, None)
            .into_iter()
            .peekable();
        while let Some(Deferred { id, sent, .. }) = restored.next() {
            self.subscriptions
                .subscribers
                .get_mut(&id.subscriber)
                .expect(OPEN)
                .prefetch
                .charge(sent.bytes);
            self.subscriptions.unacked.put(id, sent);
            // The restored deliveries count against the prefetch again. After a subscriber's last
            // one, tell its queue the lower credit, or it would dispatch messages that cannot be
            // sent.
            let is_last_of_subscriber = restored
                .peek()
                .is_none_or(|next| next.id.subscriber != id.subscriber);
            if is_last_of_subscriber {
                self.serve(broker, id.subscriber, None);
            }
        }
    }

    /// Passes a transaction's settlements on to their queues, for one subscriber or for all.
    fn stage(&mut self, broker: &mut Broker<'_>, txn: TxnHandle, of: Option<u32>) {
        for Deferred { id, sent, failure } in self.subscriptions.unacked.take_deferred(txn, of) {
            let settlement = Settlement {
                delivery: sent.delivery,
                outcome: failure,
                confirm: None,
                txn: Some(txn),
            };
            let subscriber = self
                .subscriptions
                .subscribers
                .get_mut(&id.subscriber)
                .expect(OPEN);
            subscriber
                .pump
                .consumer
                .settle(broker, &mut self.session.txns, settlement);
        }
    }

    /// Closes one subscriber. Open transactions keep what they have settled.
    pub(super) fn close_subscriber(
        &mut self,
        broker: &mut Broker<'_>,
        generation: u32,
        reason: CloseReason,
    ) {
        self.subscriptions.timeouts.remove(generation);

        let mut previous = None;
        while let Some(txn) = self.subscriptions.unacked.next_transaction(previous) {
            self.stage(broker, txn, Some(generation));
            previous = Some(txn);
        }

        let Subscriptions {
            subscribers,
            by_name,
            unacked,
            turns,
            ..
        } = &mut self.subscriptions;
        let Subscriber {
            mut pump,
            prefetch,
            awaits_turn,
            ..
        } = subscribers.remove(&generation).expect(OPEN);
        if by_name.get(&prefetch.terms.name) == Some(&generation) {
            by_name.remove(&prefetch.terms.name);
        }
        while unacked.pop(all_of(Some(generation))).is_some() {}
        if awaits_turn && let Some(index) = turns.iter().position(|other| *other == generation) {
            turns.remove(index);
        }

        // The rollback returns what the application was processing, so the rest was prefetched.
        let is_transacted = pump.consumer.has_uncommitted_settlement(&self.session.txns);
        if is_transacted && reason != CloseReason::Clean {
            pump.consumer.report_close_cause(ReturnCause::Interrupted);
        }
        self.session
            .close_link(broker, Link::Consumer(pump), reason);
    }

    pub(super) fn close_subscribers(&mut self, broker: &mut Broker<'_>, reason: CloseReason) {
        while let Some((_, &number)) = self.subscriptions.by_name.first_key_value() {
            self.close_subscription(broker, number, reason);
        }
    }
}

/// The sink of one subscriber.
struct Writer<'a> {
    encoder: &'a ServerEncoder,
    output: &'a mut Output,
    temporaries: &'a Temporaries,
    unacked: &'a mut Unacked,
    streaming: &'a mut Option<u32>,
    generation: u32,
    prefetch: &'a mut Prefetch,
    may_write: bool,
    /// The subscriber belongs to a group, whose members share one subscription name.
    is_member: bool,
}

impl Writer<'_> {
    fn write(&mut self, broker: &Broker<'_>, delivery: &Delivery, stored: Stored<'_>) {
        let id = self.unacked.next_id(self.generation);
        // An `ACK` cannot tell the members of a group apart, so a member searches all subscribers.
        let searched = if self.is_member {
            None
        } else {
            Some(id.subscriber)
        };
        let is_outstanding =
            &|message_id: &str| self.unacked.find_all(message_id, searched).next().is_some();
        let heading = Heading {
            id,
            terms: &self.prefetch.terms,
            delivery,
            temporaries: self.temporaries,
            is_outstanding,
        };
        let written = self.encoder.message(broker, self.output, heading, stored);

        if let Some(delivery) = delivery.id
            && !self.settles_when_written()
        {
            let sent = Sent {
                delivery,
                bytes: written.body_bytes,
                message: written.id_hash,
            };
            self.unacked.put(id, sent);
            self.prefetch.charge(written.body_bytes);
        }
    }

    /// Frees the output after a large message. This subscriber stops writing for now, so that a
    /// waiting command, receipts and the other subscribers go first.
    fn end_streaming(&mut self) {
        *self.streaming = None;
        self.may_write = false;
    }
}

impl Sink for Writer<'_> {
    fn target(&self) -> Target {
        ServerEncoder::TARGET
    }

    fn window(&self) -> Window {
        self.prefetch.window()
    }

    fn can_begin(&self) -> bool {
        !self.is_suspended() && self.window().credit > 0
    }

    fn can_continue(&self) -> bool {
        self.may_write && self.output.fill().has_space
    }

    #[inline]
    fn unwritten_bytes(&self) -> usize {
        self.output.unwritten_bytes()
    }

    fn is_suspended(&self) -> bool {
        !self.may_write || !self.output.fill().is_ready || self.streaming.is_some()
    }

    fn settles_when_written(&self) -> bool {
        self.prefetch.terms.ack == AckMode::Auto || self.prefetch.terms.browses
    }

    fn send(
        &mut self,
        broker: &Broker<'_>,
        delivery: &mut Delivery,
        content: &[u8],
    ) -> Result<(), Unsent> {
        self.write(broker, delivery, Stored::Whole(content));
        Ok(())
    }

    fn announce(&mut self, _: &Broker<'_>, _: &mut Delivery, _: bool) -> Result<(), Unsent> {
        *self.streaming = Some(self.generation);
        Ok(())
    }

    fn begin(
        &mut self,
        broker: &Broker<'_>,
        delivery: &Delivery,
        outline: &Outline,
    ) -> Result<bool, Unsent> {
        self.write(broker, delivery, Stored::Outline(outline));
        Ok(false)
    }

    fn append(&mut self, _: &Broker<'_>, chunk: Bytes, is_last: bool) -> Result<(), Unsent> {
        self.output.stream(Piece::Chunk {
            bytes: &chunk,
            is_last,
        });
        if is_last {
            self.end_streaming();
        }
        Ok(())
    }

    fn abort(&mut self) {
        self.end_streaming();
    }

    /// Ends a browse. Only a browser asks for a drain, and it takes no messages afterwards.
    fn drained(&mut self) {
        self.prefetch.terms.prefetch = 0;
        self.encoder
            .end_of_browse(self.output, &self.prefetch.terms);
    }
}
