//! Finds the nodes that need a [fence](crate::fence), from local durations alone.
//!
//! A node begins a proposal only after its previous one has committed, and lets no request in it
//! time out for [`overdue_after_ms`]. If the previous one follows a proposal of this node in the log, that
//! time cannot have started before this node sent its own.

use super::pace::MAX_MEASURED_MS;
use crate::{Lease, State, fence};
use packhorse_model::{BrokerId, SortedMap};

/// Returns for how long after a node can have begun a proposal its clients are known to be waiting.
/// `lease` is that of its previous proposal, and is longer on a slow node.
fn trust_ms(lease: Lease) -> u64 {
    match lease {
        Lease::Limited { current_ms, .. } => current_ms.clamp(Lease::CURRENT_MS, MAX_MEASURED_MS),
        Lease::None | Lease::Unlimited => Lease::CURRENT_MS,
    }
}

/// Returns the same time for the proposer. The difference allows for clocks of unequal speed.
pub(super) fn overdue_after_ms(lease: Lease) -> u64 {
    trust_ms(lease) * 25 / 24
}

/// An applied proposal of this node.
#[derive(Clone, Copy, Debug)]
struct OwnProposal {
    /// Counts from 1.
    number: u64,
    sent_ms: u64,
}

#[derive(Debug, Default)]
struct Watch {
    sequence: u64,
    /// The node's next proposal has begun after this one was sent.
    follows: Option<OwnProposal>,
    trust_ms: u64,
    is_connected: bool,
    /// The number of the last own proposal that may have been sent before the node was disconnected.
    /// If the node has crashed, its clients stopped waiting then.
    last_before_loss: u64,
}

impl Watch {
    fn is_trusted(&self, now_ms: u64) -> bool {
        self.follows.is_some_and(|own| {
            now_ms < own.sent_ms + self.trust_ms && self.last_before_loss < own.number
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Fences {
    others: SortedMap<BrokerId, Watch>,
    last_own: Option<OwnProposal>,
}

impl Fences {
    /// Takes in the state after each proposal.
    pub(super) fn observe(&mut self, state: &State, own: BrokerId) {
        for (&id, node) in state.nodes().iter().filter(|(id, _)| **id != own) {
            let watch = self.others.entry(id).or_default();
            if watch.sequence != node.sequence {
                watch.sequence = node.sequence;
                watch.follows = self.last_own;
                watch.trust_ms = trust_ms(node.lease);
            }
        }
    }

    pub(super) fn on_own_proposal(&mut self, sent_ms: u64) {
        let number = self.next_number();
        self.last_own = Some(OwnProposal { number, sent_ms });
    }

    fn next_number(&self) -> u64 {
        self.last_own.map_or(1, |own| own.number + 1)
    }

    /// Takes in the reports of all connected nodes.
    pub(super) fn on_reports(&mut self, reports: &[(BrokerId, u64)]) {
        let in_flight = self.next_number();
        for (id, watch) in self.others.iter_mut() {
            let is_connected = reports.iter().any(|(node, _)| node == id);
            if watch.is_connected && !is_connected {
                watch.last_before_loss = in_flight;
            }
            watch.is_connected = is_connected;
        }
    }

    /// Returns the members whose commands may still apply although nobody waits for them.
    pub(super) fn suspects(&self, state: &State, now_ms: u64) -> impl Iterator<Item = BrokerId> {
        self.others
            .iter()
            .filter(move |(id, watch)| !watch.is_trusted(now_ms) && can_fence(state, **id))
            .map(|(id, _)| *id)
    }
}

fn can_fence(state: &State, id: BrokerId) -> bool {
    // The first proposal of a run has no requests. A node with an unlimited lease is one of two
    // voters, so no fence could commit without it.
    let may_propose = state.node(id).is_some_and(|node| {
        node.sequence > 0 && !node.is_stopped && node.lease != Lease::Unlimited
    });
    may_propose && state.is_member(id) && !fence::is_set(state, id)
}
