//! What the records of lanes do to the fold, and what recovery returns of them.

use super::{Fold, Queue};
use packhorse_model::{LaneId, QueueId};
use packhorse_store::{LaneOp, Recovered};

impl Fold {
    pub(super) fn apply_lane(&mut self, id: LaneId, op: LaneOp) {
        let origins = self.lanes.apply(id, op);
        if let Some(queue) = self.queues.get_mut(&id.queue) {
            queue.origins.extend(origins);
        }
    }

    /// The origins, lanes and keyed values for each shard.
    pub(super) fn recovered_lanes(&self, shards: u16) -> Vec<Vec<Recovered>> {
        let mut by_shard = vec![Vec::new(); usize::from(shards)];
        let owner = |queue: QueueId| usize::from(queue.owner(shards).0);
        for (&queue, contents) in &self.queues {
            let runs = contents.origins.iter_from(0).cloned();
            by_shard[owner(queue)].extend(runs.map(|run| Recovered::Origins { queue, run }));
        }
        for lane in self.lanes.iter_after(None) {
            by_shard[owner(lane.id.queue)].push(Recovered::Lane(Box::new(lane)));
        }
        for out in &mut by_shard {
            out.extend(self.values.iter_after(None).map(|meta| Recovered::Meta(Box::new(meta.clone()))));
        }
        by_shard
    }
}

impl Queue {
    /// Drops the origins of entries that are gone, which the fold does not do record by record.
    pub(super) fn prune_origins(&mut self) {
        if self.origins.is_empty() {
            return;
        }
        let mut gap_start = 0;
        let mut live: Vec<_> = self.entries.from(0).map(|entry| (entry.sequence, entry.sequence)).collect();
        live.extend(self.pages.iter().flat_map(|page| page.members.ranges()));
        live.sort_unstable();
        for (first, last) in live {
            if gap_start < first {
                self.origins.remove(gap_start..first);
            }
            gap_start = last.saturating_add(1);
        }
        self.origins.remove(gap_start..u64::MAX);
    }
}
