//! What other brokers subscribe to, and what this broker tells them. Registry only.
//!
//! An *interest* says that a subscriber set wants a topic's messages. Brokers pass interests on and
//! add themselves to each one's path, which prevents loops. Durable interests are stored, so that
//! messages are kept for a peer that is down.

use super::topics::{AwaitedBridges, is_on_every_node};
use super::untracked::{GossipSource, Untracked};
use packhorse_access::Right;
use packhorse_catalog::stable_hash;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Binding, Defined, Session, SessionRef, cluster_terms};
use packhorse_engine::queues::QueueSet;
use packhorse_lane::wire::{Interest, MAX_FRAME_BYTES, SubscriberSet, Terms, Wire};
use packhorse_lane::{Tag, wire_struct};
use packhorse_model::{BrokerId, Pattern, QueueName, SortedMap, SortedSet, sort_by};
use packhorse_routing::subscribes_to;
use packhorse_store::{Meta, MetaKind};
use std::sync::Arc;

/// How long non-durable interests outlast their session, and unused forwarders their last use.
pub(super) const GRACE_MS: u64 = 60_000;

/// A longer list of interests is replaced by a less exact one.
pub(super) const MAX_LIST_BYTES: usize = 1 << 20;

/// Gossip adds no further neighbor beyond this many.
const MAX_NEIGHBORS: usize = 4096;
/// Limit on the list that gossip builds up for one node. It must fit into the frame that passes it
/// on.
const MAX_GOSSIP_BYTES: usize = MAX_FRAME_BYTES - 1024;

wire_struct! {
    /// A bridge or cluster connection, across all its sessions.
    #[derive(PartialOrd, Ord)]
    pub(super) struct Neighbor {
        pub(super) peer: BrokerId,
        pub(super) bridge: Option<QueueName>,
        /// Whether this broker defines the bridge.
        pub(super) is_local: bool,
    }
}

pub(super) type NeighborFilter<'a> = &'a dyn Fn(&Neighbor) -> bool;

impl Neighbor {
    pub(super) fn of(session: &Session) -> Neighbor {
        Neighbor {
            peer: session.peer(),
            bridge: session.label.bridge.clone(),
            is_local: session.label.is_local,
        }
    }

    fn node(peer: BrokerId) -> Neighbor {
        Neighbor {
            peer,
            bridge: None,
            is_local: false,
        }
    }

    /// Returns whether the neighbor is a node of this broker's cluster, and not the peer of a
    /// bridge.
    pub(super) fn is_node(&self) -> bool {
        self.bridge.is_none()
    }

    /// Returns whether it is the bridge that this broker defines under `name`.
    pub(super) fn is_bridge(&self, name: &str) -> bool {
        self.is_local
            && self
                .bridge
                .as_ref()
                .is_some_and(|bridge| bridge.as_str() == name)
    }
}

wire_struct! {
    struct Received {
        terms: Terms,
        /// The user whose permissions limit what the neighbor gets.
        user: Option<String>,
        /// The interests with wildcards come first. The others are sorted by topic.
        interests: Vec<Interest>,
    }
}

impl Received {
    /// Returns whether the terms, and the rights of the neighbor's user, let it receive a topic.
    fn allows(&self, cx: &Context, topic: &QueueName) -> bool {
        let may_receive = |name| {
            cx.access
                .user(name)
                .is_some_and(|user| user.rights(topic.as_str()).contains(Right::Receive))
        };
        self.terms.covers(topic)
            && (cx.access.is_open() || self.user.as_deref().is_none_or(may_receive))
    }

    /// Returns the interests in a topic. The list has the wildcard patterns first, which are all
    /// tested, and then the exact names in order, which are found by binary search.
    fn matching(&self, topic: &QueueName) -> impl Iterator<Item = &Interest> {
        let (wildcards, exact) = self
            .interests
            .split_at(self.interests.partition_point(has_wildcards));
        let first_match = exact.partition_point(|interest| interest.topic < *topic);
        let exact = exact[first_match..].iter();
        let wildcards = wildcards
            .iter()
            .filter(move |interest| subscribes_to(&Pattern::of_topic(&interest.topic), topic));
        exact
            .take_while(move |interest| interest.topic == *topic)
            .chain(wildcards)
    }

    fn durable(&self) -> Vec<Interest> {
        self.interests
            .iter()
            .filter(|interest| interest.durable)
            .cloned()
            .collect()
    }

    /// Encodes the durable interests for the store, or returns `None` if there are none.
    fn stored(&self) -> Option<Vec<u8>> {
        let interests = self.durable();
        if interests.is_empty() {
            return None;
        }

        let durable = Received {
            terms: self.terms.clone(),
            user: self.user.clone(),
            interests,
        };
        Some(durable.encode())
    }
}

#[derive(Debug)]
struct Table {
    received: Received,
    session: Option<SessionRef>,
    /// When the non-durable interests of a lost session end, in monotonic milliseconds.
    expires_ms: Option<u64>,
}

impl Table {
    fn is_interrupted(&self, interest: &Interest) -> bool {
        interest.interrupted || self.session.is_none()
    }
}

/// Orders the routes to one subscriber set. The lowest is best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_interrupted: bool,
    path_length: usize,
    next_hop: BrokerId,
}

/// The best route to a subscriber set, and which of a topic's messages the subscriber set wants.
pub(super) struct TopicRoute<'a> {
    /// The subscriber set's key, if it is a subscription of this node's own cluster.
    pub(super) cluster_key: Option<u64>,
    rank: Rank,
    /// Whether the subscriber set has a durable subscription.
    pub(super) durable: bool,
    pub(super) selectors: Vec<Option<&'a str>>,
}

impl TopicRoute<'_> {
    /// Returns the route over a bridge that has never connected, which takes every message.
    fn awaiting(next_hop: BrokerId) -> Self {
        let rank = Rank {
            is_interrupted: true,
            path_length: 1,
            next_hop,
        };
        TopicRoute {
            cluster_key: None,
            rank,
            durable: false,
            selectors: vec![None],
        }
    }

    pub(super) fn next_hop(&self) -> BrokerId {
        self.rank.next_hop
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.rank.is_interrupted
    }
}

#[derive(Debug, Default)]
pub(super) struct Interests {
    tables: SortedMap<Neighbor, Table>,
    pub(super) untracked: Untracked,
    pub(super) awaited: AwaitedBridges,
}

impl Interests {
    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty() && self.untracked.is_empty() && self.awaited.is_empty()
    }

    /// Follows the registry's list of bridges that have never connected. Returns whether routes
    /// have changed.
    #[inline]
    pub(super) fn await_bridges(&mut self, defined: Option<&Arc<Defined>>) -> bool {
        defined.is_some_and(|defined| self.awaited.update(defined, self.tables.keys()))
    }

    /// Returns whether a durable subscription is missing from the tables, so that no message can be
    /// routed.
    pub(super) fn is_incomplete(&self) -> bool {
        !self.untracked.is_empty()
    }

    pub(super) fn neighbors(&self) -> impl Iterator<Item = &Neighbor> {
        self.tables.keys()
    }

    /// Returns the interests in a topic that come from `broker`, or have passed through it.
    pub(super) fn by_way_of(&self, broker: BrokerId, topic: &QueueName) -> Vec<Interest> {
        let tag = Tag::from(broker).value;
        self.tables
            .values()
            .flat_map(|table| table.received.matching(topic))
            .filter(|interest| interest.path.contains(&tag))
            .cloned()
            .collect()
    }

    /// Returns a neighbor that has passed on an interest of `broker`.
    pub(super) fn next_hop_to(&self, broker: BrokerId) -> Option<BrokerId> {
        let tag = Tag::from(broker).value;
        let (neighbor, _) = self.tables.iter().find(|(_, table)| {
            let mut interests = table.received.interests.iter();
            interests.any(|interest| interest.path.contains(&tag))
        })?;
        Some(neighbor.peer)
    }

    pub(super) fn recover(&mut self, meta: &Meta) {
        let received = Received::decode(meta.value.as_deref().unwrap_or_default());
        if let (Ok(neighbor), Ok(received)) = (Neighbor::decode(&meta.key), received) {
            let table = Table {
                received,
                session: None,
                expires_ms: None,
            };
            self.tables.insert(neighbor, table);
        }
    }

    /// Replaces a neighbor's interests, and returns the topics that this may affect.
    pub(super) fn replace(
        &mut self,
        cx: &mut Context,
        from: &Session,
        mut interests: Vec<Interest>,
    ) -> SortedSet<Pattern> {
        interests.retain(|interest| from.terms.sends && !interest.path.contains(&own_tag(cx)));
        sort(&mut interests);

        let neighbor = Neighbor::of(from);
        let user = from.principal.user().map(ToString::to_string);
        let old = self.tables.remove(&neighbor);
        let new = Received {
            terms: from.terms.clone(),
            user,
            interests,
        };
        if old.as_ref().and_then(|old| old.received.stored()) != new.stored() {
            cx.storage
                .set_meta(MetaKind::Interests, neighbor.encode(), new.stored());
        }

        // The session is part of the comparison, so that every interest counts as changed after a
        // reconnect.
        let before = old.iter().flat_map(|old| {
            old.received
                .interests
                .iter()
                .map(|interest| (old.session, interest))
        });
        let before = SortedSet::from_iter(before);
        let after = SortedSet::from_iter(
            new.interests
                .iter()
                .map(|interest| (Some(from.id), interest)),
        );
        let differing = before.difference(&after).chain(after.difference(&before));
        let mut changed =
            SortedSet::from_iter(differing.map(|(_, interest)| Pattern::of_topic(&interest.topic)));

        // No topic can be routed while a node's subscriptions are untracked, so this affects all.
        if neighbor.is_node() && self.untracked.remove_nodes(&|node| node == neighbor.peer) {
            changed = SortedSet::from_iter([Pattern::any()]);
        }

        if !new.interests.is_empty() {
            let table = Table {
                received: new,
                session: Some(from.id),
                expires_ms: None,
            };
            self.tables.insert(neighbor, table);
        }
        changed
    }

    /// Adds to the interests of a node of the cluster. Returns whether routes may have changed.
    pub(super) fn add(
        &mut self,
        cx: &mut Context,
        node: BrokerId,
        mut interests: Vec<Interest>,
        from: GossipSource,
    ) -> bool {
        let neighbor = Neighbor::node(node);

        // Keep only the durable interests that are new and have not come through this broker.
        let known = self
            .tables
            .get(&neighbor)
            .into_iter()
            .flat_map(|table| &table.received.interests);
        let known = SortedSet::from_iter(known.map(subject));
        for interest in &mut interests {
            move_to_own_cluster(cx, interest);
        }
        interests.retain(|interest| {
            interest.durable
                && !interest.path.contains(&own_tag(cx))
                && !known.contains(&subject(interest))
        });
        if interests.is_empty() {
            return false;
        }

        // Merge them with the known ones, and check that the result stays within the limits.
        let table = self.tables.get(&neighbor);
        if let Some(table) = table {
            interests.extend_from_slice(&table.received.interests);
        }
        let interests = condense(interests);
        let has_too_many_neighbors = table.is_none() && self.tables.len() >= MAX_NEIGHBORS;
        if has_too_many_neighbors || interests.encode().len() > MAX_GOSSIP_BYTES {
            return self.add_untracked(cx, node, from);
        }

        let received = Received {
            terms: cluster_terms(),
            user: None,
            interests: Vec::new(),
        };
        let mut table = self.tables.remove(&neighbor).unwrap_or(Table {
            received,
            session: None,
            expires_ms: None,
        });
        table.received.interests = interests;
        sort(&mut table.received.interests);
        cx.storage.set_meta(
            MetaKind::Interests,
            neighbor.encode(),
            table.received.stored(),
        );
        self.tables.insert(neighbor, table);
        true
    }

    /// Records that a node's subscriptions exceed the limits, and warns once. Returns whether that
    /// is new.
    fn add_untracked(&mut self, cx: &mut Context, node: BrokerId, from: GossipSource) -> bool {
        let text = format!(
            "topic messages are refused, because the subscriptions of a node that is not connected do not fit: the \
             limits are {MAX_NEIGHBORS} brokers and {MAX_GOSSIP_BYTES} bytes of subscriptions per node; start \
             that node, or run `packhorse cluster abandon-peer` for nodes that are gone and restart this one"
        );
        let is_new = self.untracked.insert(node, from);
        if is_new {
            cx.outbox.warn(text);
        }
        is_new
    }

    /// Returns the durable interests of each node of the cluster.
    pub(super) fn durable_of_nodes(&self) -> impl Iterator<Item = (BrokerId, Vec<Interest>)> {
        let nodes = self
            .tables
            .iter()
            .filter(|(neighbor, _)| neighbor.is_node());
        nodes.map(|(neighbor, table)| (neighbor.peer, table.received.durable()))
    }

    /// Applies the cluster's current name to the subscriptions of its nodes.
    pub(super) fn rename_cluster(&mut self, cx: &Context) {
        for (neighbor, table) in self.tables.iter_mut() {
            if neighbor.is_node() {
                for interest in &mut table.received.interests {
                    move_to_own_cluster(cx, interest);
                }
            }
        }
    }

    /// Returns the other names under which the peer has dialed a bridge with the terms of
    /// `session`.
    pub(super) fn former_names(&self, session: &Session) -> SortedSet<Neighbor> {
        let mut names = SortedSet::new();
        for (neighbor, table) in &self.tables {
            let is_dialed = !neighbor.is_node() && !neighbor.is_local && !session.label.is_local;
            if !is_dialed || neighbor.peer != session.peer() || table.session.is_some() {
                continue;
            }

            let renamed = Terms {
                bridge: session.terms.bridge.clone(),
                ..table.received.terms.clone()
            };
            if renamed == session.terms {
                names.insert(neighbor.clone());
            }
        }
        names
    }

    /// Forgets the interests of the neighbors that are gone. Returns whether there were any.
    pub(super) fn forget(&mut self, cx: &mut Context, is_gone: NeighborFilter<'_>) -> bool {
        self.untracked
            .remove_nodes(&|peer| is_gone(&Neighbor::node(peer)));

        let before = self.tables.len();
        for (neighbor, _) in self.tables.extract_if(.., |neighbor, _| is_gone(neighbor)) {
            cx.storage
                .set_meta(MetaKind::Interests, neighbor.encode(), None);
        }
        self.tables.len() < before
    }

    /// Notes lost sessions, and drops the non-durable interests of those that have stayed away.
    pub(super) fn expire(&mut self, now_ms: u64, is_up: impl Fn(SessionRef) -> bool) {
        self.tables.retain(|_, table| {
            if table.session.take_if(|session| !is_up(*session)).is_some() {
                table.expires_ms = Some(now_ms + GRACE_MS);
            }
            if table.expires_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
                table.received.interests.retain(|interest| interest.durable);
            }
            !table.received.interests.is_empty()
        });
    }

    pub(super) fn next_expiry_ms(&self) -> Option<u64> {
        self.tables
            .values()
            .filter_map(|table| table.expires_ms)
            .min()
    }

    /// Returns the subscriber sets of a topic at other brokers, as far as usable neighbors lead to
    /// them.
    pub(super) fn routes<'a>(
        &'a self,
        cx: &Context,
        topic: &'a QueueName,
        is_usable: NeighborFilter<'_>,
    ) -> SortedMap<SubscriberSet, TopicRoute<'a>> {
        let mut routes = SortedMap::new();
        for (neighbor, table) in &self.tables {
            if !is_usable(neighbor) || !table.received.allows(cx, topic) {
                continue;
            }

            for interest in table.received.matching(topic) {
                let rank = Rank {
                    is_interrupted: table.is_interrupted(interest),
                    path_length: interest.path.len(),
                    next_hop: neighbor.peer,
                };
                let new = TopicRoute {
                    rank,
                    selectors: Vec::new(),
                    cluster_key: None,
                    durable: false,
                };
                let route = routes.entry(interest.subscriber_set).or_insert(new);

                if let SubscriberSet::Subscription { key, .. } = interest.subscriber_set
                    && neighbor.is_node()
                    && interest.hops == 0
                {
                    route.cluster_key = Some(key);
                }
                route.durable |= interest.durable;
                route.rank = route.rank.min(rank);
                route.selectors.push(interest.selector.as_deref());
            }
        }

        for (neighbor, subscriber_set) in self.awaited.covering(topic) {
            if is_usable(&neighbor) {
                routes.insert(subscriber_set, TopicRoute::awaiting(neighbor.peer));
            }
        }
        routes
    }

    /// Returns what this broker wants over a session, for itself and for the brokers behind it.
    pub(super) fn wanted_from(
        &self,
        cx: &Context,
        queues: &QueueSet,
        session: &Session,
    ) -> Vec<Interest> {
        let Session {
            terms, principal, ..
        } = session;
        let add_own_hop = |mut interest: Interest| {
            interest.path.push(own_tag(cx));
            if !session.is_cluster() {
                interest.hops = interest.hops.saturating_add(1);
            }
            Interest {
                max_hops: interest.max_hops.min(terms.max_hops),
                ..interest
            }
        };
        let is_carried = |topic: &QueueName| {
            !topic.is_temporary()
                && terms.covers(topic)
                && cx
                    .access
                    .rights(principal, topic.as_str())
                    .contains(Right::Send)
        };

        // No node forwards messages for a subscription that it has itself.
        let local = queues
            .topics()
            .bindings()
            .filter(|(_, binding)| !(session.is_cluster() && is_on_every_node(cx, binding)));
        let local = local.map(|(_, binding)| local_interest(cx, binding));
        let mut wanted: Vec<_> = local
            .chain(self.relayed_to(cx, session))
            .map(add_own_hop)
            .collect();
        wanted.retain(|interest| {
            interest.hops <= interest.max_hops
                && (has_wildcards(interest) || is_carried(&interest.topic))
        });

        if !terms.on_demand {
            // A static bridge carries all its topics, but that is no reason for brokers further
            // away to send theirs.
            let all = Binding {
                key: None,
                shared: false,
                topic: Pattern::any(),
                selector: None,
                no_local: None,
                origin: Default::default(),
            };
            wanted.push(add_own_hop(Interest {
                max_hops: 0,
                ..local_interest(cx, &all)
            }));
        }
        condense(wanted)
    }

    /// Returns the interests of other neighbors that are passed on over a session. A node relays
    /// nothing between two other nodes, and no interest returns to a broker that it came through.
    fn relayed_to(&self, cx: &Context, session: &Session) -> Vec<Interest> {
        let peer = Tag::from(session.peer()).value;
        let mut relayed = Vec::new();
        for (from, table) in &self.tables {
            if from.is_node() && session.is_cluster() {
                continue;
            }
            let onward = table.received.interests.iter().filter(|interest| {
                !interest.path.contains(&peer)
                    && (has_wildcards(interest) || table.received.allows(cx, &interest.topic))
            });
            relayed.extend(onward.map(|interest| Interest {
                interrupted: table.is_interrupted(interest),
                ..interest.clone()
            }));
        }
        relayed
    }
}

pub(super) fn own_tag(cx: &Context) -> u64 {
    Tag::from(cx.storage.broker_id()).value
}

/// Returns the subscriber set that a local subscription belongs to.
pub(super) fn subscriber_set_of(cx: &Context, binding: &Binding) -> SubscriberSet {
    let Some(cluster) = own_cluster(cx) else {
        return SubscriberSet::Broker(own_tag(cx));
    };
    match binding.digest() {
        None => SubscriberSet::Node(own_tag(cx)),
        Some(key) => SubscriberSet::Subscription { cluster, key },
    }
}

/// Returns the hash of the definition, if the subscriber set is one subscription.
pub(super) fn key_of(subscriber_set: SubscriberSet) -> Option<u64> {
    if let SubscriberSet::Subscription { key, .. } = subscriber_set {
        Some(key)
    } else {
        None
    }
}

/// Returns whether two subscriber sets are the same subscription, whatever its cluster is called.
pub(super) fn is_same_subscription(a: SubscriberSet, b: SubscriberSet) -> bool {
    key_of(a).is_some() && key_of(a) == key_of(b)
}

/// Returns the hash of the name of this broker's cluster.
fn own_cluster(cx: &Context) -> Option<u64> {
    cx.network
        .cluster
        .as_ref()
        .map(|cluster| stable_hash(cluster.name.as_bytes()))
}

pub(super) fn is_in_own_cluster(cx: &Context, subscriber_set: SubscriberSet) -> bool {
    matches!(subscriber_set, SubscriberSet::Subscription { cluster, .. } if Some(cluster) == own_cluster(cx))
}

/// Gives another node's interest the current name of this cluster, unless it came over a bridge and
/// so belongs to another cluster.
fn move_to_own_cluster(cx: &Context, interest: &mut Interest) {
    if interest.hops == 0
        && let SubscriberSet::Subscription { cluster, .. } = &mut interest.subscriber_set
    {
        *cluster = own_cluster(cx).unwrap_or(*cluster);
    }
}

fn local_interest(cx: &Context, binding: &Binding) -> Interest {
    Interest {
        topic: binding.topic.as_name().clone(),
        subscriber_set: subscriber_set_of(cx, binding),
        selector: binding.selector_text().map(String::from),
        durable: binding.is_durable(),
        interrupted: false,
        path: Vec::new(),
        hops: 0,
        max_hops: u8::MAX,
    }
}

/// Returns what another node of the cluster would send for one of its durable subscriptions.
pub(super) fn interest_of_node(cx: &Context, node: BrokerId, binding: &Binding) -> Interest {
    Interest {
        path: vec![Tag::from(node).value],
        max_hops: cluster_terms().max_hops,
        ..local_interest(cx, binding)
    }
}

/// Sorts by topic, with the wildcard patterns first.
fn sort(interests: &mut Vec<Interest>) {
    sort_by(interests, |a, b| a.topic.cmp(&b.topic));
    let mut exact = interests
        .extract_if(.., |interest| !has_wildcards(interest))
        .collect();
    interests.append(&mut exact);
}

/// Returns what an interest asks for, without the path that it took.
fn subject(interest: &Interest) -> (&QueueName, SubscriberSet, &Option<String>, bool) {
    (
        &interest.topic,
        interest.subscriber_set,
        &interest.selector,
        interest.durable,
    )
}

fn has_wildcards(interest: &Interest) -> bool {
    Pattern::of_topic(&interest.topic).has_wildcards()
}

/// Keeps the best route for each interest. A list that is too long loses its selectors, and then
/// its topics. That only costs traffic, because the subscriber's broker filters again.
fn condense(mut interests: Vec<Interest>) -> Vec<Interest> {
    let steps: [fn(&mut Interest); 3] = [
        |_| {},
        |interest| interest.selector = None,
        |interest| interest.topic = Pattern::any().as_name().clone(),
    ];
    for widen in steps {
        interests.iter_mut().for_each(widen);
        sort_by(&mut interests, |a, b| {
            let key_a = (subject(a), a.interrupted, a.path.len());
            let key_b = (subject(b), b.interrupted, b.path.len());
            key_a.cmp(&key_b)
        });
        interests.dedup_by(|a, b| subject(a) == subject(b));
        if interests.encode().len() <= MAX_LIST_BYTES {
            break;
        }
    }
    interests
}
