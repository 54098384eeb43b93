//! Keeps a queue empty while the cluster decides on its conditional deletion.
//!
//! A node *seals* its part of the queue when it agrees to the deletion. Sends then wait in memory,
//! unconfirmed. They fail if the queue is deleted, and go on if another node objects.
//!
//! Bridges and operators are told to try again. So are producers if too many sends wait. A send
//! that cannot be refused then enters the queue. If the deletion still succeeds, that send counts
//! as the first use of a new queue.

use super::limits::Rejection;
use super::publish::Publisher;
use super::slots::Admission;
use super::staged::fail_for_deletion;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::mail::{Attempt, Completion, Message};
use packhorse_model::{QueueId, QueueKind, SortedMap};
use packhorse_queue::Queue;
use packhorse_txn::Cause;

/// How long a seal lasts if the deleting node falls silent.
const TIMEOUT_US: u64 = 10_000_000;
/// The held messages of a queue may use this fraction of `limits.memory_bytes`.
const MEMORY_DIVISOR: u64 = 16;
/// Estimated memory of a held message without its body.
const OVERHEAD_BYTES: u64 = 256;
/// A new message raises both terms of [`arrivals`].
const ARRIVALS_PER_MESSAGE: u64 = 2;

#[derive(Debug, Default)]
struct Seal {
    /// The deletions that this node has agreed to.
    attempts: Vec<Attempt>,
    /// If the queue must be empty, the highest result of [`arrivals`] that the deletion covers.
    covered: Option<u64>,
    /// In monotonic microseconds.
    expires_us: u64,
    held: Vec<Message<'static>>,
    held_bytes: u64,
    /// A send that could neither wait nor be refused has entered the queue.
    has_overflowed: bool,
    /// The queue was sealed as empty while consumers held messages, as AMQP 0-9-1 allows.
    had_unacknowledged: bool,
}

#[derive(Debug, Default)]
pub(super) struct Seals(SortedMap<QueueId, Seal>);

/// Returns a number that changes whenever a message enters the queue. Sequence numbers alone would
/// miss a message that returns from another node to its old position.
pub fn arrivals(queue: &Queue) -> u64 {
    queue.entries().next_sequence() + queue.stats().enqueued_total
}

impl Seals {
    pub(super) fn contains(&self, id: QueueId) -> bool {
        self.0.contains_key(&id)
    }

    /// Returns whether a send that could neither wait nor be refused has entered a sealed queue.
    pub(super) fn has_overflowed(&self, id: QueueId) -> bool {
        self.0.get(&id).is_some_and(|seal| seal.has_overflowed)
    }

    /// Returns whether a queue that was sealed as empty has messages or prepared work that the
    /// deletion does not cover.
    pub(super) fn is_broken(&self, queue: &Queue) -> bool {
        let Some(Seal {
            covered: Some(covered),
            has_overflowed,
            had_unacknowledged,
            ..
        }) = self.0.get(&queue.id())
        else {
            return false;
        };

        // As for a subscription, a virtual topic's message counts as published after the deletion.
        let has_only_topic_copies = queue.id().has_virtual_topic() && !has_overflowed;
        let has_gained = arrivals(queue) > *covered && !has_only_topic_copies;
        has_gained || *had_unacknowledged || queue.in_doubt()
    }

    /// Returns whether a queue must stay empty until its deletion is decided.
    #[inline]
    pub(super) fn keeps_empty(&self, id: QueueId) -> bool {
        !self.0.is_empty() && self.0.get(&id).is_some_and(|seal| seal.covered.is_some())
    }

    /// Checks a sealed queue's copy of a message with several destinations. The copy cannot wait,
    /// because it would hold up the others, so it is refused if its producer will learn of that.
    #[cold]
    pub(super) fn check_copy(
        &mut self,
        queue: &Queue,
        copy: &Message<'_>,
    ) -> Result<(), Rejection> {
        if is_refusable(copy) {
            return Err(being_deleted(queue));
        }

        // If the deletion succeeds, this message counts as routed just after it.
        if let Some(Seal {
            covered: Some(covered),
            ..
        }) = self.0.get_mut(&queue.id())
        {
            *covered += ARRIVALS_PER_MESSAGE;
        }
        Ok(())
    }

    /// Returns when the first seal expires, in monotonic microseconds.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<u64> {
        if self.0.is_empty() {
            return None;
        }
        self.0.values().map(|seal| seal.expires_us).min()
    }
}

pub(super) fn being_deleted(queue: &Queue) -> Rejection {
    let text = format!(
        "queue \"{}\" is being deleted; send the message again",
        queue.name()
    );
    Rejection {
        error: Error::new(ErrorKind::NotJoined, text),
        cause: Cause::Unavailable,
    }
}

/// Returns whether a message waits for a confirm, and its producer would learn of a refusal.
pub(super) fn is_refusable(message: &Message<'_>) -> bool {
    let has_confirm = matches!(
        message.completion,
        Completion::Enqueue {
            confirm: Some(_),
            ..
        }
    );
    has_confirm && !message.pacing.is_unrefusable()
}

impl Publisher<'_> {
    /// Records that this node agrees to a deletion. With `if_empty`, sends wait from now on.
    pub fn seal(&mut self, cx: &mut Context, id: QueueId, attempt: Attempt, if_empty: bool) {
        let Some(slot) = self.driver.slots.find_live(id) else {
            return;
        };

        let seal = self.driver.seals.0.entry(id).or_default();
        seal.attempts.push(attempt);
        seal.expires_us = cx.now.mono_us + TIMEOUT_US;

        // A publisher cannot tell whether its message came just before or after the end of a
        // subscription, so nothing has to wait for that.
        if if_empty && id.kind() != QueueKind::Subscription {
            seal.covered = Some(arrivals(&self.driver.slots[slot]));
            seal.had_unacknowledged = self.driver.slots[slot].stats().acquired > 0;
            self.driver.slots.set_admission(slot, Admission::Sealed);

            // AMQP 0-9-1 deletes a queue despite uncommitted messages, which must stay so.
            for txn in self.driver.slots[slot].transactions().undecided() {
                fail_for_deletion(cx, id, txn);
            }
        }
    }

    /// Withdraws the agreement to a deletion that has failed.
    pub fn unseal(&mut self, cx: &mut Context, id: QueueId, attempt: Attempt) {
        let Some(seal) = self.driver.seals.0.get_mut(&id) else {
            return;
        };

        seal.attempts.retain(|other| *other != attempt);
        if seal.attempts.is_empty() {
            self.remove_seal(cx, id);
        }
    }

    pub(super) fn remove_seal(&mut self, cx: &mut Context, id: QueueId) {
        self.release_held(cx, id);
        self.driver.seals.0.remove(&id);
    }

    #[cold]
    pub(super) fn expire_seals(&mut self, cx: &mut Context, now_us: u64) {
        let seals = self.driver.seals.0.iter();
        let expired = seals.filter(|(_, seal)| seal.expires_us <= now_us);
        for id in Vec::from_iter(expired.map(|(id, _)| *id)) {
            self.remove_seal(cx, id);
        }
    }

    #[cold]
    pub(super) fn hold_for_seal(&mut self, cx: &mut Context, id: QueueId, message: Message<'_>) {
        let seal = self
            .driver
            .seals
            .0
            .get_mut(&id)
            .expect("the queue is sealed");
        seal.held_bytes += message.payload.bytes_in_memory() + OVERHEAD_BYTES;
        seal.held.push(message.into_owned());

        if seal.held_bytes <= cx.config.memory_bytes / MEMORY_DIVISOR {
            return;
        }

        let may_refuse = |message: &Message<'_>| {
            is_refusable(message) || matches!(message.completion, Completion::Stage(_))
        };
        let held = std::mem::take(&mut seal.held);
        seal.held_bytes = 0;
        seal.has_overflowed |= !held.iter().all(may_refuse);

        let slot = self.driver.slots.find(id).expect("a sealed queue exists");
        for mut message in held {
            if may_refuse(&message) {
                being_deleted(&self.driver.slots[slot]).send(cx, self.driver, id, &message);
            } else {
                self.publish_to(cx, slot, &mut message);
            }
        }
    }

    /// Publishes the held messages, which fails them if their queue was deleted.
    fn release_held(&mut self, cx: &mut Context, id: QueueId) {
        let Some(seal) = self.driver.seals.0.get_mut(&id) else {
            return;
        };
        seal.held_bytes = 0;
        let held = std::mem::take(&mut seal.held);

        if let Some(slot) = self.driver.slots.find_live(id) {
            self.driver.slots.set_admission(slot, Admission::Open);
        }
        for mut message in held {
            self.publish(cx, id, &mut message);
        }
    }
}
