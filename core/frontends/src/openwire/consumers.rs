//! Opens, schedules and closes a connection's consumers.

use super::advisories::check_advisory;
use super::audit::Remembered;
use super::deliveries::{self, State};
use super::links::{OpenedBy, Owner, check_count};
use super::members::{self, Member};
use super::output::Output;
use super::progress::Progress;
use super::subscriber::{Outlet, Subscriber};
use super::{Connection, Key};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    Answer, ClientKey, CloseReason, Subscription, SubscriptionKey, TxnHandle,
};
use packhorse_model::{Outcome, Pattern, QueueName, ReturnCause, SortedMap, SortedSet, sort_by};
use packhorse_openwire::{ConsumerControl, ConsumerInfo, DestinationKind, MessagePull, Text};
use packhorse_queue::ConsumerOptions;
use packhorse_selector::Selector;
use packhorse_session::links::{
    Broker, ConsumerSpec, DirectoryEvent, LinkSpec, Settlement, TopicSpec, Watch,
};
use packhorse_session::session::Link;
use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// The session of the consumers that belong to a connection, such as the client's own for advisories.
const CONNECTION_SESSION: i64 = -1;
/// How long a client that has reconnected may take to restore its consumers' prefetch.
const RESTORE_WAIT_MS: u64 = 5_000;

/// How a consumer ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum Departure {
    /// The application has seen no delivery after this sequence number.
    Orderly {
        last_seen: i64,
    },
    Abrupt(CloseReason),
}

impl Departure {
    /// The departure of a consumer whose application has seen nothing.
    pub(super) const UNUSED: Departure = Departure::Orderly { last_seen: -1 };
}

#[derive(Debug)]
struct Slot {
    subscriber: Subscriber,
    is_due: bool,
    is_blocked: bool,
    timer_ms: Option<u64>,
}

/// What a consumer needs to attach to queues that are created later.
#[derive(Debug)]
struct Wildcards {
    patterns: Vec<Pattern>,
    options: ConsumerOptions,
}

impl Wildcards {
    fn matches(&self, name: &str) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(name))
    }
}

#[derive(Debug, Default)]
pub(super) struct Consumers {
    slots: SortedMap<Key, Slot>,
    wildcards: SortedMap<Key, Wildcards>,
    /// For each undecided transaction, the sequence numbers within which it has acknowledged
    /// deliveries.
    pub(super) enlisted: SortedMap<TxnHandle, SortedMap<Key, RangeInclusive<i64>>>,
    due: VecDeque<Key>,
    /// Consumers that wait for space in the output.
    blocked: VecDeque<Key>,
    timers: SortedSet<(u64, Key)>,
    /// A client that reconnects while a listener is busy recreates all consumers without a prefetch,
    /// and restores it later. After two such reconnects in a row it never does, so the broker assumes
    /// a prefetch at this time.
    restore_at_ms: Option<u64>,
}

impl Consumers {
    pub(super) fn get(&self, key: Key) -> Option<&Subscriber> {
        self.slots.get(&key).map(|slot| &slot.subscriber)
    }

    /// Returns a consumer, and schedules it to be served after the current input or event.
    pub(super) fn wake(&mut self, key: Key) -> Option<&mut Subscriber> {
        let slot = self.slots.get_mut(&key)?;
        if !slot.is_due {
            slot.is_due = true;
            self.due.push_back(key);
        }
        Some(&mut slot.subscriber)
    }

    pub(super) fn keys(&self, range: RangeInclusive<Key>) -> impl Iterator<Item = Key> {
        self.slots.range(range).map(|(key, _)| *key)
    }

    /// Notes how a local transaction of these consumers ends. Returns one of them whose previous
    /// transaction was rolled back.
    pub(super) fn on_transaction_end(
        &mut self,
        keys: RangeInclusive<Key>,
        is_rollback: bool,
    ) -> Option<Key> {
        let mut rolled_back = None;
        for (key, Slot { subscriber, .. }) in self.slots.iter_mut_from(*keys.start()) {
            if key > keys.end() {
                break;
            }
            if subscriber.has_rolled_back {
                rolled_back = Some(*key);
            }
            subscriber.has_rolled_back = is_rollback;
        }
        rolled_back
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        let timer_ms = self.timers.first().map(|(at_ms, _)| *at_ms);
        timer_ms.into_iter().chain(self.restore_at_ms).min()
    }

    pub(super) fn wake_due(&mut self, now_ms: u64) {
        if self.restore_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.restore_at_ms = None;
            for key in Vec::from_iter(self.keys(Key::MIN..=Key::MAX)) {
                if let Some(subscriber) = self.wake(key) {
                    subscriber.assume_prefetch();
                }
            }
        }

        while self.deadline_ms().is_some_and(|at_ms| at_ms <= now_ms)
            && let Some((_, key)) = self.timers.pop_first()
        {
            self.wake(key);
        }
    }

    pub(super) fn pull(&mut self, output: &mut Output, pull: &MessagePull<'_>, now_ms: u64) {
        match self.wake(pull.consumer_id.into()) {
            Some(subscriber) => subscriber.pull(pull.timeout, now_ms),
            None => output.dispatch(pull.consumer_id.into(), None),
        }
    }

    pub(super) fn set_prefetch(&mut self, control: &ConsumerControl<'_>) {
        self.restore_at_ms = None;
        if let Some(subscriber) = self.wake(control.consumer_id.into()) {
            subscriber.set_prefetch(control.prefetch);
        }
    }

    /// Schedules the consumers that waited for space in the output. The first may fill the output
    /// again, so for fairness a different one goes first each time.
    pub(super) fn unblock(&mut self) {
        if !self.blocked.is_empty() {
            self.blocked.rotate_left(1);
        }
        while let Some(key) = self.blocked.pop_front() {
            if let Some(slot) = self.slots.get_mut(&key) {
                slot.is_blocked = false;
            }
            self.wake(key);
        }
    }

    fn remove(&mut self, key: Key) -> Option<Subscriber> {
        let slot = self.slots.remove(&key)?;
        self.wildcards.remove(&key);
        if slot.is_blocked {
            self.blocked.retain(|blocked| *blocked != key);
        }
        if let Some(at_ms) = slot.timer_ms {
            self.timers.remove(&(at_ms, key));
        }
        Some(slot.subscriber)
    }
}

fn spec(browses: bool, options: &ConsumerOptions, topic: TopicSpec) -> LinkSpec {
    LinkSpec::Consumer(ConsumerSpec {
        subscription: Subscription {
            pre_settled: false,
            browses,
            bridges: false,
        },
        options: options.clone(),
        topic: Box::new(topic),
        default_outcome: Outcome::returned(ReturnCause::Unseen),
    })
}

fn queue(name: &QueueName) -> Member<'static> {
    Member {
        kind: DestinationKind::Queue,
        name: name.to_string().into(),
    }
}

/// Drops each member of a composite that another member's wildcard covers. Its messages would
/// arrive twice, and the client would take them for duplicates.
fn without_overlaps(members: Vec<Member<'static>>) -> Vec<Member<'static>> {
    let mut kept: Vec<Member<'static>> = Vec::new();
    for member in members {
        if !kept.iter().any(|other| other.covers(&member)) {
            kept.retain(|other| !member.covers(other));
            kept.push(member);
        }
    }
    kept
}

impl Connection {
    pub(super) fn open_consumer(
        &mut self,
        broker: &mut Broker<'_>,
        info: &ConsumerInfo<'_>,
    ) -> Result<(), Error> {
        let key = info.consumer_id.into();
        if self.consumers.get(key).is_some() {
            return Ok(());
        }
        check_count(
            self.consumers.slots.len(),
            broker.env().config.max_links,
            "consumers (limits.max_links)",
        )?;

        let mut options = ConsumerOptions {
            priority: info.priority.into(),
            exclusive: info.exclusive,
            ..ConsumerOptions::default()
        };
        let selector = info
            .selector
            .map(Text::to_str)
            .filter(|text| !text.trim().is_empty());
        match selector.map(|text| Selector::parse(&text)).transpose() {
            Ok(selector) => options.selector = selector.map(Into::into),
            Err(error) => {
                let command = self.replies.take_over().command();
                self.output
                    .jms_error(command, "InvalidSelectorException", &error.to_string());
                return Ok(());
            }
        }

        // The client's own consumer has a prefetch, whatever the application has set.
        if self.client.has_reconnected
            && key.session == CONNECTION_SESSION
            && info.prefetch_size == 0
        {
            self.consumers.restore_at_ms = Some(broker.env().mono_ms + RESTORE_WAIT_MS);
        }

        let mut subscriber = Subscriber::new(key, info.browser, info.prefetch_size);
        subscriber.optimizes_acks = info.optimized_acknowledge;
        if self.client.has_reconnected {
            subscriber.coverage.on_reconnected();
        }
        let slot = Slot {
            subscriber,
            is_due: false,
            is_blocked: false,
            timer_ms: None,
        };
        self.consumers.slots.insert(key, slot);

        let opened = self.open_sources(broker, info, options);
        if opened.is_err() {
            self.close_consumer(broker, key, Departure::UNUSED);
        }
        opened
    }

    /// Opens a link to each queue and topic that a consumer's destination names or matches.
    fn open_sources(
        &mut self,
        broker: &mut Broker<'_>,
        info: &ConsumerInfo<'_>,
        options: ConsumerOptions,
    ) -> Result<(), Error> {
        let key = info.consumer_id.into();
        let mut members = without_overlaps(members::split(info.destination)?);
        let advisories: Vec<_> = members
            .extract_if(.., |member| member.is_advisory())
            .collect();
        advisories.iter().try_for_each(check_advisory)?;

        // Classic applies this limit to nothing else, and the client sends it with every consumer.
        let limit = info.maximum_pending_message_limit;
        if limit > 0 && info.subscription_name.is_none() && members.iter().any(Member::is_topic) {
            let text = format!(
                "maximumPendingMessageLimit={limit} is not implemented; remove it, and limit the topic's \
                 subscriptions with max_messages and full=drop-oldest"
            );
            return Err(Error::new(ErrorKind::NotImplemented, text));
        }

        // A topic's wildcard is one subscription, but a queue's needs a link for each match.
        let is_pattern = |member: &mut Member<'_>| !member.is_topic() && member.pattern().is_some();
        let patterns: Vec<_> = members
            .extract_if(.., is_pattern)
            .filter_map(|member| member.pattern())
            .collect();

        if !patterns.is_empty() {
            let watch = Watch::Queues {
                patterns: &patterns,
                browses: info.browser,
            };
            for event in broker.watch_directory(self.id, &self.session.peer.user, watch)? {
                if let DirectoryEvent::Ordinary { name, .. } = event {
                    members.push(queue(&name));
                }
            }
        }
        self.consumers
            .wake(key)
            .expect("the consumer was just added")
            .unopened = members.len();

        let topics = self.open_members(broker, info, &options, members)?;

        // The durable subscription may have had more topics before. Remove the leftover ones.
        if let Some(name) = info.subscription_name
            && topics > 0
        {
            self.remove_subscriptions(broker, name, topics);
        }
        if !patterns.is_empty() && !info.browser {
            let wildcards = Wildcards {
                patterns,
                options: options.clone(),
            };
            self.consumers.wildcards.insert(key, wildcards);
        }

        self.subscribe_to_advisories(broker, key, &advisories, options.selector)
    }

    /// Opens a consumer's link to each of `members`. Returns how many of them are topics.
    fn open_members(
        &mut self,
        broker: &mut Broker<'_>,
        info: &ConsumerInfo<'_>,
        options: &ConsumerOptions,
        mut members: Vec<Member<'static>>,
    ) -> Result<usize, Error> {
        let key = info.consumer_id.into();
        // The order decides the names of a durable composite's subscriptions.
        sort_by(&mut members, |a, b| a.name.cmp(&b.name));

        let mut topics = 0;
        // Each subscription skips what the preceding topics match, so that no message comes twice.
        let mut preceding = Vec::new();
        for member in members {
            let topic = TopicSpec {
                key: info
                    .subscription_name
                    .map(|name| self.subscription_key(name, topics)),
                no_local: info
                    .no_local
                    .then(|| ClientKey::of(&self.session.peer.client_id)),
                preceding: preceding.clone(),
                is_retroactive: info.retroactive,
                ..TopicSpec::default()
            };
            if member.kind == DestinationKind::Topic
                && let Ok(name) = QueueName::new(&member.name)
            {
                preceding.push(Pattern::of_topic(&name));
            }
            if member.is_topic() {
                topics += 1;
            }

            self.open_link(
                broker,
                Owner::Consumer(key),
                Some(member),
                spec(info.browser, options, topic),
                OpenedBy::Command,
            )?;
        }
        Ok(topics)
    }

    /// Attaches the wildcard consumers that match a new queue.
    pub(super) fn extend_wildcards(&mut self, broker: &mut Broker<'_>, name: &QueueName) {
        let matching = self
            .consumers
            .wildcards
            .iter()
            .filter(|(_, wildcards)| wildcards.matches(name.as_str()));
        let browses = false;
        let specs = matching.map(|(key, wildcards)| {
            (
                *key,
                spec(browses, &wildcards.options, TopicSpec::default()),
            )
        });

        for (key, spec) in specs.collect::<Vec<_>>() {
            if let Err(error) = self.open_link(
                broker,
                Owner::Consumer(key),
                Some(queue(name)),
                spec,
                OpenedBy::Broker,
            ) {
                self.replies.refuse(broker, &mut self.output, None, &error);
            }
        }
    }

    /// Returns the key of a durable subscription. A consumer of a composite destination has one
    /// subscription per topic, and `index` selects among them.
    fn subscription_key(&self, name: Text<'_>, index: usize) -> SubscriptionKey {
        SubscriptionKey::of_member(Some(&self.session.peer.client_id), &name.to_str(), index)
    }

    /// Removes the durable subscriptions called `name`, from the topic at `from_index` on.
    pub(super) fn remove_subscriptions(
        &mut self,
        broker: &mut Broker<'_>,
        name: Text<'_>,
        from_index: usize,
    ) {
        for index in from_index.. {
            let key = self.subscription_key(name, index);
            // The first member is always requested, so that the client learns if it does not exist.
            if index > 0 && !broker.knows_subscription(&key) {
                break;
            }

            broker.remove_subscription(self.replies.receipt(), &self.session.peer.user, key);
            self.replies.await_answers(1);
        }
    }

    pub(super) fn on_consumer_answer(
        &mut self,
        broker: &mut Broker<'_>,
        link: u32,
        answer: Answer,
    ) {
        let was_mid_frame = self.output.mid_frame().is_some();
        let outlet = &mut Outlet {
            broker,
            output: &mut self.output,
            txns: &mut self.session.txns,
        };
        if let Some(&Owner::Consumer(key)) = self.links.open.get(&link)
            && let Some(Slot { subscriber, .. }) = self.consumers.slots.get_mut(&key)
            && subscriber.on_answer(outlet, link, answer)
        {
            // The answer has completed a large message, which frees the output for the others.
            if was_mid_frame && !self.output.is_full() {
                self.consumers.unblock();
            }
            self.consumers.wake(key);
        }
    }

    /// Serves each consumer that is due, and records what it waits for next: output or a timer.
    pub(super) fn serve_consumers(&mut self, broker: &mut Broker<'_>) {
        let Consumers {
            slots,
            due,
            blocked,
            timers,
            ..
        } = &mut self.consumers;
        while let Some(key) = due.pop_front() {
            let Some(slot) = slots.get_mut(&key) else {
                continue;
            };
            slot.is_due = false;
            slot.subscriber.serve(&mut Outlet {
                broker,
                output: &mut self.output,
                txns: &mut self.session.txns,
            });
            if slot.subscriber.awaits_output() && self.output.is_full() && !slot.is_blocked {
                slot.is_blocked = true;
                blocked.push_back(key);
            }

            if let Some(at_ms) = slot.timer_ms {
                timers.remove(&(at_ms, key));
            }
            slot.timer_ms = slot.subscriber.deadline_ms();
            if let Some(at_ms) = slot.timer_ms {
                timers.insert((at_ms, key));
            }
        }
    }

    /// Handles the end of one of a consumer's links. If a wildcard had matched the queue and the
    /// queue was deleted, the consumer continues without it. Otherwise the whole consumer is
    /// closed.
    pub(super) fn on_source_ended(
        &mut self,
        broker: &mut Broker<'_>,
        key: Key,
        link: u32,
        error: &Error,
    ) {
        let source = self
            .consumers
            .get(key)
            .and_then(|subscriber| subscriber.sources.get(&link));
        let by_wildcard = source
            .zip(self.consumers.wildcards.get(&key))
            .is_some_and(|(source, wildcards)| wildcards.matches(&source.member.name));

        if !by_wildcard || error.kind != ErrorKind::Deleted {
            self.revoke_consumer(broker, key, error);
        } else if let Some(source) = self
            .consumers
            .wake(key)
            .and_then(|subscriber| subscriber.detach(link))
        {
            self.links.open.remove(&link);
            self.session
                .close_link(broker, Link::Consumer(source.pump), CloseReason::Clean);
        }
    }

    /// Closes a consumer, and tells the client to do the same.
    pub(super) fn revoke_consumer(&mut self, broker: &mut Broker<'_>, key: Key, error: &Error) {
        self.close_consumer(broker, key, Departure::Abrupt(CloseReason::Stolen));
        let connection_id = self.output.connection_id.clone();
        let consumer_id = key.consumer_id(&connection_id);
        self.output.send(ConsumerControl {
            consumer_id,
            close: true,
            ..ConsumerControl::default()
        });
        if error.kind != ErrorKind::Lapsed {
            self.output.error(
                None,
                &Error::new(error.kind, format!("a consumer was closed: {}", error.text)),
            );
        }
    }

    /// Closes a consumer, and returns each of its deliveries as seen or unseen.
    pub(super) fn close_consumer(
        &mut self,
        broker: &mut Broker<'_>,
        key: Key,
        departure: Departure,
    ) {
        let Some(Subscriber {
            mut sources,
            mut deliveries,
            is_transacted,
            last_ack,
            ..
        }) = self.consumers.remove(key)
        else {
            return;
        };

        self.output.send_deferred();
        self.fail_delayed_commits(broker, key);
        self.cancel_openings(broker, key);
        self.stop_advising(broker, key);

        let (last_seen, reason) = match departure {
            Departure::Orderly { last_seen } => (last_seen, CloseReason::Clean),
            Departure::Abrupt(reason) => (-1, reason),
        };

        // A transacted session begins a transaction before its application gets a message. So if
        // none is open, the application was not processing any.
        let was_idle = is_transacted && !self.transactions.any_open();

        // A client rolls back a local transaction before it closes, but leaves a branch open.
        let reports_all = is_transacted && !self.transactions.has_open_branch();
        let progress = Progress::new(last_seen, &deliveries, last_ack, reports_all);

        let is_clients_doing =
            reason == CloseReason::Clean || (reason == CloseReason::Lost && !was_idle);
        for source in sources.values_mut() {
            source.pump.consumer.revoke_credit(broker);
        }

        let is_lost = matches!(reason, CloseReason::Lost | CloseReason::Stolen);
        let counts_as_lost = is_lost || self.session.txns.recovery.is_active(broker);
        let mut links_with_deliveries = SortedSet::new();
        let mut has_reported = false;
        deliveries.update(deliveries::ALL, |delivery| {
            links_with_deliveries.insert(delivery.link);
            has_reported |= delivery.state != State::Prefetched;

            // A delivery without a cause is left to the link's close or to its transaction.
            let mut cause = match delivery.state {
                State::RolledBack | State::Redelivered => ReturnCause::Unseen,
                State::Interrupted | State::Excused => ReturnCause::Interrupted,
                State::Lost => ReturnCause::Lost,
                State::Seen if is_clients_doing && !delivery.may_be_acked => ReturnCause::Failed,
                State::Prefetched | State::PossiblySeen | State::Seen => {
                    progress.cause(&delivery)?
                }
                State::Enlisted(_) => return None,
            };
            if counts_as_lost && cause == ReturnCause::Failed {
                cause = ReturnCause::Lost;
            }

            let settlement = Settlement {
                delivery: delivery.id,
                outcome: Some(Outcome::returned(cause)),
                confirm: None,
                txn: None,
            };
            sources.get_mut(&delivery.link)?.pump.consumer.settle(
                broker,
                &mut self.session.txns,
                settlement,
            );
            None
        });

        if self.client.has_audit() && !links_with_deliveries.is_empty() {
            let generation = self.output.sequence;
            self.output.remembered = Remembered::Any { generation };
        }

        for (number, mut source) in sources {
            self.links.open.remove(&number);
            // The unsent deliveries of a lost consumer stay with the link, whose close flags them
            // as redelivered. They need the flag, because later messages may have overtaken them.
            if !is_lost {
                source.pump.consumer.return_pending(broker);
            }

            // Whatever the application may have seen has returned above. So the oldest remaining
            // delivery can have crashed it only if the client has reported nothing.
            let consumer = &mut source.pump.consumer;
            if reason == CloseReason::Clean {
                consumer.report_close_cause(ReturnCause::Unseen);
            } else if is_lost && (was_idle || has_reported) {
                consumer.report_close_cause(ReturnCause::Interrupted);
            }
            self.session
                .close_link(broker, Link::Consumer(source.pump), reason);
        }
    }
}
