//! Knows which retention queues a restore is taking messages from, so that a full disk spares them.
//!
//! A queue counts a restored message from the moment at which its batch is submitted. If the message
//! were deleted from the retention queue before that batch is stored, the queue would lose it.

use packhorse_model::{QueueId, RetentionQueue, SortedMap};
use packhorse_store::Op;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// How long after its last batch a restore is expected to submit another.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

struct Activity {
    pending_batches: u32,
    last_stored: Instant,
}

impl Activity {
    fn is_current(&self) -> bool {
        self.pending_batches > 0 || self.last_stored.elapsed() < IDLE_TIMEOUT
    }
}

#[derive(Clone, Default)]
pub(crate) struct Restores(Arc<Mutex<SortedMap<QueueId, Activity>>>);

/// Spares a retention queue until it is dropped, and for [`IDLE_TIMEOUT`] afterwards.
pub(crate) struct PendingRestore {
    restores: Restores,
    retention_queue: QueueId,
}

/// Returns the retention queue, if `op` moves a message that was kept for undo. A restore announces
/// each batch of moves by a `Retain` of no entries.
fn restores_from(op: &Op) -> Option<QueueId> {
    match op {
        Op::Relocate { from, .. } if is_undo(from.queue) => Some(from.queue),
        Op::Retain(retain) if retain.count == 0 && is_undo(retain.to) => Some(retain.to),
        _ => None,
    }
}

pub(crate) fn is_undo(queue: QueueId) -> bool {
    queue.is_retention_queue() && queue == queue.source().retention_queue(RetentionQueue::Undo)
}

impl Restores {
    /// Notes a submitted batch. The result must be kept until the batch is stored.
    pub(crate) fn begin_batch(&self, ops: &[Op]) -> Vec<PendingRestore> {
        let mut pending: Vec<PendingRestore> = Vec::new();
        for retention_queue in ops.iter().filter_map(restores_from) {
            if pending.last().map(|last| last.retention_queue) != Some(retention_queue) {
                pending.push(self.begin(retention_queue));
            }
        }
        pending
    }

    fn begin(&self, retention_queue: QueueId) -> PendingRestore {
        let mut retention_queues = self.lock();
        if !retention_queues.contains_key(&retention_queue) {
            retention_queues.retain(|_, activity| activity.is_current());
        }

        let activity = retention_queues.entry(retention_queue).or_insert(Activity {
            pending_batches: 0,
            last_stored: Instant::now(),
        });
        activity.pending_batches += 1;

        PendingRestore {
            restores: self.clone(),
            retention_queue,
        }
    }

    pub(super) fn is_taking_from(&self, retention_queue: QueueId) -> bool {
        self.lock()
            .get(&retention_queue)
            .is_some_and(Activity::is_current)
    }

    fn lock(&self) -> MutexGuard<'_, SortedMap<QueueId, Activity>> {
        self.0.lock().expect("a panic ends the process")
    }
}

impl Drop for PendingRestore {
    fn drop(&mut self) {
        if let Some(activity) = self.restores.lock().get_mut(&self.retention_queue) {
            activity.pending_batches -= 1;
            activity.last_stored = Instant::now();
        }
    }
}
