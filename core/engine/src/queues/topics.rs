//! Which queues fan out, and to which targets (`docs/decisions/0021-topics.md`). Registry only,
//! except for `hosted`.
//!
//! A *source* is a queue that copies its messages to others, and a *target* is a queue that gets
//! such copies. Each topic is a source. Subscriptions and the queues of virtual topics are targets,
//! on any shard. A *forwarder* carries a topic's messages between brokers: it is a target on the
//! sending broker, and a source on the receiving one.
//!
//! The targets of each source are computed when topics and subscriptions come and go, so that a
//! publish needs no lookup.

mod backlog;
mod cluster;
mod deferred;
mod fan_out;
mod hosted;
mod ids;
mod limits;
mod occupancy;
mod overlaps;
mod proposals;
mod publishers;
mod retained;
mod subscriptions;

pub use subscriptions::Subscriptions;

use super::driver::Driver;
use crate::command::TopicReport;
use crate::context::Context;
use crate::mail::{
    Binding, Body, ClientKey, LanesMail, LinkRef, REGISTRY, SubscriptionKey, TopicsMail,
};
use crate::topology::{Topology, virtual_topic_of};
use cluster::RemoteSubscriptions;
use deferred::Deferred;
use hosted::Hosted;
use limits::LimitedSources;
use occupancy::{Mirrors, RemoteQueue};
use packhorse_lane::wire::SubscriberSet;
use packhorse_model::{
    Pattern, QueueId, QueueKind, QueueName, Sequence, ShardId, SortedMap, SortedSet,
};
use packhorse_queue::DiscardReason;
use packhorse_routing::{Bindings, Names, subscribes_to};
use packhorse_selector::Selector;
use publishers::Publishers;
use std::ops::Bound;
use std::sync::Arc;

/// The routing tables from sources to targets. Sources are identified by slot, and targets by id.
#[derive(Debug, Default)]
pub(super) struct Topics {
    sources: Names<usize>,
    /// All subscriptions and queues of virtual topics. The queue of a virtual topic gets copies
    /// only from publishers on this broker. Between brokers, its messages move like those of an
    /// ordinary queue, not through forwarders.
    bound: SortedMap<QueueId, BoundQueue>,
    by_pattern: Bindings<QueueId>,
    by_name: SortedSet<(QueueName, QueueId)>,
    /// The queues of virtual topics that are quorum queues.
    quorum_queues: SortedSet<QueueId>,
    /// The sources of each target.
    feeds: SortedMap<QueueId, SortedSet<usize>>,
    /// The forwarders that collect messages for a subscription on another node, each with the
    /// digest of that subscription. They are disconnected when this node gets its own queue for the
    /// subscription.
    stand_ins: SortedMap<QueueId, u64>,
    /// The slots of all forwarders, by their topics.
    forwarders: Names<usize>,
    elsewhere: RemoteSubscriptions,
    deferred: Deferred,
    /// Sources that have messages to pass on.
    backlogged: SortedSet<usize>,
    /// The targets on other shards whose consumers' drain requests wait for a source to pass on its
    /// backlog. Each has the time of the request, in monotonic milliseconds.
    polls: Vec<(QueueId, u64)>,
    /// The subscriptions for which a request waits for the cluster's log, or is taking a detour
    /// through other shards so that it arrives after any consumer's close. The values are the later
    /// requests for the same subscription, which wait until that one returns.
    detours: SortedMap<SubscriptionKey, Vec<TopicsMail>>,
    /// The subscriptions that the cluster is creating for a retroactive consumer of this node.
    retroactive: SortedSet<SubscriptionKey>,
    /// The open links whose join waits for the cluster's log.
    joining: SortedSet<LinkRef>,
    limited: LimitedSources,
    retained: retained::Retained,
    mirrors: Mirrors,
    /// The broker is shutting down and has subscriptions on other shards. Topics then keep new
    /// messages in their own queues instead of fanning them out.
    is_stopping: bool,
    hosted: Hosted,
    /// The fan-out work of this turn, in pairs of a message and a target. It is limited per turn.
    work: usize,
    /// The number of fan-outs so far.
    serial: u64,
}

/// A subscription, or the queue of a virtual topic.
#[derive(Debug)]
struct BoundQueue {
    name: QueueName,
    binding: Arc<Binding>,
    place: Place,
    /// For a member of a composite destination, the patterns of the members before it.
    preceding: Vec<Pattern>,
    /// The links that have joined the subscription, and that its shard has not seen leave.
    consumers: u64,
    /// The shards of all links that have joined since there was no consumer.
    consumer_shards: SortedSet<ShardId>,
    /// The other nodes have learned of the subscription in this run, so a new consumer need not
    /// wait for them.
    is_propagated: bool,
}

/// Where a target's queue is: in a slot of this shard, or on another shard.
#[derive(Clone, Copy, Debug)]
enum Place {
    Slot(usize),
    Remote(RemoteQueue),
}

/// The state of a queue that fans out: a topic, or a forwarder on the receiving broker.
#[derive(Debug, Default)]
pub(super) struct Source {
    /// The subscriptions that a forwarder serves. `None` for a topic.
    subscriber_set: Option<SubscriberSet>,
    targets: SortedMap<QueueId, Target>,
    publishers: Publishers,
    published: u64,
    unrouted: u64,
    /// The part of `unrouted` that the next dispatch reports as discarded.
    unreported: u64,
}

impl Source {
    /// Returns whether the source is a topic, whose messages were published on this broker.
    #[inline]
    fn is_topic(&self) -> bool {
        self.subscriber_set.is_none()
    }
}

/// A queue that gets copies from one source, and which messages it gets.
#[derive(Clone, Debug)]
struct Target {
    place: Place,
    /// The target's pattern has wildcards, so its copies get an annotation with their topic.
    is_annotated: bool,
    /// A message must match one of these selectors. If there are none, all messages match.
    selectors: Vec<Arc<Selector>>,
    no_local: Option<ClientKey>,
    /// The first sequence number of the source that the target gets. Earlier entries were published
    /// before the subscription existed.
    since: Sequence,
}

/// Returns whether the queue is a subscription or the queue of a virtual topic.
fn is_bindable(id: QueueId) -> bool {
    id.kind() == QueueKind::Subscription || id.has_virtual_topic()
}

/// Returns whether a subscription is among those that a forwarder's messages are meant for.
fn is_in_subscriber_set(binding: &Binding, subscriber_set: SubscriberSet) -> bool {
    match subscriber_set {
        SubscriberSet::Broker(_) => true,
        // A subscription with a name is a subscriber set of its own.
        SubscriberSet::Node(_) => binding.key.is_none(),
        SubscriberSet::Subscription { key, .. } => binding.digest() == Some(key),
    }
}

/// Tells the lanes that the matching topics or their subscriptions have changed, so that they
/// update other brokers.
fn announce(cx: &mut Context, topics: Pattern) {
    cx.outbox
        .post(Body::Lanes(LanesMail::TopicsChanged(topics)));
}

impl Topics {
    pub(super) fn sources_feeding(&self, target: QueueId) -> impl Iterator<Item = usize> {
        self.feeds.get(&target).into_iter().flatten().copied()
    }

    pub(super) fn begin_turn(&mut self) {
        self.work = 0;
    }

    /// Returns whether [`TopicsMut::send_to_shards`] has work.
    pub(super) fn has_unsent(&self) -> bool {
        self.hosted.reporter.has_report()
    }

    /// Counts a copy that the registry has sent to a queue of this shard.
    pub(super) fn on_copy_received(&mut self, slot: usize, length: u64) {
        self.hosted.reporter.on_copy_received(slot, length);
    }

    /// Handles a drain request on a subscription outside the registry shard. The drain must wait
    /// until the registry has sent the copies of all messages that it has accepted so far.
    pub(super) fn on_drain(&mut self, cx: &mut Context, slot: usize, id: QueueId) {
        if is_bindable(id) && cx.shard() != REGISTRY {
            self.hosted.reporter.poll(cx, slot, id);
        }
    }

    /// Counts the table entries that must be gone when all clients have left, to detect leaks.
    pub(super) fn transient_len(&self) -> usize {
        let transient = self.bound.range(QueueId::FIRST_TRANSIENT..).count();
        transient + self.detours.len() + self.polls.len() + self.hosted.transient_len()
    }
}

/// Connects sources with targets, and passes messages from the former to the latter.
pub struct TopicsMut<'a> {
    pub(super) topics: &'a mut Topics,
    pub(super) driver: &'a mut Driver,
}

impl TopicsMut<'_> {
    fn view(&self) -> TopicView<'_> {
        TopicView {
            topics: self.topics,
            driver: self.driver,
        }
    }

    pub(super) fn add_topic(&mut self, cx: &mut Context, slot: usize) {
        self.open_source(slot, None);
        announce(cx, Pattern::of_topic(self.driver.slots[slot].name()));
    }

    /// Reports the messages that a topic or forwarder could give to no subscription.
    #[cold]
    fn report_unrouted(&mut self, cx: &mut Context, slot: usize) {
        let count = self
            .driver
            .sources
            .get_mut(slot)
            .map_or(0, |source| std::mem::take(&mut source.unreported));
        let reason = DiscardReason::Unrouted;
        cx.record_discards(
            &self.driver.slots[slot],
            reason,
            count,
            reason.description(),
        );
    }

    /// Makes the queue in `slot` a source, and connects the subscriptions that match its name.
    fn open_source(&mut self, slot: usize, subscriber_set: Option<SubscriberSet>) {
        let name = self.driver.slots[slot].name().clone();
        self.driver.slots[slot].set_fans_out(true);
        let source = Box::new(Source {
            subscriber_set,
            ..Source::default()
        });
        self.driver.sources.insert(slot, source);

        for subscription in self.topics.by_pattern.matching(&name) {
            self.connect_subscription(slot, subscription, 0);
        }
        self.topics.sources.insert(&name, slot);
        self.driver.slots.wake(slot);
    }

    /// Stops the fan-out of the queue in `slot` if it is a source, and disconnects its targets.
    fn close_source(&mut self, cx: &mut Context, slot: usize) {
        self.report_unrouted(cx, slot);
        let Some(mut source) = self.driver.sources.remove(slot) else {
            return;
        };

        let queue = &mut self.driver.slots[slot];
        queue.set_fans_out(false);
        source.publishers.retain(cx, queue.id(), |_| false);
        for target in source.targets.keys() {
            self.topics.feeds.entry(*target).or_default().remove(&slot);
        }

        self.topics.sources.remove(queue.name(), slot);
        self.topics.backlogged.remove(&slot);
        self.topics.retained.truncate(slot, 0);
        self.topics.limited.remove(cx, slot, queue.id());
    }

    /// Makes a queue a target of all sources that match its binding. With `gets_backlog`, the queue
    /// also gets the messages that are already waiting in those sources.
    fn bind(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        name: QueueName,
        binding: Arc<Binding>,
        gets_backlog: bool,
    ) {
        let pattern = binding.topic.clone();
        // Where the queue replaces a forwarder, it takes over the backlog that the forwarder would
        // have received.
        let served = match binding.digest() {
            Some(key) => self.disconnect_stand_ins(key, &pattern),
            None => SortedSet::new(),
        };

        let place = match self.driver.slots.find(id) {
            Some(slot) => Place::Slot(slot),
            None => Place::Remote(self.topics.mirrors.add_queue(id)),
        };

        self.topics.by_pattern.insert(&pattern, id);
        self.topics.by_name.insert((name.clone(), id));
        let queue = BoundQueue {
            name,
            binding,
            place,
            preceding: Vec::new(),
            consumers: 0,
            consumer_shards: SortedSet::default(),
            is_propagated: false,
        };
        self.topics.bound.insert(id, queue);

        for source in self.topics.sources.matching(&pattern) {
            let since = if gets_backlog || served.contains(&source) {
                0
            } else {
                self.driver.slots[source].entries().next_sequence()
            };
            self.connect_subscription(source, id, since);
        }
        announce(cx, pattern);
    }

    /// Subscribes a queue named `Consumer.A.VirtualTopic.T` to the topic `VirtualTopic.T`.
    fn bind_virtual(
        &mut self,
        cx: &mut Context,
        topology: &Topology,
        id: QueueId,
        name: QueueName,
    ) {
        if let Some(topic) = virtual_topic_of(&name) {
            let binding = Binding {
                key: None,
                shared: true,
                topic,
                selector: None,
                no_local: None,
                origin: Default::default(),
            };
            let gets_backlog = true;
            self.bind(cx, id, name, Arc::new(binding), gets_backlog);
            self.follow_queue_type(topology, id);
        }
    }

    /// Makes the sources of a virtual topic's queue persist all messages for as long as it is a
    /// quorum queue.
    pub fn follow_queue_type(&mut self, topology: &Topology, id: QueueId) {
        let bound = self.topics.bound.get(&id);
        if bound.is_some_and(|queue| topology.is_declared_as_quorum(&queue.name)) {
            self.topics.quorum_queues.insert(id);
        } else {
            let was_quorum_queue = self.topics.quorum_queues.remove(&id);
            if !was_quorum_queue {
                return;
            }
        }

        for source in Vec::from_iter(self.topics.sources_feeding(id)) {
            self.update_durability(source);
        }
    }

    fn update_durability(&mut self, slot: usize) {
        let is_quorum = |id| self.topics.quorum_queues.contains(id);
        let source = self.driver.sources.get(slot);
        let feeds_quorum_queue = source.is_some_and(|source| source.targets.keys().any(is_quorum));
        self.driver.slots[slot]
            .entries_mut()
            .set_feeds_quorum_queue(feeds_quorum_queue);
    }

    /// Disconnects the forwarders that stand in for a subscription, and returns their sources. If
    /// they stayed until the next update of the routes, the subscription would get messages twice.
    fn disconnect_stand_ins(&mut self, key: u64, pattern: &Pattern) -> SortedSet<usize> {
        let mut ids = Vec::new();
        for (&id, &stands_in_for) in self.topics.stand_ins.iter() {
            if stands_in_for == key
                && let Some(forwarder) = self.driver.slots.get(id)
                && subscribes_to(pattern, forwarder.name())
            {
                ids.push(id);
            }
        }

        // Collect the sources first, because disconnecting forgets them.
        let sources =
            SortedSet::from_iter(ids.iter().flat_map(|id| self.topics.sources_feeding(*id)));
        for id in ids {
            self.disconnect(id);
        }
        sources
    }

    /// Removes a target from all routing tables, and has the lanes tell other brokers.
    fn unbind(&mut self, cx: &mut Context, id: QueueId) {
        let sources: Vec<usize> = self.topics.sources_feeding(id).collect();
        self.disconnect(id);
        for source in sources {
            self.forget_ids_if_unsubscribed(cx, source);
        }

        let Some(BoundQueue {
            name,
            binding,
            place,
            ..
        }) = self.topics.bound.remove(&id)
        else {
            return;
        };
        self.topics.by_pattern.remove(&binding.topic, id);
        self.topics.by_name.remove(&(name, id));
        if let Place::Remote(queue) = place {
            self.topics.mirrors.remove_queue(queue);
        }

        announce(cx, binding.topic.clone());
    }

    /// Makes the subscription `id` a target of `source`, from the sequence number `since` on.
    fn connect_subscription(&mut self, source: usize, id: QueueId, since: Sequence) {
        let BoundQueue {
            ref binding,
            place,
            ref preceding,
            ..
        } = self.topics.bound[&id];

        // In a composite destination, a topic feeds only the first member that matches it.
        let matches_source =
            |pattern: &Pattern| subscribes_to(pattern, self.driver.slots[source].name());
        if preceding.iter().any(matches_source) {
            return;
        }

        // A forwarder feeds only the subscriptions that its messages were sent for.
        if let Some(state) = self.driver.sources.get(source)
            && let Some(subscriber_set) = state.subscriber_set
            && (id.has_virtual_topic() || !is_in_subscriber_set(binding, subscriber_set))
        {
            return;
        }

        let target = Target {
            place,
            is_annotated: binding.topic.has_wildcards(),
            selectors: Vec::from_iter(binding.selector.clone()),
            no_local: binding.no_local,
            since,
        };
        self.connect(source, id, target);
    }

    fn connect(&mut self, source: usize, id: QueueId, target: Target) {
        self.source_mut(source).targets.insert(id, target);
        self.topics.feeds.entry(id).or_default().insert(source);
        if self.topics.quorum_queues.contains(&id) {
            self.driver.slots[source]
                .entries_mut()
                .set_feeds_quorum_queue(true);
        }
    }

    fn disconnect(&mut self, id: QueueId) {
        self.wake_limited_sources(id);
        self.topics.stand_ins.remove(&id);
        let was_quorum_queue = self.topics.quorum_queues.remove(&id);
        for source in self.topics.feeds.remove(&id).unwrap_or_default() {
            self.source_mut(source).targets.remove(&id);
            if was_quorum_queue {
                self.update_durability(source);
            }
        }
    }

    fn source_mut(&mut self, slot: usize) -> &mut Source {
        self.driver
            .sources
            .get_mut(slot)
            .expect("the queue fans out")
    }

    /// Forgets a topic, subscription or forwarder that is being deleted. A topic takes its
    /// subscriptions with it.
    pub(super) fn remove_from_topics(&mut self, cx: &mut Context, slot: usize) {
        let id = self.driver.slots[slot].id();
        self.topics.hosted.remove_queue(slot, id);
        if cx.shard() != REGISTRY {
            return cx.outbox.send(REGISTRY, TopicsMail::Deleted(id).into());
        }

        self.close_source(cx, slot);
        self.remove_forgotten_ids(cx, slot);
        self.unbind(cx, id);

        let queue = &self.driver.slots[slot];
        if self.topics.forwarders.remove(queue.name(), slot) && self.view().lacks_forwarders() {
            // The limit on forwarders may now allow one for a topic that has been refused.
            announce(cx, Pattern::any());
        }

        if queue.id().kind() == QueueKind::Topic {
            self.topics.deferred.forget(queue.id());
            for subscription in self.view().exact_subscriptions(queue.name()) {
                // In a cluster, only the catalog ends a durable subscription.
                if cx.network.cluster.is_some() && !subscription.is_transient() {
                    continue;
                }
                let end = TopicsMail::End(subscription, DiscardReason::TopicDeleted);
                cx.outbox.post(end.into());
            }
            announce(cx, Pattern::of_topic(queue.name()));
        }
    }

    /// Makes a forwarder deliver to the local subscriptions of `subscriber_set`. `None` stops its
    /// deliveries.
    pub fn deliver_forwarded(
        &mut self,
        cx: &mut Context,
        forwarder: QueueId,
        subscriber_set: Option<SubscriberSet>,
    ) {
        let Some(slot) = self.driver.slots.find(forwarder) else {
            return;
        };
        if subscriber_set.is_none() {
            return self.close_source(cx, slot);
        }

        let is_delivering = self.driver.sources.get(slot).is_some();
        if !is_delivering {
            self.open_source(slot, subscriber_set);
        }
    }

    /// Connects the forwarder `id` to `topic`, or only disconnects it if `topic` is `None`. It gets
    /// the messages that match one of `selectors`, or all messages if there are no selectors.
    /// `cluster_key` is the digest of the subscription on another node that it collects them for.
    pub fn feed_forwarder(
        &mut self,
        id: QueueId,
        topic: Option<QueueId>,
        selectors: Vec<Arc<Selector>>,
        cluster_key: Option<u64>,
    ) {
        let Some(slot) = self.driver.slots.find(id) else {
            return;
        };

        self.disconnect(id);
        self.topics
            .forwarders
            .insert(self.driver.slots[slot].name(), slot);

        if let Some(source) = topic.and_then(|topic| self.driver.slots.find(topic)) {
            let no_local = cluster_key.and_then(|key| self.topics.elsewhere.no_local(key));
            let target = Target {
                place: Place::Slot(slot),
                is_annotated: false,
                selectors,
                no_local,
                since: 0,
            };
            self.connect(source, id, target);
            if let Some(key) = cluster_key {
                self.topics.stand_ins.insert(id, key);
            }
        }
    }
}

/// Answers questions about topics and subscriptions.
#[derive(Clone, Copy)]
pub struct TopicView<'a> {
    pub(super) topics: &'a Topics,
    pub(super) driver: &'a Driver,
}

impl<'a> TopicView<'a> {
    /// Returns whether a queue of this shard has a consumer.
    pub fn has_subscribers(self, id: QueueId) -> bool {
        self.driver
            .slots
            .find(id)
            .is_some_and(|slot| self.driver.subscribers.links_of(slot).next().is_some())
    }

    /// Counts the consumers of a subscription of any shard.
    pub fn consumers(self, id: QueueId) -> u64 {
        self.topics
            .bound
            .get(&id)
            .map_or(0, |queue| queue.consumers)
    }

    /// Returns the name of a subscription's queue, and its messages and bytes.
    pub fn describe(self, id: QueueId) -> Option<(&'a QueueName, (u64, u64))> {
        self.topics
            .bound
            .get(&id)
            .map(|queue| (&queue.name, self.occupancy(queue.place)))
    }

    /// Returns a shard that has not yet said how many messages its recovered subscriptions have.
    pub fn silent_shard(self) -> Option<ShardId> {
        self.topics.mirrors.silent_shard()
    }

    fn binding(self, id: QueueId) -> Option<&'a Binding> {
        self.topics.bound.get(&id).map(|queue| &*queue.binding)
    }

    /// Returns all subscriptions.
    pub fn bindings(self) -> impl Iterator<Item = (QueueId, &'a Binding)> {
        self.topics
            .bound
            .iter()
            .filter(|(id, _)| !id.has_virtual_topic())
            .map(|(id, queue)| (*id, &*queue.binding))
    }

    /// Returns the subscriptions in the order of their queues' names, starting after the name
    /// `after`.
    pub fn subscriptions_by_name(
        self,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = &'a (QueueName, QueueId)> {
        let start = match after.map(QueueName::new) {
            Some(Ok(name)) => Bound::Excluded((name, QueueId(u64::MAX))),
            _ => Bound::Unbounded,
        };
        let rest = self.topics.by_name.range((start, Bound::Unbounded));

        // If `after` is not a valid name, the range starts at the beginning, so compare again.
        rest.filter(move |(name, id)| !id.has_virtual_topic() && Some(name.as_str()) > after)
    }

    pub fn virtual_queues(self) -> impl Iterator<Item = &'a QueueName> {
        self.topics
            .bound
            .iter()
            .filter(|(id, _)| id.has_virtual_topic())
            .map(|(_, queue)| &queue.name)
    }

    /// Returns the subscriptions that get the messages of `topic`.
    pub fn bindings_of(self, topic: &QueueName) -> impl Iterator<Item = &'a Binding> + use<'a> {
        let ids = self
            .topics
            .by_pattern
            .matching(topic)
            .into_iter()
            .filter(|id| !id.has_virtual_topic());
        ids.filter_map(move |id| self.binding(id))
    }

    /// Returns the subscriptions that name `topic` without a wildcard.
    pub fn exact_subscriptions(self, topic: &QueueName) -> impl Iterator<Item = QueueId> + use<'a> {
        self.topics
            .by_pattern
            .exact(topic)
            .filter(|id| !id.has_virtual_topic())
    }

    /// Returns the names of the topics, and of the forwarders that fan out, that `pattern` matches.
    pub fn sources_matching(self, pattern: &'a Pattern) -> impl Iterator<Item = &'a QueueName> {
        self.topics.sources.names_matching(pattern)
    }

    pub fn topic_report(self, id: QueueId) -> Option<TopicReport> {
        let slot = self.driver.slots.find(id)?;
        let queue = &self.driver.slots[slot];
        let Source {
            targets,
            published,
            unrouted,
            ..
        } = self.driver.sources.get(slot)?;

        let stats = queue.stats();
        let of_kind = |kind| targets.keys().filter(move |id| id.kind() == kind);
        let forwarders = self.topics.forwarders.named(queue.name()).iter();
        // A forwarder that is no source collects messages for another broker.
        let outgoing = forwarders.filter(|slot| self.driver.sources.get(**slot).is_none());

        Some(TopicReport {
            name: queue.name().to_string(),
            subscriptions: of_kind(QueueKind::Subscription)
                .chain(of_kind(QueueKind::Queue))
                .count() as u64,
            published_total: *published,
            unrouted_total: *unrouted,
            pending: stats.depth + stats.staged,
            forwarding: outgoing
                .map(|slot| self.driver.slots[*slot].capacity().occupancy().0)
                .sum(),
        })
    }
}
