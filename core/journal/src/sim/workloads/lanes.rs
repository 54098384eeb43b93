//! A workload in which messages arrive, leave and return over lanes, while epochs change and queues
//! are deleted.

use super::{head, queue_of, some_entry};
use crate::sim::WorkloadDriver;
use bytes::Bytes;
use packhorse_model::{BrokerId, EntryKey, LaneId, LaneRole, QueueId};
use packhorse_store::{Batch, Handover, LaneOp, Meta, Op, Run, Stored};

/// Receives a message over a lane, and begins or ends the handover of a random entry. Every eighth
/// turn begins a new epoch, and only the last two epochs stay open.
pub(super) fn turn(player: &mut WorkloadDriver, turn: u64) {
    let shard = (turn % 2) as u16;
    let epoch = 2 + turn / 8;
    let mut batch = Batch::default();
    let queue = queue_of(player, &mut batch, shard, 2);
    let source = LaneId {
        queue,
        role: LaneRole::Source,
        peer: BrokerId([9; 16]),
        peer_queue: QueueId(1),
    };
    let target = LaneId {
        role: LaneRole::Target,
        ..source
    };

    let text = Bytes::from(format!("epoch {epoch}"));
    for lane in [source, target] {
        batch.push(Op::lane(
            lane,
            LaneOp::Open {
                epoch,
                label: text.clone(),
            },
        ));
        batch.push(Op::lane(lane, LaneOp::Close { up_to: epoch - 2 }));
    }

    let sequence = player.draw_sequence(queue);
    let content = Stored::Body(batch.copy_body(&[turn as u8; 300]));
    batch.push(Op::Enqueue {
        queue,
        sequence,
        head: head(4, true),
        content,
        volatile: false,
    });
    let origins = vec![Run::single(sequence, turn / 2, text.clone())];
    batch.push(Op::lane(
        target,
        LaneOp::Arrive {
            epoch,
            floor: turn + 1,
            origins,
        },
    ));

    if let Some(entry) = some_entry(player, queue) {
        hand_over(player, &mut batch, source, epoch, entry);
    }
    match turn % 13 {
        3 | 7 | 8 => {
            let value = (player.below(3) > 0).then_some(text);
            batch.push(Op::Meta(Box::new(Meta {
                kind: shard as u8,
                key: Bytes::from_static(b"key"),
                value,
            })));
        }
        10 => batch.push(Op::lane(source, LaneOp::Forget)),
        12 => batch.push(Op::QueueDelete { id: queue }),
        _ => {}
    }
    player.submit(shard, batch);
}

/// Randomly begins or ends the handover of an entry to the peer. After the end, the message usually
/// comes back. The entry's sequence also serves as its number on the lane.
fn hand_over(
    player: &mut WorkloadDriver,
    batch: &mut Batch,
    lane: LaneId,
    epoch: u64,
    entry: EntryKey,
) {
    let EntryKey { queue, sequence } = entry;
    if player.below(2) == 0 {
        let state = if player.below(4) == 0 {
            Handover::InDoubt
        } else {
            Handover::Moving
        };
        let handovers = vec![Run::single(sequence, sequence, state)];
        batch.push(Op::DispatchMark {
            queue,
            first: sequence,
            count: 1,
        });
        batch.push(Op::lane(
            lane,
            LaneOp::Leave {
                epoch,
                floor: sequence + 1,
                handovers,
            },
        ));
        return;
    }

    batch.push(Op::lane(
        lane,
        LaneOp::Release {
            epoch,
            numbers: sequence..sequence + 1,
        },
    ));
    batch.acknowledge(queue, sequence);

    if player.below(3) > 0 {
        let content = Stored::Body(batch.copy_body(b"back at home"));
        batch.push(Op::Reinsert {
            entry,
            head: head(4, true),
            content,
        });
        batch.push(Op::DispatchMark {
            queue,
            first: sequence,
            count: 1,
        });
    }
}
