//! Rate-limited log lines for things that can happen to every message, and the counts of discarded
//! messages.
//!
//! The first occurrence per queue is logged at once. Further ones are counted and logged once per
//! interval.

use super::Context;
use crate::io::Level;
use crate::mail::AdvisoryKind;
use crate::outbox::Outbox;
use packhorse_catalog::stable_hash;
use packhorse_model::{QueueName, QueueSettings, Reason, SortedMap};
use packhorse_queue::{DiscardReason, Discards, Queue};

const INTERVAL_US: u64 = 10_000_000;
/// Maximum counters that name a queue. Further queues share one counter per kind of notice.
const MAX_NAMED: usize = 100;

/// An event that is logged with a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Notice {
    DeadLettered(Reason),
    /// An expired message cannot leave its queue.
    ExpiryBlocked,
    /// A message waits, because too many of its consumers were lost.
    Postponed,
    Duplicate,
    Rejected,
    /// A pre-settled message was refused, which its producer cannot be told.
    Dropped,
    /// A producer got no credit because the queue is full.
    Blocked,
    /// A full queue stored a message from a producer without credit.
    Overflowed,
    /// A connection is no longer read, because its queue has used up the overflow allowance.
    Paused,
    Discarded(DiscardReason),
    /// A dead letter was discarded, because its queue has no dead-letter exchange.
    NoExchange(Reason),
    /// A message found no route. The notice's detail names the place, and the field is a hash of
    /// that name, so that each place has its own counter.
    NoRoute(u64),
}

impl Notice {
    /// Returns whether the notice is part of normal operation. Routine notices may use only half of
    /// the [`MAX_NAMED`] counters, so that warnings can still name their queues.
    fn is_routine(self) -> bool {
        use DiscardReason::{Expired, SubscriberLeft, Superseded, TemporaryEnded, Unrouted};
        matches!(
            self,
            Notice::Discarded(Expired | Superseded | Unrouted | SubscriberLeft | TemporaryEnded)
                | Notice::NoRoute(_)
                | Notice::NoExchange(_)
        )
    }
}

#[derive(Debug)]
struct Counter {
    /// Occurrences since the last line.
    count: u64,
    detail: String,
}

/// The counters of the rate-limited log.
#[derive(Debug, Default)]
pub(super) struct Notices {
    counters: SortedMap<(Option<QueueName>, Notice), Counter>,
    /// When the current interval ends, in monotonic microseconds.
    interval_end_us: u64,
    has_unlogged: bool,
    /// The discarded messages by reason. They are counted per shard, so that the totals do not fall
    /// when a queue is deleted.
    discards: Discards,
}

impl Context {
    pub(crate) fn record_notice(
        &mut self,
        queue: Option<&QueueName>,
        notice: Notice,
        detail: impl Fn() -> String,
    ) {
        self.record_notices(queue, notice, 1, &detail);
    }

    /// Records `count` occurrences of a notice. The first ones are logged at once, and later ones
    /// are counted until the interval ends.
    fn record_notices(
        &mut self,
        queue: Option<&QueueName>,
        notice: Notice,
        count: u64,
        detail: &dyn Fn() -> String,
    ) {
        self.tick_notices();
        if self.notices.counters.is_empty() {
            self.notices.interval_end_us = self.now.mono_us + INTERVAL_US;
        }

        // When there are too many counters, further queues share one that has no queue name.
        let mut key = (queue.cloned(), notice);
        let max_named = if notice.is_routine() {
            MAX_NAMED / 2
        } else {
            MAX_NAMED
        };
        let is_shared =
            self.notices.counters.len() >= max_named && !self.notices.counters.contains_key(&key);
        if is_shared {
            key = match notice {
                Notice::NoRoute(_) => (None, Notice::NoRoute(0)),
                _ => (None, notice),
            };
        }

        if let Some(counter) = self.notices.counters.get_mut(&key) {
            counter.count += count;
            self.notices.has_unlogged = true;
        } else {
            let mut detail = detail();
            log(
                &mut self.outbox,
                queue,
                notice,
                &format!("count: {count}"),
                &detail,
            );

            // Later lines of a shared counter must not blame the first place for all others.
            if is_shared && matches!(notice, Notice::NoRoute(_)) {
                detail = "reason unrouted: at further exchanges or queues".into();
            } else if is_shared && let Notice::NoExchange(reason) = notice {
                detail = explain_letter(reason, None);
            }
            self.notices
                .counters
                .insert(key, Counter { count: 0, detail });
        }
    }

    /// Returns how many messages this shard has discarded since the process started, by reason.
    pub fn discards(&self) -> &Discards {
        &self.notices.discards
    }

    /// Counts and logs messages that `queue` has discarded. `why` explains the reason in the log.
    pub(crate) fn record_discards(
        &mut self,
        queue: &Queue,
        reason: DiscardReason,
        count: u64,
        why: &str,
    ) {
        if count == 0 {
            return;
        }

        if reason == DiscardReason::Expired && self.advisories.includes(AdvisoryKind::Expired) {
            self.advise_discarded(queue, count);
        }

        self.notices.discards.add(reason, count);
        let detail = || explain(reason, why);
        self.record_notices(
            Some(queue.name()),
            Notice::Discarded(reason),
            count,
            &detail,
        );
    }

    /// Counts and logs a message that is discarded because no queue takes it. `name` is the
    /// exchange that could not route the message, or the queue that it came from.
    #[cold]
    pub fn record_unrouted(&mut self, name: &str, why: &str) {
        self.notices.discards.add(DiscardReason::Unrouted, 1);
        let detail = || format!("reason unrouted: {why} \"{}\"", name.escape_debug());
        let place = stable_hash(name.as_bytes()) ^ stable_hash(why.as_bytes());
        self.record_notices(None, Notice::NoRoute(place), 1, &detail);
    }

    /// Counts and logs a dead letter of a queue without a dead-letter exchange. `settings` is `None`
    /// if the queue has been deleted.
    #[cold]
    pub fn record_discarded_letter(
        &mut self,
        queue: &QueueName,
        reason: Reason,
        settings: Option<&QueueSettings>,
    ) {
        self.notices.discards.add(DiscardReason::Unrouted, 1);
        let detail = || explain_letter(reason, settings);
        self.record_notice(Some(queue), Notice::NoExchange(reason), detail);
    }

    /// Reports what a queue has discarded since its last dispatch.
    #[cold]
    pub(crate) fn report_discards(&mut self, queue: &mut Queue) {
        for (reason, count) in queue.entries_mut().take_discards().iter() {
            self.record_discards(queue, reason, count, reason.description());
        }
    }

    /// Reports the messages of a queue that is being deleted.
    pub(crate) fn report_deletion(&mut self, queue: &mut Queue, reason: DiscardReason, why: &str) {
        self.report_discards(queue);

        let stats = queue.stats();
        let count = stats.depth + stats.staged - queue.transactions().rolling_back();
        if queue.id().is_transient() {
            self.record_discards(queue, reason, count, why);
        } else if count > 0 {
            // Bypass the rate limit, which could omit the queue's name. A stored queue is deleted
            // only once, and the operator must see which one lost messages.
            self.notices.discards.add(reason, count);
            log(
                &mut self.outbox,
                Some(queue.name()),
                Notice::Discarded(reason),
                &format!("count: {count}"),
                &explain(reason, why),
            );
        }
    }

    /// Returns when unlogged notices are due, in monotonic microseconds.
    pub fn notices_deadline(&self) -> Option<u64> {
        self.notices
            .has_unlogged
            .then_some(self.notices.interval_end_us)
    }

    pub(crate) fn tick_notices(&mut self) {
        if self.now.mono_us >= self.notices.interval_end_us {
            self.flush_notices();
        }
    }

    /// Logs the pending counts, forgets idle counters and begins a new interval.
    pub fn flush_notices(&mut self) {
        self.notices.counters.retain(|_, counter| counter.count > 0);
        for ((queue, notice), counter) in self.notices.counters.iter_mut() {
            let count = format!("count: {} more", std::mem::take(&mut counter.count));
            log(
                &mut self.outbox,
                queue.as_ref(),
                *notice,
                &count,
                &counter.detail,
            );
        }

        self.notices.interval_end_us = self.now.mono_us + INTERVAL_US;
        self.notices.has_unlogged = false;
    }
}

fn explain(reason: DiscardReason, why: &str) -> String {
    format!("reason {}: {why}", reason.as_str())
}

fn explain_letter(reason: Reason, settings: Option<&QueueSettings>) -> String {
    let cause = match (reason, settings) {
        (Reason::Overflow, Some(QueueSettings { limits, .. })) => {
            let messages = limits
                .max_messages
                .map(|max| format!("max_messages = {max}"));
            let bytes = limits.max_bytes.map(|max| format!("max_bytes = {max}"));
            let values = Vec::from_iter(messages.into_iter().chain(bytes)).join(", ");
            format!("they exceed the length limit ({values}), and ")
        }
        (Reason::DeliveryLimit, Some(settings)) => {
            let max = settings.delivery_limit;
            format!("they have reached the delivery limit (max_deliveries = {max}), and ")
        }
        _ => String::new(),
    };
    format!(
        "reason {}: {cause}the queue has no dead-letter exchange",
        reason.as_str()
    )
}

fn log(outbox: &mut Outbox, queue: Option<&QueueName>, notice: Notice, count: &str, detail: &str) {
    let (level, what) = match notice {
        Notice::NoRoute(_) => {
            let text = format!("messages were discarded ({count}): {detail}");
            return outbox.log(Level::Info, None, text);
        }
        Notice::DeadLettered(Reason::Expired) => {
            (Level::Info, "a message was moved to the expiry queue")
        }
        Notice::ExpiryBlocked => (Level::Warn, "an expired message could not be moved"),
        Notice::DeadLettered(_) => (Level::Warn, "a message was dead-lettered"),
        Notice::Postponed => (Level::Warn, "a message keeps losing its consumer"),
        Notice::Duplicate => (Level::Info, "a duplicate message was dropped"),
        Notice::Rejected => (Level::Warn, "a message was rejected"),
        Notice::Dropped => (Level::Warn, "a settled message was dropped"),
        Notice::Discarded(DiscardReason::TemporaryEnded) => {
            (Level::Info, "undelivered messages were dropped")
        }
        Notice::Discarded(_) if notice.is_routine() => (Level::Info, "messages were discarded"),
        Notice::NoExchange(_) => (Level::Info, "messages were discarded"),
        Notice::Discarded(_) => (Level::Warn, "messages were discarded"),
        Notice::Overflowed => (Level::Warn, "a message was stored above the limits"),
        Notice::Paused => (Level::Warn, "a connection was paused"),
        Notice::Blocked => (Level::Warn, "a producer was blocked"),
    };

    let is_topic = matches!(
        notice,
        Notice::Discarded(DiscardReason::Unrouted | DiscardReason::RemoteUnsubscribed)
    );
    let kind = if is_topic { "topic" } else { "queue" };
    let place = match queue {
        Some(name) => format!("{kind} \"{name}\""),
        None => format!("other {kind}s"),
    };
    outbox.log(level, None, format!("{place}: {what} ({count}): {detail}"));
}
