//! The stored state of transactions: operations written ahead of their commit, branches that are in
//! doubt or decided heuristically, outcomes of completed branches, client sessions, numbered
//! producers and duplicate ids.
//!
//! Must not know: entries, the counts of segments. The index applies the outcomes to the queues.

mod aged;
mod completed;
mod producers;
mod sessions;

use crate::bytes_io::Malformed;
use crate::index::{Place, Stored};
use crate::record::BatchContent;
use crate::record::transactions::{Commit, Part as Recorded, Prepare, Work};
use crate::watched::Watched;
use aged::Aged;
use packhorse_model::{DuplicateId, QueueId, QueueName, Sequence, SortedMap, TxnId, Xid};
use packhorse_store::{Decide, Heuristic, HeuristicOutcome, LostPart, Numbers, Remember};
use std::sync::Arc;

pub(crate) use completed::{Completed, Outcome};
pub(crate) use producers::{Key as ProducerKey, Producers};
pub(crate) use sessions::{Session, Sessions};

/// A duplicate id is unique within a queue.
pub(crate) type IdKey = (QueueId, DuplicateId);

/// Why a record cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ApplyError {
    /// This version cannot decode it.
    Malformed,
    /// It depends on something that is missing, or contradicts earlier records. The text says how.
    Missing(String),
    /// An index page that it needs cannot be read.
    Page {
        place: Place,
        queue: QueueName,
        what: String,
    },
}

impl From<Malformed> for ApplyError {
    fn from(_: Malformed) -> ApplyError {
        ApplyError::Malformed
    }
}

/// A transaction's operation, with the absolute location of the message that it adds.
pub(crate) type StoredWork = Work<Stored>;

impl Work<BatchContent> {
    /// Resolves the location of the content, for a batch whose content begins at `batch`.
    #[inline]
    pub(crate) fn at(self, batch: Place) -> Result<StoredWork, Malformed> {
        Ok(match self {
            Work::Add {
                index,
                head,
                content,
            } => Work::Add {
                index,
                head,
                content: content.at(batch)?,
            },
            Work::Remove {
                sequence,
                deliveries,
                attempts,
                redelivery,
            } => Work::Remove {
                sequence,
                deliveries,
                attempts,
                redelivery,
            },
            Work::Number {
                producer,
                number,
                floor,
            } => Work::Number {
                producer,
                number,
                floor,
            },
            Work::DuplicateId(id) => Work::DuplicateId(id),
        })
    }
}

impl BatchContent {
    /// Resolves the location, for a batch whose content begins at `batch`.
    #[inline]
    pub(crate) fn at(self, batch: Place) -> Result<Stored, Malformed> {
        Ok(match self {
            BatchContent::Body {
                offset,
                length,
                crc,
            } => {
                let offset = batch.offset.checked_add(offset).ok_or(Malformed)?;
                Stored::Body {
                    place: Place {
                        segment: batch.segment,
                        offset,
                    },
                    length,
                    crc,
                }
            }
            BatchContent::Large { id, length } => Stored::Large { id, length },
        })
    }
}

/// Resolves the locations in a list of operations, for a batch whose content begins at `batch`.
pub(crate) fn resolve_locations(
    works: Vec<Work<BatchContent>>,
    batch: Place,
) -> Result<Vec<StoredWork>, Malformed> {
    works.into_iter().map(|work| work.at(batch)).collect()
}

/// A transaction's operations in one queue, as one list for each record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Part {
    pub(crate) lists: Vec<Arc<Vec<StoredWork>>>,
    /// Whether the lists contain producer numbers or duplicate ids.
    pub(crate) numbered: bool,
    /// The lowest and highest sequence that a commit returns to the queue.
    pub(crate) returned: Option<(Sequence, Sequence)>,
}

impl Part {
    /// Appends the operations of one record, and updates the summary in `numbered` and `returned`.
    pub(crate) fn push(&mut self, works: Vec<StoredWork>) {
        if works.is_empty() {
            return;
        }

        for work in &works {
            match work {
                Work::Number { .. } | Work::DuplicateId(_) => self.numbered = true,
                Work::Remove {
                    sequence,
                    redelivery: Some(_),
                    ..
                } => {
                    let (first, last) = self.returned.unwrap_or((*sequence, *sequence));
                    self.returned = Some((first.min(*sequence), last.max(*sequence)));
                }
                Work::Add { .. } | Work::Remove { .. } => {}
            }
        }
        self.lists.push(Arc::new(works));
    }

    /// All operations, in order.
    pub(crate) fn works(&self) -> impl Iterator<Item = &StoredWork> {
        self.lists.iter().flat_map(|list| list.iter())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }
}

/// A part that was written ahead and is not yet committed, prepared or dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Open {
    pub(crate) part: Part,
    /// The number of its records, and of its operations that add or remove a message.
    pub(crate) records: u32,
    pub(crate) ops: u64,
}

impl Open {
    pub(crate) fn push(&mut self, works: Vec<StoredWork>) {
        self.ops += works.iter().filter(|work| work.adds_or_removes()).count() as u64;
        self.part.push(works);
    }
}

/// The properties of a branch that never change.
#[derive(Debug, PartialEq)]
pub(crate) struct BranchFacts {
    pub(crate) xid: Xid,
    pub(crate) client: Arc<str>,
    pub(crate) wall_ms: i64,
    pub(crate) at_ms: u64,
}

/// A branch that is in doubt, or that an operator has decided and that is not yet forgotten.
#[derive(Clone, Debug)]
pub(crate) struct Branch {
    pub(crate) facts: Arc<BranchFacts>,
    pub(crate) parts: SortedMap<QueueId, Part>,
    pub(crate) lost: Vec<LostPart>,
    /// The number of its operations on non-persistent messages.
    pub(crate) volatile: u64,
    /// An operator's decision of the whole branch.
    pub(crate) decided: Option<Box<Heuristic>>,
}

/// A part that is committed, rolled back or discarded.
#[derive(Debug)]
pub(crate) struct EndedPart {
    pub(crate) queue: QueueId,
    pub(crate) part: Part,
    pub(crate) resolution: Resolution,
}

/// What happens to a list of operations.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resolution {
    /// They are committed at this broker time in ms. Added messages get the sequences in `numbers`.
    Commit {
        numbers: Option<Numbers>,
        at_ms: u64,
    },
    /// A prepared branch is rolled back: added messages are dropped, and removed entries return.
    Rollback,
    /// A transaction that was never prepared is discarded: added messages are dropped.
    Drop,
    /// Their branch is prepared: the entries that they remove are held.
    Hold,
}

/// The content of a record about a numbered producer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProducerRecord {
    pub(crate) key: ProducerKey,
    pub(crate) floor: u64,
    pub(crate) stored: Option<u64>,
    pub(crate) at_ms: u64,
}

/// One queue's part of a commit: the operations that were written ahead, and the part as the commit
/// record holds it.
type Committed = (Part, Recorded);

/// All transactions that have stored state, and what is remembered to detect repeated commits and
/// messages.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    remember: Remember,
    pub(crate) open: Watched<(TxnId, QueueId), Open>,
    pub(crate) branches: Watched<TxnId, Branch>,
    by_xid: SortedMap<Xid, TxnId>,
    pub(crate) completed: Completed,
    pub(crate) sessions: Sessions,
    pub(crate) producers: Producers,
    /// The duplicate id of each stored message, with its broker time in ms.
    pub(crate) ids: Aged<IdKey, u64>,
}

impl Transactions {
    pub(crate) fn new(remember: Remember) -> Transactions {
        Transactions {
            remember,
            ..Transactions::default()
        }
    }

    /// Begins a snapshot of all maps, for a checkpoint.
    pub(crate) fn begin_snapshot(&mut self) {
        self.open.begin_snapshot();
        self.branches.begin_snapshot();
        self.completed.outcomes.begin_snapshot();
        self.sessions.entries.begin_snapshot();
        self.producers.entries.begin_snapshot();
        self.ids.entries.begin_snapshot();
    }

    pub(crate) fn end_snapshot(&mut self) {
        self.open.end_snapshot();
        self.branches.end_snapshot();
        self.completed.outcomes.end_snapshot();
        self.sessions.entries.end_snapshot();
        self.producers.entries.end_snapshot();
        self.ids.entries.end_snapshot();
    }

    /// Adds a record of operations that are written ahead of their commit or prepare.
    pub(crate) fn write_ahead(&mut self, txn: TxnId, queue: QueueId, works: Vec<StoredWork>) {
        let key = (txn, queue);
        if self.open.get(&key).is_none() {
            self.open.insert(key, Open::default());
        }
        let open = self.open.get_mut(&key).expect("it was just looked for");
        open.records += 1;
        open.push(works);
    }

    /// Adds a branch, as from a checkpoint.
    pub(crate) fn restore(&mut self, txn: TxnId, branch: Branch) {
        self.by_xid.insert(branch.facts.xid.clone(), txn);
        self.branches.insert(txn, branch);
    }

    /// Applies a commit record, and remembers its outcome so that a repeated commit is recognized.
    ///
    /// Returns two lists: the operations to commit in each queue, and those to discard because they
    /// were written ahead in a queue that the record does not list.
    pub(crate) fn commit(
        &mut self,
        commit: Commit,
        exists: impl Fn(QueueId) -> bool,
    ) -> Result<(Vec<Committed>, Vec<EndedPart>), ApplyError> {
        let Commit {
            txn,
            parts,
            token,
            xid,
            at_ms,
        } = commit;

        let mut committed = Vec::with_capacity(parts.len());
        for recorded in parts {
            let ahead =
                self.take_written_ahead(txn, &recorded, "commit", exists(recorded.queue))?;
            committed.push((ahead, recorded));
        }

        if let Some(xid) = xid {
            // A commit record with an XID is the one-phase commit of a branch.
            let is_committed = true;
            self.complete(xid, is_committed, at_ms);
        }
        if let Some(token) = token {
            self.expire(at_ms);
            self.sessions
                .commit(token.session, token.counter, at_ms, &self.remember);
        }
        Ok((committed, self.take_unreferenced(txn)))
    }

    /// Applies a prepare record: stores the transaction as an in-doubt branch, with its operations
    /// in each queue that still exists. Body offsets in the record are relative to `content_start`.
    ///
    /// Returns the operations that were written ahead in queues which the record does not list. The
    /// caller discards them.
    pub(crate) fn prepare(
        &mut self,
        prepare: Prepare,
        content_start: Place,
        exists: impl Fn(QueueId) -> bool,
    ) -> Result<Vec<EndedPart>, ApplyError> {
        let Prepare {
            txn,
            xid,
            client,
            parts,
            wall_ms,
            at_ms,
        } = prepare;
        // An XID is reused only after its branch ends, so a duplicate means a missing decision.
        if let Some(before) = self.by_xid.get(&xid) {
            return Err(ApplyError::Missing(format!(
                "branch {xid} is already prepared as transaction {before}"
            )));
        }

        // In each queue, join the operations written ahead with those in this record.
        let mut volatile = 0;
        let mut kept = SortedMap::new();
        for mut recorded in parts {
            let queue_exists = exists(recorded.queue);
            let mut part = self.take_written_ahead(txn, &recorded, "prepare", queue_exists)?;

            volatile += non_persistent_operations(&recorded);

            part.push(resolve_locations(
                std::mem::take(&mut recorded.works),
                content_start,
            )?);
            if queue_exists && !part.is_empty() {
                kept.insert(recorded.queue, part);
            }
        }

        let facts = Arc::new(BranchFacts {
            xid,
            client,
            wall_ms,
            at_ms,
        });
        self.restore(
            txn,
            Branch {
                facts,
                parts: kept,
                lost: Vec::new(),
                volatile,
                decided: None,
            },
        );
        Ok(self.take_unreferenced(txn))
    }

    /// Removes and returns the operations written ahead of `part`. They must be those that `part`
    /// expects.
    fn take_written_ahead(
        &mut self,
        txn: TxnId,
        part: &Recorded,
        what: &str,
        queue_exists: bool,
    ) -> Result<Part, ApplyError> {
        let key = (txn, part.queue);
        let open = self.open.get(&key);
        let found_records = open.map_or(0, |open| open.records);
        let found_ops = open.map_or(0, |open| open.ops);
        let is_complete = found_records == part.ahead.records && found_ops == part.ahead.ops;
        // Deleting a queue has also deleted the operations written ahead in it.
        if !is_complete && queue_exists {
            return Err(ApplyError::Missing(format!(
                "the {what} of transaction {txn} expects {} earlier records with {} operations in queue {}, but found \
                 {} with {}",
                part.ahead.records, part.ahead.ops, part.queue, found_records, found_ops
            )));
        }

        Ok(self
            .open
            .remove(&key)
            .map(|open| open.part)
            .unwrap_or_default())
    }

    /// Removes the parts written ahead that the transaction's commit or prepare did not refer to.
    fn take_unreferenced(&mut self, txn: TxnId) -> Vec<EndedPart> {
        let keys = self
            .open
            .keys_from((txn, QueueId(0)))
            .take_while(|(owner, _)| *owner == txn)
            .copied();
        let keys: Vec<(TxnId, QueueId)> = keys.collect();
        keys.into_iter()
            .filter_map(|key| self.drop_open(&key))
            .collect()
    }

    /// Removes a part that was written ahead, as a rollback.
    pub(crate) fn drop_open(&mut self, key: &(TxnId, QueueId)) -> Option<EndedPart> {
        let &(_, queue) = key;
        Some(EndedPart {
            queue,
            part: self.open.remove(key)?.part,
            resolution: Resolution::Drop,
        })
    }

    /// Applies the start of a run. Drops the open parts, which can never be committed now, and the
    /// removals of entries that no longer exist.
    pub(crate) fn start(&mut self, exists: impl Fn(QueueId, Sequence) -> bool) {
        let open: Vec<(TxnId, QueueId)> = self.open.iter().map(|(key, _)| *key).collect();
        for key in &open {
            self.open.remove(key);
        }

        let branches: Vec<TxnId> = self.branches.iter().map(|(txn, _)| *txn).collect();
        for txn in branches {
            let Some(branch) = self.branches.get_mut(&txn) else {
                continue;
            };

            for (&queue, part) in branch.parts.iter_mut() {
                let is_obsolete = |work: &StoredWork| match work {
                    Work::Remove { sequence, .. } => !exists(queue, *sequence),
                    _ => false,
                };
                for list in &mut part.lists {
                    if list.iter().any(is_obsolete) {
                        let before = list.len();
                        Arc::make_mut(list).retain(|work| !is_obsolete(work));
                        // The entries that are gone were non-persistent.
                        branch.volatile += (before - list.len()) as u64;
                    }
                }
            }
        }
    }

    /// Applies the transaction manager's decision of a branch. Returns the branch's parts.
    pub(crate) fn decide(&mut self, decide: Decide) -> Result<Vec<EndedPart>, ApplyError> {
        let Decide {
            xid,
            commit,
            numbers,
            at_ms,
        } = decide;
        let txn = self.in_doubt(&xid, "decision")?;

        self.by_xid.remove(&xid);
        let parts = self.branches.remove(&txn).map(|branch| branch.parts);
        self.complete(xid, commit, at_ms);
        Ok(ended_parts(
            parts.unwrap_or_default(),
            commit,
            &numbers,
            at_ms,
        ))
    }

    /// Applies an operator's decision of a branch or of one part. Returns the parts that it
    /// decides.
    pub(crate) fn heuristic(&mut self, heuristic: Heuristic) -> Result<Vec<EndedPart>, ApplyError> {
        let txn = self.in_doubt(&heuristic.xid, "heuristic decision")?;
        let Some(branch) = self.branches.get_mut(&txn) else {
            return Ok(Vec::new());
        };

        Ok(match heuristic.outcome {
            HeuristicOutcome::PartRolledBack(queue) => {
                let Heuristic {
                    who,
                    reason,
                    wall_ms,
                    ..
                } = heuristic;
                branch.lost.push(LostPart {
                    queue,
                    who,
                    reason,
                    wall_ms,
                });
                let resolution = Resolution::Rollback;
                Vec::from_iter(branch.parts.remove(&queue).map(|part| EndedPart {
                    queue,
                    part,
                    resolution,
                }))
            }
            _ => {
                let parts = std::mem::take(&mut branch.parts);
                let ended =
                    ended_parts(parts, heuristic.commit, &heuristic.numbers, heuristic.at_ms);
                branch.decided = Some(Box::new(heuristic));
                ended
            }
        })
    }

    /// Drops all state of a branch that is decided.
    pub(crate) fn forget(&mut self, xid: &Xid) -> Result<(), ApplyError> {
        self.completed.remove(xid);
        let Some(txn) = self.by_xid.get(xid) else {
            return Ok(());
        };
        if self
            .branches
            .get(txn)
            .is_some_and(|branch| branch.decided.is_none())
        {
            return Err(ApplyError::Missing(format!(
                "a record forgets branch {xid}, which has no recorded decision"
            )));
        }

        self.branches.remove(txn);
        self.by_xid.remove(xid);
        Ok(())
    }

    /// Drops the producers, duplicate ids and parts of a deleted queue. Returns the parts.
    pub(crate) fn on_queue_deleted(&mut self, queue: QueueId) -> Vec<EndedPart> {
        self.producers.on_queue_deleted(queue);
        self.ids.remove_range(
            (queue, DuplicateId([0; 16])),
            (queue, DuplicateId([u8::MAX; 16])),
        );

        let open: Vec<(TxnId, QueueId)> = self
            .open
            .iter()
            .map(|(key, _)| *key)
            .filter(|(_, id)| *id == queue)
            .collect();
        let mut ended: Vec<EndedPart> = open.iter().filter_map(|key| self.drop_open(key)).collect();

        let affected = self
            .branches
            .iter()
            .filter(|(_, branch)| branch.parts.contains_key(&queue));
        let affected: Vec<TxnId> = affected.map(|(txn, _)| *txn).collect();
        for txn in affected {
            if let Some(branch) = self.branches.get_mut(&txn)
                && let Some(part) = branch.parts.remove(&queue)
            {
                ended.push(EndedPart {
                    queue,
                    part,
                    resolution: Resolution::Drop,
                });
            }
        }
        ended
    }

    /// Finds the undecided branch with this XID. `what` names the record in the error.
    fn in_doubt(&self, xid: &Xid, what: &str) -> Result<TxnId, ApplyError> {
        if let Some(txn) = self.by_xid.get(xid)
            && let Some(branch) = self.branches.get(txn)
            && branch.decided.is_none()
        {
            return Ok(*txn);
        }

        Err(ApplyError::Missing(format!(
            "a {what} refers to branch {xid}, which is not in doubt"
        )))
    }

    fn complete(&mut self, xid: Xid, committed: bool, at_ms: u64) {
        self.completed.put(xid, committed, at_ms, &self.remember);
        self.expire(at_ms);
    }

    /// Forgets the completed branches and sessions that are too old at this broker time.
    pub(crate) fn expire(&mut self, at_ms: u64) {
        self.completed.expire(at_ms, &self.remember);
        self.sessions.expire(at_ms, self.remember.sessions_ms);
    }

    /// Like [`Transactions::expire`], and also for producers and duplicate ids. Recovery calls it.
    pub(crate) fn expire_all(&mut self, at_ms: u64) {
        self.expire(at_ms);
        self.producers.expire(at_ms, self.remember.producers_ms);
        self.ids.expire(at_ms, self.remember.ids_ms);
    }

    /// Records the producer numbers and duplicate ids among committed operations. The queue must
    /// exist.
    pub(crate) fn record_deduplication(
        &mut self,
        queue: QueueId,
        works: &[StoredWork],
        at_ms: u64,
    ) {
        let queue_exists = true;
        for work in works {
            match *work {
                Work::Number {
                    producer,
                    number,
                    floor,
                } => {
                    let key = (queue, producer);
                    self.record_producer(
                        ProducerRecord {
                            key,
                            floor,
                            stored: Some(number),
                            at_ms,
                        },
                        queue_exists,
                    );
                }
                Work::DuplicateId(id) => self.record_duplicate_id((queue, id), at_ms, queue_exists),
                Work::Add { .. } | Work::Remove { .. } => {}
            }
        }
    }

    /// Records a producer's floor and number if its queue `exists`. Expires old producers in any
    /// case.
    #[cold]
    pub(crate) fn record_producer(&mut self, numbering: ProducerRecord, exists: bool) {
        let ProducerRecord {
            key,
            floor,
            stored,
            at_ms,
        } = numbering;
        self.producers.expire(at_ms, self.remember.producers_ms);
        if exists {
            self.producers
                .record(key, floor, stored, at_ms, &self.remember);
        }
    }

    /// Records a message's duplicate id if its queue `exists`. Expires old ids in any case.
    #[cold]
    pub(crate) fn record_duplicate_id(&mut self, key: IdKey, at_ms: u64, exists: bool) {
        self.ids.expire(at_ms, self.remember.ids_ms);
        if exists {
            self.ids.insert(key, at_ms);
            self.ids.truncate(self.remember.ids_max);
        }
    }

    /// The parts of open transactions and then those of branches, each with whether it belongs to a
    /// branch.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (QueueId, &Part, bool)> {
        let open = self
            .open
            .iter()
            .map(|((_, queue), open)| (*queue, &open.part, false));
        let branches = self.branches.iter().flat_map(|(_, branch)| &branch.parts);
        open.chain(branches.map(|(queue, part)| (*queue, part, true)))
    }

    /// The content of the messages that transactions add.
    pub(crate) fn added(&self) -> impl Iterator<Item = Stored> {
        self.parts()
            .flat_map(|(_, part, _)| part.works())
            .filter_map(Work::content)
    }
}

/// Counts a prepared part's sends and acknowledgements of non-persistent messages. They are not
/// stored, so their number is the part's total less the stored operations.
fn non_persistent_operations(part: &Recorded) -> u64 {
    let total = part.totals.adds + part.totals.removes;
    let in_earlier_records = part.ahead.ops;
    let in_this_record = part
        .works
        .iter()
        .filter(|work| work.adds_or_removes())
        .count() as u64;
    total.saturating_sub(in_earlier_records + in_this_record)
}

/// Marks each part of a decided branch for commit or rollback. `numbers` gives, for each queue, the
/// sequences that a commit assigns to the added messages.
fn ended_parts(
    parts: SortedMap<QueueId, Part>,
    commit: bool,
    numbers: &[(QueueId, Numbers)],
    at_ms: u64,
) -> Vec<EndedPart> {
    let numbers_of = |queue| {
        numbers
            .iter()
            .find(|(id, _)| *id == queue)
            .map(|(_, numbers)| *numbers)
    };
    let resolve = |queue| {
        if commit {
            Resolution::Commit {
                numbers: numbers_of(queue),
                at_ms,
            }
        } else {
            Resolution::Rollback
        }
    };

    parts
        .into_iter()
        .map(|(queue, part)| EndedPart {
            queue,
            part,
            resolution: resolve(queue),
        })
        .collect()
}

/// The sequence of the message that a commit adds at this index.
pub(crate) fn committed_sequence(
    queue: QueueId,
    numbers: Option<Numbers>,
    index: u32,
) -> Result<u64, ApplyError> {
    let number = numbers
        .filter(|numbers| index < numbers.count)
        .and_then(|numbers| numbers.first.checked_add(u64::from(index)));
    number.ok_or_else(|| {
        ApplyError::Missing(format!(
            "a commit has no sequence number for its message {index} in queue {queue}: {numbers:?}"
        ))
    })
}
