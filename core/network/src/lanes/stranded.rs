//! Topic messages whose route to another broker is removed. Registry only.
//!
//! They are *stranded* when no bridge or known node leads to their subscriptions any more. They
//! stay, with an alarm, until there is a route again or an operator discards them.

use super::Lanes;
use super::forwarders::Backlog;
use super::interests::{Neighbor, NeighborFilter, is_same_subscription};
use packhorse_engine::command::{Alarm, NetworkReply, Reply, conflict};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, BridgeRemoval, Defined, PeersMail, Session};
use packhorse_engine::queues::QueueSet;
use packhorse_lane::wire::SubscriberSet;
use packhorse_model::{QueueId, SortedMap, SortedSet, sort_by};
use packhorse_queue::DiscardReason;

/// Topics that get an alarm of their own.
const MAX_ALARMS: usize = 10;

/// Returns whether a neighbor's node or bridge still exists. A bridge that the peer defines is
/// assumed to.
fn is_defined(defined: &Defined, neighbor: &Neighbor) -> bool {
    match &neighbor.bridge {
        Some(name) => !neighbor.is_local || defined.bridges.contains(name.as_str()),
        None => defined.nodes.contains(&neighbor.peer),
    }
}

impl Lanes {
    /// Returns the backlogs that would have no route without the neighbors that `is_gone` selects,
    /// including those that have none already.
    fn cut_off_without<'a>(
        &'a self,
        cx: &Context,
        queues: &'a QueueSet,
        is_gone: NeighborFilter<'_>,
    ) -> Vec<Backlog<'a>> {
        let mut routes = SortedMap::new();
        let is_cut_off = |backlog: &Backlog<'a>| {
            let find = || {
                self.topics
                    .interests
                    .routes(cx, backlog.topic, &|neighbor| !is_gone(neighbor))
            };
            let routes = routes.entry(backlog.topic).or_insert_with(find);
            let is_renamed =
                |other: &SubscriberSet| is_same_subscription(*other, backlog.subscriber_set);
            backlog.is_orphan
                || !(routes.contains_key(&backlog.subscriber_set) || routes.keys().any(is_renamed))
        };
        self.shared
            .forwarders
            .backlogs(queues)
            .filter(is_cut_off)
            .collect()
    }

    /// Returns whether a neighbor is not defined any more, or its bridge leads to another broker by
    /// now.
    fn is_obsolete(&self, neighbor: &Neighbor) -> bool {
        if let Some(defined) = &self.topics.defined
            && !is_defined(defined, neighbor)
        {
            return true;
        }

        neighbor.is_local
            && self.shared.outlets.sessions().any(|session| {
                session.label.is_local
                    && session.label.bridge == neighbor.bridge
                    && session.peer() != neighbor.peer
            })
    }

    fn stranded<'a>(&'a self, cx: &Context, queues: &'a QueueSet) -> Vec<Backlog<'a>> {
        self.cut_off_without(cx, queues, &|neighbor| self.is_obsolete(neighbor))
    }

    /// Protects the messages that wait for some neighbors, also those of subscriptions that are not
    /// durable.
    pub(super) fn keep_messages_for(
        &mut self,
        cx: &mut Context,
        queues: &QueueSet,
        is_gone: NeighborFilter<'_>,
    ) {
        let ids: Vec<_> = self
            .cut_off_without(cx, queues, is_gone)
            .iter()
            .map(|backlog| backlog.id)
            .collect();
        for id in ids {
            self.shared.forwarders.keep(cx, id);
        }
    }

    /// Handles a bridge that is no longer defined here. If it may only have been renamed, messages
    /// are still collected for its subscriptions until the new bridge connects.
    pub(super) fn on_bridge_removed(
        &mut self,
        cx: &mut Context,
        queues: &QueueSet,
        name: &str,
        may_be_renamed: bool,
    ) {
        self.keep_messages_for(cx, queues, &|neighbor| neighbor.is_bridge(name));
        if !may_be_renamed {
            self.withdraw_from_bridge(cx, name);
        }
    }

    /// Forgets what a bridge's peer subscribed to under earlier names of the bridge. Returns
    /// whether there was any.
    pub(super) fn forget_former_names(&mut self, cx: &mut Context, session: &Session) -> bool {
        if session.is_cluster() {
            return false;
        }

        let current = Neighbor::of(session);
        let dialed = self.topics.interests.former_names(session);
        let defined = self.topics.defined.as_ref();
        let is_undefined = |old: &Neighbor| {
            current.is_local
                && old.is_local
                && defined.is_some_and(|defined| !is_defined(defined, old))
        };
        let is_former = |old: &Neighbor| {
            old.peer == current.peer && (dialed.contains(old) || is_undefined(old))
        };
        self.topics
            .interests
            .forget(cx, &|old| *old != current && is_former(old))
    }

    /// Lets an operator's removal of a bridge go ahead, unless it would lose messages without being
    /// forced.
    pub(super) fn remove_bridge(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        removal: BridgeRemoval,
    ) {
        let BridgeRemoval {
            id,
            ref name,
            force,
            ref peers,
        } = removal;
        let mut waiting = self.cut_off_without(cx, queues, &|neighbor| neighbor.is_bridge(name));
        // A backlog that has no route already counts only if it last went to one of this bridge's
        // peers.
        waiting.retain(|backlog| {
            !backlog.is_orphan || backlog.next_hop.is_some_and(|peer| peers.contains(&peer))
        });
        let ids = forwarder_ids(&waiting);
        let messages = total_messages(&waiting);

        if messages > 0 && !force {
            let detail = format!(
                "{messages} topic messages wait for bridge \"{name}\"; let it deliver them, or remove it with --force \
                 (force=true) to discard them"
            );
            return cx
                .outbox
                .reply(id, Reply::Refused(conflict("bridge-in-use", detail)));
        }

        self.discard(cx, queues, ids);
        self.withdraw_from_bridge(cx, name);
        cx.outbox.post(Body::Peers(PeersMail::BridgeReleased(
            Box::new(removal),
            messages,
        )));
    }

    /// Discards the stranded messages, and stops collecting more for their brokers.
    pub(super) fn discard_stranded(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        command: u64,
    ) {
        let stranded = self.stranded(cx, queues);
        let peers = SortedSet::from_iter(stranded.iter().filter_map(|backlog| backlog.next_hop));
        let ids = forwarder_ids(&stranded);
        let messages = total_messages(&stranded);

        let neighbors = self
            .topics
            .interests
            .neighbors()
            .filter(|neighbor| peers.contains(&neighbor.peer) && self.is_obsolete(neighbor));
        let obsolete = SortedSet::from_iter(neighbors.cloned());
        self.topics
            .interests
            .forget(cx, &|neighbor| obsolete.contains(neighbor));
        for neighbor in obsolete.iter() {
            if neighbor.is_node() {
                self.topics.gossip.abandon(neighbor.peer);
            }
        }

        self.discard(cx, queues, ids);
        cx.outbox.post(Body::Peers(PeersMail::Reply(
            command,
            Box::new(NetworkReply::Discarded(messages)),
        )));
    }

    fn discard(&mut self, cx: &mut Context, queues: &mut QueueSet, ids: Vec<QueueId>) {
        for id in ids {
            self.shared
                .forwarders
                .delete(cx, queues, id, DiscardReason::Purged);
        }
        self.review();
    }

    pub(super) fn stranded_alarms(&self, cx: &Context, queues: &QueueSet) -> Vec<Alarm> {
        let mut stranded = self.stranded(cx, queues);
        sort_by(&mut stranded, |a, b| a.topic.cmp(b.topic));
        let topics = || {
            stranded
                .chunk_by(|a, b| a.topic == b.topic)
                .map(|same| (same[0].topic, total_messages(same)))
        };
        let others: u64 = topics()
            .skip(MAX_ALARMS)
            .map(|(_, messages)| messages)
            .sum();
        let named = topics()
            .take(MAX_ALARMS)
            .map(|(name, messages)| (format!("topic \"{name}\""), messages));

        let alarm = |(topics, messages)| Alarm {
            code: "messages-stranded",
            text: format!(
                "{messages} messages of {topics} are kept for subscriptions at a broker that no bridge or known node leads \
                 to; connect that broker again, or run `packhorse cluster discard-stranded`"
            ),
        };
        let mut alarms: Vec<_> = named.map(alarm).collect();
        if others > 0 {
            alarms.push(alarm(("further topics".into(), others)));
        }
        alarms
    }
}

fn forwarder_ids(backlogs: &[Backlog<'_>]) -> Vec<QueueId> {
    backlogs.iter().map(|backlog| backlog.id).collect()
}

fn total_messages(backlogs: &[Backlog<'_>]) -> u64 {
    backlogs.iter().map(|backlog| backlog.messages).sum()
}
