//! The time until which no other member can be elected.

use crate::timing::Timing;
use crate::{POISONED, lock};
use packhorse_os::continuous_now;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

/// It runs on a clock that counts a suspension of the machine.
#[derive(Debug)]
pub(super) struct Lease {
    origin: Instant,
    timing: Timing,
    /// In microseconds since `origin`.
    until_us: AtomicU64,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// When the lease was first found to have run out. After a pause, that is when the process
    /// resumes.
    lapsed_at: Option<Instant>,
    has_ended: bool,
    /// How long the machine had been suspended in total, at the last renewal.
    suspended: Duration,
    /// When a suspension was last noticed.
    resumed_at: Option<Instant>,
}

/// A smaller growth of the suspended time is the delay between two readings of the clocks.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(20);

impl State {
    /// Returns whether the machine may have been suspended since `sent`, whose age omits that time.
    fn was_suspended_since(&mut self, sent: Instant, suspended: Duration) -> bool {
        if suspended > self.suspended + CLOCK_TOLERANCE {
            self.resumed_at = Some(Instant::now());
        }
        self.suspended = suspended;
        self.resumed_at.is_some_and(|resumed_at| sent < resumed_at)
    }
}

impl Lease {
    pub(super) fn new(timing: Timing) -> Lease {
        Lease {
            origin: continuous_now(),
            timing,
            until_us: AtomicU64::new(0),
            state: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    fn now_us(&self) -> u64 {
        continuous_now().duration_since(self.origin).as_micros() as u64
    }

    #[inline]
    pub(super) fn is_valid(&self) -> bool {
        self.now_us() < self.until_us.load(Ordering::Acquire)
    }

    /// Notes that a majority has answered a message that was sent at `sent`.
    pub(super) fn renew(&self, sent: Instant, duration: Duration) {
        // In this order of the readings, a pause between them shortens the lease.
        let now_us = self.now_us();
        let remaining = duration.saturating_sub(sent.elapsed());

        let mut state = lock(&self.state);
        let monotonic_now = Instant::now();
        let suspended = continuous_now().saturating_duration_since(monotonic_now);
        if state.was_suspended_since(sent, suspended) || state.has_ended || remaining.is_zero() {
            return;
        }
        self.until_us
            .store(now_us + remaining.as_micros() as u64, Ordering::Release);
        if state.lapsed_at.take().is_some() {
            self.changed.notify_all();
        }
    }

    pub(super) fn end(&self) {
        let mut state = lock(&self.state);
        state.has_ended = true;
        self.until_us.store(0, Ordering::Release);
        self.changed.notify_all();
    }

    /// Returns how much longer clients may wait for a renewal.
    fn remaining_wait(&self, state: &mut State) -> Duration {
        if state.has_ended {
            return Duration::ZERO;
        }
        let lapsed_at = state.lapsed_at.get_or_insert_with(Instant::now);
        self.timing
            .client_wait()
            .saturating_sub(lapsed_at.elapsed())
    }

    /// Returns whether the lease has ended, or has lapsed for longer than clients wait.
    pub(super) fn is_overdue(&self) -> bool {
        let mut state = lock(&self.state);
        !self.is_valid() && self.remaining_wait(&mut state).is_zero()
    }

    /// Waits until the lease is valid or overdue. Returns whether it is valid.
    #[cold]
    pub(super) fn await_renewal(&self) -> bool {
        let mut state = lock(&self.state);
        while !self.is_valid() {
            let remaining = self.remaining_wait(&mut state);
            if remaining.is_zero() {
                return false;
            }
            (state, _) = self.changed.wait_timeout(state, remaining).expect(POISONED);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_from_before_a_suspension_renews_nothing() {
        let mut state = State::default();
        let before = Instant::now() - Duration::from_millis(100);
        let minute = Duration::from_secs(60);

        assert!(!state.was_suspended_since(before, Duration::ZERO));
        assert!(state.was_suspended_since(before, minute));
        assert!(state.was_suspended_since(before, minute));
        assert!(!state.was_suspended_since(Instant::now(), minute));
    }
}
