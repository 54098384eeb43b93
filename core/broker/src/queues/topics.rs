//! Which queues fan out, and to which targets (`docs/decisions/0021-topics.md`). Registry only.
//!
//! A *source* is the queue of a topic, or a forwarder whose messages have reached their broker. Its targets are
//! worked out when sources and subscriptions come and go, so that a publish looks nothing up.

mod backlog;
mod cluster;
mod deferred;
mod fan_out;
mod overlaps;
mod publishers;
mod subscriptions;

pub(crate) use subscriptions::Subscriptions;

use super::contents::Prefixes;
use super::driver::Driver;
use super::notices::Notices;
use crate::command::TopicReport;
use crate::context::Context;
use crate::mail::{Binding, Body, ClientKey, LanesMail, TopicsMail};
use crate::topology::virtual_topic_of;
use cluster::Elsewhere;
use deferred::Deferred;
use packhorse_lane::wire::Audience;
use packhorse_model::{Pattern, QueueId, QueueKind, QueueName, Sequence};
use packhorse_queue::DiscardReason;
use packhorse_selector::Selector;
use publishers::Publishers;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Queues are named by slot.
#[derive(Debug, Default)]
pub(super) struct Topics {
    sources: BTreeSet<(QueueName, usize)>,
    bindings: BTreeMap<usize, Arc<Binding>>,
    /// The bindings that are queues of virtual topics. They get only what is published on this broker, and other
    /// brokers do not forward to them: lanes move their messages like those of any queue.
    virtual_queues: BTreeSet<usize>,
    /// The bindings whose acknowledgement has waited for the other nodes in this run, and need not do so again.
    propagated: BTreeSet<usize>,
    /// Subscriptions to one topic, and those with wildcards.
    exact: BTreeSet<(QueueName, usize)>,
    wildcards: BTreeSet<usize>,
    /// For a member of a composite destination, the patterns of the members before it.
    preceding: BTreeMap<usize, Vec<Pattern>>,
    /// The sources of each target.
    feeds: BTreeMap<usize, BTreeSet<usize>>,
    /// Forwarders to a subscription of this cluster, with its key. A local queue of that subscription replaces them.
    stand_ins: BTreeMap<usize, u64>,
    /// All forwarders, by their topics.
    forwarders: BTreeSet<(QueueName, usize)>,
    elsewhere: Elsewhere,
    deferred: Deferred,
    /// Sources that have messages to pass on.
    backlogged: BTreeSet<usize>,
    /// Sources whose capacity depends on their targets.
    limited: BTreeSet<usize>,
    /// Queues of subscriptions that have ended, until their work in progress is over.
    ended: BTreeMap<usize, DiscardReason>,
    /// Targets that messages have been offered to in this turn.
    work: usize,
}

#[derive(Debug, Default)]
pub(super) struct Source {
    /// The subscriptions that a forwarder serves. `None` for a topic.
    audience: Option<Audience>,
    targets: BTreeMap<usize, Target>,
    publishers: Publishers,
    published: u64,
    unrouted: u64,
    /// The part of `unrouted` that the next dispatch reports as discarded.
    unreported: u64,
}

#[derive(Debug)]
struct Target {
    id: QueueId,
    /// A message must match one of them, if there are any.
    selectors: Vec<Arc<Selector>>,
    no_local: Option<ClientKey>,
    /// Entries of the source below this number are older than the subscription.
    since: Sequence,
}

/// Returns whether a subscription to `pattern` gets the messages of `topic`. No wildcard matches a temporary topic.
pub(crate) fn subscribes_to(pattern: &Pattern, topic: &QueueName) -> bool {
    pattern.as_name() == topic || pattern.matches(topic.as_str()) && !topic.is_temporary()
}

fn slots_named<'a>(index: &'a BTreeSet<(QueueName, usize)>, name: &QueueName) -> impl Iterator<Item = usize> + use<'a> {
    index.range((name.clone(), 0)..=(name.clone(), usize::MAX)).map(|(_, slot)| *slot)
}

fn is_in_audience(binding: &Binding, audience: Audience) -> bool {
    match audience {
        Audience::Broker(_) => true,
        Audience::Node(_) => binding.key.is_none(),
        Audience::Subscription { key, .. } => binding.digest() == Some(key),
    }
}

fn announce(cx: &mut Context, topics: Pattern) {
    cx.outbox.post(Body::Lanes(LanesMail::TopicsChanged(topics)));
}

impl Topics {
    fn sources_of(&self, pattern: &Pattern) -> Vec<usize> {
        if !pattern.has_wildcards() {
            return slots_named(&self.sources, pattern.as_name()).collect();
        }
        self.sources.iter().filter(|(name, _)| subscribes_to(pattern, name)).map(|(_, slot)| *slot).collect()
    }

    fn subscriptions_of(&self, topic: &QueueName) -> impl Iterator<Item = usize> {
        let wildcards = self.wildcards.iter().copied().filter(|slot| subscribes_to(&self.bindings[slot].topic, topic));
        slots_named(&self.exact, topic).chain(wildcards)
    }

    pub(super) fn sources_feeding(&self, target: usize) -> impl Iterator<Item = usize> {
        self.feeds.get(&target).into_iter().flatten().copied()
    }

    pub(super) fn begin_turn(&mut self) {
        self.work = 0;
    }

    /// Counts the subscriptions that must not outlast their clients.
    pub(super) fn transient_len(&self) -> usize {
        self.ended.len() + self.bindings.values().filter(|binding| !binding.is_durable()).count()
            - self.virtual_queues.len()
    }
}

/// Connects sources with targets, and passes messages from the former to the latter.
pub(crate) struct TopicsMut<'a> {
    pub(super) topics: &'a mut Topics,
    pub(super) driver: &'a mut Driver,
    pub(super) prefixes: &'a mut Prefixes,
    pub(super) notices: &'a mut Notices,
}

impl TopicsMut<'_> {
    fn view(&self) -> TopicView<'_> {
        TopicView { topics: self.topics, driver: self.driver }
    }

    pub(super) fn add_topic(&mut self, cx: &mut Context, slot: usize) {
        self.open_source(slot, None);
        announce(cx, Pattern::of_topic(self.driver.slots[slot].name()));
    }

    /// Subscribes a new or recovered queue to its virtual topic.
    pub(super) fn bind_virtual(&mut self, cx: &mut Context, slot: usize) {
        if let Some(topic) = virtual_topic_of(self.driver.slots[slot].name()) {
            self.topics.virtual_queues.insert(slot);
            self.bind(
                cx,
                slot,
                Arc::new(Binding { key: None, shared: true, topic, selector: None, no_local: None }),
                true,
            );
        }
    }

    /// Reports the messages that a topic or forwarder could give to no subscription.
    #[cold]
    fn report_unrouted(&mut self, cx: &mut Context, slot: usize) {
        let count = self.driver.sources.get_mut(slot).map_or(0, |source| std::mem::take(&mut source.unreported));
        let reason = DiscardReason::Unrouted;
        self.notices.record_discards(cx, &self.driver.slots[slot], reason, count, reason.description());
    }

    fn open_source(&mut self, slot: usize, audience: Option<Audience>) {
        let name = self.driver.slots[slot].name().clone();
        self.driver.slots[slot].set_fans_out(true);
        self.driver.sources.insert(slot, Box::new(Source { audience, ..Source::default() }));
        for subscription in self.topics.subscriptions_of(&name).collect::<Vec<_>>() {
            self.connect_subscription(slot, subscription, 0);
        }
        self.topics.sources.insert((name, slot));
        self.driver.slots.wake(slot);
    }

    fn close_source(&mut self, cx: &mut Context, slot: usize) {
        self.report_unrouted(cx, slot);
        let Some(mut source) = self.driver.sources.remove(slot) else { return };
        let queue = &mut self.driver.slots[slot];
        queue.set_fans_out(false);
        source.publishers.retain(cx, queue.id(), |_| false);
        for target in source.targets.keys() {
            self.topics.feeds.entry(*target).or_default().remove(&slot);
        }
        self.topics.sources.remove(&(queue.name().clone(), slot));
        self.topics.backlogged.remove(&slot);
        self.topics.limited.remove(&slot);
    }

    /// Makes a subscription a target of all matching sources. With `gets_backlog`, also of what they hold now.
    fn bind(&mut self, cx: &mut Context, slot: usize, binding: Arc<Binding>, gets_backlog: bool) {
        let pattern = binding.topic.clone();
        let served = binding.digest().map(|key| self.disconnect_stand_ins(key, &pattern)).unwrap_or_default();
        self.topics.bindings.insert(slot, binding);
        if pattern.has_wildcards() {
            self.topics.wildcards.insert(slot);
        } else {
            self.topics.exact.insert((pattern.as_name().clone(), slot));
        }
        for source in self.topics.sources_of(&pattern) {
            let since =
                if gets_backlog || served.contains(&source) { 0 } else { self.driver.slots[source].next_sequence() };
            self.connect_subscription(source, slot, since);
        }
        announce(cx, pattern);
    }

    /// Returns the sources that fed them. Waiting for the next routing would give the subscription messages twice.
    fn disconnect_stand_ins(&mut self, key: u64, pattern: &Pattern) -> BTreeSet<usize> {
        let of_key = self.topics.stand_ins.iter().filter(|(_, other)| **other == key).map(|(slot, _)| *slot);
        let slots: Vec<_> = of_key.filter(|slot| subscribes_to(pattern, self.driver.slots[*slot].name())).collect();
        let sources = slots.iter().filter_map(|slot| self.topics.feeds.get(slot)).flatten().copied().collect();
        slots.into_iter().for_each(|slot| self.disconnect(slot));
        sources
    }

    fn unbind(&mut self, cx: &mut Context, slot: usize) {
        self.disconnect(slot);
        let Some(binding) = self.topics.bindings.remove(&slot) else { return };
        self.topics.wildcards.remove(&slot);
        self.topics.preceding.remove(&slot);
        self.topics.virtual_queues.remove(&slot);
        self.topics.propagated.remove(&slot);
        self.topics.exact.remove(&(binding.topic.as_name().clone(), slot));
        announce(cx, binding.topic.clone());
        if let Some(digest) = binding.digest().filter(|_| binding.is_durable()) {
            cx.outbox.post(Body::Lanes(LanesMail::Unsubscribed(digest)));
        }
    }

    fn connect_subscription(&mut self, source: usize, slot: usize, since: Sequence) {
        if self.topics.is_preceded(slot, self.driver.slots[source].name()) {
            return;
        }
        let (binding, id) = (&self.topics.bindings[&slot], self.driver.slots[slot].id());
        let audience = self.driver.sources.get(source).and_then(|source| source.audience);
        if audience.is_none_or(|audience| !id.has_virtual_topic() && is_in_audience(binding, audience)) {
            let selectors = Vec::from_iter(binding.selector.clone());
            self.connect(source, slot, Target { id, selectors, no_local: binding.no_local, since });
        }
    }

    fn connect(&mut self, source: usize, slot: usize, target: Target) {
        self.source_mut(source).targets.insert(slot, target);
        self.topics.feeds.entry(slot).or_default().insert(source);
    }

    fn disconnect(&mut self, slot: usize) {
        self.wake_limited_sources(slot);
        self.topics.stand_ins.remove(&slot);
        for source in self.topics.feeds.remove(&slot).unwrap_or_default() {
            self.source_mut(source).targets.remove(&slot);
        }
    }

    fn source_mut(&mut self, slot: usize) -> &mut Source {
        self.driver.sources.get_mut(slot).expect("the queue fans out")
    }

    /// Forgets a topic, subscription or forwarder that is being deleted. A topic takes its subscriptions with it.
    pub(super) fn remove_from_topics(&mut self, cx: &mut Context, slot: usize) {
        self.close_source(cx, slot);
        self.unbind(cx, slot);
        self.topics.ended.remove(&slot);
        let queue = &self.driver.slots[slot];
        if self.topics.forwarders.remove(&(queue.name().clone(), slot)) && self.topics.deferred.lacks_forwarders() {
            announce(cx, Pattern::any());
        }
        if queue.id().kind() == QueueKind::Topic {
            self.topics.deferred.forget(queue.id());
            let ends = self
                .view()
                .exact_subscriptions(queue.name())
                .map(|id| TopicsMail::End(id, DiscardReason::TopicDeleted));
            ends.for_each(|end| cx.outbox.post(end.into()));
            announce(cx, Pattern::of_topic(queue.name()));
        }
    }

    /// Makes a forwarder deliver to the local subscriptions of `audience`, or stop that.
    pub(crate) fn deliver_forwarded(&mut self, cx: &mut Context, forwarder: QueueId, audience: Option<Audience>) {
        match (self.driver.slots.find(forwarder), audience) {
            (Some(slot), None) => self.close_source(cx, slot),
            (Some(slot), Some(_)) if self.driver.sources.get(slot).is_none() => self.open_source(slot, audience),
            _ => {}
        }
    }

    /// Gives a forwarder the messages of `topic` that match one of `selectors`, or all if that is empty.
    pub(crate) fn feed_forwarder(
        &mut self,
        id: QueueId,
        topic: Option<QueueId>,
        selectors: Vec<Arc<Selector>>,
        cluster_key: Option<u64>,
    ) {
        let Some(slot) = self.driver.slots.find(id) else { return };
        self.disconnect(slot);
        self.topics.forwarders.insert((self.driver.slots[slot].name().clone(), slot));
        if let Some(source) = topic.and_then(|topic| self.driver.slots.find(topic)) {
            let no_local = cluster_key.and_then(|key| self.topics.elsewhere.no_local(key));
            self.connect(source, slot, Target { id, selectors, no_local, since: 0 });
            self.topics.stand_ins.extend(cluster_key.map(|key| (slot, key)));
        }
    }
}

/// Answers questions about topics and subscriptions.
#[derive(Clone, Copy)]
pub(crate) struct TopicView<'a> {
    pub(super) topics: &'a Topics,
    pub(super) driver: &'a Driver,
}

impl<'a> TopicView<'a> {
    pub(crate) fn has_subscribers(self, id: QueueId) -> bool {
        self.driver.slots.find(id).is_some_and(|slot| self.driver.subscribers.links_of(slot).next().is_some())
    }

    pub(crate) fn binding(self, id: QueueId) -> Option<&'a Binding> {
        self.topics.bindings.get(&self.driver.slots.find(id)?).map(Arc::as_ref)
    }

    /// Returns all subscriptions.
    pub(crate) fn bindings(self) -> impl Iterator<Item = (QueueId, &'a Binding)> {
        let all = self.topics.bindings.iter().map(move |(slot, binding)| (self.driver.slots[*slot].id(), &**binding));
        all.filter(|(id, _)| !id.has_virtual_topic())
    }

    pub(crate) fn virtual_queues(self) -> impl Iterator<Item = &'a QueueName> {
        self.topics.virtual_queues.iter().map(move |slot| self.driver.slots[*slot].name())
    }

    /// Returns the subscriptions that get the messages of `topic`.
    pub(crate) fn bindings_of(self, topic: &QueueName) -> impl Iterator<Item = &'a Binding> {
        let slots = self.topics.subscriptions_of(topic).filter(move |slot| !self.topics.virtual_queues.contains(slot));
        slots.map(move |slot| &*self.topics.bindings[&slot])
    }

    /// Returns the subscriptions that name `topic` without a wildcard.
    pub(crate) fn exact_subscriptions(self, topic: &QueueName) -> impl Iterator<Item = QueueId> {
        slots_named(&self.topics.exact, topic)
            .map(move |slot| self.driver.slots[slot].id())
            .filter(|id| !id.has_virtual_topic())
    }

    pub(crate) fn topic_report(self, id: QueueId) -> Option<TopicReport> {
        let slot = self.driver.slots.find(id)?;
        let queue = &self.driver.slots[slot];
        let (Source { targets, published, unrouted, .. }, stats) = (self.driver.sources.get(slot)?, queue.stats());
        let of_kind = |kind| targets.iter().filter(move |(_, target)| target.id.kind() == kind);
        let forwarders = slots_named(&self.topics.forwarders, queue.name())
            .filter(move |slot| self.driver.sources.get(*slot).is_none());
        Some(TopicReport {
            name: queue.name().to_string(),
            subscriptions: of_kind(QueueKind::Subscription).chain(of_kind(QueueKind::Queue)).count() as u64,
            published_total: *published,
            unrouted_total: *unrouted,
            pending: stats.depth + stats.staged,
            forwarding: forwarders.map(move |slot| self.driver.slots[slot].occupancy().0).sum(),
        })
    }
}
