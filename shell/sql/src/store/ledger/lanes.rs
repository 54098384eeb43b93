//! The table `lane`, and the state `S` of messages that are moving to another broker.

use crate::codec::Hex;
use crate::error::Error;
use crate::store::block::{Block, Change, Span};
use crate::store::reader::Reader;
use crate::store::table::{Row, Table};
use bytes::Bytes;
use packhorse_model::{BrokerId, LaneId, LaneRole, QueueId};
use packhorse_store::{
    Handover, HandoverRun, LaneOp, OriginRun, Recovered, RecoveredEpoch, RecoveredLane, Run, Runs,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// The values of the column `state` for a message that is moving to another broker, and for one
/// that no longer is.
const STATE_MOVING: char = 'S';
const STATE_AT_REST: char = 'C';

/// First number, count, first sequence number, and whether the messages are moving rather than in
/// doubt.
type StoredRun = (u64, u64, u64, bool);

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<StoredRun>", into = "Vec<StoredRun>")]
struct Handovers(Runs<Handover>);

impl From<Vec<StoredRun>> for Handovers {
    fn from(stored: Vec<StoredRun>) -> Handovers {
        let mut runs = Runs::default();
        for (first, count, value, moving) in stored {
            let tag = if moving {
                Handover::Moving
            } else {
                Handover::InDoubt
            };
            runs.insert(Run {
                first,
                count,
                value,
                tag,
            });
        }
        Handovers(runs)
    }
}

impl From<Handovers> for Vec<StoredRun> {
    fn from(Handovers(runs): Handovers) -> Vec<StoredRun> {
        runs.iter_from(0)
            .map(|run| (run.first, run.count, run.value, run.tag == Handover::Moving))
            .collect()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Epoch {
    floor: u64,
    handovers: Handovers,
}

impl Epoch {
    /// Records that a run of messages was sent, replacing any run with the same lane numbers.
    fn hand_over(&mut self, run: HandoverRun, states: &mut Runs<char>) {
        self.release(run.keys(), states);
        set_state(states, &run, STATE_MOVING);
        self.handovers.0.insert(run);
    }

    /// Forgets the sent messages with these lane numbers, and marks them as no longer moving.
    fn release(&mut self, numbers: Range<u64>, states: &mut Runs<char>) {
        while let Some(run) = self.handovers.0.take_first(numbers.clone()) {
            set_state(states, &run, STATE_AT_REST);
        }
    }
}

/// Records a new state for the messages of a run. Those of a run that is in doubt keep theirs.
fn set_state(states: &mut Runs<char>, run: &HandoverRun, state: char) {
    if run.tag == Handover::Moving {
        states.insert(Run {
            first: run.value,
            count: run.count,
            value: run.value,
            tag: state,
        });
    }
}

#[derive(Serialize, Deserialize)]
struct Lane {
    queue: u64,
    outgoing: bool,
    peer: Hex<[u8; 16]>,
    peer_queue: u64,
    epoch: u64,
    label: Hex<Bytes>,
    epochs: BTreeMap<u64, Epoch>,
}

impl Row for Lane {
    const TABLE: &'static str = "lane";
    type Key = LaneId;

    fn key(&self) -> LaneId {
        let role = if self.outgoing {
            LaneRole::Source
        } else {
            LaneRole::Target
        };
        LaneId {
            queue: QueueId(self.queue),
            role,
            peer: BrokerId(self.peer.0),
            peer_queue: QueueId(self.peer_queue),
        }
    }
}

impl Lane {
    /// Returns an open epoch after raising its floor.
    fn raise_floor(&mut self, epoch: u64, floor: u64) -> &mut Epoch {
        let open = self.epochs.get_mut(&epoch).expect("the epoch is open");
        open.floor = open.floor.max(floor);
        open
    }

    /// Removes the epochs through `up_to`, and releases their handovers.
    fn close(&mut self, up_to: u64, states: &mut Runs<char>) {
        for (_, mut epoch) in self.epochs.extract_if(..=up_to, |_, _| true) {
            epoch.release(0..u64::MAX, states);
        }
    }
}

/// Stores where the messages of a run came from, as their route and the offset to their numbers
/// there.
fn record_origin(queue: QueueId, run: OriginRun, block: &mut Block) {
    let Some(span) = Span::counted(queue, run.first, run.count) else {
        return;
    };

    let origin = Change::Origin {
        route: Hex(run.tag),
        origin_offset: run.value.wrapping_sub(run.first).cast_signed(),
    };
    block.change(span, origin);
}

pub(super) struct Lanes {
    lanes: Table<Lane>,
    /// New states by sequence number. They are written last, when messages that have left are
    /// already deleted.
    states: BTreeMap<QueueId, Runs<char>>,
}

impl Lanes {
    pub(super) async fn read(reader: &mut Reader) -> Result<Lanes, Error> {
        Ok(Lanes {
            lanes: Table::read(reader).await?,
            states: BTreeMap::new(),
        })
    }

    pub(super) fn write(&mut self, block: &mut Block) {
        self.lanes.write(block);

        for (queue, states) in std::mem::take(&mut self.states) {
            for run in states.iter_from(0) {
                let span = Span::new(queue, run.first, run.keys().end - 1);
                block.change(span, Change::State { state: run.tag });
            }
        }
    }

    pub(super) fn apply(&mut self, id: LaneId, op: LaneOp, block: &mut Block) {
        let states = self.states.entry(id.queue).or_default();
        match op {
            LaneOp::Open { epoch, label } => self.open(id, epoch, label),

            LaneOp::Leave {
                epoch,
                floor,
                handovers,
            } => self.lanes.update(&id, |lane| {
                let open = lane.raise_floor(epoch, floor);
                for run in handovers {
                    open.hand_over(run, states);
                }
            }),
            LaneOp::Release { epoch, numbers } => {
                self.lanes.update(&id, |lane| {
                    // A floor of 0 raises nothing, and only looks the epoch up.
                    lane.raise_floor(epoch, 0).release(numbers, states)
                });
            }

            LaneOp::Arrive {
                epoch,
                floor,
                origins,
            } => {
                self.lanes.update(&id, |lane| {
                    lane.raise_floor(epoch, floor);
                });
                for run in origins {
                    record_origin(id.queue, run, block);
                }
            }

            LaneOp::Close { up_to } => self.lanes.update(&id, |lane| lane.close(up_to, states)),
            LaneOp::Forget => {
                if let Some(mut lane) = self.lanes.remove(&id) {
                    lane.close(u64::MAX, states);
                }
            }
        }
    }

    /// Makes `epoch` the lane's current one, creating the lane if necessary. Its other epochs stay
    /// open.
    fn open(&mut self, id: LaneId, epoch: u64, label: Bytes) {
        let mut epochs = match self.lanes.remove(&id) {
            Some(lane) => lane.epochs,
            None => BTreeMap::new(),
        };
        epochs.entry(epoch).or_default();

        self.lanes.insert(Lane {
            queue: id.queue.0,
            outgoing: id.role == LaneRole::Source,
            peer: Hex(id.peer.0),
            peer_queue: id.peer_queue.0,
            epoch,
            label: Hex(label),
            epochs,
        });
    }

    /// Ends the queue's handovers. Its lanes keep their epochs and floors.
    pub(super) fn on_queue_deleted(&mut self, queue: QueueId) {
        let ids = LaneId::first_of(queue)..LaneId::first_of(QueueId(queue.0 + 1));
        for mut lane in self.lanes.remove_range(ids) {
            for epoch in lane.epochs.values_mut() {
                epoch.handovers = Handovers::default();
            }
            self.lanes.insert(lane);
        }
    }

    pub(super) fn recover(&self) -> impl Iterator<Item = Recovered> {
        self.lanes.range(..).map(|lane| {
            let open = lane.epochs.iter().map(|(&epoch, open)| RecoveredEpoch {
                epoch,
                floor: open.floor,
                handovers: open.handovers.0.iter_from(0).cloned().collect(),
            });

            Recovered::Lane(Box::new(RecoveredLane {
                id: lane.key(),
                epoch: lane.epoch,
                label: lane.label.0.clone(),
                open: open.collect(),
            }))
        })
    }
}
