//! The two threads that write blocks, and that keep the time for delayed blocks.

use super::medium::Medium;
use super::writes::BlockWriter;
use super::{POISONED, Shared, State};
use packhorse_journal::{DiskOp, IoErrorKind, IoId, IoResult, Lane};
use packhorse_model::{Now, ShardId};
use packhorse_wait::BusyPoll;
use std::sync::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// While there is traffic, a flusher sleeps at most this long, so that it notices a flush that
/// stalls.
const WATCH_US: u64 = 20_000;
/// The wake time of a flusher that sleeps without a timeout.
const NEVER: u64 = u64::MAX;
/// The pause between two slices of a large transaction, in which others get the lock.
const SLICE_PAUSE: Duration = Duration::from_micros(50);
/// The pause before a block that found the disk full is written again.
const SPACE_RETRY: Duration = Duration::from_millis(200);

pub(super) struct Flushers {
    /// When each flusher wakes by itself, in monotonic microseconds, or `None` while it is awake.
    sleeps_until: [Option<u64>; 2],
    /// The number of flushers that are writing a block.
    writing: usize,
    /// How many of those are waiting for disk space.
    without_space: usize,
    /// Taken by the flusher that is polling, so that a submit need not wake one.
    busy_poll: Option<BusyPoll>,
}

impl Flushers {
    pub(super) fn new() -> Flushers {
        Flushers {
            sleeps_until: [None; 2],
            writing: 0,
            without_space: 0,
            busy_poll: Some(BusyPoll::default()),
        }
    }

    pub(super) fn set_busy_poll(&mut self, limit: Duration) {
        self.busy_poll = Some(BusyPoll::new(limit));
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing > 0
    }

    fn is_any_asleep(&self) -> bool {
        self.next_wake_us().is_some()
    }

    /// Returns when the first sleeping flusher wakes by itself, or `None` if neither sleeps.
    fn next_wake_us(&self) -> Option<u64> {
        self.sleeps_until.into_iter().flatten().min()
    }
}

fn has_work(State { log, direct, .. }: &State, now: Now) -> bool {
    log.is_behind() || direct.has_declined() || (!direct.is_running() && log.flush_due(now))
}

/// Returns whether a sleeping flusher must be woken, because there is work or it would oversleep a
/// delayed block.
pub(super) fn must_wake(shared: &Shared, state: &mut State, now: Now) -> bool {
    let is_due = has_work(state, now);
    let State {
        log,
        direct,
        flushers,
        ..
    } = state;

    let Some(busy_poll) = &mut flushers.busy_poll else {
        // A flusher is polling, and sees this flag without being woken.
        shared.flush_wanted.fetch_or(is_due, Ordering::Relaxed);
        return false;
    };
    if is_due {
        busy_poll.end(Instant::now());
    }

    let Some(wake_us) = flushers.next_wake_us() else {
        return false;
    };
    if is_due {
        return true;
    }

    let Some(deadline_us) = log.next_deadline(Lane::Flush) else {
        return false;
    };
    // A thread that is writing checks the deadline afterwards, which is soon enough on a fast disk.
    let can_wait = direct.is_running() || (flushers.is_writing() && !log.staggers_flushes());
    !can_wait && deadline_us < wake_us
}

/// The loop of the flusher with this index. In order of priority it writes a block, applies a slice
/// of a large transaction, polls after a flush, or sleeps.
pub(super) fn run(shared: &Shared, index: usize) {
    let mut wakes = Vec::new();
    let mut writer = BlockWriter::default();
    let mut has_flushed = false;
    let mut state = shared.lock();

    while !state.stop {
        let now = shared.now();
        let next = next_block(&mut state, now);
        shared.notify_workers(&state);

        if let Some((id, block)) = next {
            // Wake the other flusher if there is more work. Wake it also if it sleeps without a
            // timeout, so that it notices if this flush stalls.
            if let Some(wake_us) = state.flushers.next_wake_us()
                && (wake_us == NEVER || has_work(&state, now))
            {
                shared.flush.notify_one();
            }

            state.flushers.writing += 1;
            let expects_reads = state.log.expects_reads();
            let result = match &shared.medium {
                Medium::Local(_) => {
                    drop(state);
                    write_locally(shared, &mut writer, &block, expects_reads)
                }
                Medium::Replicated(files) => {
                    // The lock keeps the blocks of both flushers in order.
                    let number = files.begin_block(block, state.log.pending_head());
                    drop(state);
                    files.await_block(number)
                }
            };

            state = shared.lock();
            state.flushers.writing -= 1;
            shared.report(state, Lane::Flush, id, result, &mut wakes);
            state = shared.lock();
            has_flushed = true;
        } else if state.log.is_behind() {
            catch_up(shared, state, &mut wakes);
            state = shared.lock();
        } else if std::mem::take(&mut has_flushed)
            && state.flushers.is_any_asleep()
            && let Some(busy_poll) = state
                .flushers
                .busy_poll
                .take_if(|poll| poll.begin(Instant::now()))
        {
            state = poll_for_work(shared, state, busy_poll);
        } else {
            state = sleep(shared, state, index, now.mono_us);
        }
    }
}

fn write_locally(
    shared: &Shared,
    writer: &mut BlockWriter,
    block: &DiskOp,
    expects_reads: bool,
) -> IoResult {
    let mut write = || writer.write(shared, block, expects_reads);
    let result = write();
    if is_disk_full(&result) {
        return retry_until_space(shared, write);
    }
    result
}

fn is_disk_full(result: &IoResult) -> bool {
    result
        .as_ref()
        .is_err_and(|error| error.kind == IoErrorKind::NoSpace)
}

/// Repeats the write of a block until the disk takes it or the store stops. A copy-on-write file
/// system can refuse a write even into allocated space.
#[expect(clippy::disallowed_methods, reason = "no event announces free space")]
#[cold]
fn retry_until_space(shared: &Shared, mut write: impl FnMut() -> IoResult) -> IoResult {
    let mut state = shared.lock();
    state.flushers.without_space += 1;
    report_space(shared, state);

    loop {
        std::thread::sleep(SPACE_RETRY);
        let result = write();

        let mut state = shared.lock();
        if !is_disk_full(&result) || state.stop {
            state.flushers.without_space -= 1;
            report_space(shared, state);
            return result;
        }
    }
}

/// Tells the log and the shards whether a block is waiting for space.
fn report_space(shared: &Shared, mut state: MutexGuard<'_, State>) {
    let is_waiting = state.flushers.without_space > 0;
    state.log.set_block_waiting_for_space(is_waiting);

    let mut wakes = Vec::new();
    state.log.take_wakes(&mut wakes);
    shared.notify_workers(&state);
    drop(state);

    wakes.into_iter().for_each(&*shared.wake);
}

/// Takes the block that a shard has declined, or else the log's next one unless a direct write is
/// running.
fn next_block(state: &mut State, now: Now) -> Option<(IoId, DiskOp)> {
    if let Some(declined) = state.direct.take_declined() {
        return Some(declined);
    }
    if state.direct.is_running() {
        return None;
    }

    state.log.next_io(Lane::Flush, now)
}

/// Polls without the lock until a flush is wanted or the time for polling is over.
fn poll_for_work<'a>(
    shared: &'a Shared,
    state: MutexGuard<'a, State>,
    mut busy_poll: BusyPoll,
) -> MutexGuard<'a, State> {
    shared.flush_wanted.store(false, Ordering::Relaxed);
    drop(state);

    if busy_poll.poll(|| shared.flush_wanted.load(Ordering::Relaxed)) {
        busy_poll.end(Instant::now());
    }

    let mut state = shared.lock();
    // A policy that was set meanwhile stays.
    state.flushers.busy_poll.get_or_insert(busy_poll);
    state
}

/// Sleeps until the flusher is woken, a delayed block is due, or it is time to check for a stalled
/// flush.
fn sleep<'a>(
    shared: &Shared,
    mut state: MutexGuard<'a, State>,
    index: usize,
    now_us: u64,
) -> MutexGuard<'a, State> {
    let timeout_us = if let Some(at_us) = state.log.next_deadline(Lane::Flush)
        && !state.direct.is_running()
    {
        Some(at_us.saturating_sub(now_us).clamp(1, WATCH_US))
    } else if state.log.idle() {
        None
    } else {
        Some(WATCH_US)
    };
    let wake_us = timeout_us.map_or(NEVER, |us| now_us + us);

    state.flushers.sleeps_until[index] = Some(wake_us);
    let mut state = match timeout_us {
        Some(us) => {
            let timeout = Duration::from_micros(us);
            let (state, _) = shared.flush.wait_timeout(state, timeout).expect(POISONED);
            state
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
    shared.notify_workers(&state);
    drop(state);

    wakes.drain(..).for_each(&*shared.wake);
    if has_more {
        std::thread::sleep(SLICE_PAUSE);
    }
}
