//! What the broker keeps of a message: a small head that it understands, and content that it never
//! rewrites.

use crate::{LargeId, QueueId, QueueName, Sequence};
use alloc::boxed::Box;
use alloc::string::String;
use bytes::Bytes;

const LEVELS: u8 = 10;
const DEFAULT_LEVEL: u8 = 4;

/// How the content's bytes are to be read. Only `core/content` interprets it; stores and lanes
/// carry its code.
///
/// The default is the format that AMQP 1.0 consumers get without conversion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ContentFormat {
    /// Sections of an AMQP 1.0 message from message-annotations on (header and delivery-annotations
    /// are not kept); with a `message_format` other than 0, the delivery's bytes as they came.
    Amqp10 = 1,
    /// An OpenWire message with its body moved behind the other fields
    /// (`docs/formats/openwire.md`).
    OpenWire = 2,
}

impl Default for ContentFormat {
    #[inline]
    fn default() -> ContentFormat {
        ContentFormat::DEFAULT
    }
}

impl ContentFormat {
    /// The default, for use in constants. Stored index pages rely on it, so it must not change.
    pub const DEFAULT: ContentFormat = ContentFormat::Amqp10;

    /// Returns the format that is stored as `code`.
    pub fn from_code(code: u8) -> Option<ContentFormat> {
        [ContentFormat::Amqp10, ContentFormat::OpenWire]
            .into_iter()
            .find(|format| *format as u8 == code)
    }
}

/// The metadata that queues and stores keep beside a message's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// Broker time of arrival, ms. A delayed message arrives when its delay ends, see
    /// [`Head::due_ms`].
    pub arrived_ms: u64,
    /// Time to live from the arrival; 0 = none. See [`Head::expires_ms`].
    pub ttl_ms: u32,
    /// AMQP `message-format` of the delivery, or the key of the producer. Read it with
    /// [`Head::delivery_format`] or [`Head::producer`].
    pub message_format: u32,
    /// Priority as the producer gave it (default 4); the queue has ten levels, see [`Head::level`].
    pub priority: u8,
    /// The boolean properties.
    pub flags: HeadFlags,
    /// Format of the content.
    pub format: ContentFormat,
}

impl Head {
    /// The priority level, 0 to 9: priorities above 9 count as 9.
    #[inline]
    pub fn level(&self) -> u8 {
        Head::level_of(self.priority, self.flags)
    }

    /// As [`Head::level`], given the two fields that decide it.
    #[inline(always)]
    pub fn level_of(priority: u8, flags: HeadFlags) -> u8 {
        match priority {
            ..LEVELS => priority,
            _ if flags.has(HeadFlags::PRIORITY_SAID) => LEVELS - 1,
            // `ignore_priority` has moved the value above the levels.
            _ => DEFAULT_LEVEL,
        }
    }

    /// Puts the message on the default level, whatever its priority.
    ///
    /// Consumers must still see the original priority. So it is stored with 10 added and without
    /// [`HeadFlags::PRIORITY_SAID`], which [`Head::stated_priority`] reverses.
    pub fn ignore_priority(&mut self) {
        if self.level() != DEFAULT_LEVEL {
            self.priority = self.priority.saturating_add(LEVELS);
            self.flags = self.flags.without(HeadFlags::PRIORITY_SAID);
        }
    }

    /// Limits the priority to `max`. A message without a priority gets the lowest.
    pub fn limit_priority(&mut self, max: u32) {
        let max = u8::try_from(max).unwrap_or(u8::MAX);
        self.priority = self.stated_priority().unwrap_or(0).min(max);
        self.flags = self.flags.with(HeadFlags::PRIORITY_SAID);
    }

    /// Puts the message on one of the two levels of a quorum queue: the default up to priority 4,
    /// and else the highest.
    pub fn reduce_to_two_levels(&mut self) {
        if self.level() > DEFAULT_LEVEL {
            self.priority = self.priority.max(LEVELS - 1);
        } else {
            self.ignore_priority();
        }
    }

    /// Returns the priority that consumers see.
    #[inline]
    pub fn shown_priority(&self) -> u8 {
        self.stated_priority().unwrap_or(self.priority)
    }

    /// Returns the priority that the producer gave, if any.
    #[inline]
    pub fn stated_priority(&self) -> Option<u8> {
        if self.flags.has(HeadFlags::PRIORITY_SAID) {
            Some(self.priority)
        } else {
            // `ignore_priority` stores a stated priority with 10 added.
            self.priority.checked_sub(LEVELS)
        }
    }

    /// Returns the head that the message has in `queue`. Nothing in a transient queue is
    /// persistent.
    #[inline]
    #[must_use]
    pub fn for_queue(mut self, queue: QueueId) -> Head {
        if queue.is_transient() {
            self.flags.0 &= !HeadFlags::PERSISTENT.0;
        }
        self
    }

    /// Whether the message survives a crash.
    pub fn persistent(&self) -> bool {
        self.flags.has(HeadFlags::PERSISTENT)
    }
}

/// The boolean properties of a message, as a bit set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeadFlags(pub u8);

impl HeadFlags {
    /// The message survives a crash, at the producer's request or by the queue's `default_durable`.
    pub const PERSISTENT: HeadFlags = HeadFlags(1);
    /// The producer's header had `durable=true`. Only then does the outgoing header have it. A head
    /// with a [`Head::producer`] always has this flag, so read it with [`Head::says_durable`].
    pub const DURABLE_SAID: HeadFlags = HeadFlags(2);
    /// The producer gave a priority.
    pub const PRIORITY_SAID: HeadFlags = HeadFlags(4);
    /// The message must not be delivered until `arrived_ms` has passed.
    pub const DELAYED: HeadFlags = HeadFlags(8);
    /// The content states an expiry time, which deliveries must omit once the time to live is
    /// stripped.
    pub const ABSOLUTE_EXPIRY: HeadFlags = HeadFlags(16);
    /// The time to live is not from the producer's header, so the header that goes out has none.
    pub const TTL_IMPLIED: HeadFlags = HeadFlags(32);
    /// `ttl_ms` counts seconds, because the milliseconds do not fit.
    pub const TTL_IN_SECONDS: HeadFlags = HeadFlags(64);
    /// The message has a group id.
    pub const GROUPED: HeadFlags = HeadFlags(128);

    /// Whether all bits of `other` are set.
    pub fn has(self, other: HeadFlags) -> bool {
        self.0 & other.0 == other.0
    }

    /// The union.
    #[must_use]
    pub fn with(self, other: HeadFlags) -> HeadFlags {
        HeadFlags(self.0 | other.0)
    }

    /// The difference.
    #[must_use]
    pub fn without(self, other: HeadFlags) -> HeadFlags {
        HeadFlags(self.0 & !other.0)
    }
}

/// Where an entry's content is, as the queue knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// A body that is in memory while its buffer is cached, and must otherwise be loaded from the
    /// store.
    Body(Resident),
    /// A file of its own, streamed.
    Large {
        /// The file.
        id: LargeId,
        /// Its length in bytes.
        length: u64,
    },
}

impl Content {
    /// Length in bytes.
    pub fn length(&self) -> u64 {
        match self {
            Content::Body(body) => u64::from(body.length),
            Content::Large { length, .. } => *length,
        }
    }
}

/// The location of a body in the shard's cache. Buffers are numbered in ascending order and evicted
/// oldest first, so one comparison tells whether a body is still in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resident {
    /// Number of the buffer, 0 = in the store only.
    pub buffer: u64,
    /// Offset in the buffer, bytes.
    pub offset: u32,
    /// Length, bytes.
    pub length: u32,
}

/// Why a message ended in a dead-letter or expiry queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Reason {
    /// A consumer rejected it.
    Rejected = 1,
    /// It reached the queue's delivery limit.
    DeliveryLimit = 2,
    /// The process died right after it had been delivered, several times in a row.
    BrokerCrash = 3,
    /// Its queue was full, and drops the oldest.
    Overflow = 4,
    /// The broker at the other end of a bridge refused it.
    Refused = 5,
    /// Its time to live ran out.
    Expired = 6,
}

impl Reason {
    /// All reasons.
    pub const ALL: &[Reason] = &[
        Reason::Rejected,
        Reason::DeliveryLimit,
        Reason::BrokerCrash,
        Reason::Overflow,
        Reason::Refused,
        Reason::Expired,
    ];

    /// The stable word for annotations, logs and API.
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::Rejected => "rejected",
            Reason::DeliveryLimit => "delivery-limit",
            Reason::BrokerCrash => "broker-crash",
            Reason::Overflow => "overflow",
            Reason::Refused => "refused",
            Reason::Expired => "expired",
        }
    }
}

/// Where a dead letter came from and why. Consumers see it in the annotations `x-opt-packhorse-…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// Why the message was dead-lettered.
    pub reason: Reason,
    /// The error condition and description that the consumer gave. May be empty.
    pub detail: String,
    /// The name of the source queue.
    pub address: QueueName,
    /// The message's sequence number in the source queue.
    pub sequence: Sequence,
    /// The message's delivery count in the source queue.
    pub deliveries: u32,
    /// The message is still in the source queue: a committed transaction has rejected it, and the
    /// move is not complete.
    pub leaving: bool,
}

/// What was added to a message since it was stored; few messages have one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overlay {
    /// Annotations of `modified` outcomes, an encoded AMQP 1.0 map, merged over the message's own;
    /// empty = none.
    pub annotations: Bytes,
    /// Set for a message in a dead-letter queue, or [on its way](DeadLetter::leaving) to one.
    pub dead_letter: Option<Box<DeadLetter>>,
}

impl Overlay {
    /// Returns whether the message is on its way to a dead-letter queue, and so must not be
    /// delivered.
    pub fn leaves(&self) -> bool {
        self.dead_letter
            .as_ref()
            .is_some_and(|letter| letter.leaving)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_stays_small() {
        assert!(core::mem::size_of::<Head>() <= 24);
        assert!(core::mem::size_of::<Content>() <= 24);
    }
}
