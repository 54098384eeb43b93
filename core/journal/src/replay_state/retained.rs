//! Keeps a replay from losing a retained copy whose key was erased before the copy was made.
//!
//! 1. A checkpoint begins.
//! 2. A message returns from another broker, which erases its key in the retention queue.
//! 3. The message is retained under that key, and its queue is deleted.
//! 4. The checkpoint stores the copy, and no original.
//!
//! The replay of step 2 removes that copy, and the replay of step 3 has nothing to copy from.

use crate::index::Index;
use crate::page::Paged;
use crate::record::Ranges;
use packhorse_model::{EntryKey, QueueId, Sequence, SortedMap};

/// The copies that the replay has removed from memory. No page has a copy that was made during its
/// checkpoint.
#[derive(Default)]
pub(super) struct ErasedCopies {
    copies: SortedMap<EntryKey, Paged>,
    /// The last entry that the checkpoint has in memory, for each retention queue. The replay
    /// itself has made any later one.
    checkpointed: SortedMap<QueueId, Sequence>,
}

impl ErasedCopies {
    /// Notes the retention queues of a checkpoint that was just loaded.
    pub(super) fn on_checkpoint(&mut self, index: &Index) {
        for (id, queue) in index.queues().filter(|(id, _)| id.is_retention_queue()) {
            if let Some(last) = queue.entries_from(0, None).last() {
                self.checkpointed.insert(id, last.sequence);
            }
        }
    }

    /// Remembers the copies that an Acknowledge record is about to remove.
    pub(super) fn remember(&mut self, index: &Index, retention_queue: QueueId, ranges: Ranges<'_>) {
        let (Some(queue), Some(&highest)) = (
            index.get(retention_queue),
            self.checkpointed.get(&retention_queue),
        ) else {
            return;
        };

        for (first, last) in ranges {
            for &entry in queue
                .entries_from(first, None)
                .take_while(|entry| entry.sequence <= last.min(highest))
            {
                let key = EntryKey {
                    queue: retention_queue,
                    sequence: entry.sequence,
                };
                let note = queue.notes.get(&entry.sequence).cloned();
                self.copies.insert(key, Paged { entry, note });
            }
        }
    }

    /// Puts back a copy that a Retain record is about to make, if its original is missing.
    pub(super) fn restore(
        &mut self,
        index: &mut Index,
        retention_queue: QueueId,
        sequence: Sequence,
    ) {
        if let Some(copy) = self.copies.remove(&EntryKey {
            queue: retention_queue,
            sequence,
        }) && !index.contains(retention_queue.source(), sequence)
        {
            index.restore(retention_queue, copy);
        }
    }
}
