//! Workloads that leave a little live data in every segment, so that compaction runs while entries
//! change.

use super::{Checkpoints, Workload, create, enqueue, head, pages, transactions};
use crate::sim::WorkloadDriver;
use packhorse_model::QueueId;
use packhorse_store::{Batch, Op, Stored};

/// The length of a cycle in turns. Its last two thirds submit nothing, which gives a compaction
/// pass time to finish.
const PERIOD: u64 = 12;

pub(super) fn workloads(base: Workload) -> Vec<Workload> {
    let checkpoints = Checkpoints {
        every_bytes: 48 * 1024,
        slice_entries: 64,
        ..base.checkpoints
    };
    let base = Workload {
        segment_bytes: 32 * 1024,
        checkpoints,
        turns: 96,
        ..base
    };

    vec![
        Workload {
            name: "compaction-shared-bodies",
            turn: shared_bodies,
            ..base
        },
        Workload {
            name: "compaction-of-pages",
            earlier: 1,
            turn: paged,
            ..base
        },
        Workload {
            name: "compaction-of-branches",
            shards: 2,
            earlier: 1,
            turn: branches,
            ..base
        },
    ]
}

/// Submits bodies that are acknowledged at once. Returns false in a turn that is to stay empty.
fn pass_through(player: &mut WorkloadDriver, turn: u64) -> bool {
    if turn % PERIOD >= PERIOD / 3 {
        return false;
    }

    let mut batch = Batch::default();
    let known = player.state().queues().next();
    let queue = known.unwrap_or_else(|| create(player, &mut batch, 0, 1));
    let sequence = player.draw_sequence(queue);
    let content = Stored::Body(batch.copy_body(&[turn as u8; 7_000]));
    batch.push(Op::Enqueue {
        queue,
        sequence,
        head: head(4, true),
        content,
        volatile: false,
    });
    batch.acknowledge(queue, sequence);
    player.submit(0, batch);
    true
}

/// One body for an entry in each of three queues, as a topic writes it.
fn shared_bodies(player: &mut WorkloadDriver, turn: u64) {
    if !pass_through(player, turn) {
        return;
    }

    let mut batch = Batch::default();
    let queues: Vec<QueueId> = player.state().queues().collect();
    if queues.len() < 3 {
        create(player, &mut batch, 0, 1);
    }

    let length = [0, 40, 300][player.below(3) as usize];
    let body = batch.copy_body(&vec![turn as u8; length]);
    for &queue in &queues {
        let sequence = player.draw_sequence(queue);
        let content = Stored::Body(body);
        batch.push(Op::Enqueue {
            queue,
            sequence,
            head: head(4, true),
            content,
            volatile: false,
        });
    }

    let volatile = player.below(2) == 0;
    enqueue(player, &mut batch, queues[0], 100, volatile);
    let queue = queues[player.below(queues.len() as u64) as usize];
    if let Some(entry) = super::some_entry(player, queue) {
        batch.acknowledge(queue, entry.sequence);
    }
    player.submit(0, batch);
}

fn paged(player: &mut WorkloadDriver, turn: u64) {
    if pass_through(player, turn) {
        pages::turn(player, turn);
    }
}

fn branches(player: &mut WorkloadDriver, turn: u64) {
    if pass_through(player, turn) {
        transactions::linger(player, turn);
    }
}
