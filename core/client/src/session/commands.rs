//! The side of the state machine that faces the application.

use super::consumer::Consumer;
use super::context::Context;
use super::link::Link;
use super::operations::{Action, Operation};
use super::producer::Producer;
use super::state::{Mode, Session};
use super::terminus::{Terminus, check_address, unsupported};
use super::xa::XaCall;
use super::{
    AckMode, Address, ConsumerOptions, DeliveryKey, Error, ErrorKind, Incoming, LinkKey, Machine,
    Notice, Origin, Outcome, Outgoing, ProducerOptions, ProducerStatus, Reply, SessionKey, XaVerb,
    Xid,
};
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;
use core::task::Poll;

/// A snapshot of a consumer's buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStatus {
    /// Messages that the broker may still begin to send.
    pub credit: u32,
    /// Messages that can be received without waiting.
    pub buffered: usize,
    /// The size of those messages and of unread streamed bodies.
    pub buffered_bytes: usize,
    /// Whether a further message has arrived in part.
    pub is_receiving: bool,
    /// Whether the broker has created the queue or topic for this consumer. Only Packhorse reports
    /// that.
    pub has_created: bool,
}

impl Machine {
    fn session(&mut self, key: SessionKey) -> Result<(&mut Session, &mut Context), Error> {
        self.check()?;
        let session = self
            .sessions
            .get_mut(&key)
            .ok_or_else(|| Error::closed("session"))?;
        session.check()?;
        Ok((session, &mut self.cx))
    }

    fn producer(&mut self, key: LinkKey) -> Option<(&mut Producer, &mut Context)> {
        let session = self.sessions.get_mut(&key.session)?;
        let producer = session.producers.get_mut(&key.number)?;
        Some((producer, &mut self.cx))
    }

    fn consumer(&mut self, key: LinkKey) -> Result<(&mut Consumer, &mut Context), Error> {
        let (session, cx) = self.session(key.session)?;
        let consumer = session
            .consumers
            .get_mut(&key.number)
            .ok_or_else(|| Error::closed("consumer"))?;
        Ok((consumer, cx))
    }

    /// Opens a session. Close it even if the ticket fails.
    pub fn open_session(&mut self, mode: AckMode, ticket: u64) -> Result<SessionKey, Error> {
        self.add_session(Mode::Local(mode), ticket)
    }

    /// Opens a session that works in XA branches. Close it even if the ticket fails.
    pub fn open_xa_session(&mut self, ticket: u64) -> Result<SessionKey, Error> {
        if self.cx.is_packhorse() {
            self.add_session(Mode::Xa, ticket)
        } else {
            Err(unsupported("XA over AMQP"))
        }
    }

    fn add_session(&mut self, mode: Mode, ticket: u64) -> Result<SessionKey, Error> {
        self.check()?;
        let exhausted = || illegal("the connection has used up its session numbers; open another");
        self.last_session = self.last_session.checked_add(1).ok_or_else(exhausted)?;

        let key = SessionKey(self.last_session);
        let request = self.cx.request(ticket);
        let session = Session::new(&self.cx, key, mode, request);
        self.sessions.insert(key, session);
        self.is_dirty = true;
        Ok(key)
    }

    /// Completes a session's sends or rolls its transaction back, returns its deliveries, and ends
    /// it.
    pub fn close_session(&mut self, key: SessionKey, ticket: u64) {
        let request = self.cx.request(ticket);
        match self.sessions.get_mut(&key) {
            Some(session) => session.close(&mut self.cx, Some(request)),
            None => self.cx.finish(request, Ok(Reply::Done)),
        }
        self.is_dirty = true;
    }

    /// Notes that the application has learned the result of a session's last commit.
    pub fn clear_commit_error(&mut self, key: SessionKey) {
        if let Some(session) = self.sessions.get_mut(&key) {
            session.commit_error = None;
        }
    }

    /// Commits a transacted session's work. Without any, it repeats the error of the last commit
    /// until that is cleared.
    pub fn commit(&mut self, key: SessionKey, ticket: u64) -> Result<(), Error> {
        let allowed = |mode| mode == Mode::Local(AckMode::Transacted);
        self.enqueue(
            key,
            Action::Commit,
            ticket,
            allowed,
            "commit needs a transacted session",
        )
    }

    /// Undoes a transacted session's sends, and has its received messages redelivered in order.
    pub fn rollback(&mut self, key: SessionKey, ticket: u64) -> Result<(), Error> {
        let allowed = |mode| mode == Mode::Local(AckMode::Transacted);
        self.enqueue(
            key,
            Action::Rollback,
            ticket,
            allowed,
            "rollback needs a transacted session; use recover",
        )
    }

    /// Has the unacknowledged messages of a session without transactions redelivered in order.
    pub fn recover(&mut self, key: SessionKey, ticket: u64) -> Result<(), Error> {
        let allowed = |mode: Mode| !mode.is_transactional();
        self.enqueue(
            key,
            Action::Rollback,
            ticket,
            allowed,
            "recover is not allowed in a transaction; use rollback",
        )
    }

    /// Applies an XA verb to a branch.
    pub fn xa(
        &mut self,
        key: SessionKey,
        verb: XaVerb,
        xid: Xid,
        ticket: u64,
    ) -> Result<(), Error> {
        let call = XaCall::Verb {
            verb,
            xid,
            sent_to: None,
            is_repeat: false,
        };
        self.enqueue_xa(key, call, ticket)
    }

    /// Lists the prepared and heuristically completed branches, as [`Reply::Branches`].
    pub fn xa_recover(&mut self, key: SessionKey, ticket: u64) -> Result<(), Error> {
        self.enqueue_xa(key, XaCall::Recover(Vec::new()), ticket)
    }

    fn enqueue_xa(&mut self, key: SessionKey, call: XaCall, ticket: u64) -> Result<(), Error> {
        self.enqueue(
            key,
            Action::Xa(call),
            ticket,
            |mode| mode == Mode::Xa,
            "XA operations need an XA session",
        )
    }

    /// Queues an operation if the session's mode is `allowed`, and otherwise fails with
    /// `error_text`.
    fn enqueue(
        &mut self,
        key: SessionKey,
        action: Action,
        ticket: u64,
        allowed: fn(Mode) -> bool,
        error_text: &str,
    ) -> Result<(), Error> {
        let (session, cx) = self.session(key)?;
        if !allowed(session.mode) {
            return Err(illegal(error_text));
        }

        session.operations.push_back(Operation {
            request: Some(cx.request(ticket)),
            action,
        });
        self.is_dirty = true;
        Ok(())
    }

    /// Opens a producer. Close it even if the ticket fails.
    pub fn open_producer(
        &mut self,
        session: SessionKey,
        address: Address,
        mut options: ProducerOptions,
        ticket: u64,
    ) -> Result<LinkKey, Error> {
        let (session, cx) = self.session(session)?;
        check_address(cx, &address)?;

        if session.mode.is_transactional() {
            options.at_most_once = false;
        }
        // The sends of a transaction are never repeated, so they need no numbers.
        let may_resend = cx.config.reconnects || options.resume.is_some();
        let is_numbered = may_resend && !options.at_most_once && !session.mode.is_transactional();

        let key = session.next_link()?;
        let request = cx.request(ticket);
        let link = Link::new(cx, key, options.link_name.take(), Some(request));
        let producer = Producer::new(link, address, options, is_numbered);
        session.producers.insert(key.number, producer);
        self.is_dirty = true;
        Ok(key)
    }

    /// Opens a consumer. Close it even if the ticket fails.
    pub fn open_consumer(
        &mut self,
        session: SessionKey,
        origin: Origin,
        mut options: ConsumerOptions,
        ticket: u64,
    ) -> Result<LinkKey, Error> {
        let (session, cx) = self.session(session)?;
        if session.mode.is_transactional() || matches!(origin, Origin::Browse(_)) {
            options.at_most_once = false;
        }

        let key = session.next_link()?;
        let terminus = Terminus { origin, options };
        terminus.check_support(cx)?;
        let name = terminus.link_name(cx, key)?;

        let request = cx.request(ticket);
        let link = Link::new(cx, key, name, Some(request));
        session
            .consumers
            .insert(key.number, Consumer::new(link, terminus));
        self.is_dirty = true;
        Ok(key)
    }

    /// Closes a producer after its pending sends, or a consumer. Seen deliveries stay with the
    /// session.
    pub fn close_link(&mut self, key: LinkKey, ticket: u64) {
        let request = self.cx.request(ticket);
        let session = self.sessions.get_mut(&key.session);
        let link = session.and_then(|session| session.links().find(|link| link.key == key));
        match link {
            Some(link) => link.close(&mut self.cx, request),
            None => self.cx.finish(request, Ok(Reply::Done)),
        }
        self.is_dirty = true;
    }

    /// Queues a message for sending, and answers `ticket` with its result.
    ///
    /// Returns `Pending`, with the message and the ticket unused, while the buffer is full or a
    /// commit or rollback is in progress.
    pub fn poll_send(
        &mut self,
        key: LinkKey,
        message: &mut Outgoing,
        ticket: u64,
    ) -> Poll<Result<(), Error>> {
        let (session, cx) = self.session(key.session)?;
        let takes_work = session.takes_work()?;
        let producer = session
            .producers
            .get_mut(&key.number)
            .ok_or_else(|| Error::closed("producer"))?;

        // A closed producer does not wait for capacity, because its send fails below.
        let awaits_capacity = !producer.has_capacity() && !producer.link.is_closing();
        if !takes_work || awaits_capacity {
            return producer.link.wait();
        }

        let is_transactional = session.mode.is_transactional();
        session.work.is_dirty = is_transactional;
        let mut result = match message.problem.take() {
            Some(error) => Err(error),
            None => producer.link.check("producer"),
        };
        if message.is_delayed && !cx.broker.offers("DELAYED_DELIVERY") {
            result = Err(unsupported("delivery delay"));
        }

        match &result {
            Err(error) if is_transactional => {
                session.work.failure.get_or_insert_with(|| error.clone());
            }
            Err(_) => {}
            // The transaction has already failed. The message is dropped, and the commit reports
            // the failure.
            Ok(()) if session.work.failure.is_some() => {
                cx.notices.push_back(Notice::Done(ticket, Ok(Reply::Done)))
            }
            Ok(()) => {
                // A message behind unwritten ones waits for the same event as they do.
                let is_first = !producer.has_unwritten();
                producer.push(core::mem::take(message), ticket);
                self.is_dirty |= is_first;
            }
        }
        Poll::Ready(result)
    }

    /// Appends encoded bytes to the streamed message with `ticket`. Returns false if that send has
    /// already finished.
    pub fn poll_upload(
        &mut self,
        key: LinkKey,
        ticket: u64,
        chunk: &Bytes,
        is_last: bool,
    ) -> Poll<bool> {
        let Some((producer, _)) = self.producer(key) else {
            self.is_dirty = true;
            return Poll::Ready(false);
        };

        let poll = producer.poll_upload(ticket, chunk, is_last);
        self.is_dirty |= poll.is_ready();
        poll
    }

    /// Fails the streamed message with `ticket`, unless its last chunk was taken.
    pub fn abort_upload(&mut self, key: LinkKey, ticket: u64) {
        if let Some((producer, cx)) = self.producer(key) {
            producer.abort_upload(cx, ticket);
        }
        self.is_dirty = true;
    }

    /// Returns a producer's progress, or zeros if it is closed.
    pub fn producer_status(&mut self, key: LinkKey) -> ProducerStatus {
        self.producer(key)
            .map(|(producer, cx)| producer.status(cx))
            .unwrap_or_default()
    }

    /// Fails if a consumer is closed or has failed. Otherwise the next change is reported by
    /// [`Notice::Ready`].
    pub fn watch_consumer(&mut self, key: LinkKey) -> Result<(), Error> {
        let (consumer, _) = self.consumer(key)?;
        let _: Poll<()> = consumer.link.wait();
        consumer.link.check("consumer")
    }

    /// Takes a buffered message, which counts as seen. The caller settles it, also in
    /// [`AckMode::Auto`].
    pub fn poll_receive(&mut self, key: LinkKey) -> Poll<Result<Incoming, Error>> {
        let (session, cx) = self.session(key.session)?;
        let takes_work = session.takes_work();
        let consumer = session
            .consumers
            .get_mut(&key.number)
            .ok_or_else(|| Error::closed("consumer"))?;
        consumer.link.check("consumer")?;

        let browses = consumer.terminus.browses();
        let was_paused = consumer.needs_pause();
        if !browses && !takes_work? {
            return consumer.link.wait();
        }
        let Some(taken) = consumer.take(cx, session.generation) else {
            return consumer.link.wait();
        };

        if session.mode.is_transactional() && !browses {
            session.work.is_dirty = true;
        }
        let is_flow_due = consumer.is_credit_due(cx) || was_paused;
        if let Err((key, error)) = &taken
            && error.kind() == ErrorKind::Decode
        {
            session.settle(cx, *key, Outcome::Reject(error.to_string()), None)?;
        }
        self.is_dirty |= is_flow_due || taken.is_err();
        Poll::Ready(taken.map_err(|(_, error)| error))
    }

    /// Makes a consumer without prefetch fetch one message, unless one is on its way. Returns
    /// whether it did.
    pub fn pull(&mut self, key: LinkKey) -> bool {
        let Ok((consumer, _)) = self.consumer(key) else {
            return false;
        };

        let is_needed = consumer.terminus.options.prefetch == 0
            && consumer.credit.requested == 0
            && consumer.inbox.len() == 0
            && !consumer.inbox.is_assembling();
        if is_needed {
            consumer.credit.requested += 1;
            self.is_dirty = true;
        }
        is_needed
    }

    /// Lets the broker send `count` more messages to a consumer without prefetch, in place of its
    /// current credit.
    pub fn set_credit(&mut self, key: LinkKey, count: u32) -> Result<(), Error> {
        let (consumer, _) = self.consumer(key)?;
        consumer.link.check("consumer")?;
        if consumer.terminus.options.prefetch > 0 {
            return Err(illegal("explicit credit needs a consumer with prefetch 0"));
        }
        consumer.credit.requested = count;
        self.is_dirty = true;
        Ok(())
    }

    /// Asks the broker to use a consumer's credit for the messages that are ready, and to give up
    /// the rest.
    pub fn drain(&mut self, key: LinkKey, ticket: u64) -> Result<(), Error> {
        let (consumer, cx) = self.consumer(key)?;
        consumer.link.check("consumer")?;
        consumer.queued_drains.push(cx.request(ticket));
        self.is_dirty = true;
        Ok(())
    }

    /// Returns the state of a consumer's buffer, or zeros if it is closed.
    pub fn consumer_status(&mut self, key: LinkKey) -> ConsumerStatus {
        let Ok((consumer, cx)) = self.consumer(key) else {
            return ConsumerStatus::default();
        };

        let credit = match consumer.link.attached() {
            Some(id) if consumer.terminus.options.prefetch > 0 => cx.engine().credit(id),
            _ => consumer.credit.requested,
        };
        ConsumerStatus {
            credit,
            buffered: consumer.inbox.len(),
            buffered_bytes: consumer.inbox.bytes(),
            is_receiving: consumer.inbox.is_assembling(),
            has_created: consumer.has_created,
        }
    }

    /// Returns the address that the broker gave a consumer, once that is attached.
    pub fn poll_address(&mut self, key: LinkKey) -> Poll<Result<&str, Error>> {
        let (consumer, _) = self.consumer(key)?;
        consumer.link.check("consumer")?;
        if consumer.link.attached().is_none() {
            return consumer.link.wait();
        }

        let address = consumer.address.as_deref();
        Poll::Ready(address.ok_or_else(|| Error::protocol("a source has no address")))
    }

    /// Gives a delivery its outcome. With a ticket, the broker confirms when the outcome is
    /// durable.
    ///
    /// Accepting a delivery that already has an outcome does nothing.
    pub fn settle(
        &mut self,
        key: DeliveryKey,
        outcome: Outcome,
        ticket: Option<u64>,
    ) -> Result<(), Error> {
        let (session, cx) = self.session(key.consumer.session)?;
        let wants_confirm = ticket.is_some();
        if wants_confirm && session.mode.is_transactional() {
            return Err(illegal(
                "in a transaction, outcomes are confirmed by the commit",
            ));
        }
        // Artemis does not answer an unsettled outcome, and RabbitMQ ends the session.
        if wants_confirm && !cx.is_packhorse() {
            return Err(unsupported("confirmed acknowledgements"));
        }

        let may_repeat = outcome == Outcome::Accept && !wants_confirm;
        let request = ticket.map(|ticket| cx.request(ticket));
        let error = match session.settle(cx, key, outcome, request) {
            Ok(false) if !may_repeat => illegal("the delivery has already been settled"),
            Ok(_) => return Ok(()),
            Err(error) => error,
        };

        // With a ticket, the error is reported through the ticket.
        let Some(request) = request else {
            return Err(error);
        };
        cx.finish(request, Err(error));
        Ok(())
    }

    /// Takes the next encoded bytes of a streamed delivery, or `None` at its end.
    pub fn poll_body(&mut self, key: DeliveryKey) -> Poll<Result<Option<Bytes>, Error>> {
        let (consumer, cx) = self.consumer(key.consumer)?;
        let was_paused = consumer.needs_pause();
        let Poll::Ready(chunk) = consumer.inbox.pop_chunk(key.serial) else {
            return consumer.link.wait();
        };
        self.is_dirty |= was_paused || consumer.is_credit_due(cx);
        Poll::Ready(chunk)
    }

    /// Frees the rest of a streamed delivery. Call it for each one, also after reading it to its
    /// end.
    pub fn discard_body(&mut self, key: DeliveryKey) {
        if let Ok((consumer, _)) = self.consumer(key.consumer) {
            consumer.inbox.discard_body(key.serial);
        }
        self.is_dirty = true;
    }
}

fn illegal(text: &str) -> Error {
    Error::new(ErrorKind::IllegalState, text)
}
