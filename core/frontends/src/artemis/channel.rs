//! A channel is one session of the client. It passes each packet and each answer to its owner.

use super::consumers::Consumers;
use super::destinations::{Declaration, Described, Destinations, filter_of, qualify};
use super::replies::{Confirmations, Replies, Reply};
use super::sender::{Sender, Sending};
use super::shared::{Shared, Wait, exception, refusal};
use super::subscriber::Subscriber;
use super::transactions::{Transactor, Work};
use super::{INVALID_FILTER, QUEUE_EXISTS, SUBSCRIPTION_DIFFERS, Stop, refuse};
use packhorse_artemis::{
    ANYCAST, Filter, MULTICAST, NewConsumer, NewQueue, NewSession, Packet, QueueAttributes, Text,
    UNCORRELATED, VERSION,
};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Answer, CloseReason, LinkRef};
use packhorse_model::DuplicateId;
use packhorse_session::links::{Broker, Published, Resumed};
use packhorse_session::session::{Link, clip};
use packhorse_txn::state::Verb;

/// Why the connection closes after [`Channel::must_close_for`].
pub(super) const UNREPORTED_REFUSAL: &str =
    "a message was refused, and its producer waits for no response";

pub(super) struct Channel {
    /// The address for the broker's answers. Its field `link` is the channel's id.
    pub(super) link: LinkRef,
    pub(super) replies: Replies,
    pub(super) sender: Sender,
    pub(super) consumers: Consumers,
    /// The channel only waits for its last responses.
    pub(super) is_closed: bool,
    work: Work,
    confirmations: Option<Confirmations>,
    version: i32,
    /// The digest of the queue name that the client asked about last.
    queried: Option<DuplicateId>,
    /// The address of the next consumer. The JMS client asks about it first, and then names a
    /// subscription without its topic.
    consumer_address: Option<String>,
    /// Whether the client's latest ack asked for a response.
    has_blocking_acks: bool,
    /// Whether the client has ever sent an ack that also covers earlier messages.
    has_cumulative_acks: bool,
}

/// Translates a request to create a queue, and refuses the attributes that a client cannot set.
fn declaration(
    queue: &NewQueue<'_>,
    routing: i8,
    max_consumers: i32,
    purges: bool,
    attributes: &QueueAttributes<'_>,
) -> Result<Declaration, Stop> {
    let unsupported = match attributes.first_set() {
        None if purges => Some("purge-on-no-consumers"),
        None if max_consumers >= 0 => Some("max-consumers"),
        attribute => attribute,
    };
    if let Some(name) = unsupported {
        let text = format!(
            "a client cannot set the queue attribute {name}; define the queue at the broker"
        );
        return refuse(ErrorKind::NotImplemented, text);
    }

    let text = queue.filter.map(|text| text.to_string());
    let length = text.as_ref().map_or(0, String::len);
    if length > Filter::MAX_BYTES {
        let text = format!(
            "a filter must have at most {} bytes, got {length}",
            Filter::MAX_BYTES
        );
        return Err(Stop::Failed(
            INVALID_FILTER,
            Error::new(ErrorKind::Invalid, text),
        ));
    }

    Ok(Declaration {
        spelling: text.filter(|text| Filter::is_ambiguous(text)),
        address: queue.address.to_string(),
        name: queue.name.to_string(),
        filter: filter_of(queue.filter),
        is_anycast: routing == ANYCAST,
        is_multicast: routing == MULTICAST,
        is_durable: queue.durable,
        is_temporary: false,
        is_auto_created: false,
        is_shared: true,
        is_restored: false,
    })
}

/// Copies an address, unless it is too long to name a subscription.
fn bounded(address: &str) -> Option<String> {
    const MAX_BYTES: usize = 4096;
    (address.len() <= MAX_BYTES).then(|| address.into())
}

impl Channel {
    pub(super) fn new(link: LinkRef, new: &NewSession, has_reconnected: bool) -> Channel {
        Channel {
            link,
            replies: Replies::new(link),
            sender: Sender::default(),
            consumers: Consumers::new(new),
            is_closed: false,
            work: Work::new(new),
            confirmations: Confirmations::new(new.confirmation_window, has_reconnected),
            version: new.version,
            queried: None,
            consumer_address: None,
            has_blocking_acks: false,
            has_cumulative_acks: false,
        }
    }

    pub(super) fn transactor<'a, 'b>(
        &'a mut self,
        broker: &'a mut Broker<'b>,
        shared: &'a mut Shared,
        names: &'a Destinations,
    ) -> Transactor<'a, 'b> {
        Transactor {
            broker,
            shared,
            names,
            work: &mut self.work,
            consumers: &mut self.consumers,
            replies: &mut self.replies,
        }
    }

    /// Returns whether producer credit may be withheld while a queue is full. It may not if the
    /// channel consumes in a transaction: its commit may be what frees the space, so it could
    /// deadlock.
    pub(super) fn may_wait_for_credit(&self) -> bool {
        let has_messages =
            |consumer: &Subscriber| consumer.has_held_acks() || consumer.has_unacknowledged();
        let consumes_in_transaction =
            self.work.holds_acks() && self.consumers.all.values().any(has_messages);
        !consumes_in_transaction
    }

    /// Returns the correlation id of a packet's response, or `None` if it gets none.
    fn correlation(&self, shared: &Shared, packet: &Packet<'_>) -> Option<i64> {
        if self.version < VERSION && matches!(packet, Packet::Commit { .. }) {
            // JMS's `Message.acknowledge` sends a commit without waiting for a response. An old
            // client has no correlation ids, and would mistake a response for that of its next
            // call.
            let client_waits =
                !shared.is_jms || self.work.transacts_sends || self.has_blocking_acks;
            return client_waits.then_some(UNCORRELATED);
        }
        packet.correlation()
    }

    /// Runs a packet about messages or local transactions, and passes any other on to
    /// [`Channel::run_xa`].
    pub(super) fn run(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &mut Destinations,
        packet: &Packet<'_>,
    ) -> Result<Reply, Stop> {
        let id = self.link.link;
        let confirm = self
            .correlation(shared, packet)
            .map(|_| self.replies.receipt().tag);

        match *packet {
            Packet::Send { ref message, .. } => {
                self.sender
                    .open_relay(broker, shared, id, &message.header)?;
                let txn = self.transactor(broker, shared, names).for_send()?;
                return self.sender.send_whole(
                    broker,
                    shared,
                    names,
                    message,
                    Sending { confirm, txn },
                );
            }
            Packet::SendLarge { ref header } => {
                self.sender.open_relay(broker, shared, id, header)?;
                self.sender.begin_large(broker, header);
            }
            // Only the last chunk of a message has an `end`.
            Packet::SendChunk { bytes, end, .. } if end.0.is_none() => {
                self.sender.add_chunk(broker, self.link, bytes)
            }
            Packet::SendChunk { bytes, .. } => {
                let txn = self.transactor(broker, shared, names).for_send()?;
                self.sender.add_chunk(broker, self.link, bytes);
                return self
                    .sender
                    .send_large(broker, shared, names, Sending { confirm, txn });
            }
            Packet::Acknowledge {
                consumer,
                id,
                responds,
            }
            | Packet::AcknowledgeOne {
                consumer,
                id,
                responds,
            } => {
                let is_cumulative = matches!(packet, Packet::Acknowledge { .. });
                self.has_blocking_acks = responds;
                self.has_cumulative_acks |= is_cumulative;
                self.consumers.may_be_individual &= !is_cumulative;
                return self.acknowledge(broker, shared, consumer, id, is_cumulative);
            }
            Packet::ConsumerCredit { consumer, .. }
            | Packet::ForceDelivery { consumer, .. }
            | Packet::Expired { consumer, .. } => {
                let Some(subscriber) = self.consumers.all.get_mut(&consumer) else {
                    return Ok(Reply::DONE);
                };
                let mut result = Ok(Reply::DONE);
                match *packet {
                    Packet::ConsumerCredit { bytes, .. } => {
                        subscriber.add_credit(broker, shared, bytes)
                    }
                    Packet::ForceDelivery { sequence, .. } => subscriber.force(shared, sequence),
                    Packet::Expired { id, .. } if !subscriber.expire(broker, id) => {
                        result = shared.retry_after(Wait::Streaming)
                    }
                    _ => {}
                }
                subscriber.run(broker, shared, names, None);
                return result;
            }
            Packet::CreateConsumer { ref consumer } => {
                return self.create_consumer(broker, shared, names, consumer);
            }
            Packet::CloseConsumer { consumer } => {
                return self.close_consumer(broker, shared, names, consumer);
            }
            Packet::Start => self.consumers.set_started(broker, shared, names, true),
            Packet::Stop => self.consumers.set_started(broker, shared, names, false),
            Packet::Close => {
                self.shut(broker, shared, names, CloseReason::Clean);
                return Ok(self.replies.when_durable(broker));
            }
            Packet::Commit { .. } => {
                let responds = confirm.is_some();
                return self.transactor(broker, shared, names).commit(responds);
            }
            Packet::Rollback { has_seen_next } => {
                // With CLIENT_ACKNOWLEDGE, the client has already sent an ack for each message that
                // its application has seen. No further message must then be marked as seen.
                let is_reported = self.work.transacts_acks
                    && (self.has_cumulative_acks || self.consumers.has_held_acks());
                return self
                    .transactor(broker, shared, names)
                    .roll_back(has_seen_next && !is_reported);
            }
            Packet::Confirmed { .. } => {}
            _ => return self.run_xa(broker, shared, names, packet),
        }
        Ok(Reply::DONE)
    }

    /// Closes a consumer at the client's request. Its uncommitted acks stay with the transaction.
    fn close_consumer(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &mut Destinations,
        consumer: i64,
    ) -> Result<Reply, Stop> {
        let Some(subscriber) = self.consumers.all.get(&consumer) else {
            return Ok(Reply::DONE);
        };
        let needs_barrier = subscriber.pump.consumer.state().has_consumed
            || subscriber.source.subscription.is_some();

        if subscriber.has_held_acks() {
            self.transactor(broker, shared, names).keep_acks(consumer)?;
        }
        self.consumers
            .discard(broker, shared, names, consumer, CloseReason::Clean);
        if needs_barrier {
            return Ok(self.replies.when_durable(broker));
        }
        Ok(Reply::DONE)
    }

    /// Handles an ack, which waits for durability if the client's acks are blocking.
    fn acknowledge(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        consumer: i64,
        id: i64,
        is_cumulative: bool,
    ) -> Result<Reply, Stop> {
        let stale = || {
            refuse(
                ErrorKind::Locked,
                "an acknowledged message had returned to its queue, after a reconnect or a rollback",
            )
        };
        let Some(subscriber) = self.consumers.all.get_mut(&consumer) else {
            return stale();
        };
        if !subscriber.acknowledge(id, is_cumulative) {
            return stale();
        }

        if !self.work.holds_acks() {
            subscriber.release(broker, shared, None, None);
            if self.has_blocking_acks {
                return Ok(self.replies.when_durable(broker));
            }
        }
        Ok(Reply::DONE)
    }

    /// Runs an XA packet, and passes any other on to [`Channel::run_definition`].
    fn run_xa(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &mut Destinations,
        packet: &Packet<'_>,
    ) -> Result<Reply, Stop> {
        let (xid, verb) = match packet {
            Packet::XaStart { xid } => (Some(xid), Verb::Start),
            Packet::XaJoin { xid } => (Some(xid), Verb::Join),
            Packet::XaResume { xid } => (Some(xid), Verb::Resume),
            Packet::XaSuspend => (None, Verb::Suspend),
            Packet::XaEnd { xid, fails: true } => (Some(xid), Verb::Fail),
            Packet::XaEnd { xid, .. } => (Some(xid), Verb::End),
            Packet::XaPrepare { xid } => (Some(xid), Verb::Prepare),
            Packet::XaCommit { xid, is_one_phase } if *is_one_phase => {
                (Some(xid), Verb::CommitOnePhase)
            }
            Packet::XaCommit { xid, .. } => (Some(xid), Verb::Commit),
            Packet::XaRollback { xid } => (Some(xid), Verb::Rollback),
            Packet::XaForget { xid } => (Some(xid), Verb::Forget),
            Packet::XaRecover => return Ok(self.transactor(broker, shared, names).list_prepared()),
            Packet::XaInterrupted { .. } => {
                self.transactor(broker, shared, names).interrupt();
                return Ok(Reply::DONE);
            }
            Packet::XaSetTimeout { seconds } => {
                if let Ok(seconds) = u64::try_from(*seconds) {
                    self.work.timeout_ms = seconds * 1000;
                }
                let response = Packet::XaTimeoutSet {
                    is_ok: *seconds >= 0,
                };
                return Ok(self.replies.give(shared, &response));
            }
            Packet::XaGetTimeout => {
                let timeout_ms = match self.work.timeout_ms {
                    0 => broker.env().config.transactions.branch_timeout_ms,
                    own => own,
                };
                let seconds = (timeout_ms / 1000).try_into().unwrap_or(i32::MAX);
                return Ok(self.replies.give(shared, &Packet::XaTimeout { seconds }));
            }
            _ => return self.run_definition(broker, shared, names, packet),
        };

        self.transactor(broker, shared, names).run_xa(xid, verb)
    }

    /// Runs a packet that queries, creates or deletes an address or a queue.
    fn run_definition(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &mut Destinations,
        packet: &Packet<'_>,
    ) -> Result<Reply, Stop> {
        let replies = &mut self.replies;
        match *packet {
            Packet::QueryQueue { name } => {
                let name = name.to_string();
                self.queried = Some(DuplicateId::of(name.as_bytes()));
                let name = self.qualified(broker, name);
                names.describe_queue(
                    broker,
                    shared,
                    &mut self.replies,
                    &name,
                    Described::ForQuery,
                )
            }
            Packet::QueryAddress { address } => {
                let address = address.to_string();
                if shared.is_jms {
                    self.consumer_address = bounded(&address);
                }
                names.describe_address(broker, shared, replies, &address)
            }
            Packet::DeleteQueue { name } => {
                names.delete(broker, shared, replies, &name.to_string())
            }
            // An anycast address exists whenever its queue does, so there is nothing to create.
            Packet::CreateAddress { ref routing, .. } if !routing.contains(&MULTICAST) => {
                Ok(Reply::DONE)
            }
            Packet::CreateAddress { address, .. } => {
                let address = format!("topic://{address}");
                let topic = address
                    .split_once("::")
                    .map_or(&*address, |(topic, _)| topic);
                broker.create_destination(replies.receipt(), &shared.session.peer.user, topic)?;
                Ok(Reply::After(1))
            }
            // A reconnected client announces the consumer of a durable subscription in this way. If
            // that was deleted meanwhile, it stays deleted.
            Packet::CreateQueue {
                ref queue,
                responds: false,
                auto_created: true,
                routing: MULTICAST,
                ..
            } if queue.durable => {
                self.consumer_address = bounded(&queue.address.to_string());
                Ok(Reply::DONE)
            }
            Packet::CreateQueue {
                ref queue,
                temporary,
                responds,
                auto_created,
                routing,
                max_consumers,
                purges,
                ref attributes,
            } => {
                let mut new = declaration(queue, routing, max_consumers, purges, attributes)?;
                new.is_temporary = temporary;
                new.is_auto_created = auto_created;
                new.is_shared = false;
                new.is_restored = !responds;
                new.is_durable &= !temporary;

                // A JMS producer queries its queue, and creates it if it is missing. Refuse that
                // for a temporary queue, because nobody would read the recreated one. The resource
                // adapter does the same to join a subscription, which has another name than its
                // address.
                if temporary
                    && new.name == new.address
                    && shared.is_jms
                    && self.queried == Some(DuplicateId::of(new.name.as_bytes()))
                {
                    let text = format!("the temporary queue \"{}\" has ended", clip(&new.name));
                    return refuse(ErrorKind::NotFound, text);
                }
                names.declare(broker, shared, replies, new)
            }
            Packet::CreateSharedQueue {
                ref queue,
                routing,
                max_consumers,
                purges,
                ref attributes,
                ..
            } => {
                let new = declaration(
                    queue,
                    routing,
                    max_consumers.unwrap_or(-1),
                    purges == Some(true),
                    attributes,
                )?;
                names.declare(broker, shared, replies, new)
            }
            _ => refuse(
                ErrorKind::NotImplemented,
                format!("the Core packet type {} is not supported", packet.code()),
            ),
        }
    }

    fn create_consumer(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &mut Destinations,
        new: &NewConsumer<'_>,
    ) -> Result<Reply, Stop> {
        // Only a consumer that is restored after a reconnect asks for no response.
        shared.has_reconnected |= !new.responds;

        // A JMS browser reads only queues, and opens long after it has asked about its address.
        let mut name = new.queue.to_string();
        if !new.browses {
            name = self.qualified(broker, name);
        }

        let buffer = &mut Vec::new();
        let qualified = NewConsumer {
            queue: Text::new(&name, buffer),
            ..*new
        };
        self.consumers
            .create(broker, shared, names, self.link.link, &qualified)?;
        self.consumer_address = None;

        if !new.responds {
            return Ok(Reply::DONE);
        }
        names.describe_queue(
            broker,
            shared,
            &mut self.replies,
            &name,
            Described::ForConsumer,
        )
    }

    /// Adds the topic to the name of a subscription on the next consumer's address.
    fn qualified(&self, broker: &Broker<'_>, name: String) -> String {
        match &self.consumer_address {
            Some(address) => qualify(broker, address, &name),
            None => name,
        }
    }

    /// Responds to a packet that has run, whose frame had `size` bytes.
    pub(super) fn respond(
        &mut self,
        shared: &mut Shared,
        packet: &Packet<'_>,
        size: usize,
        reply: Reply,
    ) {
        if let Reply::After(answers) = reply {
            let correlation = self.correlation(shared, packet);
            self.replies.owe(shared, correlation, answers);
        }
        if let Some(confirmations) = &mut self.confirmations
            && let Some(confirmation) = confirmations.count(packet, size)
        {
            self.replies.give(shared, &confirmation);
        }
    }

    /// Returns whether a send's failure must close the connection, because nothing else would tell
    /// its producer.
    ///
    /// Artemis does that for a message that it cannot store. Like Artemis, we only log a refusal
    /// that concerns the destination, such as a missing right, because it must not end the client's
    /// work with other destinations.
    pub(super) fn must_close_for(&self, error: &Error, responds: bool) -> bool {
        let concerns_message = matches!(error.kind, ErrorKind::Invalid | ErrorKind::NotImplemented);
        concerns_message && !responds && !self.work.holds_sends()
    }

    /// Cleans up after a packet that has failed, and answers it with an exception if it expects a
    /// response.
    #[cold]
    pub(super) fn on_failure(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &mut Destinations,
        packet: &Packet<'_>,
        mut code: i32,
        error: &Error,
    ) -> Reply {
        if code != QUEUE_EXISTS {
            shared.warn(broker, error);
        }

        match packet {
            Packet::Send { .. }
            | Packet::Acknowledge { .. }
            | Packet::AcknowledgeOne { .. }
            | Packet::Commit { .. } => self.work.fail(broker, shared, error),
            Packet::SendLarge { .. } | Packet::SendChunk { .. } => {
                self.sender.drop_large(broker);
                self.work.fail(broker, shared, error);
            }
            Packet::CloseConsumer { consumer } => {
                self.end_consumer(broker, shared, names, *consumer, error)
            }
            // `Locked` means here that other consumers use a different subscription of this name.
            // Only the topic's shard can detect that, so the code is corrected afterwards.
            Packet::CreateSharedQueue { queue, .. }
                if !queue.durable && error.kind == ErrorKind::Locked =>
            {
                code = SUBSCRIPTION_DIFFERS;
            }
            Packet::CreateConsumer { consumer } if !consumer.responds => {
                self.end_consumer(broker, shared, names, consumer.id, error)
            }
            _ => {}
        }

        match self.correlation(shared, packet) {
            Some(correlation) => self
                .replies
                .give(shared, &exception(code, error, correlation)),
            None => Reply::Given,
        }
    }

    /// Closes a consumer that the client has not closed.
    pub(super) fn end_consumer(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &mut Destinations,
        consumer: i64,
        why: &Error,
    ) {
        if self
            .consumers
            .all
            .get(&consumer)
            .is_some_and(Subscriber::has_held_acks)
        {
            self.work.fail(broker, shared, why);
        }
        self.consumers
            .discard(broker, shared, names, consumer, CloseReason::Stolen);
        shared.write(self.link.link, &Packet::ConsumerEnded { consumer });
    }

    /// Handles an answer for one of the channel's links. An error ends the connection.
    pub(super) fn handle(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &mut Destinations,
        link: LinkRef,
        answer: Answer,
    ) -> Result<(), &'static str> {
        match answer {
            Answer::Deliver(_)
            | Answer::Drained { .. }
            | Answer::LargeLoaded(_)
            | Answer::PauseChanged => {
                // The queue takes back the deliveries of a closed link.
                if let Some(subscriber) = self
                    .consumers
                    .id_of(link.generation)
                    .and_then(|id| self.consumers.all.get_mut(&id))
                {
                    subscriber.run(broker, shared, names, Some(answer));
                    if subscriber.is_broken() {
                        return Err("the large message that was being sent is damaged or gone");
                    }
                }
            }

            Answer::Confirmed { first, last } => {
                for tag in first..=last {
                    self.replies.answer(shared, tag);
                }
            }
            Answer::Settled { tag } => self.replies.answer(shared, tag),
            Answer::Rejected { tag, error } => {
                self.replies.answer_with(shared, tag, refusal(&error))
            }

            Answer::Halted if let Some(Wait::Halts(count)) = shared.wait => {
                shared.wait = if count > 1 {
                    Some(Wait::Halts(count - 1))
                } else {
                    None
                }
            }
            Answer::Ended(error) if let Some(id) = self.consumers.id_of(link.generation) => {
                self.end_consumer(broker, shared, names, id, &error)
            }

            Answer::Producer(signal)
                if let Some(relay) = &mut self.sender.relay
                    && relay.producer_state().link == link =>
            {
                let (resumed, _credit) = shared.session.on_signal(broker, relay, signal, 0);
                for message in resumed {
                    self.on_resumed(broker, shared, message)?;
                }
            }
            _ => {}
        }

        Ok(())
    }

    /// Answers a message that had waited in the producer's backlog. An error ends the connection.
    fn on_resumed(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        message: Resumed,
    ) -> Result<(), &'static str> {
        let Resumed {
            confirm, result, ..
        } = message;
        shared.wait = None;

        match result {
            Published::Pending => {}
            Published::Staged(..) => {
                if let Some(tag) = confirm {
                    self.replies.answer(shared, tag);
                }
            }
            Published::Refused(error) => {
                shared.warn(broker, &error);
                let responds = confirm.is_some();
                if self.must_close_for(&error, responds) {
                    return Err(UNREPORTED_REFUSAL);
                }

                self.work.fail(broker, shared, &error);
                if let Some(tag) = confirm {
                    self.replies.answer_with(shared, tag, refusal(&error))
                }
            }
        }
        Ok(())
    }

    /// Rolls back unfinished work and closes all links.
    pub(super) fn shut(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        names: &mut Destinations,
        reason: CloseReason,
    ) {
        self.is_closed = true;
        if reason == CloseReason::Clean {
            shared.session.txns.close_control(broker, self.link);
        }
        while let Some(&id) = self.consumers.all.keys().next() {
            self.consumers.discard(broker, shared, names, id, reason);
        }

        self.sender.drop_large(broker);
        if let Some(relay) = std::mem::take(&mut self.sender).relay {
            shared.end_link(broker, Link::Producer(relay), reason);
        }
    }
}
