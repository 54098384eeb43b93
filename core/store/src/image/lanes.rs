//! The reference semantics of lane operations, with one map entry per number.

use super::Image;
use crate::{Handover, LaneOp, Meta, Recovered, RecoveredEpoch, RecoveredLane, Run};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{EntryKey, LaneId, Origin, QueueId, Sequence};

#[derive(Clone, Debug, Default)]
pub(super) struct Lane {
    epoch: u64,
    label: Bytes,
    open: BTreeMap<u64, Epoch>,
}

#[derive(Clone, Debug, Default)]
struct Epoch {
    floor: u64,
    handovers: BTreeMap<u64, (Sequence, Handover)>,
}

impl Image {
    pub(super) fn apply_lane(&mut self, id: LaneId, op: &LaneOp) {
        match op {
            LaneOp::Open { epoch, label } => {
                let lane = self.lanes.entry(id).or_default();
                lane.epoch = *epoch;
                lane.label = label.clone();
                lane.open.entry(*epoch).or_default();
            }

            LaneOp::Leave {
                epoch,
                floor,
                handovers,
            } => {
                let open = self.open_epoch(id, *epoch);
                open.floor = open.floor.max(*floor);
                for run in handovers {
                    open.handovers.extend(
                        run.keys()
                            .map(|number| (number, (run.value_of(number), run.tag))),
                    );
                }
            }
            LaneOp::Release { epoch, numbers } => {
                self.open_epoch(id, *epoch)
                    .handovers
                    .retain(|number, _| !numbers.contains(number));
            }

            LaneOp::Arrive {
                epoch,
                floor,
                origins,
            } => {
                let open = self.open_epoch(id, *epoch);
                open.floor = open.floor.max(*floor);

                for run in origins {
                    for sequence in run.keys() {
                        let key = EntryKey {
                            queue: id.queue,
                            sequence,
                        };
                        let entry = self.entry(&key).expect("an origin has an entry");
                        entry.origin = Some(Origin {
                            route: run.tag.clone(),
                            sequence: run.value_of(sequence),
                        });
                    }
                }
            }

            LaneOp::Close { up_to } => {
                if let Some(lane) = self.lanes.get_mut(&id) {
                    lane.open.retain(|epoch, _| epoch > up_to);
                }
            }
            LaneOp::Forget => {
                self.lanes.remove(&id);
            }
        }
    }

    fn open_epoch(&mut self, id: LaneId, epoch: u64) -> &mut Epoch {
        self.lanes
            .get_mut(&id)
            .and_then(|lane| lane.open.get_mut(&epoch))
            .expect("the epoch is open")
    }

    pub(super) fn apply_meta(&mut self, meta: &Meta) {
        let key = (meta.kind, meta.key.clone());
        match meta.value {
            Some(_) => self.meta.insert(key, meta.clone()),
            None => self.meta.remove(&key),
        };
    }

    pub(super) fn end_handovers(&mut self, queue: QueueId) {
        let lanes = self
            .lanes
            .range_mut(LaneId::first_of(queue)..)
            .take_while(|(id, _)| id.queue == queue);
        for open in lanes.flat_map(|(_, lane)| lane.open.values_mut()) {
            open.handovers.clear();
        }
    }

    /// Returns the entries that are being handed over to another node.
    pub(super) fn moving(&self) -> BTreeSet<EntryKey> {
        let mut moving = BTreeSet::new();
        for (id, lane) in &self.lanes {
            let handovers = lane.open.values().flat_map(|open| open.handovers.values());
            let handovers = handovers.filter(|(_, state)| *state == Handover::Moving);
            moving.extend(handovers.map(|&(sequence, _)| EntryKey {
                queue: id.queue,
                sequence,
            }));
        }
        moving
    }

    /// Returns the origins and lanes of the queues that `owned` accepts, followed by all keyed
    /// values.
    pub(crate) fn recover_lanes(&self, owned: impl Fn(QueueId) -> bool) -> Vec<Recovered> {
        let mut out = Vec::new();
        for (&queue, contents) in self.queues.iter().filter(|(id, _)| owned(**id)) {
            let mut runs = Vec::new();
            for (sequence, entry) in &contents.entries {
                if let Some(origin) = &entry.origin {
                    Run::single(*sequence, origin.sequence, origin.route.clone())
                        .append_to(&mut runs);
                }
            }
            out.extend(
                runs.into_iter()
                    .map(|run| Recovered::Origins { queue, run }),
            );
        }

        for (&id, lane) in self.lanes.iter().filter(|(id, _)| owned(id.queue)) {
            let open = lane.open.iter().map(|(&epoch, open)| {
                let mut handovers = Vec::new();
                for (&number, &(sequence, state)) in &open.handovers {
                    Run::single(number, sequence, state).append_to(&mut handovers);
                }
                RecoveredEpoch {
                    epoch,
                    floor: open.floor,
                    handovers,
                }
            });
            let lane = RecoveredLane {
                id,
                epoch: lane.epoch,
                label: lane.label.clone(),
                open: open.collect(),
            };
            out.push(Recovered::Lane(Box::new(lane)));
        }

        out.extend(
            self.meta
                .values()
                .map(|meta| Recovered::Meta(Box::new(meta.clone()))),
        );
        out
    }
}
