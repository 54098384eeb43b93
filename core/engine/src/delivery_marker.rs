//! Tells a crash handler which queue a shard is delivering from, because only such a crash counts
//! against a message (`docs/decisions/0010-poison-guard.md`).

use packhorse_model::QueueId;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Names the queue whose messages a shard is dispatching or encoding.
///
/// Only the shard's own thread uses it. The fields are atomic so that a signal handler may read
/// them.
#[derive(Clone, Debug, Default)]
pub struct DeliveryMarker(Arc<State>);

#[derive(Debug, Default)]
struct State {
    latest_queue: AtomicU64,
    is_active: AtomicBool,
}

impl DeliveryMarker {
    /// Returns the queue, if a delivery is in progress. It takes no lock and allocates nothing.
    pub fn active_queue(&self) -> Option<QueueId> {
        if self.0.is_active.load(Relaxed) {
            Some(self.latest_queue())
        } else {
            None
        }
    }

    /// Runs an injected fault as if it were a part of the latest delivery.
    pub fn as_part_of_latest(&self, fault: impl FnOnce()) {
        self.enter(self.latest_queue());
        fault();
        self.leave();
    }

    #[inline]
    /// Marks the start of a delivery from `queue`.
    pub fn enter(&self, queue: QueueId) {
        self.0.latest_queue.store(queue.0, Relaxed);
        self.0.is_active.store(true, Relaxed);
    }

    #[inline]
    /// Marks the end of the delivery.
    pub fn leave(&self) {
        self.0.is_active.store(false, Relaxed);
    }

    fn latest_queue(&self) -> QueueId {
        QueueId(self.0.latest_queue.load(Relaxed))
    }
}
