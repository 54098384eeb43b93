//! AMQP 0-9-1. The topic is `amq.topic`, and a subscription is a queue that is bound to it.

use super::{Connection, Delivery, Event, Receiver, Transport, unknown_link};
use crate::client::{Lost, Said};
use crate::message::{DUPLICATE_ID, Outgoing};
use crate::topics::TOPIC;
use packhorse_amqp091::{Frame, Method, Properties, Table};
use packhorse_amqp091_client::{BodyAssembler, Login, Publish};
use packhorse_client_core::transaction::Request;
use packhorse_client_core::{Decision, Numbering, Verdict};
use packhorse_history::FanOut;
use std::collections::{BTreeMap, VecDeque};

const FRAME_BYTES: usize = 16 << 10;
/// The channels for confirmed sends and for transactions. Every other consumer has one of its own.
const CONFIRMED: u16 = 1;
const TRANSACTED: u16 = 2;
const EXCHANGE: &str = "amq.topic";
const NO_ARGUMENTS: Table<'_> = Table(&[]);

/// The action to take when a reply arrives.
enum Then {
    Report(Event),
    Confirm {
        link: u64,
        delivery: u32,
    },
    /// No message of the transaction has been returned, so it can commit.
    Commit(u64),
    End {
        link: u64,
        commits: bool,
    },
    Nothing,
}

struct Consumer {
    address: String,
    channel: u16,
    prefetch: u32,
    presettled: bool,
    confirms: bool,
    is_closing: bool,
    /// By delivery tag.
    unacknowledged: BTreeMap<u32, Delivery>,
}

/// A connection of AMQP 0-9-1.
pub struct Amqp091 {
    transport: Transport,
    input: Vec<u8>,
    is_open: bool,
    lacks_queue: bool,
    events: VecDeque<Event>,
    /// The replies that each open channel waits for.
    channels: BTreeMap<u16, VecDeque<Then>>,
    senders: BTreeMap<u64, String>,
    consumers: BTreeMap<u64, Consumer>,
    /// The link and sequence number of each message that waits for its confirm, by its number.
    unconfirmed: BTreeMap<u64, (u64, u64)>,
    published: u64,
    /// What the open transaction has acknowledged.
    in_transaction: Vec<Delivery>,
    arriving: Arriving,
    assembler: BodyAssembler,
}

/// What the frames before its body have said about the message that is arriving.
#[derive(Clone, Copy, Default)]
struct Arriving {
    channel: u16,
    link: u64,
    tag: u32,
    delivery_count: u32,
}

impl Amqp091 {
    /// Starts the login.
    pub fn new(idle_ms: u32, now_ms: u64) -> Amqp091 {
        let login = Login {
            frame_max: FRAME_BYTES as u32,
            heartbeat_seconds: (idle_ms / 3000).max(1) as u16,
            consumer_cancel_notify: true,
            ..Login::guest()
        };
        let mut transport = Transport::new(idle_ms, now_ms);
        login.encode(&mut transport.output);

        Amqp091 {
            transport,
            input: Vec::new(),
            is_open: false,
            lacks_queue: false,
            events: VecDeque::new(),
            channels: BTreeMap::new(),
            senders: BTreeMap::new(),
            consumers: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
            published: 0,
            in_transaction: Vec::new(),
            arriving: Arriving::default(),
            assembler: BodyAssembler::default(),
        }
    }

    /// Opens a channel at its first use.
    fn ensure_open(&mut self, channel: u16) {
        if channel == 0 || self.channels.contains_key(&channel) {
            return;
        }

        self.channels.insert(channel, VecDeque::new());
        self.write(channel, Method::ChannelOpen);
        match channel {
            CONFIRMED => self.write(channel, Method::ConfirmSelect { no_wait: true }),
            TRANSACTED => self.write(channel, Method::TxSelect),
            _ => {}
        }
    }

    fn write(&mut self, channel: u16, method: Method<'_>) {
        self.ensure_open(channel);
        Frame::Method(method).encode(channel, &mut self.transport.output);
    }

    fn call(&mut self, channel: u16, method: Method<'_>, then: Then) {
        self.write(channel, method);
        self.channels.entry(channel).or_default().push_back(then);
    }

    fn finish(&mut self, error: Option<String>) {
        self.transport.is_finished = true;
        self.events.push_back(Event::Closed { error });
    }

    fn consumer(&mut self, link: u64, channel: u16) -> Option<&mut Consumer> {
        self.consumers
            .get_mut(&link)
            .filter(|consumer| consumer.channel == channel && !consumer.is_closing)
    }

    fn on_frame(&mut self, channel: u16, frame: &Frame<'_>) -> Result<(), String> {
        if let Frame::Method(method) = frame {
            return self.on_method(channel, *method);
        }

        if let Frame::Header(_, properties) = frame
            && let Some(headers) = properties.headers
            && let Some(value) = headers.get("x-delivery-count")
            && let Some(count) = value.as_integer()
        {
            self.arriving.delivery_count = count as u32;
        }
        if let Some(body) = self.assembler.push(frame) {
            self.on_message(&body);
        }
        Ok(())
    }

    fn on_message(&mut self, body: &[u8]) {
        let Arriving {
            channel,
            link,
            tag,
            delivery_count,
        } = self.arriving;
        let Some(consumer) = self.consumer(link, channel) else {
            return;
        };

        let mut delivery = Delivery::with_body(link, tag, delivery_count, body);
        delivery.settled = consumer.presettled;
        if !delivery.settled {
            consumer.unacknowledged.insert(tag, delivery.clone());
        }
        self.events.push_back(Event::Delivered(delivery));
    }

    fn on_method(&mut self, channel: u16, method: Method<'_>) -> Result<(), String> {
        match method {
            Method::Start { .. }
            | Method::Tune { .. }
            | Method::ChannelOpenOk
            | Method::TxSelectOk
            | Method::QosOk => {}
            Method::OpenOk => {
                self.is_open = true;
                self.events.push_back(Event::Opened { broker: None });
            }
            Method::CloseOk => self.finish(None),
            Method::Return {
                exchange: EXCHANGE,
                key,
                ..
            } => {
                return Err(format!("the confirmed bindings for {key} are missing"));
            }
            Method::Close {
                code: 501.., text, ..
            } if !text.starts_with("NOT_ALLOWED") => return Err(text.into()),
            Method::Close { code, text, .. }
            | Method::ChannelClose { code, text, .. }
            | Method::Return { code, text, .. } => {
                self.lacks_queue = matches!(code, 312 | 404);
                self.finish(Some(text.into()));
            }
            Method::Cancel { .. } => self.finish(Some("the queue was deleted".into())),
            Method::Deliver {
                consumer,
                tag,
                redelivered,
                ..
            } => {
                let link = consumer
                    .parse()
                    .map_err(|_| format!("there is no consumer {consumer}"))?;
                self.arriving = Arriving {
                    channel,
                    link,
                    tag: tag as u32,
                    delivery_count: redelivered.into(),
                };
            }
            Method::Ack { tag, multiple } => self.on_confirm(tag, multiple, Decision::Accepted),
            Method::Nack { tag, multiple, .. } => {
                self.on_confirm(tag, multiple, Decision::Rejected)
            }
            Method::ChannelCloseOk => self.on_channel_closed(channel),
            _ => {
                let awaited = self
                    .channels
                    .get_mut(&channel)
                    .and_then(VecDeque::pop_front);
                let then = awaited.ok_or_else(|| format!("nothing awaits {method:?}"))?;
                self.on_reply(channel, then);
            }
        }
        Ok(())
    }

    /// Reports the outcome of the publish with this tag, and with `multiple` of all earlier ones too.
    fn on_confirm(&mut self, tag: u64, multiple: bool, decision: Decision) {
        let first = if multiple { 0 } else { tag };
        for (_, (link, sequence)) in self.unconfirmed.extract_if(first..=tag, |_, _| true) {
            self.events.push_back(Event::Outcome {
                link,
                sequence,
                decision,
                reason: String::new(),
            });
        }
    }

    fn on_channel_closed(&mut self, channel: u16) {
        self.channels.remove(&channel);

        let ended = self
            .consumers
            .extract_if(.., |_, consumer| consumer.channel == channel);
        for (link, _) in ended {
            self.events
                .push_back(Event::LinkEnded { link, error: None });
        }
    }

    /// Declares the queue of a durable subscription, and binds it to all prices or only to the high ones.
    fn declare_subscription(&mut self, channel: u16, queue: &str, is_selective: bool) {
        let declare = Method::QueueDeclare {
            queue,
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            no_wait: true,
            arguments: NO_ARGUMENTS,
        };
        self.write(channel, declare);

        let bind = Method::QueueBind {
            queue,
            exchange: EXCHANGE,
            key: if is_selective { "*.high" } else { "prices.#" },
            no_wait: true,
            arguments: NO_ARGUMENTS,
        };
        self.write(channel, bind);
    }

    /// Writes a `basic.publish` with its content.
    fn publish(&mut self, channel: u16, address: &str, message: &Outgoing<'_>) {
        let Outgoing {
            id,
            shape,
            times,
            body,
            ..
        } = *message;
        let (exchange, key) = if address != TOPIC {
            ("", address)
        } else if shape.priority >= FanOut::SELECTED_PRIORITY {
            (EXCHANGE, "prices.high")
        } else {
            (EXCHANGE, "prices.low")
        };

        let name = id.to_string();
        let duplicate_id = (DUPLICATE_ID, name.as_str().into());
        let headers = Table::encode(message.has_duplicate_id.then_some(duplicate_id));
        let ttl = times.ttl_ms.to_string();
        let properties = Properties {
            headers: Some(Table(&headers)),
            delivery_mode: Some(if shape.persistent { 2 } else { 1 }),
            priority: Some(shape.priority),
            expiration: (times.ttl_ms > 0).then_some(ttl.as_bytes()),
            ..Properties::default()
        };

        let publish = Publish {
            exchange,
            key,
            mandatory: true,
            properties,
            body,
        };
        publish.encode(channel, FRAME_BYTES, &mut self.transport.output);
    }

    fn on_reply(&mut self, channel: u16, then: Then) {
        match then {
            Then::Report(event) => self.events.push_back(event),
            Then::Confirm { link, delivery } if self.consumer(link, channel).is_some() => {
                self.events.push_back(Event::Confirmed { link, delivery })
            }
            Then::Commit(link) => self.call(
                channel,
                Method::TxCommit,
                Then::End {
                    link,
                    commits: true,
                },
            ),
            Then::End { link, commits } => {
                self.events.push_back(Event::Answer {
                    link,
                    said: Said::Done,
                });

                // After a rollback the messages are unacknowledged again, and the broker does not resend them.
                for delivery in std::mem::take(&mut self.in_transaction)
                    .into_iter()
                    .filter(|_| !commits)
                {
                    let Some(consumer) = self.consumer(delivery.link, channel) else {
                        continue;
                    };
                    consumer
                        .unacknowledged
                        .insert(delivery.number, delivery.clone());
                    self.events.push_back(Event::Retained(delivery));
                }
            }
            Then::Confirm { .. } | Then::Nothing => {}
        }
    }
}

impl Connection for Amqp091 {
    fn next(&mut self, input: &mut &[u8], now_ms: u64) -> Result<Option<Event>, String> {
        if !input.is_empty() {
            self.transport.received_ms = now_ms;
        }
        let mut bytes = std::mem::take(&mut self.input);
        bytes.extend_from_slice(std::mem::take(input));

        let mut rest = &bytes[..];
        while self.events.is_empty()
            && !self.transport.is_finished
            && let Some((channel, frame)) =
                Frame::decode(&mut rest, FRAME_BYTES).map_err(|error| error.to_string())?
        {
            self.on_frame(channel, &frame)?;
        }

        bytes.drain(..bytes.len() - rest.len());
        self.input = bytes;
        Ok(self.events.pop_front())
    }

    fn is_open(&self) -> bool {
        self.is_open
    }

    fn open_sender(&mut self, link: u64, address: &str, _: Option<&Numbering>) -> Result<(), Lost> {
        self.senders.insert(link, address.into());
        Ok(())
    }

    fn can_send(&self, _link: u64) -> bool {
        self.is_open && self.transport.can_send()
    }

    fn send(&mut self, link: u64, message: &Outgoing<'_>) -> Result<bool, Lost> {
        let address = self.senders.get(&link).ok_or_else(|| unknown_link(link))?;
        let address = address.clone();
        let sequence = message.id.sequence;
        let wants_outcome = !message.shape.settled;

        let channel = if message.tx.is_some() {
            TRANSACTED
        } else {
            CONFIRMED
        };
        self.ensure_open(channel);
        self.publish(channel, &address, message);

        if channel == CONFIRMED {
            self.published += 1;
            if wants_outcome {
                self.unconfirmed.insert(self.published, (link, sequence));
            }
        } else if wants_outcome {
            // A transacted channel has no publisher confirms.
            self.events.push_back(Event::Outcome {
                link,
                sequence,
                decision: Decision::Accepted,
                reason: String::new(),
            });
        }
        Ok(true)
    }

    fn open_receiver(&mut self, link: u64, receiver: &Receiver<'_>) -> Result<(), Lost> {
        // Outside transactions, each consumer has a channel of its own.
        let channel = if receiver.transacted {
            TRANSACTED
        } else {
            TRANSACTED + 1 + link as u16
        };

        let mut queue = receiver.address.to_owned();
        if let Some(name) = receiver.subscription {
            queue = format!("net.topics.{name}");
            self.declare_subscription(channel, &queue, receiver.selector.is_some());
        }

        let qos = Method::Qos {
            prefetch_size: 0,
            prefetch_count: receiver.credit as u16,
            global: false,
        };
        self.write(channel, qos);

        let consume = Method::Consume {
            queue: &queue,
            consumer: &link.to_string(),
            no_local: false,
            no_ack: receiver.presettled,
            exclusive: false,
            no_wait: false,
            arguments: NO_ARGUMENTS,
        };
        let attached = Event::Attached {
            link,
            temporary: None,
        };
        self.call(channel, consume, Then::Report(attached));

        let consumer = Consumer {
            address: receiver.address.into(),
            channel,
            prefetch: receiver.credit,
            presettled: receiver.presettled,
            confirms: receiver.confirms,
            is_closing: false,
            unacknowledged: BTreeMap::new(),
        };
        self.consumers.insert(link, consumer);
        Ok(())
    }

    fn credit(&self, link: u64) -> Option<u32> {
        let consumer = self
            .consumers
            .get(&link)
            .filter(|consumer| !consumer.presettled)?;
        Some(
            consumer
                .prefetch
                .saturating_sub(consumer.unacknowledged.len() as u32),
        )
    }

    fn grant(&mut self, _link: u64, _credit: u32) -> Result<(), Lost> {
        Ok(())
    }

    fn drain(&mut self, link: u64) -> Result<(), Lost> {
        self.events.push_back(Event::Drained { link });
        Ok(())
    }

    fn settle(
        &mut self,
        link: u64,
        delivery: u32,
        verdict: Verdict<'_>,
        tx: Option<&[u8]>,
    ) -> Result<(), Lost> {
        let consumer = self
            .consumers
            .get_mut(&link)
            .ok_or_else(|| unknown_link(link))?;
        let copy = consumer
            .unacknowledged
            .remove(&delivery)
            .ok_or("the delivery is already settled")?;
        let channel = consumer.channel;
        let then = if consumer.confirms {
            Then::Confirm { link, delivery }
        } else {
            Then::Nothing
        };

        let tag = delivery.into();
        let method = if verdict == Verdict::Accept {
            Method::Ack {
                tag,
                multiple: false,
            }
        } else {
            Method::Reject {
                tag,
                requeue: false,
            }
        };
        self.write(channel, method);

        match then {
            _ if tx.is_some() => self.in_transaction.push(copy),
            _ if channel == TRANSACTED => self.call(channel, Method::TxCommit, then),
            Then::Nothing => {}
            // The broker answers a cancel once all before it is durable.
            _ => self.call(
                channel,
                Method::Cancel {
                    consumer: "none",
                    no_wait: false,
                },
                then,
            ),
        }
        Ok(())
    }

    /// Closes a consumer. Only closing its channel returns its messages, so consumers that share a channel end
    /// together.
    fn close_receiver(&mut self, link: u64, _last_seen: Option<u32>) -> Result<(), Lost> {
        let consumer = self
            .consumers
            .get_mut(&link)
            .ok_or_else(|| unknown_link(link))?;
        consumer.is_closing = true;

        let channel = consumer.channel;
        if self
            .consumers
            .values()
            .all(|consumer| consumer.is_closing || consumer.channel != channel)
        {
            let method = Method::ChannelClose {
                code: 200,
                text: "",
                class: 0,
                method: 0,
            };
            self.write(channel, method);
        }
        Ok(())
    }

    fn request(&mut self, link: u64, request: &Request<'_>) -> Result<(), Lost> {
        let round_trip = Method::ChannelFlow { active: true };
        match request {
            Request::Declare => self.call(
                TRANSACTED,
                round_trip,
                Then::Report(Event::Answer {
                    link,
                    said: Said::Declared(b"tx".into()),
                }),
            ),
            Request::Discharge(it) if it.fail => self.call(
                TRANSACTED,
                Method::TxRollback,
                Then::End {
                    link,
                    commits: false,
                },
            ),
            Request::Discharge(_) => self.call(TRANSACTED, round_trip, Then::Commit(link)),
            _ => unreachable!("AMQP 0-9-1 has no {request:?}"),
        }
        Ok(())
    }

    fn close(&mut self, _now_ms: u64) -> Result<(), Lost> {
        for consumer in self.consumers.values_mut() {
            consumer.is_closing = true;
        }

        let method = Method::Close {
            code: 200,
            text: "",
            class: 0,
            method: 0,
        };
        self.write(0, method);
        Ok(())
    }

    fn deadline_ms(&self) -> Option<u64> {
        self.transport.deadline_ms()
    }

    fn flush(&mut self, now_ms: u64) -> Result<(), Lost> {
        if self.transport.tick(now_ms)? {
            Frame::Heartbeat.encode(0, &mut self.transport.output);
        }
        Ok(())
    }

    fn take_output(&mut self, out: &mut Vec<u8>, limit: usize) -> bool {
        self.transport.take_output(out, limit)
    }

    fn is_finished(&self) -> bool {
        self.transport.is_finished
    }

    fn missing_queues(&self) -> Vec<String> {
        let all = self
            .senders
            .values()
            .chain(self.consumers.values().map(|consumer| &consumer.address));
        all.filter(|address| self.lacks_queue && !address.starts_with("topic://"))
            .cloned()
            .collect()
    }
}
