//! The checkpoint items for lanes and origins.

use super::item::code;
use crate::bytes_io::put_u64;
use crate::record::lanes::{put_lane, put_origins};
use crate::record::{close, open};
use packhorse_model::{QueueId, sort_by_key};
use packhorse_store::{LaneOp, OriginRun, RecoveredEpoch, RecoveredLane};

/// Writes the operations that rebuild a lane.
pub(super) fn put_lane_items(out: &mut Vec<u8>, lane: RecoveredLane) {
    let RecoveredLane {
        id,
        epoch: current,
        label,
        mut open,
    } = lane;
    let is_closed = open.iter().all(|open| open.epoch != current);

    // The epoch that is opened last becomes the current one.
    sort_by_key(&mut open, |open| open.epoch == current);
    for RecoveredEpoch {
        epoch,
        floor,
        handovers,
    } in open
    {
        put_lane(
            out,
            id,
            &LaneOp::Open {
                epoch,
                label: label.clone(),
            },
        );
        put_lane(
            out,
            id,
            &LaneOp::Leave {
                epoch,
                floor,
                handovers,
            },
        );
    }

    // Only `Open` sets the current epoch, so a closed one is opened and closed again.
    if is_closed {
        put_lane(
            out,
            id,
            &LaneOp::Open {
                epoch: current,
                label,
            },
        );
        put_lane(out, id, &LaneOp::Close { up_to: current });
    }
}

pub(super) fn put_origins_item(out: &mut Vec<u8>, queue: QueueId, origins: &[OriginRun]) {
    let start = open(out, code::ORIGINS, 0);
    put_u64(out, queue.0);
    put_origins(out, origins);
    close(out, start);
}
