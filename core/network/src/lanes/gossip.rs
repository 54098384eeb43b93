//! The subscriptions on nodes that have not reported them themselves. Registry only.
//!
//! Gossip about a node comes from a third node, in a [`TopicFrame::Gossip`], or from the
//! database. It may be out of date, so it only adds durable interests, and only while that node is
//! not connected. The node's next list corrects them.

use super::interests::{Interests, interest_of_node};
use super::outlet::Outlets;
use super::untracked::GossipSource;
use super::{Host, Lanes};
use packhorse_catalog::stable_hash;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Binding, REGISTRY, Session, SessionRef};
use packhorse_engine::topology::{Topology, Waiter, virtual_topic_of};
use packhorse_lane::wire::{Interest, TopicFrame, Wire};
use packhorse_model::{BrokerId, Pattern, QueueName, SortedMap, SortedSet};
use packhorse_store::OtherNode;

#[derive(Debug, Default)]
pub(super) struct Gossip {
    /// The nodes whose own list has arrived on a session that is still up.
    reporting: SortedMap<BrokerId, SessionRef>,
    /// The latest gossip about the nodes in `reporting`, in case their session has failed
    /// unnoticed.
    pending: SortedMap<BrokerId, (Vec<Interest>, GossipSource)>,
    /// Nodes that an operator has abandoned here, and perhaps not yet on the other nodes.
    abandoned: SortedSet<BrokerId>,
    /// For each session, the hash of what was last sent about each node.
    sent: SortedMap<SessionRef, SortedMap<BrokerId, u64>>,
}

impl Gossip {
    /// Records that a node has reported its own subscriptions, which override all gossip about it.
    pub(super) fn on_own_list(&mut self, from: &Session) {
        self.reporting.insert(from.peer(), from.id);
        self.pending.remove(&from.peer());
        self.abandoned.remove(&from.peer());
    }

    pub(super) fn abandon(&mut self, node: BrokerId) {
        self.pending.remove(&node);
        self.abandoned.insert(node);
    }

    /// Applies gossip about a node, or saves it while that node reports for itself. Returns whether
    /// interests were added.
    pub(super) fn learn(
        &mut self,
        cx: &mut Context,
        known: &mut Interests,
        node: BrokerId,
        list: Vec<Interest>,
        from: GossipSource,
    ) -> bool {
        if self.reporting.contains_key(&node) {
            self.pending.insert(node, (list, from));
            return false;
        }
        !self.abandoned.contains(&node) && known.add(cx, node, list, from)
    }

    /// Applies a node's subscriptions from the database as gossip. Returns whether any were new.
    fn learn_stored(&mut self, cx: &mut Context, known: &mut Interests, node: &OtherNode) -> bool {
        let bindings = node
            .subscriptions
            .iter()
            .filter_map(|stored| Binding::decode(stored).ok());
        let list = bindings
            .map(|binding| interest_of_node(cx, node.broker, &binding))
            .collect();
        self.learn(cx, known, node.broker, list, None)
    }

    /// Forgets the sessions that have ended. Their nodes no longer report for themselves, so the
    /// saved gossip about them now applies.
    pub(super) fn end_sessions(
        &mut self,
        cx: &mut Context,
        known: &mut Interests,
        is_up: impl Fn(SessionRef) -> bool,
    ) {
        self.sent.retain(|session, _| is_up(*session));
        for (node, _) in self.reporting.extract_if(.., |_, session| !is_up(*session)) {
            let (list, from) = self.pending.remove(&node).unwrap_or_default();
            known.add(cx, node, list, from);
        }
    }

    /// Tells a node what has changed about the other nodes.
    pub(super) fn send(&mut self, outlets: &mut Outlets, to: &Session, known: &Interests) {
        let sent = self.sent.entry(to.id).or_default();
        // A node whose interests have all ended gets an empty list. For any other node, the current
        // list replaces that.
        let former = sent.keys().map(|node| (*node, Vec::new()));
        let current = known
            .durable_of_nodes()
            .filter(|(node, list)| *node != to.peer() && !list.is_empty());
        for (node, interests) in SortedMap::from_iter(former.chain(current)) {
            let hash = stable_hash(&interests.encode());
            if sent.insert(node, hash) != Some(hash) {
                outlets.send_topic(to.id, TopicFrame::Gossip { node, interests });
            }
        }
    }
}

/// Creates a virtual topic's queue unless it exists. Every node needs the queue, because the
/// publisher's node makes the copy for it.
fn require_virtual_queue(cx: &mut Context, topology: &mut Topology, name: &str) {
    if let Ok(name) = QueueName::new(name)
        && virtual_topic_of(&name).is_some()
        && topology.directory().by_name(name.as_str()).is_none()
    {
        topology.require(cx, name, Waiter::Nobody);
    }
}

impl Lanes {
    /// Applies the name of the cluster, and the subscriptions in the database. Topics must be
    /// routed again afterwards.
    pub fn configure_topics(&mut self, cx: &mut Context, topology: &mut Topology) {
        let network = cx.network.clone();
        let topics = &mut self.topics;
        topics.interests.rename_cluster(cx);
        topics.interests.untracked.remove_stored();

        if cx.shard() != REGISTRY {
            return;
        }
        for node in network.other_nodes.iter() {
            topics.gossip.learn_stored(cx, &mut topics.interests, node);
            if !topics.gossip.reporting.contains_key(&node.broker) {
                for name in &node.virtual_queues {
                    require_virtual_queue(cx, topology, name);
                }
            }
        }
    }

    /// Learns subscriptions of other nodes that were found in the database and are missing here.
    /// The database's outbox cannot continue without them, so they count even for an abandoned
    /// node.
    pub(super) fn on_missed(&mut self, host: &mut Host<'_>, nodes: &[OtherNode]) {
        let topics = &mut self.topics;
        let mut has_changed = false;
        for node in nodes {
            topics.gossip.abandoned.remove(&node.broker);
            has_changed |= topics
                .gossip
                .learn_stored(host.cx, &mut topics.interests, node);
            for name in &node.virtual_queues {
                require_virtual_queue(host.cx, host.topology, name);
            }
        }

        if has_changed {
            self.route_topics(host, &Pattern::any());
        }
    }
}
