//! Estimates which new messages join a long backlog, which an operator may come to purge. A wrong
//! estimate only changes the table that has their content.

use crate::store::block::Block;
use packhorse_model::{EntryKey, QueueId, Sequence, SortedMap};

/// The most messages that wait ahead of a new one while consumers keep up.
const SHORT_BACKLOG: u64 = 8192;

#[derive(Default)]
pub(super) struct Backlogs {
    /// By queue, the position after its latest removal, or else its first message of this run.
    fronts: SortedMap<QueueId, Sequence>,
}

impl Backlogs {
    /// Notes a new message, and returns whether it joins a long backlog.
    pub(super) fn add(&mut self, key: EntryKey) -> bool {
        let front = self.fronts.entry(key.queue).or_insert(key.sequence);
        key.sequence.saturating_sub(*front) > SHORT_BACKLOG
    }

    pub(super) fn note_removals(&mut self, block: &Block) {
        for (queue, sequences, is_deleted) in block.touched() {
            if is_deleted && let Some(front) = self.fronts.get_mut(&QueueId(queue)) {
                *front = sequences.end;
            }
        }
    }

    pub(super) fn on_queue_deleted(&mut self, queue: QueueId) {
        self.fronts.remove(&queue);
    }
}
