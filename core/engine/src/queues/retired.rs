//! The totals of deleted queues. Without them, a deletion would look like a restart to anyone who
//! computes rates.

use packhorse_model::QueueKind;
use packhorse_queue::{Latency, Queue, Stats};

#[derive(Debug, Default)]
pub struct Retired {
    pub totals: Stats,
    pub latency: Latency,
}

impl Retired {
    pub(super) fn add(&mut self, queue: &Queue) {
        // Topics and forwarders only pass messages on. Those messages are counted in the queues
        // that receive them.
        if matches!(queue.id().kind(), QueueKind::Topic | QueueKind::Forwarder) {
            return;
        }

        let totals = &mut self.totals;
        let stats = queue.stats();
        totals.enqueued_total += stats.enqueued_total;
        totals.acknowledged_total += stats.acknowledged_total;
        totals.redelivered_total += stats.redelivered_total;
        totals.duplicates_total += stats.duplicates_total;
        totals.expired_total += stats.expired_total;
        totals.dead_lettered_total += stats.dead_lettered_total;
        totals.purged_total += stats.purged_total;
        totals.moved_total += stats.moved_total;
        totals.transferred_in_total += stats.transferred_in_total;
        totals.transferred_out_total += stats.transferred_out_total;
        self.latency.add(&queue.capacity().latency());
    }
}
