//! The parts of the index that only the [replay state](crate::replay_state) of recovery and repair
//! uses.

use super::{Index, QueueIndex, Stored};
use crate::segment_counts::SegmentCounts;
use crate::transactions::Transactions;
use packhorse_model::{EntryKey, QueueId, Sequence};
use packhorse_store::Remember;

impl Index {
    /// Returns an empty index for replaying the log over a checkpoint.
    ///
    /// A checkpoint is written while the index changes, so a replay repeats some of its effects,
    /// and counts of live bodies would be wrong. This index keeps none.
    /// [`crate::replay_state::ReplayState::finish`] computes them as it fills the live index.
    pub(crate) fn for_replay(remember: Remember) -> Index {
        Index {
            is_replay: true,
            live: SegmentCounts::disabled(),
            transactions: Transactions::new(remember),
            ..Index::new(0)
        }
    }

    pub(crate) fn get(&self, id: QueueId) -> Option<&QueueIndex> {
        self.queues.get(&id).map(Box::as_ref)
    }

    /// All queues, in the order of their ids.
    pub(crate) fn queues(&self) -> impl Iterator<Item = (QueueId, &QueueIndex)> {
        self.ids.iter().map(|id| (*id, &*self.queues[id]))
    }

    pub(crate) fn queue_ids(&self) -> Vec<QueueId> {
        self.ids.iter().copied().collect()
    }

    /// Removes the entries of an inclusive range.
    pub(crate) fn remove_entries(&mut self, id: QueueId, first: Sequence, last: Sequence) {
        self.acknowledge(id, std::iter::once((first, last)), &mut Vec::new());
    }

    /// Sets the content that the next relocation of this entry moves, unless it is set already.
    pub(crate) fn record_source(&mut self, key: EntryKey, stored: Stored) {
        self.recorded_sources.entry(key).or_insert(stored);
    }

    /// Drops what does not survive the end of a run: unprepared transactions, and branches'
    /// removals of volatile entries.
    pub(crate) fn end_transactions(&mut self) {
        for queue in self
            .queues
            .values_mut()
            .filter(|queue| !queue.held.is_empty())
        {
            queue.held = queue
                .held
                .iter()
                .copied()
                .filter(|sequence| queue.contains(*sequence))
                .collect();
        }
        self.transactions.start(|id, sequence| {
            self.queues
                .get(&id)
                .is_some_and(|queue| queue.contains(sequence))
        });
    }
}
