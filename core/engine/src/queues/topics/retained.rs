//! The latest messages of topics, which a new retroactive subscription gets first. They are kept in
//! memory only.

use super::fan_out::Publication;
use super::{Source, TopicsMut};
use crate::context::Context;
use crate::mail::{ClientKey, Payload};
use crate::publish::SharedBody;
use bytes::Bytes;
use packhorse_model::{Head, HeadFlags, QueueId, Sequence, SortedMap, sort_by};
use std::collections::VecDeque;

/// The retained messages of all topics may use `limits.memory_bytes` divided by this number, and at
/// most `MAX_BYTES`, because they are replayed within one turn.
const MEMORY_DIVISOR: u64 = 16;
const MAX_BYTES: u64 = 16 << 20;
/// Estimated memory of a message without its content.
const OVERHEAD_BYTES: u64 = 256;

#[derive(Clone, Debug)]
struct Message {
    serial: u64,
    head: Head,
    content: Bytes,
    publisher: ClientKey,
}

#[derive(Debug, Default)]
pub(super) struct Retained {
    /// By the slot of the topic, oldest first.
    messages: SortedMap<usize, VecDeque<Message>>,
    /// The slot of each message, by its serial number.
    by_age: SortedMap<u64, usize>,
    bytes: u64,
}

impl Retained {
    /// Adds a message unless it is large. `serial` must ascend.
    #[cold]
    pub(super) fn add(
        &mut self,
        cx: &Context,
        slot: usize,
        serial: u64,
        message: &Publication<'_>,
        limit: u32,
    ) {
        let Some(content) = message.payload.bytes().map(Bytes::copy_from_slice) else {
            return;
        };

        self.bytes += content.len() as u64 + OVERHEAD_BYTES;
        self.by_age.insert(serial, slot);
        let kept = Message {
            serial,
            head: message.head,
            content,
            publisher: message.publisher,
        };
        self.messages.entry(slot).or_default().push_back(kept);

        self.truncate(slot, limit as usize);
        while self.bytes > MAX_BYTES.min(cx.config.memory_bytes / MEMORY_DIVISOR)
            && let Some((_, &oldest)) = self.by_age.first_key_value()
        {
            self.truncate(oldest, self.messages[&oldest].len() - 1);
        }
    }

    /// Keeps only the latest `count` messages of a topic.
    pub(super) fn truncate(&mut self, slot: usize, count: usize) {
        let Some(messages) = self.messages.get_mut(&slot) else {
            return;
        };
        for message in messages.drain(..messages.len().saturating_sub(count)) {
            self.by_age.remove(&message.serial);
            self.bytes -= message.content.len() as u64 + OVERHEAD_BYTES;
        }
        if messages.is_empty() {
            self.messages.remove(&slot);
        }
    }
}

impl TopicsMut<'_> {
    /// Gives a new subscription the retained messages of its topics, in the order of their
    /// publication.
    pub(super) fn replay(&mut self, cx: &mut Context, subscription: QueueId) {
        let mut all = Vec::new();
        for slot in Vec::from_iter(self.topics.sources_feeding(subscription)) {
            let limit = self.driver.slots[slot].policy().retroactive_messages;
            self.topics.retained.truncate(slot, limit as usize);
            if let Some(messages) = self.topics.retained.messages.get(&slot) {
                all.extend(messages.iter().map(|message| (slot, message.clone())));
            }
            if limit > 0 {
                // The subscription must also get the topic's backlog. That is newer than the
                // retained messages, so skipping it would leave a gap.
                self.source_mut(slot)
                    .targets
                    .entry(subscription)
                    .and_modify(|target| target.since = 0);
            }
        }

        sort_by(&mut all, |(_, a), (_, b)| a.serial.cmp(&b.serial));
        for (slot, message) in all {
            self.replay_message(cx, slot, subscription, message);
        }
    }

    /// Copies a retained message of the topic in `slot` to one subscription. Skips the message if
    /// it has expired, or if the disk has no space for it.
    fn replay_message(
        &mut self,
        cx: &mut Context,
        slot: usize,
        subscription: QueueId,
        message: Message,
    ) {
        let Message {
            mut head,
            content,
            publisher,
            ..
        } = message;
        // Replayed copies have no durability guarantee, so they become non-persistent once the
        // batch is full.
        if cx.storage.is_batch_full() {
            head.flags = head.flags.without(HeadFlags::PERSISTENT);
        }

        let payload = Payload::Shared(content);
        let has_expired = head
            .expires_ms()
            .is_some_and(|at_ms| at_ms <= cx.broker_ms());
        if has_expired || !cx.storage.has_space_for(&head, &payload) {
            return;
        }

        // Fan out from a temporary source whose only target is the new subscription.
        let Source {
            subscriber_set,
            targets,
            ..
        } = self.source_mut(slot);
        let only = SortedMap::from_iter([(subscription, targets[&subscription].clone())]);
        let source = Source {
            subscriber_set: *subscriber_set,
            targets: only,
            ..Source::default()
        };
        let message = Publication {
            head,
            payload: &payload,
            prefix: &[],
            publisher,
            sequence: Sequence::MIN,
            letter: None,
        };
        self.copy_to_targets(cx, slot, &source, &message, &mut SharedBody::default());
    }
}
