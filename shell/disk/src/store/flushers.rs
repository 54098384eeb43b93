//! The two threads that write blocks through the page cache, and that keep the time for delayed blocks.

use super::{POISONED, Shared, State, direct};
use packhorse_journal::Lane;
use packhorse_model::{Now, ShardId};
use packhorse_wait::BusyPoll;
use std::sync::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// While there is traffic, a flusher sleeps at most this long, so that it notices a flush that stalls.
const WATCH_US: u64 = 20_000;
/// The pause between two slices of a large transaction, in which others get the lock.
const TURN_OVER: Duration = Duration::from_micros(50);

pub(super) struct Flushers {
    /// When each sleeping flusher wakes by itself, in monotonic microseconds. `u64::MAX` means never.
    sleeps_until: [Option<u64>; 2],
    writing: usize,
    /// Taken by the flusher that is polling, so that a submit need not wake one.
    busy_poll: Option<BusyPoll>,
}

impl Flushers {
    pub(super) fn new() -> Flushers {
        Flushers {
            sleeps_until: [None; 2],
            writing: 0,
            busy_poll: Some(BusyPoll::default()),
        }
    }

    pub(super) fn set_busy_poll(&mut self, limit: Duration) {
        self.busy_poll = Some(BusyPoll::new(limit));
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing > 0
    }

    fn next_wake_us(&self) -> Option<u64> {
        self.sleeps_until.into_iter().flatten().min()
    }
}

fn has_work(State { log, direct, .. }: &State, now: Now) -> bool {
    log.is_behind() || direct.has_declined() || !direct.is_running() && log.flush_due(now)
}

/// Returns whether a sleeping flusher must be woken, because there is work or it would oversleep a delayed block.
pub(super) fn must_wake(shared: &Shared, state: &mut State, now: Now) -> bool {
    let is_due = has_work(state, now);
    let State {
        log,
        direct,
        flushers,
        ..
    } = state;
    let Some(busy_poll) = &mut flushers.busy_poll else {
        shared.flush_wanted.fetch_or(is_due, Ordering::Relaxed);
        return false;
    };
    if is_due {
        busy_poll.end(Instant::now());
    }
    // Whoever is writing looks at the time afterwards.
    let deadline_us = || {
        log.next_deadline(Lane::Flush)
            .filter(|_| !flushers.is_writing() && !direct.is_running())
    };
    flushers
        .next_wake_us()
        .is_some_and(|wake_us| is_due || deadline_us().is_some_and(|at_us| at_us < wake_us))
}

pub(super) fn run(shared: &Shared, index: usize) {
    let (mut wakes, mut has_flushed) = (Vec::new(), false);
    let mut state = shared.lock();
    while !state.stop {
        let now = shared.now();
        let State { log, direct, .. } = &mut *state;
        let next = direct
            .take_declined()
            .or_else(|| (!direct.is_running()).then(|| log.next_io(Lane::Flush, now))?);
        shared.nudge(&state);
        if let Some((id, block)) = next {
            // The other one watches this flush, writes a second block, or applies what this block decides.
            if state
                .flushers
                .next_wake_us()
                .is_some_and(|at_us| at_us == u64::MAX || has_work(&state, now))
            {
                shared.flush.notify_one();
            }
            let unopened = state.direct.unopened(&block);
            state.flushers.writing += 1;
            drop(state);
            let result = shared.files.run(block);
            // Before the report, while the segment cannot be reclaimed.
            unopened
                .filter(|_| result.is_ok())
                .into_iter()
                .for_each(|name| direct::open_segment(shared, name));
            state = shared.lock();
            state.flushers.writing -= 1;
            shared.report(state, Lane::Flush, id, result, &mut wakes);
            (state, has_flushed) = (shared.lock(), true);
        } else if state.log.is_behind() {
            catch_up(shared, state, &mut wakes);
            state = shared.lock();
        } else if std::mem::take(&mut has_flushed)
            && state.flushers.next_wake_us().is_some()
            && let Some(mut busy_poll) = state
                .flushers
                .busy_poll
                .take_if(|poll| poll.begin(Instant::now()))
        {
            shared.flush_wanted.store(false, Ordering::Relaxed);
            drop(state);
            if busy_poll.poll(|| shared.flush_wanted.load(Ordering::Relaxed)) {
                busy_poll.end(Instant::now());
            }
            state = shared.lock();
            state.flushers.busy_poll.get_or_insert(busy_poll);
        } else {
            state = sleep(shared, state, index, now.mono_us);
        }
    }
}

fn sleep<'a>(
    shared: &Shared,
    mut state: MutexGuard<'a, State>,
    index: usize,
    now_us: u64,
) -> MutexGuard<'a, State> {
    let timeout_us = match state
        .log
        .next_deadline(Lane::Flush)
        .filter(|_| !state.direct.is_running())
    {
        Some(at_us) => Some(at_us.saturating_sub(now_us).clamp(1, WATCH_US)),
        None => (!state.log.idle()).then_some(WATCH_US),
    };
    state.flushers.sleeps_until[index] = Some(timeout_us.map_or(u64::MAX, |us| now_us + us));
    let mut state = match timeout_us {
        Some(us) => {
            shared
                .flush
                .wait_timeout(state, Duration::from_micros(us))
                .expect(POISONED)
                .0
        }
        None => shared.flush.wait(state).expect(POISONED),
    };
    state.flushers.sleeps_until[index] = None;
    state
}

/// Applies a slice of a large transaction to the index.
#[expect(
    clippy::disallowed_methods,
    reason = "the lock is not fair, so others need a time in which nobody holds it"
)]
#[cold]
fn catch_up(shared: &Shared, mut state: MutexGuard<'_, State>, wakes: &mut Vec<ShardId>) {
    state.log.catch_up();
    state.log.take_wakes(wakes);
    let has_more = state.log.is_behind();
    shared.nudge(&state);
    drop(state);
    wakes.drain(..).for_each(&*shared.wake);
    if has_more {
        std::thread::sleep(TURN_OVER);
    }
}
