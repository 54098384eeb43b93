//! Gives a message to all matching targets, on any shard, in one batch in which they share its
//! body.

use super::publishers::Messages;
use super::{Place, Source, Target, TopicsMut};
use crate::context::Context;
use crate::mail::{AdvisoryKind, ClientKey, Message, Payload};
use crate::publish::RemoteCopy;
use crate::queues::publish::enqueue;
use packhorse_content::{Location, MessageFields, topic_annotation};
use packhorse_lane::wire::Audience;
use packhorse_model::{EntryKey, Head, Overlay, Sequence};
use packhorse_queue::{Enqueue, Input};
use packhorse_store::Op;
use std::cell::LazyCell;

/// Maximum pairs of a message and a target per turn. Further messages wait in their topic's queue.
const WORK_PER_TURN: usize = 1 << 16;

/// A message on its way from a source to the targets.
pub(super) struct Publication<'a> {
    pub(super) head: Head,
    pub(super) payload: Payload<'a>,
    /// The start of a large message, if a selector needs it.
    pub(super) prefix: &'a [u8],
    pub(super) publisher: ClientKey,
    pub(super) sequence: Sequence,
}

impl Source {
    pub(super) fn has_selectors(&self) -> bool {
        self.targets
            .values()
            .any(|target| !target.selectors.is_empty())
    }
}

impl TopicsMut<'_> {
    /// Publishes to a topic outside a transaction. Returns whether the confirm must wait for
    /// durability.
    pub(in crate::queues) fn publish_to_topic(
        &mut self,
        cx: &mut Context,
        slot: usize,
        message: Message<'_>,
    ) -> bool {
        if self.driver.slots[slot].has_backlog() {
            self.pass_on_backlog(cx, slot);
        }

        // An entry in the topic keeps a file while a selector reads it, and while another shard may
        // delete a target.
        let needs_entry = message.payload.file().is_some()
            && (cx.config.shards > 1 || self.source_mut(slot).has_selectors());
        let queue = &self.driver.slots[slot];
        let id = queue.id();
        let sequence = queue.next_sequence();
        if needs_entry
            || queue.has_backlog()
            || !self.may_fan_out(cx)
            || self.topics.awaits_routes(id)
        {
            let entry = Messages::Entries {
                first: sequence,
                end: sequence + 1,
            };
            self.source_mut(slot).note(cx, id, entry, message.publisher);
            return enqueue(cx, self.driver, slot, message);
        }

        let Message {
            head,
            payload,
            identity,
            publisher,
            ..
        } = message;
        let publication = Publication {
            head,
            payload,
            prefix: &[],
            publisher,
            sequence,
        };
        if !self.fan_out(cx, slot, &publication) {
            cx.storage.discard(&publication.payload);
        }

        if let Some(identity) = identity {
            let input = Input::Identify {
                identity,
                persistent: head.persistent(),
            };
            self.driver.apply(cx, slot, input);
        }
        if self.driver.slots[slot].limited() {
            self.measure_targets(cx, slot);
        }
        head.persistent()
    }

    pub(super) fn may_fan_out(&self, cx: &Context) -> bool {
        self.topics.work < WORK_PER_TURN
            && !cx.storage.is_batch_full()
            && self.topics.rounds.has_capacity()
    }

    /// Copies a message to the targets of a source, and retains and counts it. Returns whether any
    /// target took the message.
    pub(super) fn fan_out(
        &mut self,
        cx: &mut Context,
        slot: usize,
        message: &Publication<'_>,
    ) -> bool {
        let mut source = self
            .driver
            .sources
            .remove(slot)
            .expect("the queue fans out");
        let is_routed = self.copy_to_targets(cx, slot, &source, message);

        if let limit @ 1.. = self.driver.slots[slot].policy().retroactive_messages
            && !matches!(source.audience, Some(Audience::Subscription { .. }))
        {
            self.topics
                .retained
                .add(cx, slot, self.topics.serial, message, limit);
        }

        source.published += 1;
        if !is_routed {
            if cx.advisories.includes(AdvisoryKind::NoConsumer) && source.audience.is_none() {
                cx.advise_no_consumer(
                    &self.driver.slots[slot],
                    message.head,
                    message.payload.bytes(),
                );
            }
            source.unrouted += 1;
            source.unreported += 1;
            self.driver.slots.wake(slot);
        }

        self.topics.work += 1 + source.targets.len();
        self.driver.sources.insert(slot, source);
        is_routed
    }

    #[inline(always)]
    pub(super) fn copy_to_targets(
        &mut self,
        cx: &mut Context,
        slot: usize,
        source: &Source,
        message: &Publication<'_>,
    ) -> bool {
        let Publication {
            head,
            ref payload,
            prefix,
            publisher,
            sequence,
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
        let fields =
            LazyCell::new(|| MessageFields::new(&head, start, payload.length()).at(location));
        let annotation = LazyCell::new(|| topic_annotation(&head, start, &topic));

        let takes = |target: &Target| {
            let selectors = &target.selectors;
            sequence >= target.since
                && target.no_local != Some(publisher)
                && (selectors.is_empty()
                    || selectors.iter().any(|selector| selector.matches(&*fields)))
        };

        // A forwarded message has served its delay at the publisher's broker.
        let applies_defaults = source.audience.is_none();
        // The body is kept at most once for all persistent copies, and once for all others.
        let mut in_store = None;
        let mut in_memory = None;
        let mut is_routed = false;
        self.topics.serial += 1;

        for (&id, target) in source.targets.iter().filter(|(_, target)| takes(target)) {
            is_routed = true;
            let annotations = if target.is_annotated {
                annotation.as_ref()
            } else {
                None
            };
            let mut keep = |cx: &mut Context, persistent| {
                let kept = if persistent {
                    &mut in_store
                } else {
                    &mut in_memory
                };
                *kept.get_or_insert_with(|| cx.storage.keep(payload.clone(), persistent))
            };

            let to = match target.place {
                Place::Slot(to) => to,
                Place::Remote(to) => {
                    let copy = RemoteCopy {
                        serial: self.topics.serial,
                        head,
                        payload,
                        applies_defaults,
                        annotations,
                    };
                    self.topics.rounds.add(cx, to, &copy, |cx| {
                        let (_, stored) = keep(cx, true);
                        stored.expect("the body is in the batch")
                    });
                    continue;
                }
            };

            let mut head = head.for_queue(id);
            if applies_defaults {
                self.driver.slots[to].apply_default_times(&mut head);
            }
            let (content, stored) = keep(cx, head.persistent());
            let overlay = annotations.cloned().map(|annotations| {
                Box::new(Overlay {
                    annotations,
                    dead_letter: None,
                })
            });
            let to_store = if head.persistent() {
                overlay.clone()
            } else {
                None
            };

            let input = Input::Enqueue(Enqueue {
                head,
                content,
                stored,
                overlay,
            });
            let entered = self.driver.apply(cx, to, input);

            if to_store.is_some()
                && let Some(sequence) = entered.sequence()
            {
                let entry = EntryKey {
                    queue: id,
                    sequence,
                };
                cx.storage.batch().push(Op::Redeliver {
                    entry,
                    deliveries: 0,
                    attempts: 0,
                    overlay: to_store,
                });
            }
            if stored.is_none()
                && let Some(sequence) = entered.sequence()
            {
                let key = EntryKey {
                    queue: id,
                    sequence,
                };
                cx.storage.register_volatile(content, head.level(), key);
            }
        }
        is_routed
    }
}
