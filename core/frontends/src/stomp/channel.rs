//! A channel runs the commands of a STOMP client, which knows neither links nor credit.
//!
//! A client may send commands without waiting for answers, so they run strictly in order. A command
//! that waits for the broker holds back all later ones. The wait for durability or for a full queue
//! is different: it only delays the command's receipt.

mod exchanges;
mod groups;
mod links;
mod receipts;
mod subscriptions;
mod unacked;

pub(crate) use groups::{Member, Sources};
pub(crate) use links::Temporaries;
pub(crate) use receipts::Reply;
pub(crate) use subscriptions::{
    AckMode, AckTarget, Durable, Encoder, Found, Heading, SubscriberTarget, Terms, WrittenMessage,
};
pub(crate) use unacked::AckId;

use super::rabbitmq::maps_topics;
use bytes::Bytes;
use exchanges::Unbound;
use links::Producers;
use packhorse_engine::error::{Error, ErrorKind, Throttle};
use packhorse_engine::io::Level;
use packhorse_engine::mail::{
    Answer, CloseReason, ConsumerRole, Declaration, LinkRef, Pacing, QueueAction, Receipt,
    TxnAnswer, TxnHandle,
};
use packhorse_model::{Outcome, SortedMap};
use packhorse_session::links::{
    Asker, Broker, ConsumerSpec, DirectoryEvent, Event, LinkSpec, Published, TxnMark, TxnRequest,
    TxnResponse,
};
use packhorse_session::session::{
    Link, Message, Output, Pause, Session, Status, Turn, Upload, clip,
};
use packhorse_stomp::ServerEncoder;
use packhorse_txn::Cause;
use receipts::Receipts;
use std::sync::Arc;
use subscriptions::Subscriptions;

/// One step of a client's command. Only the last step of a command passes its receipt.
pub(crate) enum Command<'a> {
    /// Creates a temporary destination under the client's own name for it.
    OpenTemporary {
        alias: Arc<str>,
        is_topic: bool,
    },
    /// Opens the producer that carries all of the channel's messages.
    OpenRelay,
    /// Declares the queue that the command names.
    Declare(Box<Declaration>),
    /// Appends to the large message that is arriving.
    Upload(Bytes),
    /// Publishes a message. The channel overwrites its `confirm` and `pacing`.
    Publish(Message<'a>),
    Subscribe {
        sources: Sources,
        spec: ConsumerSpec,
        terms: Box<Terms>,
    },
    /// Closes a subscription, removes a durable one, or both.
    Unsubscribe {
        subscriber: Option<u32>,
        durable: Option<Durable>,
    },
    /// Settles the delivery `last`, and in the cumulative mode all before it. `failure` is the
    /// outcome of a `NACK`, or `None` for an `ACK`.
    Settle {
        last: AckId,
        failure: Option<Outcome>,
        txn: Option<TxnHandle>,
    },
    Begin(&'a str),
    End {
        name: &'a str,
        commits: bool,
    },
    /// Only asks for a receipt.
    Nothing,
    Close,
}

/// Why a channel closes with an error.
pub(crate) struct Failure<'a> {
    pub(crate) text: &'a str,
    pub(crate) origin: FailureOrigin<'a>,
}

pub(crate) enum FailureOrigin<'a> {
    /// The running command has failed. The error takes the place of its `receipt`.
    Command {
        receipt: Option<&'a str>,
    },
    Connection,
}

/// What the connection may know about its channel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChannelState {
    /// The number of the running command. The first is 1.
    pub(crate) command: u64,
    /// No command may run.
    pub(crate) is_waiting: bool,
    /// The links are closed, and the last receipts wait for their barriers.
    pub(crate) is_closing: bool,
    pub(crate) has_relay: bool,
}

/// What the running command waits for.
#[derive(Debug, PartialEq, Eq)]
enum Wait {
    Open(LinkRef),
    /// The links of a subscription to several destinations.
    Group(u32),
    /// A step towards a subscription to an exchange.
    Declaration,
    /// The removal of a durable subscription.
    Removal(LinkRef),
    /// The declaration or deletion of a queue.
    QueueChange,
    /// The message has not reached its queue: that is being created, or the message's file is being
    /// synced.
    Backlog,
    Begin(Box<str>),
    Outcome(TxnHandle),
    /// The end of the large message that is being sent.
    Streaming,
}

/// A session with its subscriptions, transactions and receipts.
///
/// For each command, call [`Channel::run_command`], or [`Channel::refuse_command`] if it fails, and
/// then [`Channel::finish_command`] once the channel does not wait. Call [`Channel::end_input`]
/// when no more can run.
pub(crate) struct Channel {
    pub(crate) session: Session,
    pub(crate) output: Output,
    pub(crate) encoder: ServerEncoder,
    pub(crate) temporaries: Temporaries,
    pub(crate) producers: Producers,
    subscriptions: Subscriptions,
    groups: groups::Groups,
    /// The latest subscription to an exchange.
    unbound: Option<Box<Unbound>>,
    /// The channel has asked for an exclusive queue.
    owns_queues: bool,
    receipts: Receipts,
    /// The open transactions, by the client's names.
    transactions: SortedMap<Box<str>, TxnHandle>,
    command: u64,
    last_link: u32,
    wait: Option<Wait>,
    is_closing: bool,
    /// The error that follows the last receipt.
    failure: Option<Box<Reply>>,
    logged: Throttle,
}

fn invalid(text: String) -> Error {
    Error::new(ErrorKind::Invalid, text)
}

fn check(result: Published) -> Result<(), Error> {
    if let Published::Refused(error) = result {
        Err(error)
    } else {
        Ok(())
    }
}

impl Channel {
    pub(crate) fn new(session: Session, output: Output, encoder: ServerEncoder) -> Channel {
        Channel {
            session,
            output,
            encoder,
            temporaries: Temporaries::default(),
            producers: Producers::default(),
            subscriptions: Subscriptions::default(),
            groups: Default::default(),
            unbound: None,
            owns_queues: false,
            receipts: Receipts::default(),
            transactions: SortedMap::new(),
            command: 1,
            last_link: 0,
            wait: None,
            is_closing: false,
            failure: None,
            logged: Throttle::default(),
        }
    }

    #[inline]
    pub(crate) fn channel_state(&self) -> ChannelState {
        let is_waiting = self.wait.is_some();
        let has_relay = self.producers.relay.is_some();
        ChannelState {
            command: self.command,
            is_waiting,
            is_closing: self.is_closing,
            has_relay,
        }
    }

    /// Returns whether a link is opening, and no barrier is outstanding.
    pub(crate) fn awaits_only_link(&self) -> bool {
        matches!(self.wait, Some(Wait::Open(_))) && !self.receipts.has_barriers()
    }

    pub(crate) fn on_moved(&mut self, origin: LinkRef) {
        if let Some(Wait::Open(link)) = &mut self.wait {
            link.move_to(origin);
        }
    }

    pub(crate) fn find_transaction(&self, name: &str) -> Result<TxnHandle, Error> {
        let unknown = || invalid(format!("there is no open transaction \"{}\"", clip(name)));
        self.transactions.get(name).copied().ok_or_else(unknown)
    }

    /// Runs one step of a command. Returns false if it must run again after the wait, because it
    /// would interrupt a large message.
    pub(crate) fn run_command(
        &mut self,
        broker: &mut Broker<'_>,
        command: Command<'_>,
        receipt: Option<&str>,
    ) -> Result<bool, Error> {
        let interrupts = match &command {
            Command::Unsubscribe { .. } | Command::Close => self.subscriptions.is_streaming(),
            Command::Settle { last, .. } => {
                self.output.fill().is_mid_frame && self.subscriptions.is_being_sent(*last)
            }
            _ => false,
        };
        if interrupts {
            self.wait = Some(Wait::Streaming);
            return Ok(false);
        }

        if let Some(id) = receipt {
            self.receipts.add(self.command, id);
        }
        match command {
            Command::OpenTemporary { alias, is_topic } => {
                let link = self.next_link()?;
                let name = broker.name_temporary(link, is_topic);
                self.open(broker, link, Some(name.as_str()), LinkSpec::PRODUCER)?;
                self.producers.creating = Some((alias, name));
            }
            Command::OpenRelay => {
                let link = self.next_link()?;
                self.open(broker, link, None, LinkSpec::PRODUCER)?;
            }
            Command::Declare(declaration) => {
                self.wait = Some(Wait::QueueChange);
                self.declare(broker, *declaration);
            }
            Command::Upload(bytes) => {
                self.session
                    .upload(broker, self.producers.relay(), Upload::Append(bytes))?
            }
            Command::Publish(message) => self.publish(broker, message)?,
            Command::Subscribe {
                sources,
                spec,
                terms,
            } => {
                let receipt = if receipt.is_some() { self.command } else { 0 };
                self.subscribe(broker, sources, spec, terms, receipt)?;
            }
            Command::Unsubscribe {
                subscriber,
                durable,
            } => {
                if let Some(subscriber) = subscriber {
                    self.close_subscription(broker, subscriber, CloseReason::Clean);
                }
                if let Some(durable) = durable {
                    self.remove_durable(broker, durable)?;
                }
            }
            Command::Settle { last, failure, txn } => self.settle(broker, last, failure, txn),
            Command::Begin(name) if self.transactions.contains_key(name) => {
                return Err(invalid(format!(
                    "transaction \"{}\" is already open",
                    clip(name)
                )));
            }
            Command::Begin(name) => {
                let client = self.session.peer.client_id.clone();
                self.transact(
                    broker,
                    Wait::Begin(name.into()),
                    TxnRequest::Declare { client },
                );
            }
            Command::End { name, commits } => {
                let handle = self.find_transaction(name)?;
                self.transactions.remove(name);
                self.receipts.expect_answer(self.command);
                self.end_transaction(broker, handle, commits);
                let request = TxnRequest::Discharge {
                    handle,
                    fail: !commits,
                    token: None,
                };
                self.transact(broker, Wait::Outcome(handle), request);
            }
            Command::Nothing => {}
            Command::Close => {
                self.close_channel(broker, CloseReason::Clean, None);
                // Wait for durability even if no receipt was requested, because the client then
                // takes the close of the socket as its confirmation.
                self.receipts
                    .force_barrier(broker, self.session.peer.origin, self.command);
            }
        }
        Ok(true)
    }

    /// Begins to open a subscription. `receipt` is the command whose receipt must precede its
    /// messages, or 0.
    fn subscribe(
        &mut self,
        broker: &mut Broker<'_>,
        sources: Sources,
        spec: ConsumerSpec,
        terms: Box<Terms>,
        receipt: u64,
    ) -> Result<(), Error> {
        if sources.is_group() {
            return self.open_group(broker, sources, spec, *terms, receipt);
        }

        let link = self.next_link()?;
        self.subscriptions.expect(terms.clone(), receipt);
        let address = &sources.members[0].address;
        let Some((exchange, key)) = packhorse_session::links::exchange_address(address) else {
            return self.open(broker, link, Some(address), LinkSpec::Consumer(spec));
        };

        self.unbound = Some(Unbound::new(broker, link, exchange, key, &terms, spec)?.into());
        self.check_link_limit(broker)?;
        self.continue_binding(broker)
    }

    fn remove_durable(&mut self, broker: &mut Broker<'_>, durable: Durable) -> Result<(), Error> {
        match durable {
            Durable::Subscription(key) => {
                let link = self.next_link()?;
                self.wait = Some(Wait::Removal(link));
                let receipt = Receipt {
                    link,
                    tag: self.command,
                };
                broker.remove_subscription(receipt, &self.session.peer.user, key);
            }
            Durable::Queue { queue, .. } => {
                self.wait = Some(Wait::QueueChange);
                let action = QueueAction::Delete {
                    if_unused: false,
                    if_empty: false,
                };
                self.declare(broker, Declaration::Queue(queue, action));
            }
        }
        Ok(())
    }

    fn declare(&mut self, broker: &mut Broker<'_>, request: Declaration) {
        if let Declaration::Queue(_, action) | Declaration::ServerNamed(_, action) = &request
            && let QueueAction::Declare(queue, _) = action
        {
            self.owns_queues |= queue.owner.is_some();
        }

        let peer = &self.session.peer;
        broker.declare(peer.origin, &peer.user, request);
    }

    /// Sends the next declaration of a subscription to an exchange, or opens its link after the
    /// last.
    fn continue_binding(&mut self, broker: &mut Broker<'_>) -> Result<(), Error> {
        let Some(unbound) = &mut self.unbound else {
            return Ok(());
        };
        if let Some(step) = unbound.steps.next() {
            self.wait = Some(Wait::Declaration);
            self.declare(broker, step);
            return Ok(());
        }

        let address = format!("queue://{}", unbound.queue);
        let spec = LinkSpec::Consumer(unbound.spec.clone());
        let exchange = unbound.exchange.clone();
        let link = self.next_link()?;
        self.open(broker, link, Some(&address), spec)?;
        broker.tie_to_exchange(link, exchange);
        Ok(())
    }

    fn next_link(&mut self) -> Result<LinkRef, Error> {
        let exhausted = || {
            Error::new(
                ErrorKind::Limit,
                "the connection has used up its link numbers; connect again",
            )
        };
        self.last_link = self.last_link.checked_add(1).ok_or_else(exhausted)?;
        Ok(LinkRef {
            generation: self.last_link,
            ..self.session.peer.origin
        })
    }

    /// Begins to open a link, and makes the running command wait for it.
    fn open(
        &mut self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        address: Option<&str>,
        spec: LinkSpec,
    ) -> Result<(), Error> {
        self.wait = Some(Wait::Open(link));
        self.begin_open(broker, link, address, spec)
    }

    fn check_link_limit(&self, broker: &Broker<'_>) -> Result<(), Error> {
        let limit = broker.config().max_links;
        if self.count_links() + self.groups.len() + self.producers.owners.len() >= limit as usize {
            let text = format!(
                "a connection may have {limit} subscriptions and temporary destinations (limits.max_links)"
            );
            return Err(Error::new(ErrorKind::Limit, text));
        }
        Ok(())
    }

    /// Begins to open a link. Its name is unique, so it never takes over another link.
    fn begin_open(
        &self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        address: Option<&str>,
        spec: LinkSpec,
    ) -> Result<(), Error> {
        self.check_link_limit(broker)?;
        let peer = &self.session.peer;
        let name = format!("{}:{}", ServerEncoder::PROTOCOL.to_lowercase(), link.id());
        broker.open_link(link, &peer.user, peer.link_to(address, name), spec)
    }

    fn publish(&mut self, broker: &mut Broker<'_>, message: Message<'_>) -> Result<(), Error> {
        // A message in a transaction is confirmed by the commit.
        let confirm = if message.txn.is_none() {
            self.receipts.expect_answer(self.command)
        } else {
            None
        };
        let pacing = if confirm.is_some() || message.txn.is_some() {
            Pacing::Refusable
        } else {
            Pacing::Unrefusable
        };

        let relay = self.producers.relay();
        let message = Message {
            confirm,
            pacing,
            ..message
        };
        let result = self.session.publish(broker, relay, message)?;
        self.wait = relay.producer_state().has_backlog.then_some(Wait::Backlog);
        check(result)
    }

    fn transact(&mut self, broker: &mut Broker<'_>, wait: Wait, request: TxnRequest) {
        self.wait = Some(wait);
        let asker = Asker {
            link: self.session.peer.origin,
            tag: self.command,
        };
        self.session.txns.transact(broker, asker, request);
    }

    /// Abandons the running command, and answers it with an error. `txn` is a transaction that must
    /// not commit without it.
    #[cold]
    pub(crate) fn refuse_command(
        &mut self,
        broker: &mut Broker<'_>,
        error: &Error,
        receipt: Option<&str>,
        txn: Option<TxnHandle>,
    ) {
        self.cancel_wait(broker);
        if let Some(relay) = &mut self.producers.relay {
            let _ = self.session.upload(broker, relay, Upload::Abort);
        }
        if let Some(handle) = txn {
            self.session
                .txns
                .mark_txn(broker, TxnMark::Failed(handle, Cause::OperationFailed));
        }

        if let Some(id) = receipt {
            self.receipts.add(self.command, id);
        }
        self.refuse(broker, Some(self.command), error);
    }

    fn cancel_wait(&mut self, broker: &mut Broker<'_>) {
        match self.wait.take() {
            Some(Wait::Open(link)) => broker.cancel_open(link),
            Some(Wait::Group(number)) => {
                self.close_subscription(broker, number, CloseReason::Clean)
            }
            _ => {}
        }
    }

    /// Logs an error, and sends it in place of the command's receipt. `command` is `None` if its
    /// number is unknown, as for a publish that has asked for no receipt.
    #[cold]
    fn refuse(&mut self, broker: &mut Broker<'_>, command: Option<u64>, error: &Error) {
        if self.logged.admit(error.kind, broker.mono_ms()) {
            let peer = &self.session.peer;
            let text = format!(
                "a {} frame from {} failed: {}",
                ServerEncoder::PROTOCOL,
                peer.address,
                error.text
            );
            broker.log(Level::Warn, peer.origin.connection, text);
        }
        self.receipts.fail(command, &error.text);
    }

    pub(crate) fn finish_command(&mut self) {
        self.command += 1;
    }

    /// Makes the finished commands durable, if a receipt waits for that.
    pub(crate) fn end_input(&mut self, broker: &mut Broker<'_>) {
        self.receipts
            .request_barrier(broker, self.session.peer.origin, self.command - 1);
    }

    /// Handles an event of the link layer. An error belongs to the running command.
    pub(crate) fn handle_event(
        &mut self,
        broker: &mut Broker<'_>,
        event: Event,
    ) -> Result<(), Error> {
        match event {
            Event::Link(link, answer) => return self.on_answer(broker, link, answer),
            Event::Transaction(answer) => self.on_txn_answer(broker, answer),

            _ if self.is_closing => {}
            Event::ProducerOpened { mut producer, .. } => {
                if maps_topics(broker, &self.session.peer) && producer.producer_state().is_relay {
                    producer.allow_unroutable();
                }
                self.wait = None;
                self.producers.add(producer, &mut self.temporaries);
            }

            Event::Declared(result) if self.wait == Some(Wait::Declaration) => {
                return result.and_then(|_| self.continue_binding(broker));
            }
            Event::Declared(result) if self.wait == Some(Wait::QueueChange) => {
                (*result)?;
                self.wait = None;
            }

            Event::ConsumerOpened(consumer) => {
                // An auto-delete queue is deleted after its last consumer only if that consumer has a
                // role.
                consumer.set_role(broker, ConsumerRole::Shared);
                self.add_subscriber(broker, consumer.into())
            }

            Event::Directory(DirectoryEvent::Ordinary {
                name,
                is_topic: false,
                exists: true,
            }) => self.extend_groups(broker, &name),
            _ => {}
        }

        Ok(())
    }

    fn on_answer(
        &mut self,
        broker: &mut Broker<'_>,
        link: LinkRef,
        answer: Answer,
    ) -> Result<(), Error> {
        let is_awaited =
            matches!(self.wait, Some(Wait::Open(other) | Wait::Removal(other)) if other == link);

        match answer {
            Answer::LargeLoaded(_) if self.session.peer.is_lost => {}
            Answer::Deliver(_)
            | Answer::Drained { .. }
            | Answer::LargeLoaded(_)
            | Answer::PauseChanged => {
                self.serve(broker, link.generation, Some(answer));
                if !self.subscriptions.is_streaming() {
                    if self.wait == Some(Wait::Streaming) {
                        self.wait = None;
                    }
                    if self.output.fill().is_mid_frame && !self.session.peer.is_lost {
                        let text = "the large message that was being sent is damaged or gone";
                        self.fail_channel(broker, CloseReason::Dismissed, text);
                    }
                }
            }

            Answer::Confirmed { first, last } => {
                for command in first..=last {
                    self.receipts.on_answer(command);
                }
            }

            Answer::Settled { tag } if link == self.session.peer.origin => {
                self.receipts.on_barrier(tag);
                self.flush(broker);
            }
            Answer::Settled { .. } if is_awaited => self.wait = None,
            Answer::Settled { tag } => self.receipts.on_answer(tag),

            Answer::Rejected { error, .. } | Answer::Ended(error) if is_awaited => {
                return Err(error);
            }
            Answer::Rejected { tag, error } => self.refuse(broker, Some(tag), &error),
            Answer::Discarded(error) => self.refuse(broker, None, &error),

            Answer::Producer(signal)
                if let Some(relay) = &mut self.producers.relay
                    && relay.producer_state().link == link =>
            {
                let (mut resumed, _credit) = self.session.on_signal(broker, relay, signal, 0);
                if let Some(resumed) = resumed.pop() {
                    self.wait = None;
                    return check(resumed.result);
                }
            }

            // The virtual host was deleted, or a subscription to an exchange has missed messages
            // while this node was cut off.
            Answer::Ended(error)
                if link == self.session.peer.origin
                    && matches!(error.kind, ErrorKind::Deleted | ErrorKind::NotJoined) =>
            {
                self.fail_channel(broker, CloseReason::Dismissed, &error.text);
            }
            Answer::Ended(error) => return self.on_link_ended(broker, link.generation, error),
            _ => {}
        }

        Ok(())
    }

    /// Handles the end of a subscriber's link. Returns the error if it fails the running command.
    fn on_link_ended(
        &mut self,
        broker: &mut Broker<'_>,
        generation: u32,
        error: Error,
    ) -> Result<(), Error> {
        // The link belongs to the group that the running `SUBSCRIBE` is opening.
        if let Some(Wait::Group(number)) = self.wait
            && !self.subscriptions.is_streaming()
            && let Some(group) = self.groups.get(number)
            && group.links.contains(&generation)
        {
            return Err(error);
        }

        let subscription_continues = self.drop_member(broker, generation);
        if subscription_continues {
            if error.kind != ErrorKind::Deleted {
                self.refuse(broker, None, &error);
            }
            return Ok(());
        }

        // The protocol cannot tell the client that one subscription has ended.
        let group_terms = self.groups.of_link(generation).map(|group| &group.terms);
        if let Some(terms) = self.subscriptions.terms(generation).or(group_terms) {
            let text = format!("{}: {}", terms.destination, error.text);
            self.fail_channel(broker, CloseReason::Dismissed, &text);
        }
        Ok(())
    }

    fn on_txn_answer(&mut self, broker: &mut Broker<'_>, answer: TxnAnswer) {
        // The first result can be ignored. It concerns settlements that wait for a confirm, and
        // STOMP's acks in a transaction ask for none.
        let (_, response) = self.session.txns.on_txn_answer(broker, answer);
        match response {
            Some((_, TxnResponse::Begun(_, handle)))
                if let Some(Wait::Begin(name)) = self.wait.take() =>
            {
                self.transactions.insert(name, handle);
            }
            Some((asker, TxnResponse::Discharged)) => {
                if self.transactions.is_empty() {
                    self.subscriptions.take_staged_groups();
                }
                self.receipts.on_answer(asker.tag);
            }
            Some((asker, TxnResponse::Failed(error))) => {
                if asker.tag == self.command {
                    self.wait = None;
                }
                self.refuse(broker, Some(asker.tag), &error);

                // Nothing else takes back the later messages that the client has been sent.
                if self.subscriptions.take_staged_groups() {
                    let failure = Failure {
                        text: "later messages of a group would overtake those of the failed commit; connect again",
                        origin: FailureOrigin::Connection,
                    };
                    self.close_channel(broker, CloseReason::Stolen, Some(failure));
                }
            }
            _ => {}
        }

        if let Some(Wait::Outcome(handle)) = self.wait
            && self.session.txns.is_decided(handle)
        {
            self.wait = None;
        }
    }

    /// Writes what waits, as far as there is space. Receipts go first.
    fn flush(&mut self, broker: &mut Broker<'_>) {
        while self.output.fill().is_ready
            && let Some(reply) = self.receipts.pop_due()
        {
            let is_authenticated = true;
            self.encoder
                .reply(&mut self.output, &reply, is_authenticated);
        }
        self.take_turns(broker);
    }

    /// Writes what is due and ends the session's turn. `has_unread` tells whether input waits
    /// behind the running command.
    pub(crate) fn finish_turn(&mut self, broker: &mut Broker<'_>, has_unread: bool) -> Status {
        let is_finished =
            self.is_closing && (self.session.peer.is_lost || !self.receipts.has_barriers());
        if is_finished {
            // Write the last replies. If a message is only partly written, the output withholds
            // them, because the client would read them as part of its body.
            while let Some(reply) = self
                .receipts
                .pop_due()
                .or_else(|| self.failure.take().map(|reply| *reply))
            {
                self.encoder
                    .reply(&mut self.output, &reply, self.session.peer.is_authenticated);
            }
        } else {
            self.flush(broker);
        }

        let pause = if has_unread || self.receipts.is_full() {
            Some(Pause::Broker)
        } else {
            None
        };
        let has_output = !self.output.fill().is_empty;
        let turn = Turn {
            has_output,
            pause,
            deadline_ms: self.subscriptions.next_timeout_check_ms,
            is_finished,
        };
        self.session.end_turn(broker, turn)
    }

    /// Closes the channel for a reason that no command has caused.
    pub(crate) fn fail_channel(
        &mut self,
        broker: &mut Broker<'_>,
        reason: CloseReason,
        text: &str,
    ) {
        let failure = Failure {
            text,
            origin: FailureOrigin::Connection,
        };
        self.close_channel(broker, reason, Some(failure));
    }

    /// Closes all links and rolls back open transactions. The remaining receipts follow, and then
    /// any `failure`.
    pub(crate) fn close_channel(
        &mut self,
        broker: &mut Broker<'_>,
        reason: CloseReason,
        failure: Option<Failure<'_>>,
    ) {
        if self.is_closing {
            return;
        }
        self.is_closing = true;

        if let Some(failure) = failure {
            self.record_failure(broker, reason, failure);
        }

        self.cancel_wait(broker);
        self.close_subscribers(broker, reason);
        let relay = self.producers.relay.take();
        for producer in relay.into_iter().chain(self.producers.owners.drain(..)) {
            let kept = self
                .session
                .close_link(broker, Link::Producer(producer), CloseReason::Lost);
            assert!(
                kept.is_none(),
                "the link layer takes over a lost producer's backlog"
            );
        }

        if self.owns_queues && reason != CloseReason::Shutdown {
            self.declare(broker, Declaration::Release(reason));
        }
        self.session.log_out(broker);
    }

    /// Logs why the channel closes, and keeps the `ERROR` frame that follows the last receipt.
    fn record_failure(
        &mut self,
        broker: &mut Broker<'_>,
        reason: CloseReason,
        Failure { text, origin }: Failure<'_>,
    ) {
        let level = if reason == CloseReason::Shutdown {
            Level::Debug
        } else {
            Level::Warn
        };
        let peer = &self.session.peer;
        let line = format!(
            "{} connection from {} closed: {text}",
            ServerEncoder::PROTOCOL,
            peer.address
        );
        broker.log(level, peer.origin.connection, line);

        let receipt = match origin {
            FailureOrigin::Command { receipt } => {
                self.receipts.cancel(self.command);
                receipt.map(Box::from)
            }
            FailureOrigin::Connection => None,
        };
        self.failure = Some(Box::new(Reply {
            receipt,
            error: Some(text.into()),
        }));
    }
}
