//! The drain of a queue with groups and without a home. All its messages go to one node, which
//! keeps each group whole.

use super::Visit;
use super::home::has_unsettled;
use super::loans::Loans;
use crate::lanes::restrictions::Flow;
use packhorse_model::BrokerId;
use packhorse_queue::Serving;
use std::cmp::Reverse;

#[derive(Debug, Default)]
pub(super) struct GroupDrain {
    /// The node that gets the messages. It changes only if that node leaves or refuses them.
    successor: Option<BrokerId>,
}

impl GroupDrain {
    /// While this node drains, pauses its consumers and pushes the messages to one successor.
    pub(super) fn update(&mut self, visit: &mut Visit<'_, '_>, loans: &Loans) {
        let queue = match visit.env.queue() {
            Some(queue) if visit.env.shared.draining && !visit.is_bridged() => queue,
            _ => {
                self.successor = None;
                return;
            }
        };
        let is_held_here = has_unsettled(queue);
        let borrower = loans.open().next();

        let accepts = |node| {
            visit
                .node(node)
                .is_none_or(|to| to.remote.refusal.is_none())
                && !visit.has_left(node)
        };
        let best = || {
            let nodes = visit.nodes().filter(|to| {
                queue.indexed().has_groups() && to.remote_exists && accepts(to.session.peer())
            });
            nodes
                .max_by_key(|to| (to.has_demand(), Reverse(to.session.peer())))
                .map(|to| to.session.peer())
        };
        // A borrower comes first, because it already has the earlier messages of its groups.
        if borrower.is_some() {
            self.successor = borrower;
        } else if !self.successor.is_some_and(accepts) {
            self.successor = best();
        }
        let Some(node) = self.successor else { return };

        // The remaining messages may follow the lent ones only when a single node has all of those,
        // and has agreed to keep them.
        let hands_over = loans.open().count() == 1 && accepts(node);
        let loans_are_settled =
            borrower.is_none() || (hands_over && visit.latest_report(node).takes_over);
        let is_ready = !is_held_here && loans_are_settled;

        visit.gate.serving = Serving::Paused;
        visit.withhold_all();
        for restrictions in visit.restrictions_for(node) {
            restrictions.report.hands_over = hands_over;
            restrictions.flow = if is_ready {
                Flow::Pushed
            } else {
                Flow::Withheld
            };
        }
    }
}
