//! The exclusive ids of the other nodes, and how long those stay reserved for a node that is
//! unreachable.

use packhorse_engine::context::Context;
use packhorse_engine::mail::{Caller, Path};
use packhorse_model::{BrokerId, SortedMap, SortedSet};

/// How long after finding itself in a minority a node closes the connections that hold exclusive,
/// chosen ids.
const FENCE_MS: u64 = 2_000;
/// How long the ids of a lost node stay reserved, and how long claims wait for a node whose ids are
/// unknown.
const LEASE_MS: u64 = 5_000;
/// How long this node's lease lasts, counted from the sending of a request that was answered. It is
/// shorter than [`LEASE_MS`], so that the holders have closed before other nodes grant their ids.
const RENEWED_MS: u64 = 4_500;
/// Maximum ids recorded for one node. Further ids are not reserved while the node is unreachable.
/// While it is reachable, exclusive claims ask it in any case.
const MAX_IDS_PER_NODE: usize = 1 << 20;

#[derive(Debug, Default)]
struct Node {
    /// The route to the node, or `None` while it is unreachable.
    path: Option<Path>,
    /// The monotonic time at which `path` last changed, or the local node last ceased to be in a
    /// minority.
    since_ms: u64,
    was_reached: bool,
    /// When the latest request that the node has answered was sent, in monotonic time. Initially,
    /// when the node became known.
    renewed_ms: u64,
    /// The node has announced its shutdown. A lost connection does not prove a shutdown, because
    /// the cause may be a partition.
    has_stopped: bool,
    ids: SortedSet<String>,
    /// The node's incarnation when it sent its latest `Reset`.
    reset_incarnation: u64,
    /// The call number of that `Reset`.
    reset_number: u64,
}

impl Node {
    fn is_reachable(&self) -> bool {
        self.path.is_some()
    }
}

/// The other members of the cluster, except those too old to support cluster-wide client ids.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    nodes: SortedMap<BrokerId, Node>,
    fence_at_ms: Option<u64>,
}

impl Nodes {
    /// Applies a change of the cluster's members. Returns the nodes that are reachable over a new
    /// path.
    pub(super) fn update(&mut self, cx: &Context) -> Vec<BrokerId> {
        let now_ms = cx.now.mono_ms();
        self.nodes.retain(|id, _| {
            cx.members
                .others
                .get(id)
                .is_some_and(|member| !member.is_legacy)
        });

        let mut connected = Vec::new();
        for (id, member) in cx
            .members
            .others
            .iter()
            .filter(|(_, member)| !member.is_legacy)
        {
            let node = self.nodes.entry(*id).or_insert_with(|| Node {
                since_ms: now_ms,
                renewed_ms: now_ms,
                ..Node::default()
            });
            if node.path != member.path {
                node.path = member.path;
                node.since_ms = now_ms;
                node.was_reached = true;
                if let Some(path) = member.path {
                    // Only a direct connection shows that a stopped node runs again.
                    if path.relay.is_none() {
                        node.has_stopped = false;
                    }
                    connected.push(*id);
                }
            }
        }

        if self.margin() < 0 {
            self.fence_at_ms.get_or_insert(now_ms + FENCE_MS);
        } else if self.fence_at_ms.take().is_some() {
            // This node was in a minority, so the nodes that are still unreachable may have had a
            // majority and kept their holders until now. Their reservations start again.
            for node in self.nodes.values_mut() {
                node.since_ms = now_ms;
            }
        }
        connected
    }

    /// Returns the number of reachable nodes, including this one, minus the number of unreachable
    /// nodes. It is negative in a minority.
    fn margin(&self) -> isize {
        let reachable_others = self.reachable().count() as isize;
        let unreachable = self.nodes.len() as isize - reachable_others;
        1 + reachable_others - unreachable
    }

    /// In a minority, returns the monotonic time at which the holders must close.
    pub(super) fn fence_at_ms(&self) -> Option<u64> {
        self.fence_at_ms
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    pub(super) fn are_all_reachable(&self) -> bool {
        self.nodes.values().all(|node| node.is_reachable())
    }

    pub(super) fn reachable(&self) -> impl Iterator<Item = BrokerId> {
        self.nodes
            .iter()
            .filter(|(_, node)| node.is_reachable())
            .map(|(id, _)| *id)
    }

    pub(super) fn has(&self, node: BrokerId, id: &str) -> bool {
        self.nodes
            .get(&node)
            .is_some_and(|node| node.ids.contains(id))
    }

    /// Returns whether this node may grant exclusive ids with the consent of the reachable nodes
    /// alone.
    pub(super) fn has_quorum(&self, now_ms: u64) -> bool {
        // The ids of a node that was never reached are unknown, so its lease must run out first.
        self.prevails()
            && self
                .nodes
                .values()
                .all(|node| node.was_reached || now_ms >= node.since_ms + LEASE_MS)
    }

    /// Records that a node has answered a request sent at `asked_ms`, which extends the lease.
    pub(super) fn renew(&mut self, node: BrokerId, asked_ms: u64) {
        if let Some(node) = self.nodes.get_mut(&node) {
            node.renewed_ms = node.renewed_ms.max(asked_ms);
        }
    }

    /// Returns the monotonic time at which this node's lease ends. By then a majority of the
    /// cluster has not answered for so long that it may soon grant this node's ids to others.
    ///
    /// Returns `None` in a cluster of two, where the other node alone is no majority.
    pub(super) fn lease_end_ms(&self) -> Option<u64> {
        let cluster_size = self.nodes.len() + 1;
        let renewals = || self.nodes.values().map(|node| node.renewed_ms);
        let is_majority_silent_since = |at_ms: &u64| {
            let silent_nodes = renewals().filter(|renewed_ms| renewed_ms <= at_ms).count();
            silent_nodes * 2 > cluster_size
        };

        let silent_since_ms = renewals().filter(is_majority_silent_since).min()?;
        Some(silent_since_ms + RENEWED_MS)
    }

    /// Returns whether only this side of the cluster can grant ids. That holds for a majority, and
    /// for exactly half of the nodes if all the others have announced their shutdown.
    ///
    /// If those others restart behind a partition, they cannot pass this test too: they are half of
    /// the nodes at most, and have seen no shutdown since their start.
    fn prevails(&self) -> bool {
        let margin = self.margin();
        if margin != 0 {
            return margin > 0;
        }
        self.nodes
            .values()
            .all(|node| node.is_reachable() || node.has_stopped)
    }

    /// Returns whether an unreachable node may still have a holder of the id.
    pub(super) fn is_reserved(&self, id: &str, now_ms: u64) -> bool {
        let mut lost = self
            .nodes
            .values()
            .filter(|node| !node.is_reachable() && node.ids.contains(id));
        // Only a minority closes its holders. So unless this side prevails, the lost node may keep
        // the id for longer than the lease.
        lost.any(|node| now_ms < node.since_ms + LEASE_MS || !self.prevails())
    }

    pub(super) fn note_stop(&mut self, node: BrokerId) {
        if let Some(node) = self.nodes.get_mut(&node) {
            node.has_stopped = true;
        }
    }

    /// Returns whether the caller sent this request before its latest `Reset`. A request can arrive
    /// that late when the path between the nodes changes.
    pub(super) fn is_stale(&self, caller: Caller) -> bool {
        self.nodes.get(&caller.node).is_some_and(|node| {
            node.reset_incarnation == caller.incarnation && caller.number < node.reset_number
        })
    }

    pub(super) fn reset(&mut self, caller: Caller) {
        let node = self.nodes.entry(caller.node).or_default();
        node.ids = SortedSet::new();
        node.reset_incarnation = caller.incarnation;
        node.reset_number = caller.number;
    }

    pub(super) fn insert(&mut self, node: BrokerId, id: &str) {
        if let Some(node) = self.nodes.get_mut(&node)
            && node.ids.len() < MAX_IDS_PER_NODE
        {
            node.ids.insert(id.into());
        }
    }

    pub(super) fn remove(&mut self, node: BrokerId, id: &str) {
        if let Some(node) = self.nodes.get_mut(&node) {
            node.ids.remove(id);
        }
    }
}
