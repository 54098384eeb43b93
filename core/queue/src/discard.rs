//! Why messages are discarded: removed without an acknowledgement, and without moving to another
//! queue.
//!
//! The queue counts these removals twice: at the state transition, and by reason in
//! [`crate::IndexedEntries::discard`]. It asserts that both agree, so that none goes unreported.

use packhorse_model::SortedMap;

/// Why a message was discarded (`docs/getting-started/guarantees.md`).
///
/// Retained messages store the position of their reason in this list, so add new ones at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiscardReason {
    /// An operator purged its queue.
    Purged,
    /// An operator deleted this message.
    MessageDeleted,
    /// An operator or a client deleted its queue.
    QueueDeleted,
    /// An operator or a client deleted its topic.
    TopicDeleted,
    /// An operator or a client deleted its durable subscription.
    Unsubscribed,
    /// A client subscribed under the same name with another topic or filter.
    SubscriptionReplaced,
    /// The message expired in a queue with `discard_expired`.
    Expired,
    /// A newer message with the same key arrived in a last-value queue.
    Superseded,
    /// No subscription matched when it was published.
    Unrouted,
    /// The last consumer of its non-durable subscription left.
    SubscriberLeft,
    /// The message was in a temporary destination, which has ended.
    TemporaryEnded,
    /// The message waited for subscriptions at another broker, which no longer exist.
    RemoteUnsubscribed,
    /// The store is damaged and does not have it.
    Missing,
}

impl DiscardReason {
    /// All reasons.
    pub const ALL: [DiscardReason; 13] = [
        DiscardReason::Purged,
        DiscardReason::MessageDeleted,
        DiscardReason::QueueDeleted,
        DiscardReason::TopicDeleted,
        DiscardReason::Unsubscribed,
        DiscardReason::SubscriptionReplaced,
        DiscardReason::Expired,
        DiscardReason::Superseded,
        DiscardReason::Unrouted,
        DiscardReason::SubscriberLeft,
        DiscardReason::TemporaryEnded,
        DiscardReason::RemoteUnsubscribed,
        DiscardReason::Missing,
    ];

    /// Returns the stable code for logs, metrics and the API.
    pub fn as_str(self) -> &'static str {
        self.code_and_description().0
    }

    /// Returns an explanation for the log.
    pub fn description(self) -> &'static str {
        self.code_and_description().1
    }

    fn code_and_description(self) -> (&'static str, &'static str) {
        match self {
            Self::Purged => ("purged", "an operator purged the queue"),
            Self::MessageDeleted => ("message-deleted", "an operator deleted them"),
            Self::QueueDeleted => ("queue-deleted", "the queue was deleted"),
            Self::TopicDeleted => ("topic-deleted", "the topic was deleted"),
            Self::Unsubscribed => ("unsubscribed", "the durable subscription was deleted"),
            Self::SubscriptionReplaced => (
                "subscription-replaced",
                "a client subscribed under the same name with another topic or filter",
            ),
            Self::Expired => ("expired", "they expired, and discard_expired is set"),
            Self::Superseded => ("superseded", "newer messages have the same last-value key"),
            Self::Unrouted => ("unrouted", "no subscription matches them"),
            Self::SubscriberLeft => (
                "subscriber-left",
                "the last consumer of the non-durable subscription left",
            ),
            Self::TemporaryEnded => ("temporary-ended", "the temporary destination ended"),
            Self::RemoteUnsubscribed => (
                "remote-unsubscribed",
                "their subscriptions at another broker are gone",
            ),
            Self::Missing => ("missing", "the store is damaged and does not have them"),
        }
    }
}

/// Numbers of discarded messages by reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Discards(SortedMap<DiscardReason, u64>);

impl Discards {
    pub(crate) const NONE: Discards = Discards(SortedMap::new());

    /// Returns the count of one reason.
    pub fn get(&self, reason: DiscardReason) -> u64 {
        self.0.get(&reason).copied().unwrap_or(0)
    }

    /// Adds to the count of one reason.
    pub fn add(&mut self, reason: DiscardReason, count: u64) {
        if count > 0 {
            *self.0.entry(reason).or_default() += count;
        }
    }

    /// Returns the counts above zero.
    pub fn iter(&self) -> impl Iterator<Item = (DiscardReason, u64)> {
        self.0.iter().map(|(reason, count)| (*reason, *count))
    }

    /// Returns the sum over all reasons.
    pub fn total(&self) -> u64 {
        self.0.values().sum()
    }
}
