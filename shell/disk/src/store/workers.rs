//! The threads that run the side lane and the read lane.

use super::{POISONED, Shared, flushers};
use packhorse_journal::{DiskOp, FileName, IoId, Lane};
use packhorse_model::ShardId;
use std::sync::mpsc::{Receiver, SyncSender};
use std::time::Duration;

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
    while let Some(issued) = wait_for_op(shared, Lane::Side) {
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

/// The loop of the read thread.
pub(super) fn run_reads(shared: &Shared) {
    let mut wakes = Vec::new();
    while let Some(issued) = wait_for_op(shared, Lane::Read) {
        issued.run(shared, &mut wakes);
    }
}

/// Returns the lane's next operation, or `None` when the store stops.
fn wait_for_op(shared: &Shared, lane: Lane) -> Option<IssuedOp> {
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

        if let Some((id, op)) = state.log.next_io(lane, now) {
            return Some(IssuedOp { lane, id, op });
        }

        // A cleanup of the segments can make a block due without any operation.
        if flushers::must_wake(shared, &mut state, now) {
            shared.flush.notify_one();
        }
        shared.notify_workers(&state);

        match state.log.next_deadline(lane) {
            Some(at_us) => {
                let timeout = Duration::from_micros(at_us.saturating_sub(now.mono_us).max(1));
                drop(condvar.wait_timeout(state, timeout).expect(POISONED));
            }
            None => drop(condvar.wait(state).expect(POISONED)),
        }
    }
}
