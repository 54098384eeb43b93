//! A *forwarder* is the queue of one topic's messages for one *audience*: a broker, a node, or one
//! subscription of a cluster. Forwarders live on the registry shard.
//!
//! The publisher's broker puts one copy into it. Lanes push that to the forwarder of the same topic
//! and audience on the next broker, and the last one fans it out. Nothing is copied on the way, so
//! no ring of bridges duplicates it.

use super::interests::{
    GRACE_MS, Interests, Way, audience_of, is_in_own_cluster, is_same_subscription, key_of, own_tag,
};
use super::{Env, Host};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Binding, Session};
use packhorse_engine::queues::QueueSet;
use packhorse_lane::wire::{Audience, Terms, Wire};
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
    /// Its audience has unsubscribed or cannot be reached any more.
    Orphan,
}

#[derive(Debug)]
pub(super) struct Forwarder {
    pub(super) audience: Audience,
    role: Role,
    next_hop: Option<BrokerId>,
    /// Whether the messages stay when the forwarder becomes an orphan. A lost route does not prove
    /// that a durable subscription has ended, except within this node's cluster, where no bridge or
    /// permission can hide one.
    is_kept: bool,
    /// Since when the forwarder has been unused, in monotonic milliseconds.
    unused_ms: Option<u64>,
}

/// The messages of one forwarder that must go to another broker.
#[derive(Clone, Copy)]
pub(super) struct Backlog<'a> {
    pub(super) id: QueueId,
    pub(super) topic: &'a QueueName,
    pub(super) audience: Audience,
    pub(super) next_hop: Option<BrokerId>,
    pub(super) is_orphan: bool,
    pub(super) messages: u64,
}

impl Forwarder {
    fn new(audience: Audience) -> Forwarder {
        Forwarder {
            audience,
            role: Role::Orphan,
            next_hop: None,
            is_kept: false,
            unused_ms: None,
        }
    }

    fn store(&self, cx: &mut Context, id: QueueId) {
        let value = Some((self.audience, (self.is_kept, self.next_hop)).encode());
        cx.storage.set_meta(MetaKind::Forwarder, id.encode(), value);
    }

    /// Handles the loss of the route to the audience. `ways` are the topic's remaining routes.
    fn make_orphan(&mut self, ways: &SortedMap<Audience, Way<'_>>) {
        self.role = Role::Orphan;

        let is_for_one_subscription = key_of(self.audience).is_some();
        if is_for_one_subscription && !self.is_kept {
            self.next_hop = None;
            return;
        }

        // Keep sending the remaining messages, because only the subscriber's broker knows whether
        // they are still wanted. Without a next hop, use the route to the same subscription under
        // another cluster name.
        let renamed = ways
            .iter()
            .find(|(other, way)| way.durable && is_same_subscription(**other, self.audience));
        self.next_hop = self.next_hop.or(renamed.map(|(_, way)| way.next_hop()));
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
    by_topic: SortedMap<QueueName, SortedMap<Audience, QueueId>>,
    topics: Names<QueueId>,
    /// When to look again at forwarders that were unused, in monotonic milliseconds.
    deadlines: SortedSet<(u64, QueueId)>,
}

impl Forwarders {
    pub(super) fn get(&self, id: QueueId) -> Option<&Forwarder> {
        self.by_id.get(&id)
    }

    pub(super) fn find(&self, topic: &QueueName, audience: Audience) -> Option<QueueId> {
        self.by_topic.get(topic)?.get(&audience).copied()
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
            && let Ok(audience) = Audience::get(&mut value)
        {
            // Earlier versions stored only the audience.
            let (is_kept, next_hop) = Wire::decode(value).unwrap_or((true, None));
            let forwarder = Forwarder {
                is_kept,
                next_hop,
                ..Forwarder::new(audience)
            };
            self.insert(queue.id(), queue.name(), forwarder);
        }
    }

    fn insert(&mut self, id: QueueId, topic: &QueueName, forwarder: Forwarder) {
        self.by_topic
            .entry(topic.clone())
            .or_default()
            .insert(forwarder.audience, id);
        self.topics.insert(topic, id);
        self.by_id.insert(id, forwarder);
    }

    /// Creates a forwarder unless it exists. It does nothing before the next [`Forwarders::route`].
    pub(super) fn require(&mut self, host: &mut Host<'_>, topic: &QueueName, audience: Audience) {
        if self.find(topic, audience).is_none()
            && let Some(queue) = host
                .topology
                .new_forwarder(host.cx, topic, self.by_id.len())
        {
            let forwarder = Forwarder {
                is_kept: !is_in_own_cluster(host.cx, audience),
                ..Forwarder::new(audience)
            };
            forwarder.store(host.cx, queue.id);
            self.insert(queue.id, topic, forwarder);
            host.queues.create(host.cx, host.topology, queue);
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
        others.remove(&forwarder.audience);
        self.topics.remove(queue.name(), id);
        if !others.is_empty() {
            self.by_topic.insert(queue.name().clone(), others);
        }

        cx.storage.set_meta(MetaKind::Forwarder, id.encode(), None);
        queues.delete(cx, id, reason);
    }

    /// Gives a forwarder's messages to another audience, which has no forwarder for the topic yet.
    pub(super) fn readdress(
        &mut self,
        cx: &mut Context,
        topic: &QueueName,
        id: QueueId,
        audience: Audience,
        next_hop: BrokerId,
    ) {
        let forwarder = Forwarder {
            next_hop: Some(next_hop),
            is_kept: true,
            ..Forwarder::new(audience)
        };
        forwarder.store(cx, id);
        self.by_id.insert(id, forwarder);

        let audiences = self.by_topic.entry(topic.clone()).or_default();
        audiences.retain(|_, other| *other != id);
        audiences.insert(audience, id);
    }

    /// Keeps the messages of a forwarder even if its audience becomes unreachable.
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
            let (messages, _) = queue.occupancy();
            let topic = queue.name();

            let is_due = if is_orphan {
                forwarder.is_kept
            } else {
                forwarder.next_hop.is_some()
            };
            let Forwarder {
                audience, next_hop, ..
            } = *forwarder;
            (is_due && messages > 0).then_some(Backlog {
                id,
                topic,
                audience,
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

        // Divide the topic's audiences into those served here and those at other brokers.
        let mut ways = interests.ways(cx, topic, &|_| true);
        let mut local = local_audiences(cx, queues, topic, &ways);
        ways.retain(|audience, _| !local.contains(audience));
        self.follow_renamed_clusters(queues, topic, &mut local, &mut ways);

        let source = topology
            .directory()
            .topic(topic.as_str())
            .map(|topic| topic.id)
            .filter(|id| queues.get(*id).is_some());
        if let Some(source) = source {
            self.require_all(host, interests, topic, source, &ways);
        }

        let Host { cx, queues, .. } = host;
        let mut changed = Vec::new();
        for (&audience, &id) in self.by_topic.get(topic).into_iter().flatten() {
            let forwarder = self.by_id.get_mut(&id).expect("the indexes agree");
            let way = ways.get(&audience);

            // The topic feeds the forwarder of a remote audience. The forwarder of a local audience
            // delivers to the subscriptions here.
            let selectors = way.and_then(parse_selectors).unwrap_or_default();
            let feeding_topic = if way.is_some() { source } else { None };
            queues.topics_mut().feed_forwarder(
                id,
                feeding_topic,
                selectors,
                way.and_then(|way| way.cluster_key),
            );
            queues.topics_mut().deliver_forwarded(
                cx,
                id,
                local.contains(&audience).then_some(audience),
            );

            // Update the forwarder's role and next hop, and note what has changed.
            let Forwarder {
                role: old_role,
                next_hop: old_hop,
                is_kept: was_kept,
                ..
            } = *forwarder;
            if let Some(way) = way {
                forwarder.role = if source.is_some() {
                    Role::Origin
                } else {
                    Role::Recipient
                };
                forwarder.next_hop = Some(way.next_hop());
                let is_remote_durable = way.durable && !is_in_own_cluster(cx, audience);
                forwarder.is_kept = is_remote_durable
                    || (was_kept && way.is_interrupted() && has_messages(queues, id));
            } else if local.contains(&audience) {
                forwarder.role = Role::Recipient;
                forwarder.next_hop = None;
                forwarder.is_kept = false;
            } else {
                forwarder.make_orphan(&ways);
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

    /// Creates a forwarder for each remote audience in `ways`. Then tells the local topic,
    /// `source`, whether a durable subscription is left without one.
    fn require_all(
        &mut self,
        host: &mut Host<'_>,
        interests: &Interests,
        topic: &QueueName,
        source: QueueId,
        ways: &SortedMap<Audience, Way<'_>>,
    ) {
        for audience in ways.keys() {
            self.require(host, topic, *audience);
        }
        let is_missing = |(audience, way): (&Audience, &Way<'_>)| {
            way.durable && self.find(topic, *audience).is_none()
        };
        let lacks_one = interests.is_incomplete() || ways.iter().any(is_missing);
        host.queues
            .topics_mut()
            .set_lacks_forwarder(source, lacks_one);
    }

    /// Keeps forwarders working after their audience's cluster was renamed.
    ///
    /// A subscription's audience includes its cluster's name, so a rename makes it a new audience.
    /// A forwarder that still has messages for the old audience takes over the route to the new
    /// one. It gets the new messages too, which keeps them in order.
    fn follow_renamed_clusters(
        &self,
        queues: &QueueSet,
        topic: &QueueName,
        local: &mut SortedSet<Audience>,
        ways: &mut SortedMap<Audience, Way<'_>>,
    ) {
        for (&old, &id) in self.by_topic.get(topic).into_iter().flatten() {
            let Some(key) = key_of(old) else { continue };
            if ways.contains_key(&old) || local.contains(&old) {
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

            let is_same = |(new, way): &(&Audience, &Way<'_>)| {
                key_of(**new) == Some(key)
                    && way.durable
                    && self.find(topic, **new).is_none()
                    && next_hop.is_none_or(|peer| peer == way.next_hop())
            };
            let renamed = ways.iter().find(is_same).map(|(new, _)| *new);
            if let Some(new) = renamed
                && has_messages(queues, id)
                && let Some(way) = ways.remove(&new)
            {
                ways.insert(old, way);
            }
        }
    }
}

/// Returns the audiences of a topic that this broker serves itself.
fn local_audiences(
    cx: &Context,
    queues: &QueueSet,
    topic: &QueueName,
    ways: &SortedMap<Audience, Way<'_>>,
) -> SortedSet<Audience> {
    let bindings = || queues.topics().bindings_of(topic);
    let mut local = vec![Audience::Broker(own_tag(cx)), Audience::Node(own_tag(cx))];
    local.extend(bindings().map(|binding| audience_of(cx, binding)));

    // The cluster's name may be configured only after recovery, so `audience_of` is not enough.
    let keys = SortedSet::from_iter(bindings().filter_map(Binding::digest));
    for (audience, way) in ways {
        if way.cluster_key.is_some_and(|key| keys.contains(&key)) {
            local.push(*audience);
        }
    }
    SortedSet::from_iter(local)
}

fn has_messages(queues: &QueueSet, id: QueueId) -> bool {
    queues.get(id).is_some_and(|queue| queue.occupancy().0 > 0)
}

/// Parses an audience's selectors. Returns `None` if it gets every message, because one of its
/// subscriptions has no valid selector.
fn parse_selectors(way: &Way<'_>) -> Option<Vec<Arc<Selector>>> {
    let distinct = SortedSet::from_iter(way.selectors.iter().copied());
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
