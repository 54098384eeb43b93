//! Enforces RabbitMQ's `consumer-timeout`, with one check per period and no work per message.

use packhorse_model::SortedMap;

const MIN_PERIOD_MS: u64 = 1_000;

struct Timeout {
    period_ms: u64,
    /// The monotonic time of the next check.
    due_ms: u64,
    /// The number of the channel's latest delivery at the previous check. The consumer must have
    /// acknowledged its deliveries up to this one by `due_ms`.
    delivery: u64,
}

/// The timeouts of a channel's consumers, by the numbers of their links.
#[derive(Default)]
pub(crate) struct AckTimeouts(SortedMap<u32, Timeout>);

impl AckTimeouts {
    /// Adds a consumer, whose first check is due at once.
    pub(crate) fn insert(&mut self, consumer: u32, timeout_ms: u64) {
        let timeout = Timeout {
            period_ms: timeout_ms.max(MIN_PERIOD_MS),
            due_ms: 0,
            delivery: 0,
        };
        self.0.insert(consumer, timeout);
    }

    pub(crate) fn remove(&mut self, consumer: u32) {
        self.0.remove(&consumer);
    }

    /// Runs the checks that are due, and lowers `next_check_ms` to the next one. If a consumer has
    /// exceeded its timeout, returns that timeout in milliseconds.
    ///
    /// `has_unacked` tells whether a consumer holds any delivery up to the given number.
    pub(crate) fn find_late(
        &mut self,
        now_ms: u64,
        latest_delivery: u64,
        next_check_ms: &mut Option<u64>,
        has_unacked: impl Fn(u32, u64) -> bool,
    ) -> Option<u64> {
        for (consumer, timeout) in self.0.iter_mut() {
            if timeout.due_ms <= now_ms {
                if has_unacked(*consumer, timeout.delivery) {
                    return Some(timeout.period_ms);
                }
                timeout.due_ms = now_ms + timeout.period_ms;
                timeout.delivery = latest_delivery;
            }

            let scheduled_ms = next_check_ms.unwrap_or(u64::MAX);
            *next_check_ms = Some(scheduled_ms.min(timeout.due_ms));
        }
        None
    }
}
