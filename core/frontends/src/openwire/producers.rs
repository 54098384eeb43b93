//! Producers and their messages.

use super::links::{OpenedBy, Owner, check_count};
use super::members::{self, Member};
use super::replies::Expects;
use super::transactions::WorkKind;
use super::{Connection, Key};
use bytes::Bytes;
use packhorse_content::openwire as content;
use packhorse_content::stream::Importer;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{CloseReason, Pacing, ProducerSignal, TxnHandle};
use packhorse_model::{DuplicateId, Identity, SortedMap};
use packhorse_openwire::{Message, MessageId, MessageStart, ProducerInfo};
use packhorse_session::links::{Broker, LinkSpec, Producer, Published, Resumed, TxnMark};
use packhorse_session::session::{self, Body, KEPT_BYTES, Link};
use packhorse_txn::Cause;
use std::ops::RangeInclusive;

/// The key of the relay that carries messages whose producer has no link. That happens if the
/// producer's queue was deleted, or if the producer was closed before a failover.
const FALLBACK: Key = Key::MIN;

#[derive(Debug, Default)]
struct Sender {
    link: Option<Box<Producer>>,
    has_window: bool,
}

#[derive(Debug, Default)]
pub(super) struct Producers {
    senders: SortedMap<Key, Sender>,
    /// The producer whose message waits for its file or its queue. Later commands must not overtake
    /// that.
    backlogged: Option<Key>,
    /// Reused buffer for the stored form of a message.
    buffer: Vec<u8>,
}

impl Producers {
    pub(super) fn attach(&mut self, key: Key, mut link: Box<Producer>) {
        link.join_session(key.session.cast_unsigned());
        self.senders.entry(key).or_default().link = Some(link);
    }

    pub(super) fn attached(&self, key: Key) -> Option<&Producer> {
        self.senders.get(&key)?.link.as_deref()
    }

    pub(super) fn keys(&self, range: RangeInclusive<Key>) -> impl Iterator<Item = Key> {
        self.senders.range(range).map(|(key, _)| *key)
    }

    pub(super) fn shrink(&mut self) {
        self.buffer = Vec::new();
    }

    pub(super) fn is_backlogged(&self) -> bool {
        self.backlogged.is_some()
    }
}

/// How one command's messages are published.
struct Sending {
    via: Key,
    txn: Option<TxnHandle>,
    pacing: Pacing,
}

/// Returns a digest of the parts by which clients compare message ids.
pub(super) fn digest(id: &MessageId<'_>) -> DuplicateId {
    let producer = id.producer_id;
    let mut bytes = [0; 40];
    bytes[..16].copy_from_slice(&DuplicateId::of(producer.connection_id.as_bytes()).0);
    let numbers = [producer.session_id, producer.value, id.producer_sequence_id];
    bytes[16..].copy_from_slice(numbers.map(i64::to_be_bytes).as_flattened());
    DuplicateId::of(&bytes)
}

impl Connection {
    pub(super) fn open_producer(
        &mut self,
        broker: &mut Broker<'_>,
        info: &ProducerInfo<'_>,
    ) -> Result<(), Error> {
        let key = info.producer_id.into();
        if key == FALLBACK || self.producers.senders.contains_key(&key) {
            return Ok(());
        }
        check_count(
            self.producers.senders.len(),
            broker.env().config.max_links,
            "producers (limits.max_links)",
        )?;

        let mut members = match info.destination {
            Some(destination) => members::split(destination)?,
            None => Vec::new(),
        };
        self.check_targets(broker, &members)?;

        // The producer of a composite is a relay, which addresses each copy.
        let is_composite = info.destination.is_some_and(members::is_composite);
        let member = if is_composite { None } else { members.pop() };
        self.open_link(
            broker,
            Owner::Producer(key),
            member,
            LinkSpec::PRODUCER,
            OpenedBy::Command,
        )?;
        let sender = Sender {
            link: None,
            has_window: info.window_size > 0,
        };
        self.producers.senders.insert(key, sender);
        Ok(())
    }

    fn check_targets(&self, broker: &Broker<'_>, members: &[Member<'_>]) -> Result<(), Error> {
        for member in members {
            let address = member.target(broker)?;
            broker.check_send(&self.session.peer.user, &address)?;
        }
        Ok(())
    }

    pub(super) fn close_producer(&mut self, broker: &mut Broker<'_>, key: Key) {
        if self.producers.backlogged == Some(key) {
            self.producers.backlogged = None;
        }
        if let Some(link) = self
            .producers
            .senders
            .remove(&key)
            .and_then(|sender| sender.link)
        {
            self.close_producer_link(broker, link);
        }
    }

    /// Ends a producer's link once its backlog is answered. Its further messages are routed and
    /// checked one by one.
    pub(super) fn detach_producer(&mut self, broker: &mut Broker<'_>, key: Key) {
        let Some(sender) = self.producers.senders.get_mut(&key) else {
            return;
        };
        let Some(link) = sender.link.take() else {
            return;
        };

        let number = link.producer_state().link.generation;
        sender.link = self
            .session
            .close_link(broker, Link::Producer(link), CloseReason::Clean);
        // `close_link` gives the link back while its backlog still needs answers.
        if sender.link.is_none() {
            self.links.open.remove(&number);
        }
    }

    /// Arranges a `ProducerAck` of `size` bytes for an asynchronous send, if its producer has a
    /// window. The ack is sent even if the send fails.
    fn charge_window(&mut self, key: Key, size: i32) {
        // After a failover, the client keeps using a producer even if the broker has refused to
        // recreate it. Assume that such a producer has a window; the client ignores a needless ack.
        let assumes_window = self.client.has_reconnected;
        let has_window = || {
            self.producers
                .senders
                .get(&key)
                .map_or(assumes_window, |sender| sender.has_window)
        };
        if self.replies.current == Expects::Nothing && has_window() {
            self.replies.current = Expects::Window(key, size);
        }
    }

    pub(super) fn on_message(
        &mut self,
        broker: &mut Broker<'_>,
        message: &Message<'_>,
    ) -> Result<(), Error> {
        // The content of a large message is in the spool instead.
        let window_bytes = message
            .window_size()
            .saturating_add_unsigned(self.input.spool.length() as u32);
        self.charge_window(message.producer_id.into(), window_bytes);

        let Some(id) = &message.transaction_id else {
            return self.route(broker, message, None);
        };
        let Some(handle) = self.transactions.work_in(id, WorkKind::Send)? else {
            return self.discard_send();
        };

        let routed = self.route(broker, message, Some(handle));
        if let Err(error) = &routed {
            self.session
                .txns
                .mark_txn(broker, TxnMark::Failed(handle, error.rollback_cause()));
        }
        routed
    }

    /// Chooses the link for a message, and publishes it to its destination or to each member of a
    /// composite.
    fn route(
        &mut self,
        broker: &mut Broker<'_>,
        message: &Message<'_>,
        txn: Option<TxnHandle>,
    ) -> Result<(), Error> {
        let is_composite = members::is_composite(message.destination);
        let can_carry = |key: &Key| {
            self.producers
                .attached(*key)
                .is_some_and(|link| link.producer_state().is_relay || !is_composite)
        };
        let Some(via) = [message.producer_id.into(), FALLBACK]
            .into_iter()
            .find(can_carry)
        else {
            let owner = Owner::Producer(FALLBACK);
            self.open_link(broker, owner, None, LinkSpec::PRODUCER, OpenedBy::Broker)?;
            self.repeat_command();
            return Ok(());
        };

        let pacing = match self.replies.current.command() {
            Some(_) if self.client.is_broker && txn.is_none() => Pacing::Bridged,
            // Without a response or a commit, the sender would not learn of a refusal.
            None if txn.is_none() => Pacing::Unrefusable,
            _ => Pacing::Refusable,
        };
        let mut sending = Sending { via, txn, pacing };
        if !is_composite {
            return self.publish(broker, message, &sending);
        }

        // All members must get the message or none. If the client has no transaction, the broker
        // begins one for this send.
        if txn.is_some() {
            return self.publish_to_members(broker, message, &sending);
        }
        let Some(handle) = self.begin_atomic_send(broker)? else {
            return Ok(());
        };

        sending.txn = Some(handle);
        let result = self.publish_to_members(broker, message, &sending);
        let has_failed = result.is_err();
        self.end_atomic_send(broker, handle, has_failed);
        result
    }

    fn publish_to_members(
        &mut self,
        broker: &mut Broker<'_>,
        message: &Message<'_>,
        sending: &Sending,
    ) -> Result<(), Error> {
        let members = members::split(message.destination)?;
        self.check_targets(broker, &members)?;

        let original_destination = message.original_destination.or(Some(message.destination));
        for member in &members {
            let copy = Message {
                destination: member.destination(),
                original_destination,
                ..*message
            };
            self.publish(broker, &copy, sending)?;
        }
        Ok(())
    }

    /// Checks a message's sender and destination, encodes it for the store, and publishes it.
    fn publish(
        &mut self,
        broker: &mut Broker<'_>,
        message: &Message<'_>,
        sending: &Sending,
    ) -> Result<(), Error> {
        let head = content::read(message, broker.env().broker_ms, broker.env().wall_ms)?;
        let identity = self.identify(broker, message)?;
        let Producers {
            senders,
            buffer,
            backlogged,
            ..
        } = &mut self.producers;
        let link = senders
            .get_mut(&sending.via)
            .and_then(|sender| sender.link.as_mut())
            .expect("the link is open");

        let mut properties = Vec::new();
        let message = match self.session.peer.user.user() {
            Some(user) if broker.env().populates_user_id && !self.client.is_broker => &Message {
                user_id: Some(Into::into(&**user)),
                ..*message
            },
            _ => message,
        };

        let message = match broker.check_message(link, None, || content::user_id(message)) {
            // A network connector would retry a refused message forever. So the message is
            // accepted, and its unverified user id moves to an ordinary property.
            Err(_) if self.client.is_broker => {
                &content::with_unverified_user_id(message, &mut properties)?
            }
            Err(error) => return Err(error),
            Ok(_) => message,
        };
        if link.producer_state().is_relay {
            let to = Member::only(message.destination).target(broker)?;
            let bare_is_topic = Some(false);
            broker.check_message(link, Some((&to, bare_is_topic)), || None)?;
        }

        buffer.clear();
        buffer.shrink_to(KEPT_BYTES);
        content::store_fields(message, broker.env().id, buffer)?;
        let body = match self.input.spool.length() {
            0 => {
                buffer.extend_from_slice(message.content.unwrap_or_default());
                Body::whole(buffer)
            }
            length => {
                let importer = Importer::verbatim(Bytes::copy_from_slice(buffer), length);
                Body::Spooled(self.input.spool.open_reader(broker)?, Box::new(importer))
            }
        };

        let confirm = self.replies.confirm();
        let message = session::Message {
            head,
            body,
            confirm,
            identity,
            txn: sending.txn,
            pacing: sending.pacing,
        };
        let result = self.session.publish(broker, link, message);
        *backlogged = link.producer_state().has_backlog.then_some(sending.via);
        // After a failed publish no confirm will come, so stop waiting for it. The error reaches
        // the client as the result of this function.
        if let (Err(_), Some(tag)) = (&result, confirm) {
            self.replies.complete(broker, &mut self.output, tag, Ok(()));
        }
        self.after_publish(broker, confirm, result?);
        Ok(())
    }

    /// Returns a message's duplicate id. For a client that resends, the message id serves as one.
    fn identify(
        &self,
        broker: &Broker<'_>,
        message: &Message<'_>,
    ) -> Result<Option<Identity>, Error> {
        if broker.env().config.duplicate_ids.max == 0 {
            return Ok(None);
        }

        let mut id = content::duplicate_id(message)?;
        if id.is_none() && self.client.resends {
            id = Some(digest(&message.message_id));
        }
        Ok(id.map(Identity::Id))
    }

    /// Answers a send whose result is known already. A pending one is answered by its queue.
    fn after_publish(&mut self, broker: &mut Broker<'_>, confirm: Option<u64>, result: Published) {
        match (result, confirm) {
            (Published::Pending, _) | (Published::Staged(..), None) => {}
            (Published::Staged(..), Some(tag)) => {
                self.replies.complete(broker, &mut self.output, tag, Ok(()))
            }
            (Published::Refused(error), Some(tag)) => {
                self.replies
                    .complete(broker, &mut self.output, tag, Err(error))
            }
            (Published::Refused(error), None) => {
                self.replies.refuse(broker, &mut self.output, None, &error)
            }
        }
    }

    /// Accounts for an oversized message: returns its share of the window, and fails its
    /// transaction.
    #[cold]
    pub(super) fn on_message_skipped(
        &mut self,
        broker: &mut Broker<'_>,
        start: &MessageStart<'_>,
        length: usize,
    ) {
        // The message was not decoded, so its share of the producer's window is unknown. Estimate
        // high, because returning too little would shrink the window permanently.
        let size = Message::default()
            .window_size()
            .saturating_add(length.try_into().unwrap_or(i32::MAX));
        self.charge_window(start.producer_id.into(), size);

        if let Some(id) = &start.transaction_id
            && let Ok(Some(handle)) = self.transactions.work_in(id, WorkKind::Send)
        {
            self.session
                .txns
                .mark_txn(broker, TxnMark::Failed(handle, Cause::OperationFailed));
        }
    }

    /// Publishes what is ready in a producer's backlog, and lets the input go on once it is empty.
    pub(super) fn on_producer_signal(
        &mut self,
        broker: &mut Broker<'_>,
        link: u32,
        signal: ProducerSignal,
    ) {
        let Some(&Owner::Producer(key)) = self.links.open.get(&link) else {
            return;
        };
        let Some(Sender {
            link: Some(link), ..
        }) = self.producers.senders.get_mut(&key)
        else {
            return;
        };

        let (resumed, _credit) = self.session.on_signal(broker, link, signal, 0);
        for Resumed {
            confirm, result, ..
        } in resumed
        {
            self.after_publish(broker, confirm, result);
        }

        if self
            .producers
            .attached(key)
            .is_some_and(|link| link.producer_state().is_finished)
        {
            self.detach_producer(broker, key);
        }
        if self.producers.backlogged == Some(key)
            && !self
                .producers
                .attached(key)
                .is_some_and(|link| link.producer_state().has_backlog)
        {
            self.producers.backlogged = None;
            self.continue_atomic_send(broker);
        }
    }
}
