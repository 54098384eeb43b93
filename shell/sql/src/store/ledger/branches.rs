//! The table `prepared`, and how transactions end.

use super::work::{ALL_QUEUES, Part, Work, WorkRow};
use super::{Ledger, bodies};
use crate::codec::{Hex, StoredRedelivery};
use crate::store::block::{Change, Span};
use crate::store::table::Row;
use packhorse_model::{EntryKey, QueueId, TxnId, Xid};
use packhorse_store::{
    Commit, Decide, Heuristic, HeuristicOutcome, LostPart, Numbers, PartTotals, Prepare, Recovered,
    RecoveredBranch, Redelivery, TxnOp,
};
use serde::{Deserialize, Serialize};

/// An operator's decision, about a whole branch or one part.
#[derive(Clone, Serialize, Deserialize)]
struct Decision {
    #[serde(with = "StoredOutcome")]
    outcome: HeuristicOutcome,
    commit: bool,
    /// Queue, first sequence number and count of the committed adds.
    numbers: Vec<(u64, u64, u32)>,
    who: Hex<String>,
    reason: Hex<String>,
    wall_ms: i64,
    at_ms: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "HeuristicOutcome", rename_all = "kebab-case")]
enum StoredOutcome {
    Committed,
    RolledBack,
    Mixed,
    PartRolledBack(#[serde(with = "StoredQueueId")] QueueId),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "QueueId")]
struct StoredQueueId(u64);

impl Decision {
    fn new(heuristic: Heuristic) -> Decision {
        let Heuristic {
            outcome,
            commit,
            numbers,
            who,
            reason,
            wall_ms,
            at_ms,
            ..
        } = heuristic;
        let numbers = numbers
            .iter()
            .map(|(queue, numbers)| (queue.0, numbers.first, numbers.count))
            .collect();

        Decision {
            outcome,
            commit,
            numbers,
            who: Hex(who),
            reason: Hex(reason),
            wall_ms,
            at_ms,
        }
    }

    fn recover(self, xid: Xid) -> Box<Heuristic> {
        let Decision {
            outcome,
            commit,
            numbers,
            who: Hex(who),
            reason: Hex(reason),
            wall_ms,
            at_ms,
        } = self;
        let numbers = numbers
            .into_iter()
            .map(|(queue, first, count)| (QueueId(queue), Numbers { first, count }));

        Box::new(Heuristic {
            xid,
            outcome,
            commit,
            numbers: numbers.collect(),
            who,
            reason,
            wall_ms,
            at_ms,
        })
    }

    fn lost_part(self) -> Option<LostPart> {
        let HeuristicOutcome::PartRolledBack(queue) = self.outcome else {
            return None;
        };

        Some(LostPart {
            queue,
            who: self.who.0,
            reason: self.reason.0,
            wall_ms: self.wall_ms,
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Branch {
    xid: Hex<Xid>,
    pub(super) txn: Hex<TxnId>,
    client: Hex<String>,
    wall_ms: i64,
    at_ms: u64,
    /// Operations on non-persistent messages.
    pub(super) volatile: u64,
    /// The decisions that have rolled back single parts.
    lost: Vec<Decision>,
    /// The decision about the whole branch.
    decision: Option<Decision>,
}

impl Row for Branch {
    const TABLE: &'static str = "prepared";
    type Key = Xid;

    fn key(&self) -> Xid {
        self.xid.0.clone()
    }
}

impl Branch {
    pub(super) fn recover(&self, parts: Vec<(QueueId, PartTotals)>) -> Recovered {
        Recovered::Branch(Box::new(RecoveredBranch {
            txn: self.txn.0,
            xid: self.key(),
            client: self.client.0.as_str().into(),
            wall_ms: self.wall_ms,
            at_ms: self.at_ms,
            parts,
            lost: self
                .lost
                .iter()
                .cloned()
                .filter_map(Decision::lost_part)
                .collect(),
            volatile: self.volatile,
            decided: self
                .decision
                .clone()
                .map(|decision| decision.recover(self.key())),
        }))
    }
}

impl Ledger {
    /// Returns whether the queue exists. If not, the operations are discarded.
    fn accept_or_discard(&mut self, queue: QueueId, ops: &[TxnOp]) -> bool {
        if self.queues.contains(queue) {
            return true;
        }

        for content in bodies::added(ops) {
            bodies::discard(content, &mut self.block);
        }
        false
    }

    pub(super) fn write_work(&mut self, txn: TxnId, queue: QueueId, ops: Vec<TxnOp>) {
        if !self.accept_or_discard(queue, &ops) {
            return;
        }

        for op in ops {
            let row = WorkRow {
                txn: Hex(txn),
                queue: queue.0,
                work: Work::new(op, &mut self.bodies, &mut self.block),
            };
            self.parts.add(row, &mut self.block);
        }
    }

    /// Commits a transaction in one phase, and records its outcome for clients that retry.
    /// Operations that come with the commit bypass the table `work`.
    pub(super) fn commit(&mut self, commit: Commit) {
        let Commit {
            txn,
            parts,
            token,
            xid,
            at_ms,
        } = commit;

        for (queue, part) in parts {
            if !self.accept_or_discard(queue, &part.ops) {
                continue;
            }

            let mut stored = self.parts.take(txn, queue, &mut self.block);
            assert_eq!(
                stored.messages(),
                part.ahead.ops,
                "everything that {txn} wrote ahead is stored"
            );

            for op in part.ops {
                if let TxnOp::Enqueue {
                    index,
                    head,
                    content,
                } = op
                {
                    let numbers = part.numbers.expect("a commit numbers its adds");
                    let sequence = numbers.first + u64::from(index);
                    self.enqueue(EntryKey { queue, sequence }, &head, content, false);
                } else {
                    let work = Work::new(op, &mut self.bodies, &mut self.block);
                    stored.others.push(work);
                }
            }
            self.commit_part(queue, stored, part.numbers, at_ms);
        }

        self.parts.drop_open(txn, ALL_QUEUES, &mut self.block);
        if let Some(xid) = xid {
            self.history.record_outcome(xid, true, at_ms);
        }
        if let Some(token) = token {
            self.history.record_commit(token, at_ms);
        }
    }

    /// Stores the branch and its work, and holds the messages that it removes.
    pub(super) fn prepare(&mut self, prepare: Prepare) {
        let Prepare {
            txn,
            xid,
            client,
            parts,
            wall_ms,
            at_ms,
        } = prepare;

        let mut volatile = 0;
        for (queue, part, totals) in parts {
            if !self.accept_or_discard(queue, &part.ops) {
                continue;
            }

            let ahead = self
                .parts
                .get_mut(txn, queue)
                .map_or(0, |stored| stored.messages());
            assert_eq!(
                ahead, part.ahead.ops,
                "everything that {txn} wrote ahead is stored"
            );
            self.write_work(txn, queue, part.ops);

            // The operations that the totals count and that were not stored are those on
            // non-persistent messages.
            volatile += totals.adds + totals.removes;
            let Some(stored) = self.parts.get_mut(txn, queue) else {
                continue;
            };
            volatile -= stored.messages();

            stored.prepared = true;
            for work in &stored.others {
                if let Work::Remove { sequence, .. } = *work {
                    self.block
                        .change(EntryKey { queue, sequence }, Change::Hold);
                }
            }
        }

        self.parts.drop_open(txn, ALL_QUEUES, &mut self.block);
        self.branches.insert(Branch {
            xid: Hex(xid),
            txn: Hex(txn),
            client: Hex(client.to_string()),
            wall_ms,
            at_ms,
            volatile,
            lost: Vec::new(),
            decision: None,
        });
    }

    pub(super) fn decide(&mut self, decide: Decide) {
        let Decide {
            xid,
            commit,
            numbers,
            at_ms,
        } = decide;
        let branch = self
            .branches
            .remove(&xid)
            .expect("a decided branch was prepared");

        self.end_branch(branch.txn.0, commit, &numbers, at_ms);
        self.history.record_outcome(xid, commit, at_ms);
    }

    pub(super) fn decide_heuristically(&mut self, heuristic: Heuristic) {
        let mut branch = self
            .branches
            .remove(&heuristic.xid)
            .expect("a decided branch was prepared");

        if let HeuristicOutcome::PartRolledBack(queue) = heuristic.outcome {
            self.roll_back_part(branch.txn.0, queue);
            branch.lost.push(Decision::new(heuristic));
        } else {
            self.end_branch(
                branch.txn.0,
                heuristic.commit,
                &heuristic.numbers,
                heuristic.at_ms,
            );
            branch.decision = Some(Decision::new(heuristic));
        }

        self.branches.insert(branch);
    }

    fn end_branch(&mut self, txn: TxnId, commit: bool, numbers: &[(QueueId, Numbers)], at_ms: u64) {
        for (queue, _) in self.parts.totals(txn) {
            if commit {
                let part = self.parts.take(txn, queue, &mut self.block);
                let part_numbers = numbers
                    .iter()
                    .find(|(id, _)| *id == queue)
                    .map(|(_, numbers)| *numbers);
                self.commit_part(queue, part, part_numbers, at_ms);
            } else {
                self.roll_back_part(txn, queue);
            }
        }
    }

    /// Applies a transaction's work in one queue. The added messages get the sequence `numbers`.
    fn commit_part(&mut self, queue: QueueId, part: Part, numbers: Option<Numbers>, at_ms: u64) {
        if part.totals.adds > 0 {
            let span = numbers
                .and_then(|Numbers { first, count }| Span::counted(queue, first, count.into()))
                .expect("a commit numbers its adds");
            let versions = part.versions;
            self.block.change(span, Change::Commit { versions });
        }

        for work in part.others {
            match work {
                Work::Remove {
                    sequence,
                    redelivery: None,
                    ..
                } => self.block.delete(EntryKey { queue, sequence }),
                Work::Remove {
                    sequence,
                    redelivery: Some(redelivery),
                    ..
                } => {
                    self.block
                        .change(EntryKey { queue, sequence }, Change::Redeliver(redelivery));
                }
                Work::Number { id, number, floor } => {
                    self.history
                        .record_number(queue, id.0, floor, Some(number), at_ms)
                }
                Work::Id { id } => self.history.record_id(queue, id.0, at_ms),
                Work::Add { .. } => unreachable!("adds are not kept in memory"),
            }
        }
    }

    /// Discards a part, and returns the messages that it holds to their queue.
    fn roll_back_part(&mut self, txn: TxnId, queue: QueueId) {
        let part = self.parts.take(txn, queue, &mut self.block);
        for work in part.others {
            if let Work::Remove {
                sequence,
                deliveries,
                attempts,
                ..
            } = work
            {
                let redelivery = StoredRedelivery::new(Redelivery {
                    deliveries,
                    attempts,
                    overlay: None,
                });
                self.block
                    .change(EntryKey { queue, sequence }, Change::Redeliver(redelivery));
            }
        }
    }
}
