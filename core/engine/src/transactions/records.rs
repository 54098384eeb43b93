//! Between the words of homes and those of the store: records out, and what a start recovers in.

use packhorse_model::QueueId;
use packhorse_store as store;
use packhorse_store::{Batch, Figures, Numbers, Op, TxnPart};
use packhorse_txn::{Act, Audit, Decision, Heuristic, Record, RecoveredBranch};

/// A record in the store's words. The bodies that it has go into the batch.
pub(super) fn operation(mut record: Record<TxnPart>, batch: &mut Batch) -> Op {
    if let Record::Commit { parts, .. }
    | Record::Prepare { parts, .. }
    | Record::Decide { parts, .. }
    | Record::Heuristic { parts, .. } = &mut record
    {
        parts.retain(|(queue, _)| !queue.is_transient());
    }
    match record {
        Record::Commit {
            txn,
            mut parts,
            token,
            xid,
            at_ms,
        } => {
            parts.iter_mut().for_each(|(_, part)| part.hand_over(batch));
            Op::Commit(Box::new(store::Commit {
                txn,
                parts,
                token,
                xid,
                at_ms,
            }))
        }
        Record::Prepare {
            txn,
            xid,
            parts,
            figures,
            client,
            wall_ms,
            at_ms,
        } => {
            let with_figures = |(queue, mut part): (QueueId, TxnPart)| {
                part.hand_over(batch);
                let Figures { adds, bytes, .. } = part.duplicates;
                let found = figures.binary_search_by_key(&queue, |(queue, _)| *queue);
                let all = found.map_or(Figures::default(), |at| figures[at].1);
                let (adds, bytes) = (
                    all.adds.saturating_sub(adds),
                    all.bytes.saturating_sub(bytes),
                );
                (queue, part, Figures { adds, bytes, ..all })
            };
            let parts = parts.into_iter().map(with_figures).collect();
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
        } => {
            let (commit, numbers) = (decision == Decision::Commit, numbers(&parts));
            Op::Decide(Box::new(store::Decide {
                xid,
                commit,
                numbers,
                at_ms,
            }))
        }
        Record::Heuristic {
            xid,
            outcome,
            decision,
            parts,
            who,
            reason,
            wall_ms,
            at_ms,
        } => {
            let (commit, numbers) = (decision == Decision::Commit, numbers(&parts));
            Op::Heuristic(Box::new(store::Heuristic {
                xid,
                outcome,
                commit,
                numbers,
                who,
                reason,
                wall_ms,
                at_ms,
            }))
        }
        Record::Forget { xid } => Op::Forget { xid },
    }
}

fn numbers(parts: &[(QueueId, TxnPart)]) -> Vec<(QueueId, Numbers)> {
    parts
        .iter()
        .filter_map(|(queue, part)| Some((*queue, part.numbers?)))
        .collect()
}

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
                (Heuristic::Committed, _) | (Heuristic::Mixed, true) => Act::Commit,
                (Heuristic::RolledBack, _) | (Heuristic::Mixed, false) => Act::Rollback,
                (Heuristic::PartRolledBack(queue), _) => Act::Force(queue),
            };
            Some((outcome, audit(act, who, reason, wall_ms)))
        }
        // Nothing but parts was decided; the last of them is told.
        None => lost.last().map(|lost| {
            let audit = audit(
                Act::Force(lost.queue),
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
