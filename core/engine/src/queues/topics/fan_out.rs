//! Gives a message to all matching targets, on any shard, in one batch in which they share its
//! body.

use super::publishers::Messages;
use super::{Place, Source, Target, TopicsMut};
use crate::context::Context;
use crate::mail::{AdvisoryKind, ClientKey, Message, Payload};
use crate::publish::{SharedBody, TopicCopy};
use crate::queues::copies::{enqueue_copy, remember_identity};
use packhorse_content::{Location, MessageFields, topic_annotation};
use packhorse_lane::wire::SubscriberSet;
use packhorse_model::{EntryKey, Head, Overlay, QueueId, QueueKind, Sequence};
use packhorse_queue::Queue;
use std::cell::LazyCell;

/// Maximum pairs of a message and a target per turn. Further messages wait in their topic's queue.
const WORK_PER_TURN: usize = 1 << 16;

/// A message on its way from a source to the targets.
pub(super) struct Publication<'a> {
    pub(super) head: Head,
    pub(super) payload: &'a Payload<'a>,
    /// The start of a large message, if a selector needs it.
    pub(super) prefix: &'a [u8],
    pub(super) publisher: ClientKey,
    pub(super) sequence: Sequence,
    /// The history of a dead letter, which its copies keep.
    pub(super) letter: Option<&'a Overlay>,
}

impl Source {
    pub(in crate::queues) fn target_ids(&self) -> impl Iterator<Item = QueueId> {
        self.targets.keys().copied()
    }

    pub(super) fn has_selectors(&self) -> bool {
        self.targets
            .values()
            .any(|target| !target.selectors.is_empty())
    }
}

/// Returns whether a source dead-letters the messages that no target takes.
#[inline]
fn keeps_unrouted(source: &Queue) -> bool {
    source.policy().dead_letter_unrouted
        && source.id().kind() == QueueKind::Topic
        && !source.id().is_transient()
        && !source.name().as_str().starts_with("ActiveMQ.Advisory.")
}

impl TopicsMut<'_> {
    /// Publishes to a topic outside a transaction. The message is fanned out at once if possible,
    /// and otherwise waits in the topic's own queue.
    pub(in crate::queues) fn publish_to_topic(
        &mut self,
        cx: &mut Context,
        slot: usize,
        message: &Message<'_>,
        body: &mut SharedBody,
    ) {
        if self.driver.slots[slot].has_backlog() {
            self.pass_on_backlog(cx, slot);
        }

        // Selectors must read a large message's fields from its file, which takes time. The message
        // waits in the topic's queue meanwhile, and that entry keeps the file alive.
        let needs_entry = message.payload.file().is_some() && self.source_mut(slot).has_selectors();
        let queue = &self.driver.slots[slot];
        let id = queue.id();
        let sequence = queue.entries().next_sequence();
        if needs_entry
            || keeps_unrouted(queue)
            || queue.has_backlog()
            || !self.may_fan_out(cx)
            || self.topics.awaits_routes(cx, id)
        {
            self.note_next_publisher(cx, slot, message.publisher);
            enqueue_copy(
                cx,
                self.driver,
                slot,
                message.head,
                &message.payload,
                body,
                None,
            );
            return remember_identity(cx, self.driver, slot, message);
        }

        let publication = Publication {
            head: message.head,
            payload: &message.payload,
            prefix: &[],
            publisher: message.publisher,
            sequence,
            letter: None,
        };
        self.fan_out(cx, slot, &publication, body);
        remember_identity(cx, self.driver, slot, message);

        if self.driver.slots[slot].capacity().limited() {
            self.measure_targets(cx, slot);
        }
    }

    /// Notes who has published the next entry of a topic's queue, for no-local subscriptions.
    pub(in crate::queues) fn note_next_publisher(
        &mut self,
        cx: &mut Context,
        slot: usize,
        client: ClientKey,
    ) {
        let topic = &self.driver.slots[slot];
        let id = topic.id();
        let entry = Messages::Entries {
            first: topic.entries().next_sequence(),
            end: topic.entries().next_sequence() + 1,
        };
        self.source_mut(slot).note(cx, id, entry, client);
    }

    pub(super) fn may_fan_out(&self, cx: &Context) -> bool {
        self.topics.work < WORK_PER_TURN
            && !cx.storage.is_batch_full()
            && !self.topics.is_stopping
            && self.driver.rounds.accepts_topic_copies()
    }

    /// Copies a message to the targets of a source, and retains and counts it.
    /// Returns whether the caller must dead-letter the message, which then has an entry in the source.
    pub(super) fn fan_out(
        &mut self,
        cx: &mut Context,
        slot: usize,
        message: &Publication<'_>,
        body: &mut SharedBody,
    ) -> bool {
        // Take the source out of its table, so that the driver can be borrowed for the copies.
        let mut source = self
            .driver
            .sources
            .remove(slot)
            .expect("the queue fans out");
        let is_routed = self.copy_to_targets(cx, slot, &source, message, body);

        // Keep the message for retroactive consumers, unless it was forwarded for one subscription.
        let limit = self.driver.slots[slot].policy().retroactive_messages;
        if limit > 0
            && !matches!(
                source.subscriber_set,
                Some(SubscriberSet::Subscription { .. })
            )
        {
            self.topics
                .retained
                .add(cx, slot, self.topics.serial, message, limit);
        }

        let is_dead_letter =
            !is_routed && message.letter.is_none() && keeps_unrouted(&self.driver.slots[slot]);
        source.published += 1;
        if !is_routed {
            if cx.advisory_interest().includes(AdvisoryKind::NoConsumer) && source.is_topic() {
                cx.advise_no_consumer(
                    &self.driver.slots[slot],
                    message.head,
                    message.payload.bytes(),
                );
            }
            source.unrouted += 1;
            if !is_dead_letter {
                source.unreported += 1;
            }
            self.driver.slots.wake(slot);
        }

        self.topics.work += 1 + source.targets.len();
        self.driver.sources.insert(slot, source);
        is_dead_letter
    }

    /// Gives a copy to each target that the message matches. Returns whether there was any.
    #[inline(always)]
    pub(super) fn copy_to_targets(
        &mut self,
        cx: &mut Context,
        slot: usize,
        source: &Source,
        message: &Publication<'_>,
        body: &mut SharedBody,
    ) -> bool {
        let Publication {
            head,
            payload,
            prefix,
            publisher,
            sequence,
            letter,
        } = *message;

        let start = payload.bytes().unwrap_or(prefix);
        let topic = self.driver.slots[slot].name().clone();
        let location = Location {
            broker: cx.storage.broker_id(),
            entry: EntryKey {
                queue: self.driver.slots[slot].id(),
                sequence,
            },
            queue: &topic,
            wall_offset_ms: cx.now.wall_ms.saturating_sub_unsigned(cx.broker_ms()),
        };
        let fields = LazyCell::new(|| {
            MessageFields::new(&head, start, payload.length())
                .with_history(0, letter)
                .at(location)
        });
        let topic_overlay = LazyCell::new(|| {
            topic_annotation(&head, start, &topic).map(|annotations| Overlay {
                annotations,
                dead_letter: None,
            })
        });

        let takes = |target: &Target| {
            let selectors = &target.selectors;
            sequence >= target.since
                && target.no_local != Some(publisher)
                && (selectors.is_empty()
                    || selectors.iter().any(|selector| selector.matches(&*fields)))
        };

        // The targets' default delay and TTL apply only to local publishes. A forwarded message has
        // already waited out its delay at the publisher's broker, and a dead letter must not expire.
        let applies_defaults = source.is_topic() && letter.is_none();
        let mut is_routed = false;
        self.topics.serial += 1;

        for (&id, target) in source.targets.iter().filter(|(_, target)| takes(target)) {
            is_routed = true;
            let overlay = if target.is_annotated && letter.is_none() {
                topic_overlay.as_ref()
            } else {
                letter
            };

            match target.place {
                Place::Slot(to) => {
                    let mut head = head.for_queue(id);
                    if applies_defaults {
                        self.driver.slots[to]
                            .entries()
                            .apply_default_times(&mut head);
                    }
                    enqueue_copy(cx, self.driver, to, head, payload, body, overlay);
                }
                Place::Remote(mirror) => {
                    let copy = TopicCopy {
                        to: id,
                        serial: self.topics.serial,
                        head,
                        payload,
                        applies_defaults,
                        overlay,
                    };
                    self.topics.mirrors.on_copy_sent(mirror, payload.length());
                    self.driver.rounds.add_topic_copy(cx, &copy, body);
                }
            }
        }
        is_routed
    }
}
