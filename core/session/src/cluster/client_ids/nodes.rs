//! The exclusive ids of the other nodes, and how long those stay reserved for a node that is unreachable.

use packhorse_engine::context::Context;
use packhorse_engine::mail::{Caller, Path};
use packhorse_model::{BrokerId, SortedMap, SortedSet};

/// How long a node that reaches fewer than half of the nodes keeps its holders.
const FENCE_MS: u64 = 2_000;
/// How long the ids of a lost node stay reserved, and how long claims wait for a node whose ids are unknown.
const LEASE_MS: u64 = 5_000;
/// How long an answer lets this node keep its holders, from the time of the request. The rest of [`LEASE_MS`] is for
/// closing them.
const RENEWED_MS: u64 = 4_500;
/// Further ids of a node are not reserved, but exclusive claims still ask it.
const MAX_IDS_PER_NODE: usize = 1 << 20;

#[derive(Debug, Default)]
struct Node {
    path: Option<Path>,
    /// The monotonic time of the latest change of `path`, or of this node's return from a minority.
    since_ms: u64,
    was_reached: bool,
    /// The monotonic time of the latest request that it has answered. It counts as one when the node becomes known.
    renewed_ms: u64,
    /// It has announced its shutdown. A connection that merely ends can also mean a partition.
    has_stopped: bool,
    ids: SortedSet<String>,
    /// The incarnation and call number of its latest reset.
    reset: (u64, u64),
}

/// The members whose version knows of client ids on other nodes.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    nodes: SortedMap<BrokerId, Node>,
    fence_at_ms: Option<u64>,
}

impl Nodes {
    /// Follows the members, and returns those with a new path.
    pub(super) fn update(&mut self, cx: &Context) -> Vec<BrokerId> {
        let (now_ms, mut connected) = (cx.now.mono_ms(), Vec::new());
        self.nodes.retain(|id, _| {
            cx.members
                .others
                .get(id)
                .is_some_and(|member| !member.is_legacy)
        });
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
                (node.path, node.since_ms, node.was_reached) = (member.path, now_ms, true);
                node.has_stopped &= member.path.is_none_or(|path| path.relay.is_some());
                connected.extend(member.path.map(|_| *id));
            }
        }
        if self.margin() < 0 {
            self.fence_at_ms.get_or_insert(now_ms + FENCE_MS);
        } else if self.fence_at_ms.take().is_some() {
            // The nodes that are still unreachable may have had the majority until now.
            self.nodes
                .values_mut()
                .for_each(|node| node.since_ms = now_ms);
        }
        connected
    }

    /// Returns the number of nodes on this side, less that of the others.
    fn margin(&self) -> isize {
        1 + self
            .nodes
            .values()
            .map(|node| if node.path.is_some() { 1 } else { -1 })
            .sum::<isize>()
    }

    /// In a minority, returns the monotonic time at which the holders must close.
    pub(super) fn fence_at_ms(&self) -> Option<u64> {
        self.fence_at_ms
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    pub(super) fn are_all_reachable(&self) -> bool {
        self.nodes.values().all(|node| node.path.is_some())
    }

    pub(super) fn reachable(&self) -> impl Iterator<Item = BrokerId> {
        self.nodes
            .iter()
            .filter(|(_, node)| node.path.is_some())
            .map(|(id, _)| *id)
    }

    pub(super) fn has(&self, node: BrokerId, id: &str) -> bool {
        self.nodes
            .get(&node)
            .is_some_and(|node| node.ids.contains(id))
    }

    /// Returns whether this node may grant exclusive ids with the consent of the reachable nodes alone.
    pub(super) fn has_quorum(&self, now_ms: u64) -> bool {
        self.prevails()
            && self
                .nodes
                .values()
                .all(|node| node.was_reached || now_ms >= node.since_ms + LEASE_MS)
    }

    pub(super) fn renew(&mut self, node: BrokerId, asked_ms: u64) {
        self.nodes
            .entry(node)
            .and_modify(|node| node.renewed_ms = node.renewed_ms.max(asked_ms));
    }

    /// Returns the monotonic time after which a majority may have given this node up, even if its connections seem to be
    /// open. With two nodes there is no such majority.
    pub(super) fn lease_end_ms(&self) -> Option<u64> {
        let times = || self.nodes.values().map(|node| node.renewed_ms);
        let is_majority =
            |at_ms: &u64| times().filter(|other| other <= at_ms).count() * 2 > self.nodes.len() + 1;
        times()
            .filter(is_majority)
            .min()
            .map(|at_ms| at_ms + RENEWED_MS)
    }

    /// Returns whether the unreachable nodes cannot grant ids. A stopped node that starts again is a half at most, and
    /// has seen no node stop.
    fn prevails(&self) -> bool {
        let margin = self.margin();
        margin > 0
            || margin == 0
                && self
                    .nodes
                    .values()
                    .all(|node| node.path.is_some() || node.has_stopped)
    }

    /// Returns whether an unreachable node may still have a holder of the id.
    pub(super) fn is_reserved(&self, id: &str, now_ms: u64) -> bool {
        let mut lost = self
            .nodes
            .values()
            .filter(|node| node.path.is_none() && node.ids.contains(id));
        // Neither half of a cluster closes its holders.
        lost.any(|node| now_ms < node.since_ms + LEASE_MS || !self.prevails())
    }

    pub(super) fn note_stop(&mut self, node: BrokerId) {
        self.nodes
            .entry(node)
            .and_modify(|node| node.has_stopped = true);
    }

    /// Returns whether a request took an old path, and was overtaken by a reset.
    pub(super) fn is_stale(&self, caller: Caller) -> bool {
        let reset = self.nodes.get(&caller.node).map(|node| node.reset);
        reset.is_some_and(|(incarnation, number)| {
            incarnation == caller.incarnation && caller.number < number
        })
    }

    pub(super) fn reset(&mut self, caller: Caller) {
        let node = self.nodes.entry(caller.node).or_default();
        (node.ids, node.reset) = (SortedSet::new(), (caller.incarnation, caller.number));
    }

    pub(super) fn insert(&mut self, node: BrokerId, id: &str) {
        if let Some(node) = self
            .nodes
            .get_mut(&node)
            .filter(|node| node.ids.len() < MAX_IDS_PER_NODE)
        {
            node.ids.insert(id.into());
        }
    }

    pub(super) fn remove(&mut self, node: BrokerId, id: &str) {
        self.nodes
            .entry(node)
            .and_modify(|node| _ = node.ids.remove(id));
    }
}
