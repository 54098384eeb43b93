//! The messages that a channel sends, and the credit for them.

use super::destinations::{Destinations, prefix};
use super::replies::Reply;
use super::shared::{Shared, Wait};
use super::{Stop, refuse};
use crate::content::artemis::Incoming;
use crate::content::stomp::{Arrival, Target};
use crate::content::{MAX_WHOLE_BYTES, stored_user_id};
use crate::error::{Error, ErrorKind};
use crate::links::{Broker, LARGE_FROM_BYTES, LinkSpec, Producer, Published};
use crate::mail::{LinkRef, OnDuplicate, Pacing, Payload, Receipt, TxnHandle};
use crate::session::{self, Body, KEPT_BYTES, Link};
use bytes::Bytes;
use packhorse_artemis::{Header, MULTICAST, Message, Packet, Text, Value, Wire, property};
use packhorse_model::{Identity, SortedMap};

/// Returns the limit for a message as the client encodes it, which takes two bytes for each letter.
pub(super) fn max_encoded_bytes(broker: &Broker<'_>) -> usize {
    broker.env().config.max_message_bytes.saturating_mul(2).min(MAX_WHOLE_BYTES) as usize
}

#[derive(Default)]
pub(super) struct Sender {
    /// Carries the messages of all producers of the channel.
    pub(super) relay: Option<Box<Producer>>,
    /// The header and the chunks of a large message. It is empty once that exceeds the limit.
    large: Vec<u8>,
    large_bytes: usize,
    address: Vec<u8>,
    target: String,
}

impl Sender {
    pub(super) fn buffered_bytes(&self) -> usize {
        self.large.len()
    }

    /// The relay takes the id by which the client's `noLocal` subscriptions know their connection.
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
            let link = shared.draw_link(channel)?;
            return shared.begin_open(broker, link, None, id, LinkSpec::PRODUCER);
        };
        relay.transacted_duplicates = OnDuplicate::FailTransaction;
        self.relay = Some(relay);
        Ok(())
    }

    /// An unfinished message is dropped: its stream has failed in the client.
    pub(super) fn begin_large(&mut self, header: &Header<'_>) {
        self.drop_large();
        header.put(&mut self.large);
    }

    pub(super) fn drop_large(&mut self) {
        (self.large, self.large_bytes) = (Vec::new(), 0);
    }

    pub(super) fn add_chunk(&mut self, broker: &Broker<'_>, bytes: &[u8]) {
        self.large_bytes += bytes.len();
        if self.large.is_empty() || self.large_bytes > max_encoded_bytes(broker) {
            self.large = Vec::new();
        } else {
            self.large.extend_from_slice(bytes);
        }
    }

    pub(super) fn send_large(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &Destinations,
        how: Sending,
    ) -> Result<Reply, Stop> {
        let (large, length, limit) =
            (std::mem::take(&mut self.large), std::mem::take(&mut self.large_bytes), max_encoded_bytes(broker));
        let mut body = &large[..];
        match Header::get(&mut body) {
            Ok(header) => self.send_whole(broker, shared, names, &Message { body, header }, how),
            Err(_) if length > limit => {
                let rule = "twice limits.max_message_bytes, and at most 256 MiB";
                refuse(
                    ErrorKind::Invalid,
                    format!("a Core message must have at most {limit} bytes ({rule}), got {length}"),
                )
            }
            Err(_) => refuse(ErrorKind::Invalid, "the first part of the large message is missing or was refused"),
        }
    }

    pub(super) fn send_whole(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &Destinations,
        Message { header, body }: &Message<'_>,
        Sending { confirm, txn }: Sending,
    ) -> Result<Reply, Stop> {
        let routing = header.properties.find(property::ROUTING_TYPE).and_then(Value::as_integer);
        let address = header.address.unwrap_or_default().read(&mut self.address);
        let is_topic =
            names.route(broker, shared, address, routing.map(|it| it == i64::from(MULTICAST)), &mut self.target)?;
        let (env, max_body_bytes) = (broker.env(), max_encoded_bytes(broker));
        let to = Target { name: &self.target[prefix(is_topic).len()..], is_topic };
        let user = shared.session.peer.user.user().filter(|_| env.populates_user_id).map(|name| &**name);
        let incoming =
            Incoming { header, to, user, home: env.id, max_body_bytes, broker_ms: env.broker_ms, wall_ms: env.wall_ms };
        let mut buffer = std::mem::take(&mut shared.content);
        let (Arrival { head, duplicate_id }, start) =
            incoming.encode(body, &mut shared.buffers, &mut buffer).map_err(Error::from)?;
        let (length, limit) = ((buffer.len() - start) as u64, env.config.max_message_bytes);
        if length > limit {
            return refuse(
                ErrorKind::Invalid,
                format!("a message must have at most {limit} bytes (limits.max_message_bytes), got {length}"),
            );
        }
        let identity = duplicate_id.filter(|_| env.config.duplicate_ids.max > 0).map(Identity::Id);
        let relay = self.relay.as_mut().expect("the relay opens before the first message");
        broker.check_message(relay, Some((&self.target, Some(false))), || {
            stored_user_id(&head, &buffer[start..], length)
        })?;
        let body = if length <= LARGE_FROM_BYTES as u64 {
            Body::Small(Payload::Slice(&buffer[start..]))
        } else {
            Body::Large(&[], Bytes::from(std::mem::take(&mut buffer)).slice(start..))
        };
        let pacing = if confirm.is_some() || txn.is_some() { Pacing::Windowed } else { Pacing::Unrefusable };
        let result =
            shared.session.publish(broker, relay, session::Message { head, body, confirm, identity, txn, pacing });
        buffer.shrink_to(KEPT_BYTES);
        (shared.content, shared.wait) = (buffer, relay.producer_state().has_backlog.then_some(Wait::Backlog));
        match result? {
            Published::Pending => Ok(Reply::After(confirm.is_some().into())),
            Published::Staged(..) => Ok(Reply::DONE),
            Published::Refused(error) => Err(error.into()),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Sending {
    pub(super) confirm: Option<u64>,
    pub(super) txn: Option<TxnHandle>,
}

/// The grants of credit that wait for full queues. A client waits for credit without a timeout, unlike for a response.
#[derive(Default)]
pub(super) struct Grants {
    /// Their frames, by tag.
    withheld: SortedMap<u64, Vec<u8>>,
    count: u64,
}

impl Grants {
    /// Keeps these tags apart from those of responses.
    pub(super) const FIRST_TAG: u64 = 1 << 63;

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
        let (grant, tag, mut target) =
            (Packet::ProducerCredit { bytes, address }, Grants::FIRST_TAG + self.count, String::new());
        if self.withheld.len() < broker.env().config.max_links as usize
            && names.route(broker, shared, &address.to_string(), None, &mut target).is_ok()
            && shared.session.txns.await_capacity(broker, &target, Receipt { link, tag })
        {
            grant.encode(link.link.into(), self.withheld.entry(tag).or_default());
        } else {
            shared.write(link.link, &grant);
        }
    }

    pub(super) fn on_capacity(&mut self, shared: &mut Shared, tag: u64) {
        let frame = self.withheld.remove(&tag).unwrap_or_default();
        shared.excess_bytes += frame.len();
        shared.output.next_frame().extend(frame);
    }
}
