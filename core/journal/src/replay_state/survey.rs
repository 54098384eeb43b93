//! Reads a replay state without turning it into an index, and without holding all entries of its
//! pages in memory.

use super::finish::recovered_queue;
use super::{ReadPage, ReplayState};
use crate::index::{Note, QueueIndex, Stored};
use crate::page::Paged;
use crate::transactions::{ApplyError, StoredWork};
use packhorse_model::{LargeId, QueueId, QueueName, Sequence, SortedMap, TxnId, Xid};
use packhorse_store::{Recovered, RecoveredOp};
use std::sync::Arc;

impl ReplayState {
    /// The queues that outlive a run.
    pub(crate) fn queue_ids(&self) -> impl Iterator<Item = QueueId> {
        self.index
            .queues()
            .map(|(id, _)| id)
            .filter(|id| !id.is_transient())
    }

    /// Returns whether a stored queue only serves retention.
    pub(crate) fn is_hidden(&self, id: QueueId) -> bool {
        self.index
            .get(id)
            .is_some_and(|queue| packhorse_store::Retain::is_hidden(id, &queue.facts.settings))
    }

    pub(crate) fn has_queue(&self, id: QueueId) -> bool {
        self.index.get(id).is_some()
    }

    /// # Panics
    /// If there is no such queue.
    pub(crate) fn queue_name(&self, id: QueueId) -> &QueueName {
        &self.queue(id).facts.name
    }

    fn queue(&self, id: QueueId) -> &QueueIndex {
        self.index.get(id).expect("the queue exists")
    }

    /// The names of all queues.
    pub(crate) fn names(&self) -> Vec<QueueName> {
        self.index
            .queues()
            .map(|(_, queue)| queue.facts.name.clone())
            .collect()
    }

    fn notes(&self) -> impl Iterator<Item = &Note> {
        self.index
            .queues()
            .flat_map(|(_, queue)| queue.notes.values().map(Arc::as_ref))
    }

    /// Counts the entries that may have been with a consumer when the process died.
    pub(crate) fn suspects(&self) -> u64 {
        self.notes().filter(|note| note.suspect.is_some()).count() as u64
    }

    /// The large messages that entries refer to or transactions add, with their lengths.
    pub(crate) fn large(&self) -> SortedMap<LargeId, u64> {
        let added = self
            .index
            .transactions
            .added()
            .filter_map(|stored| match stored {
                Stored::Large { id, length } => Some((id, length)),
                Stored::Body { .. } => None,
            });
        self.notes()
            .filter_map(|note| note.large)
            .chain(added)
            .collect()
    }

    pub(crate) fn xid(&self, txn: TxnId) -> Option<&Xid> {
        self.index
            .transactions
            .branches
            .get(&txn)
            .map(|branch| &branch.facts.xid)
    }

    pub(crate) fn branches_in_doubt(&self) -> u64 {
        self.index
            .transactions
            .branches
            .iter()
            .filter(|(_, branch)| branch.decided.is_none())
            .count() as u64
    }

    /// Counts entries and the messages that transactions add.
    pub(crate) fn message_count(&self) -> u64 {
        self.index.transactions.added().count() as u64 + self.entry_count()
    }

    pub(super) fn entry_count(&self) -> u64 {
        self.index
            .queues()
            .map(|(_, queue)| queue.entry_count())
            .sum()
    }

    /// Returns the next entries of a queue in ascending order: at most `limit`, and none only if
    /// there are no more.
    pub(crate) fn entries_from(
        &self,
        id: QueueId,
        from: Sequence,
        limit: usize,
        read: ReadPage<'_>,
    ) -> Result<Vec<Paged>, ApplyError> {
        let queue = self.queue(id);
        let pages: Vec<_> = queue
            .pages
            .first_in(from, Sequence::MAX, None)
            .map(|(_, page)| page)
            .collect();
        // Stop where the first of these pages ends. Later entries may be in a page that is not in
        // this list.
        let last = pages
            .iter()
            .map(|page| page.members.last())
            .min()
            .unwrap_or(Sequence::MAX);

        let resident = queue
            .entries_from(from, None)
            .take_while(|entry| entry.sequence <= last)
            .take(limit)
            .map(|&entry| Paged {
                entry,
                note: queue.note(entry.sequence).map(|note| {
                    Arc::new(Note {
                        suspect: None,
                        ..note.clone()
                    })
                }),
            });
        let mut entries: Vec<Paged> = resident.collect();

        for page in pages
            .into_iter()
            .filter(|page| page.members.intersects(from, last))
        {
            let all = super::pages::read_entries(page, &queue.facts.name, read)?;
            entries.extend(
                all.into_iter()
                    .filter(|paged| (from..=last).contains(&paged.entry.sequence))
                    .take(limit),
            );
        }

        entries.sort_by_cached_key(|paged| paged.entry.sequence);
        entries.truncate(limit);
        Ok(entries)
    }

    /// The operations of all branches in order, each with the content that it adds.
    pub(crate) fn branch_ops(&self) -> Vec<(RecoveredOp, Option<Stored>)> {
        let (by_shard, _) = self.recovered_transactions(1);
        let ops = by_shard
            .into_iter()
            .flatten()
            .filter_map(|fact| match fact {
                Recovered::BranchOp(op) => Some(*op),
                _ => None,
            });
        let parts = self
            .index
            .transactions
            .branches
            .iter()
            .flat_map(|(_, branch)| branch.parts.values());
        // `recovered_transactions` lists the operations in this same order.
        ops.zip(parts.flat_map(|part| part.works()).map(StoredWork::content))
            .collect()
    }

    /// The queues and the next queue id, as a start recovers them.
    pub(crate) fn directory(&self) -> Vec<Recovered> {
        let queues = self
            .queue_ids()
            .map(|id| recovered_queue(id, self.queue(id)));
        queues
            .chain([Recovered::NextQueueId(QueueId(self.index.next_queue()))])
            .collect()
    }

    /// Everything that a start recovers besides queues and messages.
    pub(crate) fn other_facts(&mut self) -> Vec<Recovered> {
        self.prune_origins();
        let (ops, rest) = self.recovered_transactions(1);
        let all = ops
            .into_iter()
            .flatten()
            .chain(rest)
            .chain(self.recovered_lanes(1).into_iter().flatten());
        all.filter(|fact| !matches!(fact, Recovered::BranchOp(_)))
            .collect()
    }
}
