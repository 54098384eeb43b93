//! Polls briefly before a thread sleeps, because waking a core can take longer than the wait
//! itself.
//!
//! A thread calls [`BusyPoll::begin`], then [`BusyPoll::poll`] if that is worthwhile, sleeps if it
//! must, and calls [`BusyPoll::end`].

use std::time::{Duration, Instant};

/// A yield that takes this long has given a whole time slice to another program.
const CONTENDED: Duration = Duration::from_millis(2);
/// Polling then pauses for this multiple of the lost time, so that it costs a busy machine about 3
/// %.
const BACK_OFF: u32 = 32;
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The polling policy of one kind of wait. It polls only if the previous wait was within the limit.
#[derive(Debug, Default)]
pub struct BusyPoll {
    limit: Duration,
    began: Option<Instant>,
    was_short: bool,
    paused_until: Option<Instant>,
}

impl BusyPoll {
    /// A limit of zero turns polling off.
    pub fn new(limit: Duration) -> BusyPoll {
        BusyPoll {
            limit,
            ..BusyPoll::default()
        }
    }

    /// Begins a wait, and returns whether [`BusyPoll::poll`] is likely to end it.
    pub fn begin(&mut self, now: Instant) -> bool {
        self.began = Some(now);
        if self.paused_until.is_some_and(|until| until <= now) {
            self.paused_until = None;
        }
        self.was_short && self.paused_until.is_none()
    }

    /// Yields the core until `is_ready` or the limit. Returns the last answer.
    pub fn poll(&mut self, mut is_ready: impl FnMut() -> bool) -> bool {
        let Some(began) = self.began else {
            return false;
        };

        let mut before = began;
        loop {
            if is_ready() {
                return true;
            }
            if before - began >= self.limit {
                return false;
            }

            std::thread::yield_now();
            let now = Instant::now();
            self.on_yield(now - before, now);
            before = now;
        }
    }

    fn on_yield(&mut self, took: Duration, now: Instant) {
        if took >= CONTENDED {
            self.paused_until = Some(now + (took * BACK_OFF).min(MAX_PAUSE));
        }
    }

    /// Ends the wait, if one has begun.
    pub fn end(&mut self, now: Instant) {
        if let Some(began) = self.began.take() {
            self.was_short = now - began < self.limit;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: Duration = Duration::from_micros(1);

    /// Returns whether each of these consecutive waits, in microseconds, would poll.
    fn polls<const N: usize>(poll: &mut BusyPoll, mut now: Instant, waits: [u32; N]) -> [bool; N] {
        waits.map(|wait| {
            let polls = poll.begin(now);
            now += US * wait;
            poll.end(now);
            polls
        })
    }

    #[test]
    fn only_a_wait_after_a_short_one_polls() {
        let now = Instant::now();
        let waits = [100, 100, 5_000, 5_000, 0, 100];
        assert_eq!(
            polls(&mut BusyPoll::new(US * 300), now, waits),
            [false, true, true, false, false, true]
        );
        assert_eq!(polls(&mut BusyPoll::default(), now, waits), [false; 6]);
    }

    #[test]
    fn a_lost_time_slice_pauses_polling() {
        let now = Instant::now();
        let mut poll = BusyPoll::new(US * 300);
        poll.on_yield(US * 3_000, now);
        assert_eq!(
            polls(&mut poll, now, [1, 1, 100_000, 1, 1]),
            [false, false, false, false, true]
        );
    }

    #[test]
    fn polling_ends_when_ready_or_at_the_limit() {
        let mut patient = BusyPoll::new(Duration::MAX);
        let mut brief = BusyPoll::new(US);
        let mut calls = 1..;
        patient.begin(Instant::now());
        brief.begin(Instant::now());
        assert!(patient.poll(|| calls.next() == Some(3)) && !brief.poll(|| false));
    }
}
