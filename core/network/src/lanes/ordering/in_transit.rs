//! Keeps messages from overtaking those that were in transit when the queue's home changed.
//!
//! A node cannot tell whether such a message has arrived until its target answers. If it has not,
//! it becomes available here again, and must reach the new home before the node's later messages.

use super::loans::Loans;
use super::{Role, Visit};
use crate::lanes::outgoing::Outgoing;
use crate::lanes::queue_lanes::QueueLanes;
use packhorse_engine::context::Context;
use packhorse_lane::Phase;
use packhorse_model::BrokerId;
use packhorse_queue::Queue;

/// Where a node of a queue with a home sends messages in its present role.
#[derive(Clone, Copy)]
pub(super) enum Targets<'a> {
    /// A follower sends only to the home.
    Home(BrokerId),
    /// The home sends only to the nodes with an open loan.
    Borrowers(&'a Loans),
}

impl<'a> Targets<'a> {
    /// Returns the targets of a role, or `None` if the queue has no home that could serve it.
    pub(super) fn of(role: &Role, loans: &'a Loans) -> Option<Targets<'a>> {
        match role {
            Role::Follower { home, .. } => Some(Targets::Home(*home)),
            Role::Home(_) => Some(Targets::Borrowers(loans)),
            Role::NoHome | Role::Yielded => None,
        }
    }

    fn contains(self, node: BrokerId) -> bool {
        match self {
            Targets::Home(home) => node == home,
            Targets::Borrowers(loans) => loans.is_open(node) == Some(true),
        }
    }
}

impl QueueLanes {
    /// Returns the nodes other than `targets` to which messages are still in transit.
    pub(super) fn former_targets(
        &self,
        cx: &Context,
        queue: &Queue,
        targets: Targets<'_>,
    ) -> impl Iterator<Item = BrokerId> {
        self.outgoing
            .iter()
            .filter(move |lane| !targets.contains(lane.id.peer) && awaits_node(cx, queue, lane))
            .map(|lane| lane.id.peer)
    }
}

impl Visit<'_, '_> {
    /// Returns the nodes other than `targets` to which messages are still in transit.
    pub(super) fn former_targets(&self, targets: Targets<'_>) -> impl Iterator<Item = BrokerId> {
        self.env
            .queue()
            .into_iter()
            .flat_map(move |queue| self.queue_lanes.former_targets(self.env.cx, queue, targets))
    }

    /// Returns whether messages are still in transit to a node other than `targets`.
    pub(super) fn has_former_target(&self, targets: Targets<'_>) -> bool {
        self.former_targets(targets).next().is_some()
    }
}

/// Returns whether a lane has messages that another node has yet to confirm or refuse. Messages
/// that were reclaimed in doubt do not count, and a lane in conflict gets no answer.
fn awaits_node(cx: &Context, queue: &Queue, lane: &Outgoing) -> bool {
    lane.moving() > 0
        && lane.leads_to_node(cx)
        && !matches!(lane.source().phase(), Phase::Conflict(_))
        && queue.lanes().moving_on(lane.id) > 0
}
