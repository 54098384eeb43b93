//! Reads a fold without turning it into an index, and without holding all entries of its pages in memory.

use super::{Fold, Queue, ReadPage};
use crate::index::{Note, Stored};
use crate::page::Paged;
use crate::transactions::{Kept, Refused};
use packhorse_model::{QueueId, QueueName, Sequence, TxnId, Xid};
use packhorse_store::{Recovered, RecoveredOp};

impl Fold {
    /// The queues that outlive a run.
    pub(crate) fn queue_ids(&self) -> impl Iterator<Item = QueueId> {
        self.queues.keys().copied().filter(|id| !id.is_transient())
    }

    pub(crate) fn has_queue(&self, id: QueueId) -> bool {
        self.queues.contains_key(&id)
    }

    /// # Panics
    /// If there is no such queue.
    pub(crate) fn queue_name(&self, id: QueueId) -> &QueueName {
        &self.queues[&id].facts.name
    }

    pub(crate) fn xid(&self, txn: TxnId) -> Option<&Xid> {
        self.transactions.branches.get(&txn).map(|branch| &branch.facts.xid)
    }

    pub(crate) fn branches_in_doubt(&self) -> u64 {
        self.transactions.branches.iter().filter(|(_, branch)| branch.decided.is_none()).count() as u64
    }

    /// Counts entries and the messages that transactions add.
    pub(crate) fn message_count(&self) -> u64 {
        let added = self.transactions.parts().flat_map(|(_, part, _)| part.works()).filter_map(Kept::content).count();
        let paged: usize = self.pages().map(|(_, page)| page.members.len()).sum();
        (added + paged + self.queues.values().map(|queue| queue.entries.len()).sum::<usize>()) as u64
    }

    /// Returns the next entries of a queue in ascending order: at most `limit`, and none only if there are no more.
    pub(crate) fn entries_from(
        &self,
        id: QueueId,
        from: Sequence,
        limit: usize,
        read: ReadPage<'_>,
    ) -> Result<Vec<Paged>, Refused> {
        let queue = &self.queues[&id];
        let pages: Vec<_> = queue.pages.first_in(from, Sequence::MAX, None).map(|(_, page)| page).collect();
        // Beyond the end of one of these pages, the next page of its layer may come first.
        let last = pages.iter().map(|page| page.members.last()).min().unwrap_or(Sequence::MAX);
        let resident = queue.entries.from(from).take_while(|entry| entry.sequence <= last).take(limit).map(|entry| {
            let (deliveries, attempts, overlay) = (entry.deliveries, entry.attempts, entry.overlay.clone());
            let is_noted = deliveries > 0 || attempts > 0 || overlay.is_some();
            let note = is_noted.then(|| Box::new(Note { deliveries, attempts, overlay, ..Note::default() }));
            Paged::new(entry.sequence, entry.head, entry.stored, note)
        });
        let mut entries: Vec<Paged> = resident.collect();
        for page in pages.into_iter().filter(|page| page.members.intersects(from, last)) {
            let all = super::pages::read_entries(page, &queue.facts.name, read)?;
            entries.extend(all.into_iter().filter(|paged| (from..=last).contains(&paged.entry.sequence)).take(limit));
        }
        entries.sort_by_key(|paged| paged.entry.sequence);
        entries.truncate(limit);
        Ok(entries)
    }

    /// The operations of all branches in order, each with the content that it adds.
    pub(crate) fn branch_ops(&self) -> Vec<(RecoveredOp, Option<Stored>)> {
        let ops = self.recovered(1).0.into_iter().flatten().filter_map(|fact| match fact {
            Recovered::BranchOp(op) => Some(*op),
            _ => None,
        });
        let parts = self.transactions.branches.iter().flat_map(|(_, branch)| branch.parts.values());
        ops.zip(parts.flat_map(|part| part.works()).map(Kept::content)).collect()
    }

    /// The queues and the next queue id, as a start recovers them.
    pub(crate) fn directory(&self) -> Vec<Recovered> {
        let queues = self.queue_ids().map(|id| {
            let facts = self.queues[&id].facts.clone();
            Recovered::Queue {
                id,
                name: facts.name,
                settings: (*facts.settings).clone(),
                next: facts.next,
                reserved: facts.reserved,
            }
        });
        queues.chain([Recovered::NextQueueId(QueueId(self.next_queue))]).collect()
    }

    /// Everything that a start recovers besides queues and messages.
    pub(crate) fn other_facts(&mut self) -> Vec<Recovered> {
        self.queues.values_mut().for_each(Queue::prune_origins);
        let (ops, rest) = self.recovered(1);
        let all = ops.into_iter().flatten().chain(rest).chain(self.recovered_lanes(1).into_iter().flatten());
        all.filter(|fact| !matches!(fact, Recovered::BranchOp(_))).collect()
    }
}
