//! `MESSAGE`. Frames cannot be interleaved, so a connection sends one large message at a time.

use super::Connection;
use super::input::Wait;
use super::subscribe::{AckMode, Subscriber};
use crate::content;
use crate::content::stomp::{Delivery, Outgoing};
use crate::content::stream::{Progress, Target};
use crate::links::{Broker, DeliveryId, Settlement};
use crate::mail::{CloseReason, Deliver};
use bytes::Bytes;
use packhorse_model::{Content, EntryKey};
use packhorse_stomp::{Command, Version};

const OPEN: &str = "the subscriber is open";

/// A delivery that is being sent.
struct Sending {
    subscriber: u32,
    id: DeliveryId,
    deliver: Deliver,
}

impl Sending {
    fn delivery(&self) -> Delivery<'_> {
        let Deliver { head, deliveries, overlay, .. } = &self.deliver;
        Delivery { head, deliveries: *deliveries, overlay: overlay.as_deref() }
    }
}

/// A large message that is sent in chunks.
pub(super) struct Download {
    sending: Sending,
    /// The headers are written, and each chunk follows as it is read.
    has_begun: bool,
}

impl Connection {
    pub(super) fn is_mid_frame(&self) -> bool {
        self.download.as_ref().is_some_and(|download| download.has_begun)
    }

    fn can_deliver(&self, broker: &Broker<'_>) -> bool {
        self.has_space(broker) && self.download.is_none()
    }

    pub(super) fn on_deliver(&mut self, broker: &mut Broker<'_>, generation: u32, deliver: Deliver) {
        let can_deliver = self.can_deliver(broker);
        // The queue takes back the deliveries of a closed link.
        let Some(subscriber) = self.subscribers.get_mut(&generation) else { return };
        let can_send = can_deliver && subscriber.window().credit > 0;
        let Some(deliver) = broker.on_deliver(&mut subscriber.consumer, deliver, can_send) else {
            return self.serve(broker, generation);
        };
        self.send(broker, generation, deliver);
        // A large message does not use credit until its frame begins, and the next one must not wait behind it.
        if self.download.is_some() {
            return self.serve(broker, generation);
        }
        let subscriber = self.subscribers.get_mut(&generation).expect(OPEN);
        let window = subscriber.window();
        broker.regrant(&mut subscriber.consumer, || window);
    }

    pub(super) fn on_drained(&mut self, broker: &mut Broker<'_>, generation: u32, limit: u64) {
        if let Some(subscriber) = self.subscribers.get_mut(&generation) {
            let window = subscriber.window();
            broker.on_drained(&mut subscriber.consumer, limit, window);
            self.serve(broker, generation);
        }
    }

    /// Sends what waits for a subscriber, and passes its credit on. If it may not write, it joins the blocked ones.
    pub(super) fn serve(&mut self, broker: &mut Broker<'_>, generation: u32) {
        loop {
            let can_deliver = self.can_deliver(broker);
            let subscriber = self.subscribers.get_mut(&generation).expect(OPEN);
            if !can_deliver || !self.receipts.is_durable(subscriber.terms.receipt) {
                self.blocked.extend(subscriber.consumer.set_blocked(true).then_some(generation));
            } else if subscriber.window().credit > 0
                && let Some(deliver) = subscriber.consumer.pop_pending()
            {
                self.send(broker, generation, deliver);
                continue;
            } else if subscriber.consumer.take_drained() && std::mem::take(&mut subscriber.terms.prefetch) > 0 {
                let mut frame = self.output.frame(Command::Message);
                frame.header("subscription", &subscriber.terms.id).header("destination", &subscriber.terms.destination);
                frame.header("message-id", 0).header("browser", "end").finish(&[]);
            }
            let window = subscriber.window();
            return broker.grant(&mut subscriber.consumer, window);
        }
    }

    /// Reads more of a large message, or lets the blocked subscribers take turns.
    pub(super) fn continue_deliveries(&mut self, broker: &mut Broker<'_>) {
        if let Some(download) = self.download.as_ref().filter(|download| download.has_begun)
            && self.output.len() < broker.config().max_output_bytes
            && let Some(subscriber) = self.subscribers.get_mut(&download.sending.subscriber)
        {
            broker.read_large(&mut subscriber.consumer);
        }
        for _ in 0..self.blocked.len() {
            let can_deliver = self.can_deliver(broker);
            let Some(generation) = self.blocked.pop_front_if(|_| can_deliver) else { break };
            let subscriber = self.subscribers.get_mut(&generation).expect(OPEN);
            if self.receipts.is_durable(subscriber.terms.receipt) {
                subscriber.consumer.set_blocked(false);
                self.serve(broker, generation);
            } else {
                self.blocked.push_back(generation);
            }
        }
    }

    fn send(&mut self, broker: &mut Broker<'_>, subscriber: u32, deliver: Deliver) {
        let consumer = &mut self.subscribers.get_mut(&subscriber).expect(OPEN).consumer;
        let id = consumer.begin_delivery(&mut self.txns, &deliver).0.expect("no subscriber is pre-settled");
        let sending = Sending { subscriber, id, deliver };
        if let Deliver { content: Content::Body(place), body, head, key, .. } = &sending.deliver {
            let content = body.clone().unwrap_or_else(|| broker.share_body(*place));
            match if content::needs_conversion(head) { content::to_amqp10(head, &content) } else { Ok(Some(content)) } {
                Ok(Some(content)) => {
                    self.begin_frame(broker, &sending, &Outgoing::whole(sending.delivery(), &content));
                    return self.end_frame(broker, &sending);
                }
                Ok(None) => {}
                Err(error) => return broker.reject_unconvertible(consumer, *key, Some(id), &error.into()),
            }
        }
        broker.begin_conversion(consumer, &sending.deliver, Some(id), Target::Stomp);
        self.download = Some(Box::new(Download { sending, has_begun: false }));
    }

    /// Writes the headers and as much of the body as `message` has.
    fn begin_frame(&mut self, broker: &Broker<'_>, sending: &Sending, message: &Outgoing<'_>) {
        let Subscriber { consumer, terms, unacked, unacked_bytes } =
            self.subscribers.get_mut(&sending.subscriber).expect(OPEN);
        // Before version 1.2 an `ACK` has only this id, so one that a producer has repeated would name the wrong message.
        let is_ambiguous =
            |id: &str| self.output.version < Version::V1_2 && self.unacked.has_message(id, sending.subscriber);
        let message_id = message.message_id().filter(|id| !is_ambiguous(id)).unwrap_or_else(|| {
            let entry = EntryKey { queue: consumer.queue(), sequence: sending.deliver.key.sequence };
            content::generated_id(broker.id(), entry, &sending.deliver.head, &mut String::new()).to_string().into()
        });
        let ack_id = self.unacked.next_id(sending.subscriber);
        if terms.ack != AckMode::Auto && !terms.browses {
            let bytes = message.body.len() as u64 + message.unread;
            self.unacked.insert(ack_id, &message_id, sending.id, bytes);
            (*unacked, *unacked_bytes) = (*unacked + 1, *unacked_bytes + bytes);
        }
        let has_ack = terms.ack != AckMode::Auto && self.output.version >= Version::V1_2;
        let mut frame = self.output.frame(Command::Message);
        frame
            .header("subscription", &terms.id)
            .header("message-id", &message_id)
            .optional("ack", has_ack.then_some(ack_id));
        match terms.has_wildcards.then(|| message.topic()).flatten() {
            Some(topic) => frame.header("destination", topic),
            None => frame.header("destination", &terms.destination),
        };
        if consumer.queue().has_virtual_topic() && !message.is_dead_letter() {
            frame.optional("original-destination", message.destination().filter(|target| target.is_topic));
        }
        match message.reply_to() {
            Some(target) if let Some(alias) = self.temporaries.alias(target) => frame.header("reply-to", alias),
            target => frame.optional("reply-to", target),
        };
        message.put_headers(&mut frame, broker.wall_ms().saturating_sub_unsigned(broker.broker_ms()));
        frame.begin_body(&message.body);
    }

    fn end_frame(&mut self, broker: &mut Broker<'_>, sending: &Sending) {
        self.output.end_frame();
        let Subscriber { consumer, terms, .. } = self.subscribers.get_mut(&sending.subscriber).expect(OPEN);
        broker.end_delivery(consumer);
        if terms.ack == AckMode::Auto || terms.browses {
            let settlement = Settlement { delivery: sending.id, outcome: None, confirm: None, txn: None };
            broker.settle(consumer, &mut self.txns, settlement);
        }
    }

    pub(super) fn on_large_loaded(&mut self, broker: &mut Broker<'_>, generation: u32, chunk: Option<Bytes>) {
        let Some(mut download) = self.download.take_if(|_| self.subscribers.contains_key(&generation)) else { return };
        let Download { sending, has_begun } = &mut *download;
        let consumer = &mut self.subscribers.get_mut(&generation).expect(OPEN).consumer;
        let is_done = match broker.on_large_loaded(consumer, chunk) {
            Some(Progress::Preparing) => false,
            Some(Progress::Ready(outline)) => {
                self.begin_frame(broker, sending, &Outgoing::streamed(sending.delivery(), &outline));
                *has_begun = true;
                false
            }
            Some(Progress::Chunk(chunk)) => {
                self.output.append(&chunk);
                let is_done = !consumer.has_unread();
                if is_done {
                    self.end_frame(broker, sending);
                }
                is_done
            }
            None if *has_begun => {
                self.expel(broker, CloseReason::Stolen, "the large message that was being sent is damaged or gone");
                false
            }
            None => true,
        };
        if !is_done {
            self.download = Some(download);
            return;
        }
        // A frame that waits, receipts and the other subscribers all come before this one's next message.
        self.wait.take_if(|wait| *wait == Wait::Download);
        let consumer = &mut self.subscribers.get_mut(&generation).expect(OPEN).consumer;
        self.blocked.extend(consumer.set_blocked(true).then_some(generation));
    }
}
