//! Artemis Core with individual acknowledgements. Consumers ask for one message at a time, as with a window of 0.

use super::{Connection, Delivery, Event, Receiver, SCHEDULED_DELAY, Transport, unknown_link};
use crate::client::{Lost, Said};
use crate::message::{DUPLICATE_ID, Outgoing};
use packhorse_artemis::{
    ANYCAST, BodyEnd, CONTROL_CHANNEL, Frame, HANDSHAKE, Header, MULTICAST, Message, NewConsumer,
    NewQueue, NewSession, PING_CHANNEL, Packet, PropertyWriter, QueueAttributes, Text, Trailing,
    VERSION, Value, kind, property,
};
use packhorse_client_core::transaction::Request;
use packhorse_client_core::{Decision, Numbering, Verdict};
use std::collections::{BTreeMap, VecDeque};

/// The channels of the three sessions.
const PLAIN: i64 = 10;
const TRANSACTED: i64 = 11;
const PRE_ACKNOWLEDGED: i64 = 12;
const CHUNK_BYTES: usize = 100 << 10;
const QUEUE_EXISTS: i32 = 101;

/// A packet that waits for its response.
#[derive(Debug)]
enum Pending {
    Nothing,
    Event(Event),
    Send { link: u64, sequence: u64 },
    Ack { consumer: i64, delivery: u32 },
    Close,
}

#[derive(Default)]
struct Consumer {
    link: u64,
    channel: i64,
    prefetch: u32,
    confirms: bool,
    browses: bool,
    is_asking: bool,
    last_number: u32,
    /// The broker's number for each delivery.
    unacknowledged: BTreeMap<u32, i64>,
    arriving: Arriving,
}

/// A message whose parts are arriving.
#[derive(Default)]
struct Arriving {
    /// The broker's number for the message.
    message_id: i64,
    delivery_count: i32,
    body: Vec<u8>,
}

impl Consumer {
    /// Turns the message that has arrived into a delivery, and remembers it until it is acknowledged.
    fn complete_delivery(&mut self) -> Delivery {
        self.last_number += 1;
        self.is_asking = false;

        // The count includes this delivery, except for a browser.
        let earlier_deliveries = self.arriving.delivery_count as u32 - u32::from(!self.browses);
        let mut delivery = Delivery::with_body(
            self.link,
            self.last_number,
            earlier_deliveries,
            &self.arriving.body,
        );

        delivery.settled = self.channel == PRE_ACKNOWLEDGED;
        if !delivery.settled {
            self.unacknowledged
                .insert(delivery.number, self.arriving.message_id);
        }
        delivery
    }
}

/// Writes the properties that carry a message's delay, duplicate id and labels.
fn put_optional_properties(message: &Outgoing<'_>, properties: &mut PropertyWriter<'_>) {
    let Outgoing {
        id, labels, times, ..
    } = *message;

    if times.delay_ms > 0 {
        properties.put_text(SCHEDULED_DELAY, &[&times.delay_ms.to_string()]);
    }
    if message.has_duplicate_id {
        properties.put_text(DUPLICATE_ID, &[&id.to_string()]);
    }
    if let Some(color) = labels.color {
        properties.put_text(property::TYPE, &[color]);
    }
    if let Some(group) = labels.group {
        properties.put_text(property::GROUP_ID, &[group]);
    }
    if labels.closes_group {
        properties.put_text(property::GROUP_SEQUENCE, &["-1"]);
    }
}

/// A Core connection.
pub struct Core {
    transport: Transport,
    input: Vec<u8>,
    /// Unique among connections.
    name: String,
    client_id: Option<String>,
    is_open: bool,
    events: VecDeque<Event>,
    pending: BTreeMap<i64, VecDeque<Pending>>,
    senders: BTreeMap<u64, String>,
    consumers: BTreeMap<i64, Consumer>,
    last_id: i64,
    open_sessions: u32,
}

fn routed(address: &str) -> (&str, i8) {
    address
        .strip_prefix("topic://")
        .map_or((address, ANYCAST), |topic| (topic, MULTICAST))
}

impl Core {
    /// Starts the login.
    pub fn new(name: String, client_id: Option<String>, idle_ms: u32, now_ms: u64) -> Core {
        let (input, events, pending, senders, consumers) = Default::default();
        let transport = Transport::new(idle_ms, now_ms);
        let mut core = Core {
            transport,
            input,
            name,
            client_id,
            is_open: false,
            events,
            pending,
            senders,
            consumers,
            last_id: 0,
            open_sessions: 3,
        };

        core.transport.output.extend(HANDSHAKE);
        let packet = Packet::Ping {
            ttl_ms: idle_ms.into(),
        };
        core.write(PING_CHANNEL, &packet, None);

        for channel in [PLAIN, TRANSACTED, PRE_ACKNOWLEDGED] {
            let mut session = NewSession {
                name: core.name.clone(),
                channel,
                version: VERSION,
                confirmation_window: -1,
                ..NewSession::default()
            };
            session.auto_commit_sends = channel != TRANSACTED;
            session.auto_commit_acks = channel != TRANSACTED;
            session.pre_acknowledge = channel == PRE_ACKNOWLEDGED;
            core.write(
                CONTROL_CHANNEL,
                &Packet::CreateSession { session },
                Some(Pending::Nothing),
            );
            core.write(channel, &Packet::Start, None);
        }

        let value = core.client_id.as_ref().unwrap_or(&core.name).clone();
        let claim = Packet::UniqueMetadata {
            key: "jms-client-id".into(),
            value,
            responds: true,
        };
        core.write(
            PLAIN,
            &claim,
            Some(Pending::Event(Event::Opened { broker: None })),
        );
        core
    }

    fn write(&mut self, channel: i64, packet: &Packet<'_>, pending: Option<Pending>) {
        packet.encode(channel, &mut self.transport.output);
        self.pending.entry(channel).or_default().extend(pending);
    }

    fn finish(&mut self, error: Option<String>) {
        self.transport.is_finished = true;
        self.events.push_back(Event::Closed { error });
    }

    fn consumer(&mut self, link: u64) -> Result<(i64, &mut Consumer), Lost> {
        self.consumers
            .iter_mut()
            .find(|(_, consumer)| consumer.link == link)
            .map(|(id, consumer)| (*id, consumer))
            .ok_or_else(|| unknown_link(link))
    }

    /// Returns `used` bytes of credit, and asks for the next message if the prefetch allows one.
    fn ask(&mut self, id: i64, used: usize) {
        let Some(consumer) = self.consumers.get_mut(&id) else {
            return;
        };

        let asks = consumer.unacknowledged.len() < consumer.prefetch as usize
            && !std::mem::replace(&mut consumer.is_asking, true);
        let channel = consumer.channel;
        let bytes = used as i32 + i32::from(asks);

        if bytes > 0 {
            let packet = Packet::ConsumerCredit {
                consumer: id,
                bytes,
            };
            self.write(channel, &packet, None);
        }
    }

    fn on_part(
        &mut self,
        id: i64,
        start: Option<(i64, i32)>,
        bytes: &[u8],
        is_last: bool,
        size: usize,
    ) {
        let Some(consumer) = self.consumers.get_mut(&id) else {
            return;
        };

        if let Some((message_id, delivery_count)) = start {
            consumer.arriving = Arriving {
                message_id,
                delivery_count,
                body: Vec::new(),
            };
        }
        consumer.arriving.body.extend(bytes);

        if is_last {
            let delivery = consumer.complete_delivery();
            self.events.push_back(Event::Delivered(delivery));
        }
        self.ask(id, size - usize::from(is_last));
    }

    /// Writes a large message, except for the empty chunk that ends it.
    fn write_large(&mut self, channel: i64, header: Header<'_>, body: &[u8]) {
        self.write(channel, &Packet::SendLarge { header }, None);

        for bytes in body.chunks(CHUNK_BYTES) {
            let chunk = Packet::SendChunk {
                bytes,
                end: BodyEnd(None),
                responds: false,
                correlation: 0,
            };
            self.write(channel, &chunk, None);
        }
    }

    /// Creates the queue that the consumer with this id will read, unless it exists. Returns the queue's name.
    fn create_queue(&mut self, channel: i64, id: i64, receiver: &Receiver<'_>) -> String {
        let (address, routing) = routed(receiver.address);
        let (name, durable) = if routing == ANYCAST {
            (address.to_owned(), true)
        } else if let (Some(subscription), Some(client)) = (receiver.subscription, &self.client_id)
        {
            let escape = |part: &str| part.replace('.', r"\.");
            (format!("{}.{}", escape(client), escape(subscription)), true)
        } else {
            (format!("{}-{id}", self.name), false)
        };

        // Only a subscription's queue has a filter of its own.
        let selector = receiver.selector.filter(|_| routing == MULTICAST);
        let mut address_bytes = Vec::new();
        let mut name_bytes = Vec::new();
        let mut filter_bytes = Vec::new();
        let queue = NewQueue {
            address: Text::new(address, &mut address_bytes),
            name: Text::new(&name, &mut name_bytes),
            filter: selector.map(|text| Text::new(text, &mut filter_bytes)),
            durable,
        };

        let create = Packet::CreateQueue {
            queue,
            temporary: !durable,
            responds: true,
            auto_created: true,
            routing,
            max_consumers: -1,
            purges: false,
            attributes: QueueAttributes::default(),
        };
        self.write(channel, &create, Some(Pending::Nothing));
        name
    }

    fn on_frame(
        &mut self,
        Frame {
            channel,
            packet,
            size,
        }: Frame<'_>,
    ) -> Result<(), String> {
        match packet {
            Packet::Ping { .. } => {}
            Packet::Deliver {
                message,
                consumer,
                count,
            } => self.on_part(
                consumer,
                Some((message.header.id, count)),
                message.body,
                true,
                size,
            ),
            Packet::DeliverLarge {
                consumer,
                count,
                header,
                ..
            } => self.on_part(consumer, Some((header.id, count)), &[], false, size),
            Packet::DeliverChunk {
                bytes,
                continues,
                consumer,
            } => self.on_part(consumer, None, bytes, !continues, size),
            Packet::ConsumerEnded { .. } => {
                self.finish(Some("the broker has ended a consumer".into()))
            }
            _ => {
                let pending = self
                    .pending
                    .entry(channel)
                    .or_default()
                    .pop_front()
                    .ok_or_else(|| format!("nothing awaits {packet:?}"))?;
                let error = if let Packet::Exception { code, text, .. } = packet {
                    text.filter(|_| code != QUEUE_EXISTS)
                } else {
                    None
                };
                self.on_response(pending, error);
            }
        }
        Ok(())
    }

    fn on_response(&mut self, pending: Pending, error: Option<String>) {
        match (pending, error) {
            (Pending::Send { link, sequence }, error) => {
                let decision = if error.is_some() {
                    Decision::Rejected
                } else {
                    Decision::Accepted
                };
                self.events.push_back(Event::Outcome {
                    link,
                    sequence,
                    decision,
                    reason: error.clone().unwrap_or_default(),
                });
                if error.is_some() {
                    self.finish(error);
                }
            }
            (_, error @ Some(_)) => self.finish(error),
            (Pending::Nothing, _) => {}
            (Pending::Event(event), _) => {
                self.is_open = true;
                if let Event::Attached { link, .. } = event
                    && let Ok((id, _)) = self.consumer(link)
                {
                    self.ask(id, 0);
                }
                self.events.push_back(event);
            }
            (Pending::Ack { consumer, delivery }, _) => {
                if let Some(&Consumer { link, .. }) = self.consumers.get(&consumer) {
                    self.events.push_back(Event::Confirmed { link, delivery });
                }
            }
            (Pending::Close, _) if self.open_sessions > 1 => self.open_sessions -= 1,
            (Pending::Close, _) => self.finish(None),
        }
    }
}

impl Connection for Core {
    fn next(&mut self, input: &mut &[u8], now_ms: u64) -> Result<Option<Event>, String> {
        if !input.is_empty() {
            self.transport.received_ms = now_ms;
        }
        let mut bytes = std::mem::take(&mut self.input);
        let mut used = 0;
        bytes.extend(std::mem::take(input));

        // A broker that stops or stalls before it has read the handshake greets in OpenWire.
        if !self.is_open && !self.transport.is_finished && bytes.get(5..13) == Some(b"ActiveMQ") {
            self.finish(Some("the broker has not read the handshake".into()));
        }

        while self.events.is_empty()
            && !self.transport.is_finished
            && let Some(frame) =
                Frame::decode(&bytes[used..], usize::MAX).map_err(|error| error.to_string())?
        {
            used += frame.size;
            self.on_frame(frame)?;
        }

        bytes.drain(..used);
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
        let Outgoing {
            id, shape, body, ..
        } = *message;
        let target = self.senders.get(&link).ok_or_else(|| unknown_link(link))?;
        let (address, routing) = routed(target);

        let mut property_bytes = Vec::new();
        let mut properties = PropertyWriter::new(&mut property_bytes);
        properties.put(property::ROUTING_TYPE, Value::Byte(routing));
        put_optional_properties(message, &mut properties);

        let mut address_bytes = Vec::new();
        let header = Header {
            address: Some(Text::new(address, &mut address_bytes)),
            kind: kind::BYTES,
            durable: shape.persistent,
            priority: shape.priority,
            expiration: message.expires_wall_ms.unwrap_or(0),
            properties: properties.finish(),
            ..Header::default()
        };

        let channel = if message.tx.is_some() {
            TRANSACTED
        } else {
            PLAIN
        };
        let responds = !shape.settled;
        let last_packet = if body.len() <= CHUNK_BYTES {
            Packet::Send {
                message: Message { body, header },
                responds,
                correlation: 0,
            }
        } else {
            self.write_large(channel, header, body);
            Packet::SendChunk {
                bytes: &[],
                end: BodyEnd(Some(body.len() as i64)),
                responds,
                correlation: 0,
            }
        };

        let pending = Pending::Send {
            link,
            sequence: id.sequence,
        };
        self.write(channel, &last_packet, responds.then_some(pending));
        Ok(true)
    }

    fn open_receiver(&mut self, link: u64, receiver: &Receiver<'_>) -> Result<(), Lost> {
        assert!(
            !receiver.exclusive,
            "a Core consumer cannot ask to be exclusive"
        );

        self.last_id += 1;
        let id = self.last_id;
        let channel = if receiver.transacted {
            TRANSACTED
        } else if receiver.presettled {
            PRE_ACKNOWLEDGED
        } else {
            PLAIN
        };
        let queue = self.create_queue(channel, id, receiver);

        let mut queue_bytes = Vec::new();
        let mut filter_bytes = Vec::new();
        let consumer = NewConsumer {
            id,
            queue: Text::new(&queue, &mut queue_bytes),
            filter: receiver
                .selector
                .map(|text| Text::new(text, &mut filter_bytes)),
            browses: receiver.browses,
            responds: true,
            priority: receiver.priority.into(),
        };
        let attached = Pending::Event(Event::Attached {
            link,
            temporary: None,
        });
        self.write(
            channel,
            &Packet::CreateConsumer { consumer },
            Some(attached),
        );

        let consumer = Consumer {
            link,
            channel,
            prefetch: receiver.credit,
            confirms: receiver.confirms,
            browses: receiver.browses,
            ..Consumer::default()
        };
        self.consumers.insert(id, consumer);
        Ok(())
    }

    fn credit(&self, link: u64) -> Option<u32> {
        let consumer = self
            .consumers
            .values()
            .find(|consumer| consumer.link == link && consumer.channel != PRE_ACKNOWLEDGED)?;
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
        let (consumer, state) = self.consumer(link)?;
        assert!(
            verdict == Verdict::Accept && tx.is_some() == (state.channel == TRANSACTED),
            "Core has no {verdict:?} in {tx:?}"
        );

        let id = state
            .unacknowledged
            .remove(&delivery)
            .ok_or("the delivery is already settled")?;
        let channel = state.channel;
        let responds = state.confirms && tx.is_none();
        let packet = Packet::AcknowledgeOne {
            consumer,
            id,
            responds,
        };
        self.write(
            channel,
            &packet,
            responds.then_some(Pending::Ack { consumer, delivery }),
        );
        self.ask(consumer, 0);
        Ok(())
    }

    fn close_receiver(&mut self, link: u64, _last_seen: Option<u32>) -> Result<(), Lost> {
        let (consumer, &mut Consumer { channel, .. }) = self.consumer(link)?;
        self.consumers.remove(&consumer);
        self.write(
            channel,
            &Packet::CloseConsumer { consumer },
            Some(Pending::Event(Event::LinkEnded { link, error: None })),
        );
        Ok(())
    }

    fn request(&mut self, link: u64, request: &Request<'_>) -> Result<(), Lost> {
        match request {
            // Any round trip will do, because a transaction begins with its first work.
            Request::Declare => {
                self.last_id += 1;
                let said = Said::Declared(format!("tx-{}", self.last_id).into());
                self.write(
                    TRANSACTED,
                    &Packet::XaGetTimeout,
                    Some(Pending::Event(Event::Answer { link, said })),
                );
            }
            Request::Discharge(discharge) if discharge.fail => {
                self.write(TRANSACTED, &Packet::Stop, Some(Pending::Nothing));
                let packet = Packet::Rollback {
                    has_seen_next: false,
                };
                self.write(
                    TRANSACTED,
                    &packet,
                    Some(Pending::Event(Event::Answer {
                        link,
                        said: Said::Done,
                    })),
                );
            }
            Request::Discharge(_) => self.write(
                TRANSACTED,
                &Packet::Commit {
                    correlation: Trailing(Some(0)),
                },
                Some(Pending::Event(Event::Answer {
                    link,
                    said: Said::Done,
                })),
            ),
            _ => unreachable!("this client has no {request:?}"),
        }
        Ok(())
    }

    fn close(&mut self, _now_ms: u64) -> Result<(), Lost> {
        self.consumers.clear();
        for channel in [PLAIN, TRANSACTED, PRE_ACKNOWLEDGED] {
            self.write(channel, &Packet::Close, Some(Pending::Close));
        }
        Ok(())
    }

    fn deadline_ms(&self) -> Option<u64> {
        self.transport.deadline_ms()
    }

    fn flush(&mut self, now_ms: u64) -> Result<(), Lost> {
        if self.transport.tick(now_ms)? {
            let packet = Packet::Ping {
                ttl_ms: self.transport.idle_ms.cast_signed(),
            };
            self.write(PING_CHANNEL, &packet, None);
        }
        Ok(())
    }

    fn take_output(&mut self, out: &mut Vec<u8>, limit: usize) -> bool {
        self.transport.take_output(out, limit)
    }

    fn is_finished(&self) -> bool {
        self.transport.is_finished
    }
}
