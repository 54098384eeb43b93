//! Workloads with transactions.

use super::{Workload, create, enqueue, head, queue_of};
use crate::sim::WorkloadDriver;
use crate::sim::model::{Branch, Work, messages};
use bytes::Bytes;
use packhorse_model::{
    BrokerId, ClientSession, DuplicateId, LargeId, ProducerId, QueueId, Sequence, Token, TxnId, Xid,
};
use packhorse_store::{
    Ahead, Batch, Commit, Decide, Heuristic, HeuristicOutcome, Numbers, Op, PartTotals, Prepare,
    Redelivery, Stored, TxOps, TxnOp, TxnPart,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const SHARDS: u16 = 2;

/// Returns the transaction workloads. They take checkpoints between any two records, and recycle
/// segments meanwhile.
pub(super) fn workloads(base: Workload) -> Vec<Workload> {
    let often = |every_bytes, slice_entries| super::Checkpoints {
        every_bytes,
        slice_entries,
        ..base.checkpoints
    };
    let base = Workload {
        shards: SHARDS,
        segment_bytes: 16 * 1024,
        turns: 26,
        ..base
    };

    vec![
        Workload {
            name: "local-commits",
            checkpoints: often(20 * 1024, 3),
            turn: local_commits,
            ..base
        },
        Workload {
            name: "work-ahead",
            checkpoints: often(10 * 1024, 2),
            slow: 2,
            turn: work_ahead,
            ..base
        },
        Workload {
            name: "rolled-back-work",
            checkpoints: often(10 * 1024, 2),
            slow: 2,
            turn: rolled_back,
            ..base
        },
        Workload {
            name: "branches",
            checkpoints: often(10 * 1024, 2),
            turn: branches,
            ..base
        },
        Workload {
            name: "held-and-back",
            checkpoints: often(10 * 1024, 1),
            earlier: 2,
            slow: 2,
            turns: 22,
            turn: held_and_back,
            ..base
        },
        Workload {
            name: "operators-decide",
            checkpoints: often(10 * 1024, 2),
            turns: 34,
            turn: operators_decide,
            ..base
        },
        Workload {
            name: "branches-of-earlier-lives",
            checkpoints: often(16 * 1024, 4),
            earlier: 3,
            turns: 24,
            turn: all_kinds,
            ..base
        },
        Workload {
            name: "large-ones-in-branches",
            checkpoints: often(12 * 1024, 1),
            turns: 18,
            turn: large_ones,
            ..base
        },
        Workload {
            name: "transactions-in-big-blocks",
            segment_bytes: 256 * 1024,
            slow: 8,
            turns: 6,
            turn: in_big_blocks,
            ..base
        },
    ]
}

/// Returns the entries of a queue that no branch holds and no open transaction has settled.
fn free(player: &WorkloadDriver, queue: QueueId) -> Vec<Sequence> {
    let state = player.state();
    let ahead = state
        .transactions
        .ahead
        .iter()
        .filter(|((_, id), _)| *id == queue);
    let taken: BTreeSet<Sequence> = ahead.flat_map(|(_, (_, works))| removed(works)).collect();
    state
        .sequences(queue)
        .into_iter()
        .filter(|sequence| !taken.contains(sequence))
        .collect()
}

fn removed(works: &[Work]) -> impl Iterator<Item = Sequence> + '_ {
    works.iter().filter_map(|work| match work {
        Work::Remove(sequence, ..) => Some(*sequence),
        Work::Add(..) | Work::Number(..) | Work::Id(_) => None,
    })
}

/// Returns how many sequence numbers the added messages need.
fn sequences_needed(works: &[Work]) -> u32 {
    let indexes = works.iter().filter_map(|work| match work {
        Work::Add(index, ..) => Some(index + 1),
        Work::Remove(..) | Work::Number(..) | Work::Id(_) => None,
    });
    indexes.max().unwrap_or(0)
}

/// The work of one transaction step in a queue: the messages to add, their size, and the entries to
/// settle.
#[derive(Clone, Copy)]
struct Step {
    adds: u64,
    bytes: usize,
    removes: u64,
}

/// Returns a random commit outcome for a settled entry: removed (`None`), returned, or leaving for
/// the dead-letter queue.
fn redelivery(player: &mut WorkloadDriver, sequence: Sequence) -> Option<Arc<Redelivery>> {
    let overlay = match player.below(6) {
        0 => None,
        1 => {
            let mut letter = super::letter(sequence);
            if let Some(letter) = &mut letter.dead_letter {
                letter.leaving = true;
            }
            Some(letter)
        }
        _ => return None,
    };
    Some(Arc::new(Redelivery {
        deliveries: 9,
        attempts: player.below(3) as u32,
        overlay,
    }))
}

/// Generates the operations of a step. Added messages are indexed from `first`.
fn ops(
    player: &mut WorkloadDriver,
    batch: &mut Batch,
    queue: QueueId,
    first: u32,
    step: Step,
) -> Vec<TxnOp> {
    let mut ops = Vec::new();
    for n in 0..step.adds as u32 {
        let body: Vec<u8> = (0..step.bytes)
            .map(|i| (i as u64 * 7 + u64::from(first + n)) as u8)
            .collect();
        let body = if step.bytes < 2048 {
            batch.copy_body(&body)
        } else {
            batch.share_body(Bytes::from(body))
        };
        let head = head([4, 4, 0, 200][player.below(4) as usize], true);
        ops.push(TxnOp::Enqueue {
            index: first + n,
            head,
            content: Stored::Body(body),
        });
        if player.below(3) == 0 {
            let producer = ProducerId([player.below(3) as u8; 16]);
            ops.push(TxnOp::Number {
                producer,
                number: player.below(40),
                floor: player.below(10),
            });
        } else if player.below(3) == 0 {
            ops.push(TxnOp::DuplicateId(DuplicateId(
                [player.below(20) as u8; 16],
            )));
        }
    }

    let mut free = free(player, queue);
    for _ in 0..step.removes.min(free.len() as u64) {
        let sequence = free.swap_remove(player.below(free.len() as u64) as usize);
        let deliveries = 1 + player.below(4) as u32;
        let attempts = player.below(3) as u32;
        ops.push(TxnOp::Acknowledge {
            sequence,
            deliveries,
            attempts,
            redelivery: redelivery(player, sequence),
        });
    }
    ops
}

/// Writes operations of a transaction ahead, from the queue's shard.
fn write_ahead(player: &mut WorkloadDriver, txn: TxnId, queue: QueueId, step: Step) {
    let (record, earlier) = player
        .state()
        .transactions
        .ahead
        .get(&(txn, queue))
        .cloned()
        .unwrap_or_default();
    let mut batch = Batch::default();
    let ops = ops(player, &mut batch, queue, sequences_needed(&earlier), step);
    batch.push(Op::TxOps(Box::new(TxOps {
        txn,
        queue,
        record,
        ops,
    })));
    player.submit(queue.owner(SHARDS).0, batch);
}

/// Builds a transaction's part for each of its queues, with the part's totals. A part refers to
/// what was written ahead. In the queues `more`, it also gets the new operations of `step`, whose
/// bodies go into `batch`. Sequence numbers are allocated only for a `commit`, not for a prepare.
fn parts(
    player: &mut WorkloadDriver,
    batch: &mut Batch,
    txn: TxnId,
    more: &[QueueId],
    step: Step,
    commit: bool,
) -> Vec<(QueueId, TxnPart, PartTotals)> {
    let all = player.state().transactions.ahead.clone();
    let mut queues: BTreeSet<QueueId> = more.iter().copied().collect();
    queues.extend(all.keys().filter(|key| key.0 == txn).map(|key| key.1));

    let mut written = Vec::new();
    for queue in queues {
        let (records, before) = all.get(&(txn, queue)).cloned().unwrap_or_default();
        let bytes = before.iter().map(|work| match work {
            Work::Add(_, _, super::Payload::Bytes(bytes)) => bytes.len() as u64,
            _ => 0,
        });
        let ops_ahead = messages(&before);
        let bytes = bytes.sum();
        let ops = if more.contains(&queue) {
            ops(player, batch, queue, sequences_needed(&before), step)
        } else {
            Vec::new()
        };

        // Occasionally count an extra, non-persistent message.
        let added = ops
            .iter()
            .filter(|op| matches!(op, TxnOp::Enqueue { .. }))
            .count() as u32;
        let count = sequences_needed(&before) + added + u32::from(player.below(4) == 0);
        let numbers = if commit && count > 0 {
            Some(draw_sequences(player, queue, count))
        } else {
            None
        };
        let acknowledges = ops
            .iter()
            .filter(|op| matches!(op, TxnOp::Acknowledge { .. }))
            .count();
        let removes = removed(&before).count() + acknowledges;

        let totals = PartTotals {
            adds: u64::from(count),
            removes: removes as u64,
            bytes: 0,
        };
        let ahead = Ahead {
            records,
            ops: ops_ahead,
            bytes,
        };
        let part = TxnPart {
            ops,
            ahead,
            numbers,
            ..TxnPart::default()
        };
        written.push((queue, part, totals));
    }
    written
}

/// Allocates `count` consecutive sequence numbers in a queue.
fn draw_sequences(player: &mut WorkloadDriver, queue: QueueId, count: u32) -> Numbers {
    let first = player.draw_sequence(queue);
    for _ in 1..count {
        player.draw_sequence(queue);
    }
    Numbers { first, count }
}

/// Commits a transaction after one last `step` in the queues `more`. Some commits carry a client's
/// token or an XID.
fn commit(player: &mut WorkloadDriver, txn: TxnId, more: &[QueueId], step: Step, turn: u64) {
    let mut batch = Batch::default();
    let parts = parts(player, &mut batch, txn, more, step, true);
    let parts = parts
        .into_iter()
        .map(|(queue, part, _)| (queue, part))
        .collect();

    let session = ClientSession([player.below(3) as u8; 16]);
    let counter = turn * 4 + player.below(8);
    let token = (player.below(2) == 0).then_some(Token {
        broker: BrokerId([1; 16]),
        session,
        counter,
    });
    let xid = (player.below(4) == 0).then(|| xid(txn));
    batch.push(Op::Commit(Box::new(Commit {
        txn,
        parts,
        token,
        xid,
        at_ms: turn,
    })));
    let shard = player.below(u64::from(SHARDS)) as u16;
    player.submit(shard, batch);
}

fn xid(txn: TxnId) -> Xid {
    Xid::new(1, &txn.to_bytes(), b"branch").expect("a valid name")
}

/// Prepares a transaction after one last `step` in the queues `more`.
fn prepare(player: &mut WorkloadDriver, txn: TxnId, more: &[QueueId], step: Step, turn: u64) {
    let mut batch = Batch::default();
    let parts = parts(player, &mut batch, txn, more, step, false);

    // Occasionally reuse the xid of a completed branch.
    let xid = match reusable_xid(player) {
        Some(reused) if player.below(6) == 0 => reused,
        _ => xid(txn),
    };
    let client = format!("client {turn}").into();
    let wall_ms = turn as i64 - 20;
    batch.push(Op::Prepare(Box::new(Prepare {
        txn,
        xid,
        client,
        parts,
        wall_ms,
        at_ms: turn,
    })));
    player.submit(0, batch);
}

/// Returns the xid of a remembered, completed branch that can be reused.
fn reusable_xid(player: &WorkloadDriver) -> Option<Xid> {
    let known = &player.state().transactions;
    let mut reusable = known
        .completed
        .iter()
        .map(|(xid, ..)| xid)
        .filter(|xid| !known.branches.contains_key(xid));
    reusable.next().cloned()
}

/// A branch in doubt, if there is one.
pub(super) fn in_doubt(player: &mut WorkloadDriver) -> Option<(Xid, Branch)> {
    let all = player
        .state()
        .transactions
        .branches
        .iter()
        .filter(|(_, branch)| branch.decided.is_none());
    let mut all: Vec<(Xid, Branch)> = all
        .map(|(xid, branch)| (xid.clone(), branch.clone()))
        .collect();
    if all.is_empty() {
        return None;
    }
    Some(all.swap_remove(player.below(all.len() as u64) as usize))
}

/// Allocates sequence numbers for the messages that a branch adds: one range in each queue that
/// gets any.
fn draw_commit_sequences(
    player: &mut WorkloadDriver,
    parts: &BTreeMap<QueueId, Vec<Work>>,
) -> Vec<(QueueId, Numbers)> {
    let needed = parts
        .iter()
        .map(|(queue, works)| (*queue, sequences_needed(works)))
        .filter(|(_, count)| *count > 0);
    needed
        .map(|(queue, count)| (queue, draw_sequences(player, queue, count)))
        .collect()
}

/// Commits or rolls back an in-doubt branch, as its transaction manager would.
pub(super) fn decide(
    player: &mut WorkloadDriver,
    xid: Xid,
    branch: &Branch,
    commit: bool,
    turn: u64,
) {
    let mut batch = Batch::default();
    let numbers = if commit {
        draw_commit_sequences(player, &branch.parts)
    } else {
        Vec::new()
    };
    batch.push(Op::Decide(Box::new(Decide {
        xid,
        commit,
        numbers,
        at_ms: turn,
    })));
    player.submit(0, batch);
}

/// Returns one queue from each of the two shards.
fn queues(player: &mut WorkloadDriver) -> [QueueId; 2] {
    [0, 1].map(|shard| {
        let mut batch = Batch::default();
        let queue = queue_of(player, &mut batch, shard, SHARDS);
        player.submit(shard, batch);
        queue
    })
}

/// Generates non-transactional traffic, most of which is acknowledged.
fn traffic(player: &mut WorkloadDriver, queues: &[QueueId], bytes: usize) {
    for queue in queues {
        let mut batch = Batch::default();
        for _ in 0..2 {
            let volatile = player.below(8) == 0;
            enqueue(player, &mut batch, *queue, bytes, volatile);
        }
        let free = free(player, *queue);
        for sequence in free.iter().take(free.len().saturating_sub(3)) {
            batch.acknowledge(*queue, *sequence);
        }
        player.submit(queue.owner(SHARDS).0, batch);
    }
}

/// Returns a transaction that has written ahead, or a new one.
fn some_open(player: &mut WorkloadDriver) -> TxnId {
    let open: BTreeSet<TxnId> = player
        .state()
        .transactions
        .ahead
        .keys()
        .map(|(txn, _)| *txn)
        .collect();
    match open.len() as u64 {
        n @ 1.. if player.below(3) > 0 => *open
            .iter()
            .nth(player.below(n) as usize)
            .expect("a number below the count"),
        _ => player.draw_txn(),
    }
}

/// Transactions in one record, over queues of both shards.
fn local_commits(player: &mut WorkloadDriver, turn: u64) {
    let both = queues(player);
    let txn = player.draw_txn();
    let step = Step {
        adds: player.below(4),
        bytes: 300,
        removes: player.below(3),
    };
    let some = if player.below(3) == 0 {
        &both[..1]
    } else {
        &both[..]
    };
    commit(player, txn, some, step, turn);
    if turn % 3 == 1 {
        traffic(player, &both, 800);
    }
}

/// Operations are written ahead amid other traffic, and are then committed, prepared, discarded or
/// left open.
fn work_ahead(player: &mut WorkloadDriver, turn: u64) {
    let both = queues(player);
    let txn = some_open(player);
    for queue in both {
        if player.below(3) > 0 {
            let removes = player.below(2);
            write_ahead(
                player,
                txn,
                queue,
                Step {
                    adds: 2,
                    bytes: 500,
                    removes,
                },
            );
        }
    }
    traffic(player, &both, 700);

    match turn % 5 {
        0 | 2 => {
            let txn = some_open(player);
            let more = &both[..player.below(2) as usize];
            commit(
                player,
                txn,
                more,
                Step {
                    adds: 1,
                    bytes: 100,
                    removes: 1,
                },
                turn,
            );
        }
        3 => {
            let txn = some_open(player);
            prepare(
                player,
                txn,
                &both[..1],
                Step {
                    adds: 1,
                    bytes: 100,
                    removes: 1,
                },
                turn,
            );
        }
        4 if player.below(2) == 0 => {
            let txn = some_open(player);
            let mut batch = Batch::default();
            let commit = Commit {
                txn,
                parts: Vec::new(),
                token: None,
                xid: None,
                at_ms: turn,
            };
            batch.push(Op::Commit(Box::new(commit)));
            player.submit(0, batch);
        }
        _ => {}
    }

    if turn % 7 == 6
        && let Some((xid, branch)) = in_doubt(player)
    {
        decide(player, xid, &branch, turn.is_multiple_of(2), turn);
    }
}

/// Transactions write much ahead and are rolled back, by each queue's shard, at once or later. Some
/// start over, or continue in the other queue.
fn rolled_back(player: &mut WorkloadDriver, turn: u64) {
    let both = queues(player);
    let txn = some_open(player);
    for queue in both {
        let removes = player.below(2);
        write_ahead(
            player,
            txn,
            queue,
            Step {
                adds: 3,
                bytes: 900,
                removes,
            },
        );
    }
    traffic(player, &both, 300);

    let txn = some_open(player);
    for queue in both {
        if player.below(4) > 0 {
            drop_ahead(player, txn, queue);
        }
    }

    match turn % 4 {
        1 => write_ahead(
            player,
            txn,
            both[0],
            Step {
                adds: 1,
                bytes: 700,
                removes: 1,
            },
        ),
        2 => commit(
            player,
            txn,
            &both[..1],
            Step {
                adds: 1,
                bytes: 100,
                removes: 1,
            },
            turn,
        ),
        _ => {}
    }
}

fn drop_ahead(player: &mut WorkloadDriver, txn: TxnId, queue: QueueId) {
    let mut batch = Batch::default();
    batch.push(Op::TxDrop { txn, queue });
    player.submit(queue.owner(SHARDS).0, batch);
}

/// Branches stay in doubt for several turns amid other traffic.
fn branches(player: &mut WorkloadDriver, turn: u64) {
    let both = queues(player);
    traffic(player, &both, 900);

    if turn.is_multiple_of(2) {
        let txn = player.draw_txn();
        if turn.is_multiple_of(4) {
            write_ahead(
                player,
                txn,
                both[0],
                Step {
                    adds: 2,
                    bytes: 600,
                    removes: 1,
                },
            );
        }
        prepare(
            player,
            txn,
            &both,
            Step {
                adds: 1,
                bytes: 400,
                removes: 1,
            },
            turn,
        );
    }

    if turn % 3 == 2
        && let Some((xid, branch)) = in_doubt(player)
    {
        let commit = player.below(2) == 0;
        decide(player, xid, &branch, commit, turn);
    }
}

/// Small transactions that stay open or in doubt for many turns.
pub(super) fn linger(player: &mut WorkloadDriver, turn: u64) {
    let both = queues(player);
    let txn = some_open(player);
    let step = Step {
        adds: 1,
        bytes: 120,
        removes: player.below(2),
    };
    write_ahead(player, txn, both[(turn % 2) as usize], step);
    match player.below(8) {
        0..=2 => prepare(player, txn, &both[..1], step, turn),
        3 => commit(player, txn, &both[1..], step, turn),
        4 => {
            if let Some((xid, branch)) = in_doubt(player) {
                decide(player, xid, &branch, turn.is_multiple_of(2), turn);
            }
        }
        _ => {}
    }
}

/// Branches hold entries that are marked before and after the prepare, and mostly return them by
/// rolling back.
fn held_and_back(player: &mut WorkloadDriver, turn: u64) {
    let both = queues(player);
    traffic(player, &both, 600);

    let queue = both[(turn % 2) as usize];
    let mut batch = Batch::default();
    let all = player.state().sequences(queue);
    if let Some(first) = all.first() {
        batch.push(Op::DispatchMark {
            queue,
            first: first / 4 * 4,
            count: 8,
        });
        let last = first + 6;
        let at_ms = u64::MAX / 2;
        batch.push(Op::ExactMark {
            queue,
            first: *first,
            last,
            at_ms,
        });
    }
    player.submit(queue.owner(SHARDS).0, batch);

    if turn.is_multiple_of(3) {
        let txn = player.draw_txn();
        let adds = player.below(2);
        prepare(
            player,
            txn,
            &both,
            Step {
                adds,
                bytes: 50,
                removes: 2,
            },
            turn,
        );
    }

    if turn % 4 == 3
        && let Some((xid, branch)) = in_doubt(player)
    {
        let commit = player.below(4) == 0;
        decide(player, xid, &branch, commit, turn);
    }
}

/// Operators decide whole branches or single parts, and forget them.
fn operators_decide(player: &mut WorkloadDriver, turn: u64) {
    let both = queues(player);
    traffic(player, &both, 500);
    let txn = player.draw_txn();
    prepare(
        player,
        txn,
        &both,
        Step {
            adds: 1,
            bytes: 700,
            removes: 1,
        },
        turn,
    );

    if let Some((xid, branch)) = in_doubt(player) {
        let commit = player.below(2) == 0;
        let part = branch.parts.keys().next().copied();
        let (outcome, commit) = match (player.below(4), part) {
            (0 | 1, Some(queue)) => (HeuristicOutcome::PartRolledBack(queue), false),
            (2, _) => (HeuristicOutcome::Mixed, commit),
            _ if commit => (HeuristicOutcome::Committed, true),
            _ => (HeuristicOutcome::RolledBack, false),
        };
        let numbers = if commit {
            draw_commit_sequences(player, &branch.parts)
        } else {
            Vec::new()
        };

        let who = "anna".into();
        let reason = format!("stuck in turn {turn}");
        let wall_ms = turn as i64;
        let mut batch = Batch::default();
        let heuristic = Heuristic {
            xid,
            outcome,
            commit,
            numbers,
            who,
            reason,
            wall_ms,
            at_ms: turn,
        };
        batch.push(Op::Heuristic(Box::new(heuristic)));
        player.submit(0, batch);
    }

    // Now and then, forget a branch that an operator has decided, or else a completed one.
    let known = &player.state().transactions;
    let decided = known
        .branches
        .iter()
        .find(|(_, branch)| branch.decided.is_some())
        .map(|(xid, _)| xid.clone());
    if turn % 3 == 2
        && let Some(xid) = decided.or_else(|| reusable_xid(player))
    {
        let mut batch = Batch::default();
        batch.push(Op::Forget { xid });
        player.submit(0, batch);
    }

    if turn % 5 == 4
        && let Some((xid, branch)) = in_doubt(player)
    {
        decide(player, xid, &branch, true, turn);
    }
}

/// Mixes all kinds of transaction turns, while queues are created and deleted.
fn all_kinds(player: &mut WorkloadDriver, turn: u64) {
    match player.below(6) {
        5 => rolled_back(player, turn),
        0 => local_commits(player, turn),
        1 => work_ahead(player, turn),
        2 => branches(player, turn),
        3 => operators_decide(player, turn),
        _ => held_and_back(player, turn),
    }

    let shard = (turn % 2) as u16;
    let mut batch = Batch::default();
    let own: Vec<QueueId> = player
        .state()
        .queues()
        .filter(|id| id.owner(SHARDS).0 == shard)
        .collect();
    match player.below(6) {
        0 => {
            create(player, &mut batch, shard, SHARDS);
        }
        1 if own.len() > 1 => batch.push(Op::QueueDelete { id: own[0] }),
        _ => {}
    }
    player.submit(shard, batch);
}

/// Large messages that are written ahead and then prepared or committed.
fn large_ones(player: &mut WorkloadDriver, turn: u64) {
    let both = queues(player);
    traffic(player, &both, 1200);

    let synced = player.take_synced();
    let txn = player.draw_txn();
    let mut batch = Batch::default();
    let ops: Vec<TxnOp> = synced
        .into_iter()
        .zip(0..)
        .map(|((id, length), index)| {
            let content = Stored::Large {
                id: LargeId(id),
                length,
            };
            TxnOp::Enqueue {
                index,
                head: head(4, true),
                content,
            }
        })
        .collect();
    if !ops.is_empty() {
        batch.push(Op::TxOps(Box::new(TxOps {
            txn,
            queue: both[0],
            record: 0,
            ops,
        })));
        player.submit(both[0].owner(SHARDS).0, batch);
    }

    match turn % 4 {
        0 | 1 => prepare(
            player,
            txn,
            &both,
            Step {
                adds: 1,
                bytes: 10,
                removes: 2,
            },
            turn,
        ),
        2 => commit(
            player,
            txn,
            &both,
            Step {
                adds: 1,
                bytes: 10,
                removes: 2,
            },
            turn,
        ),
        _ => {}
    }

    if turn % 3 == 2
        && let Some((xid, branch)) = in_doubt(player)
    {
        let commit = player.below(2) == 0;
        decide(player, xid, &branch, commit, turn);
    }

    let abort = player.below(6) == 0;
    let length = [0, 10, 70_000][player.below(3) as usize];
    player.large((turn % 2) as u16, length, abort);
}

/// Big transactions in blocks whose flushes overlap.
fn in_big_blocks(player: &mut WorkloadDriver, turn: u64) {
    let both = queues(player);
    for _ in 0..3 {
        let txn = player.draw_txn();
        for queue in both {
            write_ahead(
                player,
                txn,
                queue,
                Step {
                    adds: 2,
                    bytes: 20_000,
                    removes: 1,
                },
            );
        }

        let step = Step {
            adds: 1,
            bytes: 30_000,
            removes: 2,
        };
        if player.below(2) == 0 {
            commit(player, txn, &both, step, turn);
        } else {
            prepare(player, txn, &both, step, turn);
        }
    }

    while let Some((xid, branch)) = in_doubt(player)
        && player.below(3) > 0
    {
        let commit = player.below(2) == 0;
        decide(player, xid, &branch, commit, turn);
    }
}
