//! The durable and shared subscriptions on the other nodes of a cluster, and what they mean for
//! those on this node.

use super::{Subscriptions, TopicView, TopicsMut, announce};
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{Binding, ClientKey, Join, REGISTRY, TargetMail};
use crate::topology::{Topology, virtual_topic_of};
use packhorse_access::Right;
use packhorse_lane::wire::{NamedSubscription, Wire};
use packhorse_model::{BrokerId, QueueId, QueueName, ShardId, SortedMap, SortedSet, sort_by};
use packhorse_queue::DiscardReason;
use packhorse_routing::subscribes_to;
use packhorse_store::OtherNode;
use std::cell::LazyCell;

/// The latest list of named subscriptions from each other node.
#[derive(Debug, Default)]
pub(super) struct RemoteSubscriptions(SortedMap<BrokerId, Names>);

#[derive(Debug, Default)]
struct Names {
    is_connected: bool,
    by_key: SortedMap<u64, NamedSubscription>,
    /// For each no-local subscription, the client whose messages it excludes, by the digest of its
    /// definition. This is kept when the node disconnects, because messages are still collected for
    /// that node.
    no_local: SortedMap<u64, ClientKey>,
}

impl RemoteSubscriptions {
    pub(super) fn no_local(&self, definition: u64) -> Option<ClientKey> {
        self.0
            .values()
            .find_map(|names| names.no_local.get(&definition).copied())
    }

    /// Returns the digest of a subscription's name. Skips the hashing if no node has sent a list.
    fn lookup_key(&self, binding: &Binding) -> Option<u64> {
        if self.0.is_empty() {
            return None;
        }
        binding.key.as_ref().map(|key| key.digest())
    }

    fn with_key_of(&self, binding: &Binding) -> impl Iterator<Item = &NamedSubscription> {
        let key = self.lookup_key(binding);
        self.0
            .values()
            .filter_map(move |names| names.by_key.get(&key?))
    }

    /// Returns the nodes on which the name of this subscription has another definition.
    pub(super) fn differing(&self, binding: &Binding) -> impl Iterator<Item = BrokerId> {
        let key = self.lookup_key(binding);
        let differs = move |names: &Names| {
            key.and_then(|key| names.by_key.get(&key))
                .is_some_and(|other| Some(other.definition) != binding.digest())
        };
        self.0
            .iter()
            .filter(move |(_, names)| differs(names))
            .map(|(node, _)| *node)
    }

    fn is_active(&self, binding: &Binding) -> bool {
        self.with_key_of(binding)
            .any(|other| other.active && Some(other.definition) == binding.digest())
    }
}

impl TopicView<'_> {
    /// Lists this node's durable and shared subscriptions for another node. A subscription without
    /// a consumer is omitted if `is_known` says that the node knows it already.
    ///
    /// The list is cut to `max_bytes` when encoded. Subscriptions with consumers come first, so
    /// they are the last to be cut.
    pub fn named_subscriptions(
        self,
        max_bytes: usize,
        is_known: &dyn Fn(&Binding) -> bool,
    ) -> Vec<NamedSubscription> {
        let describe = |(id, binding): (QueueId, &Binding)| {
            Some(NamedSubscription {
                key: binding.key.as_ref()?.digest(),
                definition: binding.digest()?,
                topic: binding.topic.as_name().clone(),
                no_local: binding.no_local.map(|client| client.0),
                active: self.consumers(id) > 0,
            })
        };

        let listed = self
            .bindings()
            .filter(|(id, binding)| self.consumers(*id) > 0 || !is_known(binding));
        let mut names: Vec<_> = listed.filter_map(describe).collect();
        sort_by(&mut names, |a, b| b.active.cmp(&a.active));

        let mut bytes = 0;
        names.retain(|name| {
            bytes += name.encode().len();
            bytes <= max_bytes
        });
        names
    }

    /// Tells the other nodes that a subscription has gained its first consumer or lost its last.
    pub(super) fn announce_activity(self, cx: &mut Context, id: QueueId) {
        if cx.network.cluster.is_some()
            && let Some(binding) = self.binding(id)
            && binding.key.is_some()
        {
            announce(cx, binding.topic.clone());
        }
    }

    pub fn is_propagated(self, id: QueueId) -> bool {
        self.topics
            .bound
            .get(&id)
            .is_some_and(|queue| queue.is_propagated)
    }

    pub fn is_active_elsewhere(self, id: QueueId) -> bool {
        self.binding(id)
            .is_some_and(|binding| self.topics.elsewhere.is_active(binding))
    }

    /// Returns whether a message published to `topic` now would reach every matching subscription
    /// and virtual-topic queue that `nodes` have stored.
    pub fn reaches_all(self, topology: &Topology, topic: QueueId, nodes: &[OtherNode]) -> bool {
        let Some(slot) = self.driver.slots.find(topic) else {
            return false;
        };

        // The digests of the subscriptions that the topic feeds, directly or through a forwarder.
        let targets = self
            .driver
            .sources
            .get(slot)
            .into_iter()
            .flat_map(|source| source.targets.keys());
        let key_of = |target| {
            self.topics
                .stand_ins
                .get(target)
                .copied()
                .or_else(|| self.binding(*target)?.digest())
        };
        let keys = LazyCell::new(|| SortedSet::from_iter(targets.filter_map(key_of)));

        let matches = |pattern| subscribes_to(&pattern, self.driver.slots[slot].name());
        let is_unreached_subscription = |binding: Binding| {
            binding.digest().is_some_and(|key| !keys.contains(&key)) && matches(binding.topic)
        };
        let is_missing_virtual_queue = |name: QueueName| {
            virtual_topic_of(&name).is_some_and(matches)
                && topology.directory().by_name(name.as_str()).is_none()
        };

        for node in nodes {
            let mut subscriptions = node
                .subscriptions
                .iter()
                .filter_map(|stored| Binding::decode(stored).ok());
            let mut virtual_queues = node
                .virtual_queues
                .iter()
                .filter_map(|name| QueueName::new(name).ok());
            if subscriptions.any(is_unreached_subscription)
                || virtual_queues.any(is_missing_virtual_queue)
            {
                return false;
            }
        }
        true
    }

    /// Returns whether the subscription `id` may exchange messages with the subscription of the
    /// same name on `node`. It may not if the two have different definitions.
    pub fn may_pair(self, id: QueueId, node: BrokerId) -> bool {
        match self.binding(id) {
            Some(binding) => {
                binding.key.is_some()
                    && self
                        .topics
                        .elsewhere
                        .differing(binding)
                        .all(|other| other != node)
            }
            // Only the registry has the bindings. Other shards use what it has told them.
            None => self.topics.hosted.may_pair(id, node),
        }
    }

    /// Checks a request to join, replace or remove a subscription against the subscriptions of the
    /// same name on other nodes.
    pub(super) fn check_other_nodes(self, cx: &Context, join: &Join) -> Result<(), Error> {
        let Some(key) = &join.binding.key else {
            return Ok(());
        };

        for other in self.topics.elsewhere.with_key_of(&join.binding) {
            let differs = Some(other.definition) != join.binding.digest();
            if differs {
                cx.access
                    .authorize(&join.user, Right::Receive, other.topic.as_str())?;
            }

            // A lookup usually precedes a removal, and a different definition is a replacement.
            let needs_sole_use = join.is_lookup || (differs && join.binding.shared);
            if other.active && needs_sole_use {
                let text =
                    format!("{key} has an active consumer on another node, which must close first");
                return Err(Error::new(ErrorKind::Locked, text));
            }
        }
        Ok(())
    }
}

impl TopicsMut<'_> {
    pub fn set_propagated(&mut self, id: QueueId) {
        self.topics
            .bound
            .entry(id)
            .and_modify(|queue| queue.is_propagated = true);
    }
}

impl Subscriptions<'_> {
    /// Replaces the list of named subscriptions that `node` has. Returns the subscriptions of this
    /// shard for which [`TopicView::may_pair`] may now give another answer.
    pub fn set_names_of(&mut self, node: BrokerId, list: Vec<NamedSubscription>) -> Vec<QueueId> {
        let elsewhere = &mut self.queues.topics_mut().topics.elsewhere;
        let old = elsewhere.0.remove(&node).unwrap_or_default().by_key;
        let no_local = list
            .iter()
            .filter_map(|name| Some((name.definition, ClientKey(name.no_local?))))
            .collect();
        let new: SortedMap<_, _> = list.into_iter().map(|name| (name.key, name)).collect();

        let mut replaced = Vec::new();
        let mut changed = Vec::new();
        let mut differing = vec![SortedSet::new(); self.cx.config.shards.into()];
        for (id, binding) in self.queues.topics().bindings() {
            let (Some(key), Some(definition)) = (&binding.key, binding.digest()) else {
                continue;
            };
            let key = key.digest();

            // The other node's subscription of this name, if its definition differs.
            let before = old.get(&key).filter(|name| name.definition != definition);
            let now = new.get(&key).filter(|name| name.definition != definition);

            // The other node's definition replaces an unused local one only if a consumer has just
            // attached to it. Otherwise there is no telling which of the two is newer.
            let is_replaceable = !binding.is_durable();
            let has_new_consumer = now.is_some_and(|name| name.active) && now != before;
            if is_replaceable && has_new_consumer && self.queues.topics().consumers(id) == 0 {
                replaced.push(id);
            } else if before.is_some() != now.is_some() && self.cx.owns(id) {
                changed.push(id);
            }
            if now.is_some() {
                differing[usize::from(self.cx.outbox.owner(id).0)].insert(id);
            }
        }

        self.send_differing(node, differing);

        let names = Names {
            is_connected: true,
            by_key: new,
            no_local,
        };
        self.queues
            .topics_mut()
            .topics
            .elsewhere
            .0
            .insert(node, names);
        for id in replaced {
            self.end_subscription(id, DiscardReason::SubscriptionReplaced);
        }
        self.end_abandoned();
        changed
    }

    /// Tells each other shard which of its subscriptions have another definition on `node`.
    fn send_differing(&mut self, node: BrokerId, by_shard: Vec<SortedSet<QueueId>>) {
        for (differing, shard) in by_shard.into_iter().zip(0..) {
            if ShardId(shard) != REGISTRY {
                let list = TargetMail::NodeList(node, Some(differing));
                self.cx.outbox.send(ShardId(shard), list.into());
            }
        }
    }

    /// Forgets the consumers of the nodes that are not connected any more.
    pub fn retain_nodes(&mut self, connected: &SortedSet<BrokerId>) {
        let mut has_changed = false;
        let elsewhere = &mut self.queues.topics_mut().topics.elsewhere;
        elsewhere.0.retain(|node, names| {
            if names.is_connected && !connected.contains(node) {
                names.is_connected = false;
                has_changed |= !names.by_key.is_empty();
                names.by_key = SortedMap::new();
                self.cx
                    .outbox
                    .send_to_others(|| TargetMail::NodeList(*node, None).into());
            }
            names.is_connected || !names.no_local.is_empty()
        });

        if has_changed {
            self.end_abandoned();
        }
    }

    /// Ends the non-durable subscriptions that only held messages for consumers on other nodes,
    /// once those have left.
    fn end_abandoned(&mut self) {
        let topics = self.queues.topics();
        let mut abandoned = Vec::new();
        for (id, binding) in topics.bindings() {
            let is_shared_non_durable = binding.key.as_ref().is_some_and(|key| !key.durable);
            if is_shared_non_durable && topics.consumers(id) == 0 && !topics.is_active_elsewhere(id)
            {
                abandoned.push(id);
            }
        }

        for id in abandoned {
            self.end_subscription(id, DiscardReason::SubscriberLeft);
        }
    }
}
