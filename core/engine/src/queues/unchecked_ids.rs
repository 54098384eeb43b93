//! The queues that have accepted a message without checking the duplicate id in its content.
//!
//! A rule's copy is checked under an id that depends on its source, and a row of the outbox is not
//! checked at all. A queue's home node sees only the id in the content, and would drop distinct
//! messages that share it. The lanes therefore exempt the messages of these queues from that check.
//! The home still checks an id that travels beside its message, unless it may have missed that the id
//! was freed. The lanes also exempt all messages that were stored by a version that did not mark queues.

use crate::context::Context;
use crate::mail::{Body, LanesMail, REGISTRY};
use crate::storage::Storage;
use packhorse_lane::wire::Wire;
use packhorse_model::{Head, QueueId, SortedMap, SortedSet};
use packhorse_store::{Meta, MetaKind, Recovered, RecoveredWork};

/// What a queue's home must not check. The number is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exemption {
    AllIds = 1,
    IdsInContent = 2,
}

/// A stored set of this shard's queues. A queue leaves it only by its deletion.
#[derive(Debug, Default)]
pub struct UncheckedIds {
    queues: SortedMap<QueueId, Exemption>,
    /// The broker time since which this store marks queues. It is stored under the empty key.
    marked_since_ms: Option<u64>,
    /// The queues in which the running recovery has found a delayed message.
    with_delayed: SortedSet<QueueId>,
    /// Registry only: when the marking began on each shard whose first marks are durable.
    begun_ms: Vec<u64>,
}

impl UncheckedIds {
    /// Returns whether a different message of the queue may state the same id as this one.
    pub fn covers(&self, queue: QueueId, head: &Head) -> bool {
        self.queues.contains_key(&queue) || head.arrived_ms < self.marked_since_ms.unwrap_or(0)
    }

    /// Returns whether the home must not even check the id under which this node took a message.
    pub fn covers_all(&self, queue: QueueId) -> bool {
        self.queues.get(&queue) == Some(&Exemption::AllIds)
    }

    /// Exempts the ids in the content of a queue's messages from its home's check, from now on.
    pub(super) fn add_queue(&mut self, storage: &mut Storage, queue: QueueId) {
        if !self.queues.contains_key(&queue) {
            self.exempt(storage, queue, Exemption::IdsInContent);
        }
    }

    /// Exempts all ids of a queue's messages from its home's check, from now on.
    pub fn exempt_all(&mut self, storage: &mut Storage, queue: QueueId) {
        if !self.covers_all(queue) {
            self.exempt(storage, queue, Exemption::AllIds);
        }
    }

    fn exempt(&mut self, storage: &mut Storage, queue: QueueId, exemption: Exemption) {
        self.queues.insert(queue, exemption);
        let value = vec![exemption as u8];
        storage.set_meta(MetaKind::UncheckedIds, queue.encode(), Some(value));
    }

    /// Restores a stored value, unless it marks a queue of another shard.
    pub fn recover(&mut self, cx: &Context, meta: &Meta) {
        if meta.key.is_empty() {
            let value = meta.value.as_deref().unwrap_or_default();
            self.marked_since_ms = u64::decode(value).ok();
        } else if let Ok(queue) = QueueId::decode(&meta.key)
            && cx.owns(queue)
        {
            let exemption = if meta.value.as_deref() == Some(&[Exemption::IdsInContent as u8]) {
                Exemption::IdsInContent
            } else {
                Exemption::AllIds
            };
            self.queues.insert(queue, exemption);
        }
    }

    /// Remembers the queue of a recovered item that contains a delayed message.
    pub fn note_delayed(&mut self, item: &Recovered) {
        let queue = match item {
            Recovered::Entry(entry) if entry.head.due_ms().is_some() => entry.key.queue,
            Recovered::Page(page) if page.levels.iter().any(|level| level.delayed > 0) => {
                page.queue
            }
            Recovered::BranchOp(branch) => match &branch.op {
                RecoveredWork::Enqueue { head, .. } if head.due_ms().is_some() => branch.queue,
                _ => return,
            },
            _ => return,
        };

        if !queue.is_transient() {
            self.with_delayed.insert(queue);
        }
    }

    /// Begins the marking, unless the store has done so before. `has_queues` is false for a new
    /// store.
    pub fn finish_recovery(&mut self, cx: &mut Context, has_queues: bool) {
        let with_delayed = std::mem::take(&mut self.with_delayed);
        if self.marked_since_ms.is_some() {
            return;
        }

        if !has_queues {
            self.marked_since_ms = Some(0);
            if cx.shard() == REGISTRY {
                store_start(cx, 0);
            }
            return;
        }

        // A delayed message counts as arriving when it falls due, so its time of arrival does not
        // show that it was stored before the marking began.
        for queue in with_delayed.iter() {
            self.add_queue(&mut cx.storage, *queue);
        }

        // The clock resumes at the time of the last write, which may be that of a message.
        let since_ms = cx.broker_ms() + 1;
        self.marked_since_ms = Some(since_ms);
        cx.send_when_durable(REGISTRY, Body::Lanes(LanesMail::MarksStored(since_ms)));
    }

    /// Stores when the marking began, once the first marks of all shards are durable. After a crash
    /// before that, the next start begins the marking again.
    pub fn on_marks_stored(&mut self, cx: &mut Context, since_ms: u64) {
        self.begun_ms.push(since_ms);
        if self.begun_ms.len() == usize::from(cx.config.shards)
            && let Some(latest_ms) = self.begun_ms.iter().max()
        {
            store_start(cx, *latest_ms);
        }
    }

    pub(super) fn remove_queue(&mut self, storage: &mut Storage, queue: QueueId) {
        if self.queues.remove(&queue).is_some() {
            storage.set_meta(MetaKind::UncheckedIds, queue.encode(), None);
        }
    }
}

fn store_start(cx: &mut Context, since_ms: u64) {
    cx.storage
        .set_meta(MetaKind::UncheckedIds, Vec::new(), Some(since_ms.encode()));
}
