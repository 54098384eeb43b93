//! Operations of lanes, and what recovery returns of them.
//!
//! These operations only do a lane's bookkeeping. Messages enter and leave queues through the
//! ordinary operations in the same batch, which makes both atomic: an arrival is [`Op::Enqueue`]
//! with [`LaneOp::Arrive`], and a completed handover is [`Op::Acknowledge`] with
//! [`LaneOp::Release`].

use crate::{Op, Run};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use packhorse_model::{BrokerId, LaneId, LaneRole, QueueId};

/// Returns the lane whose handovers are the entries that a queue keeps while it has lent them to
/// `borrower`. It carries no messages, and leads to the id that no queue has.
pub fn loan_lane(queue: QueueId, borrower: BrokerId) -> LaneId {
    LaneId {
        queue,
        role: LaneRole::Source,
        peer: borrower,
        peer_queue: QueueId(0),
    }
}

/// Returns whether a lane is one from [`loan_lane`].
pub fn is_loan_lane(lane: LaneId) -> bool {
    lane == loan_lane(lane.queue, lane.peer)
}

/// The state of entries that were handed to a peer without an answer so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handover {
    /// The entries are withheld from consumers. A restart neither flags them as redelivered nor
    /// keeps them as suspects.
    Moving,
    /// The entries were taken back, although the peer may have them too. They are ordinary entries,
    /// and may be gone.
    InDoubt,
}

/// Maps consecutive numbers of an epoch to sequence numbers of the source queue.
pub type HandoverRun = Run<Handover>;

/// Maps consecutive sequence numbers of a queue to those in the messages' first queue. The tag is
/// their route.
pub type OriginRun = Run<Bytes>;

/// A change to one end of a lane. A lane outlives its queue, whose deletion only ends the
/// handovers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LaneOp {
    /// Creates the lane if necessary, and makes `epoch` its current epoch, open and with floor 0
    /// unless it is open already. At a target, this is the fence.
    Open {
        /// The new epoch.
        epoch: u64,
        /// Replaces the lane's label, which the store does not interpret.
        label: Bytes,
    },
    /// The source issues numbers.
    Leave {
        /// An open epoch.
        epoch: u64,
        /// Raises the epoch's floor: all lower numbers are issued.
        floor: u64,
        /// The persistent entries. A run replaces what was recorded for its numbers.
        handovers: Vec<HandoverRun>,
    },
    /// The source ends handovers, because the peer has the entries or because they are reclaimed.
    Release {
        /// Their epoch.
        epoch: u64,
        /// Their numbers. Unknown numbers are ignored.
        numbers: Range<u64>,
    },
    /// The target has stored or skipped all numbers below `floor`.
    Arrive {
        /// An open epoch.
        epoch: u64,
        /// Raises the epoch's floor.
        floor: u64,
        /// Origins of persistent entries that this batch has added before. An origin is removed
        /// with its entry.
        origins: Vec<OriginRun>,
    },
    /// Drops epochs with their floors and handovers. The number of the current epoch is kept.
    Close {
        /// The highest epoch to drop.
        up_to: u64,
    },
    /// Drops the lane.
    Forget,
}

impl Op {
    /// Returns the operation that applies `op` to `lane`.
    pub fn lane(lane: LaneId, op: LaneOp) -> Op {
        Op::Lane(Box::new((lane, op)))
    }
}

/// A recovered end of a lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredLane {
    /// The lane.
    pub id: LaneId,
    /// The epoch of the last [`LaneOp::Open`].
    pub epoch: u64,
    /// The label of the last [`LaneOp::Open`].
    pub label: Bytes,
    /// The open epochs, ascending.
    pub open: Vec<RecoveredEpoch>,
}

/// An open epoch of a recovered lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredEpoch {
    /// The epoch.
    pub epoch: u64,
    /// All lower numbers were issued (at a source), or stored or skipped (at a target).
    pub floor: u64,
    /// Unanswered handovers in maximal runs, ascending.
    pub handovers: Vec<HandoverRun>,
}
