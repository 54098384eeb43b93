//! The other nodes' leases, and the position up to which they let changes be acknowledged.
//!
//! Here a lease counts from when this node applied its proposal or granted its extension, which is
//! after its holder sent it.

use crate::{Lease, NodeState, Operation, State};
use packhorse_lane::wire::Extension;
use packhorse_model::{BrokerId, SortedMap};
use std::collections::VecDeque;

/// A lease lasts one part in this many longer for others, which allows for clocks of unequal speed.
const DRIFT_DIVISOR: u64 = 24;
/// The same for claims. It also leaves the holder time to close its connections.
const CLAIMS_DRIFT_DIVISOR: u64 = 14;

/// Until `ends_ms`, a node may be current with only the changes up to `position` in force.
#[derive(Debug)]
struct Term {
    position: u64,
    ends_ms: u64,
}

#[derive(Debug, Default)]
struct Other {
    run: u64,
    sequence: u64,
    lease: Lease,
    /// The position that the node has reported to be in force.
    reported: u64,
    /// Ascending by position and by time.
    terms: VecDeque<Term>,
    /// When the node's claims can be expired.
    expiry_ms: Option<u64>,
    /// A request has waited for the node's claims since its last renewal.
    is_wanted: bool,
    /// When the node last renewed its lease, as far as this one has seen.
    renewed_ms: u64,
    /// The position of the node's removal. Once it has that in force, it relies on no lease.
    removal: Option<u64>,
}

impl Other {
    fn renew(&mut self, node: &NodeState, position: u64, now_ms: u64) {
        // Only an unlimited lease outlives its run.
        if node.run != self.run && self.lease != Lease::Unlimited {
            self.terms.clear();
        }

        self.renewed_ms = now_ms;
        self.is_wanted = false;

        let after = |ms: u64, divisor: u64| now_ms.saturating_add(ms).saturating_add(ms / divisor);
        let mut ends_ms = u64::MAX;
        if let Lease::Limited {
            current_ms,
            claims_ms,
        } = node.lease
        {
            ends_ms = after(current_ms, DRIFT_DIVISOR);
            self.expiry_ms = Some(after(claims_ms, CLAIMS_DRIFT_DIVISOR));
        }

        // The node has cut its longer leases down to this one, so they merge with it.
        let mut term = Term { position, ends_ms };
        while let Some(last) = self
            .terms
            .pop_back_if(|last| last.ends_ms >= ends_ms || last.position >= position)
        {
            term.position = term.position.min(last.position);
        }
        self.terms.push_back(term);
    }

    /// Returns the position up to which this node holds back no acknowledgement.
    fn allowed(&self) -> u64 {
        let knows_removal = self
            .removal
            .is_some_and(|position| position <= self.reported);
        match self.terms.front() {
            Some(term) if !knows_removal => term.position.max(self.reported),
            _ => u64::MAX,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct OtherLeases {
    nodes: SortedMap<BrokerId, Other>,
}

impl OtherLeases {
    /// Starts from a state whose history is unknown. Any lease may have just begun, and any earlier
    /// one may still run.
    pub(super) fn of_snapshot(state: &State, own: BrokerId, now_ms: u64) -> OtherLeases {
        let mut leases = OtherLeases::default();
        leases.observe(state, own, now_ms);
        for term in leases.nodes.values_mut().flat_map(|other| &mut other.terms) {
            term.position = 0;
        }
        leases
    }

    /// Takes in the state after each proposal.
    pub(super) fn observe(&mut self, state: &State, own: BrokerId, now_ms: u64) {
        for (&id, node) in state.nodes().iter().filter(|(id, _)| **id != own) {
            let other = self.nodes.entry(id).or_insert_with(|| Other {
                renewed_ms: now_ms,
                ..Other::default()
            });
            if node.sequence == other.sequence && node.lease == other.lease {
                continue;
            }

            other.expiry_ms = None;
            other.removal = None;
            if node.lease != Lease::None {
                other.renew(node, state.last_change(), now_ms);
            } else if state.is_member(id) || other.lease == Lease::Unlimited {
                other.terms.clear();
            } else {
                other.removal = Some(state.last_change());
            }

            other.run = node.run;
            other.sequence = node.sequence;
            other.lease = node.lease;
            other.reported = other.reported.max(node.applied);
        }
    }

    /// Counts a node's lease anew. Returns false if the state has another one, or if this node may
    /// have proposed its expiry.
    pub(super) fn extend(
        &mut self,
        state: &State,
        id: BrokerId,
        extension: Extension,
        now_ms: u64,
    ) -> bool {
        let (Some(node), Some(other)) = (state.node(id), self.nodes.get_mut(&id)) else {
            return false;
        };

        let lease = Lease::Limited {
            current_ms: extension.current_ms,
            claims_ms: extension.claims_ms,
        };
        let is_known =
            state.log_id() == extension.log_id && node.run == extension.run && node.lease == lease;
        let holds_claims = other.expiry_ms.is_some_and(|at_ms| now_ms < at_ms);
        if !is_known || !holds_claims {
            return false;
        }

        other.renew(node, state.last_change(), now_ms);
        true
    }

    /// Counts all limited leases anew. Nobody needs the answer of a node that has no lease, so such a
    /// node must do this before each entry.
    pub(super) fn assume_extensions(&mut self, state: &State, now_ms: u64) {
        for (id, other) in self.nodes.iter_mut() {
            if let Some(node) = state.node(*id)
                && matches!(node.lease, Lease::Limited { .. })
            {
                other.renew(node, state.last_change(), now_ms);
            }
        }
    }

    pub(super) fn on_report(&mut self, node: BrokerId, in_force: u64) {
        if let Some(other) = self.nodes.get_mut(&node) {
            other.reported = other.reported.max(in_force);
        }
    }

    pub(super) fn reported(&self, node: BrokerId) -> u64 {
        self.nodes.get(&node).map_or(0, |other| other.reported)
    }

    pub(super) fn may_be_current(&self, node: BrokerId, now_ms: u64) -> bool {
        let last_term = self.nodes.get(&node).and_then(|other| other.terms.back());
        last_term.is_some_and(|term| now_ms < term.ends_ms)
    }

    pub(super) fn renewed_ms(&self, node: BrokerId) -> Option<u64> {
        Some(self.nodes.get(&node)?.renewed_ms)
    }

    pub(super) fn want_claims(&mut self, node: BrokerId) {
        if let Some(other) = self.nodes.get_mut(&node) {
            other.is_wanted = true;
        }
    }

    /// Returns the longest read lease among the other nodes' limited leases.
    pub(super) fn longest_current_ms(&self) -> u64 {
        let current_ms = |other: &Other| match other.lease {
            Lease::Limited { current_ms, .. } => current_ms,
            Lease::None | Lease::Unlimited => 0,
        };
        self.nodes.values().map(current_ms).max().unwrap_or(0)
    }

    pub(super) fn has_unlimited(&self) -> bool {
        self.nodes
            .values()
            .any(|other| other.lease == Lease::Unlimited)
    }

    /// Drops the leases that have run out. Returns the position up to which applied changes are
    /// acknowledged.
    pub(super) fn acknowledged(&mut self, now_ms: u64) -> u64 {
        for other in self.nodes.values_mut() {
            let ended = other.terms.partition_point(|term| term.ends_ms <= now_ms);
            other.terms.drain(..ended);
        }
        self.nodes
            .values()
            .map(Other::allowed)
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Returns the operations that end the claims of nodes that have been silent for too long. The
    /// claims of clients stay for `grace_ms`, unless a request waits for them.
    pub(super) fn expiries(
        &self,
        state: &State,
        grace_ms: u64,
        now_ms: u64,
    ) -> impl Iterator<Item = Operation> {
        let is_due = move |node: BrokerId, other: &Other| {
            let has_run_out = other.expiry_ms.is_some_and(|at_ms| at_ms <= now_ms);
            let is_spared = || {
                !other.is_wanted
                    && now_ms < other.renewed_ms + grace_ms
                    && state.has_claims_of_clients(node)
            };
            has_run_out && !is_spared()
        };

        self.nodes
            .iter()
            .filter(move |(node, other)| is_due(**node, other))
            .map(|(&node, other)| Operation::Expire {
                node,
                sequence: other.sequence,
            })
    }

    /// Returns the times at which leases and claims run out.
    pub(super) fn deadlines(&self, grace_ms: u64) -> impl Iterator<Item = u64> {
        self.nodes
            .values()
            .flat_map(move |other| {
                [
                    other.terms.front().map(|term| term.ends_ms),
                    other.expiry_ms,
                    other.expiry_ms.map(|_| other.renewed_ms + grace_ms),
                ]
            })
            .flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::{node_id, proposal};
    use crate::{Command, Kind};
    use packhorse_lane::wire::Wire;

    const GRACE_MS: u64 = 60_000;

    /// Node 0's view of node 1.
    #[derive(Default)]
    struct Observer {
        state: State,
        leases: OtherLeases,
    }

    impl Observer {
        /// Node 1 takes a lease at time 0 and position 1. Position 2 is a change by node 0.
        fn after_change(lease: Lease) -> Observer {
            let mut observer = Observer::default();
            observer.apply(1, lease, Command::new().add_node(node_id(1), "b"), 0);
            observer.apply(0, lease, Command::new().put(Kind::Queue, "q", ""), 0);
            observer
        }

        fn expiries(&self, now_ms: u64) -> usize {
            self.leases.expiries(&self.state, GRACE_MS, now_ms).count()
        }

        fn apply(&mut self, node: usize, lease: Lease, command: Command, now_ms: u64) {
            let mut next = proposal(&self.state, node, command);
            next.lease = lease;
            self.state.apply(&next.encode()).unwrap();
            self.leases.observe(&self.state, node_id(0), now_ms);
        }
    }

    #[test]
    fn a_change_waits_only_for_leases_from_before_it() {
        let mut observer = Observer::after_change(Lease::DEFAULT);
        observer.apply(1, Lease::DEFAULT, Command::new(), 2_000);

        assert_eq!(observer.leases.acknowledged(2_499), 1);
        assert_eq!(observer.leases.acknowledged(2_500), 2);
        assert_eq!(observer.expiries(9_499), 0);
        assert_eq!(observer.expiries(9_500), 1);
    }

    #[test]
    fn the_claim_of_a_client_stays_until_the_grace_ends_or_a_request_waits_for_it() {
        let mut observer = Observer::after_change(Lease::DEFAULT);
        let claim = Command::new().claim(Kind::ClientId, "id", "");
        observer.leases.want_claims(node_id(1));
        observer.apply(1, Lease::DEFAULT, claim, 0);
        assert_eq!(observer.expiries(GRACE_MS - 1), 0);
        assert_eq!(observer.expiries(GRACE_MS), 1);

        observer.leases.want_claims(node_id(1));
        assert_eq!(observer.expiries(7_499), 0);
        assert_eq!(observer.expiries(7_500), 1);
    }

    #[test]
    fn an_unlimited_lease_yields_only_to_a_report() {
        let mut observer = Observer::after_change(Lease::Unlimited);
        observer.apply(1, Lease::Unlimited, Command::new(), 10);
        assert_eq!(observer.leases.acknowledged(1 << 40), 1);

        observer.leases.on_report(node_id(1), 2);
        assert_eq!(observer.leases.acknowledged(1 << 40), 2);
    }

    #[test]
    fn an_unlimited_lease_ends_with_the_limited_one_that_replaces_it() {
        let mut observer = Observer::after_change(Lease::Unlimited);
        observer.apply(1, Lease::DEFAULT, Command::new(), 60_000);

        assert_eq!(observer.leases.acknowledged(62_499), 1);
        assert_eq!(observer.leases.acknowledged(62_500), u64::MAX);
    }

    #[test]
    fn a_removed_node_is_waited_for_until_it_knows() {
        let mut observer = Observer::after_change(Lease::DEFAULT);
        observer.apply(0, Lease::DEFAULT, Command::new().remove_node(node_id(1)), 0);
        assert_eq!(observer.leases.acknowledged(0), 1);

        observer.leases.on_report(node_id(1), 3);
        assert_eq!(observer.leases.acknowledged(0), u64::MAX);
    }
}
