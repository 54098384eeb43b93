//! Publishes the dead letters in [`REROUTING_QUEUE`] to the exchanges that their queues name.
//!
//! A letter is acknowledged once all of its copies are stored. They have a duplicate id, so a crash in between adds none.

use super::{REROUTING_LINK, Sender};
use crate::content::amqp091::{Buffers, Death, Envelope, deaths, describe};
use crate::content::stomp::Outgoing;
use crate::content::{is_standard, needs_conversion, to_amqp10};
use crate::error::{Error, ErrorKind, Throttle};
use crate::links::relay::Addressee;
use crate::links::{Broker, LARGE_FROM_BYTES, Publish, Published, RETURN_SEEN, UNCONVERTIBLE};
use crate::mail::{Answer, CloseReason, Deliver, Pacing, Payload, Principal, REGISTRY, Request, Subscription};
use bytes::Bytes;
use packhorse_lane::wire::Wire;
use packhorse_model::{
    Address, Content, ContentFormat, DuplicateId, Head, HeadFlags, Identity, Outcome, QueueId, QueueName,
    REROUTING_QUEUE, Reason, SortedMap, split_host,
};
use packhorse_queue::{ConsumerId, DeliveryKey, Input};
use std::collections::VecDeque;

/// Maximum letters whose bodies wait here.
const WINDOW: u64 = 32;

/// The progress in copying the file of the first waiting letter.
#[derive(Default)]
struct Copying {
    offset: u64,
    is_reading: bool,
}

pub(super) struct Rerouter {
    source: Option<(QueueId, Option<ConsumerId>)>,
    is_stopped: bool,
    waiting: VecDeque<Deliver>,
    copying: Copying,
    /// Counts the letters that have left `waiting`, in all and at the latest subscription.
    taken: u64,
    taken_before: u64,
    /// The letters that wait for their confirms, by that count.
    published: SortedMap<u64, DeliveryKey>,
    sender: Sender,
    logged: Throttle,
}

impl Default for Rerouter {
    fn default() -> Rerouter {
        Rerouter {
            source: None,
            is_stopped: false,
            waiting: VecDeque::new(),
            copying: Copying::default(),
            taken: 0,
            taken_before: 0,
            published: SortedMap::new(),
            sender: Sender::new(REROUTING_LINK),
            logged: Throttle::default(),
        }
    }
}

impl Rerouter {
    pub(super) fn start(&mut self, broker: &mut Broker<'_>) {
        if let Some(queue) = broker.topology.directory().by_name(REROUTING_QUEUE).map(|queue| queue.id)
            && self.source.is_none_or(|(current, _)| current != queue)
            && broker.cx.shard() == REGISTRY
        {
            self.forget_letters(broker);
            self.source = Some((queue, None));
            let subscription = Subscription { pre_settled: false, browses: false, bridges: false };
            broker.request(queue, Request::Subscribe { from: REROUTING_LINK, subscription, options: Box::default() });
        }
    }

    fn forget_letters(&mut self, broker: &mut Broker<'_>) {
        broker.abort_large(&mut self.sender.producer);
        (self.waiting, self.published, self.copying.offset) = Default::default();
    }

    pub(super) fn on_subscribed(&mut self, broker: &mut Broker<'_>, queue: QueueId, consumer: ConsumerId) {
        (self.source, self.taken_before) = (Some((queue, Some(consumer))), self.taken);
        self.advance(broker);
    }

    pub(super) fn stop(&mut self, broker: &mut Broker<'_>) {
        self.is_stopped = true;
        self.advance(broker);
    }

    pub(super) fn on_answer(&mut self, broker: &mut Broker<'_>, answer: Answer) {
        match answer {
            Answer::Deliver(mut letter) => {
                if let (Content::Body(place), None) = (letter.content, &letter.body) {
                    letter.body = Some(broker.share_body(place));
                }
                self.waiting.push_back(letter);
            }
            Answer::LargeLoaded(chunk) => {
                self.copying.is_reading = false;
                self.pass_on(broker, chunk);
            }
            Answer::Confirmed { first, last } => (first..=last).for_each(|tag| self.settle(broker, tag, Ok(()))),
            Answer::Rejected { tag, error } => self.settle(broker, tag, Err(error)),
            Answer::Producer(signal) => {
                // Only the latest letter can be in the backlog.
                if let Err(error) = self.sender.resume(broker, signal) {
                    self.settle(broker, self.taken, Err(error));
                }
            }
            _ => return,
        }
        self.advance(broker);
    }

    fn advance(&mut self, broker: &mut Broker<'_>) {
        let Some((queue, Some(consumer))) = self.source else { return };
        if self.is_stopped {
            self.forget_letters(broker);
            self.source = Some((queue, None));
            return broker.request(queue, Request::Unsubscribe { consumer, reason: CloseReason::Shutdown });
        }
        while !self.copying.is_reading && !self.sender.has_backlog() && !self.sender.producer.pauses_reading(false) {
            match self.waiting.front() {
                Some(&Deliver { content: Content::Large { id, length }, .. }) => {
                    let start = self.copying.offset;
                    broker.load_chunk(REROUTING_LINK, id, start..length.min(start + LARGE_FROM_BYTES as u64));
                    self.copying.is_reading = true;
                }
                Some(letter) => self.pass_on(broker, letter.body.clone()),
                None => {
                    return broker.request(
                        queue,
                        Request::Credit {
                            consumer,
                            limit: self.taken - self.taken_before + WINDOW,
                            further: 0,
                            drain: false,
                        },
                    );
                }
            }
        }
    }

    /// Takes the next part of the first letter's content, which is `None` if that is unreadable.
    fn pass_on(&mut self, broker: &mut Broker<'_>, part: Option<Bytes>) {
        let (Some((queue, _)), Some(mut letter)) = (self.source, self.waiting.pop_front()) else { return };
        let result = part
            .filter(|part| !part.is_empty() || letter.body.is_some())
            .map(|part| self.write(broker, queue, &mut letter, part));
        if let Some(Ok(None)) = result {
            return self.waiting.push_front(letter);
        }
        (self.taken, self.copying.offset) = (self.taken + 1, 0);
        broker.abort_large(&mut self.sender.producer);
        let Some(result) = result else {
            return broker.request(queue, Request::Input(Input::Unreadable { key: letter.key }));
        };
        self.published.insert(self.taken, letter.key);
        if let Err(error) | Ok(Some(Published::Refused(error))) = result {
            self.settle(broker, self.taken, Err(error));
        }
    }

    /// Returns `None` if more parts must follow.
    fn write(
        &mut self,
        broker: &mut Broker<'_>,
        queue: QueueId,
        letter: &mut Deliver,
        mut part: Bytes,
    ) -> Result<Option<Published>, Error> {
        let is_first = self.copying.offset == 0;
        self.copying.offset += part.len() as u64;
        let is_last = self.copying.offset >= letter.content.length();
        if is_first {
            if is_last
                && needs_conversion(&letter.head)
                && let Ok(Some(converted)) = to_amqp10(&letter.head, &part)
            {
                (part, letter.head.format) = (converted, ContentFormat::Amqp10);
            }
            let timing = HeadFlags::DELAYED
                .with(HeadFlags::ABSOLUTE_EXPIRY)
                .with(HeadFlags::TTL_IMPLIED)
                .with(HeadFlags::TTL_IN_SECONDS);
            letter.head = Head {
                arrived_ms: broker.cx.broker_ms(),
                ttl_ms: 0,
                flags: letter.head.flags.without(timing),
                ..letter.head
            };
            part = self.address(broker, letter, part)?;
        }
        let (Sender { producer, txns, .. }, mut payload) = (&mut self.sender, Payload::Slice(&part));
        if !is_first || !is_last || part.len() > LARGE_FROM_BYTES {
            part.chunks(LARGE_FROM_BYTES).try_for_each(|chunk| broker.write_large(producer, part.slice_ref(chunk)))?;
            if !is_last {
                return Ok(None);
            }
            payload = broker.finish_large(producer);
        }
        let id = DuplicateId::of(&(broker.env().id, (queue.0, letter.key.sequence)).encode());
        let identity = (broker.cx.config.duplicate_ids.max > 0).then_some(Identity::Id(id));
        let message = Publish {
            head: letter.head,
            payload,
            confirm: Some(self.taken + 1),
            identity,
            txn: None,
            pacing: Pacing::Refusable,
        };
        Ok(Some(broker.publish(producer, txns, message)))
    }

    /// Chooses a letter's queues, and returns the start of its new content.
    fn address(&mut self, broker: &mut Broker<'_>, letter: &mut Deliver, start: Bytes) -> Result<Bytes, Error> {
        let history = letter.overlay.as_ref().and_then(|overlay| overlay.dead_letter.as_ref());
        let (queue, reason) = history.map_or(("", Reason::Refused), |it| (it.address.as_str(), it.reason));
        let is_routine = !matches!(reason, Reason::BrokerCrash | Reason::Refused)
            && history.is_some_and(|it| !it.detail.starts_with(UNCONVERTIBLE));
        let declared = broker.topology.exchanges().queues().get(queue).filter(|_| is_routine).cloned();
        let (prefix, queue) = split_host(queue);
        let (head, mut buffers, producer) = (letter.head, Buffers::default(), &mut self.sender.producer);
        let message @ (mut to, properties) = describe(&Outgoing::fields(&head, &start), queue, &mut buffers);
        // What RabbitMQ would drop by accident goes to the broker's dead-letter queue instead.
        let mut fallback = Some(Addressee::Several(vec![Address::Queue(QueueName::new(
            &[prefix, &broker.cx.config.dead_letter_queue].concat(),
        )?)]));
        let route = declared.as_ref().and_then(|it| it.dead_letter_route());
        to = route.map_or(to, |(exchange, key)| Envelope { exchange, key: key.unwrap_or(to.key) });
        let death = Death { queue, reason, message, wall_ms: broker.cx.wall_ms() };
        let content = if is_standard(&head) { death.record(&start, to).into() } else { start.clone() };
        let creator = declared.as_ref().and_then(|it| {
            it.creator.as_ref().map_or(Some(Principal::System), |name| broker.cx.access.principal_from_node(name))
        });
        if declared.is_some() && route.is_none() {
            broker.cx.record_unrouted(queue, "there is no dead-letter exchange for the queue");
            fallback = Some(Addressee::Routed(Vec::new()));
        } else if let Some(creator) = creator.filter(|it| {
            to.exchange.is_empty()
                || broker
                    .cx
                    .access
                    .authorize(it, packhorse_access::Right::Send, &[prefix, to.exchange].concat())
                    .is_ok()
        }) {
            let mut buffers = Buffers::default();
            let headers =
                describe(&Outgoing::fields(&head, &content), queue, &mut buffers).1.headers.unwrap_or_default();
            // A cycle in which no consumer takes part would never end.
            let mut avoided = Vec::from_iter(
                deaths(headers).take_while(|(_, reason, _)| *reason != "rejected").map(|(queue, ..)| queue),
            );
            avoided.extend((reason != Reason::Rejected).then_some(queue));
            producer.user = if to.exchange.is_empty() { creator } else { Principal::System };
            match producer.address_exchange(broker, (prefix, to), headers, &avoided) {
                Ok(routing) if routing.copies > 0 => fallback = None,
                Err(error) if error.kind == ErrorKind::NotJoined => return Err(error),
                _ => {}
            }
            producer.user = Principal::System;
        }
        if let (Some(relay), Some(_)) = (&mut producer.relay, &fallback) {
            relay.next = fallback;
        }
        if is_standard(&head) {
            let flags = if properties.priority.is_some() {
                head.flags.with(HeadFlags::PRIORITY_SAID)
            } else {
                head.flags.without(HeadFlags::PRIORITY_SAID)
            };
            letter.head = Head { priority: properties.priority.unwrap_or(4), flags, ..head };
        }
        Ok(content)
    }

    fn settle(&mut self, broker: &mut Broker<'_>, tag: u64, result: Result<(), Error>) {
        let (Some((queue, _)), Some(key)) = (self.source, self.published.remove(&tag)) else { return };
        if let Err(error) = &result
            && self.logged.admit(error.kind, broker.mono_ms())
        {
            broker.cx.outbox.warn(format!(
                "a dead letter cannot reach its exchange's queues and will be tried again: {}",
                error.text
            ));
        }
        broker.request(
            queue,
            Request::Settle {
                key,
                outcome: if result.is_ok() { Outcome::Acknowledge } else { RETURN_SEEN },
                receipt: None,
            },
        );
    }
}
