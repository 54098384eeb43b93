//! Rate-limited log lines for things that can happen to every message.
//!
//! The first occurrence per queue is logged at once. Further ones are counted and logged once per interval.

use crate::context::Context;
use crate::io::Level;
use packhorse_model::{QueueName, Reason};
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
    /// A temporary destination ended with messages in it.
    Undelivered,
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
}

impl Notices {
    pub(super) fn record(
        &mut self,
        cx: &mut Context,
        queue: Option<&QueueName>,
        notice: Notice,
        detail: impl FnOnce() -> String,
    ) {
        self.tick(cx);
        if self.counters.is_empty() {
            self.interval_end_us = cx.now.mono_us + INTERVAL_US;
        }
        let mut key = (queue.cloned(), notice);
        if self.counters.len() >= MAX_NAMED && !self.counters.contains_key(&key) {
            key.0 = None;
        }
        if let Some(counter) = self.counters.get_mut(&key) {
            counter.count += 1;
            self.has_unlogged = true;
        } else {
            let detail = detail();
            log(cx, queue, notice, "count: 1", &detail);
            self.counters.insert(key, Counter { count: 0, detail });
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

fn log(cx: &mut Context, queue: Option<&QueueName>, notice: Notice, count: &str, detail: &str) {
    let (level, what) = match notice {
        Notice::DeadLettered(Reason::Expired) => (Level::Info, "a message was moved to the expiry queue"),
        Notice::ExpiryBlocked => (Level::Warn, "an expired message could not be moved"),
        Notice::DeadLettered(_) => (Level::Warn, "a message was dead-lettered"),
        Notice::Duplicate => (Level::Info, "a duplicate message was dropped"),
        Notice::Rejected => (Level::Warn, "a message was rejected"),
        Notice::Dropped => (Level::Warn, "a settled message was dropped"),
        Notice::Undelivered => (Level::Info, "undelivered messages were dropped"),
        Notice::Overflowed => (Level::Warn, "a message was stored above the limits"),
        Notice::Paused => (Level::Warn, "a connection was paused"),
        Notice::Blocked => (Level::Warn, "a producer was blocked"),
    };
    let place = queue.map_or_else(|| "other queues".to_string(), |name| format!("queue \"{name}\""));
    cx.outbox.log(level, None, format!("{place}: {what} ({count}): {detail}"));
}
