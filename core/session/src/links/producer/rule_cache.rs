//! Remembers where the forwarding rules have sent a shard's latest forwarded message.
//!
//! Messages arrive in runs for one destination, so a single entry saves most lookups by name.

use packhorse_engine::topology::{Route, Topology};
use packhorse_model::QueueId;

#[derive(Debug, Default)]
pub(super) struct RuleCache {
    /// The queue or topic that the sender has addressed.
    source: Option<QueueId>,
    rules_version: u64,
    targets: Vec<QueueId>,
}

impl RuleCache {
    /// Returns whether the entry is for `source`, and no rule has changed since.
    #[inline]
    pub(super) fn is_for(&self, topology: &Topology, source: QueueId) -> bool {
        self.source == Some(source) && self.rules_version == topology.forwarding().version()
    }

    /// Replaces the entry. The targets must not depend on the message's content.
    pub(super) fn set(&mut self, topology: &Topology, source: QueueId, targets: &[Route]) {
        self.source = Some(source);
        self.rules_version = topology.forwarding().version();
        self.targets.clear();
        self.targets.extend(targets.iter().map(|route| route.queue));
    }

    /// Appends the current routes to the targets. Returns `false` if one of them was deleted.
    pub(super) fn append_routes(&self, topology: &Topology, routes: &mut Vec<Route>) -> bool {
        for &target in &self.targets {
            let Some(route) = topology.route(target) else {
                return false;
            };
            routes.push(route);
        }
        true
    }
}
