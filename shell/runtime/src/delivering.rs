//! Lets the handlers of a crash find the [`DeliveryMarker`] of the thread that they run on.

use packhorse_broker::DeliveryMarker;
use packhorse_model::QueueId;
use std::cell::Cell;

thread_local! {
    /// The cell has a constant initializer and no destructor, so a signal handler may read it.
    static MARKER: Cell<Option<&'static DeliveryMarker>> = const { Cell::new(None) };
}

/// Registers the marker of the shard that runs on this thread, for the rest of the process.
pub(crate) fn register(marker: DeliveryMarker) {
    MARKER.set(Some(Box::leak(Box::new(marker))));
}

/// Returns the queue that the current thread is delivering from.
pub(crate) fn active_queue() -> Option<QueueId> {
    MARKER.get()?.active_queue()
}
