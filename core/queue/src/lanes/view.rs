//! The calls for lanes that change a queue, other than the [departures](super::Departures).

use super::{Arrival, Arrivals, Arrived, Backlog, LaneCursor, Lanes, Receiver, Reclaim, Resolved};
use crate::context::Context;
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::{Effect, Turn};
use crate::marks::Marks;
use crate::matching::Contents;
use crate::relocate::Relocations;
use crate::transactions::Transactions;
use alloc::vec::Vec;
use core::ops::Range;
use packhorse_model::{BrokerId, LaneId, Origin, Sequence};
use packhorse_store::RecoveredLane;

/// Takes entries in from lanes, and ends the handovers of those that have left.
pub struct LanesMut<'a> {
    pub(crate) lanes: &'a mut Lazy<Lanes>,
    pub(crate) entries: &'a mut IndexedEntries,
    pub(crate) marks: &'a mut Marks,
    pub(crate) relocations: &'a mut Lazy<Relocations>,
    pub(crate) transactions: &'a Lazy<Transactions>,
}

impl LanesMut<'_> {
    /// Restores the handovers of a lane of this queue, after all entries.
    pub fn recover_lane(self, lane: &RecoveredLane, turn: &mut Turn<'_>) {
        self.lanes.recover_lane(self.entries, lane, turn);
    }

    /// Stores a message and raises the lane's floor in the same batch. Ignores the queue's limits.
    ///
    /// A message that comes home while its entry is still moving proves that the peer stored it,
    /// which ends that handover.
    pub fn arrive(self, arrival: Arrival, turn: &mut Turn<'_>) -> Arrived {
        let mut arrivals = Arrivals {
            lanes: self.lanes,
            entries: self.entries,
            marks: self.marks,
            turn,
            first_drawn: self.transactions.first_drawn(),
        };
        arrivals.arrive(arrival)
    }

    /// Returns whether a ready entry is `eligible`, which is called with its sequence number,
    /// length and origin.
    pub fn backlog(
        self,
        cursor: &mut LaneCursor,
        eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
    ) -> Backlog {
        cursor.backlog(self.entries, eligible)
    }

    /// As [`Self::backlog`], for the entries that the peer's selectors and groups allow. Also
    /// returns [`Backlog::Ready`] if the answer is unknown until the next dispatch.
    pub fn backlog_matching(
        self,
        peer: BrokerId,
        cursor: &mut LaneCursor,
        eligible: impl FnMut(Sequence, u64, Option<&Origin>) -> bool,
        contents: &mut dyn Contents,
        turn: &Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Backlog {
        cursor.backlog_matching(self.entries, peer, eligible, contents, turn, out)
    }

    /// Removes the entries that the peer has stored under these numbers. Does not force a flush.
    pub fn left(
        self,
        lane: LaneId,
        epoch: u64,
        numbers: Range<u64>,
        turn: &mut Turn<'_>,
    ) -> Resolved {
        self.lanes
            .left(self.entries, lane, epoch, numbers, Receiver::Node, turn)
    }

    /// As [`Self::left`], for any receiver.
    pub fn left_to(
        self,
        receiver: Receiver<'_>,
        lane: LaneId,
        epoch: u64,
        numbers: Range<u64>,
        turn: &mut Turn<'_>,
    ) -> Resolved {
        self.lanes
            .left(self.entries, lane, epoch, numbers, receiver, turn)
    }

    /// Removes the entries in a range that are lent over this [loan lane](packhorse_store::loan_lane).
    pub fn release_lent(self, lane: LaneId, range: Range<Sequence>, turn: &mut Turn<'_>) {
        self.lanes.release_lent(self.entries, lane, range, turn);
    }

    /// As [`Self::release_lent`], but takes the entries back, and returns their sequence numbers.
    pub fn reclaim_lent(
        self,
        lane: LaneId,
        range: Range<Sequence>,
        how: Reclaim<'_>,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Vec<Sequence> {
        let cx = &mut Context::new(self.entries, turn, out);
        self.lanes
            .reclaim_lent(cx, self.relocations, lane, range, how)
    }

    /// Takes entries back at their original positions, and returns their sequence numbers.
    pub fn reclaim(
        self,
        lane: LaneId,
        epoch: u64,
        numbers: Range<u64>,
        how: Reclaim<'_>,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Vec<Sequence> {
        let cx = &mut Context::new(self.entries, turn, out);
        self.lanes
            .reclaim(cx, self.relocations, lane, epoch, numbers, how)
    }

    /// Takes back the entries of all lanes, whether or not the peers have them.
    pub fn reclaim_all(self, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        // A mutable borrow allocates the lanes' state, so a queue without any must skip it.
        if let Some(lanes) = self.lanes.allocated() {
            let cx = &mut Context::new(self.entries, turn, out);
            lanes.reclaim_all(cx, self.relocations);
        }
    }

    /// Notes that the entry that has just arrived is from another node of the cluster.
    pub fn count_transfer_in(self) {
        // A transient queue has no record to wait for.
        let is_staged = !self.entries.id().is_transient();
        self.entries.counts_mut().on_transfer_in(is_staged);
    }

    /// Notes that this many of the entries that have left went to another node of the cluster.
    pub fn count_transfers_out(self, count: u64) {
        self.entries.counts_mut().transferred_out += count;
    }
}
