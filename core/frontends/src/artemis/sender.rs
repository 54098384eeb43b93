//! The messages that a channel sends, and the credit for them.

use super::destinations::{Destinations, prefix};
use super::replies::Reply;
use super::shared::{Shared, Wait};
use super::{Stop, refuse};
use bytes::Bytes;
use packhorse_artemis::{Header, MULTICAST, Message, Packet, Text, Value, Wire, property};
use packhorse_content::artemis::{Buffers, Incoming};
use packhorse_content::stream::{CoreLimits, Importer};
use packhorse_content::view::{Arrival, Target};
use packhorse_content::{MAX_WHOLE_BYTES, stored_user_id};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{LinkRef, OnDuplicate, Pacing, Receipt, TxnHandle};
use packhorse_model::{Identity, SortedMap};
use packhorse_session::links::{Broker, LinkSpec, Producer, Published, Spool, SpoolReader};
use packhorse_session::session::{self, Body, KEPT_BYTES, Link};

/// Returns the limit for a message as the client encodes it, which takes two bytes for each letter.
fn max_encoded_bytes(broker: &Broker<'_>) -> u64 {
    broker
        .env()
        .config
        .max_message_bytes
        .saturating_mul(2)
        .min(MAX_WHOLE_BYTES)
}

/// Appends bytes to a spooled body. A body that exceeds the size limit is refused, and its further
/// bytes are only counted. `link` may be any link of the connection.
pub(super) fn append_body(broker: &mut Broker<'_>, link: LinkRef, body: &mut Spool, bytes: &[u8]) {
    let limit = max_encoded_bytes(broker);
    let length = body.length() + bytes.len() as u64;
    if length > limit {
        let rule = "twice limits.max_message_bytes, and at most 256 MiB";
        let text = format!("a Core message must have at most {limit} bytes ({rule}), got {length}");
        body.refuse(broker, Error::new(ErrorKind::Invalid, text));
    }
    body.append(broker, link, bytes);
}

/// A message that arrives in chunks.
struct LargeMessage {
    /// The message's header, in its wire form.
    header: Vec<u8>,
    body: Spool,
}

/// The body of a complete message.
enum SentBody<'a> {
    Memory(&'a [u8]),
    Spooled(&'a mut Spool),
}

/// Describes a message whose stored form has been written to a buffer.
struct Encoded {
    arrival: Arrival,
    /// The offset of the content in the buffer.
    start: usize,
    /// Set for a large body, which this converts later. The buffer then holds only the fields.
    importer: Option<Box<Importer>>,
}

impl SentBody<'_> {
    /// Encodes the message's stored form into `out`.
    #[inline]
    fn encode(
        &self,
        incoming: &Incoming<'_>,
        buffers: &mut Buffers,
        out: &mut Vec<u8>,
    ) -> Result<Encoded, Error> {
        let length = match self {
            SentBody::Memory(bytes) => match incoming.encode(bytes, buffers, out)? {
                Some((arrival, start)) => {
                    return Ok(Encoded {
                        arrival,
                        start,
                        importer: None,
                    });
                }
                None => bytes.len() as u64,
            },
            SentBody::Spooled(spool) => spool.length(),
        };

        let (arrival, start, importer) = incoming.import(length, buffers, out)?;
        Ok(Encoded {
            arrival,
            start,
            importer: Some(Box::new(importer)),
        })
    }

    fn open_reader(self, broker: &mut Broker<'_>) -> Result<SpoolReader, Error> {
        match self {
            SentBody::Memory(bytes) => Ok(SpoolReader::Memory(Bytes::copy_from_slice(bytes))),
            SentBody::Spooled(spool) => spool.open_reader(broker),
        }
    }
}

#[derive(Default)]
pub(super) struct Sender {
    /// Carries the messages of all producers of the channel.
    pub(super) relay: Option<Box<Producer>>,
    large: Option<Box<LargeMessage>>,
    address: Vec<u8>,
    target: String,
}

impl Sender {
    pub(super) fn buffered_bytes(&self) -> usize {
        self.large
            .as_ref()
            .map_or(0, |large| large.header.len() + large.body.buffered_bytes())
    }

    /// Opens the channel's producer, unless it is open. The connection id in the message's `header`
    /// becomes the producer's client id, because `noLocal` subscriptions filter by that id.
    pub(super) fn open_relay(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        channel: u32,
        header: &Header<'_>,
    ) -> Result<(), Stop> {
        if self.relay.is_some() {
            return Ok(());
        }
        let Some(Link::Producer(mut relay)) = shared.opened.take() else {
            let id = header
                .properties
                .find(property::CONNECTION_ID)
                .and_then(Value::as_text)
                .map(|id| format!("{id:.1024}"));
            let link = shared.next_link(channel)?;
            return shared.begin_open(broker, link, None, id, LinkSpec::PRODUCER);
        };

        relay.transacted_duplicates = OnDuplicate::FailTransaction;
        self.relay = Some(relay);
        Ok(())
    }

    /// Begins a message that arrives in chunks. An unfinished earlier one is dropped, because its
    /// stream has failed in the client.
    pub(super) fn begin_large(&mut self, broker: &mut Broker<'_>, header: &Header<'_>) {
        self.drop_large(broker);

        let mut encoded = Vec::new();
        header.put(&mut encoded);
        self.large = Some(Box::new(LargeMessage {
            header: encoded,
            body: Spool::default(),
        }));
    }

    pub(super) fn drop_large(&mut self, broker: &mut Broker<'_>) {
        if let Some(mut large) = self.large.take() {
            large.body.clear(broker);
        }
    }

    pub(super) fn add_chunk(&mut self, broker: &mut Broker<'_>, link: LinkRef, bytes: &[u8]) {
        if let Some(large) = &mut self.large {
            append_body(broker, link, &mut large.body, bytes);
        }
    }

    pub(super) fn send_large(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &Destinations,
        how: Sending,
    ) -> Result<Reply, Stop> {
        let Some(large) = self.large.take() else {
            return refuse(
                ErrorKind::Invalid,
                "the first part of the large message is missing or was refused",
            );
        };

        let LargeMessage { header, mut body } = *large;
        let header = Header::get(&mut &header[..]).expect("the header was encoded here");

        let sent = match body.in_memory() {
            Some(bytes) => SentBody::Memory(bytes),
            None => SentBody::Spooled(&mut body),
        };
        let result = self.send(broker, shared, names, &header, sent, how);
        body.clear(broker);
        result
    }

    /// Publishes the message of a `Send` packet. A large body has been spooled to `split_body`.
    pub(super) fn send_whole(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &Destinations,
        Message { header, body }: &Message<'_>,
        how: Sending,
    ) -> Result<Reply, Stop> {
        if shared.split_body.length() == 0 {
            return self.send(broker, shared, names, header, SentBody::Memory(body), how);
        }

        let mut body = std::mem::take(&mut shared.split_body);
        let result = self.send(
            broker,
            shared,
            names,
            header,
            SentBody::Spooled(&mut body),
            how,
        );
        shared.split_body = body;
        result
    }

    /// Routes a complete message, converts it to its stored form and publishes it.
    fn send(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &Destinations,
        header: &Header<'_>,
        sent: SentBody<'_>,
        Sending { confirm, txn }: Sending,
    ) -> Result<Reply, Stop> {
        let routing = header
            .properties
            .find(property::ROUTING_TYPE)
            .and_then(Value::as_integer);
        let address = header.address.unwrap_or_default().read(&mut self.address);
        let is_multicast = routing.map(|routing| routing == i64::from(MULTICAST));
        let is_topic = names.route(broker, shared, address, is_multicast, &mut self.target)?;

        let env = broker.env();
        let limits = CoreLimits {
            body_bytes: max_encoded_bytes(broker),
            stored_bytes: env.config.max_message_bytes,
        };
        let to = Target {
            name: &self.target[prefix(is_topic).len()..],
            is_topic,
        };
        let user = match shared.session.peer.user.user() {
            Some(name) if env.populates_user_id => Some(&**name),
            _ => None,
        };
        let incoming = Incoming {
            header,
            to,
            user,
            is_named_temporary: &|name| names.is_named_temporary(name),
            home: env.id,
            limits,
            broker_ms: env.broker_ms,
            wall_ms: env.wall_ms,
        };

        let mut buffer = std::mem::take(&mut shared.content);
        let Encoded {
            arrival: Arrival { head, duplicate_id },
            start,
            importer,
        } = sent.encode(&incoming, &mut shared.buffers, &mut buffer)?;
        let content = &buffer[start..];

        let identity = if env.config.duplicate_ids.max > 0 {
            duplicate_id.map(Identity::Id)
        } else {
            None
        };

        let relay = self
            .relay
            .as_mut()
            .expect("the relay opens before the first message");
        let bare_is_topic = Some(false);
        broker.check_message(relay, Some((&self.target, bare_is_topic)), || {
            stored_user_id(&head, content, content.len() as u64)
        })?;

        let body = match importer {
            Some(importer) => Body::Spooled(sent.open_reader(broker)?, importer),
            None => Body::whole(content),
        };

        let pacing = if confirm.is_some() || txn.is_some() {
            Pacing::Windowed
        } else {
            Pacing::Unrefusable
        };
        let message = session::Message {
            head,
            body,
            confirm,
            identity,
            txn,
            pacing,
        };
        let result = shared.session.publish(broker, relay, message);

        buffer.shrink_to(KEPT_BYTES);
        shared.content = buffer;
        shared.wait = relay.producer_state().has_backlog.then_some(Wait::Backlog);
        match result? {
            Published::Pending if confirm.is_some() => Ok(Reply::After(1)),
            Published::Pending | Published::Staged(..) => Ok(Reply::DONE),
            Published::Refused(error) => Err(error.into()),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Sending {
    pub(super) confirm: Option<u64>,
    pub(super) txn: Option<TxnHandle>,
}

/// A request for credit that waits for the answer of its queue.
struct CreditRequest {
    channel: u32,
    bytes: i32,
    /// The address that the credit is for, in its wire form.
    address: Vec<u8>,
}

/// Requests for producer credit that wait for space in a queue. Producers are slowed down in this
/// way because a client waits for credit indefinitely, whereas a late response times out.
#[derive(Default)]
pub(super) struct Grants {
    /// The requests, by the tag of their answers.
    waiting: SortedMap<u64, CreditRequest>,
    count: u64,
}

impl Grants {
    /// The tags of credit requests start here, above those of responses.
    pub(super) const FIRST_TAG: u64 = 1 << 63;

    /// Grants credit at once, or asks the address's queue first if that has limits.
    pub(super) fn request(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &Destinations,
        link: LinkRef,
        address: Text<'_>,
        bytes: i32,
    ) {
        self.count += 1;
        let tag = Grants::FIRST_TAG + self.count;
        let mut target = String::new();
        let must_wait = self.waiting.len() < broker.env().config.max_links as usize
            && names
                .route(broker, shared, &address.to_string(), None, &mut target)
                .is_ok()
            && shared
                .session
                .txns
                .await_credit(broker, &target, Receipt { link, tag });
        if !must_wait {
            return shared.write(link.link, &Packet::ProducerCredit { bytes, address });
        }

        let mut request = CreditRequest {
            channel: link.link,
            bytes,
            address: Vec::new(),
        };
        address.put(&mut request.address);
        self.waiting.insert(tag, request);
    }

    pub(super) fn on_capacity(&mut self, shared: &mut Shared, tag: u64) {
        self.answer(shared, tag, |bytes, address| Packet::ProducerCredit {
            bytes,
            address,
        });
    }

    /// Refuses a request for credit. The client's next send to the address then throws, and the
    /// send after that asks for credit again.
    pub(super) fn on_rejected(&mut self, shared: &mut Shared, tag: u64) {
        self.answer(shared, tag, |bytes, address| {
            Packet::ProducerCreditRefused { bytes, address }
        });
    }

    fn answer(&mut self, shared: &mut Shared, tag: u64, packet: fn(i32, Text<'_>) -> Packet<'_>) {
        let Some(request) = self.waiting.remove(&tag) else {
            return;
        };
        let address = Text::get(&mut &request.address[..]).expect("the address was encoded here");
        shared.write(request.channel, &packet(request.bytes, address));
    }
}
