//! Random operations of lanes, for the histories that checkpoints are taken of.

use super::History;
use bytes::Bytes;
use packhorse_model::{BrokerId, LaneId, LaneRole, QueueId};
use packhorse_store::{Batch, Handover, LaneOp, Meta, Op, Run, Stored};

impl History {
    pub(super) fn lane_op(&mut self, batch: &mut Batch) {
        let at = self.below(self.live.len().max(1) as u64) as usize;
        let Some(&entry) = self
            .live
            .get(at)
            .filter(|entry| self.next.contains_key(&entry.queue.0))
        else {
            return;
        };
        let role = [LaneRole::Source, LaneRole::Target][self.below(2) as usize];
        let lane = LaneId {
            queue: entry.queue,
            role,
            peer: BrokerId([1; 16]),
            peer_queue: QueueId(2),
        };
        let epoch = self.below(2);
        let number = self.below(8);
        let text = Bytes::from(vec![self.below(2) as u8; 3]);
        let op = match self.below(20) {
            0..4 => LaneOp::Open { epoch, label: text },
            4..8 => {
                let tag = [Handover::Moving, Handover::InDoubt][self.below(2) as usize];
                let handovers = vec![Run {
                    first: number,
                    count: 3,
                    value: entry.sequence,
                    tag,
                }];
                LaneOp::Leave {
                    epoch,
                    floor: number + 3,
                    handovers,
                }
            }
            8 | 9 => LaneOp::Release {
                epoch,
                numbers: number..number + 2,
            },
            10..15 => {
                let origins = vec![Run::single(entry.sequence, entry.sequence + epoch, text)];
                LaneOp::Arrive {
                    epoch,
                    floor: number,
                    origins,
                }
            }
            15 => LaneOp::Close { up_to: epoch },
            16 => LaneOp::Forget,
            17 => {
                let value = (number > 2).then(|| Bytes::from(vec![number as u8]));
                return batch.push(Op::Meta(Box::new(Meta {
                    kind: epoch as u8,
                    key: text,
                    value,
                })));
            }
            _ => {
                batch.acknowledge(entry.queue, entry.sequence);
                let content = Stored::Body(batch.copy_body(b"home"));
                batch.push(Op::Reinsert {
                    entry,
                    head: self.head(),
                    content,
                });
                return batch.push(Op::DispatchMark {
                    queue: entry.queue,
                    first: entry.sequence,
                    count: 1,
                });
            }
        };
        if matches!(op, LaneOp::Leave { .. } | LaneOp::Arrive { .. }) {
            batch.push(Op::lane(
                lane,
                LaneOp::Open {
                    epoch,
                    label: Bytes::new(),
                },
            ));
        }
        batch.push(Op::lane(lane, op));
    }
}
