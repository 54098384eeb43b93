//! Stores the duplicate ids that a queue's home has yet to check, so that it also checks them after
//! this node's restart. Not every id can be read from its message.

use super::Lanes;
use packhorse_engine::context::Context;
use packhorse_engine::queues::{ForwardedSend, QueueSet};
use packhorse_lane::wire::Wire;
use packhorse_model::{DuplicateId, Identity, QueueId, Sequence};
use packhorse_queue::Queue;
use packhorse_store::{Meta, MetaKind};
use std::collections::VecDeque;

/// Duplicate ids, each with the sequence number of its message.
pub(super) type Ids = Vec<(Sequence, [u8; 16])>;

/// The keys of one queue's stored values. Each has the ids of one turn, and is named after the last
/// of their messages.
#[derive(Debug, Default)]
pub(super) struct ForwardedIds(VecDeque<(QueueId, Sequence)>);

impl ForwardedIds {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Stores the ids of the persistent messages among `sends`.
    pub(super) fn store(&mut self, cx: &mut Context, queue: &Queue, sends: &[ForwardedSend]) {
        let stored_id = |send: &ForwardedSend| {
            let Some(Identity::Id(id)) = send.identity else {
                return None;
            };
            let entry = queue.indexed().entry(send.sequence);
            let is_persistent = entry.is_none_or(|entry| entry.head.persistent());
            is_persistent.then_some((send.sequence, id.0))
        };

        let ids = Ids::from_iter(sends.iter().filter_map(stored_id));
        if let Some(last) = ids.iter().map(|(sequence, _)| *sequence).max() {
            let key = (queue.id(), last);
            cx.storage
                .set_meta(MetaKind::ForwardedIds, key.encode(), Some(ids.encode()));
            self.0.push_back(key);
        }
    }

    /// Deletes the values whose messages are all below `unsent`.
    pub(super) fn release(&mut self, cx: &mut Context, unsent: Sequence) {
        while let Some(key) = self.0.pop_front_if(|(_, last)| *last < unsent) {
            cx.storage
                .set_meta(MetaKind::ForwardedIds, key.encode(), None);
        }
    }
}

impl Lanes {
    /// Takes in a stored value, unless it belongs to a queue of another shard.
    pub fn recover_forwarded_ids(&mut self, cx: &Context, meta: &Meta) {
        if let Ok(key @ (queue, _)) = <(QueueId, Sequence)>::decode(&meta.key)
            && cx.owns(queue)
            && let Some(Ok(ids)) = meta.value.as_deref().map(Ids::decode)
        {
            self.recovered_ids.insert(key, ids);
        }
    }

    /// Gives the recovered ids to their queues. Call this before any message is enqueued.
    ///
    /// A new message may get the sequence number of one that has left, and must never inherit its id.
    /// So each value is written anew without such numbers.
    pub fn resume_forwarded_ids(&mut self, cx: &mut Context, queues: &QueueSet) {
        for (key @ (id, _), ids) in std::mem::take(&mut self.recovered_ids) {
            cx.storage
                .set_meta(MetaKind::ForwardedIds, key.encode(), None);
            let Some(queue) = queues.get(id) else {
                continue;
            };

            let sends = ids
                .into_iter()
                .filter(|(sequence, _)| *sequence < queue.entries().next_sequence())
                .map(|(sequence, id)| ForwardedSend {
                    sequence,
                    identity: Some(Identity::Id(DuplicateId(id))),
                    sender: None,
                });
            let unconfirmed = &mut self.by_queue.entry(id).or_default().unconfirmed;
            unconfirmed.add_sends(cx, Some(queue), &Vec::from_iter(sends));
            self.shared.visit_schedule.push(id);
        }
    }
}
