//! Reserves positions for the copies that a round offers to this shard, and releases them.

use super::{check_copy, delay_confirm};
use crate::context::Context;
use crate::mail::{
    Answer, CopySource, CopyVerdict, Offer, Position, RoundContents, RoundCopy, RoundId,
    RoutedSend, Vote,
};
use crate::publish::{Reservation, ReservedEntry, ReservedRound, is_recorded};
use crate::queues::driver::Driver;
use crate::queues::publish::Publisher;
use packhorse_model::{Content, EntryKey, Head, Overlay, QueueKind, Resident};
use packhorse_queue::{Enqueue, Input, KnownIds};

/// Takes in the copies of an offer, and prepares the votes on them.
pub(super) fn reserve(publisher: &mut Publisher<'_>, cx: &mut Context, offer: Offer) {
    let mut intake = Intake {
        publisher,
        cx,
        contents: &offer.contents,
        stored_buffer: None,
        last_volatile: None,
        reservations: Vec::new(),
        votes: Vec::new(),
    };

    for copy in &offer.copies {
        match &offer.contents.messages[copy.message as usize].source {
            CopySource::Producer(send) => intake.take_routed(copy, send),
            CopySource::Topic {
                applies_defaults,
                overlay,
            } => {
                let overlay = if copy.is_annotated {
                    overlay.as_deref()
                } else {
                    None
                };
                intake.take_from_topic(copy, *applies_defaults, overlay);
            }
        }
    }

    let votes = intake.votes;
    let round = ReservedRound {
        reservations: intake.reservations,
        contents: offer.contents,
    };
    publisher.reservations.add_round(offer.round, round, votes);
}

/// The work on one offer.
struct Intake<'a, 'b> {
    publisher: &'a mut Publisher<'b>,
    cx: &'a mut Context,
    contents: &'a RoundContents,
    /// The cache buffer with all bodies of the round, which the persistent copies share.
    stored_buffer: Option<u64>,
    /// The index of the last message with a non-persistent copy, and its place in the cache.
    last_volatile: Option<(u32, Content)>,
    reservations: Vec<Reservation>,
    votes: Vec<Vote>,
}

impl Intake<'_, '_> {
    /// Checks the copy of a routed message. It is reserved even if it needs no record, because
    /// another target may refuse the message.
    fn take_routed(&mut self, copy: &RoundCopy, send: &RoutedSend) {
        let offered = &self.contents.messages[copy.message as usize];
        let payload = self.contents.payload(offered);
        let mut message = send.copy_for(copy.to, offered.head, payload, self.cx.broker_ms());

        let slot = self.publisher.driver.slots.find(copy.to);
        let verdict = check_copy(self.publisher, self.cx, slot, send, &mut message);
        let Some(slot) = slot else {
            return self.vote(copy, verdict, None);
        };
        if matches!(verdict, CopyVerdict::DeadLettered(_)) {
            self.publisher.prepare(self.cx, slot, &mut message);
            return self.reserve_position(slot, copy, message.head, verdict, None);
        }
        if !verdict.is_accepted() {
            if verdict.delays_confirm() {
                self.await_release(copy, verdict.clone(), None);
            }
            return self.vote(copy, verdict, None);
        }

        self.publisher.prepare(self.cx, slot, &mut message);
        if copy.to.kind() == QueueKind::Topic {
            self.publisher
                .expect_topic_entry(self.cx, slot, send.client);
        }
        if let Some(id) = send.duplicate_id {
            self.publisher.reservations.claim_id(
                copy.to,
                id,
                send.on_refusal,
                message.head.persistent(),
            );
        }
        self.reserve_position(slot, copy, message.head, verdict, None);
    }

    /// Takes the copy of a topic's message. One that needs no record is enqueued at once, and gets
    /// no vote.
    fn take_from_topic(
        &mut self,
        copy: &RoundCopy,
        applies_defaults: bool,
        overlay: Option<&Overlay>,
    ) {
        let offered = &self.contents.messages[copy.message as usize];
        let mut head = offered.head.for_queue(copy.to);
        let is_recorded = is_recorded(&head, &self.contents.payload(offered));

        let Some(slot) = self.publisher.driver.slots.find(copy.to) else {
            if is_recorded {
                self.vote(copy, CopyVerdict::Deleted, None);
            }
            return;
        };
        if applies_defaults {
            self.publisher.driver.slots[slot]
                .entries()
                .apply_default_times(&mut head);
        }
        self.publisher
            .topics
            .on_copy_received(slot, offered.content.length());

        if is_recorded {
            return self.reserve_position(slot, copy, head, CopyVerdict::Accepted, overlay);
        }

        let content = self.cache_body(copy.message, &head);
        let input = Input::Enqueue(Enqueue {
            head,
            content,
            stored: None,
            overlay: overlay.cloned().map(Box::new),
        });
        let key = self.add_entry(slot, copy, input);
        self.cx
            .storage
            .register_volatile(content, head.level(), key);
    }

    fn reserve_position(
        &mut self,
        slot: usize,
        copy: &RoundCopy,
        head: Head,
        verdict: CopyVerdict,
        overlay: Option<&Overlay>,
    ) {
        let offered = &self.contents.messages[copy.message as usize];
        let is_recorded = is_recorded(&head, &self.contents.payload(offered));
        if is_recorded {
            self.publisher.driver.slots[slot]
                .entries_mut()
                .register(self.cx.storage.batch());
        }

        let content = self.cache_body(copy.message, &head);
        let input = Input::ReserveCopy {
            head,
            content,
            stored: is_recorded,
            overlay: overlay.cloned().map(Box::new),
        };
        let key = self.add_entry(slot, copy, input);
        let sequence = key.sequence;
        let level = head.level();
        if verdict.is_dead_lettered() {
            let driver = &mut *self.publisher.driver;
            driver.lend(self.cx, slot, |queue, turn, out| {
                queue.reject_entry(level, sequence, turn, out)
            });
        }
        self.await_release(
            copy,
            verdict.clone(),
            Some(ReservedEntry { level, sequence }),
        );

        if is_recorded {
            self.vote(copy, verdict, Some(Position { sequence, head }));
        } else {
            self.cx
                .storage
                .register_volatile(content, head.level(), key);
            self.vote(copy, verdict, None);
        }
    }

    #[inline]
    fn add_entry(&mut self, slot: usize, copy: &RoundCopy, input: Input<'_>) -> EntryKey {
        let entered = self.publisher.driver.apply(self.cx, slot, input);
        EntryKey {
            queue: copy.to,
            sequence: entered
                .sequence()
                .expect("a new entry has a sequence number"),
        }
    }

    /// Puts a message's body into this shard's cache, once for all of its copies.
    #[inline]
    fn cache_body(&mut self, index: u32, head: &Head) -> Content {
        let message = &self.contents.messages[index as usize];
        let Content::Body(place) = message.content else {
            return message.content;
        };

        let storage = &mut self.cx.storage;
        if head.persistent() {
            let buffer = *self
                .stored_buffer
                .get_or_insert_with(|| storage.cache_stored(self.contents.bodies.clone()));
            return Content::Body(Resident { buffer, ..place });
        }

        if let Some((cached_index, content)) = self.last_volatile
            && cached_index == index
        {
            return content;
        }
        let (content, _) = storage.keep(&self.contents.payload(message), false);
        self.last_volatile = Some((index, content));
        content
    }

    fn await_release(
        &mut self,
        copy: &RoundCopy,
        verdict: CopyVerdict,
        entry: Option<ReservedEntry>,
    ) {
        self.reservations.push(Reservation {
            message: copy.message,
            queue: copy.to,
            entry,
            verdict,
        });
    }

    fn vote(&mut self, copy: &RoundCopy, verdict: CopyVerdict, position: Option<Position>) {
        self.votes.push(Vote {
            message: copy.message,
            queue: copy.to,
            verdict,
            position,
        });
    }
}

/// Shows the copies of a round to consumers, and removes those of the `abandoned` messages.
pub(super) fn release(
    publisher: &mut Publisher<'_>,
    cx: &mut Context,
    round: RoundId,
    abandoned: &[u32],
) {
    let Some(round) = publisher.reservations.take_round(round) else {
        return;
    };

    for reservation in &round.reservations {
        let message = &round.contents.messages[reservation.message as usize];
        let is_stored = abandoned.binary_search(&reservation.message).is_err();
        let slot = publisher.driver.slots.find(reservation.queue);

        if let Some(slot) = slot
            && let Some(ReservedEntry { level, sequence }) = reservation.entry
        {
            let input = if is_stored {
                Input::Arrived { level, sequence }
            } else {
                Input::Abandon { level, sequence }
            };
            end_reservation(cx, publisher.driver, slot, input);
        }

        let CopySource::Producer(send) = &message.source else {
            continue;
        };
        if reservation.entry.is_some()
            && reservation.verdict.is_accepted()
            && let Some(id) = send.duplicate_id
        {
            publisher.reservations.release_id(cx, reservation.queue, id);
        }
        if is_stored {
            let length = message.content.length();
            conclude_routed(publisher, cx, slot, reservation, send, length, message.head);
        }
    }
}

#[inline]
fn end_reservation(cx: &mut Context, driver: &mut Driver, slot: usize, input: Input<'_>) {
    driver.apply(cx, slot, input);

    // The entries behind the copy may have become durable while the queue waited only for the copy.
    let up_to = cx.storage.durable();
    if driver.slots[slot]
        .awaits()
        .is_some_and(|ticket| ticket <= up_to)
    {
        driver.apply(cx, slot, Input::Durable { up_to });
    }
}

/// Completes one queue's part in a routed message that has been stored. `slot` is `None` if the
/// queue was deleted after its vote.
fn conclude_routed(
    publisher: &mut Publisher<'_>,
    cx: &mut Context,
    slot: Option<usize>,
    reservation: &Reservation,
    send: &RoutedSend,
    length: u64,
    mut head: Head,
) {
    let verdict = &reservation.verdict;
    let Some(slot) = slot else {
        // The producer's shard still counts on the answer that the vote has announced.
        if verdict.delays_confirm()
            && let Some(tag) = send.delayable_tag()
        {
            cx.outbox.answer(send.link, Answer::confirmed(tag));
        }
        return;
    };

    if verdict.is_accepted()
        && let Some(id) = send.duplicate_id
    {
        // The round's record has the id already, so the queue must not write it again.
        let queue = &mut publisher.driver.slots[slot];
        queue.entries().apply_durability(&mut head);
        KnownIds::from(queue).remember(id, head.persistent(), cx.broker_ms());
    }
    let sequence = reservation.entry.as_ref().map_or(0, |entry| entry.sequence);
    delay_confirm(publisher, cx, slot, sequence, verdict, send, length);
}
