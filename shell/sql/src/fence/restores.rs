//! Knows which companions a restore is taking messages from, so that a full disk spares them.
//!
//! A queue counts a restored message from the moment at which its batch is submitted. If the message
//! were deleted from the companion before that batch is stored, the queue would lose it.

use packhorse_model::{Companion, QueueId, SortedMap};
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

/// Spares a companion until it is dropped, and for [`IDLE_TIMEOUT`] afterwards.
pub(crate) struct PendingRestore {
    restores: Restores,
    companion: QueueId,
}

/// Returns the companion, if `op` moves a message that was kept for undo. A restore announces each
/// batch of moves by a `Retain` of no entries.
fn restores_from(op: &Op) -> Option<QueueId> {
    match op {
        Op::Relocate { from, .. } if is_undo(from.queue) => Some(from.queue),
        Op::Retain(retain) if retain.count == 0 && is_undo(retain.to) => Some(retain.to),
        _ => None,
    }
}

pub(crate) fn is_undo(queue: QueueId) -> bool {
    queue.is_companion() && queue == queue.source().companion(Companion::Undo)
}

impl Restores {
    /// Notes a submitted batch. The result must be kept until the batch is stored.
    pub(crate) fn begin_batch(&self, ops: &[Op]) -> Vec<PendingRestore> {
        let mut pending: Vec<PendingRestore> = Vec::new();
        for companion in ops.iter().filter_map(restores_from) {
            if pending.last().map(|last| last.companion) != Some(companion) {
                pending.push(self.begin(companion));
            }
        }
        pending
    }

    fn begin(&self, companion: QueueId) -> PendingRestore {
        let mut companions = self.lock();
        if !companions.contains_key(&companion) {
            companions.retain(|_, activity| activity.is_current());
        }

        let activity = companions.entry(companion).or_insert(Activity {
            pending_batches: 0,
            last_stored: Instant::now(),
        });
        activity.pending_batches += 1;

        PendingRestore {
            restores: self.clone(),
            companion,
        }
    }

    pub(super) fn is_taking_from(&self, companion: QueueId) -> bool {
        self.lock()
            .get(&companion)
            .is_some_and(Activity::is_current)
    }

    fn lock(&self) -> MutexGuard<'_, SortedMap<QueueId, Activity>> {
        self.0.lock().expect("a panic ends the process")
    }
}

impl Drop for PendingRestore {
    fn drop(&mut self) {
        if let Some(activity) = self.restores.lock().get_mut(&self.companion) {
            activity.pending_batches -= 1;
            activity.last_stored = Instant::now();
        }
    }
}
