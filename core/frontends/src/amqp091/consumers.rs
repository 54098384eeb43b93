//! A channel's consumers, its `basic.get` and its acknowledgements.
//!
//! Deliveries belong to the channel, so a link outlives its consumer until they are acknowledged.

use super::declare::generated_name;
use super::shared::{Shared, Wait};
use super::subscriber::{Ledger, MAX_PREFETCH, Mode, Sent, Subscriber, Terms};
use super::{
    ACCESS_REFUSED, COMMAND_INVALID, NOT_ALLOWED, PRECONDITION_FAILED, Stop, refuse, wire_count,
};
use crate::ack_timeouts::AckTimeouts;
use packhorse_amqp091::Method;
use packhorse_content::amqp091::DIRECT_REPLY_TO;
use packhorse_engine::error::ErrorKind;
use packhorse_engine::mail::{
    Answer, CloseReason, ConsumerRole, Declaration, LinkRef, PendingConsumer, PendingConsumerKey,
    QueueAction, Receipt, Subscription, TxnHandle,
};
use packhorse_model::{FullName, Outcome, QueueName, QueueType, ReturnCause, SortedMap, SortedSet};
use packhorse_queue::{ConsumerOptions, Passive};
use packhorse_session::links::arguments::consumer_options;
use packhorse_session::links::{Broker, ConsumerSpec, LinkSpec, Producer, Settlement, located};
use packhorse_session::session::{Link, LinkEnd, LinkPart, Part};

const POLLING: ConsumerRole = ConsumerRole::Passive(Passive::Polling);
const IDLE: ConsumerRole = ConsumerRole::Passive(Passive::Idle);

#[derive(Default)]
pub(super) struct Consumers {
    channel: u16,
    /// The subscribers, by the generations of their links.
    all: SortedMap<u32, Subscriber>,
    by_tag: SortedMap<Box<str>, u32>,
    /// The links that `basic.get` has opened, by queue.
    fetchers: SortedMap<QueueName, u32>,
    timeouts: AckTimeouts,
    /// The admissions of the exclusive consumers.
    exclusive: SortedMap<u32, PendingConsumerKey>,
    ledger: Ledger,
    /// The prefetch count for the next consumer.
    prefetch: u32,
    /// The acks and nacks of the open transaction, which take effect when it commits.
    deferred: Vec<(Sent, Outcome)>,
    /// Deliveries that count against the prefetch until the running commit completes: the first one
    /// that the transaction requeues, and all that it settles after that. Freeing their credit
    /// sooner would let a later message overtake the requeued one.
    committing: Vec<Sent>,
    replies: Option<ReplyQueue>,
}

/// A channel's temporary queue for direct replies.
struct ReplyQueue {
    name: QueueName,
    /// The link that keeps the queue alive, once that is open.
    owner: Option<Box<Producer>>,
}

impl Consumers {
    pub(super) fn new(channel: u16) -> Consumers {
        Consumers {
            channel,
            prefetch: MAX_PREFETCH,
            ..Consumers::default()
        }
    }

    pub(super) fn reply_queue(&self) -> Option<&QueueName> {
        self.replies.as_ref().map(|replies| &replies.name)
    }

    /// Describes the consumers' links for operators, who know the channel by the number `session`.
    pub(super) fn describe(&self, session: u32) -> impl Iterator<Item = Part<'_>> {
        self.all
            .iter()
            .map(move |(number, Subscriber { pump, terms, .. })| {
                let tag = match &terms.mode {
                    Mode::Consuming(tag) => &**tag,
                    Mode::Fetching(_) | Mode::Idle => "",
                };
                let credit = terms.allowed(&self.ledger);
                let link = LinkPart {
                    end: LinkEnd::LimitedConsumer {
                        pump,
                        auto_ack: terms.no_ack,
                        prefetch: (terms.prefetch != MAX_PREFETCH).then_some(terms.prefetch),
                    },
                    session,
                    name: tag.into(),
                    credit,
                };
                Part {
                    number: *number,
                    links: 0,
                    link: Some(link),
                }
            })
    }

    /// Runs `basic.qos`. A `count` of 0 means no limit.
    pub(super) fn set_prefetch(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        count: u16,
        is_global: bool,
    ) {
        let count = (count > 0).then_some(count.into());
        if is_global {
            self.ledger.global_prefetch = count.unwrap_or(u32::MAX);
        } else {
            self.prefetch = count.unwrap_or(MAX_PREFETCH);
            self.ledger.late_prefetch = Some(self.prefetch);
            // As in RabbitMQ, a global count holds only if it is set last.
            self.ledger.global_prefetch = u32::MAX;
        }

        self.ledger.passed_over.clear();
        self.run_all(broker, shared);
    }

    /// Opens a consumer link. When the frame runs again with the open link, adds an idle subscriber
    /// for it and returns the subscriber's number.
    fn open(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        queue: QueueName,
        mut options: ConsumerOptions,
        role: ConsumerRole,
    ) -> Result<u32, Stop> {
        let Some(Link::Consumer(pump)) = shared.opened.take() else {
            options.polls = role == IDLE;
            let subscription = Subscription {
                pre_settled: false,
                browses: false,
                bridges: false,
            };
            let spec = ConsumerSpec {
                subscription,
                options,
                topic: Box::default(),
                default_outcome: Outcome::Acknowledge,
            };
            let link = shared.next_link(self.channel)?;
            return shared.begin_open(broker, link, Some(&queue), LinkSpec::Consumer(spec));
        };

        pump.consumer.set_role(broker, role);
        let link = pump.consumer.state().link;
        let shows_count = shared.queue_stats.is_some_and(|stats| !stats.is_classic);
        let terms = Terms {
            link,
            queue,
            shows_count,
            is_quorum: pump.consumer.queue_type(broker) == Some(QueueType::Quorum),
            mode: Mode::Idle,
            no_ack: false,
            prefetch: self.prefetch,
            unacked: 0,
        };
        let subscriber = Subscriber {
            pump,
            terms,
            awaits_turn: false,
            has_awaited_arrivals: false,
        };
        self.all.insert(link.generation, subscriber);
        Ok(link.generation)
    }

    /// Starts deliveries to an idle subscriber.
    fn activate(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        number: u32,
        mode: Mode,
        no_ack: bool,
    ) {
        let Subscriber { pump, terms, .. } =
            self.all.get_mut(&number).expect("the subscriber is open");
        if let Mode::Fetching(_) = mode {
            pump.consumer.set_role(broker, POLLING);
        }
        terms.mode = mode;
        terms.no_ack = no_ack;
        pump.consumer.on_credit(&mut shared.session.txns, None);
        self.run(broker, shared, number, None);
    }

    /// Runs `basic.consume`: checks the queue, opens a link to it, and starts the deliveries.
    pub(super) fn subscribe(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        mut queue: QueueName,
        method: Method<'_>,
    ) -> Result<(), Stop> {
        let Method::Consume {
            consumer,
            no_ack,
            exclusive,
            no_wait,
            arguments,
            ..
        } = method
        else {
            unreachable!("the channel has matched it")
        };
        if self.by_tag.contains_key(consumer) {
            let text = format!(
                "attempt to reuse consumer tag '{}'",
                consumer.escape_debug()
            );
            return refuse(NOT_ALLOWED, text);
        }

        if FullName::parse(queue.as_str()).local() == DIRECT_REPLY_TO {
            queue = self.open_replies(broker, shared, no_ack)?;
        } else {
            let pending_consumer = PendingConsumer {
                key: shared.pending_consumer_key(),
                is_exclusive: exclusive,
            };
            let queue_stats = shared.declare(
                broker,
                Declaration::Queue(queue.clone(), QueueAction::Consume(pending_consumer)),
            )?;
            if queue_stats.excludes(pending_consumer) {
                let text = format!("queue {} in exclusive use", located(queue.as_str()));
                return refuse(ACCESS_REFUSED, text);
            }
        }

        if broker.env().network.cluster.is_some()
            && broker.addresses().is_auto_delete(queue.as_str())
        {
            shared.awaits_collections = true;
        }

        let role = if exclusive {
            ConsumerRole::Sole
        } else {
            ConsumerRole::Shared
        };
        let (options, timeout_ms) = consumer_options(arguments, exclusive)?;
        let number = self.open(broker, shared, queue, options, role)?;
        if exclusive && let Some(key) = shared.pending_consumer.take() {
            self.exclusive.insert(number, key);
        }

        let queue_timeout_ms = shared.queue_stats.and_then(|stats| stats.timeout_ms);
        if let Some(ms) = timeout_ms.or(queue_timeout_ms) {
            self.timeouts.insert(number, ms);
            shared.next_timeout_check_ms = Some(broker.env().mono_ms);
        }

        let tag: Box<str> = if consumer.is_empty() {
            generated_name(broker, "ctag").into()
        } else {
            consumer.into()
        };
        if !no_wait {
            shared.write(self.channel, Method::ConsumeOk { consumer: &tag });
        }

        self.ledger.last_tag_at_requeue = None;
        self.ledger.last_requeued = None;
        self.by_tag.insert(tag.clone(), number);
        self.activate(broker, shared, number, Mode::Consuming(tag), no_ack);

        // A preceding `basic.qos` was meant for this consumer. The others get their old limits.
        if self.ledger.late_prefetch.take().is_some() {
            self.ledger.passed_over.clear();
            self.run_all(broker, shared);
        }
        Ok(())
    }

    /// Runs the timeout checks that are due, and schedules the next ones. If a consumer has
    /// exceeded its timeout, returns that timeout in milliseconds.
    pub(super) fn find_late(
        &mut self,
        broker: &Broker<'_>,
        shared: &mut Shared,
        now_ms: u64,
    ) -> Option<u64> {
        // The acknowledgements of a paused user are not read.
        let is_paused = broker.is_paused(&shared.session.txns);
        let ledger = &self.ledger;
        let has_unacked = |subscriber: u32, tag: u64| {
            let mut old = ledger.unacked.iter().take_while(|sent| sent.tag <= tag);
            !is_paused && old.any(|sent| sent.subscriber == subscriber)
        };
        self.timeouts.find_late(
            now_ms,
            ledger.last_tag,
            &mut shared.next_timeout_check_ms,
            has_unacked,
        )
    }

    /// Creates the channel's temporary queue for direct replies. Returns its name when the frame
    /// runs again.
    fn open_replies(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        no_ack: bool,
    ) -> Result<QueueName, Stop> {
        if !no_ack {
            return refuse(PRECONDITION_FAILED, "reply consumer cannot acknowledge");
        }

        let Some(replies) = &mut self.replies else {
            let link = shared.next_link(self.channel)?;
            let name = broker.name_direct_reply(link);
            let replies = self.replies.insert(ReplyQueue { name, owner: None });
            return shared.begin_open(broker, link, Some(&replies.name), LinkSpec::PRODUCER);
        };

        // The frame runs twice more: with the queue's owner link, and with the consumer's link.
        let is_same_frame = shared.opened.is_some();
        if !is_same_frame {
            return refuse(PRECONDITION_FAILED, "reply consumer already set");
        }
        if replies.owner.is_none()
            && let Some(Link::Producer(link)) = shared.opened.take()
        {
            replies.owner = Some(link);
        }
        Ok(replies.name.clone())
    }

    /// Runs `basic.get`, through a link that has credit for one message.
    pub(super) fn fetch(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        queue: QueueName,
        no_ack: bool,
    ) -> Result<(), Stop> {
        let ready = shared.declare(broker, Declaration::Queue(queue.clone(), QueueAction::Get))?;
        if ready.depth == 0 {
            shared.write(self.channel, Method::GetEmpty);
            return Ok(());
        }

        let number = match self.fetchers.get(&queue) {
            Some(number) if let Mode::Idle = self.all[number].terms.mode => *number,
            Some(_) => {
                return refuse(
                    COMMAND_INVALID,
                    "the previous basic.get has not been answered",
                );
            }
            None => self.open(
                broker,
                shared,
                queue.clone(),
                ConsumerOptions::default(),
                IDLE,
            )?,
        };

        self.fetchers.insert(queue, number);
        self.activate(
            broker,
            shared,
            number,
            Mode::Fetching(wire_count(ready.messages.saturating_sub(1))),
            no_ack,
        );
        Ok(())
    }

    /// Makes a `basic.cancel` in a cluster wait for the messages that a single broker would have
    /// delivered before it.
    pub(super) fn await_arrivals(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        tag: &str,
    ) -> Result<(), Stop> {
        if broker.env().network.cluster.is_some()
            && let Some(number) = self.by_tag.get(tag)
            && let Some(subscriber) = self.all.get_mut(number)
            && !subscriber.has_awaited_arrivals
        {
            subscriber.has_awaited_arrivals = true;
            let receipt = Receipt {
                link: shared.session.peer.origin,
                tag: 0,
            };
            if subscriber.pump.consumer.await_arrivals(broker, receipt) {
                return shared.retry_after(Wait::Answers(1));
            }
        }
        Ok(())
    }

    pub(super) fn cancel(&mut self, broker: &mut Broker<'_>, shared: &mut Shared, tag: &str) {
        if let Some(number) = self.by_tag.remove(tag)
            && let Some(subscriber) = self.all.get_mut(&number)
        {
            subscriber.pump.consumer.set_role(broker, IDLE);
            subscriber.terms.mode = Mode::Idle;
            shared.needs_barrier = true;
            self.ledger.release_reservation(number);
            self.end_exclusive_use(broker, shared, number);
            self.run(broker, shared, number, None);
        }
    }

    fn end_exclusive_use(&mut self, broker: &mut Broker<'_>, shared: &Shared, number: u32) {
        if let Some(key) = self.exclusive.remove(&number) {
            shared.withdraw(broker, key);
        }
    }

    /// Runs a subscriber's pump, and closes an idle subscriber that holds no delivery any more.
    #[inline]
    fn run(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        number: u32,
        answer: Option<Answer>,
    ) {
        // The queue takes back the deliveries of a closed link.
        let Some(subscriber) = self.all.get_mut(&number) else {
            return;
        };
        let was_fetching = matches!(subscriber.terms.mode, Mode::Fetching(_));
        subscriber.run(broker, shared, &mut self.ledger, answer);
        if was_fetching && let Mode::Idle = subscriber.terms.mode {
            subscriber.pump.consumer.set_role(broker, IDLE);
        }

        if let Mode::Idle = subscriber.terms.mode
            && shared.streaming != Some(subscriber.terms.link)
        {
            subscriber.pump.consumer.return_pending(broker);
            if subscriber.terms.unacked == 0 {
                self.remove(broker, shared, number, CloseReason::Clean);
            }
        }

        if self.ledger.has_released_reservation {
            self.run_all(broker, shared);
        }
    }

    fn run_all(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        self.ledger.has_released_reservation = false;

        // Go round the subscribers, beginning after the one that got the latest message. In this
        // way they share a global prefetch limit fairly.
        let latest = self.ledger.unacked.back().map_or(0, |sent| sent.subscriber);
        for is_later in [true, false] {
            let consuming = self.all.iter_mut().filter(|(number, subscriber)| {
                (**number > latest) == is_later
                    && matches!(subscriber.terms.mode, Mode::Consuming(_))
            });
            for (_, subscriber) in consuming {
                subscriber.run(broker, shared, &mut self.ledger, None);
            }
        }

        // A released reservation frees credit for subscribers that have run already, so all run
        // again. The recursion ends, because this function never adds a reservation.
        if self.ledger.has_released_reservation {
            self.run_all(broker, shared);
        }
    }

    pub(super) fn take_turn(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        link: LinkRef,
    ) {
        if let Some(subscriber) = self.all.get_mut(&link.generation)
            && shared.streaming != Some(link)
        {
            subscriber.awaits_turn = false;
        }
        self.run(broker, shared, link.generation, None);
    }

    #[inline]
    pub(super) fn handle(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        link: LinkRef,
        answer: Answer,
    ) -> Result<(), Stop> {
        match answer {
            Answer::LargeLoaded(_) if shared.session.peer.is_lost => {}
            Answer::Deliver(_) | Answer::LargeLoaded(_) | Answer::PauseChanged => {
                self.run(broker, shared, link.generation, Some(answer))
            }

            Answer::Drained { .. } => {
                self.run(broker, shared, link.generation, Some(answer));

                // The drain has used up the link's credit at the queue. A consumer still wants
                // messages, so it runs again to renew the credit.
                if self
                    .all
                    .get(&link.generation)
                    .is_some_and(|subscriber| matches!(subscriber.terms.mode, Mode::Consuming(_)))
                {
                    self.run(broker, shared, link.generation, None);
                }
            }

            Answer::Halted if let Some(subscriber) = self.all.get_mut(&link.generation) => {
                subscriber.on_halted(broker, shared, &mut self.ledger);
                self.run(broker, shared, link.generation, None);
            }

            Answer::Ended(error) => {
                match self.remove(broker, shared, link.generation, CloseReason::Dismissed) {
                    Some(Mode::Fetching(_)) => return Err(error.into()),
                    Some(_) if !matches!(error.kind, ErrorKind::Deleted | ErrorKind::Lapsed) => {
                        // The error closes the channel, through no fault of its other consumers.
                        self.shut(broker, shared, CloseReason::Dismissed);
                        return Err(error.into());
                    }
                    Some(Mode::Consuming(tag)) if shared.wants_cancel => {
                        shared.notify_cancel(self.channel, tag)
                    }
                    _ => {}
                }

                if self.ledger.has_released_reservation {
                    self.run_all(broker, shared);
                }
            }
            _ => {}
        }

        Ok(())
    }

    /// Settles the delivery `tag`, and with `is_multiple` all earlier ones too. If `defers` is set,
    /// the settlements wait until the channel's transaction commits.
    pub(super) fn acknowledge(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        tag: u64,
        is_multiple: bool,
        outcome: &Outcome,
        defers: bool,
    ) -> Result<(), Stop> {
        let unacked = &self.ledger.unacked;
        let position = match unacked.front() {
            Some(oldest) if oldest.tag == tag => Ok(0),
            _ => unacked.binary_search_by_key(&tag, |sent| sent.tag),
        };
        let range = match position {
            _ if is_multiple && tag == 0 => 0..unacked.len(),
            Ok(index) if is_multiple => 0..index + 1,
            Ok(index) => index..index + 1,
            Err(_) => return refuse(PRECONDITION_FAILED, format!("unknown delivery tag {tag}")),
        };

        let has_requeued = !defers && outcome.return_cause().is_some();
        let abandoned = Outcome::returned(ReturnCause::Abandoned);
        let outcome = if has_requeued && self.may_be_abandoned(range.start) {
            &abandoned
        } else {
            outcome
        };

        for _ in range.clone() {
            let sent = self
                .ledger
                .unacked
                .remove(range.start)
                .expect("the range was found");
            if defers {
                self.deferred.push((sent, outcome.clone()));
            } else {
                self.settle_one(broker, shared, sent, outcome.clone(), None);
                self.release_credit(shared, sent);
            }
        }

        // Credit normally waits for the end of the turn. After a requeue it must reach the queue at
        // once, or the queue would give the message to a consumer of lower priority. Under a global
        // prefetch, the freed credit concerns all subscribers.
        if has_requeued || self.ledger.has_global_prefetch() {
            self.run_all(broker, shared);
        }
        Ok(())
    }

    /// Returns whether the unacknowledged delivery at `index` may be requeued unprocessed. When an
    /// application fails on one message or stops, pika rejects all that it has prefetched.
    #[cold]
    fn may_be_abandoned(&mut self, index: usize) -> bool {
        let last_prefetched = *self
            .ledger
            .last_tag_at_requeue
            .get_or_insert(self.ledger.last_tag);

        // A request for all deliveries may cover none.
        let Some(sent) = self.ledger.unacked.get(index) else {
            return false;
        };

        // pika rejects in ascending order. Any other requeue of the oldest delivery is the
        // application's own.
        let previous = self.ledger.last_requeued.replace(sent.tag);
        if index == 0 && previous.is_none_or(|previous| previous > sent.tag) {
            return false;
        }

        let Some(subscriber) = self.all.get(&sent.subscriber) else {
            return false;
        };

        // A consumer that goes on after its first requeue is not giving up its prefetch.
        let is_cancelled = matches!(subscriber.terms.mode, Mode::Idle);
        sent.is_consumed && (sent.tag <= last_prefetched || is_cancelled)
    }

    /// Runs `basic.recover`, which takes effect at once even on a transacted channel.
    pub(super) fn requeue_all(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
    ) -> Result<(), Stop> {
        // Tag 0 with `is_multiple` covers every unacknowledged delivery of the channel.
        let is_multiple = true;
        let defers = false;
        let outcome = Outcome::returned(ReturnCause::Requeued);
        self.acknowledge(broker, shared, 0, is_multiple, &outcome, defers)
    }

    fn settle_one(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        sent: Sent,
        outcome: Outcome,
        txn: Option<TxnHandle>,
    ) {
        // The queue may have been deleted.
        let Some(Subscriber { pump, .. }) = self.all.get_mut(&sent.subscriber) else {
            return;
        };
        let settlement = Settlement {
            delivery: sent.delivery,
            outcome: Some(outcome),
            confirm: None,
            txn,
        };
        pump.consumer
            .settle(broker, &mut shared.session.txns, settlement);
        shared.needs_barrier = true;
    }

    /// Stops counting a settled delivery against the prefetch limits.
    fn release_credit(&mut self, shared: &mut Shared, sent: Sent) {
        self.ledger.consumed -= u32::from(sent.is_consumed);

        let Some(Subscriber {
            terms, awaits_turn, ..
        }) = self.all.get_mut(&sent.subscriber)
        else {
            return;
        };

        terms.unacked -= 1;
        // The credit for all acknowledgements of a turn is passed on at its end.
        if !*awaits_turn {
            *awaits_turn = true;
            shared.turns.push_back(terms.link);
        }
    }

    /// Frees the credit that was held back during the commit.
    pub(super) fn on_committed(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        if self.committing.is_empty() {
            return;
        }

        for sent in std::mem::take(&mut self.committing) {
            self.release_credit(shared, sent);
        }
        self.run_all(broker, shared);
    }

    /// Passes the deferred acks and nacks to the transaction that is about to commit.
    pub(super) fn commit_deferred(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        txn: TxnHandle,
    ) {
        let mut deferred = std::mem::take(&mut self.deferred);
        // As in RabbitMQ, consecutive settlements of one kind take effect in the order of their
        // deliveries.
        for run in deferred.chunk_by_mut(|(_, first), (_, second)| first == second) {
            run.sort_unstable_by_key(|(sent, _)| sent.tag);
        }

        for (sent, outcome) in deferred {
            let follows_requeue = !self.committing.is_empty();
            if outcome.return_cause().is_some() || follows_requeue {
                self.committing.push(sent);
            } else {
                self.release_credit(shared, sent);
            }
            self.settle_one(broker, shared, sent, outcome, Some(txn));
        }

        if self.ledger.has_global_prefetch() {
            self.run_all(broker, shared);
        }
    }

    /// Discards the deferred acks and nacks, so that their deliveries are unacknowledged again.
    pub(super) fn roll_back_deferred(&mut self) {
        let deferred = std::mem::take(&mut self.deferred);

        self.ledger
            .unacked
            .extend(deferred.into_iter().map(|(sent, _)| sent));
        self.ledger
            .unacked
            .make_contiguous()
            .sort_unstable_by_key(|sent| sent.tag);
    }

    /// Closes a subscriber's link. Returns the mode that the subscriber had, if it existed.
    fn remove(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        number: u32,
        reason: CloseReason,
    ) -> Option<Mode> {
        let Subscriber {
            mut pump, terms, ..
        } = self.all.remove(&number)?;
        self.timeouts.remove(number);
        self.end_exclusive_use(broker, shared, number);
        self.ledger.release_reservation(number);
        if let Mode::Consuming(tag) = &terms.mode {
            self.by_tag.remove(tag);
        } else if self.fetchers.get(&terms.queue) == Some(&number) {
            self.fetchers.remove(&terms.queue);
        }
        if shared.streaming == Some(terms.link) {
            shared.streaming = None;
        }

        pump.consumer.revoke_credit(broker);
        // After a loss, even unsent deliveries return flagged as redelivered. The client may have
        // received later messages on a new connection, and only a redelivery may be out of order.
        let is_lost = !matches!(reason, CloseReason::Clean | CloseReason::Shutdown);
        if is_lost {
            pump.consumer.abandon_pending(broker);
        } else {
            pump.consumer.return_pending(broker);
        }

        shared.end_link(broker, Link::Consumer(pump), reason);
        if self.reply_queue() == Some(&terms.queue) {
            self.close_replies(broker, shared);
        }
        Some(terms.mode)
    }

    fn close_replies(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        if let Some(replies) = self.replies.take()
            && let Some(owner) = replies.owner
        {
            shared.end_link(broker, Link::Producer(owner), CloseReason::Lost);
        }
    }

    /// Returns the unacknowledged messages of quorum queues one by one, because RabbitMQ counts each
    /// of them when its channel ends.
    fn abandon_quorum_deliveries(&mut self, broker: &mut Broker<'_>, shared: &mut Shared) {
        // Revoke the credit first, or the queues would send the returned messages straight back.
        for subscriber in self.all.values_mut() {
            subscriber.pump.consumer.revoke_credit(broker);
        }

        self.roll_back_deferred();
        let mut subscribers = SortedSet::new();
        for sent in std::mem::take(&mut self.ledger.unacked) {
            if let Some(subscriber) = self.all.get_mut(&sent.subscriber)
                && subscriber.pump.consumer.queue_type(broker) == Some(QueueType::Quorum)
            {
                let is_oldest = subscribers.insert(sent.subscriber);
                let consumer = &subscriber.pump.consumer;
                let may_be_cause =
                    is_oldest && consumer.has_sent(&shared.session.txns, sent.delivery);
                let cause = if may_be_cause {
                    ReturnCause::Lost
                } else {
                    ReturnCause::Abandoned
                };

                let settlement = Settlement {
                    delivery: sent.delivery,
                    outcome: Some(Outcome::returned(cause)),
                    confirm: None,
                    txn: None,
                };
                subscriber
                    .pump
                    .consumer
                    .settle(broker, &mut shared.session.txns, settlement);
                shared.needs_barrier = true;
            }
        }
    }

    pub(super) fn shut(
        &mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        reason: CloseReason,
    ) {
        let is_interrupted = matches!(reason, CloseReason::Shutdown | CloseReason::Dismissed);
        if !is_interrupted && !broker.is_closed_to_clients() && !broker.is_refusing() {
            self.abandon_quorum_deliveries(broker, shared);
        }

        while let Some((&number, _)) = self.all.first_key_value() {
            self.remove(broker, shared, number, reason);
        }
        self.close_replies(broker, shared);
        shared
            .cancelled
            .retain(|(channel, _)| *channel != self.channel);
    }
}
