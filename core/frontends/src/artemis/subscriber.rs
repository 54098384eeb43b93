//! One consumer: its window in bytes, and its deliveries until they are settled.
//!
//! The client acknowledges a message when its application gets it, and a commit makes that final.
//! So a delivery without an acknowledgement has not been seen.

use super::destinations::{Destinations, Source};
use super::shared::Shared;
use bytes::Bytes;
use packhorse_artemis::{Header, Message, Packet, PropertyWriter, Value, property};
use packhorse_content::artemis::{Buffers, Outgoing};
use packhorse_content::stream::{Outline, Target};
use packhorse_content::view;
use packhorse_engine::mail::{Answer, Deliver, Principal, TxnHandle};
use packhorse_model::{Outcome, ReturnCause, Sequence};
use packhorse_session::links::{Broker, DeliveryId, Settlement, Window};
use packhorse_session::session::{Delivery, Output, Pump, Sink, Stored, Unsent};
use std::collections::VecDeque;

/// A delivery that the client has not acknowledged.
struct Sent {
    number: i64,
    delivery: DeliveryId,
    is_first: bool,
    attempts: u32,
}

/// A consumer's place while the consumers of a session resume one after the other.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Resumption {
    #[default]
    Done,
    /// The consumer writes nothing, because another one goes first.
    Waiting,
    /// The others wait until this consumer has written a message, or its queue is empty.
    Leading,
}

/// The state that encoding a delivery reads and changes.
#[derive(Default)]
struct Flow {
    channel: u32,
    consumer: i64,
    is_stopped: bool,
    resumption: Resumption,
    browses: bool,
    /// Deliveries are settled when written, as for a browser or a session that pre-acknowledges.
    needs_no_acks: bool,
    /// The credit in bytes. A packet may begin while this is positive.
    credit: i64,
    /// The client has withdrawn its credit. It may not ask again for a long time, so unsent
    /// deliveries go back to the queue.
    is_withdrawn: bool,
    /// The estimated size of a message. It rises at once with a larger message, and decays slowly.
    estimated_bytes: Option<i64>,
    /// The sequence number of a pending `ForceDelivery`, with which the client asks to be told if
    /// the queue is empty.
    forced: Option<i64>,
    sent: VecDeque<Sent>,
    /// The large message that is partly written.
    streaming: Option<DeliveryId>,
    /// A commit waits for the end of the partly written message, which therefore needs no credit.
    must_finish: bool,
    /// The partly written message has become unreadable, which the protocol cannot express.
    is_broken: bool,
}

impl Flow {
    /// Estimates how many messages the credit covers.
    fn allowed(&self) -> u32 {
        if self.is_stopped || self.credit <= 0 {
            return 0;
        }

        // Round up, because a message may begin while any credit is left.
        let messages = match self.estimated_bytes {
            Some(estimate) => (self.credit - 1) / estimate + 1,
            None => 1,
        };
        messages.min(i32::MAX.into()) as u32
    }

    /// Updates the estimated size of a message with that of the latest one.
    #[inline]
    fn record_size(&mut self, bytes: i64) {
        let decayed = self
            .estimated_bytes
            .map_or(0, |estimate| estimate - estimate / 8);
        self.estimated_bytes = Some(decayed.max(bytes));
    }

    /// Answers a forced delivery, if one is requested, with the marker for an empty queue. Returns
    /// the bytes written.
    fn end_forced(&mut self, output: &mut Output) -> usize {
        let Some(sequence) = self.forced.take() else {
            return 0;
        };

        let mut buffer = Vec::new();
        let mut properties = PropertyWriter::new(&mut buffer);
        properties.put(property::FORCED_DELIVERY, Value::Long(sequence));
        let message = Message {
            body: &[],
            header: Header {
                properties: properties.finish(),
                ..Header::default()
            },
        };

        Packet::Deliver {
            message,
            consumer: self.consumer,
            count: 0,
        }
        .encode(self.channel.into(), output.next_frame())
    }
}

pub(super) struct Subscriber {
    pub(super) pump: Pump,
    pub(super) source: Source,
    pub(super) awaits_turn: bool,
    /// The number of the latest delivery that was blamed for a listener's failure, or 0.
    pub(super) last_failed: i64,
    /// How often in a row the consumer was blamed for a failure that may have been another one's.
    pub(super) guesses: u32,
    flow: Flow,
    /// Deliveries that the client has acknowledged, and that are neither settled nor part of a
    /// transaction yet.
    held: Vec<DeliveryId>,
    /// The oldest message that a failed transaction has returned behind the client's buffer.
    returned: Option<Sequence>,
    /// An acknowledged large message that is still being written. Settling it would delete its
    /// file, so that waits for the last chunk.
    deferred: Option<DeliveryId>,
}

impl Subscriber {
    pub(super) fn new(
        pump: Pump,
        source: Source,
        consumer: i64,
        pre_acknowledges: bool,
    ) -> Subscriber {
        let state = pump.consumer.state();
        let browses = state.subscription.browses;
        let needs_no_acks = pre_acknowledges || browses;

        let flow = Flow {
            channel: state.link.link,
            consumer,
            browses,
            needs_no_acks,
            ..Flow::default()
        };
        Subscriber {
            pump,
            source,
            awaits_turn: false,
            last_failed: 0,
            guesses: 0,
            flow,
            held: Vec::new(),
            returned: None,
            deferred: None,
        }
    }

    pub(super) fn browses(&self) -> bool {
        self.flow.browses
    }

    pub(super) fn allowed(&self) -> u32 {
        self.flow.allowed()
    }

    pub(super) fn is_broken(&self) -> bool {
        self.flow.is_broken
    }

    pub(super) fn has_held_acks(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn on_transaction_failed(&mut self) {
        self.returned = self.pump.consumer.take_oldest_staged().or(self.returned);
    }

    /// Returns whether the held acknowledgements have passed a message that a failed transaction has
    /// returned. Only the first acknowledgement after the failure can.
    pub(super) fn take_overtaking(&mut self) -> bool {
        let Some(first) = self.held.first() else {
            return false;
        };
        self.returned
            .take()
            .is_some_and(|returned| self.pump.consumer.sequence_of(*first) > Some(returned))
    }

    pub(super) fn has_unacknowledged(&self) -> bool {
        !self.flow.sent.is_empty()
    }

    /// Stops or starts deliveries. A browser never stops, because it must work in a stopped
    /// session.
    pub(super) fn set_stopped(&mut self, is_stopped: bool) {
        self.flow.is_stopped = is_stopped && !self.browses();
    }

    /// Holds deliveries back until [`Subscriber::resume`].
    pub(super) fn wait_to_resume(&mut self) {
        self.flow.resumption = Resumption::Waiting;
    }

    /// Ends the wait. Returns true once the consumer has written a message, or has none to write.
    pub(super) fn resume(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &Destinations,
    ) -> bool {
        if self.flow.resumption == Resumption::Waiting {
            self.flow.resumption = Resumption::Leading;
            // An earlier drain does not show that the queue is empty now.
            self.pump.consumer.on_credit(&mut shared.session.txns, None);
            self.run(broker, shared, names, None);
        }
        if self.flow.resumption == Resumption::Leading && self.allowed() > 0 {
            return false;
        }

        // Renew the credit that the drain has used up.
        self.flow.resumption = Resumption::Done;
        self.run(broker, shared, names, None);
        true
    }

    /// Adds credit in bytes. A negative number means unlimited credit, and 0 withdraws the credit.
    pub(super) fn add_credit(&mut self, broker: &mut Broker<'_>, shared: &mut Shared, bytes: i32) {
        // A drain that has used up the earlier credit does not show that the queue is empty.
        self.pump.consumer.on_credit(&mut shared.session.txns, None);
        // A client without a window asks for each message with one byte.
        let has_sent_nothing = self.flow.estimated_bytes.is_none();
        if bytes == 1 && has_sent_nothing && !self.browses() {
            self.pump.consumer.mark_exactly(broker);
        }

        let flow = &mut self.flow;
        flow.is_withdrawn = bytes == 0;
        if flow.is_withdrawn {
            flow.forced = None;
        }
        flow.credit = match bytes {
            ..0 => i64::MAX,
            0 => flow.credit.min(0),
            _ => flow.credit.saturating_add(bytes.into()),
        };
    }

    /// Handles `ForceDelivery`: the client wants either a message or word that the queue is empty.
    pub(super) fn force(&mut self, shared: &mut Shared, sequence: i64) {
        self.flow.forced = Some(sequence);
        self.pump.consumer.on_credit(&mut shared.session.txns, None);
    }

    /// Runs the pump with an `answer` from the queue. Without one, sends the waiting deliveries.
    pub(super) fn run(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &Destinations,
        answer: Option<Answer>,
    ) {
        let Shared {
            session,
            output,
            buffers,
            content: body,
            last_delivery,
            ..
        } = shared;
        let flow = &mut self.flow;
        let source = &self.source;
        if flow.is_stopped {
            shared.excess_bytes += flow.end_forced(output);
        }

        let is_open = !session.peer.is_lost && !self.pump.consumer.state().is_halted;
        let mut writer = Writer {
            flow,
            user: &session.peer.user,
            source,
            names,
            output,
            buffers,
            body,
            last_delivery,
            is_open,
        };
        self.pump
            .pump(broker, &mut session.txns, answer, &mut writer);

        if writer.flow.is_withdrawn
            && self.pump.consumer.state().has_pending
            && !self.pump.consumer.state().subscription.browses
        {
            self.pump.consumer.return_pending(broker);
        }
        if !output.fill().has_space && !self.awaits_turn {
            self.awaits_turn = true;
            shared
                .turns
                .push_back((self.flow.channel, self.flow.consumer));
        }
        // An ack that has waited for the end of its large message can take effect now.
        if self.deferred != self.flow.streaming {
            self.settle_deferred(broker, shared);
        }
    }

    pub(super) fn settle_deferred(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        if let Some(delivery) = self.deferred.take() {
            let settlement = Settlement {
                delivery,
                outcome: None,
                confirm: None,
                txn: None,
            };
            self.pump
                .consumer
                .settle(broker, &mut shared.session.txns, settlement);
        }
    }

    fn position(&self, number: i64) -> Option<usize> {
        self.flow
            .sent
            .binary_search_by_key(&number, |sent| sent.number)
            .ok()
    }

    /// Moves the delivery `number` to `held`, and with `is_cumulative` all earlier ones too.
    /// Returns false if the ack is stale, because there is no such delivery.
    pub(super) fn acknowledge(&mut self, number: i64, is_cumulative: bool) -> bool {
        let Some(last) = self.position(number) else {
            return self.flow.needs_no_acks;
        };
        self.guesses = 0;

        let first = if is_cumulative { 0 } else { last };
        let acknowledged = self.flow.sent.drain(first..=last);
        self.held.extend(acknowledged.map(|sent| sent.delivery));
        true
    }

    /// Handles a message that the client has discarded as expired. Returns false if the message is
    /// only partly written, in which case the caller must try again.
    pub(super) fn expire(&mut self, broker: &mut Broker<'_>, number: i64) -> bool {
        let Some(index) = self.position(number) else {
            return true;
        };
        let delivery = self.flow.sent[index].delivery;
        if self.flow.streaming == Some(delivery) {
            self.flow.must_finish = true;
            return false;
        }

        self.flow.sent.remove(index);
        self.pump.consumer.on_expired(broker, delivery);
        true
    }

    /// Returns whether an acknowledged message is partly written, and lets it go on without credit.
    pub(super) fn expedite_acked_stream(&mut self) -> bool {
        self.flow.must_finish = self
            .flow
            .streaming
            .is_some_and(|delivery| self.held.contains(&delivery));
        self.flow.must_finish
    }

    /// Passes the acknowledgements on to the queue. `None` as the outcome removes the messages.
    pub(super) fn release(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        txn: Option<TxnHandle>,
        outcome: Option<&Outcome>,
    ) {
        if self.held.is_empty() {
            return;
        }

        let consumer = &mut self.pump.consumer;
        let txns = &mut shared.session.txns;
        let staged = match txn {
            Some(handle) => consumer.accept_in(broker, txns, handle, self.held.iter().copied()),
            None => 0,
        };

        let removes_at_once = txn.is_none() && outcome.is_none();
        for delivery in self.held.drain(..).skip(staged) {
            if removes_at_once && self.flow.streaming == Some(delivery) {
                self.deferred = Some(delivery);
            } else {
                let settlement = Settlement {
                    delivery,
                    outcome: outcome.cloned(),
                    confirm: None,
                    txn,
                };
                consumer.settle(broker, txns, settlement);
            }
        }
    }

    /// Returns the number of the oldest delivery that the client has not acknowledged.
    pub(super) fn oldest_unacknowledged(&self) -> Option<i64> {
        self.flow.sent.front().map(|sent| sent.number)
    }

    /// Returns whether a failure would dead-letter the oldest unacknowledged delivery.
    pub(super) fn is_at_last_attempt(&self, broker: &Broker<'_>) -> bool {
        let oldest = self.flow.sent.front();
        oldest.is_some_and(|sent| self.pump.consumer.is_last_attempt(broker, sent.attempts))
    }

    /// Gives the oldest unacknowledged delivery back to its queue, flagged as redelivered, unless
    /// it is a redelivery already. This uses no delivery attempt.
    pub(super) fn flag_next(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        if let Some(Sent { delivery, .. }) = self.flow.sent.pop_front_if(|sent| sent.is_first) {
            let outcome = Some(Outcome::returned(ReturnCause::Interrupted));
            let settlement = Settlement {
                delivery,
                outcome,
                confirm: None,
                txn: None,
            };
            self.pump
                .consumer
                .settle(broker, &mut shared.session.txns, settlement);
        }
    }

    /// Returns all deliveries to the queue, because the client has emptied its buffer.
    pub(super) fn take_back_all(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        self.settle_deferred(broker, shared);
        shared.session.txns.transmission.on_rollback();

        self.held.sort_unstable();
        let was_seen = |delivery: DeliveryId| self.held.binary_search(&delivery).is_ok();
        self.pump.take_back(broker, &shared.session.txns, &was_seen);

        self.held.clear();
        self.returned = None;
        self.pump.consumer.take_oldest_staged();
        self.flow.sent.clear();
        self.flow.streaming = None;
        self.flow.must_finish = false;
    }
}

struct Writer<'a> {
    flow: &'a mut Flow,
    user: &'a Principal,
    source: &'a Source,
    names: &'a Destinations,
    output: &'a mut Output,
    buffers: &'a mut Buffers,
    body: &'a mut Vec<u8>,
    last_delivery: &'a mut i64,
    is_open: bool,
}

impl Writer<'_> {
    /// Writes a message, or the header of a large one. Charges the credit and records the delivery.
    fn write(&mut self, broker: &Broker<'_>, delivery: &Delivery, stored: Stored<'_>) {
        let Deliver {
            head,
            deliveries,
            overlay,
            ..
        } = &delivery.message;
        let env = broker.env();
        let flow = &mut *self.flow;
        *self.last_delivery += 1;

        let outgoing = Outgoing {
            delivery: view::Delivery {
                head,
                deliveries: *deliveries,
                overlay: overlay.as_deref(),
            },
            id: *self.last_delivery,
            source: view::Target {
                name: &self.source.address,
                is_topic: self.source.is_subscription(),
            },
            alias_of: &|name| self.names.client_name(broker, self.user, name),
            // The head's times are in the broker time of the node that stores the message. That is
            // this node, unless a browser reads the message from another one, its `holder`.
            wall_offset_ms: env.wall_ms.saturating_sub_unsigned(
                delivery
                    .holder
                    .map_or(env.broker_ms, |holder| holder.broker_ms),
            ),
        };

        // The count includes this delivery, unless a browser only looks at the message.
        let count = i32::from(!flow.browses).saturating_add_unsigned(*deliveries);
        let consumer = flow.consumer;
        let (packet, unsent) = match stored {
            Stored::Whole(content) => (
                Packet::Deliver {
                    message: outgoing.whole(content, self.buffers, self.body),
                    consumer,
                    count,
                },
                0,
            ),
            Stored::Outline(outline) => {
                let header = outgoing.streamed(outline, self.buffers);
                let length = outline.length.cast_signed();
                flow.streaming = delivery.id;
                (
                    Packet::DeliverLarge {
                        consumer,
                        count,
                        length,
                        header,
                    },
                    length,
                )
            }
        };

        let size = packet.encode(flow.channel.into(), self.output.next_frame()) as i64;
        flow.credit -= size;
        flow.resumption = Resumption::Done;
        flow.record_size(size + unsent);

        // A message answers a forced delivery. A message that can expire does not, because the
        // client may discard it and go on waiting.
        if flow.forced.is_some() && head.expires_ms().is_none() {
            flow.forced = None;
        }
        if let Some(id) = delivery.id
            && !flow.needs_no_acks
        {
            flow.sent.push_back(Sent {
                number: outgoing.id,
                delivery: id,
                is_first: *deliveries == 0,
                attempts: delivery.message.past.attempts,
            });
        }
    }
}

impl Sink for Writer<'_> {
    fn target(&self) -> Target {
        Target::Core
    }

    /// Returns the credit for the queue. A drain is requested only once there is credit, because
    /// the client's `ForceDelivery` can arrive before the credit that it has granted earlier.
    fn window(&self) -> Window {
        let credit = self.flow.allowed();
        let is_awaited = self.flow.forced.is_some() || self.flow.resumption == Resumption::Leading;
        Window {
            credit,
            drain: is_awaited && credit > 0,
        }
    }

    fn can_begin(&self) -> bool {
        self.is_open
            && !self.is_suspended()
            && !self.flow.is_stopped
            && self.flow.credit > 0
            && self.flow.resumption != Resumption::Waiting
    }

    /// Only a message that has begun continues in a stopped session.
    fn can_continue(&self) -> bool {
        match self.flow.streaming {
            Some(_) => !self.is_suspended() && (self.flow.credit > 0 || self.flow.must_finish),
            None => self.can_begin(),
        }
    }

    #[inline]
    fn unwritten_bytes(&self) -> usize {
        self.output.unwritten_bytes()
    }

    fn is_suspended(&self) -> bool {
        !self.output.fill().has_space
    }

    fn settles_when_written(&self) -> bool {
        self.flow.needs_no_acks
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
        let packet = Packet::DeliverChunk {
            bytes: &chunk,
            continues: !is_last,
            consumer: self.flow.consumer,
        };
        if is_last || !chunk.is_empty() {
            self.flow.credit -=
                packet.encode(self.flow.channel.into(), self.output.next_frame()) as i64;
        }
        if is_last {
            self.flow.streaming = None;
            self.flow.must_finish = false;
        }
        Ok(())
    }

    fn abort(&mut self) {
        if self.flow.streaming.is_some() {
            self.flow.is_broken = true;
        }
        if self.flow.is_broken {
            self.is_open = false;
        }
    }

    fn drained(&mut self) {
        if self.flow.resumption == Resumption::Leading {
            self.flow.resumption = Resumption::Done;
        }
        self.flow.end_forced(self.output);
    }
}
