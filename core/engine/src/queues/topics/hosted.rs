//! The subscriptions and virtual-topic queues whose messages are on this shard. The registry
//! decides when they are created and deleted.

use super::occupancy::Reporter;
use super::{Subscriptions, Topics, TopicsMut, is_bindable};
use crate::context::Context;
use crate::error::Error;
use crate::mail::{
    Answer, Body, Join, LanesMail, QueueDefinition, REGISTRY, TargetMail, TopologyMail,
};
use crate::topology::FIRST_RESERVE;
use packhorse_model::{BrokerId, QueueId, QueueKind, SortedMap, SortedSet};
use packhorse_queue::{DiscardReason, Queue};
use packhorse_store::Op;

#[derive(Debug, Default)]
pub(in crate::queues) struct Hosted {
    /// Unused on the registry, which sees its own queues.
    pub(super) reporter: Reporter,
    /// Subscriptions that have ended, but whose queues cannot be deleted yet because they have work
    /// in progress, such as an open transaction.
    ended: SortedMap<QueueId, DiscardReason>,
    /// The subscriptions that have a name and, if durable, a stored definition.
    ///
    /// This field and those below are copies of the registry's knowledge, for use on other shards.
    named: SortedSet<QueueId>,
    /// For each node whose list has arrived, the subscriptions that have another definition there.
    differing: SortedMap<BrokerId, SortedSet<QueueId>>,
    /// The producers that wait for a queue, by queue and topic.
    blocked: SortedMap<(QueueId, QueueId), u64>,
}

impl Hosted {
    /// Replaces the subscriptions that have another definition on `node`. `None` means that the
    /// node has disconnected. Returns those for which [`Hosted::may_pair`] may have changed.
    fn set_differing(
        &mut self,
        node: BrokerId,
        differing: Option<SortedSet<QueueId>>,
    ) -> Vec<QueueId> {
        let before = self.differing.remove(&node);
        let changed = match (&before, &differing) {
            (Some(before), Some(now)) => before
                .difference(now)
                .chain(now.difference(before))
                .copied()
                .collect(),
            // The node has come or gone, which affects every named subscription.
            _ => self.named.iter().copied().collect(),
        };

        if let Some(differing) = differing {
            self.differing.insert(node, differing);
        }
        changed
    }

    /// Returns whether a subscription may exchange messages with that of the same name on `node`.
    /// It may once the node's list has arrived, unless the two definitions differ.
    pub(super) fn may_pair(&self, id: QueueId, node: BrokerId) -> bool {
        self.named.contains(&id)
            && self
                .differing
                .get(&node)
                .is_some_and(|differing| !differing.contains(&id))
    }

    /// Deletes an ended subscription's queue after the dispatch that has completed its work.
    pub(super) fn on_dispatched(&self, cx: &mut Context, queue: &Queue) {
        if let Some(&reason) = self.ended.get(&queue.id())
            && !queue.has_work_in_progress()
        {
            cx.outbox.post(TargetMail::End(queue.id(), reason).into());
        }
    }

    pub(super) fn remove_queue(&mut self, slot: usize, id: QueueId) {
        self.reporter.remove_queue(slot);
        self.ended.remove(&id);
        self.named.remove(&id);
        for differing in self.differing.values_mut() {
            differing.remove(&id);
        }
        self.blocked
            .extract_if((id, QueueId(0))..=(id, QueueId(u64::MAX)), |_, _| true)
            .for_each(drop);
    }

    pub(super) fn transient_len(&self) -> usize {
        self.ended.len()
    }
}

impl Topics {
    /// Counts the producers on the registry that wait for a queue of this shard. Returns 0 on the
    /// registry itself.
    pub(in crate::queues) fn count_blocked_elsewhere(&self, id: QueueId) -> u64 {
        self.hosted
            .blocked
            .range((id, QueueId(0))..=(id, QueueId(u64::MAX)))
            .map(|(_, producers)| producers)
            .sum()
    }
}

/// Carries out the registry's decisions on the shard that owns the queue.
impl Subscriptions<'_> {
    pub(in crate::queues) fn on_target_mail(&mut self, mail: TargetMail) {
        let TopicsMut { topics, driver } = self.queues.topics_mut();
        let hosted = &mut topics.hosted;

        match mail {
            TargetMail::Create(queue) => self.create_hosted(queue),
            TargetMail::Announce(queue) => {
                self.topology.announce(self.cx, &queue);
                if driver.slots.find(queue.id).is_none() {
                    // The queue was deleted while its definition waited for the flush. No shard
                    // knew of it then, so the deletion must be announced again.
                    self.cx.send_when_durable(
                        self.cx.shard(),
                        Body::Topology(TopologyMail::Deleted(queue.id)),
                    );
                } else if self.cx.shard() != REGISTRY {
                    hosted.named.insert(queue.id);
                    self.cx
                        .outbox
                        .post(Body::Lanes(LanesMail::PairingsChanged(vec![queue.id])));
                }
            }
            TargetMail::Pair(id, differing) => {
                if id.is_transient() && driver.slots.find(id).is_some() {
                    hosted.named.insert(id);
                }
                for node in differing {
                    hosted.differing.entry(node).or_default().insert(id);
                }
                self.cx
                    .outbox
                    .post(Body::Lanes(LanesMail::PairingsChanged(vec![id])));
            }
            TargetMail::NodeList(node, differing) => {
                let changed = hosted.set_differing(node, differing);
                self.cx
                    .outbox
                    .post(Body::Lanes(LanesMail::PairingsChanged(changed)));
            }
            TargetMail::Subscribe(id, join) => {
                let Join {
                    from,
                    subscription,
                    options,
                    ..
                } = *join;
                self.queues
                    .consumers(self.cx)
                    .subscribe(id, from, subscription, options);
            }
            TargetMail::End(id, reason) => self.end_hosted(id, reason),
            TargetMail::Polled(id) => {
                if let Some(slot) = driver.slots.find(id) {
                    hosted.reporter.on_polled(self.cx, slot, id);
                }
            }
            TargetMail::Blocked {
                target,
                source,
                producers,
            } => {
                hosted.blocked.remove(&(target, source));
                if producers > 0 && driver.slots.find(target).is_some() {
                    hosted.blocked.insert((target, source), producers);
                }
            }
            TargetMail::Forward(to, body) => self.cx.outbox.send(to, *body),
        }
    }

    /// Completes the recovery of this shard's subscriptions. A queue whose subscription ended
    /// before the restart is deleted. The occupancy of the others is reported to the registry.
    pub(super) fn restore_hosted(&mut self) {
        let ids = self
            .queues
            .iter()
            .map(Queue::id)
            .filter(|id| is_bindable(*id));
        for id in ids.collect::<Vec<_>>() {
            let is_defined = self.topology.subscriptions().by_id(id).is_some();
            if id.kind() == QueueKind::Subscription && !is_defined {
                self.end_hosted(id, DiscardReason::Unsubscribed);
            } else if self.cx.shard() != REGISTRY {
                let TopicsMut { topics, driver } = self.queues.topics_mut();
                let hosted = &mut topics.hosted;
                let slot = driver.slots.find(id).expect("the queue was just listed");
                if is_defined {
                    hosted.named.insert(id);
                }
                hosted.reporter.report(self.cx);
                hosted.reporter.observe(self.cx, slot, &driver.slots[slot]);
            }
        }
    }

    fn create_hosted(&mut self, queue: QueueDefinition) {
        let QueueDefinition {
            id,
            ref name,
            ref settings,
        } = queue;
        if id.kind() != QueueKind::Subscription || id.is_transient() {
            return self
                .queues
                .lifecycle()
                .create(self.cx, self.topology, queue);
        }

        // The queue's own shard writes the creation record, so that it is stored before any other
        // record that this shard writes for the queue.
        let name = name.clone();
        let settings = (**settings).clone();
        self.cx.storage.batch().push(Op::QueueCreate {
            id,
            name,
            settings,
            reserved: FIRST_RESERVE,
        });
        self.queues
            .lifecycle()
            .insert(self.cx, self.topology, queue, 1, FIRST_RESERVE);
    }

    /// Deletes the queue of an ended subscription. If the queue has work in progress, only its
    /// consumers are closed now, and the deletion follows later.
    fn end_hosted(&mut self, id: QueueId, reason: DiscardReason) {
        let TopicsMut { topics, driver } = self.queues.topics_mut();
        let hosted = &mut topics.hosted;
        let Some(slot) = driver.slots.find(id) else {
            return;
        };
        if !driver.slots[slot].has_work_in_progress() {
            return self.queues.lifecycle().delete(self.cx, id, reason);
        }

        hosted.named.remove(&id);
        hosted.ended.insert(id, reason);
        for link in driver.subscribers.links_of(slot) {
            self.cx.outbox.answer(link, Answer::Ended(Error::deleted()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_subscription_leaves_the_lists_of_all_nodes() {
        let deleted = QueueId(1);
        let kept = QueueId(2);
        let nodes = [BrokerId([1; 16]), BrokerId([2; 16])];
        let set = |ids: &[QueueId]| SortedSet::from_iter(ids.iter().copied());
        let differing = SortedMap::from_iter([
            (nodes[0], set(&[deleted, kept])),
            (nodes[1], set(&[deleted])),
        ]);
        let mut hosted = Hosted {
            named: set(&[deleted, kept]),
            differing,
            ..Hosted::default()
        };
        hosted.remove_queue(0, deleted);
        assert_eq!(
            hosted.differing,
            SortedMap::from_iter([(nodes[0], set(&[kept])), (nodes[1], set(&[]))])
        );
        assert_eq!(nodes.map(|node| hosted.may_pair(kept, node)), [false, true]);
    }
}
