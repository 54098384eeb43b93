//! The model's semantics of transaction operations.

use super::{Entry, Model, Payload, payload, same};
use bytes::Bytes;
use packhorse_model::{
    ClientSession, DuplicateId, EntryKey, Head, ProducerId, QueueId, Sequence, TxnId, Xid,
};
use packhorse_store::{
    Heuristic, HeuristicOutcome, LostPart, Numbers, Op, PartTotals, Recovered, RecoveredBranch,
    RecoveredWork, Redelivery, TxnOp, TxnPart,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Work {
    Add(u32, Head, Payload),
    /// The sequence number, the delivery and attempt counts after a rollback, and the state with
    /// which a commit returns the entry instead of removing it.
    Remove(Sequence, u32, u32, Option<Arc<Redelivery>>),
    Number(ProducerId, u64, u64),
    Id(DuplicateId),
}

/// A branch in doubt or decided by an operator.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Branch {
    pub(crate) txn: TxnId,
    client: String,
    wall_ms: i64,
    at_ms: u64,
    pub(crate) parts: BTreeMap<QueueId, Vec<Work>>,
    lost: Vec<LostPart>,
    volatile: u64,
    pub(crate) decided: Option<Heuristic>,
}

/// The model's transaction state. Nothing expires, because the workloads stay below the limits.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Transactions {
    /// The parts written ahead, each with its record count and operations.
    pub(crate) ahead: BTreeMap<(TxnId, QueueId), (u32, Vec<Work>)>,
    pub(crate) branches: BTreeMap<Xid, Branch>,
    /// Completed branches in time order and, for equal times, in order of completion.
    pub(crate) completed: Vec<(Xid, bool, u64)>,
    /// For each session: its first committed number, all committed numbers, and the time of its
    /// last commit.
    sessions: BTreeMap<ClientSession, (u64, BTreeSet<u64>, u64)>,
}

impl Transactions {
    pub(super) fn on_queue_deleted(&mut self, id: QueueId) {
        self.ahead.retain(|(_, queue), _| *queue != id);
        for branch in self.branches.values_mut() {
            branch.parts.remove(&id);
        }
    }

    fn complete(&mut self, xid: &Xid, committed: bool, at_ms: u64) {
        self.completed.retain(|(completed, ..)| completed != xid);
        self.completed.push((xid.clone(), committed, at_ms));
        self.completed.sort_by_key(|(.., at_ms)| *at_ms);
    }
}

fn works(ops: &[TxnOp], pieces: &[Bytes]) -> Vec<Work> {
    let works = ops.iter().map(|op| match op.clone() {
        TxnOp::Enqueue {
            index,
            head,
            content,
        } => Work::Add(index, head, payload(content, pieces)),
        TxnOp::Acknowledge {
            sequence,
            deliveries,
            attempts,
            redelivery,
        } => Work::Remove(sequence, deliveries, attempts, redelivery),
        TxnOp::Number {
            producer,
            number,
            floor,
        } => Work::Number(producer, number, floor),
        TxnOp::DuplicateId(id) => Work::Id(id),
    });
    works.collect()
}

impl Model {
    pub(super) fn apply_transaction(&mut self, op: &Op, pieces: &[Bytes]) {
        match op {
            Op::TxOps(ops) => {
                let (records, ahead) = self
                    .transactions
                    .ahead
                    .entry((ops.txn, ops.queue))
                    .or_default();
                assert_eq!(*records, ops.record, "the workload counts its records");
                *records += 1;
                ahead.extend(works(&ops.ops, pieces));
            }
            Op::TxDrop { txn, queue } => {
                self.transactions.ahead.remove(&(*txn, *queue));
            }
            Op::Commit(commit) => {
                for (queue, part) in &commit.parts {
                    let works = self.take_all_ops(commit.txn, *queue, part, pieces);
                    self.commit_part(*queue, works, part.numbers, commit.at_ms);
                }
                self.transactions
                    .ahead
                    .retain(|(txn, _), _| *txn != commit.txn);

                if let Some(xid) = &commit.xid {
                    self.transactions.complete(xid, true, commit.at_ms);
                }
                if let Some(token) = &commit.token {
                    let (_, numbers, used) = self
                        .transactions
                        .sessions
                        .entry(token.session)
                        .or_insert((token.counter, BTreeSet::new(), 0));
                    numbers.insert(token.counter);
                    *used = commit.at_ms.max(*used);
                }
            }
            Op::Prepare(prepare) => {
                let mut parts = BTreeMap::new();
                let mut volatile = 0;
                for (queue, part, totals) in &prepare.parts {
                    let works = self.take_all_ops(prepare.txn, *queue, part, pieces);
                    volatile += totals.adds + totals.removes - messages(&works);
                    for work in &works {
                        if let Work::Remove(sequence, ..) = *work
                            && let Some(entry) = self.entries.get_mut(&EntryKey {
                                queue: *queue,
                                sequence,
                            })
                        {
                            entry.held = true;
                            entry.suspect = None;
                        }
                    }
                    parts.insert(*queue, works);
                }

                let branch = Branch {
                    txn: prepare.txn,
                    client: prepare.client.to_string(),
                    wall_ms: prepare.wall_ms,
                    at_ms: prepare.at_ms,
                    parts,
                    lost: Vec::new(),
                    volatile,
                    decided: None,
                };
                let before = self
                    .transactions
                    .branches
                    .insert(prepare.xid.clone(), branch);
                assert!(before.is_none(), "the workload prepares a branch once");
            }
            Op::Decide(decide) => {
                let branch = self
                    .transactions
                    .branches
                    .remove(&decide.xid)
                    .expect("the workload decides what is there");
                self.end_parts(branch.parts, decide.commit, &decide.numbers, decide.at_ms);
                self.transactions
                    .complete(&decide.xid, decide.commit, decide.at_ms);
            }
            Op::Heuristic(heuristic) => {
                let branches = &mut self.transactions.branches;
                let branch = branches
                    .get_mut(&heuristic.xid)
                    .expect("the workload decides what is there");
                let parts = if let HeuristicOutcome::PartRolledBack(queue) = heuristic.outcome {
                    let Heuristic {
                        who,
                        reason,
                        wall_ms,
                        ..
                    } = (**heuristic).clone();
                    branch.lost.push(LostPart {
                        queue,
                        who,
                        reason,
                        wall_ms,
                    });
                    BTreeMap::from_iter(branch.parts.remove_entry(&queue))
                } else {
                    branch.decided = Some((**heuristic).clone());
                    std::mem::take(&mut branch.parts)
                };
                self.end_parts(parts, heuristic.commit, &heuristic.numbers, heuristic.at_ms);
            }
            Op::Forget { xid } => {
                self.transactions.branches.remove(xid);
                self.transactions
                    .completed
                    .retain(|(completed, ..)| completed != xid);
            }
            other => unreachable!("no operation of a transaction: {other:?}"),
        }
    }

    /// Returns all of a transaction's operations in a queue: those written ahead, which are taken
    /// out of the model, followed by those in `part`.
    fn take_all_ops(
        &mut self,
        txn: TxnId,
        queue: QueueId,
        part: &TxnPart,
        pieces: &[Bytes],
    ) -> Vec<Work> {
        let (records, mut whole) = self
            .transactions
            .ahead
            .remove(&(txn, queue))
            .unwrap_or_default();
        assert_eq!(
            (records, messages(&whole)),
            (part.ahead.records, part.ahead.ops),
            "the workload counts"
        );
        whole.extend(works(&part.ops, pieces));
        whole
    }

    /// Commits a transaction's operations in one queue. Added messages get the sequences in
    /// `numbers`.
    fn commit_part(
        &mut self,
        queue: QueueId,
        works: Vec<Work>,
        numbers: Option<Numbers>,
        at_ms: u64,
    ) {
        for work in works {
            match work {
                Work::Add(index, head, content) => {
                    let first = numbers.expect("the workload draws numbers").first;
                    let key = EntryKey {
                        queue,
                        sequence: first + u64::from(index),
                    };
                    let before = self.entries.insert(key, Entry::new(head, content, false));
                    assert!(before.is_none(), "the workload draws each number once");
                }

                Work::Remove(sequence, .., None) => {
                    self.entries.remove(&EntryKey { queue, sequence });
                }
                Work::Remove(sequence, .., Some(redelivery)) => {
                    if let Some(entry) = self.entries.get_mut(&EntryKey { queue, sequence }) {
                        entry.deliveries = redelivery.deliveries;
                        entry.attempts = redelivery.attempts;
                        entry.held = false;
                        entry.suspect = None;
                        entry.overlay = redelivery.overlay.clone().or(entry.overlay.take());
                    }
                }

                Work::Number(producer, number, floor) => {
                    self.record_producer(queue, producer, floor, Some(number), at_ms)
                }
                Work::Id(id) => {
                    self.ids.insert((queue, id), at_ms);
                }
            }
        }
    }

    /// Commits or rolls back a branch in each of its queues. A rollback releases the entries that
    /// the branch had acknowledged.
    fn end_parts(
        &mut self,
        parts: BTreeMap<QueueId, Vec<Work>>,
        commit: bool,
        numbers: &[(QueueId, Numbers)],
        at_ms: u64,
    ) {
        for (queue, works) in parts {
            if commit {
                let numbers = numbers
                    .iter()
                    .find(|(id, _)| *id == queue)
                    .map(|(_, numbers)| *numbers);
                self.commit_part(queue, works, numbers, at_ms);
                continue;
            }

            // A rollback releases the entries that the branch held.
            for work in works {
                if let Work::Remove(sequence, deliveries, attempts, _) = work
                    && let Some(entry) = self.entries.get_mut(&EntryKey { queue, sequence })
                {
                    entry.deliveries = deliveries;
                    entry.attempts = attempts;
                    entry.held = false;
                }
            }
        }
    }

    /// Applies a restart: drops what was written ahead, and the removals of volatile entries, which
    /// did not survive.
    pub(super) fn start_transactions(&mut self) {
        self.transactions.ahead.clear();
        for branch in self.transactions.branches.values_mut() {
            for (queue, works) in &mut branch.parts {
                let before = works.len();
                works.retain(|work| match *work {
                    Work::Add(..) | Work::Number(..) | Work::Id(_) => true,
                    Work::Remove(sequence, ..) => self.entries.contains_key(&EntryKey {
                        queue: *queue,
                        sequence,
                    }),
                });
                branch.volatile += (before - works.len()) as u64;
            }
        }
    }

    /// Compares the recovered transaction state with this model, and describes the first
    /// difference.
    pub(super) fn transactions_differ(&self, recovered: &[Vec<Recovered>]) -> Option<String> {
        let mut parts = BTreeMap::<(TxnId, QueueId), Vec<&RecoveredWork>>::new();
        let mut branches = BTreeMap::new();
        let mut completed = Vec::new();
        let mut sessions = Vec::new();

        for (shard, item) in recovered
            .iter()
            .enumerate()
            .flat_map(|(shard, own)| own.iter().map(move |item| (shard, item)))
        {
            match item {
                Recovered::BranchOp(op)
                    if usize::from(op.queue.owner(recovered.len() as u16).0) != shard =>
                {
                    return Some(format!("shard {shard} is told of {op:?}"));
                }
                Recovered::BranchOp(op) => {
                    parts.entry((op.txn, op.queue)).or_default().push(&op.op)
                }
                Recovered::Branch(branch) => {
                    branches.insert(branch.xid.clone(), &**branch);
                }
                Recovered::Completed {
                    xid,
                    committed,
                    at_ms,
                } => completed.push((xid.clone(), *committed, *at_ms)),
                Recovered::Session(session) => sessions.push(&**session),
                _ => {}
            }
        }

        if completed != self.transactions.completed {
            return Some(format!(
                "completed branches are {completed:?} and not {:?}",
                self.transactions.completed
            ));
        }

        if sessions.len() != self.transactions.sessions.len() {
            return Some(format!("{} sessions came", sessions.len()));
        }
        for session in sessions {
            let Some((floor, numbers, used)) = self.transactions.sessions.get(&session.session)
            else {
                return Some(format!("a session that is not there: {session:?}"));
            };
            let found: BTreeSet<u64> = session
                .runs
                .iter()
                .flat_map(|(first, last)| *first..=*last)
                .collect();
            if (session.floor, &found, session.used_ms) != (*floor, numbers, *used) {
                return Some(format!("{session:?} is not {numbers:?} from {floor} on"));
            }
        }

        if branches.len() != self.transactions.branches.len() {
            return Some(format!(
                "{} branches came, and not {}",
                branches.len(),
                self.transactions.branches.len()
            ));
        }
        for (xid, expected) in &self.transactions.branches {
            let Some(found) = branches.get(xid) else {
                return Some(format!("branch {xid} is missing"));
            };
            let mut totals = Vec::new();
            for (queue, works) in expected.parts.iter().filter(|(_, works)| !works.is_empty()) {
                let found = parts.remove(&(expected.txn, *queue)).unwrap_or_default();
                if found.len() != works.len()
                    || !works
                        .iter()
                        .zip(&found)
                        .all(|(work, found)| work.matches(found))
                {
                    return Some(format!(
                        "branch {xid} has {found:?} in queue {queue}, and not {works:?}"
                    ));
                }
                totals.push((*queue, counted(works)));
            }

            let expected = RecoveredBranch {
                txn: expected.txn,
                xid: xid.clone(),
                client: expected.client.as_str().into(),
                wall_ms: expected.wall_ms,
                at_ms: expected.at_ms,
                parts: totals,
                lost: expected.lost.clone(),
                volatile: expected.volatile,
                decided: expected.decided.clone().map(Box::new),
            };
            if **found != expected {
                return Some(format!("{found:?} and not {expected:?}"));
            }
        }

        parts
            .keys()
            .next()
            .map(|part| format!("operations that are no branch's: {part:?}"))
    }
}

impl Work {
    fn matches(&self, found: &RecoveredWork) -> bool {
        match (self, found) {
            (
                Work::Add(n, expected, payload),
                RecoveredWork::Enqueue {
                    index,
                    head,
                    content,
                },
            ) => (n, expected) == (index, head) && same(payload, content),
            (
                _,
                RecoveredWork::Acknowledge {
                    sequence,
                    deliveries,
                    attempts,
                    redelivery,
                },
            ) => *self == Work::Remove(*sequence, *deliveries, *attempts, redelivery.clone()),
            (Work::Id(expected), RecoveredWork::DuplicateId(id)) => expected == id,
            (
                _,
                RecoveredWork::Number {
                    producer,
                    number,
                    floor,
                },
            ) => *self == Work::Number(*producer, *number, *floor),
            _ => false,
        }
    }
}

/// Counts the operations that add or remove a message.
pub(crate) fn messages(works: &[Work]) -> u64 {
    works
        .iter()
        .filter(|work| !matches!(work, Work::Number(..) | Work::Id(_)))
        .count() as u64
}

/// Totals the messages that these operations add and remove, and the bytes that they add.
fn counted(works: &[Work]) -> PartTotals {
    let mut totals = PartTotals::default();
    for work in works {
        match work {
            Work::Add(_, _, payload) => {
                totals.adds += 1;
                totals.bytes += match payload {
                    Payload::Bytes(bytes) => bytes.len() as u64,
                    Payload::Large(_, length) => *length,
                };
            }
            Work::Remove(..) => totals.removes += 1,
            Work::Number(..) | Work::Id(_) => {}
        }
    }
    totals
}
