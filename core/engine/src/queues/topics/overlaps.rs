//! Overlapping members of a composite destination, such as `t.a.*,t.*.b`.
//!
//! Each member has a subscription. A topic feeds only the first that matches it, so the consumer
//! gets one copy.

use super::TopicsMut;
use crate::mail::{MAX_MEMBERS, SubscriptionKey};
use crate::topology::Topology;
use packhorse_model::{Pattern, QueueId};

impl TopicsMut<'_> {
    /// Sets the patterns of the members that precede a subscription in its composite destination,
    /// and reconnects the subscription to the topics that none of them matches.
    pub(super) fn set_preceding(&mut self, id: QueueId, patterns: Vec<Pattern>) {
        let queue = self
            .topics
            .bound
            .get_mut(&id)
            .expect("the subscription is bound");
        if queue.preceding == patterns {
            return;
        }

        queue.preceding = patterns;
        for source in self.topics.sources.matching(&queue.binding.topic) {
            let old_target = self.source_mut(source).targets.remove(&id);
            self.topics.feeds.entry(id).or_default().remove(&source);

            // A topic that has not fed the subscription so far gives it only new messages.
            let since = match old_target {
                Some(target) => target.since,
                None => self.driver.slots[source].entries().next_sequence(),
            };
            self.connect_subscription(source, id, since);
        }
    }

    /// Recomputes the preceding patterns for every member of the composite destination that `id`
    /// belongs to. This is for a subscription copied from another node, where no consumer's request
    /// supplies them.
    pub(super) fn derive_overlaps(&mut self, topology: &Topology, id: QueueId) {
        let subscriptions = topology.subscriptions();
        let Some(key) = subscriptions
            .by_id(id)
            .and_then(|binding| binding.key.as_ref())
        else {
            return;
        };

        let first = key
            .preceding_members()
            .next()
            .unwrap_or_else(|| key.clone());
        let member = |index| {
            subscriptions.by_key(&SubscriptionKey::of_member(
                first.client_id.as_deref(),
                &first.name,
                index,
            ))
        };

        let mut preceding = Vec::new();
        for (id, binding) in (0..MAX_MEMBERS).map_while(member) {
            if self.topics.bound.contains_key(&id) {
                self.set_preceding(id, preceding.clone());
            }
            preceding.push(binding.topic.clone());
        }
    }

    /// Derives the preceding members of the recovered subscriptions from their names.
    pub(super) fn restore_overlaps(&mut self, topology: &Topology) {
        let subscriptions = topology.subscriptions();
        for (id, binding) in subscriptions.iter() {
            let Some(key) = &binding.key else { continue };
            let members = key
                .preceding_members()
                .filter_map(|key| subscriptions.by_key(&key));
            self.set_preceding(
                id,
                members.map(|(_, binding)| binding.topic.clone()).collect(),
            );
        }
    }
}
