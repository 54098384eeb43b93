//! The lender's side of loans. A *loan* records that another node may hold messages that this queue
//! has lent. Loans are stored, so that newer messages do not overtake the lent ones after a
//! restart.

use super::Visit;
use super::gathering::is_silent;
use crate::lanes::pairing::Pairing;
use crate::lanes::restrictions::{Flow, Intake};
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
    /// The borrower may hold lent messages now.
    is_open: bool,
    /// The messages were lent for the borrower's exclusive consumer.
    is_exclusive: bool,
    /// The loan has been open since before the broker started, so it is unknown which groups the
    /// borrower has.
    is_recovered: bool,
    /// Other consumers have competed with the borrower's since the loan was opened.
    is_shared: bool,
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
                is_shared: false,
            };
            let queue_lanes = self.by_queue.entry(queue).or_default();
            let Loans(loans) = &mut queue_lanes.ordering.get_or_insert_default().loans;
            loans.insert(node, loan);
            self.shared.visit_schedule.push(queue);
        }
    }
}

impl Loans {
    /// Opens a loan to `node`. Must be called in the turn in which the messages are sent, so that
    /// the loan is stored in the same batch.
    pub(in crate::lanes) fn on_lent(
        &mut self,
        env: &mut Env<'_>,
        node: BrokerId,
        is_exclusive: bool,
    ) {
        let is_recovered = self.0.get(&node).is_some_and(|loan| loan.is_recovered);
        let is_shared = self.is_shared(node);
        let before = self.0.insert(
            node,
            Loan {
                is_open: true,
                is_exclusive,
                is_recovered,
                is_shared,
            },
        );

        let is_stored = before.is_some_and(|loan| loan.is_exclusive == is_exclusive);
        if !is_stored {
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

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the messages lent to a node have no single order with the others anyway.
    pub(super) fn is_shared(&self, node: BrokerId) -> bool {
        self.0.get(&node).is_some_and(|loan| loan.is_shared)
    }

    /// Returns whether a node that has had consumers is out of contact, so that they may still be waiting.
    pub(super) fn has_absent_borrower(&self, visit: &Visit<'_, '_>) -> bool {
        self.0.keys().any(|node| {
            let has_reported = visit
                .node(*node)
                .is_some_and(|to| to.latest_report().is_some());
            !has_reported || is_silent(visit.env.cx, *node)
        })
    }

    /// Marks the open loans whose consumers are not the only ones. `served` are the nodes that have any.
    pub(super) fn note_sharing(&mut self, visit: &Visit<'_, '_>, served: &[BrokerId]) {
        let has_several = self.open().count() > 1;
        for (node, loan) in self.0.iter_mut().filter(|(_, loan)| loan.is_open) {
            loan.is_shared |= has_several
                || served.iter().any(|other| other != node)
                || visit.latest_report(*node).has_rivals;
        }
    }

    /// Returns the nodes that may hold lent messages.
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

    /// Closes the loans of nodes that hold no messages, or deletes all loans if `ends_all` is set.
    ///
    /// A closed loan stays stored while its node has consumers, so that the next message needs no
    /// write to reopen it.
    pub(super) fn update(&mut self, visit: &mut Visit<'_, '_>, ends_all: bool) {
        self.0.retain(|&node, loan| {
            // A loan closes when the node holds no lent message and none is on its way there.
            let is_empty = |to: &Pairing| {
                to.has_reported(|report| !report.holds)
                    || matches!(
                        to.remote.refusal,
                        Some(LaneRefusal::NotFound | LaneRefusal::Gone)
                    )
            };
            if visit.node(node).is_some_and(is_empty) {
                let in_transit = visit.queue_lanes.moving_to(node).unwrap_or(0);
                let is_believed =
                    !visit.env.has_lent_to(node) || visit.queue_lanes.trusts_borrower(node);
                if in_transit == 0 && is_believed {
                    loan.is_open = false;
                }
            }
            if !loan.is_open {
                loan.is_recovered = false;
                loan.is_shared = false;
            }

            // Delete a loan that is no longer needed, and free the node's message groups.
            let is_in_use = visit.node(node).is_some_and(Pairing::has_demand)
                && (!loan.is_exclusive || visit.latest_report(node).exclusive.is_some());
            let has_groups = visit
                .env
                .queue()
                .is_some_and(|queue| queue.indexed().peers().any(|peer| peer == node));
            let has_left = visit.has_left(node) && !visit.env.has_lent_to(node);
            let stays = (loan.is_open || is_in_use) && !ends_all && !has_left;
            if !stays {
                let key = (visit.env.id, node).encode();
                visit.env.cx.storage.set_meta(MetaKind::Loan, key, None);
                if has_groups {
                    visit.env.release_groups(node);
                }
            }

            for restrictions in visit.restrictions_for(node) {
                restrictions.report.lends = stays;
            }
            stays
        });
    }

    /// Holds back the messages that could overtake lent ones, and accepts lent messages that come
    /// back.
    pub(super) fn restrain(&self, visit: &mut Visit<'_, '_>) {
        // A loan from before the restart may cover any group, so only its borrower may claim
        // groups. With several such loans, no node may.
        let mut recovered = self.0.iter().filter(|(_, loan)| loan.is_recovered);
        visit.gate.claimant = match (recovered.next(), recovered.next()) {
            (None, _) => Claimant::Anyone,
            (Some((node, _)), None) => Claimant::Peer(*node),
            _ => Claimant::Nobody,
        };

        let queue = visit.env.queue();
        for pairing in visit
            .queue_lanes
            .pairings
            .iter_mut()
            .filter(|pairing| pairing.is_node())
        {
            let node = pairing.session.peer();
            let returns = pairing.has_reported(|report| report.returns);
            let is_open = self.is_open(node) == Some(true);

            // A group that has lost its consumer on the borrower can be reassigned only when the
            // borrower holds no messages. So they are recalled, and no more are sent.
            let has_orphans = is_open
                && queue.is_some_and(|queue| queue.indexed().orphaned_groups_ms(node).is_some());
            pairing.restrictions.report.recalls |= has_orphans;
            if returns {
                pairing.restrictions.intake = Intake::Returned;
            }

            let awaits_report = is_open && pairing.latest_report().is_none();
            if (returns || has_orphans || awaits_report)
                && pairing.restrictions.flow != Flow::Bypassed
            {
                pairing.restrictions.flow = Flow::Withheld;
            }
        }
    }
}
