//! The checkpoint items for transactions. They reflect the moment at which the checkpoint began,
//! because the effect of a transaction record depends on the state before it.

use super::item::{Item, put_stored, read_stored};
use super::walk::SLICE_BYTES;
use crate::bytes_io::{Malformed, Reader, put_bytes, put_u32, put_u64, put_u64s};
use crate::index::Stored;
use crate::record::transactions::{
    self, Work, put_add, put_heuristic, put_id, put_number, put_remove, put_txn, put_xid,
};
use crate::record::{Ranges, close, open, put_ranges};
use crate::segment_counts::SegmentCounts;
use crate::transactions::{Branch, BranchFacts, Outcome, Session, StoredWork, Transactions};
use packhorse_model::{ClientSession, DuplicateId, Overlay, ProducerId, QueueId, SortedMap, TxnId};
use packhorse_store::LostPart;
use std::collections::VecDeque;
use std::sync::Arc;

/// The kinds of items.
pub(super) mod code {
    pub(crate) const BRANCH: u8 = 7;
    pub(crate) const AHEAD: u8 = 8;
    pub(crate) const OPERATIONS: u8 = 9;
    pub(crate) const COMPLETED: u8 = 10;
    pub(crate) const SESSION: u8 = 11;
    pub(crate) const PRODUCER: u8 = 12;
    pub(crate) const DUPLICATE_ID: u8 = 13;
}

const COMMITTED: u8 = 1;
const DECIDED: u8 = 2;
const IN_DOUBT: u8 = 1;

/// A branch counts as this many entries towards a slice's budget.
const BRANCH_COST: usize = 8;
/// The approximate size of an encoded operation, in bytes.
const OPERATION_BYTES: usize = 48;

pub(super) fn decode<'a>(
    code: u8,
    flags: u8,
    mut reader: Reader<'a>,
) -> Result<Item<'a>, Malformed> {
    let reader = &mut reader;
    Ok(match code {
        code::BRANCH => {
            let txn = transactions::read_txn(reader)?;
            let at_ms = reader.u64()?;
            let wall_ms = reader.u64()? as i64;
            let volatile = reader.u64()?;
            let xid = transactions::read_xid(reader)?;
            let client = reader.text()?.into();
            let lost = (0..reader.u32()?)
                .map(|_| read_lost_part(reader))
                .collect::<Result<Vec<_>, _>>()?;
            let decided = if flags & DECIDED == 0 {
                None
            } else {
                Some(Box::new(transactions::read_heuristic(
                    reader,
                    flags & COMMITTED != 0,
                )?))
            };

            let facts = Arc::new(BranchFacts {
                xid,
                client,
                wall_ms,
                at_ms,
            });
            Item::Branch {
                txn,
                branch: Branch {
                    facts,
                    parts: SortedMap::new(),
                    lost,
                    volatile,
                    decided,
                },
            }
        }
        code::AHEAD => Item::Ahead {
            txn: transactions::read_txn(reader)?,
            queue: QueueId(reader.u64()?),
            records: reader.u32()?,
        },
        code::OPERATIONS => {
            let txn = transactions::read_txn(reader)?;
            let queue = QueueId(reader.u64()?);
            let works = transactions::read_works(reader, read_stored)?;
            Item::Operations {
                txn,
                queue,
                works,
                in_doubt: flags & IN_DOUBT != 0,
            }
        }
        code::COMPLETED => {
            let at_ms = reader.u64()?;
            let order = reader.u64()?;
            let xid = transactions::read_xid(reader)?;
            Item::Completed {
                xid,
                outcome: Outcome {
                    committed: flags & COMMITTED != 0,
                    at_ms,
                    order,
                },
            }
        }
        code::SESSION => Item::Session {
            id: ClientSession(transactions::read_id(reader)?),
            session: read_session(reader)?,
        },
        code::PRODUCER => {
            let key = (
                QueueId(reader.u64()?),
                ProducerId(transactions::read_id(reader)?),
            );
            Item::Producer {
                key,
                producer: read_session(reader)?,
            }
        }
        code::DUPLICATE_ID => {
            let key = (
                QueueId(reader.u64()?),
                DuplicateId(transactions::read_id(reader)?),
            );
            Item::DuplicateId {
                key,
                at_ms: reader.u64()?,
            }
        }
        _ => return Err(Malformed),
    })
}

/// Reads the numbers of a session or a producer, which end its item.
fn read_session(reader: &mut Reader<'_>) -> Result<Session, Malformed> {
    Ok(Session {
        floor: reader.u64()?,
        used_ms: reader.u64()?,
        runs: Ranges::new(reader.clone())?.collect(),
    })
}

fn read_lost_part(reader: &mut Reader<'_>) -> Result<LostPart, Malformed> {
    let queue = QueueId(reader.u64()?);
    let wall_ms = reader.u64()? as i64;
    Ok(LostPart {
        queue,
        who: reader.text()?.into(),
        reason: reader.text()?.into(),
        wall_ms,
    })
}

/// A list of operations that is not yet completely written.
#[derive(Debug)]
struct List {
    txn: TxnId,
    queue: QueueId,
    in_doubt: bool,
    works: Arc<Vec<StoredWork>>,
    from: usize,
}

/// The progress of writing the transaction items.
#[derive(Debug, Default)]
pub(super) struct TransactionWriter {
    lists: VecDeque<List>,
}

impl TransactionWriter {
    /// Writes more items while `budget` (in entries) and the slice's size allow. Returns true once
    /// all are written. Counts the referenced bodies per segment in `referenced`.
    pub(super) fn write_slice(
        &mut self,
        transactions: &mut Transactions,
        budget: &mut usize,
        out: &mut Vec<u8>,
        referenced: &mut SegmentCounts,
    ) -> bool {
        while *budget > 0 && out.len() < SLICE_BYTES {
            if let Some(list) = self.lists.front_mut() {
                let is_list_complete = list.write_slice(budget, out, referenced);
                if is_list_complete {
                    self.lists.pop_front();
                }
            } else if !self.write_next_item(transactions, budget, out) {
                // If the budget did not stop the writing, no item is left.
                return *budget > 0;
            }
        }
        false
    }

    /// Writes the next item, and queues its operations for later. Returns false if the budget is
    /// used up or no item is left.
    fn write_next_item(
        &mut self,
        transactions: &mut Transactions,
        budget: &mut usize,
        out: &mut Vec<u8>,
    ) -> bool {
        if let Some((txn, branch)) = transactions.branches.next_in_snapshot(budget) {
            *budget = budget.saturating_sub(BRANCH_COST);
            put_branch(out, txn, &branch);
            for (queue, part) in branch.parts {
                let in_doubt = true;
                self.defer_lists(txn, queue, in_doubt, part.lists);
            }
        } else if let Some(((txn, queue), ahead)) = transactions.open.next_in_snapshot(budget) {
            let start = open(out, code::AHEAD, 0);
            put_txn(out, txn);
            put_u64(out, queue.0);
            put_u32(out, ahead.records);
            close(out, start);

            let in_doubt = false;
            self.defer_lists(txn, queue, in_doubt, ahead.part.lists);
        } else if let Some((xid, outcome)) =
            transactions.completed.outcomes.next_in_snapshot(budget)
        {
            let start = open(
                out,
                code::COMPLETED,
                if outcome.committed { COMMITTED } else { 0 },
            );
            put_u64s(out, &[outcome.at_ms, outcome.order]);
            put_xid(out, &xid);
            close(out, start);
        } else if let Some((id, session)) = transactions.sessions.entries.next_in_snapshot(budget) {
            let start = open(out, code::SESSION, 0);
            out.extend_from_slice(&id.0);
            put_u64s(out, &[session.floor, session.used_ms]);
            put_ranges(out, session.runs.into_iter());
            close(out, start);
        } else if let Some(((queue, producer), known)) =
            transactions.producers.entries.next_in_snapshot(budget)
        {
            let start = open(out, code::PRODUCER, 0);
            put_u64(out, queue.0);
            out.extend_from_slice(&producer.0);
            put_u64s(out, &[known.floor, known.used_ms]);
            put_ranges(out, known.runs.into_iter());
            close(out, start);
        } else if let Some(((queue, id), at_ms)) = transactions.ids.entries.next_in_snapshot(budget)
        {
            let start = open(out, code::DUPLICATE_ID, 0);
            put_u64(out, queue.0);
            out.extend_from_slice(&id.0);
            put_u64(out, at_ms);
            close(out, start);
        } else {
            return false;
        }
        true
    }

    /// Queues a transaction's operations in one queue, to be written before the next item.
    fn defer_lists(
        &mut self,
        txn: TxnId,
        queue: QueueId,
        in_doubt: bool,
        lists: Vec<Arc<Vec<StoredWork>>>,
    ) {
        self.lists.extend(lists.into_iter().map(|works| List {
            txn,
            queue,
            in_doubt,
            works,
            from: 0,
        }));
    }
}

impl List {
    /// Writes as many operations as fit in the slice. Returns true if the list is complete.
    fn write_slice(
        &mut self,
        budget: &mut usize,
        out: &mut Vec<u8>,
        referenced: &mut SegmentCounts,
    ) -> bool {
        let mut free_bytes = SLICE_BYTES.saturating_sub(out.len());
        let mut count = 0;
        for work in self.works[self.from..].iter().take(*budget) {
            if free_bytes == 0 {
                break;
            }
            free_bytes = free_bytes.saturating_sub(estimated_bytes(work));
            count += 1;
        }
        *budget -= count;

        let start = open(
            out,
            code::OPERATIONS,
            if self.in_doubt { IN_DOUBT } else { 0 },
        );
        put_txn(out, self.txn);
        put_u64(out, self.queue.0);
        put_u32(out, count as u32);
        for work in &self.works[self.from..self.from + count] {
            match work {
                Work::Add {
                    index,
                    head,
                    content,
                } => {
                    put_add(out, *index, head, matches!(content, Stored::Large { .. }));
                    put_stored(out, content);
                    if let Stored::Body { place, .. } = content {
                        referenced.add(place.segment, 1);
                    }
                }
                Work::Remove {
                    sequence,
                    deliveries,
                    attempts,
                    redelivery,
                } => {
                    put_remove(
                        out,
                        *sequence,
                        *deliveries,
                        *attempts,
                        redelivery.as_deref(),
                    );
                }
                Work::Number {
                    producer,
                    number,
                    floor,
                } => put_number(out, *producer, *number, *floor),
                Work::DuplicateId(id) => put_id(out, *id),
            }
        }
        close(out, start);

        self.from += count;
        self.from == self.works.len()
    }
}

/// Estimates the encoded size of an operation.
fn estimated_bytes(work: &StoredWork) -> usize {
    let overlay = match work {
        Work::Remove {
            redelivery: Some(redelivery),
            ..
        } => redelivery.overlay.as_deref(),
        Work::Remove { .. } | Work::Add { .. } | Work::Number { .. } | Work::DuplicateId(_) => None,
    };
    let detail = |overlay: &Overlay| {
        overlay
            .dead_letter
            .as_ref()
            .map_or(0, |letter| letter.detail.len())
    };
    OPERATION_BYTES + overlay.map_or(0, |overlay| overlay.annotations.len() + detail(overlay))
}

fn put_branch(out: &mut Vec<u8>, txn: TxnId, branch: &Branch) {
    let Branch {
        facts,
        lost,
        volatile,
        decided,
        parts: _,
    } = branch;
    let flags = match decided {
        Some(decided) if decided.commit => DECIDED | COMMITTED,
        Some(_) => DECIDED,
        None => 0,
    };

    let start = open(out, code::BRANCH, flags);
    put_txn(out, txn);
    put_u64s(out, &[facts.at_ms, facts.wall_ms as u64, *volatile]);
    put_xid(out, &facts.xid);
    put_bytes(out, facts.client.as_bytes());

    put_u32(out, lost.len() as u32);
    for LostPart {
        queue,
        who,
        reason,
        wall_ms,
    } in lost
    {
        put_u64s(out, &[queue.0, *wall_ms as u64]);
        put_bytes(out, who.as_bytes());
        put_bytes(out, reason.as_bytes());
    }

    if let Some(decided) = decided {
        put_heuristic(out, decided);
    }
    close(out, start);
}
