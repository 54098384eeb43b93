//! A session: its links, the work of its current transaction, and what a lost connection does to
//! them.

use super::consumer::Consumer;
use super::context::{Context, RequestId};
use super::coordinator::Coordinator;
use super::link::{Link, LinkState};
use super::operations::{Operation, Stage};
use super::producer::Producer;
use super::{
    AckMode, COORDINATOR_LINK, DeliveryKey, Error, ErrorKind, LinkKey, Outcome, Reply, SessionKey,
    Xid,
};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Included, Unbounded};
use packhorse_amqp10::codec::Attach;
use packhorse_amqp10::engine::{LinkId, SessionId, TransferEvent};

/// The incoming window in frames. A session starts with the small one and keeps it while a consumer
/// streams bodies.
pub(super) const SMALL_WINDOW: u32 = 64;
const LARGE_WINDOW: u32 = 2048;
/// A consumer with more unsettled deliveries than this acknowledges them in the transaction before
/// the commit, because brokers limit unsettled deliveries.
const ENLIST_ABOVE: usize = 4096;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Local(AckMode),
    Xa,
}

impl Mode {
    pub(super) fn is_transactional(self) -> bool {
        matches!(self, Mode::Xa | Mode::Local(AckMode::Transacted))
    }
}

/// The session's AMQP session on the current connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Channel {
    None,
    Beginning(SessionId),
    Begun(SessionId),
    Ending,
}

/// The current transaction, or the current association with an XA branch.
///
/// Received messages are enlisted only at its end. Until then the broker sees them as plain
/// unsettled deliveries, so a crash of the client charges an attempt to the oldest one alone.
#[derive(Default)]
pub(super) struct Work {
    /// The txn-id, once the broker has assigned one on this connection.
    pub(super) id: Option<Vec<u8>>,
    pub(super) branch: Option<Xid>,
    /// The application has sent or received.
    pub(super) is_dirty: bool,
    /// The broker holds work under `id`.
    pub(super) is_staged: bool,
    /// Why it can only roll back.
    pub(super) failure: Option<Error>,
}

pub(super) struct Session {
    pub(super) mode: Mode,
    pub(super) channel: Channel,
    pub(super) producers: BTreeMap<u32, Producer>,
    pub(super) consumers: BTreeMap<u32, Consumer>,
    pub(super) coordinator: Coordinator,
    pub(super) work: Work,
    /// Commits, rollbacks and the like, which run one at a time. Sends and receives wait until
    /// there is none.
    pub(super) operations: VecDeque<Operation>,
    /// The progress of the first operation.
    pub(super) stage: Stage,
    /// The epoch of the rollback extension. Each rollback request starts the next one.
    pub(super) epoch: u32,
    /// Rises whenever deliveries become stale. It tells whether a delivery is stale after its
    /// consumer has been removed.
    pub(super) generation: u64,
    /// The failure of the last commit, until the application has seen it.
    pub(super) commit_error: Option<Error>,
    /// `Some` once the application has closed the session.
    pub(super) closing: Option<Vec<RequestId>>,
    /// Outcomes were sent on this connection, and only the broker's reply to a close will show that
    /// they are durable.
    pub(super) has_unconfirmed_acks: bool,
    /// The error that closing the session reports. It is set from the loss of a connection with
    /// unconfirmed acknowledgements until the session is restored.
    pub(super) close_error: Option<Error>,
    /// Why the session has ended for good.
    error: Option<Error>,
    opening: Option<RequestId>,
    last_link: LinkKey,
    /// The producer that wrote last. The next turn starts behind it.
    last_producer: u32,
}

impl Session {
    pub(super) fn new(cx: &Context, key: SessionKey, mode: Mode, opening: RequestId) -> Session {
        let last_link = LinkKey {
            session: key,
            number: COORDINATOR_LINK,
        };
        Session {
            mode,
            channel: Channel::None,
            producers: BTreeMap::new(),
            consumers: BTreeMap::new(),
            coordinator: Coordinator::new(Link::new(cx, last_link, None, None)),
            work: Work::default(),
            operations: VecDeque::new(),
            stage: Stage::Queued,
            epoch: cx.config.first_tag.epoch,
            generation: 0,
            commit_error: None,
            closing: None,
            has_unconfirmed_acks: false,
            close_error: None,
            error: None,
            opening: Some(opening),
            last_link,
            last_producer: 0,
        }
    }

    pub(super) fn next_link(&mut self) -> Result<LinkKey, Error> {
        let exhausted = || {
            Error::new(
                ErrorKind::IllegalState,
                "the session has used up its link numbers; open another",
            )
        };
        self.last_link.number = self.last_link.number.checked_add(1).ok_or_else(exhausted)?;
        Ok(self.last_link)
    }

    /// Fails if the application can no longer use the session.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.closing.is_some() {
            return Err(Error::closed("session"));
        }
        match &self.error {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    pub(super) fn is_restored(&self) -> bool {
        let producers = self.producers.values().map(|producer| &producer.link);
        let consumers = self.consumers.values().map(|consumer| &consumer.link);
        !producers.chain(consumers).any(Link::awaits_restore)
    }

    /// Returns whether a message may be sent or received now.
    pub(super) fn takes_work(&self) -> Result<bool, Error> {
        if self.operations.is_empty() && self.mode == Mode::Xa && self.work.branch.is_none() {
            return Err(Error::new(
                ErrorKind::IllegalState,
                "an XA session must start a branch before it sends or receives",
            ));
        }
        Ok(self.operations.is_empty())
    }

    /// Sends whatever is due. Returns whether the session is closed and can be removed.
    pub(super) fn advance(&mut self, cx: &mut Context, is_online: bool) -> bool {
        if is_online && self.error.is_none() {
            self.establish(cx);
        }
        self.advance_producers(cx);
        self.advance_operations(cx);

        if let Channel::Begun(id) = self.channel {
            self.prepare_transaction(cx);
            if !self.stage.is_rewinding() {
                self.advance_consumers(cx, id);
            }
            self.update_window(cx, id);
        }

        if let Some(error) = &self.close_error {
            for consumer in self.consumers.values_mut() {
                if consumer.terminus.acquires() {
                    consumer.link.fail_close(cx, error);
                }
            }
        }
        self.consumers
            .retain(|_, consumer| !consumer.finish_if_closed(cx));

        let is_closed =
            self.closing.is_some() && self.error.is_some() && self.channel == Channel::None;
        if is_closed {
            let result = self.close_error.clone().map_or(Ok(Reply::Done), Err);
            cx.finish_all(self.closing.take().into_iter().flatten(), &result);
            for link in self.links() {
                link.finish_close(cx);
            }
        }
        is_closed
    }

    /// Begins the AMQP session and attaches the coordinator and the producers, as far as they are
    /// missing.
    fn establish(&mut self, cx: &mut Context) {
        if self.channel == Channel::None {
            if self.closing.is_none() {
                // The consumers continue, and get the messages again whose outcomes were lost.
                self.close_error = None;
            }
            match cx.engine().begin(self.last_link.session.0.into()) {
                Ok(id) => self.channel = Channel::Beginning(id),
                Err(misuse) => self.fail(cx, &Error::misuse(misuse)),
            }
        }

        let Channel::Begun(id) = self.channel else {
            return;
        };
        if let Err(error) = self.attach_coordinator(cx, id) {
            return self.on_coordinator_lost(cx, &error);
        }
        self.prepare_transaction(cx);

        for producer in self.producers.values_mut() {
            // A closed producer still attaches to complete its pending sends.
            if producer.link.needs_attach() && (!producer.link.is_closing() || !producer.is_idle())
            {
                producer.attach(cx, id);
            }
        }

        let is_open = match self.mode {
            Mode::Local(AckMode::Transacted) => self.work.id.is_some(),
            Mode::Xa => self.coordinator.link.attached().is_some(),
            Mode::Local(_) => true,
        };
        if is_open {
            cx.finish_all(self.opening.take(), &Ok(Reply::Done));
        }
    }

    fn advance_producers(&mut self, cx: &mut Context) {
        if cx.may_transmit && (self.work.id.is_some() || !self.mode.is_transactional()) {
            // Round robin: first the producers after the one that wrote last, then the others.
            let later = (Excluded(self.last_producer), Unbounded);
            let earlier = (Unbounded, Included(self.last_producer));
            for range in [later, earlier] {
                for (number, producer) in self.producers.range_mut(range) {
                    if producer.transmit(cx, self.work.id.as_deref()) {
                        self.last_producer = *number;
                        self.work.is_staged = self.work.id.is_some();
                    }
                }
            }
        }

        self.producers.retain(|_, producer| {
            let is_closed = producer.advance(cx);
            if let Some(failure) = producer.failure.take()
                && self.work.is_dirty
            {
                self.work.failure.get_or_insert(failure);
            }
            !is_closed
        });

        self.enlist_early_if_needed(cx);
    }

    /// Enlists received messages before the commit if a producer has stalled, or if a consumer
    /// holds too many.
    fn enlist_early_if_needed(&mut self, cx: &mut Context) {
        // A broker can detect a deadlock between full queues only if it knows what the transaction
        // has consumed.
        let is_stalled = |producer: &Producer| producer.is_stalled(cx.now_ms);
        let holds_too_many = |consumer: &Consumer| consumer.unsettled.len() > ENLIST_ABOVE;
        if self.producers.values().any(is_stalled) {
            self.enlist_all(cx);
        } else if self.consumers.values().any(holds_too_many) {
            // The application may still be choosing an outcome for the newest delivery.
            self.enlist_except_newest(cx, 1);
        }
    }

    /// Attaches the consumers whose link names are free, and lets each issue credit or close.
    fn advance_consumers(&mut self, cx: &mut Context, id: SessionId) {
        // A closed consumer stays attached while it holds seen messages. If a new consumer needs
        // its link name, enlisting those messages in the transaction lets the old link end.
        let is_wanted = |name: &str| {
            self.consumers
                .values()
                .any(|new| new.link.needs_attach() && new.link.name == name)
        };
        if self
            .consumers
            .values()
            .any(|old| old.is_lingering() && is_wanted(&old.link.name))
        {
            self.enlist_all(cx);
        }

        let mut names_in_use = Vec::new();
        for consumer in self.consumers.values_mut() {
            let link = &consumer.link;
            if link.needs_attach()
                && !link.is_closing()
                && self.coordinator.fence.is_none()
                && !names_in_use.contains(&link.name)
            {
                consumer.attach(cx, id, self.epoch);
            }

            consumer.advance(cx, self.stage.is_at_broker());
            if consumer.is_lingering()
                && (self.mode.is_transactional() || consumer.unsettled.len() == 0)
            {
                names_in_use.push(consumer.link.name.clone());
            }
        }
    }

    /// Sets the session's incoming window to the smallest that one of its consumers needs.
    fn update_window(&self, cx: &mut Context, id: SessionId) {
        let window = |consumer: &Consumer| {
            if consumer.needs_pause() {
                0
            } else if consumer.terminus.options.stream_above.is_some() {
                SMALL_WINDOW
            } else {
                LARGE_WINDOW
            }
        };
        let smallest = self.consumers.values().map(window).min();
        cx.engine()
            .set_incoming_window(id, smallest.unwrap_or(SMALL_WINDOW));
    }

    /// Settles in the transaction all complete deliveries that the application has seen.
    pub(super) fn enlist_all(&mut self, cx: &mut Context) {
        self.enlist_except_newest(cx, 0);
    }

    /// As [`Session::enlist_all`], but leaves each consumer's newest `keep` deliveries unsettled.
    fn enlist_except_newest(&mut self, cx: &mut Context, keep: usize) {
        let Some(txn_id) = &self.work.id else { return };
        for consumer in self.consumers.values_mut() {
            if !consumer.terminus.acquires() {
                continue;
            }

            let incomplete = consumer
                .inbox
                .arriving()
                .and_then(|serial| consumer.unsettled.find(serial));
            let count = incomplete.unwrap_or(consumer.unsettled.len().saturating_sub(keep));
            if count > 0
                && let Some(link) = consumer.link.attached()
            {
                consumer.unsettled.enlist(cx, link, txn_id, count);
                self.work.is_staged = true;
            }
        }
    }

    /// Gives a delivery its outcome. Returns false if it already has one.
    pub(super) fn settle(
        &mut self,
        cx: &mut Context,
        key: DeliveryKey,
        outcome: Outcome,
        confirm: Option<RequestId>,
    ) -> Result<bool, Error> {
        let Some(consumer) = self.consumers.get_mut(&key.consumer.number) else {
            return if key.generation == self.generation {
                Ok(false)
            } else {
                Err(Error::stale())
            };
        };

        if consumer.is_stale(key.serial)
            || self.stage.is_rewinding() && consumer.terminus.acquires()
        {
            return Err(Error::stale());
        }

        let acquires = consumer.terminus.acquires();
        let is_cumulative =
            acquires && self.mode == Mode::Local(AckMode::Client) && outcome == Outcome::Accept;
        let is_new = consumer.unsettled.decide(key.serial, outcome, confirm);
        let is_unconfirmed = is_cumulative || is_new && confirm.is_none();
        if is_unconfirmed && acquires && !self.mode.is_transactional() {
            self.has_unconfirmed_acks = true;
        }

        if is_cumulative {
            for consumer in self.consumers.values_mut() {
                consumer.settle_all(cx, &Outcome::Accept);
            }
        } else if !acquires || !self.mode.is_transactional() {
            consumer.send_outcome(cx, key.serial);
        }
        Ok(is_new)
    }

    pub(super) fn links(&mut self) -> impl Iterator<Item = &mut Link> {
        let producers = self
            .producers
            .values_mut()
            .map(|producer| &mut producer.link);
        let consumers = self
            .consumers
            .values_mut()
            .map(|consumer| &mut consumer.link);
        producers.chain(consumers)
    }

    pub(super) fn on_attached(
        &mut self,
        cx: &mut Context,
        number: u32,
        id: LinkId,
        reply: &Attach<'_>,
    ) {
        if let Some(producer) = self.producers.get_mut(&number) {
            producer.on_attached(cx, id, reply);
        } else if let Some(consumer) = self.consumers.get_mut(&number) {
            consumer.on_attached(cx, id, reply);
        } else if number == COORDINATOR_LINK {
            self.on_coordinator_attached(cx, id, reply);
        }
    }

    pub(super) fn on_detached(&mut self, cx: &mut Context, number: u32, error: &Error) {
        if let Some(producer) = self.producers.get_mut(&number) {
            if producer.link.on_detached() {
                producer.fail(cx, error);
            }
        } else if let Some(consumer) = self.consumers.get_mut(&number)
            && consumer.link.on_detached()
        {
            self.fail_consumer(cx, number, error);
        } else if number == COORDINATOR_LINK && self.coordinator.link.on_detached() {
            self.on_coordinator_lost(cx, error);
        }
    }

    pub(super) fn on_transfer(&mut self, cx: &mut Context, number: u32, frame: &TransferEvent<'_>) {
        let Some(consumer) = self.consumers.get_mut(&number) else {
            return;
        };
        let arriving = consumer.inbox.arriving();
        if let Err(error) = consumer.on_transfer(cx, frame, self.epoch) {
            self.fail_consumer(cx, number, &error);
        } else if frame.last
            && !self.mode.is_transactional()
            && let Some(serial) = arriving
        {
            // The application may have settled a streamed message before its last frame.
            consumer.send_outcome(cx, serial);
        }
    }

    fn fail_consumer(&mut self, cx: &mut Context, number: u32, error: &Error) {
        let Some(consumer) = self.consumers.get_mut(&number) else {
            return;
        };
        if self.work.is_dirty && consumer.terminus.acquires() && consumer.unsettled.len() > 0 {
            self.work.failure.get_or_insert_with(|| error.clone());
        }
        consumer.fail(cx, error);
        self.generation += 1;
    }

    pub(super) fn on_disconnect(&mut self, cx: &mut Context, cause: &Error) {
        self.channel = Channel::None;
        if core::mem::take(&mut self.has_unconfirmed_acks) {
            self.close_error = Some(cause.in_doubt("latest acknowledgements"));
        }
        self.coordinator.on_disconnect();
        self.generation += 1;

        // The old connection may still hold the transaction, which can no longer commit.
        if self.work.is_dirty && self.coordinator.fence.is_none() {
            self.coordinator.fence = self.coordinator.next_token(cx);
        }
        if self.work.is_dirty || self.work.branch.is_some() {
            self.work.failure.get_or_insert_with(|| cause.clone());
        }
        self.work.id = None;
        self.work.is_staged = false;

        for producer in self.producers.values_mut() {
            // Only the commit reports the loss, so that applications have one place to handle it.
            if self.mode.is_transactional() && cx.config.reconnects {
                producer.abandon(cx, &Ok(Reply::Done));
            }
            producer.on_disconnect(cx, cause);
        }
        for consumer in self.consumers.values_mut() {
            consumer.on_disconnect(cx, cause);
        }
        self.interrupt_operation(cx, cause);
    }

    /// Ends the session for good, and fails everything that waits for it.
    pub(super) fn fail(&mut self, cx: &mut Context, error: &Error) {
        if let Channel::Beginning(id) | Channel::Begun(id) = self.channel {
            self.channel = match cx.engine().end(id, None) {
                Ok(()) => Channel::Ending,
                Err(_) => Channel::None,
            };
        }

        // The first error stays the session's error.
        let error = &self.error.get_or_insert_with(|| error.clone()).clone();
        cx.finish_all(self.opening.take(), &Err(error.clone()));
        self.coordinator.on_disconnect();

        for link in self.links() {
            link.state = LinkState::Detached;
        }
        for producer in self.producers.values_mut() {
            producer.fail(cx, error);
        }
        for consumer in self.consumers.values_mut() {
            consumer.fail(cx, error);
        }
        self.fail_operations(cx, error);
    }
}
