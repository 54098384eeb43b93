//! The table `work`: the operations of prepared branches, and those that large transactions write
//! ahead.

use super::bodies::Bodies;
use crate::codec::{Hex, StoredRedelivery};
use crate::store::block::{Block, json};
use crate::store::ranges::Ranges;
use crate::store::recovered::content;
use crate::store::table::Versioned;
use packhorse_model::{DuplicateId, Head, ProducerId, QueueId, Sequence, SortedMap, TxnId};
use packhorse_store::{PartTotals, RecoveredWork, TxnOp};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::sync::Arc;

pub(super) const ALL_QUEUES: RangeInclusive<QueueId> = QueueId(0)..=QueueId(u64::MAX);

/// The stored form of a [`TxnOp`].
#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "mark", rename_all = "snake_case")]
pub(super) enum Work {
    Add {
        index: u32,
        head: Hex<Head>,
        level: u8,
        length: u64,
        body: i64,
    },
    Remove {
        sequence: Sequence,
        deliveries: u32,
        attempts: u32,
        redelivery: Option<StoredRedelivery>,
    },
    Number {
        id: Hex<[u8; 16]>,
        number: u64,
        floor: u64,
    },
    Id {
        id: Hex<[u8; 16]>,
    },
}

impl Work {
    /// Converts an operation, and stores the content that it adds.
    pub(super) fn new(op: TxnOp, bodies: &mut Bodies, block: &mut Block) -> Work {
        match op {
            TxnOp::Enqueue {
                index,
                head,
                content,
            } => {
                let (body, length) = bodies.store(content, block);
                Work::Add {
                    index,
                    head: Hex(head),
                    level: head.level(),
                    length,
                    body,
                }
            }

            TxnOp::Acknowledge {
                sequence,
                deliveries,
                attempts,
                redelivery,
            } => {
                let redelivery = redelivery
                    .map(Arc::unwrap_or_clone)
                    .map(StoredRedelivery::new);
                Work::Remove {
                    sequence,
                    deliveries,
                    attempts,
                    redelivery,
                }
            }

            TxnOp::Number {
                producer,
                number,
                floor,
            } => Work::Number {
                id: Hex(producer.0),
                number,
                floor,
            },
            TxnOp::DuplicateId(id) => Work::Id { id: Hex(id.0) },
        }
    }

    pub(super) fn recover(self) -> RecoveredWork {
        match self {
            Work::Add {
                index,
                head,
                length,
                body,
                ..
            } => RecoveredWork::Enqueue {
                index,
                head: head.0,
                content: content(Some(body), length),
            },

            Work::Remove {
                sequence,
                deliveries,
                attempts,
                redelivery,
            } => {
                let redelivery = redelivery.map(|stored| Arc::new(stored.recover()));
                RecoveredWork::Acknowledge {
                    sequence,
                    deliveries,
                    attempts,
                    redelivery,
                }
            }

            Work::Number { id, number, floor } => RecoveredWork::Number {
                producer: ProducerId(id.0),
                number,
                floor,
            },
            Work::Id { id } => RecoveredWork::DuplicateId(DuplicateId(id.0)),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct WorkRow {
    pub(super) txn: Hex<TxnId>,
    pub(super) queue: u64,
    #[serde(flatten)]
    pub(super) work: Work,
}

/// A transaction's stored work in one queue.
#[derive(Default)]
pub(super) struct Part {
    /// The part's rows in the table.
    pub(super) versions: Ranges,
    /// Everything but the adds, which a commit copies inside the database.
    pub(super) others: Vec<Work>,
    pub(super) totals: PartTotals,
    pub(super) prepared: bool,
}

impl Part {
    pub(super) fn messages(&self) -> u64 {
        self.totals.adds + self.totals.removes
    }

    fn delete_rows(&self, block: &mut Block) {
        for &(first, last) in self.versions.as_slice() {
            block.more.dropped_work.insert(first, last);
        }
    }
}

/// The parts of all transactions that have stored work.
pub(super) struct Parts {
    node: i32,
    parts: SortedMap<(TxnId, QueueId), Part>,
    last_version: u64,
}

impl Parts {
    pub(super) fn new(node: i32) -> Parts {
        Parts {
            node,
            parts: SortedMap::new(),
            last_version: 0,
        }
    }

    /// Records a row that the database has, or is about to get. Versions must ascend.
    pub(super) fn track(&mut self, version: u64, row: WorkRow) -> &mut Part {
        let WorkRow { txn, queue, work } = row;
        self.last_version = version;

        let part = self.parts.entry((txn.0, QueueId(queue))).or_default();
        part.versions.insert(version, version);

        match work {
            Work::Add { length, .. } => {
                part.totals.adds += 1;
                part.totals.bytes += length;
            }
            Work::Remove { .. } => {
                part.totals.removes += 1;
                part.others.push(work);
            }
            Work::Number { .. } | Work::Id { .. } => part.others.push(work),
        }
        part
    }

    pub(super) fn add(&mut self, row: WorkRow, block: &mut Block) {
        let version = self.last_version + 1;
        block.more.work.push(json(&Versioned {
            node: self.node,
            version,
            row: &row,
        }));
        self.track(version, row);
    }

    pub(super) fn get_mut(&mut self, txn: TxnId, queue: QueueId) -> Option<&mut Part> {
        self.parts.get_mut(&(txn, queue))
    }

    pub(super) fn totals(&self, txn: TxnId) -> Vec<(QueueId, PartTotals)> {
        self.parts
            .range(keys(txn, ALL_QUEUES))
            .map(|((_, queue), part)| (*queue, part.totals))
            .collect()
    }

    /// Removes a part. Its rows are deleted at the end of the block.
    pub(super) fn take(&mut self, txn: TxnId, queue: QueueId, block: &mut Block) -> Part {
        let part = self.parts.remove(&(txn, queue)).unwrap_or_default();
        part.delete_rows(block);
        part
    }

    /// Discards parts that are not prepared.
    pub(super) fn drop_open(
        &mut self,
        txn: TxnId,
        queues: RangeInclusive<QueueId>,
        block: &mut Block,
    ) {
        for (_, part) in self
            .parts
            .extract_if(keys(txn, queues), |_, part| !part.prepared)
        {
            part.delete_rows(block);
        }
    }

    pub(super) fn on_queue_deleted(&mut self, queue: QueueId, block: &mut Block) {
        for (_, part) in self.parts.extract_if(.., |&(_, id), _| id == queue) {
            part.delete_rows(block);
        }
    }
}

fn keys(txn: TxnId, queues: RangeInclusive<QueueId>) -> RangeInclusive<(TxnId, QueueId)> {
    (txn, *queues.start())..=(txn, *queues.end())
}
