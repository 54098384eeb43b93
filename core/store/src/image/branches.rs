//! The reference semantics of transaction operations: writes ahead, in-doubt branches, and their
//! completion.
//!
//! This module must not know how long outcomes are remembered.

use super::{Entry, Image, Payload};
use crate::{
    Commit, Decide, Heuristic, HeuristicOutcome, LostPart, Numbers, PartTotals, Prepare, Recovered,
    RecoveredBranch, RecoveredOp, RecoveredWork, Redelivery, Stored, TxOps, TxnOp, TxnPart,
};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{
    DuplicateId, EntryKey, Head, LargeId, ProducerId, QueueId, Sequence, TxnId, Xid,
};

/// One operation of a transaction, with its content.
#[derive(Clone, Debug)]
enum Work {
    Enqueue {
        index: u32,
        head: Head,
        content: Payload,
    },
    Acknowledge {
        sequence: Sequence,
        deliveries: u32,
        attempts: u32,
        redelivery: Option<Arc<Redelivery>>,
    },
    Number {
        producer: ProducerId,
        number: u64,
        floor: u64,
    },
    DuplicateId(DuplicateId),
}

/// The operations of a part that were written ahead.
#[derive(Clone, Debug, Default)]
struct Ahead {
    records: u32,
    /// Total size of the bodies.
    bytes: u64,
    work: Vec<Work>,
}

#[derive(Clone, Debug)]
struct Branch {
    txn: TxnId,
    client: Arc<str>,
    wall_ms: i64,
    at_ms: u64,
    parts: BTreeMap<QueueId, Vec<Work>>,
    lost: Vec<LostPart>,
    volatile: u64,
    decided: Option<Box<Heuristic>>,
}

/// The transactions that have stored state: parts written ahead, and prepared or heuristically
/// decided branches.
#[derive(Clone, Debug, Default)]
pub(super) struct Branches {
    ahead: BTreeMap<(TxnId, QueueId), Ahead>,
    branches: BTreeMap<Xid, Branch>,
}

impl Image {
    /// Stores operations that are written ahead, without applying them. As in all transaction
    /// records, operations for a deleted queue are dropped.
    pub(super) fn tx_ops(&mut self, ops: &TxOps, pieces: &[Bytes]) {
        let (work, bytes) = self.resolve_ops(&ops.ops, pieces);
        if !self.queues.contains_key(&ops.queue) {
            self.drop_work(&work);
            return;
        }

        let ahead = self.branches.ahead.entry((ops.txn, ops.queue)).or_default();
        assert_eq!(ahead.records, ops.record, "a part's records come in order");
        ahead.records += 1;
        ahead.bytes += bytes;
        ahead.work.extend(work);
    }

    pub(crate) fn parts_ahead(&self) -> usize {
        self.branches.ahead.len()
    }

    /// Discards what a transaction wrote ahead in a queue.
    pub(super) fn tx_drop(&mut self, txn: TxnId, queue: QueueId) {
        if let Some(ahead) = self.branches.ahead.remove(&(txn, queue)) {
            self.drop_work(&ahead.work);
        }
    }

    /// Discards all parts in a deleted queue. An in-doubt branch remains without that part. The
    /// broker rolls such a part back by force before it deletes the queue.
    pub(super) fn drop_queue_parts(&mut self, queue: QueueId) {
        let ahead = self
            .branches
            .ahead
            .extract_if(.., |(_, id), _| *id == queue)
            .map(|(_, ahead)| ahead.work);
        let parts = self
            .branches
            .branches
            .values_mut()
            .filter_map(|branch| branch.parts.remove(&queue));
        let gone: Vec<Work> = ahead.chain(parts).flatten().collect();
        self.drop_work(&gone);
    }

    /// Releases the content of messages that will not be added.
    fn drop_work(&mut self, work: &[Work]) {
        for work in work {
            if let Work::Enqueue { content, .. } = work {
                self.drop_content(content);
            }
        }
    }

    /// Discards what a transaction wrote ahead in queues that its commit or prepare record does not
    /// list.
    fn drop_unlisted_parts(&mut self, txn: TxnId) {
        let unlisted: Vec<QueueId> = self
            .branches
            .ahead
            .keys()
            .filter(|(owner, _)| *owner == txn)
            .map(|(_, queue)| *queue)
            .collect();
        for queue in unlisted {
            self.tx_drop(txn, queue);
        }
    }

    pub(super) fn commit(&mut self, commit: &Commit, pieces: &[Bytes]) {
        for (queue, part) in &commit.parts {
            if let Some(work) = self.take_all_ops(commit.txn, *queue, part, pieces) {
                self.commit_part(*queue, work, part.numbers, commit.at_ms);
            }
        }
        self.drop_unlisted_parts(commit.txn);

        if let Some(xid) = &commit.xid {
            let is_committed = true;
            self.remembered.complete(xid, is_committed, commit.at_ms);
        }
        if let Some(token) = &commit.token {
            self.remembered.committed(token, commit.at_ms);
        }
    }

    /// Prepares a branch. The entries that it removes are held: they stay stored, but nothing that
    /// applies to ready entries affects them.
    pub(super) fn prepare(&mut self, prepare: &Prepare, pieces: &[Bytes]) {
        let mut parts = BTreeMap::new();
        let mut volatile = 0;
        for (queue, part, totals) in &prepare.parts {
            let Some(work) = self.take_all_ops(prepare.txn, *queue, part, pieces) else {
                continue;
            };

            // The totals include operations on non-persistent messages, which are not stored.
            let all = totals.adds + totals.removes;
            volatile += all
                .checked_sub(count_messages(&work))
                .expect("a part's figures count all of its operations");

            self.hold_acknowledged(*queue, &work);
            parts.insert(*queue, work);
        }
        self.drop_unlisted_parts(prepare.txn);

        let Prepare {
            txn,
            client,
            wall_ms,
            at_ms,
            ..
        } = prepare.clone();
        let branch = Branch {
            txn,
            client,
            wall_ms,
            at_ms,
            parts,
            lost: Vec::new(),
            volatile,
            decided: None,
        };
        let before = self.branches.branches.insert(prepare.xid.clone(), branch);
        assert!(before.is_none(), "an xid is prepared once");
    }

    /// Holds the entries that a prepared branch has acknowledged in `queue`.
    fn hold_acknowledged(&mut self, queue: QueueId, work: &[Work]) {
        for work in work {
            if let Work::Acknowledge { sequence, .. } = *work
                && let Some(entry) = self.entry(&EntryKey { queue, sequence })
            {
                assert!(!entry.held, "an entry is in one branch");
                entry.held = true;
                // The consumer settled the entry, so it did not cause a crash.
                entry.suspect = None;
            }
        }
    }

    pub(super) fn decide(&mut self, decide: &Decide) {
        let branch = self
            .branches
            .branches
            .remove(&decide.xid)
            .expect("what is decided was prepared");
        assert!(branch.decided.is_none(), "a branch is decided once");

        self.end_parts(branch.parts, decide.commit, &decide.numbers, decide.at_ms);
        self.remembered
            .complete(&decide.xid, decide.commit, decide.at_ms);
    }

    /// Applies an operator's decision of a whole branch, or the forced rollback of its part in one
    /// queue. Either way, the branch stays stored.
    pub(super) fn heuristic(&mut self, heuristic: &Heuristic) {
        let branch = self
            .branches
            .branches
            .get_mut(&heuristic.xid)
            .expect("what is decided was prepared");
        assert!(branch.decided.is_none(), "a branch is decided once");

        let parts = if let HeuristicOutcome::PartRolledBack(queue) = heuristic.outcome {
            assert!(
                !heuristic.commit,
                "a part that is rolled back is not committed"
            );
            let Heuristic {
                who,
                reason,
                wall_ms,
                ..
            } = heuristic.clone();
            branch.lost.push(LostPart {
                queue,
                who,
                reason,
                wall_ms,
            });
            BTreeMap::from_iter(branch.parts.remove_entry(&queue))
        } else {
            branch.decided = Some(Box::new(heuristic.clone()));
            core::mem::take(&mut branch.parts)
        };
        self.end_parts(parts, heuristic.commit, &heuristic.numbers, heuristic.at_ms);
    }

    pub(super) fn forget(&mut self, xid: &Xid) {
        let branch = self.branches.branches.remove(xid);
        assert!(
            branch.is_none_or(|branch| branch.decided.is_some()),
            "a branch in doubt is not forgotten"
        );
        self.remembered.forget(xid);
    }

    /// Returns all operations of a part: those written ahead, then those in the record. Returns
    /// `None` if the queue does not exist.
    fn take_all_ops(
        &mut self,
        txn: TxnId,
        queue: QueueId,
        part: &TxnPart,
        pieces: &[Bytes],
    ) -> Option<Vec<Work>> {
        if !self.queues.contains_key(&queue) {
            let (work, _) = self.resolve_ops(&part.ops, pieces);
            self.drop_work(&work);
            return None;
        }

        let Ahead {
            records,
            bytes,
            work: mut whole,
        } = self
            .branches
            .ahead
            .remove(&(txn, queue))
            .unwrap_or_default();
        let found = crate::Ahead {
            records,
            ops: count_messages(&whole),
            bytes,
        };
        assert_eq!(
            found, part.ahead,
            "what went ahead of {txn}'s record in queue {queue} is all there"
        );

        let (inline, _) = self.resolve_ops(&part.ops, pieces);
        whole.extend(inline);
        Some(whole)
    }

    /// Resolves the contents of `ops`. Also returns the total size of their bodies.
    fn resolve_ops(&mut self, ops: &[TxnOp], pieces: &[Bytes]) -> (Vec<Work>, u64) {
        let mut bytes = 0;
        let work = ops.iter().map(|op| match op.clone() {
            TxnOp::Enqueue {
                index,
                head,
                content,
            } => {
                if let Stored::Body(body) = content {
                    bytes += u64::from(body.length);
                }
                Work::Enqueue {
                    index,
                    head,
                    content: self.payload(content, pieces),
                }
            }
            TxnOp::Acknowledge {
                sequence,
                deliveries,
                attempts,
                redelivery,
            } => Work::Acknowledge {
                sequence,
                deliveries,
                attempts,
                redelivery,
            },
            TxnOp::Number {
                producer,
                number,
                floor,
            } => Work::Number {
                producer,
                number,
                floor,
            },
            TxnOp::DuplicateId(id) => Work::DuplicateId(id),
        });

        (work.collect(), bytes)
    }

    /// Commits or rolls back parts of a branch.
    fn end_parts(
        &mut self,
        parts: BTreeMap<QueueId, Vec<Work>>,
        commit: bool,
        numbers: &[(QueueId, Numbers)],
        at_ms: u64,
    ) {
        for (queue, work) in parts {
            if commit {
                let numbers = numbers
                    .iter()
                    .find(|(id, _)| *id == queue)
                    .map(|(_, numbers)| *numbers);
                self.commit_part(queue, work, numbers, at_ms);
            } else {
                self.roll_back_part(queue, work);
            }
        }
    }

    /// Commits a part: enqueues the added messages, removes or returns the settled entries, and
    /// records producer numbers and duplicate ids.
    fn commit_part(
        &mut self,
        queue: QueueId,
        work: Vec<Work>,
        numbers: Option<Numbers>,
        at_ms: u64,
    ) {
        for work in work {
            match work {
                Work::Enqueue {
                    index,
                    head,
                    content,
                } => {
                    let Numbers { first, count } =
                        numbers.expect("a commit has numbers for what it adds");
                    assert!(index < count, "there is a number for each add");
                    self.insert(
                        queue,
                        first + u64::from(index),
                        Entry::durable(head, content),
                    );
                }

                Work::Acknowledge {
                    sequence,
                    redelivery: Some(redelivery),
                    ..
                } => {
                    if let Some(entry) = self.entry(&EntryKey { queue, sequence }) {
                        entry.deliveries = redelivery.deliveries;
                        entry.attempts = redelivery.attempts;
                        entry.held = false;
                        entry.suspect = None;
                        if redelivery.overlay.is_some() {
                            entry.overlay.clone_from(&redelivery.overlay);
                        }
                    }
                }
                Work::Acknowledge {
                    sequence,
                    redelivery: None,
                    ..
                } => {
                    if let Some(entry) = self
                        .queues
                        .get_mut(&queue)
                        .and_then(|queue| queue.entries.remove(&sequence))
                    {
                        self.drop_content(&entry.content);
                    }
                }

                Work::Number {
                    producer,
                    number,
                    floor,
                } => {
                    self.producers.expire(at_ms);
                    self.producers.record(
                        (queue, producer),
                        floor,
                        Some(number),
                        at_ms,
                        self.gaps_max,
                    );
                }
                Work::DuplicateId(id) => {
                    self.ids.expire(at_ms);
                    self.ids.insert((queue, id), at_ms, ());
                }
            }
        }
    }

    /// Rolls back a part: discards the added messages and returns the settled entries to their
    /// queue.
    fn roll_back_part(&mut self, queue: QueueId, work: Vec<Work>) {
        for work in work {
            match work {
                Work::Enqueue { content, .. } => self.drop_content(&content),
                Work::Acknowledge {
                    sequence,
                    deliveries,
                    attempts,
                    ..
                } => {
                    if let Some(entry) = self.entry(&EntryKey { queue, sequence }) {
                        entry.deliveries = deliveries;
                        entry.attempts = attempts;
                        entry.held = false;
                    }
                }
                Work::Number { .. } | Work::DuplicateId(_) => {}
            }
        }
    }

    /// Applies a restart, after the queues have applied it. Drops what was written ahead without a
    /// record, and removals of entries that did not survive.
    pub(super) fn start_branches(&mut self) {
        self.branches.ahead.clear();
        for branch in self.branches.branches.values_mut() {
            for (queue, work) in &mut branch.parts {
                let entries = self.queues.get(queue).map(|queue| &queue.entries);
                let before = work.len();
                work.retain(|work| match work {
                    Work::Enqueue { .. } | Work::Number { .. } | Work::DuplicateId(_) => true,
                    Work::Acknowledge { sequence, .. } => {
                        entries.is_some_and(|entries| entries.contains_key(sequence))
                    }
                });
                branch.volatile += (before - work.len()) as u64;
            }
        }
    }
}

impl Branches {
    /// Returns the operations of in-doubt branches in the queues that `owned` accepts.
    pub(super) fn recover_ops(
        &self,
        owned: impl Fn(QueueId) -> bool,
    ) -> impl Iterator<Item = Recovered> {
        let parts = self.branches.values().flat_map(|branch| {
            branch
                .parts
                .iter()
                .map(|(queue, work)| (branch.txn, *queue, work))
        });
        let parts = parts.filter(move |(_, queue, _)| owned(*queue));

        parts.flat_map(|(txn, queue, work)| {
            work.iter().map(move |work| {
                let op = match work {
                    Work::Enqueue {
                        index,
                        head,
                        content,
                    } => RecoveredWork::Enqueue {
                        index: *index,
                        head: *head,
                        content: content.recovered(),
                    },
                    Work::Acknowledge {
                        sequence,
                        deliveries,
                        attempts,
                        redelivery,
                    } => RecoveredWork::Acknowledge {
                        sequence: *sequence,
                        deliveries: *deliveries,
                        attempts: *attempts,
                        redelivery: redelivery.clone(),
                    },
                    Work::Number {
                        producer,
                        number,
                        floor,
                    } => RecoveredWork::Number {
                        producer: *producer,
                        number: *number,
                        floor: *floor,
                    },
                    Work::DuplicateId(id) => RecoveredWork::DuplicateId(*id),
                };
                Recovered::BranchOp(Box::new(RecoveredOp { txn, queue, op }))
            })
        })
    }

    /// Returns all prepared and heuristically decided branches.
    pub(super) fn recover(&self) -> impl Iterator<Item = Recovered> {
        self.branches.iter().map(|(xid, branch)| {
            let parts = branch.parts.iter().filter(|(_, work)| !work.is_empty());
            Recovered::Branch(Box::new(RecoveredBranch {
                txn: branch.txn,
                xid: xid.clone(),
                client: branch.client.clone(),
                wall_ms: branch.wall_ms,
                at_ms: branch.at_ms,
                parts: parts.map(|(queue, work)| (*queue, totals(work))).collect(),
                lost: branch.lost.clone(),
                volatile: branch.volatile,
                decided: branch.decided.clone(),
            }))
        })
    }

    /// Returns the files of the large messages that in-doubt branches add.
    pub(super) fn files(&self) -> impl Iterator<Item = LargeId> {
        let work = self
            .branches
            .values()
            .flat_map(|branch| branch.parts.values().flatten());
        work.filter_map(|work| match work {
            Work::Enqueue {
                content: Payload::Large { id, .. },
                ..
            } => Some(*id),
            Work::Enqueue { .. }
            | Work::Acknowledge { .. }
            | Work::Number { .. }
            | Work::DuplicateId(_) => None,
        })
    }
}

/// Counts the operations that add or remove a message.
fn count_messages(work: &[Work]) -> u64 {
    work.iter()
        .filter(|work| !matches!(work, Work::Number { .. } | Work::DuplicateId(_)))
        .count() as u64
}

fn totals(work: &[Work]) -> PartTotals {
    let mut totals = PartTotals::default();
    for work in work {
        match work {
            Work::Enqueue { content, .. } => {
                totals.adds += 1;
                totals.bytes += content.recovered().length();
            }
            Work::Acknowledge { .. } => totals.removes += 1,
            Work::Number { .. } | Work::DuplicateId(_) => {}
        }
    }
    totals
}
