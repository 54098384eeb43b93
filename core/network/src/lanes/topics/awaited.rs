//! Keeps topic messages for a bridge that has never connected. Registry only.
//!
//! Neither the peer nor its subscriptions are known yet, so the messages collect in forwarders with
//! a placeholder as their audience. The peer's first list of interests readdresses those. In a
//! cluster, that list can come through another node whose own connection was faster.

use crate::lanes::interests::Neighbor;
use crate::lanes::{Host, Lanes};
use packhorse_catalog::stable_hash;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Defined, Session};
use packhorse_lane::Tag;
use packhorse_lane::wire::{Audience, Interest, Terms, TopicFrame};
use packhorse_model::{BrokerId, Pattern, QueueId, QueueName, SortedMap, SortedSet};
use packhorse_queue::DiscardReason;
use packhorse_routing::subscribes_to;
use std::sync::Arc;

/// Stands for the peer of a bridge that has never connected.
const UNKNOWN_PEER: BrokerId = BrokerId([0; 16]);

#[derive(Debug, Default)]
pub(in crate::lanes) struct AwaitedBridges {
    /// The registry's report from which `waiting` was derived.
    defined: Option<Arc<Defined>>,
    waiting: SortedMap<QueueName, Terms>,
    /// The bridges whose peers have sent their interests in this run.
    answered: SortedSet<QueueName>,
    /// The peers that other nodes have found behind the waiting bridges.
    found: SortedMap<QueueName, BrokerId>,
}

/// Tells apart the bridges of one name that the files of two nodes define.
fn configured_address(cx: &Context, name: &QueueName) -> String {
    let mut bridges = cx.network.bridges.iter();
    let bridge = bridges.find(|bridge| bridge.name == name.as_str());
    bridge
        .map(|bridge| bridge.peer.to_string())
        .unwrap_or_default()
}

fn placeholder(bridge: &QueueName) -> Audience {
    Audience::Broker(stable_hash(bridge.as_str().as_bytes()))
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
        self.defined = Some(defined.clone());

        let is_defined = |bridge: &QueueName| defined.bridges.contains(bridge.as_str());
        self.answered.retain(is_defined);

        // Messages for a renamed bridge are still collected under its former name.
        let may_be_renamed = neighbors
            .any(|neighbor| neighbor.is_local && !neighbor.bridge.as_ref().is_some_and(is_defined));

        let before = std::mem::take(&mut self.waiting);
        for terms in &defined.awaited {
            if let Some(bridge) = &terms.bridge
                && !self.answered.contains(bridge)
                && !may_be_renamed
            {
                self.waiting.insert(bridge.clone(), terms.clone());
            }
        }
        self.found
            .retain(|bridge, _| self.waiting.contains_key(bridge));
        self.waiting != before
    }

    /// Returns the frames that tell other nodes where this one's bridges lead.
    pub(super) fn peer_frames<'a>(
        &self,
        cx: &Context,
        neighbors: impl Iterator<Item = &'a Neighbor>,
    ) -> Vec<TopicFrame> {
        let mut peers = self.found.clone();
        for neighbor in neighbors.filter(|neighbor| neighbor.is_local) {
            if let Some(bridge) = &neighbor.bridge {
                peers.insert(bridge.clone(), neighbor.peer);
            }
        }

        let frame = |(bridge, peer)| TopicFrame::BridgePeer {
            address: configured_address(cx, &bridge),
            bridge,
            peer,
        };
        peers.into_iter().map(frame).collect()
    }

    /// Takes in one of another node's [`AwaitedBridges::peer_frames`].
    pub(super) fn on_peer_found(
        &mut self,
        cx: &Context,
        bridge: QueueName,
        address: &str,
        peer: BrokerId,
    ) {
        if self.waiting.contains_key(&bridge) && configured_address(cx, &bridge) == address {
            self.found.insert(bridge, peer);
        }
    }

    /// Returns the awaited bridges that would carry a topic, each with its placeholder.
    pub(in crate::lanes) fn covering<'a>(
        &'a self,
        topic: &'a QueueName,
    ) -> impl Iterator<Item = (Neighbor, Audience)> + 'a {
        let covering = self.waiting.iter().filter(|(_, terms)| terms.covers(topic));
        covering.map(|(bridge, _)| {
            let neighbor = Neighbor {
                peer: UNKNOWN_PEER,
                bridge: Some(bridge.clone()),
                is_local: true,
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
            return false;
        };
        let awaited = &mut self.topics.interests.awaited;
        if !from.label.is_local || !awaited.answered.insert(bridge.clone()) {
            return false;
        }
        awaited.waiting.remove(bridge);
        awaited.found.remove(bridge);

        let topics = Vec::from_iter(self.shared.forwarders.topics(&Pattern::any()).cloned());
        for topic in &topics {
            if let Some(id) = self.shared.forwarders.find(topic, placeholder(bridge))
                && !self.try_readdress(host, topic, id, from.peer(), interests)
            {
                self.shared
                    .forwarders
                    .delete(host.cx, host.queues, id, DiscardReason::Unrouted);
            }
        }

        self.review();
        true
    }

    /// Releases a topic's waiting messages if their bridge's peer has become reachable through
    /// another node. This must precede the creation of that route, which gets only later messages.
    pub(super) fn release_to_found_peers(&mut self, host: &mut Host<'_>, topic: &QueueName) {
        for (bridge, peer) in self.topics.interests.awaited.found.clone() {
            if let Some(id) = self.shared.forwarders.find(topic, placeholder(&bridge)) {
                let interests = self.topics.interests.by_way_of(peer, topic);
                self.try_readdress(host, topic, id, peer, &interests);
            }
        }
    }

    /// Addresses the forwarder `id` to `peer`, if that wants its messages and lacks them. Returns
    /// whether it does.
    fn try_readdress(
        &mut self,
        host: &mut Host<'_>,
        topic: &QueueName,
        id: QueueId,
        peer: BrokerId,
        interests: &[Interest],
    ) -> bool {
        let whole_peer = Audience::Broker(Tag::from(peer).value);
        let forwarders = &mut self.shared.forwarders;

        let is_wanted = interests
            .iter()
            .any(|interest| subscribes_to(&Pattern::of_topic(&interest.topic), topic));
        // Subscribers that another bridge leads to have got the messages that way.
        let has_other_route = interests
            .iter()
            .map(|interest| interest.audience)
            .chain([whole_peer])
            .any(|audience| forwarders.find(topic, audience).is_some());
        let is_empty = host
            .queues
            .get(id)
            .is_none_or(|queue| queue.occupancy().0 == 0);
        if !is_wanted || has_other_route || is_empty {
            return false;
        }

        forwarders.readdress(host.cx, topic, id, whole_peer, peer);
        // The forwarder has had no lane yet, but its pairings name the placeholder.
        self.by_queue.insert(id, Box::default());
        self.shared.agenda.push(id);
        true
    }
}
