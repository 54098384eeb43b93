//! Converts transaction records between the types of `packhorse_txn` and those of the store, for
//! writing and for recovery.

use packhorse_model::{DuplicateId, QueueId};
use packhorse_store as store;
use packhorse_store::{Batch, Numbers, Op, PartTotals, TxnPart};
use packhorse_txn::{Audit, Decision, Heuristic, OperatorAction, Record, RecoveredBranch};

/// Converts a transaction record into a store operation. The bodies of the record's messages are
/// moved into `batch`.
pub(super) fn operation(mut record: Record<TxnPart>, batch: &mut Batch) -> Op {
    // Transient queues are not stored, so the record must not refer to them.
    if let Record::Commit { parts, .. }
    | Record::Prepare { parts, .. }
    | Record::Decide { parts, .. }
    | Record::Heuristic { parts, .. } = &mut record
    {
        parts.retain(|(queue, _)| !queue.is_transient());
    }

    // The copies of retained entries must precede the record that removes the entries.
    if let Record::Commit { parts, .. }
    | Record::Decide {
        parts,
        decision: Decision::Commit,
        ..
    }
    | Record::Heuristic {
        parts,
        decision: Decision::Commit,
        ..
    } = &mut record
    {
        for (_, part) in parts {
            for retain in part.retained.drain(..) {
                batch.retain(retain);
            }
        }
    }

    match record {
        Record::Commit {
            txn,
            mut parts,
            token,
            xid,
            at_ms,
        } => {
            for (_, part) in &mut parts {
                part.hand_over(batch);
            }
            Op::Commit(Box::new(store::Commit {
                txn,
                parts,
                token,
                xid,
                at_ms: DuplicateId::stored_time(at_ms),
            }))
        }
        Record::Prepare {
            txn,
            xid,
            parts,
            totals,
            client,
            wall_ms,
            at_ms,
        } => {
            let with_totals = |(queue, mut part): (QueueId, TxnPart)| {
                part.hand_over(batch);
                let stored = stored_totals(&totals, queue, &part);
                (queue, part, stored)
            };
            let parts = parts.into_iter().map(with_totals).collect();
            Op::Prepare(Box::new(store::Prepare {
                txn,
                xid,
                client,
                parts,
                wall_ms,
                at_ms,
            }))
        }
        Record::Decide {
            xid,
            decision,
            parts,
            at_ms,
        } => Op::Decide(Box::new(store::Decide {
            xid,
            commit: decision == Decision::Commit,
            numbers: sequence_numbers(&parts),
            at_ms: DuplicateId::stored_time(at_ms),
        })),
        Record::Heuristic {
            xid,
            outcome,
            decision,
            parts,
            who,
            reason,
            wall_ms,
            at_ms,
        } => Op::Heuristic(Box::new(store::Heuristic {
            xid,
            outcome,
            commit: decision == Decision::Commit,
            numbers: sequence_numbers(&parts),
            who,
            reason,
            wall_ms,
            at_ms,
        })),
        Record::Forget { xid } => Op::Forget { xid },
    }
}

/// Returns the statistics to store for a prepared part: what the coordinator has counted for
/// `queue`, minus the messages that the queue has dropped as duplicates. `counted` is sorted by
/// queue.
fn stored_totals(counted: &[(QueueId, PartTotals)], queue: QueueId, part: &TxnPart) -> PartTotals {
    let total = match counted.binary_search_by_key(&queue, |(id, _)| *id) {
        Ok(index) => counted[index].1,
        Err(_) => PartTotals::default(),
    };
    PartTotals {
        adds: total.adds.saturating_sub(part.duplicates.adds),
        bytes: total.bytes.saturating_sub(part.duplicates.bytes),
        ..total
    }
}

/// Returns the sequence numbers that each queue has assigned to the transaction's new messages.
fn sequence_numbers(parts: &[(QueueId, TxnPart)]) -> Vec<(QueueId, Numbers)> {
    parts
        .iter()
        .filter_map(|(queue, part)| Some((*queue, part.numbers?)))
        .collect()
}

/// Converts an XA branch that the store has recovered into the form that its coordinator takes.
pub(super) fn recovered_branch(branch: store::RecoveredBranch) -> RecoveredBranch {
    let store::RecoveredBranch {
        txn,
        xid,
        client,
        wall_ms,
        at_ms,
        parts,
        lost,
        volatile,
        decided,
    } = branch;

    // Rebuild the audit entry of the operator's latest decision on the branch, if there is one.
    let audit = |act, who: String, reason: String, wall_ms| {
        Box::new(Audit {
            xid: xid.clone(),
            act,
            who,
            reason,
            wall_ms,
        })
    };
    let decided = match decided {
        Some(decided) => {
            let store::Heuristic {
                outcome,
                commit,
                who,
                reason,
                wall_ms,
                ..
            } = *decided;
            let act = match (outcome, commit) {
                (Heuristic::Committed, _) | (Heuristic::Mixed, true) => OperatorAction::Commit,
                (Heuristic::RolledBack, _) | (Heuristic::Mixed, false) => OperatorAction::Rollback,
                (Heuristic::PartRolledBack(queue), _) => OperatorAction::Force(queue),
            };
            Some((outcome, audit(act, who, reason, wall_ms)))
        }
        // No operator has decided the whole branch, but its work in single queues may have been
        // rolled back by force. Report the last such rollback.
        None => lost.last().map(|lost| {
            let audit = audit(
                OperatorAction::Force(lost.queue),
                lost.who.clone(),
                lost.reason.clone(),
                lost.wall_ms,
            );
            (Heuristic::PartRolledBack(lost.queue), audit)
        }),
    };

    RecoveredBranch {
        txn,
        xid,
        client,
        wall_ms,
        at_ms,
        parts,
        lost,
        volatile,
        decided,
    }
}
