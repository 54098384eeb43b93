//! Coordinates a count, purge or deletion of a queue across the nodes of a cluster.
//!
//! Each node holds a *part* of a queue. A [`Coordinator`] says which nodes to ask, keeps their
//! results, and decides what those mean for its [`Scope`]. Its user sends the calls, because their
//! format depends on who asks: the broker's services use a [`Gather`](crate::gather::Gather), and the
//! management API forwards its request, so that each node checks and audits it.

use crate::context::Context;
use crate::mail::QueueCounts;
use packhorse_catalog::{Condition, Lease};
use packhorse_model::BrokerId;

/// What is done to a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Each node counts its part.
    Count,
    /// Each node changes its own part, as in a purge or a move. A failure undoes nothing on the others.
    Change,
    /// Each node counts its part, and then one command deletes the queue on all of them.
    Delete {
        /// The queue is deleted even if it has messages or consumers.
        force: bool,
    },
}

/// The nodes that an operation is meant for, which decides whether it can do without a silent one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope<Node> {
    /// One node.
    Node(Node),
    /// The nodes that answer.
    Reachable,
    /// The nodes that hold a lease, and so may be serving clients.
    Leased,
    /// As `Leased`, and the nodes within the grace period after a lease, whose clients may return.
    RecentlyLeased,
    /// Every member of the cluster.
    All,
}

/// What a node reports of its part of a queue.
pub trait Part {
    /// Returns the messages that the node has counted or removed.
    fn messages(&self) -> u64;

    /// Returns the node's consumers of the queue.
    fn consumers(&self) -> u64;
}

/// A [`Part`] without further details.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// See [`Part::messages`].
    pub messages: u64,
    /// See [`Part::consumers`].
    pub consumers: u64,
}

impl Part for Counts {
    fn messages(&self) -> u64 {
        self.messages
    }

    fn consumers(&self) -> u64 {
        self.consumers
    }
}

impl Part for QueueCounts {
    fn messages(&self) -> u64 {
        self.messages
    }

    fn consumers(&self) -> u64 {
        self.consumers
    }
}

/// The result of an operation on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeResult<P> {
    /// The node has counted or changed its part.
    Done(P),
    /// The node has begun a change, and continues on its own.
    Running,
    /// The node does not have the queue.
    Absent,
    /// The node has refused the call, or has stopped before the end.
    Failed,
    /// The node has not answered. It may still have acted on the call.
    Silent,
}

impl<P: Part> NodeResult<P> {
    /// Returns whether the result leaves open what the node holds.
    pub fn is_unknown(&self) -> bool {
        matches!(self, NodeResult::Failed | NodeResult::Silent)
    }

    fn may_be_in_use(&self) -> bool {
        match self {
            NodeResult::Done(part) => part.messages() > 0 || part.consumers() > 0,
            NodeResult::Absent => false,
            NodeResult::Running | NodeResult::Failed | NodeResult::Silent => true,
        }
    }
}

/// What the results of the nodes mean for an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision<Node> {
    /// A count or a change has covered its scope. A deletion may go ahead.
    Proceed,
    /// The scope needs this node, which has not done its part. A deletion must not go ahead.
    Incomplete(Node),
    /// The deletion is meant for this node, and would destroy what other nodes may be using. The
    /// queue must stay, and only this node's part is purged.
    PurgeInstead(Node),
}

/// One operation, and its result on each node. `Node` is a broker id or a node's name.
#[derive(Clone, Debug)]
pub struct Coordinator<Node, P> {
    operation: Operation,
    scope: Scope<Node>,
    results: Vec<(Node, NodeResult<P>)>,
}

impl<Node: Clone + PartialEq, P: Part> Coordinator<Node, P> {
    /// Selects the nodes to ask from all `members`. Each is silent until its result is recorded.
    pub fn new(operation: Operation, scope: Scope<Node>, members: Vec<Node>) -> Self {
        let nodes = match (operation, &scope) {
            (Operation::Count | Operation::Change, Scope::Node(node)) => vec![node.clone()],
            // A deletion ends the queue everywhere, so it concerns all nodes in any scope.
            _ => members,
        };

        let results = nodes.into_iter().map(|node| (node, NodeResult::Silent));
        Coordinator {
            operation,
            scope,
            results: results.collect(),
        }
    }

    /// Returns the nodes to ask.
    pub fn nodes(&self) -> Vec<Node> {
        self.results.iter().map(|(node, _)| node.clone()).collect()
    }

    /// Records the result of a node, in place of any earlier one.
    pub fn record(&mut self, node: Node, result: NodeResult<P>) {
        // Silent nodes move to the end, so that a decision names the one that was missed first.
        if matches!(result, NodeResult::Silent) {
            self.results.retain(|(known, _)| *known != node);
        }

        match self.results.iter_mut().find(|(known, _)| *known == node) {
            Some((_, earlier)) => *earlier = result,
            None => self.results.push((node, result)),
        }
    }

    /// Returns the nodes that have counted or changed their parts, with their reports.
    pub fn parts(&self) -> impl Iterator<Item = (&Node, &P)> {
        self.results
            .iter()
            .filter_map(|(node, result)| match result {
                NodeResult::Done(part) => Some((node, part)),
                _ => None,
            })
    }

    /// Returns the nodes that have not answered, in the order in which that was recorded.
    pub fn silent(&self) -> impl Iterator<Item = &Node> {
        self.results
            .iter()
            .filter(|(_, result)| matches!(result, NodeResult::Silent))
            .map(|(node, _)| node)
    }

    /// Returns whether any node has not answered.
    pub fn has_silent(&self) -> bool {
        self.silent().next().is_some()
    }

    /// Returns whether no node has failed or is silent, whether or not the scope needs it.
    pub fn is_complete(&self) -> bool {
        !self.results.iter().any(|(_, result)| result.is_unknown())
    }

    /// Returns the sum of the messages in all reported parts.
    pub fn messages(&self) -> u64 {
        let counts = self.parts().map(|(_, part)| part.messages());
        counts.fold(0, u64::saturating_add)
    }

    /// Decides without knowledge of leases, and so assumes that every node holds one.
    pub fn decide(&self) -> Decision<Node> {
        self.decide_with(|_| true)
    }

    fn decide_with(&self, is_leased: impl Fn(&Node) -> bool) -> Decision<Node> {
        for (node, result) in &self.results {
            let is_missing = match result {
                NodeResult::Silent => self.needs(node, &is_leased),
                NodeResult::Failed => self.operation == Operation::Change,
                NodeResult::Done(_) | NodeResult::Running | NodeResult::Absent => false,
            };
            if is_missing {
                return Decision::Incomplete(node.clone());
            }
        }

        // Without force, the deletion itself fails if any node uses the queue.
        if let (Operation::Delete { force: true }, Scope::Node(meant)) =
            (self.operation, &self.scope)
        {
            let mut others = self.results.iter().filter(|(node, _)| node != meant);
            if others.any(|(_, result)| result.may_be_in_use()) {
                return Decision::PurgeInstead(meant.clone());
            }
        }
        Decision::Proceed
    }

    /// Returns whether the operation cannot do without the answer of a node.
    fn needs(&self, node: &Node, is_leased: impl Fn(&Node) -> bool) -> bool {
        match self.scope {
            // A deletion also reaches the named node if that is down, by way of the log.
            Scope::Node(_) => !matches!(self.operation, Operation::Delete { .. }),
            Scope::Reachable => false,
            Scope::Leased | Scope::RecentlyLeased => is_leased(node),
            Scope::All => true,
        }
    }
}

impl<P: Part> Coordinator<BrokerId, P> {
    /// Decides by the leases in this node's catalog. If [`Scope::Leased`] lacks a node, this also
    /// asks the log to end that node's lease, so that a later attempt can proceed.
    pub fn decide_by_leases(&self, cx: &mut Context) -> Decision<BrokerId> {
        let has_grace = self.scope == Scope::RecentlyLeased;
        let decision = self.decide_with(|&node| {
            node == cx.storage.broker_id()
                || cx.catalog.state().lease(node) != Lease::None
                || (has_grace && cx.log.is_within_grace(node, cx.now.mono_ms()))
        });

        if let (Decision::Incomplete(node), Scope::Leased) = (&decision, &self.scope) {
            cx.want_claims_of(*node);
        }
        decision
    }

    /// Returns the conditions of a deletion's command: no node that was passed over for lack of a
    /// lease has got one since.
    pub fn conditions(&self) -> Vec<Condition> {
        match self.scope {
            Scope::Leased | Scope::RecentlyLeased => {
                self.silent().copied().map(Condition::NoLease).collect()
            }
            Scope::Node(_) | Scope::Reachable | Scope::All => Vec::new(),
        }
    }
}
