//! Rate-limited log lines for things that can happen to every message, and the counts of discarded messages.
//!
//! The first occurrence per queue is logged at once. Further ones are counted and logged once per interval.

use crate::context::Context;
use crate::io::Level;
use packhorse_model::{QueueName, Reason};
use packhorse_queue::{DiscardReason, Discards, Queue};
use std::collections::BTreeMap;

const INTERVAL_US: u64 = 10_000_000;
/// Maximum counters that name a queue. Further queues share one counter per kind of notice.
const MAX_NAMED: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Notice {
    DeadLettered(Reason),
    /// An expired message cannot leave its queue.
    ExpiryBlocked,
    Duplicate,
    Rejected,
    /// A pre-settled message was refused, which its producer cannot be told.
    Dropped,
    /// A producer got no credit because the queue is full.
    Blocked,
    /// A full queue stored a message from a producer without credit.
    Overflowed,
    /// The overflow allowance is used up.
    Paused,
    Discarded(DiscardReason),
}

impl Notice {
    /// Returns whether it is part of normal operation. Such notices get only half of the named counters, so that they
    /// cannot hide the others.
    fn is_routine(self) -> bool {
        use DiscardReason::{Expired, SubscriberLeft, Superseded, TemporaryEnded, Unrouted};
        matches!(self, Notice::Discarded(Expired | Superseded | Unrouted | SubscriberLeft | TemporaryEnded))
    }
}

#[derive(Debug)]
struct Counter {
    /// Occurrences since the last line.
    count: u64,
    detail: String,
}

#[derive(Debug, Default)]
pub(super) struct Notices {
    counters: BTreeMap<(Option<QueueName>, Notice), Counter>,
    /// When the current interval ends, in monotonic microseconds.
    interval_end_us: u64,
    has_unlogged: bool,
    /// The totals belong to the shard, so they outlive their queues.
    discards: Discards,
}

impl Notices {
    pub(super) fn record(
        &mut self,
        cx: &mut Context,
        queue: Option<&QueueName>,
        notice: Notice,
        detail: impl FnOnce() -> String,
    ) {
        self.record_many(cx, queue, notice, 1, detail);
    }

    fn record_many(
        &mut self,
        cx: &mut Context,
        queue: Option<&QueueName>,
        notice: Notice,
        count: u64,
        detail: impl FnOnce() -> String,
    ) {
        self.tick(cx);
        if self.counters.is_empty() {
            self.interval_end_us = cx.now.mono_us + INTERVAL_US;
        }
        let mut key = (queue.cloned(), notice);
        let max_named = if notice.is_routine() { MAX_NAMED / 2 } else { MAX_NAMED };
        if self.counters.len() >= max_named && !self.counters.contains_key(&key) {
            key.0 = None;
        }
        if let Some(counter) = self.counters.get_mut(&key) {
            counter.count += count;
            self.has_unlogged = true;
        } else {
            let detail = detail();
            log(cx, queue, notice, &format!("count: {count}"), &detail);
            self.counters.insert(key, Counter { count: 0, detail });
        }
    }

    pub(super) fn discards(&self) -> &Discards {
        &self.discards
    }

    pub(super) fn record_discards(
        &mut self,
        cx: &mut Context,
        queue: &Queue,
        reason: DiscardReason,
        count: u64,
        why: &str,
    ) {
        if count > 0 {
            self.discards.add(reason, count);
            self.record_many(cx, Some(queue.name()), Notice::Discarded(reason), count, || explain(reason, why));
        }
    }

    /// Reports what a queue has discarded since its last dispatch.
    #[cold]
    pub(super) fn report_discards(&mut self, cx: &mut Context, queue: &mut Queue) {
        for (reason, count) in queue.take_discards().iter() {
            self.record_discards(cx, queue, reason, count, reason.description());
        }
    }

    /// Reports the messages of a queue that is being deleted.
    pub(super) fn report_deletion(&mut self, cx: &mut Context, queue: &mut Queue, reason: DiscardReason, why: &str) {
        self.report_discards(cx, queue);
        let stats = queue.stats();
        let count = stats.depth + stats.staged - queue.rolling_back();
        if queue.id().is_transient() {
            self.record_discards(cx, queue, reason, count, why);
        } else if count > 0 {
            // This happens once per stored queue, so the rate limit must not hide its name.
            self.discards.add(reason, count);
            log(cx, Some(queue.name()), Notice::Discarded(reason), &format!("count: {count}"), &explain(reason, why));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.has_unlogged.then_some(self.interval_end_us)
    }

    pub(super) fn tick(&mut self, cx: &mut Context) {
        if cx.now.mono_us >= self.interval_end_us {
            self.flush(cx);
        }
    }

    /// Logs the pending counts, forgets idle counters and begins a new interval.
    pub(super) fn flush(&mut self, cx: &mut Context) {
        self.counters.retain(|_, counter| counter.count > 0);
        for ((queue, notice), counter) in &mut self.counters {
            let count = format!("count: {} more", std::mem::take(&mut counter.count));
            log(cx, queue.as_ref(), *notice, &count, &counter.detail);
        }
        self.interval_end_us = cx.now.mono_us + INTERVAL_US;
        self.has_unlogged = false;
    }
}

fn explain(reason: DiscardReason, why: &str) -> String {
    format!("reason {}: {why}", reason.as_str())
}

fn log(cx: &mut Context, queue: Option<&QueueName>, notice: Notice, count: &str, detail: &str) {
    let (level, what) = match notice {
        Notice::DeadLettered(Reason::Expired) => (Level::Info, "a message was moved to the expiry queue"),
        Notice::ExpiryBlocked => (Level::Warn, "an expired message could not be moved"),
        Notice::DeadLettered(_) => (Level::Warn, "a message was dead-lettered"),
        Notice::Duplicate => (Level::Info, "a duplicate message was dropped"),
        Notice::Rejected => (Level::Warn, "a message was rejected"),
        Notice::Dropped => (Level::Warn, "a settled message was dropped"),
        Notice::Discarded(DiscardReason::TemporaryEnded) => (Level::Info, "undelivered messages were dropped"),
        Notice::Discarded(_) => {
            (if notice.is_routine() { Level::Info } else { Level::Warn }, "messages were discarded")
        }
        Notice::Overflowed => (Level::Warn, "a message was stored above the limits"),
        Notice::Paused => (Level::Warn, "a connection was paused"),
        Notice::Blocked => (Level::Warn, "a producer was blocked"),
    };
    let is_topic = matches!(notice, Notice::Discarded(DiscardReason::Unrouted | DiscardReason::RemoteUnsubscribed));
    let kind = if is_topic { "topic" } else { "queue" };
    let place = queue.map_or_else(|| format!("other {kind}s"), |name| format!("{kind} \"{name}\""));
    cx.outbox.log(level, None, format!("{place}: {what} ({count}): {detail}"));
}
