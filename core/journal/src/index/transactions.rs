//! Applies the records of transactions to the index. An added message counts as live from its
//! record on, so that its segment is kept.

use super::{Index, Place, Stored, refer, release};
use crate::page::Paged;
use crate::record::transactions::{TxnRecord, Work};
use crate::transactions::{
    ApplyError, EndedPart, Part, Resolution, StoredWork, Transactions, committed_sequence,
    resolve_locations,
};
use packhorse_model::{LargeId, QueueId};
use packhorse_store::Numbers;

impl Index {
    /// Applies a record of a transaction whose batch has its content at `batch`. The effects on
    /// entries are left to [`Index::catch_up`].
    #[cold]
    pub(super) fn apply_transaction(
        &mut self,
        record: TxnRecord,
        batch: Place,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), ApplyError> {
        let ended = match record {
            TxnRecord::TxOps(ops) => {
                // Operations that arrive after their queue was deleted are dropped, like messages.
                let works = resolve_locations(ops.works, batch)?;
                self.count_as_live(&works);
                if self.queues.contains_key(&ops.queue) {
                    self.transactions.write_ahead(ops.txn, ops.queue, works);
                } else {
                    self.drop_works(&works, unlinks);
                }
                Vec::new()
            }
            TxnRecord::TxDrop { txn, queue } => {
                Vec::from_iter(self.transactions.drop_open(&(txn, queue)))
            }
            TxnRecord::Commit(commit) => {
                let at_ms = commit.at_ms;
                let (committed, ended) = self
                    .transactions
                    .commit(commit, |id| self.queues.contains_key(&id))?;

                // In each queue, the operations written ahead precede those in this record.
                for (ahead, recorded) in committed {
                    let queue = recorded.queue;
                    let numbers = recorded.numbers;
                    let works = resolve_locations(recorded.works, batch)?;
                    self.count_as_live(&works);
                    self.defer(queue, ahead, Resolution::Commit { numbers, at_ms });
                    let mut inline = Part::default();
                    inline.push(works);
                    self.defer(queue, inline, Resolution::Commit { numbers, at_ms });
                }
                ended
            }
            TxnRecord::Prepare(prepare) => {
                // Count the added content as live. For a deleted queue it is released at once,
                // which deletes the files of large messages that nothing else uses.
                for part in &prepare.parts {
                    let works = part
                        .works
                        .iter()
                        .map(|work| work.clone().at(batch))
                        .collect::<Result<Vec<_>, _>>()?;
                    self.count_as_live(&works);
                    if !self.queues.contains_key(&part.queue) {
                        self.drop_works(&works, unlinks);
                    }
                }

                let txn = prepare.txn;
                let ended = self
                    .transactions
                    .prepare(prepare, batch, |id| self.queues.contains_key(&id))?;
                self.defer_ended(ended);

                // Hold the entries that the branch acknowledges, until it is decided.
                let parts = self
                    .transactions
                    .branches
                    .get(&txn)
                    .map(|branch| branch.parts.clone());
                for (queue, part) in parts.into_iter().flatten() {
                    self.defer(queue, part, Resolution::Hold);
                }
                Vec::new()
            }
            TxnRecord::Decide(decide) => self.transactions.decide(decide)?,
            TxnRecord::Heuristic(heuristic) => self.transactions.heuristic(heuristic)?,
            TxnRecord::Forget { xid } => return self.transactions.forget(&xid),
        };
        self.defer_ended(ended);
        Ok(())
    }

    /// Queues the resolution of each part.
    pub(super) fn defer_ended(&mut self, ended: Vec<EndedPart>) {
        for ended in ended {
            self.defer(ended.queue, ended.part, ended.resolution);
        }
    }

    /// Counts the content that these operations add as live.
    fn count_as_live(&mut self, works: &[StoredWork]) {
        for content in works.iter().filter_map(Work::content) {
            match content {
                Stored::Body { place, length, .. } => {
                    self.live.add_sized(place.segment, 1, length.into())
                }
                Stored::Large { id, .. } => refer(&mut self.references, id),
            }
        }
    }

    /// Releases the content that these operations would have added.
    pub(super) fn drop_works(&mut self, works: &[StoredWork], unlinks: &mut Vec<LargeId>) {
        for content in works.iter().filter_map(Work::content) {
            match content {
                Stored::Body { place, length, .. } => {
                    self.live.take(place.segment, 1, length.into())
                }
                Stored::Large { id, .. } => release(&mut self.references, id, unlinks),
            }
        }
    }

    /// Turns the added messages, which are already counted, into entries.
    pub(super) fn add_committed(
        &mut self,
        id: QueueId,
        works: &[StoredWork],
        numbers: Option<Numbers>,
        unlinks: &mut Vec<LargeId>,
    ) -> Result<(), ApplyError> {
        let Some(queue) = self.queues.get_mut(&id) else {
            self.drop_works(works, unlinks);
            return Ok(());
        };

        for work in works {
            let Work::Add {
                index,
                head,
                content,
            } = *work
            else {
                continue;
            };

            let sequence = committed_sequence(id, numbers, index)?;
            let Paged { entry, note } = Paged::new(sequence, head, content, None);
            self.pager.insert(id, queue, entry);
            if let Some(note) = note {
                queue.notes.insert(sequence, note);
            }
        }
        Ok(())
    }

    /// Adopts the recovered transactions. All queues and entries must have been restored.
    pub(crate) fn restore_transactions(&mut self, transactions: Transactions) {
        for (_, part, _) in transactions.parts() {
            for list in &part.lists {
                self.count_as_live(list);
            }
        }
        self.transactions = transactions;
        self.hold_prepared();
    }

    /// Holds the entries that restored branches remove.
    pub(crate) fn hold_prepared(&mut self) {
        for (id, part, in_doubt) in self.transactions.parts() {
            if in_doubt && let Some(queue) = self.queues.get_mut(&id) {
                for list in part.lists.iter() {
                    queue.hold(list);
                }
            }
        }
    }
}
