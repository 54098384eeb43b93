//! Keeps topic messages for a bridge that has never connected. Registry only.
//!
//! Neither the peer nor its subscriptions are known yet, so the messages collect in forwarders with
//! a placeholder as their subscriber set. The peer's first list of interests readdresses those. In
//! a cluster, that list can come through another node, which runs the bridge or has connected
//! first.

use crate::lanes::interests::Neighbor;
use crate::lanes::{Host, Lanes};
use packhorse_catalog::stable_hash;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{BridgeKey, Defined, Session};
use packhorse_lane::Tag;
use packhorse_lane::wire::{Interest, SubscriberSet, Terms, TopicFrame};
use packhorse_model::{BrokerId, Pattern, QueueId, QueueName, SortedMap};
use packhorse_queue::DiscardReason;
use packhorse_routing::subscribes_to;
use std::sync::Arc;

/// Stands for the peer of a bridge that has never connected.
const UNKNOWN_PEER: BrokerId = BrokerId([0; 16]);
/// The limit on the bridges of other nodes whose connections are remembered.
const MAX_REMOTE: usize = 4096;
/// Precedes the address in a frame whose sender has only heard of the connection. That node's own
/// list lacks the peer's interests, and must not end a wait.
const RELAYED: char = '~';

#[derive(Debug, Default)]
pub(in crate::lanes) struct AwaitedBridges {
    /// The registry's report from which `waiting` was derived.
    defined: Option<Arc<Defined>>,
    waiting: SortedMap<QueueName, Terms>,
    /// The bridges whose peers have sent their interests in this run.
    answered: SortedMap<QueueName, BrokerId>,
    /// The bridges that run on other nodes and have connected there.
    remote: SortedMap<BridgeKey, RemoteConnection>,
    /// The peers that other nodes have found behind the waiting bridges.
    found: SortedMap<QueueName, BrokerId>,
}

#[derive(Clone, Copy, Debug)]
struct RemoteConnection {
    /// The node that runs the bridge.
    node: BrokerId,
    peer: BrokerId,
    /// The node has passed on the peer's interests.
    has_interests: bool,
}

/// The peer of a bridge, and the broker through which this one reaches it.
#[derive(Clone, Copy)]
struct Recipient {
    peer: BrokerId,
    next_hop: BrokerId,
}

impl Recipient {
    fn direct(peer: BrokerId) -> Recipient {
        Recipient {
            peer,
            next_hop: peer,
        }
    }
}

/// Tells apart the bridges of one name that the files of two nodes define.
fn configured_address(cx: &Context, name: &QueueName) -> String {
    let mut bridges = cx.network.bridges.iter();
    let bridge = bridges.find(|bridge| bridge.name == name.as_str());
    bridge
        .map(|bridge| bridge.peer.to_string())
        .unwrap_or_default()
}

fn placeholder(bridge: &QueueName) -> SubscriberSet {
    SubscriberSet::Broker(stable_hash(bridge.as_str().as_bytes()))
}

impl AwaitedBridges {
    pub(in crate::lanes) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Takes in the registry's report, and returns whether other bridges are awaited now.
    /// `neighbors` are those whose interests are known.
    pub(in crate::lanes) fn update<'a>(
        &mut self,
        defined: &Arc<Defined>,
        mut neighbors: impl Iterator<Item = &'a Neighbor>,
    ) -> bool {
        if self
            .defined
            .as_ref()
            .is_some_and(|known| Arc::ptr_eq(known, defined))
        {
            return false;
        }
        let previous = self.defined.replace(defined.clone());

        let is_defined = |bridge: &QueueName| defined.bridges.contains(bridge.as_str());
        self.answered.retain(|bridge, _| is_defined(bridge));

        // A bridge of a configuration file can connect before the log has its announcement.
        self.remote.retain(|key, _| {
            let was_defined = previous
                .as_ref()
                .is_some_and(|previous| previous.remote_bridges.contains_key(key));
            defined.remote_bridges.contains_key(key) || (!was_defined && !key.address.is_empty())
        });
        let connected = self
            .remote
            .iter()
            .filter(|(_, remote)| remote.has_interests);
        let connected =
            Vec::from_iter(connected.filter_map(|(key, _)| defined.remote_bridges.get(key)));

        // Messages for a renamed bridge are still collected under its former name.
        let may_be_renamed = neighbors
            .any(|neighbor| neighbor.is_local && !neighbor.bridge.as_ref().is_some_and(is_defined));

        let before = std::mem::take(&mut self.waiting);
        for terms in &defined.awaited {
            if let Some(bridge) = &terms.bridge
                && !self.answered.contains_key(bridge)
                && !connected.contains(&bridge)
                && !may_be_renamed
            {
                self.waiting.insert(bridge.clone(), terms.clone());
            }
        }
        self.found
            .retain(|bridge, _| self.waiting.contains_key(bridge));
        self.waiting != before
    }

    fn runs_here(&self, bridge: &QueueName) -> bool {
        self.defined
            .as_ref()
            .is_some_and(|defined| defined.bridges.contains(bridge.as_str()))
    }

    /// Returns the name under which this node waits for another node's bridge.
    fn name_of(&self, key: &BridgeKey) -> Option<QueueName> {
        self.defined.as_ref()?.remote_bridges.get(key).cloned()
    }

    /// Returns the frames that tell other nodes where bridges lead.
    pub(super) fn peer_frames<'a>(
        &self,
        cx: &Context,
        neighbors: impl Iterator<Item = &'a Neighbor>,
    ) -> Vec<TopicFrame> {
        let mut peers = self.answered.clone();
        for neighbor in neighbors.filter(|neighbor| neighbor.is_local) {
            if let Some(bridge) = &neighbor.bridge {
                peers.insert(bridge.clone(), neighbor.peer);
            }
        }

        let mut frames = Vec::new();
        let mut add = |bridge: &QueueName, address, peer| {
            let bridge = bridge.clone();
            frames.push(TopicFrame::BridgePeer {
                bridge,
                address,
                peer,
            });
        };
        for (bridge, peer) in peers.iter() {
            add(bridge, configured_address(cx, bridge), *peer);
        }
        for (bridge, peer) in self.found.iter() {
            if self.runs_here(bridge) {
                add(
                    bridge,
                    format!("{RELAYED}{}", configured_address(cx, bridge)),
                    *peer,
                );
            }
        }
        for (key, remote) in self.remote.iter() {
            add(&key.name, format!("{RELAYED}{}", key.address), remote.peer);
        }
        frames
    }

    /// Takes in one of another node's [`AwaitedBridges::peer_frames`].
    pub(super) fn on_peer_found(
        &mut self,
        cx: &Context,
        node: BrokerId,
        bridge: QueueName,
        address: &str,
        peer: BrokerId,
    ) {
        let is_relayed = address.starts_with(RELAYED);
        let key = BridgeKey {
            name: bridge,
            address: address.trim_start_matches(RELAYED).into(),
        };

        if self.runs_here(&key.name) && configured_address(cx, &key.name) == key.address {
            self.note_found(key.name.clone(), peer);
        }

        if is_relayed {
            if let Some(name) = self.name_of(&key) {
                self.note_found(name, peer);
            }
        } else if self.remote.len() < MAX_REMOTE {
            let connection = RemoteConnection {
                node,
                peer,
                has_interests: false,
            };
            self.remote.insert(key, connection);
        }
    }

    fn note_found(&mut self, bridge: QueueName, peer: BrokerId) {
        if self.waiting.contains_key(&bridge) {
            self.found.insert(bridge, peer);
        }
    }

    /// Returns the awaited bridges that would carry a topic, each with its placeholder.
    pub(in crate::lanes) fn covering<'a>(
        &'a self,
        topic: &'a QueueName,
    ) -> impl Iterator<Item = (Neighbor, SubscriberSet)> + 'a {
        let covering = self.waiting.iter().filter(|(_, terms)| terms.covers(topic));
        covering.map(|(bridge, _)| {
            let neighbor = Neighbor {
                peer: UNKNOWN_PEER,
                bridge: Some(bridge.clone()),
                is_local: self.runs_here(bridge),
            };
            (neighbor, placeholder(bridge))
        })
    }
}

impl Lanes {
    /// Sends a bridge's peer the messages that have waited for it, if these are its first
    /// interests. Returns whether they are.
    pub(super) fn end_wait_for_bridge(
        &mut self,
        host: &mut Host<'_>,
        from: &Session,
        interests: &[Interest],
    ) -> bool {
        let Some(bridge) = &from.label.bridge else {
            return self.end_waits_behind_node(host, from.peer(), interests);
        };
        let awaited = &mut self.topics.interests.awaited;
        if !from.label.is_local
            || awaited
                .answered
                .insert(bridge.clone(), from.peer())
                .is_some()
        {
            return false;
        }

        self.release_waiting(host, bridge, Recipient::direct(from.peer()), interests);
        true
    }

    /// Ends the waits for the bridges that `node` has just reported as connected. Returns whether
    /// there are any.
    fn end_waits_behind_node(
        &mut self,
        host: &mut Host<'_>,
        node: BrokerId,
        interests: &[Interest],
    ) -> bool {
        let mut connected = Vec::new();
        for (key, remote) in self.topics.interests.awaited.remote.iter_mut() {
            if remote.node == node && !remote.has_interests {
                remote.has_interests = true;
                connected.push((key.clone(), remote.peer));
            }
        }

        for (key, peer) in &connected {
            let Some(bridge) = self.topics.interests.awaited.name_of(key) else {
                continue;
            };

            let mut of_peer = interests.to_vec();
            of_peer.retain(|interest| interest.path.contains(&Tag::from(*peer).value));
            let to = Recipient {
                peer: *peer,
                next_hop: node,
            };
            self.release_waiting(host, &bridge, to, &of_peer);
        }
        !connected.is_empty()
    }

    /// Directs a new forwarder that takes another node's messages for the peer of a local bridge.
    /// If that peer is in a cluster, no interest names it as a subscriber set.
    pub(super) fn relay_to_bridge_peer(
        &mut self,
        cx: &mut Context,
        topic: &QueueName,
        subscriber_set: SubscriberSet,
    ) {
        let leads_there = |neighbor: &&Neighbor| {
            neighbor.is_local
                && subscriber_set == SubscriberSet::Broker(Tag::from(neighbor.peer).value)
        };
        if let Some(neighbor) = self.topics.interests.neighbors().find(leads_there)
            && let Some(id) = self.shared.forwarders.find(topic, subscriber_set)
        {
            self.shared
                .forwarders
                .readdress(cx, topic, id, subscriber_set, neighbor.peer);
        }
    }

    /// Sends on the messages that have waited for a bridge, and drops those that nobody wants.
    fn release_waiting(
        &mut self,
        host: &mut Host<'_>,
        bridge: &QueueName,
        to: Recipient,
        interests: &[Interest],
    ) {
        let awaited = &mut self.topics.interests.awaited;
        awaited.waiting.remove(bridge);
        awaited.found.remove(bridge);

        let topics = Vec::from_iter(self.shared.forwarders.topics(&Pattern::any()).cloned());
        for topic in &topics {
            if let Some(id) = self.shared.forwarders.find(topic, placeholder(bridge))
                && !self.try_readdress(host, topic, id, to, interests)
            {
                self.shared
                    .forwarders
                    .delete(host.cx, host.queues, id, DiscardReason::Unrouted);
            }
        }

        self.review();
    }

    /// Releases a topic's waiting messages if their bridge's peer has become reachable through
    /// another node. This must precede the creation of that route, which gets only later messages.
    pub(super) fn release_to_found_peers(&mut self, host: &mut Host<'_>, topic: &QueueName) {
        for (bridge, peer) in self.topics.interests.awaited.found.clone() {
            if let Some(id) = self.shared.forwarders.find(topic, placeholder(&bridge)) {
                let interests = self.topics.interests.by_way_of(peer, topic);
                let mut to = Recipient::direct(peer);
                if !self.topics.interests.awaited.runs_here(&bridge) {
                    to.next_hop = self.topics.interests.next_hop_to(peer).unwrap_or(peer);
                }
                self.try_readdress(host, topic, id, to, &interests);
            }
        }
    }

    /// Addresses the forwarder `id` to a peer, if that wants its messages and lacks them. Returns
    /// whether it does.
    fn try_readdress(
        &mut self,
        host: &mut Host<'_>,
        topic: &QueueName,
        id: QueueId,
        to: Recipient,
        interests: &[Interest],
    ) -> bool {
        let whole_peer = SubscriberSet::Broker(Tag::from(to.peer).value);
        let forwarders = &mut self.shared.forwarders;

        let is_wanted = interests
            .iter()
            .any(|interest| subscribes_to(&Pattern::of_topic(&interest.topic), topic));
        // Subscribers that another bridge leads to have got the messages that way.
        let has_other_route = interests
            .iter()
            .map(|interest| interest.subscriber_set)
            .chain([whole_peer])
            .any(|subscriber_set| forwarders.find(topic, subscriber_set).is_some());
        let is_empty = host
            .queues
            .get(id)
            .is_none_or(|queue| queue.capacity().occupancy().0 == 0);
        if !is_wanted || has_other_route || is_empty {
            return false;
        }

        forwarders.readdress(host.cx, topic, id, whole_peer, to.next_hop);
        // The forwarder has had no lane yet, but its pairings name the placeholder.
        self.by_queue.insert(id, Box::default());
        self.shared.visit_schedule.push(id);
        true
    }
}
