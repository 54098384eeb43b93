//! Retained entries: copies that stay in a [`RetentionQueue`](packhorse_model::RetentionQueue)
//! after their messages have left a queue (`docs/formats/retention.md`).

use crate::op::Op;
use alloc::boxed::Box;
use alloc::format;
use core::ops::Range;
use packhorse_model::{Head, HeadFlags, Overlay, QueueId, QueueName, QueueSettings, Sequence};

/// In a retained head, says that the message left before the end of its delivery delay.
const LEFT_EARLY: HeadFlags = HeadFlags::TTL_IMPLIED;

/// Copies consecutive entries of a queue into one of its retention queues, under the same sequence
/// numbers. The copies share the content. The originals stay, until a later operation removes them.
///
/// The retention queue is created if it is missing. An entry is skipped if it is missing, or if the
/// retention queue has its sequence number already. The copy of a volatile entry is volatile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retain {
    /// The retention queue. The entries are those of its source.
    pub to: QueueId,
    /// The first sequence number.
    pub first: Sequence,
    /// The number of entries.
    pub count: u16,
    /// When the entries leave, in milliseconds of broker time. See [`Retain::stored_head`].
    pub left_ms: u64,
    /// The delivery count of the copies.
    pub deliveries: u32,
    /// The overlay of the copies.
    pub overlay: Overlay,
}

impl Retain {
    /// The priority level of every entry in a retention queue.
    pub const LEVEL: u8 = 4;
    /// The reserved sequence numbers of a new retention queue, which cover all of its source's.
    pub const RESERVED: Sequence = 1 << 62;

    /// Returns the operation that only creates a retention queue, unless it exists.
    pub fn create(retention_queue: QueueId) -> Op {
        Op::Retain(Box::new(Retain {
            to: retention_queue,
            first: 0,
            count: 0,
            left_ms: 0,
            deliveries: 0,
            overlay: Overlay::default(),
        }))
    }

    /// Returns the name under which a retention queue is stored.
    pub fn name_of(retention_queue: QueueId) -> QueueName {
        QueueName::new(&format!("$retained.{retention_queue}"))
            .expect("the name is short and printable")
    }

    /// Returns the settings that mark a stored queue as deleted, while its entries are still being
    /// retained.
    pub fn deletion_mark(queue: QueueId) -> QueueSettings {
        QueueSettings {
            delivery_limit: u32::MAX,
            dead_letter: Some(Retain::name_of(queue)),
            ..QueueSettings::default()
        }
    }

    /// Returns whether a stored queue only serves retention: it is a retention queue, or has the
    /// [`Retain::deletion_mark`].
    pub fn is_hidden(queue: QueueId, settings: &QueueSettings) -> bool {
        queue.is_retention_queue()
            || (settings.delivery_limit == u32::MAX && *settings == Retain::deletion_mark(queue))
    }

    /// Returns the sequence numbers of the entries.
    pub fn sequences(&self) -> Range<Sequence> {
        self.first..self.first.saturating_add(self.count.into())
    }

    /// Appends the entries of `next`, if they follow directly and leave in the same way.
    pub fn try_extend(&mut self, next: &Retain) -> bool {
        let follows = self.to == next.to
            && self.sequences().end == next.first
            && self.left_ms == next.left_ms
            && self.deliveries == next.deliveries
            && self.overlay == next.overlay;
        if follows && let Some(count) = self.count.checked_add(next.count) {
            self.count = count;
            return true;
        }
        false
    }

    /// Returns the head of an entry's copy.
    ///
    /// All copies are on one level, so that they load in their original order. A copy looks delayed
    /// until `left_ms`, so that a page's [`crate::Summary`] has the earliest and the latest such
    /// time. The time that the message spent in its queue replaces its time to live.
    pub fn stored_head(mut head: Head, left_ms: u64) -> Head {
        head.ignore_priority();
        head.flags = head
            .flags
            .without(LEFT_EARLY)
            .without(HeadFlags::TTL_IN_SECONDS)
            .with(HeadFlags::DELAYED);
        if left_ms < head.arrived_ms {
            head.flags = head.flags.with(LEFT_EARLY);
        }

        let mut waited = left_ms.abs_diff(head.arrived_ms);
        if waited > u64::from(u32::MAX) {
            waited /= 1000;
            head.flags = head.flags.with(HeadFlags::TTL_IN_SECONDS);
        }

        head.ttl_ms = waited.try_into().unwrap_or(u32::MAX);
        head.arrived_ms = left_ms;
        head
    }

    /// Reverses [`Retain::stored_head`], except that the message has no time to live.
    pub fn original_head(stored: Head) -> Head {
        let mut head = stored;
        head.ttl_ms = 0;
        head.flags = head
            .flags
            .without(LEFT_EARLY)
            .without(HeadFlags::TTL_IN_SECONDS);

        let left_ms = stored.arrived_ms;
        let waited_ms = stored.expires_ms().map_or(0, |at_ms| at_ms - left_ms);
        if stored.flags.has(LEFT_EARLY) {
            head.arrived_ms = left_ms + waited_ms;
        } else {
            head.arrived_ms = left_ms.saturating_sub(waited_ms);
            head.flags = head.flags.without(HeadFlags::DELAYED);
        }

        if let Some(priority) = stored.stated_priority() {
            head.priority = priority;
            head.flags = head.flags.with(HeadFlags::PRIORITY_SAID);
        }
        head
    }
}

/// How much space a store needs back from retained messages, so that it need not stop producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// The bytes that all shards together should free.
    pub bytes: u64,
    /// The size of everything that is stored, from which each shard computes its share.
    pub stored_bytes: u64,
    /// Producers will be stopped soon.
    pub is_urgent: bool,
}

/// Retained entries that a store has deleted by itself, because it could write nothing else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Displaced {
    /// The retention queue that had them.
    pub retention_queue: QueueId,
    /// Covers their sequence numbers. Batches that were not durable may add others in this range.
    pub sequences: Range<Sequence>,
    /// Their number.
    pub messages: u64,
    /// The length of their contents.
    pub bytes: u64,
    /// When the last of them left its queue, in milliseconds of broker time.
    pub newest_ms: u64,
}
