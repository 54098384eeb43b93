//! The threads that run the side lane and the read lane.

use super::{POISONED, Shared, flushers};
use packhorse_journal::{DiskOp, FileName, IoId, Lane};
use packhorse_model::ShardId;
use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, SyncSender};
use std::time::Duration;

/// The pause before a deferred read is repeated.
const DEFERRAL_US: u64 = 250_000;

/// An operation that the log has handed out.
#[derive(Clone)]
pub(super) struct IssuedOp {
    lane: Lane,
    id: IoId,
    op: DiskOp,
}

impl IssuedOp {
    fn syncs_large_file(&self) -> bool {
        matches!(
            self.op,
            DiskOp::Sync {
                name: FileName::Large(_)
            }
        )
    }

    fn run(self, shared: &Shared, wakes: &mut Vec<ShardId>) {
        let result = shared.medium.run(self.op);
        shared.report(shared.lock(), self.lane, self.id, result, wakes);
    }
}

/// The loop of the side thread.
///
/// It passes the sync of a large message to the sync thread, and writes the next message meanwhile.
/// If that thread is busy, it syncs the file itself, so that its writes cannot outrun the disk.
pub(super) fn run_side(shared: &Shared, syncs: &SyncSender<IssuedOp>) {
    let mut wakes = Vec::new();
    while let Some(issued) = wait_for_op(shared, Lane::Side, &mut VecDeque::new()) {
        if issued.syncs_large_file() && syncs.try_send(issued.clone()).is_ok() {
            continue;
        }

        issued.run(shared, &mut wakes);
    }
}

/// The loop of the sync thread, which ends with the side thread.
pub(super) fn run_syncs(shared: &Shared, syncs: &Receiver<IssuedOp>) {
    let mut wakes = Vec::new();
    for issued in syncs {
        issued.run(shared, &mut wakes);
    }
}

/// A read that waits for a repair.
struct Deferred {
    issued: IssuedOp,
    due_us: u64,
}

/// The loop of the read thread. Other reads overtake a deferred one, so only its queue waits.
pub(super) fn run_reads(shared: &Shared) {
    let mut wakes = Vec::new();
    let mut deferred = VecDeque::new();
    while let Some(issued) = wait_for_op(shared, Lane::Read, &mut deferred) {
        match shared.medium.run_or_defer(issued.op.clone()) {
            Some(result) => shared.report(shared.lock(), Lane::Read, issued.id, result, &mut wakes),
            None => deferred.push_back(Deferred {
                issued,
                due_us: shared.now().mono_us + DEFERRAL_US,
            }),
        }
    }
}

/// Returns the lane's next operation, or `None` when the store stops.
fn wait_for_op(shared: &Shared, lane: Lane, deferred: &mut VecDeque<Deferred>) -> Option<IssuedOp> {
    let condvar = if lane == Lane::Read {
        &shared.read
    } else {
        &shared.side
    };

    loop {
        let mut state = shared.lock();
        if state.stop {
            return None;
        }

        let now = shared.now();
        if lane == Lane::Side
            && let Some(report) = state.due_compaction_report(now.mono_us)
        {
            drop(state);
            report();
            continue;
        }

        if let Some(due) = deferred.pop_front_if(|first| first.due_us <= now.mono_us) {
            return Some(due.issued);
        }
        if let Some((id, op)) = state.log.next_io(lane, now) {
            return Some(IssuedOp { lane, id, op });
        }

        // A cleanup of the segments can make a block due without any operation.
        if flushers::must_wake(shared, &mut state, now) {
            shared.flush.notify_one();
        }
        shared.notify_workers(&state);

        let repeat_us = deferred.front().map(|first| first.due_us);
        match repeat_us.or(state.log.next_deadline(lane)) {
            Some(at_us) => {
                let timeout = Duration::from_micros(at_us.saturating_sub(now.mono_us).max(1));
                drop(condvar.wait_timeout(state, timeout).expect(POISONED));
            }
            None => drop(condvar.wait(state).expect(POISONED)),
        }
    }
}
