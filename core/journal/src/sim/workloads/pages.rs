//! Queues that are long enough to be paged, and everything that can happen to a paged entry.

use super::{create, enqueue, letter, queue_of, relocate, some_entry};
use crate::sim::WorkloadDriver;
use packhorse_model::RetentionQueue;
use packhorse_store::{Batch, Load, Op, Retain};

/// Grows one of three queues, and applies three random operations to its entries.
pub(super) fn turn(player: &mut WorkloadDriver, _turn: u64) {
    let mut batch = Batch::default();
    let is_new = player.state().queues().count() < 3;
    let queue = if is_new {
        create(player, &mut batch, 0, 1)
    } else {
        queue_of(player, &mut batch, 0, 1)
    };
    for _ in 0..8 {
        let volatile = player.below(4) == 0;
        enqueue(player, &mut batch, queue, 30, volatile);
    }
    player.submit(0, batch);

    for _ in 0..3 {
        let mut batch = Batch::default();
        let Some(entry) = some_entry(player, queue) else {
            return;
        };
        let first = entry.sequence;
        match player.below(8) {
            0 | 1 => {
                let to = queue_of(player, &mut batch, 0, 1);
                relocate(player, &mut batch, entry, to);
            }
            2 => {
                let overlay = (player.below(2) == 0).then(|| letter(first));
                batch.push(Op::Redeliver {
                    entry,
                    deliveries: 2,
                    attempts: 1,
                    overlay,
                });
            }
            3 => batch.push(Op::DispatchMark {
                queue,
                first,
                count: 2,
            }),
            4 => player.load(
                0,
                Load {
                    queue,
                    level: 4,
                    from: first,
                    count: 10,
                    bytes: 200,
                },
            ),
            5 => batch.push(Op::Acknowledge {
                queue,
                first,
                last: first + player.below(20),
            }),
            _ => batch.acknowledge(queue, first),
        }
        player.submit(0, batch);
    }
}

/// As [`turn`], and then retains a queue's oldest entries, and trims its earlier copies.
pub(super) fn turn_with_retention(player: &mut WorkloadDriver, number: u64) {
    turn(player, number);

    let mut batch = Batch::default();
    let queue = queue_of(player, &mut batch, 0, 1);
    let to = queue.retention_queue(RetentionQueue::History);
    batch.push(Retain::create(to));
    if let Some(copy) = some_entry(player, to) {
        batch.acknowledge(to, copy.sequence);
    }

    for first in player.state().sequences(queue).into_iter().take(5) {
        batch.retain(Retain {
            to,
            first,
            count: 1,
            left_ms: number,
            deliveries: 1,
            overlay: *letter(number),
        });
        batch.acknowledge(queue, first);
    }
    player.submit(0, batch);
}
