//! Limits the relayed bytes that are on their way to one member.
//!
//! A burst of messages could fill the buffers of a slow link for seconds. Heartbeats would wait behind
//! it, and the members would take each other for dead. So all relays to a member share a [`Window`].
//! Greetings serve as acknowledgements: the response to one shows that the bytes before it have left
//! the link, and its delay shows how full the buffers are.

use crate::lock;
use crate::transport::window::Window;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};

pub(crate) struct Pacer {
    /// Has a permit for each byte that may be sent now. Relays get them in the order of their requests.
    permits: Semaphore,
    /// The bytes that were sent since the last greeting.
    unconfirmed_bytes: AtomicUsize,
    /// That many of them call for a greeting at once. It is half the window.
    greeting_threshold: AtomicUsize,
    greeting_wanted: Notify,
    budget: Mutex<Budget>,
}

struct Budget {
    window: Window,
    /// The permits that are available or in flight. They exceed a window that has just shrunk.
    issued_bytes: usize,
}

/// The bytes that a greeting follows.
#[must_use]
pub(crate) struct Probe {
    bytes: usize,
}

impl Default for Pacer {
    fn default() -> Pacer {
        let window = Window::default();
        let bytes = window.bytes();
        Pacer {
            permits: Semaphore::new(bytes),
            unconfirmed_bytes: AtomicUsize::new(0),
            greeting_threshold: AtomicUsize::new(bytes / 2),
            greeting_wanted: Notify::new(),
            budget: Mutex::new(Budget {
                window,
                issued_bytes: bytes,
            }),
        }
    }
}

impl Pacer {
    /// Returns a pacer that delays nothing.
    pub(crate) fn unlimited() -> Pacer {
        let pacer = Pacer::default();
        pacer.lift_limit();
        pacer
    }

    /// Lets all bytes pass from now on, because no more greetings will be sent.
    pub(crate) fn lift_limit(&self) {
        self.permits.close();
    }

    /// Waits until `bytes` may be sent. They must not exceed half of the smallest window.
    pub(super) async fn admit(&self, bytes: usize) {
        let Ok(permit) = self.permits.acquire_many(bytes as u32).await else {
            return;
        };
        permit.forget();

        self.unconfirmed_bytes.fetch_add(bytes, Ordering::Relaxed);
        if self.needs_greeting() {
            self.greeting_wanted.notify_one();
        }
    }

    fn needs_greeting(&self) -> bool {
        let unconfirmed = self.unconfirmed_bytes.load(Ordering::Relaxed);
        unconfirmed >= self.greeting_threshold.load(Ordering::Relaxed)
    }

    /// Waits until the relays need a greeting to go on.
    pub(crate) async fn await_demand(&self) {
        while !self.needs_greeting() {
            self.greeting_wanted.notified().await;
        }
    }

    /// Call this before a greeting is sent.
    pub(crate) fn begin_probe(&self) -> Probe {
        Probe {
            bytes: self.unconfirmed_bytes.swap(0, Ordering::Relaxed),
        }
    }

    /// Frees the bytes before a greeting. `round_trip` is `None` if that has failed.
    pub(crate) fn end_probe(&self, probe: Probe, round_trip: Option<Duration>) {
        let mut budget = lock(&self.budget);
        if let Some(round_trip) = round_trip {
            if probe.bytes >= self.greeting_threshold.load(Ordering::Relaxed) {
                budget.window.on_limit_reached();
            }
            budget.window.on_round_trip(round_trip);
        }

        let window_bytes = budget.window.bytes();
        self.greeting_threshold
            .store(window_bytes / 2, Ordering::Relaxed);

        budget.issued_bytes -= probe.bytes;
        if budget.issued_bytes > window_bytes {
            let excess = budget.issued_bytes - window_bytes;
            budget.issued_bytes -= self.permits.forget_permits(excess);
        } else {
            self.permits.add_permits(window_bytes - budget.issued_bytes);
            budget.issued_bytes = window_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::BUFFER_BYTES;
    use futures_util::FutureExt;

    /// Sends as much as the pacer admits at once.
    fn fill(pacer: &Pacer) -> usize {
        let mut bytes = 0;
        while pacer.admit(BUFFER_BYTES).now_or_never().is_some() {
            bytes += BUFFER_BYTES;
        }
        bytes
    }

    fn greet(pacer: &Pacer, round_trip_ms: u64) {
        let probe = pacer.begin_probe();
        pacer.end_probe(probe, Some(Duration::from_millis(round_trip_ms)));
    }

    #[test]
    fn the_delay_of_greetings_decides_how_much_may_be_sent() {
        let pacer = Pacer::default();
        let first = fill(&pacer);
        greet(&pacer, 10);
        let after_fast_greeting = fill(&pacer);
        greet(&pacer, 500);
        let after_slow_greeting = fill(&pacer);

        assert!(after_fast_greeting > first);
        assert!(after_slow_greeting < first);
    }

    #[test]
    fn a_full_window_of_any_size_asks_for_a_greeting() {
        let pacer = Pacer::default();
        greet(&pacer, 10);

        for _ in 0..10 {
            assert!(fill(&pacer) > 0);
            assert!(pacer.await_demand().now_or_never().is_some());
            greet(&pacer, 500);
        }
    }

    #[test]
    fn a_window_also_shrinks_while_it_is_unused() {
        let pacer = Pacer::default();
        let first = fill(&pacer);
        greet(&pacer, 10);
        greet(&pacer, 500);

        assert!(fill(&pacer) < first);
    }

    #[test]
    fn a_greeting_ends_the_demand_for_one() {
        let pacer = Pacer::default();
        fill(&pacer);
        greet(&pacer, 10);

        assert!(pacer.await_demand().now_or_never().is_none());
    }

    #[test]
    fn a_failed_greeting_does_not_block_the_relays() {
        let pacer = Pacer::default();
        let first = fill(&pacer);

        pacer.end_probe(pacer.begin_probe(), None);
        assert_eq!(fill(&pacer), first);
    }
}
