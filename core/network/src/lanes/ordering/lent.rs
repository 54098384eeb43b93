//! Tells a home which of its lent messages are consumed. It keeps the others, and delivers them again
//! if their borrower is lost.

use super::loans::Loans;
use super::{Role, Visit};
use crate::lanes::Env;
use crate::lanes::queue_lanes::QueueLanes;
use packhorse_engine::mail::Session;
use packhorse_lane::Phase;
use packhorse_lane::wire::{Frame, LaneRefusal};
use packhorse_model::{BrokerId, Sequence};
use packhorse_queue::{Borrowed, Reclaim};
use packhorse_store::loan_lane;
use std::ops::Range;

/// The most ranges in a frame. The last one then covers all further messages.
const MAX_RANGES: usize = 4_096;
/// A list with more ranges than this is sent at most every [`LONG_LIST_MS`].
const SHORT_LIST: usize = 64;
const LONG_LIST_MS: u64 = 20;
const ALL: Range<Sequence> = 0..Sequence::MAX;

impl Env<'_> {
    /// Returns whether the queue keeps any entry for `borrower`.
    pub(in crate::lanes) fn has_lent_to(&self, borrower: BrokerId) -> bool {
        let lane = loan_lane(self.id, borrower);
        self.queue()
            .is_some_and(|queue| queue.lanes().handovers(lane).next().is_some())
    }

    /// Returns whether the queue keeps the entry with this sequence number for `borrower`.
    pub(in crate::lanes) fn is_lent_to(&self, borrower: BrokerId, sequence: Sequence) -> bool {
        let lane = self
            .queue()
            .and_then(|queue| queue.lanes().loan_lane_of(sequence));
        lane.is_some_and(|lane| lane.peer == borrower)
    }

    /// Removes the entries in these ranges that the queue keeps for `borrower`.
    pub(in crate::lanes) fn release_lent(
        &mut self,
        borrower: BrokerId,
        ranges: impl IntoIterator<Item = Range<Sequence>>,
    ) {
        if self.has_lent_to(borrower) {
            let lane = loan_lane(self.id, borrower);
            self.queues.change(self.cx, self.id, |queue, turn, _| {
                for range in ranges {
                    queue.lanes_mut().release_lent(lane, range, turn);
                }
            });
        }
    }

    pub(super) fn release_all_lent(&mut self, borrower: BrokerId) {
        self.release_lent(borrower, [ALL]);
    }

    /// Makes the entries in a range available again that the queue keeps for `borrower`. Returns how many
    /// they are.
    pub(in crate::lanes) fn reclaim_lent(
        &mut self,
        borrower: BrokerId,
        range: Range<Sequence>,
        how: Reclaim<'_>,
    ) -> u64 {
        if !self.has_lent_to(borrower) {
            return 0;
        }

        let lane = loan_lane(self.id, borrower);
        let reclaimed = self.queues.change(self.cx, self.id, |queue, turn, out| {
            queue.lanes_mut().reclaim_lent(lane, range, how, turn, out)
        });
        reclaimed.map_or(0, |sequences| sequences.len() as u64)
    }

    /// Takes back all that was lent to a node which has lost its data, and returns how many messages that are.
    pub(in crate::lanes) fn reclaim_from_lost(&mut self, borrower: BrokerId) -> u64 {
        let count = self.reclaim_lent(borrower, ALL, Reclaim::InDoubt);
        if count > 0 {
            self.warn(&format!(
                "{count} messages are available again because the node that had borrowed them has \
                 lost them, and may be delivered twice"
            ));
        }
        count
    }
}

impl Visit<'_, '_> {
    /// Ends the keeping of messages whose loans have ended.
    pub(super) fn end_lent(&mut self, loans: &Loans) {
        let lanes = self.env.queue().map(|queue| queue.lanes().loan_lanes());
        for borrower in lanes.into_iter().flatten().map(|lane| lane.peer) {
            if self.has_lost_its_queue(borrower) {
                self.env.reclaim_from_lost(borrower);
            } else if loans.is_open(borrower) != Some(true) {
                self.env.release_all_lent(borrower);
            } else {
                self.queue_lanes.release_consumed(self.env, borrower);
            }
        }
    }

    /// Returns whether the queue to which messages were lent is gone, with its node or by a restore.
    fn has_lost_its_queue(&self, borrower: BrokerId) -> bool {
        let lanes = &self.queue_lanes;
        match self.node(borrower) {
            Some(to) => to.remote_exists && to.is_same_generation() && lanes.lane_of(to).is_none(),
            // While a lane is left, the node has yet to be abandoned, which also counts the messages.
            None => {
                self.has_left(borrower)
                    && lanes.outgoing.iter().all(|lane| lane.id.peer != borrower)
            }
        }
    }

    /// Tells the home which of its messages this node has, if that has changed.
    pub(super) fn report_borrowed(&mut self, home: BrokerId) {
        let pairings = self.queue_lanes.pairings.iter_mut();
        let Some(to) = pairings
            .filter(|to| to.is_node() && to.session.peer() == home && to.remote_exists)
            .max_by_key(|to| to.session.id)
        else {
            return;
        };
        let reports = &mut to.reports;
        if reports.sent_borrowed.len() > SHORT_LIST
            && !self
                .env
                .has_reached(reports.borrowed_sent_ms + LONG_LIST_MS)
        {
            return;
        }
        let Some(queue) = self.env.queue() else {
            return;
        };

        let mut ranges = Vec::from_iter(Borrowed(queue).ranges(home));
        ranges.sort_unstable();
        if ranges.len() > MAX_RANGES {
            ranges.truncate(MAX_RANGES);
            ranges[MAX_RANGES - 1].1 = Sequence::MAX;
        }

        if ranges != reports.sent_borrowed {
            reports.sent_borrowed.clone_from(&ranges);
            reports.borrowed_sent_ms = self.env.now_ms();
            let target = to.remote_id;
            let frame = Frame::Borrowed { target, ranges };
            self.env.shared.outlets.send(Some(to.session.id), &frame);
        }
    }
}

impl QueueLanes {
    /// Returns whether the queue keeps the messages that a node confirms now. A home that moves does not,
    /// because it would have to hold its whole backlog in memory.
    pub(in crate::lanes) fn keeps_lent_to(&self, node: BrokerId) -> bool {
        self.ordering.as_ref().is_some_and(|ordering| {
            matches!(&ordering.role, Role::Home(home) if home.successor() != Some(node))
                && ordering.loans.is_open(node) == Some(true)
        })
    }

    /// Returns whether a borrower can be believed that it no longer has a message. A node that was restored
    /// from a backup lacks later ones without having consumed them, and its lane does not attach.
    pub(super) fn trusts_borrower(&self, node: BrokerId) -> bool {
        let Some(to) = self.pairing_to_node(node) else {
            return false;
        };
        self.lane_of(to).is_some_and(|at| {
            let lane = &self.outgoing[at];
            match lane.source().phase() {
                Phase::Active => lane.session == Some(to.session.id),
                Phase::Conflict(_) => false,
                _ => to.remote.refusal == Some(LaneRefusal::Draining),
            }
        })
    }

    /// Takes in the ranges of lent messages that a borrower still has.
    pub(in crate::lanes) fn on_borrowed(
        &mut self,
        env: &mut Env<'_>,
        from: &Session,
        ranges: Vec<(Sequence, Sequence)>,
    ) {
        if let Some(pairing) = self.pairing(from.id) {
            pairing.reports.heard_borrowed = Some(ranges);
            self.release_consumed(env, from.peer());
        }
    }

    /// Removes the lent messages outside a borrower's latest list, once that can be believed.
    fn release_consumed(&mut self, env: &mut Env<'_>, node: BrokerId) {
        // The list of an older session may lack messages that a newer one has confirmed.
        let Some(newest) = self.pairing_to_node(node).map(|to| to.session.id) else {
            return;
        };
        if env.has_lent_to(node) && !self.trusts_borrower(node) {
            return;
        }
        let heard = self
            .pairing(newest)
            .and_then(|to| to.reports.heard_borrowed.take());
        let Some(ranges) = heard else { return };

        let mut start = 0;
        let ends = ranges.into_iter().chain([(Sequence::MAX, 0)]);
        let gaps = ends.filter_map(|(first, end)| {
            let gap = start..first;
            start = start.max(end);
            (!gap.is_empty()).then_some(gap)
        });
        env.release_lent(node, gaps);
    }
}
