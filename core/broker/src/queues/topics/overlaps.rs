//! Overlapping members of a composite destination, such as `t.a.*,t.*.b`.
//!
//! Each member has a subscription. A topic feeds only the first that matches it, so the consumer gets one copy.

use super::{Topics, TopicsMut, subscribes_to};
use crate::topology::Topology;
use packhorse_model::{Pattern, QueueId, QueueKind, QueueName};

impl Topics {
    /// Returns whether an earlier member gets the messages of `topic` in place of this subscription.
    pub(super) fn is_preceded(&self, subscription: usize, topic: &QueueName) -> bool {
        self.preceding.get(&subscription).into_iter().flatten().any(|pattern| subscribes_to(pattern, topic))
    }
}

impl TopicsMut<'_> {
    /// Sets the patterns of the members that precede a subscription.
    pub(super) fn set_preceding(&mut self, id: QueueId, patterns: Vec<Pattern>) {
        let slot = self.driver.slots.find(id).expect("the subscription has a queue");
        if self.topics.preceding.get(&slot).map_or(patterns.is_empty(), |current| *current == patterns) {
            return;
        }
        self.topics.preceding.insert(slot, patterns);
        for source in self.topics.sources_of(&self.topics.bindings[&slot].topic) {
            let since = self.source_mut(source).targets.remove(&slot).map(|target| target.since);
            self.topics.feeds.entry(slot).or_default().remove(&source);
            self.connect_subscription(source, slot, since.unwrap_or(self.driver.slots[source].next_sequence()));
        }
    }

    /// Derives the preceding members of the recovered subscriptions from their names.
    pub(super) fn restore_overlaps(&mut self, topology: &Topology) {
        let ids = self.topics.bindings.keys().map(|slot| self.driver.slots[*slot].id());
        for id in ids.filter(|id| id.kind() == QueueKind::Subscription).collect::<Vec<_>>() {
            let subscriptions = topology.subscriptions();
            let Some(key) = subscriptions.by_id(id).and_then(|binding| binding.key.as_ref()) else { continue };
            let members = key.preceding_members().filter_map(|key| subscriptions.by_key(&key));
            self.set_preceding(id, members.map(|(_, binding)| binding.topic.clone()).collect());
        }
    }
}
