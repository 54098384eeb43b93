//! Overlapping members of a composite destination, such as `t.a.*,t.*.b`.
//!
//! Each member has a subscription. A topic feeds only the first that matches it, so the consumer gets one copy.

use super::TopicsMut;
use crate::topology::Topology;
use packhorse_model::{Pattern, QueueId};

impl TopicsMut<'_> {
    /// Sets the patterns of the members that precede a subscription.
    pub(super) fn set_preceding(&mut self, id: QueueId, patterns: Vec<Pattern>) {
        let queue = self.topics.bound.get_mut(&id).expect("the subscription is bound");
        if queue.preceding == patterns {
            return;
        }
        queue.preceding = patterns;
        for source in self.topics.sources.matching(&queue.binding.topic) {
            let since = self.source_mut(source).targets.remove(&id).map(|target| target.since);
            self.topics.feeds.entry(id).or_default().remove(&source);
            self.connect_subscription(source, id, since.unwrap_or(self.driver.slots[source].next_sequence()));
        }
    }

    /// Derives the preceding members of the recovered subscriptions from their names.
    pub(super) fn restore_overlaps(&mut self, topology: &Topology) {
        let subscriptions = topology.subscriptions();
        for (id, key) in subscriptions.iter().filter_map(|(id, binding)| Some((id, binding.key.as_ref()?))) {
            let members = key.preceding_members().filter_map(|key| subscriptions.by_key(&key));
            self.set_preceding(id, members.map(|(_, binding)| binding.topic.clone()).collect());
        }
    }
}
