//! Adds queues to a shard, and deletes them.

use super::auto_delete::AutoDelete;
use super::backpressure::Backpressure;
use super::deletions::PostponedDeletions;
use super::driver::Driver;
use super::lapse_marks::LapseMarks;
use super::memory::Memory;
use super::operator::Operator;
use super::rates::Meters;
use super::retention::{Lists, Retention};
use super::retired::Retired;
use super::slots::Admission;
use super::temporary::Temporaries;
use super::topics::{Topics, TopicsMut};
use super::unchecked_ids::UncheckedIds;
use super::watch::Watches;
use crate::context::Context;
use crate::mail::{AdminMail, Body, NewTemporary, QueueDefinition, ReplayMail, TopologyMail};
use crate::retained::Remover;
use crate::topology::{FIRST_RESERVE, Topology};
use packhorse_model::{QueueId, QueueKind, Sequence, SortedSet};
use packhorse_queue::{DiscardReason, Queue};

/// The owners that must learn of a new queue, or forget a deleted one.
pub struct Lifecycle<'a> {
    pub(super) driver: &'a mut Driver,
    pub(super) backpressure: &'a mut Backpressure,
    pub(super) topics: &'a mut Topics,
    pub(super) auto_delete: &'a mut AutoDelete,
    pub(super) unchecked_ids: &'a mut UncheckedIds,
    pub(super) watches: &'a mut Watches,
    pub(super) exclusive: &'a mut SortedSet<QueueId>,
    pub(super) lapse_marks: &'a mut LapseMarks,
    pub(super) memory: &'a mut Memory,
    pub(super) lists: &'a mut Lists,
    pub(super) meters: &'a mut Meters,
    pub(super) deletions: &'a mut PostponedDeletions,
    pub(super) retired: &'a mut Retired,
    pub(super) temporaries: &'a mut Temporaries,
}

impl Lifecycle<'_> {
    /// Adds a new or recovered queue that may use the sequence numbers from `next` to `reserved`.
    pub fn insert(
        &mut self,
        cx: &mut Context,
        topology: &Topology,
        queue: QueueDefinition,
        next: Sequence,
        reserved: Sequence,
    ) {
        let policy = topology.initial_policy(&cx.config, &queue);
        let QueueDefinition { id, name, settings } = queue;
        let is_dead_letter_queue =
            id.kind() == QueueKind::Queue && topology.is_dead_letter_queue(&cx.config, &name);
        let is_exclusive =
            topology.was_exclusive(id) || topology.exchanges().is_exclusive(name.as_str());
        if id.kind() == QueueKind::Queue && is_exclusive {
            self.exclusive.insert(id);
        }

        let mut queue = Queue::new(
            id,
            name,
            (*settings).clone(),
            next,
            reserved,
            is_dead_letter_queue,
        );
        queue.set_policy(topology.acting_policy(&cx.config, id, policy));
        queue.remember_ids(cx.config.duplicate_ids);
        self.lists.on_configured(cx, &queue);

        let slot = self.driver.slots.insert(queue);
        if id.kind() == QueueKind::Topic {
            self.topics_mut().add_topic(cx, slot);
        }
        if self.driver.slots[slot].policy().auto_delete {
            self.driver.slots.wake(slot);
        }
        self.watches.add_queue(id);
        self.watches.await_home(cx, self.driver, slot);
    }

    /// Adds a new queue of this shard, and tells all shards. Unless it is transient, its record
    /// must be durable.
    pub fn create(&mut self, cx: &mut Context, topology: &mut Topology, queue: QueueDefinition) {
        let reserved = if queue.id.is_transient() {
            Sequence::MAX
        } else {
            FIRST_RESERVE
        };
        self.insert(cx, topology, queue.clone(), 1, reserved);
        topology.announce(cx, &queue);
    }

    /// Creates a temporary destination, and tells the link that asked for it the result.
    pub(super) fn create_temporary(
        &mut self,
        cx: &mut Context,
        topology: &mut Topology,
        new: NewTemporary,
    ) {
        if let Some(predecessor) = topology.temporary(&new.name) {
            self.complete_temporary_deletion(cx, predecessor);
        }

        let slots = &self.driver.slots;
        if let Some((queue, announcement)) = self.temporaries.define(cx, topology, slots, new) {
            self.create(cx, topology, queue);
            announcement.send(cx);
        }
    }

    /// Creates a temporary destination only if the connection id in its alias is already reserved
    /// for its user. For an id that an earlier connection of another user has.
    pub fn create_contested_temporary(
        &mut self,
        cx: &mut Context,
        topology: &mut Topology,
        new: NewTemporary,
    ) {
        match self.temporaries.check_contested(&new) {
            Ok(()) => self.create_temporary(cx, topology, new),
            Err(error) => self.temporaries.refuse(cx, new.creator, error),
        }
    }

    /// Names the operator whose deletion of a queue is decided, and will follow as an eviction or as
    /// the end of a subscription. Purges and moves in the meantime have their own removers.
    pub fn announce_deletion(&mut self, id: QueueId, deleter: Remover) {
        if self.driver.slots.find(id).is_some() {
            self.deletions.announce(id, deleter);
        }
    }

    /// Takes back an announced deletion and its undo record, because the queue stays.
    pub(super) fn withdraw_deletion(&mut self, cx: &mut Context, id: QueueId) {
        if self.deletions.withdraw(id) {
            cx.outbox.post(ReplayMail::Kept(id).into());
        }
    }

    pub(super) fn deleter_of(&self, id: QueueId) -> Remover {
        self.deletions.deleter_of(id)
    }

    /// Returns whether the deletion of a queue must wait. If so, call it again when
    /// [`QueueSet::awaits_dead_letters`](super::QueueSet::awaits_dead_letters) has become false.
    pub fn must_postpone_deletion(&mut self, cx: &Context, id: QueueId) -> bool {
        self.deletions
            .must_postpone(&self.driver.slots, id, cx.broker_ms())
    }

    /// Deletes a queue, and discards its messages for `reason`.
    ///
    /// The queue leaves memory at once, because it must write nothing after its deletion record.
    /// Its name becomes free when that record is durable.
    pub fn delete(&mut self, cx: &mut Context, id: QueueId, reason: DiscardReason) {
        let deleter = self.deleter_of(id);
        self.delete_as(cx, id, reason, &deleter);
    }

    /// As [`Lifecycle::delete`], for a deletion that was not announced.
    pub fn delete_as(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        reason: DiscardReason,
        deleter: &Remover,
    ) {
        self.delete_explained(cx, id, reason, reason.description(), deleter);
    }

    /// As [`Lifecycle::delete`], with a more specific explanation for the log.
    fn delete_explained(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        reason: DiscardReason,
        why: &str,
        deleter: &Remover,
    ) {
        let driver = &mut *self.driver;
        Operator { driver, cx }.set_paused(id, false);
        let Some(slot) = self.driver.slots.begin_deletion(id) else {
            return;
        };

        cx.report_deletion(&mut self.driver.slots[slot], reason, why);
        if self.driver.slots.admission(slot) != Admission::Terminating {
            self.disconnect(cx, slot);
        }

        let mut retention = Retention {
            lists: self.lists,
            driver: self.driver,
            cx,
        };
        retention.delete_queue(slot, reason, deleter);
        if let Some(paging) = &mut self.driver.paging {
            paging.remove_queue(cx, slot, id);
        }

        self.driver.slots.remove(slot);

        // The slot will be reused, so every owner must forget the queue.
        self.memory.remove_queue(cx, slot);
        self.meters.remove_queue(slot);
        self.auto_delete.remove_queue(slot);
        self.deletions.remove_queue(id);
        self.lapse_marks.remove_queue(cx, id);
        self.exclusive.remove(&id);
        self.unchecked_ids.remove_queue(&mut cx.storage, id);
        self.backpressure.capacity.remove_queue(slot);
        self.backpressure
            .waiting
            .remove_queue(cx, self.driver, slot, id);
        if let Some(tracer) = &mut self.driver.tracer {
            tracer.remove_queue(id, cx.now.wall_ms);
        }
        self.driver.subscribers.remove_queue(cx, slot, id);
        self.driver.relocations.remove_queue(cx, id);
        self.driver.staged.remove_queue(cx, id);

        if id.is_transient() {
            cx.outbox
                .send_to_all(|| Body::Topology(TopologyMail::Deleted(id)));
        } else {
            cx.send_when_durable(cx.shard(), Body::Topology(TopologyMail::Deleted(id)));
        }
    }

    /// Separates a deleted queue from its topics, producers, lanes and commands.
    pub(super) fn disconnect(&mut self, cx: &mut Context, slot: usize) {
        let id = self.driver.slots[slot].id();
        if id.belongs_to_topics() {
            self.topics_mut().remove_from_topics(cx, slot);
        }

        self.backpressure.overflows.end(cx, slot, id);
        self.backpressure.refusals.remove_queue(slot);
        self.watches.remove_queue(slot, id);

        let purges = self.driver.slots[slot].purges().collect();
        cx.outbox
            .post(Body::Admin(AdminMail::QueueDeleted(id, purges)));
        self.retired.add(&self.driver.slots[slot]);
    }

    /// Deletes a queue once its dead letters have left, and logs `why` if it has other messages.
    pub fn delete_temporary(&mut self, cx: &mut Context, id: QueueId, why: &str) {
        if self.must_postpone_deletion(cx, id) {
            self.deletions.add_temporary(id, why);
        } else {
            self.delete_explained(
                cx,
                id,
                DiscardReason::TemporaryEnded,
                why,
                &Remover::default(),
            );
        }
    }

    /// Carries out the postponed deletion of a temporary destination, either because its dead
    /// letters have left or because its name is needed again.
    fn complete_temporary_deletion(&mut self, cx: &mut Context, id: QueueId) {
        if let Some(why) = self.deletions.take_temporary(id) {
            self.delete_explained(
                cx,
                id,
                DiscardReason::TemporaryEnded,
                &why,
                &Remover::default(),
            );
        }
    }

    #[inline]
    pub(super) fn resume_temporary_deletions(&mut self, cx: &mut Context) {
        for id in self.deletions.finished_temporaries(&self.driver.slots) {
            self.complete_temporary_deletion(cx, id);
        }
    }

    fn topics_mut(&mut self) -> TopicsMut<'_> {
        TopicsMut {
            topics: self.topics,
            driver: self.driver,
        }
    }
}
