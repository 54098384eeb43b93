//! Finds the nodes that need a [fence](crate::fence), from local durations alone.
//!
//! A node begins a proposal only after its previous one has committed, and lets no request in it
//! time out for [`overdue_after_ms`]. If the previous one follows a proposal of this node in the log, that
//! time cannot have started before this node sent its own. An extension of this node's lease tells
//! as much, and so does the answer of a node that has no proposal in flight.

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

#[derive(Debug, Default)]
struct Watch {
    sequence: u64,
    /// The node's next proposal has not begun before this time.
    begins_after_ms: Option<u64>,
    trust_ms: u64,
    is_connected: bool,
    /// When the node was last disconnected. If it has crashed, its clients stopped waiting then.
    lost_ms: Option<u64>,
}

impl Watch {
    fn is_trusted(&self, now_ms: u64) -> bool {
        self.lost_ms < self.begins_after_ms
            && self
                .begins_after_ms
                .is_some_and(|after_ms| now_ms < after_ms + self.trust_ms)
    }
}

#[derive(Debug, Default)]
pub(super) struct Fences {
    others: SortedMap<BrokerId, Watch>,
    /// This node has applied all that was committed before this time.
    read_ms: Option<u64>,
}

impl Fences {
    /// Takes in the state after each proposal.
    pub(super) fn observe(&mut self, state: &State, own: BrokerId) {
        for (&id, node) in state.nodes().iter().filter(|(id, _)| **id != own) {
            let watch = self.others.entry(id).or_default();
            if watch.sequence != node.sequence {
                watch.sequence = node.sequence;
                watch.begins_after_ms = watch.begins_after_ms.max(self.read_ms);
                watch.trust_ms = trust_ms(node.lease);
            }
        }
    }

    /// Notes that this node has applied its proposal or completed its extension of `sent_ms`.
    pub(super) fn on_log_read(&mut self, sent_ms: u64) {
        self.read_ms = self.read_ms.max(Some(sent_ms));
    }

    /// Notes that after `asked_ms`, a node had begun no proposal beyond `sequence`.
    pub(super) fn on_idle(&mut self, node: BrokerId, sequence: u64, asked_ms: u64) {
        if let Some(watch) = self.others.get_mut(&node)
            && sequence <= watch.sequence
        {
            watch.begins_after_ms = watch.begins_after_ms.max(Some(asked_ms));
        }
    }

    /// Takes in the reports of all connected nodes.
    pub(super) fn on_reports(&mut self, reports: &[(BrokerId, u64)], now_ms: u64) {
        for (id, watch) in self.others.iter_mut() {
            let is_connected = reports.iter().any(|(node, _)| node == id);
            if watch.is_connected && !is_connected {
                watch.lost_ms = Some(now_ms);
            }
            watch.is_connected = is_connected;
        }
    }

    /// Returns whether a node's proposal has been under way for twice as long as it is trusted. The
    /// node may still be current, because an extension of its lease needs no proposal.
    pub(super) fn is_stalled(&self, node: BrokerId, now_ms: u64) -> bool {
        let Some(watch) = self.others.get(&node) else {
            return false;
        };
        watch
            .begins_after_ms
            .is_some_and(|after_ms| after_ms + 2 * watch.trust_ms <= now_ms)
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
