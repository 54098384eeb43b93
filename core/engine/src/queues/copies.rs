//! The queues' side of storing one message in several of them. [`crate::publish`] describes the
//! steps.

mod intake;

use super::driver::Driver;
use super::limits::Finality;
use super::publish::Publisher;
use super::remote_homes::{ForwardedSend, RefusableSender};
use crate::context::Context;
use crate::mail::{
    Answer, Completion, CopyVerdict, Message, Pacing, Payload, Receipt, RoundMail, RoutedSend,
};
use crate::publish::{LastRound, Outcome, SharedBody, annotate, send_to_targets};
use crate::topology::Route;
use packhorse_model::{EntryKey, Head, Identity, Overlay, QueueId, QueueKind, Sequence};
use packhorse_queue::{Enqueue, Input};

/// A queue of this shard that has checked its copy.
#[derive(Debug)]
pub(super) struct CheckedTarget {
    queue: QueueId,
    /// `None` if the queue was deleted.
    slot: Option<usize>,
    verdict: CopyVerdict,
}

/// Takes the copies of messages through the checks of their queues, and stores or reserves them.
pub struct Copier<'a> {
    pub(super) publisher: Publisher<'a>,
    /// A reused buffer, which is empty between messages.
    pub(super) checked: &'a mut Vec<CheckedTarget>,
}

impl Copier<'_> {
    /// Publishes a routed message to distinct queues or topics of any shard, and answers its
    /// producer. `last_round` belongs to that producer, and keeps its messages in order.
    pub fn publish(
        &mut self,
        cx: &mut Context,
        targets: &[Route],
        send: &RoutedSend,
        head: Head,
        payload: &Payload<'_>,
        last_round: &mut LastRound,
    ) {
        let rounds = &mut self.publisher.driver.rounds;
        let are_all_local = targets.iter().all(|target| cx.owns(target.queue));

        // Many clients open a new producer for every message, so a message also stays behind those
        // of other producers that have no position yet.
        let could_overtake = rounds.is_unfinished(*last_round) || rounds.has_unoffered();

        if are_all_local && !could_overtake {
            self.publish_locally(cx, targets, send, head, payload);
        } else {
            let queues = targets.iter().map(|target| target.queue);
            *last_round = rounds.add_routed(cx, send, head, payload, queues);
        }
    }

    fn publish_locally(
        &mut self,
        cx: &mut Context,
        targets: &[Route],
        send: &RoutedSend,
        head: Head,
        payload: &Payload<'_>,
    ) {
        let publisher = &mut self.publisher;
        let now_ms = cx.broker_ms();
        let copy_for = |queue| send.copy_for(queue, head, payload.clone(), now_ms);

        for &Route { queue, .. } in targets {
            let slot = publisher.driver.slots.find(queue);
            let verdict = check_copy(publisher, cx, slot, send, &mut copy_for(queue));
            self.checked.push(CheckedTarget {
                queue,
                slot,
                verdict,
            });
        }

        let verdicts = self
            .checked
            .iter()
            .map(|target| (target.queue, &target.verdict));
        let outcome = Outcome::decide(send.on_refusal, verdicts);
        if outcome.is_abandoned {
            self.checked.clear();
        }

        let mut body = SharedBody::default();
        let mut awaits_store = false;
        for target in self.checked.drain(..) {
            let Some(slot) = target.slot else { continue };
            let sequence = publisher.driver.slots[slot].entries().next_sequence();
            delay_confirm(
                publisher,
                cx,
                slot,
                sequence,
                &target.verdict,
                send,
                payload.length(),
            );

            if target.verdict.is_dead_lettered() {
                let mut copy = copy_for(target.queue);
                publisher.driver.slots[slot]
                    .entries()
                    .apply_durability(&mut copy.head);
                publisher.prepare(cx, slot, &mut copy);
                publisher.store_rejected(cx, slot, &copy, &mut body);
                awaits_store |= target.verdict.is_accepted();
            } else if target.verdict.is_accepted() {
                let mut copy = copy_for(target.queue);
                store_copy(publisher, cx, slot, &mut copy, &mut body);
                awaits_store |= copy.head.persistent();
            } else if matches!(target.verdict, CopyVerdict::Duplicate) {
                awaits_store = true;
            }
        }

        body.discard_if_unused(&mut cx.storage, payload);
        outcome.answer(cx, send, awaits_store);
    }

    pub(super) fn on_mail(&mut self, cx: &mut Context, mail: RoundMail) {
        let publisher = &mut self.publisher;
        match mail {
            RoundMail::Sequence(offers) => send_to_targets(&mut cx.outbox, offers),
            RoundMail::Offer(offer) => intake::reserve(publisher, cx, *offer),
            RoundMail::Votes { round, from, votes } => {
                publisher.driver.rounds.on_votes(cx, round, from, votes)
            }
            RoundMail::Release { round, abandoned } => {
                intake::release(publisher, cx, round, &abandoned)
            }
            RoundMail::Finished => publisher.driver.rounds.on_finished(cx),
        }
    }
}

/// Checks the copy of a routed message without storing it. `slot` is `None` for a deleted queue.
#[inline]
fn check_copy(
    publisher: &mut Publisher<'_>,
    cx: &mut Context,
    slot: Option<usize>,
    send: &RoutedSend,
    copy: &mut Message<'_>,
) -> CopyVerdict {
    let Some(slot) = slot else {
        return CopyVerdict::Deleted;
    };
    publisher.driver.slots[slot]
        .entries()
        .apply_durability(&mut copy.head);

    match publisher.check_routed(cx, slot, send, copy) {
        Ok(verdict) => verdict,
        Err(rejection) => {
            let queue = &publisher.driver.slots[slot];
            rejection.record(cx, Some(queue.name()), copy);
            if !rejection.leaves_dead_letter(cx, queue, copy) {
                CopyVerdict::Refused(Box::new(rejection.error))
            } else if send.pacing == Pacing::Rerouted {
                CopyVerdict::AcceptedAsDeadLetter
            } else {
                CopyVerdict::DeadLettered(Box::new(rejection.error))
            }
        }
    }
}

/// Stores the copy of a routed message that has passed [`check_copy`].
#[inline]
fn store_copy(
    publisher: &mut Publisher<'_>,
    cx: &mut Context,
    slot: usize,
    copy: &mut Message<'_>,
    body: &mut SharedBody,
) {
    publisher.driver.slots[slot]
        .entries()
        .apply_durability(&mut copy.head);
    publisher.prepare(cx, slot, copy);

    if publisher.driver.slots[slot].id().kind() == QueueKind::Topic {
        publisher.publish_to_topic(cx, slot, copy, body);
    } else {
        let driver = &mut *publisher.driver;
        enqueue_copy(cx, driver, slot, copy.head, &copy.payload, body, None);
        remember_identity(cx, driver, slot, copy);
    }
}

/// Gives a queue its own answer to send, if its verdict delays the confirm. The producer's shard
/// combines all answers to the message. `sequence` is that of the copy, if there is one.
#[inline]
fn delay_confirm(
    publisher: &mut Publisher<'_>,
    cx: &mut Context,
    slot: usize,
    sequence: Sequence,
    verdict: &CopyVerdict,
    send: &RoutedSend,
    length: u64,
) {
    if !verdict.delays_confirm() {
        return;
    }

    let mut completion = Completion::Enqueue {
        from: send.link,
        confirm: send.delayable_tag(),
    };
    if matches!(verdict, CopyVerdict::AcceptedAsExcess) {
        publisher.add_excess(cx, slot, length, send.pacing, &mut completion);
    }
    let Completion::Enqueue { confirm, .. } = completion else {
        return;
    };

    let identity = send.duplicate_id.map(Identity::Id);
    if matches!(verdict, CopyVerdict::Duplicate) {
        if let (Some(identity), Some(tag)) = (identity, confirm) {
            let link = send.link;
            publisher.confirm_duplicate(cx, slot, &identity, Receipt { link, tag });
        }
        return;
    }

    let driver = &mut *publisher.driver;
    if !driver.awaits_home(slot) {
        if let Some(tag) = confirm {
            cx.outbox.answer(send.link, Answer::confirmed(tag));
        }
        return;
    }

    let queue = &driver.slots[slot];
    let sender = match Finality::of(send) {
        Finality::Refusable => RefusableSender::of(queue, send.link, confirm, send.pacing),
        Finality::Final => None,
    };
    let forwarded = ForwardedSend {
        sequence,
        identity,
        sender,
    };
    driver.remote_homes.note_send(queue.id(), forwarded);
    if let Some(tag) = confirm {
        driver
            .remote_homes
            .confirm(queue.id(), sequence, send.link, tag);
    }
}

/// Adds a copy to a queue of this shard, in the turn's batch.
#[inline(always)]
pub(super) fn enqueue_copy(
    cx: &mut Context,
    driver: &mut Driver,
    slot: usize,
    head: Head,
    payload: &Payload<'_>,
    body: &mut SharedBody,
    overlay: Option<&Overlay>,
) {
    let (content, stored) = body.keep(&mut cx.storage, payload, head.persistent());
    let input = Input::Enqueue(Enqueue {
        head,
        content,
        stored,
        overlay: overlay.cloned().map(Box::new),
    });
    let entered = driver.apply(cx, slot, input);

    let key = || EntryKey {
        queue: driver.slots[slot].id(),
        sequence: entered
            .sequence()
            .expect("a new entry has a sequence number"),
    };
    if stored.is_none() {
        cx.storage.register_volatile(content, head.level(), key());
    } else if head.persistent()
        && let Some(overlay) = overlay
    {
        cx.storage.batch().push(annotate(key(), overlay));
    }
}

/// Records the identity of a message in the batch of its copies, so that a crash keeps both or
/// neither.
#[inline]
pub(super) fn remember_identity(
    cx: &mut Context,
    driver: &mut Driver,
    slot: usize,
    message: &Message<'_>,
) {
    if let Some(identity) = message.identity {
        let input = Input::Identify {
            identity,
            persistent: message.head.persistent(),
        };
        driver.apply(cx, slot, input);
    }
}
