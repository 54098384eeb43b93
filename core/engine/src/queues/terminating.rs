//! Removes this node's part of a queue that the cluster has deleted, or that has lost its clients.
//!
//! Usually the queue goes at once. If it has prepared work, or messages that must become dead
//! letters, it is terminating until they have left. That can take any time, so it gives
//! up its name first. To clients and lanes, a terminating queue is deleted.

use super::driver::Driver;
use super::retention::note_fetched;
use super::slots::Admission;
use super::staged::fail_for_deletion;
use super::{QueueSet, lapse_marks};
use crate::context::Context;
use crate::error::Error;
use crate::mail::{Body, DefinitionsMail, Eviction, FinalCount, REGISTRY, TopologyMail};
use crate::topology::Topology;
use packhorse_catalog::{DeclaredQueue, Disposal};
use packhorse_lane::wire::Wire;
use packhorse_model::{QueueId, QueueKind, Sequence, SortedMap, SortedSet};
use packhorse_queue::{DiscardReason, Queue};
use packhorse_store::{Meta, MetaKind};

/// Which messages of a terminating queue become dead letters.
#[derive(Clone, Copy, Debug)]
struct Letters {
    first: Sequence,
    is_persistent_only: bool,
}

#[derive(Debug, Default)]
pub(super) struct Evictions {
    /// The evictions that wait for their queue's earlier dead letters to leave.
    postponed: Vec<Eviction>,
    /// The terminating queues that still have their name. The name may be that of their own
    /// dead-letter queue, so no message leaves yet.
    named: SortedMap<QueueId, Letters>,
    terminating: SortedSet<QueueId>,
}

impl Evictions {
    pub(super) fn terminating(&self) -> impl Iterator<Item = QueueId> {
        self.terminating.iter().copied()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.postponed.is_empty() && self.terminating.is_empty()
    }
}

/// The evictions, with the queues that they change.
pub(super) struct EvictionsMut<'a> {
    pub(super) evictions: &'a mut Evictions,
    pub(super) driver: &'a mut Driver,
}

fn count_messages(queue: &Queue) -> u64 {
    let stats = queue.stats();
    (stats.depth + stats.staged).saturating_sub(queue.transactions().rolling_back())
}

fn has_messages(queue: &Queue) -> bool {
    count_messages(queue) > 0
}

/// Carries out evictions. It borrows the whole [`QueueSet`], because it deletes queues.
pub struct Evictor<'a> {
    pub(super) queues: &'a mut QueueSet,
    pub(super) cx: &'a mut Context,
    pub(super) topology: &'a Topology,
}

impl Evictor<'_> {
    /// Removes a queue of this shard. The registry gets `Settled` when the name is free, or `Kept`.
    pub fn evict(&mut self, eviction: Eviction) {
        let id = eviction.queue;
        let Some(slot) = self.queues.driver().slots.find_live(id) else {
            return;
        };
        if self.queues.lifecycle().must_postpone_deletion(self.cx, id) {
            return self
                .queues
                .evictions_mut()
                .evictions
                .postponed
                .push(eviction);
        }

        let slots = &self.queues.driver().slots;
        let queue = &slots[slot];
        let first_letter = match self.disposal_of(queue, eviction.disposal) {
            Disposal::Keep if !queue.activity().is_unused() || self.queues.is_referenced(queue) => {
                self.queues.lifecycle().withdraw_deletion(self.cx, id);
                self.queues.publisher().remove_seal(self.cx, id);
                return self
                    .cx
                    .outbox
                    .send(REGISTRY, DefinitionsMail::Kept(id).into());
            }
            Disposal::Keep | Disposal::DeadLetter => 0,
            Disposal::Discard if eviction.is_own => queue.entries().next_sequence(),
            Disposal::Discard => lapse_marks::first_uncovered(self.cx, slots, slot),
        };

        let has_letters = first_letter < queue.entries().next_sequence() && has_messages(queue);
        // JMS lets a transaction commit although it has consumed from an ended subscription.
        let has_work = queue.in_doubt()
            || self.queues.has_record_in_flight(id)
            || (id.kind() == QueueKind::Subscription && queue.has_work_in_progress());

        self.report_final_count(slot);
        if has_letters || has_work {
            self.make_terminating(slot, first_letter);
        } else {
            self.queues.lifecycle().delete(self.cx, id, eviction.reason);
        }
        self.queues.publisher().remove_seal(self.cx, id);
    }

    fn report_final_count(&mut self, slot: usize) {
        let queue = &self.queues.driver().slots[slot];
        let id = queue.id();
        let mut all = count_messages(queue);
        if id.kind() == QueueKind::Topic {
            let topics = self.queues.topics();
            for subscription in topics.exact_subscriptions(queue.name()) {
                if subscription.is_transient()
                    && let Some((_, (backlog, _))) = topics.describe(subscription)
                {
                    all += backlog;
                }
            }
        }

        let counts = self.queues.consumers(self.cx).queue_counts(id);
        let ready = counts.map_or(0, |counts| counts.messages);
        let mail = DefinitionsMail::Evicted(id, FinalCount { all, ready });
        self.cx.outbox.send(REGISTRY, mail.into());
    }

    /// Adjusts the cluster's disposal to what this node knows of the queue.
    fn disposal_of(&self, queue: &Queue, decided: Disposal) -> Disposal {
        let seals = &self.queues.driver().seals;
        // On a node that was cut off, the seal may be that of an earlier attempt.
        let has_agreed = seals.contains(queue.id()) && self.cx.is_current();

        if decided == Disposal::DeadLetter && has_agreed && !seals.is_broken(queue) {
            return Disposal::Discard;
        }

        // The messages of an exclusive queue must not pass to the next user of its name.
        let has_late_sends = seals.has_overflowed(queue.id()) && has_messages(queue);
        if decided == Disposal::DeadLetter
            && has_late_sends
            && !self.topology.was_exclusive(queue.id())
        {
            return Disposal::Keep;
        }
        decided
    }

    fn make_terminating(&mut self, slot: usize, first_letter: Sequence) {
        let Evictor {
            queues,
            cx,
            topology,
        } = self;
        let queue = &queues.driver().slots[slot];
        let id = queue.id();
        let declared = topology.queue_in_force(queue.name().as_str());
        let letters = Letters {
            first: first_letter,
            is_persistent_only: id.kind() == QueueKind::Queue
                && declared.is_some_and(DeclaredQueue::ends_with_clients),
        };

        cx.outbox.warn(format!(
            "{} \"{}\" was deleted, but has messages or transactions on this node; messages that \
             the deletion did not cover become dead letters",
            id.kind(),
            queue.name()
        ));

        queues.record_in_transit(cx, slot, first_letter);
        let queue = &queues.driver().slots[slot];

        if id.kind() != QueueKind::Subscription {
            for txn in queue
                .transactions()
                .undecided()
                .filter(|txn| queue.transactions().is_open(*txn))
            {
                fail_for_deletion(cx, id, txn);
            }
        }
        note_fetched(cx, &mut queues.evictions_mut().driver.slots[slot]);
        queues.consumers(cx).evict_all(slot, &Error::deleted());
        queues
            .evictions_mut()
            .driver
            .change(cx, id, |queue, turn, out| {
                queue.lanes_mut().reclaim_all(turn, out)
            });
        close(queues, cx, slot, letters);

        cx.storage.set_meta(
            MetaKind::Terminating,
            id.encode(),
            Some(first_letter.encode()),
        );
        cx.send_when_durable(cx.shard(), Body::Topology(TopologyMail::Terminating(id)));
    }

    /// Continues the evictions after a dispatch.
    #[cold]
    pub(super) fn resume(&mut self) {
        for eviction in std::mem::take(&mut self.queues.evictions_mut().evictions.postponed) {
            self.evict(eviction);
        }

        let Evictor {
            queues,
            cx,
            topology,
        } = self;
        let named = &mut queues.evictions_mut().evictions.named;
        let nameless = Vec::from_iter(named.extract_if(.., |id, _| topology.is_terminating(*id)));
        for (id, letters) in nameless {
            let deleter = queues.lifecycle().deleter_of(id);
            queues.evictions_mut().driver.change(cx, id, |queue, _, _| {
                queue
                    .remove_as(&deleter)
                    .salvage(letters.first, letters.is_persistent_only)
            });
        }

        let EvictionsMut { evictions, driver } = queues.evictions_mut();
        let is_empty = |queue: &Queue| {
            !has_messages(queue) && queue.transactions().undecided().next().is_none()
        };
        let finished = evictions.terminating.iter().copied().filter(|id| {
            topology.is_terminating(*id)
                && driver.slots.get(*id).is_none_or(is_empty)
                && !driver.staged.has_record_in_flight(*id)
        });
        for id in Vec::from_iter(finished) {
            queues.evictions_mut().evictions.terminating.remove(&id);
            queues
                .lifecycle()
                .delete(cx, id, DiscardReason::QueueDeleted);
            cx.storage
                .set_meta(MetaKind::Terminating, id.encode(), None);
        }
    }
}

/// Marks a queue as terminating in this shard's memory.
fn close(queues: &mut QueueSet, cx: &mut Context, slot: usize, letters: Letters) {
    let EvictionsMut { evictions, driver } = queues.evictions_mut();
    let id = driver.slots[slot].id();
    driver.slots.set_admission(slot, Admission::Terminating);
    evictions.terminating.insert(id);
    evictions.named.insert(id, letters);

    queues.lifecycle().disconnect(cx, slot);
}

/// Restores a terminating queue. Every shard must do so, because it frees the name.
pub(super) fn recover(
    queues: &mut QueueSet,
    cx: &mut Context,
    topology: &mut Topology,
    meta: &Meta,
) {
    let Some((id, first_letter)) = lapse_marks::decode(meta) else {
        return;
    };

    topology.free_name(cx, id);
    if let Some(slot) = queues.driver().slots.find(id) {
        let letters = Letters {
            first: first_letter,
            is_persistent_only: false,
        };
        close(queues, cx, slot, letters);
    } else if cx.owns(id) {
        cx.storage
            .set_meta(MetaKind::Terminating, id.encode(), None);
    }
}
