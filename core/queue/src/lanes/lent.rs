//! Keeps the persistent entries that a home has lent to another node, until they are consumed there.
//! If that node is lost, the home delivers them again.
//!
//! Such an entry stays `Moving`, under a handover of the borrower's [loan lane](loan_lane) whose number
//! is its sequence number. It counts against the queue's limits. Operators see only the borrower's copy.

use super::resolve::{Receiver, find_moving};
use super::{Lanes, Reclaim};
use crate::context::Context;
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::Turn;
use crate::relocate::Relocations;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use packhorse_model::{LaneId, Sequence};
use packhorse_store::{HandoverRun, LaneOp, Op, is_loan_lane, loan_lane};

/// The only epoch of a loan lane.
const EPOCH: u64 = 1;

impl Lanes {
    /// Returns how many lent entries the queue keeps, and the length of their contents.
    pub fn lent(&self) -> (u64, u64) {
        self.lent
    }

    /// Returns the lanes of the nodes that have borrowed those entries.
    pub fn loan_lanes(&self) -> Vec<LaneId> {
        let lanes = self.handovers.keys().map(|(lane, _)| *lane);
        lanes.filter(|lane| is_loan_lane(*lane)).collect()
    }

    /// Returns the loan lane of an entry, if it is lent.
    pub fn loan_lane_of(&self, sequence: Sequence) -> Option<LaneId> {
        self.handovers.iter().find_map(|(&(lane, _), runs)| {
            (is_loan_lane(lane) && runs.get(sequence).is_some()).then_some(lane)
        })
    }

    /// Records the entries that the peer of `from` has confirmed as lent.
    pub(super) fn keep_lent(&mut self, from: LaneId, runs: Vec<HandoverRun>, turn: &mut Turn<'_>) {
        let Some(floor) = runs.iter().map(|run| run.keys().end).max() else {
            return;
        };

        let lane = loan_lane(from.queue, from.peer);
        let epoch = EPOCH;
        if !self.handovers.contains_key(&(lane, epoch)) {
            let label = Bytes::new();
            turn.batch
                .push(Op::lane(lane, LaneOp::Open { epoch, label }));
        }

        for run in &runs {
            self.add_handover(lane, epoch, run.clone());
        }
        let leave = LaneOp::Leave {
            epoch,
            floor,
            handovers: runs,
        };
        turn.batch.push(Op::lane(lane, leave));
    }

    /// Removes the lent entries in a range.
    pub(crate) fn release_lent(
        &mut self,
        entries: &mut IndexedEntries,
        lane: LaneId,
        range: Range<Sequence>,
        turn: &mut Turn<'_>,
    ) {
        let left = self.left(entries, lane, EPOCH, range, Receiver::Node, turn);
        self.end_loans(lane, (left.count, left.bytes), turn);
    }

    /// Takes the lent entries in a range back, and returns their sequence numbers.
    pub(crate) fn reclaim_lent(
        &mut self,
        cx: &mut Context<'_, '_>,
        relocations: &mut Lazy<Relocations>,
        lane: LaneId,
        range: Range<Sequence>,
        how: Reclaim<'_>,
    ) -> Vec<Sequence> {
        let runs = self.handovers(lane).map(|(_, run)| run.keys());
        let lent = runs.flat_map(|run| run.start.max(range.start)..run.end.min(range.end));
        let length_of = |sequence| {
            let (level, place) = find_moving(&cx.entries.base, sequence);
            cx.entries.slot(level, place).packed.length()
        };
        let bytes = lent.map(length_of).sum();

        let reclaimed = self.reclaim(cx, relocations, lane, EPOCH, range.clone(), how);
        // No answer follows that could resolve a doubt.
        self.release(lane, EPOCH, range, cx.turn);
        self.end_loans(lane, (reclaimed.len() as u64, bytes), cx.turn);
        reclaimed
    }

    /// Subtracts entries that are no longer lent, and deletes their lane after the last one.
    fn end_loans(&mut self, lane: LaneId, (count, bytes): (u64, u64), turn: &mut Turn<'_>) {
        self.lent = (self.lent.0 - count, self.lent.1 - bytes);
        if count > 0 && !self.handovers.contains_key(&(lane, EPOCH)) {
            turn.batch.push(Op::lane(lane, LaneOp::Forget));
        }
    }

    /// Deletes the loan lanes of a queue that is deleted.
    pub(crate) fn forget_loan_lanes(&self, turn: &mut Turn<'_>) {
        for lane in self.loan_lanes() {
            turn.batch.push(Op::lane(lane, LaneOp::Forget));
        }
    }
}
