//! The state of all lanes, for the live index and for recovery.
//!
//! Every operation sets or clears state regardless of what was there, or raises a floor. Replaying
//! the log over a checkpoint that already contains some of it therefore gives the same result.

use bytes::Bytes;
use packhorse_model::{LaneId, QueueId, Sequence, SortedMap, SortedSet};
use packhorse_store::{Handover, LaneOp, OriginRun, RecoveredEpoch, RecoveredLane, Runs};
use std::ops::Bound;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Lanes {
    lanes: SortedMap<LaneId, Lane>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Lane {
    epoch: u64,
    label: Bytes,
    /// Ascending, and rarely more than two.
    open: Vec<Epoch>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Epoch {
    epoch: u64,
    floor: u64,
    handovers: Runs<Handover>,
}

impl Lanes {
    /// Applies an operation. Returns its origins, which belong to the queue's entries and not to
    /// the lane.
    pub(crate) fn apply(&mut self, id: LaneId, op: LaneOp) -> Vec<OriginRun> {
        match op {
            LaneOp::Open { epoch, label } => {
                let lane = self.lanes.entry(id).or_default();
                lane.epoch = epoch;
                lane.label = label;
                if let Err(at) = lane.open.binary_search_by_key(&epoch, |open| open.epoch) {
                    lane.open.insert(
                        at,
                        Epoch {
                            epoch,
                            ..Epoch::default()
                        },
                    );
                }
            }

            LaneOp::Leave {
                epoch,
                floor,
                handovers,
            } => {
                if let Some(open) = self.open_epoch(id, epoch) {
                    open.floor = open.floor.max(floor);
                    open.handovers.extend(handovers);
                }
            }
            LaneOp::Release { epoch, numbers } => {
                if let Some(open) = self.open_epoch(id, epoch) {
                    open.handovers.remove(numbers);
                }
            }

            LaneOp::Arrive {
                epoch,
                floor,
                origins,
            } => {
                if let Some(open) = self.open_epoch(id, epoch) {
                    open.floor = open.floor.max(floor);
                }
                return origins;
            }

            LaneOp::Close { up_to } => {
                if let Some(lane) = self.lanes.get_mut(&id) {
                    lane.open.retain(|open| open.epoch > up_to);
                }
            }
            LaneOp::Forget => {
                self.lanes.remove(&id);
            }
        }

        Vec::new()
    }

    fn open_epoch(&mut self, id: LaneId, epoch: u64) -> Option<&mut Epoch> {
        self.lanes
            .get_mut(&id)?
            .open
            .iter_mut()
            .rfind(|open| open.epoch == epoch)
    }

    /// Ends the handovers of a deleted queue. Its lanes keep their epochs and floors.
    pub(crate) fn on_queue_deleted(&mut self, queue: QueueId) {
        let lanes = self
            .lanes
            .iter_mut_from(LaneId::first_of(queue))
            .take_while(|(id, _)| id.queue == queue);
        for open in lanes.flat_map(|(_, lane)| &mut lane.open) {
            open.handovers = Runs::default();
        }
    }

    /// The moving entries of a queue.
    pub(crate) fn moving(&self, queue: QueueId) -> SortedSet<Sequence> {
        let lanes = self
            .lanes
            .range(LaneId::first_of(queue)..)
            .take_while(|(id, _)| id.queue == queue);
        let runs = lanes
            .flat_map(|(_, lane)| &lane.open)
            .flat_map(|open| open.handovers.iter_from(0));
        let moving = runs.filter(|run| run.tag == Handover::Moving);
        moving
            .flat_map(|run| run.keys().map(|number| run.value_of(number)))
            .collect()
    }

    /// Copies of the lanes that follow `after`, or of all lanes.
    pub(crate) fn iter_after(&self, after: Option<LaneId>) -> impl Iterator<Item = RecoveredLane> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.lanes
            .range((from, Bound::Unbounded))
            .map(|(&id, lane)| {
                let open = lane.open.iter().map(|open| RecoveredEpoch {
                    epoch: open.epoch,
                    floor: open.floor,
                    handovers: open.handovers.iter_from(0).cloned().collect(),
                });
                RecoveredLane {
                    id,
                    epoch: lane.epoch,
                    label: lane.label.clone(),
                    open: open.collect(),
                }
            })
    }
}
