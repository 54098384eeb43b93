//! A *forwarder* is the queue of one topic's messages for one subscriber set: a broker, a node, or
//! one subscription of a cluster. Forwarders live on the registry shard.
//!
//! The publisher's broker puts one copy into it. Lanes push that to the forwarder of the same topic
//! and subscriber set on the next broker, and the last one fans it out. Nothing is copied on the
//! way, so no ring of bridges duplicates it.

use super::interests::{
    GRACE_MS, Interests, TopicRoute, is_in_own_cluster, is_same_subscription, key_of, own_tag,
    subscriber_set_of,
};
use super::{Env, Host};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Binding, Session};
use packhorse_engine::queues::QueueSet;
use packhorse_lane::wire::{SubscriberSet, Terms, Wire};
use packhorse_model::{BrokerId, Pattern, QueueId, QueueName, SortedMap, SortedSet};
use packhorse_queue::{DiscardReason, Queue};
use packhorse_routing::Names;
use packhorse_selector::Selector;
use packhorse_store::{Meta, MetaKind};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Gets messages from the local topic.
    Origin,
    /// Only gets messages from other brokers, to send them on or to fan them out.
    Recipient,
    /// Its subscriber set has unsubscribed or cannot be reached any more.
    Orphan,
}

#[derive(Debug)]
pub(super) struct Forwarder {
    pub(super) subscriber_set: SubscriberSet,
    role: Role,
    next_hop: Option<BrokerId>,
    /// Whether the messages stay once the subscribers have left or become unreachable
    /// (`Role::Orphan`). A lost route does not prove that a durable subscription has ended, except
    /// within this node's cluster, where no bridge or permission can hide one.
    is_kept: bool,
    /// Since when the forwarder has been unused, in monotonic milliseconds.
    unused_ms: Option<u64>,
}

/// The messages of one forwarder that must go to another broker.
#[derive(Clone, Copy)]
pub(super) struct Backlog<'a> {
    pub(super) id: QueueId,
    pub(super) topic: &'a QueueName,
    pub(super) subscriber_set: SubscriberSet,
    pub(super) next_hop: Option<BrokerId>,
    pub(super) is_orphan: bool,
    pub(super) messages: u64,
}

impl Forwarder {
    fn new(subscriber_set: SubscriberSet) -> Forwarder {
        Forwarder {
            subscriber_set,
            role: Role::Orphan,
            next_hop: None,
            is_kept: false,
            unused_ms: None,
        }
    }

    fn store(&self, cx: &mut Context, id: QueueId) {
        let value = Some((self.subscriber_set, (self.is_kept, self.next_hop)).encode());
        cx.storage.set_meta(MetaKind::Forwarder, id.encode(), value);
    }

    /// Handles the loss of the route to the subscriber set. `routes` are the topic's remaining
    /// routes.
    fn make_orphan(&mut self, routes: &SortedMap<SubscriberSet, TopicRoute<'_>>) {
        self.role = Role::Orphan;

        let is_for_one_subscription = key_of(self.subscriber_set).is_some();
        if is_for_one_subscription && !self.is_kept {
            self.next_hop = None;
            return;
        }

        // Keep sending the remaining messages, because only the subscriber's broker knows whether
        // they are still wanted. Without a next hop, use the route to the same subscription under
        // another cluster name.
        let renamed = routes.iter().find(|(other, route)| {
            route.durable && is_same_subscription(**other, self.subscriber_set)
        });
        self.next_hop = self.next_hop.or(renamed.map(|(_, route)| route.next_hop()));
    }

    /// Returns the session as this forwarder uses it: always pushing, and only to the next hop.
    pub(super) fn view_of(&self, session: &Session) -> Arc<Session> {
        let sends = session.terms.sends && self.next_hop == Some(session.peer());
        session.with_terms(Terms {
            sends,
            on_demand: false,
            max_hops: u8::MAX,
            ..session.bare_terms()
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Forwarders {
    by_id: SortedMap<QueueId, Forwarder>,
    by_topic: SortedMap<QueueName, SortedMap<SubscriberSet, QueueId>>,
    topics: Names<QueueId>,
    /// When to look again at forwarders that were unused, in monotonic milliseconds.
    deadlines: SortedSet<(u64, QueueId)>,
}

impl Forwarders {
    pub(super) fn get(&self, id: QueueId) -> Option<&Forwarder> {
        self.by_id.get(&id)
    }

    pub(super) fn find(&self, topic: &QueueName, subscriber_set: SubscriberSet) -> Option<QueueId> {
        self.by_topic.get(topic)?.get(&subscriber_set).copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the topics that have a forwarder and match `pattern`.
    pub(super) fn topics<'a>(
        &'a self,
        pattern: &'a Pattern,
    ) -> impl Iterator<Item = &'a QueueName> {
        self.topics.names_matching(pattern)
    }

    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(at_ms, _)| *at_ms)
    }

    pub(super) fn pop_due(&mut self, now_ms: u64) -> Option<QueueId> {
        if self.next_due_ms()? > now_ms {
            return None;
        }
        self.deadlines.pop_first().map(|(_, id)| id)
    }

    pub(super) fn recover(&mut self, queues: &QueueSet, meta: &Meta) {
        let mut value = meta.value.as_deref().unwrap_or_default();
        if let Some(queue) = QueueId::decode(&meta.key)
            .ok()
            .and_then(|id| queues.get(id))
            && let Ok(subscriber_set) = SubscriberSet::get(&mut value)
        {
            // Earlier versions stored only the subscriber set.
            let (is_kept, next_hop) = Wire::decode(value).unwrap_or((true, None));
            let forwarder = Forwarder {
                is_kept,
                next_hop,
                ..Forwarder::new(subscriber_set)
            };
            self.insert(queue.id(), queue.name(), forwarder);
        }
    }

    fn insert(&mut self, id: QueueId, topic: &QueueName, forwarder: Forwarder) {
        self.by_topic
            .entry(topic.clone())
            .or_default()
            .insert(forwarder.subscriber_set, id);
        self.topics.insert(topic, id);
        self.by_id.insert(id, forwarder);
    }

    /// Creates a forwarder unless it exists. It does nothing before the next [`Forwarders::route`].
    pub(super) fn require(
        &mut self,
        host: &mut Host<'_>,
        topic: &QueueName,
        subscriber_set: SubscriberSet,
    ) {
        if self.find(topic, subscriber_set).is_none()
            && let Some(queue) = host
                .topology
                .new_forwarder(host.cx, topic, self.by_id.len())
        {
            let forwarder = Forwarder {
                is_kept: !is_in_own_cluster(host.cx, subscriber_set),
                ..Forwarder::new(subscriber_set)
            };
            forwarder.store(host.cx, queue.id);
            self.insert(queue.id, topic, forwarder);
            host.queues
                .lifecycle()
                .create(host.cx, host.topology, queue);
        }
    }

    /// Deletes a forwarder with its messages.
    pub(super) fn delete(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        id: QueueId,
        reason: DiscardReason,
    ) {
        let Some(forwarder) = self.by_id.remove(&id) else {
            return;
        };
        let Some(queue) = queues.get(id) else {
            return;
        };

        let mut others = self.by_topic.remove(queue.name()).unwrap_or_default();
        others.remove(&forwarder.subscriber_set);
        self.topics.remove(queue.name(), id);
        if !others.is_empty() {
            self.by_topic.insert(queue.name().clone(), others);
        }

        cx.storage.set_meta(MetaKind::Forwarder, id.encode(), None);
        queues.lifecycle().delete(cx, id, reason);
    }

    /// Gives a forwarder's messages to another subscriber set, which has no forwarder for the topic
    /// yet.
    pub(super) fn readdress(
        &mut self,
        cx: &mut Context,
        topic: &QueueName,
        id: QueueId,
        subscriber_set: SubscriberSet,
        next_hop: BrokerId,
    ) {
        let forwarder = Forwarder {
            next_hop: Some(next_hop),
            is_kept: true,
            ..Forwarder::new(subscriber_set)
        };
        forwarder.store(cx, id);
        self.by_id.insert(id, forwarder);

        let subscriber_sets = self.by_topic.entry(topic.clone()).or_default();
        subscriber_sets.retain(|_, other| *other != id);
        subscriber_sets.insert(subscriber_set, id);
    }

    /// Keeps the messages of a forwarder even if its subscriber set becomes unreachable.
    pub(super) fn keep(&mut self, cx: &mut Context, id: QueueId) {
        if let Some(forwarder) = self.by_id.get_mut(&id)
            && !forwarder.is_kept
        {
            forwarder.is_kept = true;
            forwarder.store(cx, id);
        }
    }

    /// Returns the forwarders with messages for other brokers.
    pub(super) fn backlogs<'a>(
        &'a self,
        queues: &'a QueueSet,
    ) -> impl Iterator<Item = Backlog<'a>> {
        self.by_id.iter().filter_map(|(&id, forwarder)| {
            let queue = queues.get(id)?;
            let is_orphan = forwarder.role == Role::Orphan;
            let (messages, _) = queue.capacity().occupancy();
            let topic = queue.name();

            let is_due = if is_orphan {
                forwarder.is_kept
            } else {
                forwarder.next_hop.is_some()
            };
            let Forwarder {
                subscriber_set,
                next_hop,
                ..
            } = *forwarder;
            (is_due && messages > 0).then_some(Backlog {
                id,
                topic,
                subscriber_set,
                next_hop,
                is_orphan,
                messages,
            })
        })
    }

    /// Brings the forwarders of a topic in line with the subscriptions here and elsewhere. Returns
    /// those that changed.
    pub(super) fn route(
        &mut self,
        host: &mut Host<'_>,
        interests: &Interests,
        topic: &QueueName,
    ) -> Vec<QueueId> {
        let Host {
            cx,
            topology,
            queues,
        } = host;

        // Divide the topic's subscriber sets into those served here and those at other brokers.
        let mut routes = interests.routes(cx, topic, &|_| true);
        let mut local = local_subscriber_sets(cx, queues, topic, &routes);
        routes.retain(|subscriber_set, _| !local.contains(subscriber_set));
        self.follow_renamed_clusters(queues, topic, &mut local, &mut routes);

        let source = topology
            .directory()
            .topic(topic.as_str())
            .map(|topic| topic.id)
            .filter(|id| queues.get(*id).is_some());
        if let Some(source) = source {
            self.require_all(host, interests, topic, source, &routes);
        }

        let Host { cx, queues, .. } = host;
        let mut changed = Vec::new();
        for (&subscriber_set, &id) in self.by_topic.get(topic).into_iter().flatten() {
            let forwarder = self.by_id.get_mut(&id).expect("the indexes agree");
            let route = routes.get(&subscriber_set);

            // The topic feeds the forwarder of a remote subscriber set. The forwarder of a local
            // subscriber set delivers to the subscriptions here.
            let selectors = route.and_then(parse_selectors).unwrap_or_default();
            let feeding_topic = if route.is_some() { source } else { None };
            queues.topics_mut().feed_forwarder(
                id,
                feeding_topic,
                selectors,
                route.and_then(|route| route.cluster_key),
            );
            queues.topics_mut().deliver_forwarded(
                cx,
                id,
                local.contains(&subscriber_set).then_some(subscriber_set),
            );

            // Update the forwarder's role and next hop, and note what has changed.
            let Forwarder {
                role: old_role,
                next_hop: old_hop,
                is_kept: was_kept,
                ..
            } = *forwarder;
            if let Some(route) = route {
                forwarder.role = if source.is_some() {
                    Role::Origin
                } else {
                    Role::Recipient
                };
                forwarder.next_hop = Some(route.next_hop());
                let is_remote_durable = route.durable && !is_in_own_cluster(cx, subscriber_set);
                forwarder.is_kept = is_remote_durable
                    || (was_kept && route.is_interrupted() && has_messages(queues, id));
            } else if local.contains(&subscriber_set) {
                forwarder.role = Role::Recipient;
                forwarder.next_hop = None;
                forwarder.is_kept = false;
            } else {
                forwarder.make_orphan(&routes);
            }

            let has_new_hop = forwarder.next_hop != old_hop;
            if has_new_hop || forwarder.is_kept != was_kept {
                forwarder.store(cx, id);
            }
            if has_new_hop || forwarder.role != old_role || old_role == Role::Orphan {
                changed.push(id);
            }
        }
        changed
    }

    /// Creates a forwarder for each remote subscriber set in `routes`. Then tells the local topic,
    /// `source`, whether a durable subscription is left without one.
    fn require_all(
        &mut self,
        host: &mut Host<'_>,
        interests: &Interests,
        topic: &QueueName,
        source: QueueId,
        routes: &SortedMap<SubscriberSet, TopicRoute<'_>>,
    ) {
        for subscriber_set in routes.keys() {
            self.require(host, topic, *subscriber_set);
        }
        let is_missing = |(subscriber_set, route): (&SubscriberSet, &TopicRoute<'_>)| {
            route.durable && self.find(topic, *subscriber_set).is_none()
        };
        let lacks_one = interests.is_incomplete() || routes.iter().any(is_missing);
        host.queues
            .topics_mut()
            .set_lacks_forwarder(source, lacks_one);
    }

    /// Keeps forwarders working after their subscriber set's cluster was renamed.
    ///
    /// A subscription's subscriber set includes its cluster's name, so a rename makes it a new
    /// subscriber set. A forwarder that still has messages for the old subscriber set takes over
    /// the route to the new one. It gets the new messages too, which keeps them in order.
    fn follow_renamed_clusters(
        &self,
        queues: &QueueSet,
        topic: &QueueName,
        local: &mut SortedSet<SubscriberSet>,
        routes: &mut SortedMap<SubscriberSet, TopicRoute<'_>>,
    ) {
        for (&old, &id) in self.by_topic.get(topic).into_iter().flatten() {
            let Some(key) = key_of(old) else { continue };
            if routes.contains_key(&old) || local.contains(&old) {
                continue;
            }

            let next_hop = self.by_id[&id].next_hop;
            let is_subscribed_here = next_hop.is_none()
                && queues
                    .topics()
                    .bindings_of(topic)
                    .any(|binding| binding.is_durable() && binding.digest() == Some(key));
            if is_subscribed_here {
                local.insert(old);
                continue;
            }

            let is_same = |(new, route): &(&SubscriberSet, &TopicRoute<'_>)| {
                key_of(**new) == Some(key)
                    && route.durable
                    && self.find(topic, **new).is_none()
                    && next_hop.is_none_or(|peer| peer == route.next_hop())
            };
            let renamed = routes.iter().find(is_same).map(|(new, _)| *new);
            if let Some(new) = renamed
                && has_messages(queues, id)
                && let Some(route) = routes.remove(&new)
            {
                routes.insert(old, route);
            }
        }
    }
}

/// Returns the subscriber sets of a topic that this broker serves itself.
fn local_subscriber_sets(
    cx: &Context,
    queues: &QueueSet,
    topic: &QueueName,
    routes: &SortedMap<SubscriberSet, TopicRoute<'_>>,
) -> SortedSet<SubscriberSet> {
    let bindings = || queues.topics().bindings_of(topic);
    let mut local = vec![
        SubscriberSet::Broker(own_tag(cx)),
        SubscriberSet::Node(own_tag(cx)),
    ];
    local.extend(bindings().map(|binding| subscriber_set_of(cx, binding)));

    // The cluster's name may be configured only after recovery, so `subscriber_set_of` is not
    // enough.
    let keys = SortedSet::from_iter(bindings().filter_map(Binding::digest));
    for (subscriber_set, route) in routes {
        if route.cluster_key.is_some_and(|key| keys.contains(&key)) {
            local.push(*subscriber_set);
        }
    }
    SortedSet::from_iter(local)
}

fn has_messages(queues: &QueueSet, id: QueueId) -> bool {
    queues
        .get(id)
        .is_some_and(|queue| queue.capacity().occupancy().0 > 0)
}

/// Parses a subscriber set's selectors. Returns `None` if it gets every message, because one of its
/// subscriptions has no valid selector.
fn parse_selectors(route: &TopicRoute<'_>) -> Option<Vec<Arc<Selector>>> {
    let distinct = SortedSet::from_iter(route.selectors.iter().copied());
    distinct
        .iter()
        .map(|text| Selector::parse((*text)?).ok().map(Arc::new))
        .collect()
}

impl Env<'_> {
    /// Deletes the queue if it is a forwarder that has been unused for [`GRACE_MS`]. The delay lets
    /// it survive a change of route.
    pub(super) fn delete_unused_forwarder(&mut self, has_incoming_lanes: bool) {
        let Some(forwarder) = self.shared.forwarders.by_id.get_mut(&self.id) else {
            return;
        };
        let Some(stats) = self.queues.get(self.id).map(Queue::stats) else {
            return;
        };

        let is_empty = stats.depth + stats.staged == 0;
        let is_unused = match forwarder.role {
            Role::Origin => false,
            Role::Recipient => is_empty && !has_incoming_lanes,
            Role::Orphan => is_empty || !forwarder.is_kept,
        };

        if !is_unused {
            forwarder.unused_ms = None;
            return;
        }

        let since_ms = *forwarder.unused_ms.get_or_insert(self.cx.now.mono_ms());
        let due_ms = since_ms + GRACE_MS;
        if self.now_ms() < due_ms {
            self.shared.forwarders.deadlines.insert((due_ms, self.id));
            return;
        }

        self.shared.forwarders.delete(
            self.cx,
            self.queues,
            self.id,
            DiscardReason::RemoteUnsubscribed,
        );
        self.revisit();
    }
}
