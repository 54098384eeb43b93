//! The nodes that may hold a queue's lent messages. They are recorded, so that a restart does not overtake those.

use super::Visit;
use crate::lanes::pairing::Pairing;
use crate::lanes::passage::{Flow, Intake};
use crate::lanes::{Env, Lanes};
use packhorse_engine::context::Context;
use packhorse_lane::wire::{LaneRefusal, Wire};
use packhorse_model::{BrokerId, QueueId, SortedMap};
use packhorse_queue::Claimant;
use packhorse_store::{Meta, MetaKind};

#[derive(Debug, Default)]
pub(in crate::lanes) struct Loans(SortedMap<BrokerId, Loan>);

#[derive(Debug)]
struct Loan {
    /// The node may have messages now.
    is_open: bool,
    /// They are for its exclusive consumer.
    is_exclusive: bool,
    /// It has been open since before this start, so it may include any group.
    is_recovered: bool,
}

impl Lanes {
    /// Takes in the stored record that a queue has lent messages to a node.
    pub fn recover_loan(&mut self, cx: &Context, meta: &Meta) {
        if let Ok((queue, node)) = <(QueueId, BrokerId)>::decode(&meta.key)
            && cx.owns(queue)
        {
            let loan = Loan {
                is_open: true,
                is_exclusive: meta.value.as_deref() == Some(&[1]),
                is_recovered: true,
            };
            self.stations
                .entry(queue)
                .or_default()
                .custody
                .get_or_insert_default()
                .loans
                .0
                .insert(node, loan);
            self.shared.agenda.push(queue);
        }
    }
}

impl Loans {
    /// Must be called in the turn in which the messages leave.
    pub(in crate::lanes) fn on_lent(
        &mut self,
        env: &mut Env<'_>,
        node: BrokerId,
        is_exclusive: bool,
    ) {
        let is_recovered = self.0.get(&node).is_some_and(|loan| loan.is_recovered);
        let before = self.0.insert(
            node,
            Loan {
                is_open: true,
                is_exclusive,
                is_recovered,
            },
        );
        if before.is_none_or(|loan| loan.is_exclusive != is_exclusive) {
            env.cx.storage.set_meta(
                MetaKind::Loan,
                (env.id, node).encode(),
                Some(is_exclusive.encode()),
            );
        }
    }

    /// Returns whether a node may have lent messages, or `None` if it has no loan.
    pub(in crate::lanes) fn is_open(&self, node: BrokerId) -> Option<bool> {
        self.0.get(&node).map(|loan| loan.is_open)
    }

    pub(super) fn open(&self) -> impl Iterator<Item = BrokerId> {
        self.0
            .iter()
            .filter(|(_, loan)| loan.is_open)
            .map(|(node, _)| *node)
    }

    pub(super) fn exclusive_borrower(&self) -> Option<BrokerId> {
        self.0
            .iter()
            .find(|(_, loan)| loan.is_exclusive)
            .map(|(node, _)| *node)
    }

    /// Closes the loans of nodes that hold nothing. A record stays while its node has consumers, which saves writes.
    pub(super) fn update(&mut self, visit: &mut Visit<'_, '_>, ends_all: bool) {
        self.0.retain(|&node, loan| {
            let is_empty = |to: &Pairing| {
                to.says(|it| !it.holds)
                    || matches!(
                        to.remote.refusal,
                        Some(LaneRefusal::NotFound | LaneRefusal::Gone)
                    )
            };
            loan.is_open &=
                !visit.node(node).is_some_and(is_empty) || visit.station.moving_to(node) > Some(0);
            loan.is_recovered &= loan.is_open;
            let is_in_use = visit.node(node).is_some_and(Pairing::has_demand)
                && (!loan.is_exclusive || visit.heard(node).exclusive.is_some());
            let has_groups = visit
                .env
                .queue()
                .is_some_and(|queue| queue.peers().any(|peer| peer == node));
            let stays = (loan.is_open || is_in_use) && !ends_all && !visit.has_left(node);
            if !stays {
                visit
                    .env
                    .cx
                    .storage
                    .set_meta(MetaKind::Loan, (visit.env.id, node).encode(), None);
                if has_groups {
                    visit.env.release_groups(node);
                }
            }
            visit
                .passages(node)
                .for_each(|passage| passage.report.lends = stays);
            stays
        });
    }

    /// Holds back what could overtake lent messages, and lets those return.
    pub(super) fn restrain(&self, visit: &mut Visit<'_, '_>) {
        let mut recovered = self.0.iter().filter(|(_, loan)| loan.is_recovered);
        visit.gate.claimant = match (recovered.next(), recovered.next()) {
            (None, _) => Claimant::Anyone,
            (Some((node, _)), None) => Claimant::Peer(*node),
            _ => Claimant::Nobody,
        };
        let queue = visit.env.queue();
        for pairing in visit
            .station
            .pairings
            .iter_mut()
            .filter(|pairing| pairing.is_node())
        {
            let (node, returns) = (pairing.session.peer(), pairing.says(|it| it.returns));
            let is_open = self.is_open(node) == Some(true);
            // Groups without a consumer are free only when the node holds nothing, so it gets nothing until then.
            let has_orphans =
                is_open && queue.is_some_and(|queue| queue.orphaned_groups_ms(node).is_some());
            pairing.passage.report.recalls |= has_orphans;
            if returns {
                pairing.passage.intake = Intake::Returned;
            }
            if (returns || has_orphans || is_open && pairing.heard().is_none())
                && pairing.passage.flow != Flow::Bypassed
            {
                pairing.passage.flow = Flow::Withheld;
            }
        }
    }
}
