//! Keeps interests and forwarders up to date with subscriptions, sessions and the frames of peers.
//! Registry only.

mod awaited;

pub(super) use awaited::AwaitedBridges;

use super::gossip::Gossip;
use super::interests::{Interests, MAX_LIST_BYTES, Neighbor};
use super::pairing::{refusal_of, wants_answer};
use super::propagation::Propagation;
use super::{Env, Host, Lanes};
use packhorse_access::Right;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Binding, Body, Defined, PeersMail, REGISTRY, Session, SessionRef};
use packhorse_engine::queues::QueueSet;
use packhorse_lane::wire::{
    Advert, Interest, LaneRefusal, NamedSubscription, Standing, SubscriberSet, TopicFrame,
};
use packhorse_model::{Pattern, QueueId, QueueKind, QueueName, SortedMap, SortedSet};
use packhorse_store::{Meta, MetaKind};
use std::cell::LazyCell;
use std::sync::Arc;

/// The kind of the adverts by which the queues of one subscription pair within a cluster.
pub(super) const SUBSCRIPTION_ADVERT: u8 = 1;

/// Each round of lists is followed by a pause of one millisecond per this many subscriptions and
/// interests.
const INTERESTS_PER_MS: usize = 100;

#[derive(Debug, Default)]
pub(super) struct TopicExchange {
    pub(super) interests: Interests,
    pub(super) gossip: Gossip,
    pub(super) propagation: Propagation,
    /// The bridges and nodes that this broker knows. `None` until the registry has reported them.
    pub(super) defined: Option<Arc<Defined>>,
    sent: SortedMap<SessionRef, Sent>,
    standing: Standing,
    /// Sessions of bridges that were removed.
    withdrawn: SortedSet<SessionRef>,
    /// The generation of the sessions and permissions that the forwarders were last routed for.
    generation: u64,
    is_outdated: bool,
    paused_until_ms: u64,
    /// Until when topic messages wait for this node to be current again.
    lapse_ends_ms: Option<u64>,
}

/// What a session was last told.
#[derive(Debug, Default)]
struct Sent {
    interests: Option<Vec<Interest>>,
    names: Option<Vec<NamedSubscription>>,
    standing: Option<Standing>,
    bridge_peers: Vec<TopicFrame>,
}

impl TopicExchange {
    pub(super) fn set_standing(&mut self, standing: Standing) {
        self.standing = standing;
        self.is_outdated = true;
    }

    pub(super) fn next_due_ms(&self) -> Option<u64> {
        let lists_ms = self.is_outdated.then_some(self.paused_until_ms);
        [
            lists_ms,
            self.lapse_ends_ms,
            self.interests.next_expiry_ms(),
            self.propagation.next_due_ms(),
        ]
        .into_iter()
        .flatten()
        .min()
    }
}

impl Env<'_> {
    /// Returns the session as the queue uses it, unless the queue has no part in it.
    pub(super) fn usable_session(
        &self,
        session: &Arc<Session>,
        name: &QueueName,
    ) -> Option<Arc<Session>> {
        if !session.terms.covers(name) {
            return None;
        }

        match self.id.kind() {
            QueueKind::Queue => Some(session.clone()),
            _ if session.plain => None,
            QueueKind::Forwarder => Some(self.shared.forwarders.get(self.id)?.view_of(session)),
            _ if session.is_cluster() && self.queues.topics().may_pair(self.id, session.peer()) => {
                Some(session.clone())
            }
            _ => None,
        }
    }
}

impl Lanes {
    /// Takes in a stored forwarder, or a peer's stored interest in a topic.
    pub fn recover_topics(&mut self, cx: &Context, queues: &QueueSet, meta: &Meta) {
        if meta.kind == MetaKind::Forwarder as u8 {
            self.shared.forwarders.recover(queues, meta);
        } else if cx.shard() == REGISTRY {
            self.topics.interests.recover(meta);
        }
    }

    /// Routes the topics that match `pattern` again, and schedules new lists for the peers.
    pub fn route_topics(&mut self, host: &mut Host<'_>, pattern: &Pattern) {
        self.topics.is_outdated |= !self.shared.outlets.is_empty();
        let local = host.queues.topics();
        if self.topics.interests.is_empty()
            && self.shared.forwarders.is_empty()
            && !local.lacks_forwarders()
        {
            return;
        }

        let names = if pattern.has_wildcards() {
            SortedSet::from_iter(
                local
                    .sources_matching(pattern)
                    .chain(self.shared.forwarders.topics(pattern))
                    .cloned(),
            )
        } else {
            SortedSet::from_iter([pattern.as_name().clone()])
        };
        for name in names.iter().filter(|name| !name.is_temporary()) {
            self.release_to_found_peers(host, name);

            let forwarders = &mut self.shared.forwarders;
            for id in forwarders.route(host, &self.topics.interests, name) {
                self.by_queue.entry(id).or_default().invalidate_pairings();
                self.shared.visit_schedule.push(id);
            }
        }
    }

    /// Makes the queues of these subscriptions reconsider which nodes they pair with.
    pub(super) fn renew_pairings(&mut self, cx: &Context, ids: Vec<QueueId>) {
        if !cx.cluster.has_peers() {
            return;
        }
        for id in ids {
            self.by_queue.entry(id).or_default().invalidate_pairings();
            self.shared.visit_schedule.push(id);
        }
    }

    /// On the registry, brings the subscriptions shared with peers up to date.
    #[inline]
    pub fn update_topics(&mut self, host: &mut Host<'_>) {
        if host.cx.shard() != REGISTRY {
            return;
        }

        let topics = &mut self.topics;
        let now_ms = host.cx.now.mono_ms();
        let has_expired = topics
            .interests
            .next_expiry_ms()
            .is_some_and(|at_ms| at_ms <= now_ms);
        let awaits_others = topics.interests.await_bridges(topics.defined.as_ref());
        if topics.generation != self.shared.generation || has_expired || awaits_others {
            topics.generation = self.shared.generation;
            self.forget_ended_sessions(host, now_ms);
            self.route_topics(host, &Pattern::any());
        }

        self.topics.lapse_ends_ms = host.queues.publisher().update_lapse(host.cx);

        while let Some(id) = self.shared.forwarders.pop_due(now_ms) {
            self.shared.visit_schedule.push(id);
        }
        if self.topics.is_outdated && now_ms >= self.topics.paused_until_ms {
            self.send_interests(host.cx, host.queues);
        }
        self.topics.propagation.update(
            host.cx,
            host.queues,
            &mut self.shared.outlets,
            !self.topics.is_outdated,
        );
    }

    /// Drops the state of the sessions that have ended, and the interests that have expired since.
    fn forget_ended_sessions(&mut self, host: &mut Host<'_>, now_ms: u64) {
        let topics = &mut self.topics;
        let is_up = |session| self.shared.outlets.session(session).is_some();
        topics.interests.expire(now_ms, is_up);
        topics
            .gossip
            .end_sessions(host.cx, &mut topics.interests, is_up);
        topics.propagation.end_sessions(is_up);
        topics.sent.retain(|session, _| is_up(*session));
        topics.withdrawn.retain(|session| is_up(*session));

        let nodes = self
            .shared
            .outlets
            .sessions()
            .filter(|session| session.is_cluster());
        host.subscriptions()
            .retain_nodes(&SortedSet::from_iter(nodes.map(|node| node.peer())));
    }

    /// Sends each peer the lists that have changed for it: this broker's interests, and for a node
    /// also the names of subscriptions and the gossip. Then pauses further rounds in proportion to
    /// the work.
    fn send_interests(&mut self, cx: &Context, queues: &QueueSet) {
        let topics = &mut self.topics;
        let mut work = 0;
        let names = LazyCell::new(|| {
            queues
                .topics()
                .named_subscriptions(MAX_LIST_BYTES, &|binding| is_on_every_node(cx, binding))
        });

        let bridge_peers = topics
            .interests
            .awaited
            .peer_frames(cx, topics.interests.neighbors());

        let outlets = &mut self.shared.outlets;
        let sessions = outlets.sessions().filter(|session| !session.plain);
        let sessions: Vec<_> = sessions.cloned().collect();
        for session in sessions {
            // The lists omit the subscriptions that are in the catalog. A node must therefore keep
            // the old lists until it has received the catalog.
            if is_synchronizing(cx, &session) {
                continue;
            }

            let sent = topics.sent.entry(session.id).or_default();
            let receives = session.terms.receives && !topics.withdrawn.contains(&session.id);
            let mut wanted = if receives {
                topics.interests.wanted_from(cx, queues, &session)
            } else {
                Vec::new()
            };
            // Any other route to the same subscriber set is better than one into a draining node.
            for interest in &mut wanted {
                interest.interrupted |= self.shared.draining;
            }
            work += wanted.len().max(queues.topics().bindings().count());

            if session.is_cluster() && sent.bridge_peers != bridge_peers {
                sent.bridge_peers.clone_from(&bridge_peers);
                // The receiver acts on these frames with the next list, even an unchanged one.
                sent.interests = None;
                for frame in &bridge_peers {
                    outlets.send_topic(session.id, frame.clone());
                }
            }

            // The names go first, because they say which of the interests are no-local.
            if session.is_cluster() && sent.names.as_ref() != Some(&*names) {
                sent.names = Some(names.clone());
                outlets.send_topic(session.id, TopicFrame::Named(names.clone()));
            }
            if sent.interests.as_ref() != Some(&wanted) {
                sent.interests = Some(wanted.clone());
                outlets.send_topic(session.id, TopicFrame::Interests(wanted));
            }

            if session.is_cluster() {
                topics.gossip.send(outlets, &session, &topics.interests);
                if sent.standing != Some(topics.standing) {
                    sent.standing = Some(topics.standing);
                    outlets.send_topic(session.id, TopicFrame::Standing(topics.standing));
                }
            }
        }

        topics.is_outdated = false;
        topics.paused_until_ms = cx.now.mono_ms() + (work / INTERESTS_PER_MS) as u64;
    }

    /// Stops collecting messages for the other end of a bridge, and tells it to do the same.
    pub(super) fn withdraw_from_bridge(&mut self, cx: &mut Context, name: &str) {
        self.topics
            .interests
            .forget(cx, &|neighbor| neighbor.is_bridge(name));
        for session in self.shared.outlets.sessions() {
            if Neighbor::of(session).is_bridge(name) {
                self.topics.withdrawn.insert(session.id);
            }
        }
        self.topics.paused_until_ms = 0;
        self.review();
    }

    pub(super) fn on_topic_frame(
        &mut self,
        host: &mut Host<'_>,
        from: &Session,
        frame: TopicFrame,
    ) {
        match frame {
            TopicFrame::Interests(interests) if !self.topics.withdrawn.contains(&from.id) => {
                self.on_interests(host, from, interests)
            }

            TopicFrame::Gossip { node, interests }
                if from.is_cluster() && node != host.cx.storage.broker_id() =>
            {
                let source = Some((from.peer(), from.id));
                if self.topics.gossip.learn(
                    host.cx,
                    &mut self.topics.interests,
                    node,
                    interests,
                    source,
                ) {
                    self.route_topics(host, &Pattern::any());
                }
            }

            TopicFrame::BridgePeer {
                bridge,
                address,
                peer,
            } if from.is_cluster() => self.topics.interests.awaited.on_peer_found(
                host.cx,
                from.peer(),
                bridge,
                &address,
                peer,
            ),

            TopicFrame::Sync { relay } if from.is_cluster() => {
                self.topics.propagation.on_sync(host.cx, from.id, relay)
            }
            TopicFrame::Synced { relay } => self.topics.propagation.on_synced(from.id, relay),

            TopicFrame::Standing(standing) if from.is_cluster() => {
                // A node sends this frame after its initial gossip, so that gossip is now complete.
                let untracked = &mut self.topics.interests.untracked;
                if untracked.remove_outdated(from.peer(), from.id) {
                    self.route_topics(host, &Pattern::any());
                }
                host.cx
                    .outbox
                    .post(Body::Peers(PeersMail::Heard(from.id, standing)))
            }

            TopicFrame::Advert {
                subscriber_set,
                advert,
            } => self.on_forwarder_advert(host, from, subscriber_set, advert),
            TopicFrame::Named(names) if from.is_cluster() => {
                let changed = host.subscriptions().set_names_of(from.peer(), names);
                self.renew_pairings(host.cx, changed);
            }
            _ => {}
        }
    }

    /// Replaces a peer's interests, and routes the affected topics again.
    fn on_interests(&mut self, host: &mut Host<'_>, from: &Session, interests: Vec<Interest>) {
        let was_awaited = self.end_wait_for_bridge(host, from, &interests);
        let changed = self.topics.interests.replace(host.cx, from, interests);
        let is_renamed = self.forget_former_names(host.cx, from);

        let wildcards = changed.iter().filter(|pattern| pattern.has_wildcards());
        if is_renamed || was_awaited || wildcards.count() > 1 {
            self.route_topics(host, &Pattern::any());
        } else {
            for pattern in changed.iter() {
                self.route_topics(host, pattern);
            }
        }

        if from.is_cluster() {
            self.topics.gossip.on_own_list(from);
        }
    }

    /// Passes the advert of a peer's forwarder to the local one. Creates that first if the peer has
    /// messages and may send them.
    fn on_forwarder_advert(
        &mut self,
        host: &mut Host<'_>,
        from: &Session,
        subscriber_set: SubscriberSet,
        advert: Advert,
    ) {
        let topic = &advert.name;
        let pattern = Pattern::of_topic(&advert.name);
        let is_carried = from.terms.receives
            && from.terms.covers(topic)
            && !pattern.has_wildcards()
            && !topic.is_temporary();
        let may_send = host
            .cx
            .access
            .rights(&from.principal, topic.as_str())
            .contains(Right::Send);
        if is_carried
            && may_send
            && advert.state.supply > 0
            && self.shared.forwarders.find(topic, subscriber_set).is_none()
        {
            self.shared.forwarders.require(host, topic, subscriber_set);
            if from.is_cluster() {
                self.relay_to_bridge_peer(host.cx, topic, subscriber_set);
            }
            self.route_topics(host, &pattern);
        }

        if let Some(id) = self.shared.forwarders.find(topic, subscriber_set) {
            self.at(host, id, |queue_lanes, env| {
                queue_lanes.on_advert(env, from.id, advert, None)
            });
        } else if wants_answer(&advert) {
            let refusal = if may_send {
                LaneRefusal::NotFound
            } else {
                LaneRefusal::Unauthorized
            };
            let advert = refusal_of(advert, refusal);
            self.shared.outlets.send_topic(
                from.id,
                TopicFrame::Advert {
                    subscriber_set,
                    advert,
                },
            );
        }
    }
}

/// Returns whether every node has its own queue for a subscription, with the same filters.
pub(super) fn is_on_every_node(cx: &Context, binding: &Binding) -> bool {
    let key = binding.key.as_ref();
    key.is_some_and(|key| key.durable && !cx.cluster.is_subscription_disputed(key))
}

pub(super) fn is_synchronizing(cx: &Context, session: &Session) -> bool {
    session.is_cluster() && !cx.members.is_synchronized(session.peer(), session.id)
}
