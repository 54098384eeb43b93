//! Finds out which duplicate id a message holds, and frees the id when the message leaves for another
//! queue. An application can then send a dead letter back, which may be its only copy.
//!
//! Neither entries nor the store link a message to its id. So the id is read from the message when
//! that is delivered or relocated, and only in queues where it may be remembered.

use super::contents::Prefixes;
use super::driver::Driver;
use super::remote_homes::RemoteHomes;
use super::slots::Slots;
use crate::context::Context;
use crate::mail::{Body, IdsMail, LanesMail, QueuesMail, REGISTRY, Request};
use crate::topology::virtual_topic_of;
use packhorse_content::{may_have_been_delayed, stored_duplicate_id};
use packhorse_model::{
    Content, DELAY_QUEUE, DuplicateId, EntryKey, Head, QueueId, QueueKind, SortedMap, SortedSet,
};
use packhorse_queue::entry::State;
use packhorse_queue::{KnownIds, Queue};

/// The table of delivered messages is not swept while it has fewer entries than this.
const MIN_SWEEP: usize = 256;

/// The id that a stored message states.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldId {
    pub(super) id: DuplicateId,
    /// The queue of delayed messages may remember the id for this message.
    was_delayed: bool,
}

impl HeldId {
    /// Reads the id from the start of a message's content.
    pub(super) fn of(head: &Head, start: &[u8]) -> Option<HeldId> {
        Some(HeldId {
            id: stored_duplicate_id(head, start)?,
            was_delayed: may_have_been_delayed(head, start),
        })
    }
}

/// The ids of this shard's delivered messages, as [stems](DuplicateId::stem).
#[derive(Debug, Default)]
pub(super) struct IdHolders {
    /// Includes messages that were settled since the last sweep.
    delivered: SortedMap<EntryKey, HeldId>,
    /// The ids in `delivered`.
    ids: SortedSet<DuplicateId>,
    /// The size of `delivered` after the last sweep.
    swept_len: usize,
    /// Some topic of this broker has remembered an id.
    pub(super) topics_have_ids: bool,
    /// The queue of delayed messages, once it has remembered an id.
    pub(super) delay_queue: Option<QueueId>,
}

/// The content that must be read before a message's id is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Missing {
    /// The caller must load the body.
    Body,
    /// The start of the file has been requested.
    Prefix,
}

/// Returns the id that a message states, if enough of it is in memory.
pub(super) fn read_id(
    cx: &mut Context,
    prefixes: &mut Prefixes,
    key: EntryKey,
    head: &Head,
    content: Content,
) -> Result<Option<HeldId>, Missing> {
    let start = match content {
        Content::Body(place) => cx.storage.cache().look(place).ok_or(Missing::Body)?,
        Content::Large { id, length } => {
            prefixes.fetch(cx, key, id, length).ok_or(Missing::Prefix)?
        }
    };
    Ok(HeldId::of(head, start))
}

fn is_with_consumer(slots: &Slots, key: EntryKey) -> bool {
    let entry = slots
        .get(key.queue)
        .and_then(|queue| queue.indexed().entry(key.sequence));
    entry.is_some_and(|entry| matches!(entry.state, State::Acquired | State::Removing))
}

impl IdHolders {
    /// Returns whether the id of a queue's message may be remembered: by the queue, by its home node,
    /// by a topic that feeds it, or by the queue of delayed messages.
    #[inline]
    pub(super) fn may_hold_ids(&self, queue: &mut Queue, homes: &RemoteHomes) -> bool {
        self.delay_queue.is_some()
            || homes.contains(queue.id())
            || self.is_fed_ids(queue)
            || !KnownIds::from(queue).is_empty()
    }

    #[inline]
    fn is_fed_ids(&self, queue: &Queue) -> bool {
        self.topics_have_ids
            && (queue.id().kind() == QueueKind::Subscription
                || virtual_topic_of(queue.name()).is_some())
    }

    /// Tells all shards, once, if `queue` remembers the ids of messages that go on to other queues.
    pub(super) fn on_new_id(&mut self, cx: &mut Context, queue: &Queue) {
        let id = queue.id();
        if id.kind() == QueueKind::Topic && !self.topics_have_ids {
            self.topics_have_ids = true;
            cx.outbox.send_to_others(|| IdsMail::TopicHasIds.into());
        }
        if queue.name().as_str() == DELAY_QUEUE && self.delay_queue != Some(id) {
            self.delay_queue = Some(id);
            cx.outbox
                .send_to_others(|| IdsMail::DelayQueueHasIds(id).into());
        }
    }

    /// Notes the id of a message that a consumer has got. For a large message this must be called
    /// again when its prefix has been read.
    #[cold]
    pub(super) fn on_delivered(
        &mut self,
        cx: &mut Context,
        slots: &Slots,
        prefixes: &mut Prefixes,
        key: EntryKey,
    ) {
        let Some(entry) = slots
            .get(key.queue)
            .and_then(|queue| queue.indexed().entry(key.sequence))
        else {
            return;
        };
        if entry.state != State::Acquired {
            return;
        }
        let Ok(Some(mut held)) = read_id(cx, prefixes, key, &entry.head, entry.content) else {
            return;
        };

        if self.delivered.len() >= MIN_SWEEP.max(2 * self.swept_len) {
            self.sweep(slots);
        }
        held.id = held.id.stem();
        self.delivered.insert(key, held);
        self.ids.insert(held.id);
    }

    fn sweep(&mut self, slots: &Slots) {
        self.delivered
            .retain(|key, _| is_with_consumer(slots, *key));
        self.swept_len = self.delivered.len();

        self.ids.clear();
        for held in self.delivered.values() {
            self.ids.insert(held.id);
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.delivered.is_empty()
    }

    pub(super) fn id_of(&self, key: EntryKey) -> Option<HeldId> {
        self.delivered.get(&key).copied()
    }

    /// Returns whether a message with this id is with a consumer, or has lately been.
    pub(super) fn is_delivered(&self, id: DuplicateId) -> bool {
        self.ids.contains(&id.stem())
    }
}

impl Driver {
    /// Frees the id of a message that leaves `queue`, wherever it may be remembered.
    pub(super) fn free_id(&mut self, cx: &mut Context, queue: QueueId, held: HeldId) {
        let Some(slot) = self.slots.find(queue) else {
            return;
        };

        let id = held.id;
        self.forget_id(cx, slot, id);
        if self.id_holders.is_fed_ids(&self.slots[slot]) {
            cx.outbox
                .send(REGISTRY, IdsMail::FreeInTopics(queue, id).into());
        }
        if held.was_delayed
            && let Some(queue) = self.id_holders.delay_queue
        {
            let request = Request::FreeId(id);
            let mail = Body::Queues(QueuesMail::Request { queue, request });
            cx.outbox.send(cx.outbox.owner(queue), mail);
        }
        free_on_other_nodes(cx, queue, id);
    }

    pub(super) fn forget_id(&mut self, cx: &mut Context, slot: usize, id: DuplicateId) {
        KnownIds::from(&mut self.slots[slot]).free(id, &mut cx.storage.turn(cx.now));
    }

    /// Continues with a large message whose prefix has been read, or has proved unreadable.
    pub(super) fn on_prefix_read(&mut self, cx: &mut Context, key: EntryKey, is_readable: bool) {
        if is_readable
            && let Some(slot) = self.slots.find(key.queue)
            && self
                .id_holders
                .may_hold_ids(&mut self.slots[slot], &self.remote_homes)
        {
            self.id_holders
                .on_delivered(cx, &self.slots, &mut self.prefixes, key);
        }
        self.resume_after_prefix(cx, key, is_readable);
    }
}

/// In a cluster, the node that took a message and its queue's home remember its id too.
pub(super) fn free_on_other_nodes(cx: &mut Context, queue: QueueId, id: DuplicateId) {
    if cx.network.cluster.is_some() {
        cx.outbox.post(Body::Lanes(LanesMail::IdFreed(queue, id)));
    }
}
