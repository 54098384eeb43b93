//! Remembers which messages a node accepted while it was not current. The cluster may have deleted
//! their queue before they arrived, so that deletion must not discard them.
//!
//! Each queue is marked with its next sequence number at the last time that the node was current.
//! The mark is stored in the batch of the first message beyond it. A queue without a stored mark
//! therefore has no such message after a restart.

use super::slots::Slots;
use crate::context::Context;
use packhorse_lane::wire::Wire;
use packhorse_model::{QueueId, QueueKind, Sequence, SortedSet};
use packhorse_queue::Queue;
use packhorse_store::{Meta, MetaKind};

#[derive(Debug, Default)]
pub(super) struct LapseMarks {
    /// The queues whose mark is stored.
    stored: SortedSet<QueueId>,
}

/// Returns whether this node knows of every deletion whose client has stopped waiting. A node that
/// was started without its cluster does not, and neither does one that has lost the majority.
#[inline]
fn knows_deletions(cx: &Context) -> bool {
    cx.network.cluster.is_some() && cx.is_current() && !cx.is_in_doubt()
}

/// Returns the first sequence number that a deletion which arrives now does not cover.
pub(super) fn first_uncovered(cx: &Context, slots: &Slots, slot: usize) -> Sequence {
    if knows_deletions(cx) {
        slots[slot].entries().next_sequence()
    } else {
        slots.lapse_mark(slot)
    }
}

impl LapseMarks {
    /// Advances or stores the mark of a queue that may have new messages.
    #[inline]
    pub(super) fn update(&mut self, cx: &mut Context, slots: &mut Slots, slot: usize) {
        let next = slots[slot].entries().next_sequence();
        if knows_deletions(cx) {
            slots.set_lapse_mark(slot, next);
        } else if next > slots.lapse_mark(slot) {
            self.store(cx, slots[slot].id(), slots.lapse_mark(slot));
        }
    }

    #[cold]
    fn store(&mut self, cx: &mut Context, id: QueueId, mark: Sequence) {
        let is_shared = !id.is_transient() && id.kind() != QueueKind::Forwarder;
        if is_shared && self.stored.insert(id) {
            cx.storage
                .set_meta(MetaKind::LapseMark, id.encode(), Some(mark.encode()));
        }
    }

    /// Removes the stored marks if the node is current again. Otherwise stores those of the queues
    /// that have changed since their dispatch.
    pub(super) fn end_turn(&mut self, cx: &mut Context, slots: &mut Slots) {
        if !knows_deletions(cx) {
            for id in Vec::from_iter(slots.ready_queues().map(Queue::id)) {
                self.update_by_id(cx, slots, id);
            }
            return;
        }

        while let Some(&id) = self.stored.first() {
            self.remove_queue(cx, id);
            self.update_by_id(cx, slots, id);
        }
    }

    fn update_by_id(&mut self, cx: &mut Context, slots: &mut Slots, id: QueueId) {
        if let Some(slot) = slots.find(id) {
            self.update(cx, slots, slot);
        }
    }

    pub(super) fn remove_queue(&mut self, cx: &mut Context, id: QueueId) {
        if self.stored.remove(&id) {
            cx.storage.set_meta(MetaKind::LapseMark, id.encode(), None);
        }
    }

    pub(super) fn recover(&mut self, cx: &Context, slots: &mut Slots, meta: &Meta) {
        let Some((id, mark)) = decode(meta).filter(|(id, _)| cx.owns(*id)) else {
            return;
        };

        self.stored.insert(id);
        if let Some(slot) = slots.find(id) {
            slots.set_lapse_mark(slot, mark);
        }
    }
}

/// Decodes a queue's stored sequence number. An unreadable one counts as 0, which discards nothing.
pub(super) fn decode(meta: &Meta) -> Option<(QueueId, Sequence)> {
    let id = QueueId::decode(&meta.key).ok()?;
    let sequence = Sequence::decode(meta.value.as_ref()?).unwrap_or(0);
    Some((id, sequence))
}
