//! Remembers which branches the other nodes have recently begun. Each record is a *sighting*.
//!
//! While a node is unreachable, a start of an xid that it was seen to begin is a join or a replay,
//! and must not create a second branch here. Any other xid is new and may start.

use super::wire::WireXid;
use packhorse_catalog::{Mode, stable_hash};
use packhorse_engine::context::Context;
use packhorse_engine::mail::Caller;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap, SortedSet, Xid};

/// A node announces its branches again after this many starts, so that the long-lived ones stay
/// known.
pub(super) const STARTS_PER_ANNOUNCEMENT: usize = 1 << 15;
pub(super) const MAX_ANNOUNCED: usize = 1 << 15;
/// The number of a node's sightings after which its previous generation is dropped.
const GENERATION: usize = STARTS_PER_ANNOUNCEMENT + MAX_ANNOUNCED;
/// How long after its start a branch that vanished in a restart counts as rolled back.
const LOST_MS: u64 = 600_000;

pub(super) fn hash(xid: &Xid) -> u64 {
    stable_hash(&WireXid(xid.clone()).encode())
}

#[derive(Clone, Copy, Debug)]
struct Sighting {
    incarnation: u64,
    at_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Sightings {
    /// The sightings of each node, by the hash of the xid. They are kept in two generations,
    /// current and previous, so that old ones can be dropped all at once.
    by_node: SortedMap<BrokerId, [SortedMap<u64, Sighting>; 2]>,
    /// The nodes that have been reachable in this run, and so have announced their branches.
    met: SortedSet<BrokerId>,
    /// When this run first knew of other nodes, in monotonic milliseconds.
    since_ms: Option<u64>,
}

impl Sightings {
    pub(super) fn insert(&mut self, cx: &Context, caller: Caller, hash: u64) {
        let [current, previous] = self.by_node.entry(caller.node).or_default();
        if current.len() >= GENERATION {
            *previous = std::mem::take(current);
        }
        current.insert(
            hash,
            Sighting {
                incarnation: caller.incarnation,
                at_ms: cx.now.mono_ms(),
            },
        );
    }

    pub(super) fn on_members_changed(&mut self, cx: &Context) {
        self.by_node
            .retain(|node, _| cx.members.others.contains_key(node));

        self.since_ms.get_or_insert(cx.now.mono_ms());
        for (node, member) in cx.members.others.iter() {
            if member.path.is_some() {
                self.met.insert(*node);
            }
        }
    }

    /// Returns whether a restart cannot have cost this node the sighting of a branch that is still
    /// open. That is so when it has met every running node, or such branches have timed out.
    pub(super) fn are_complete(&self, cx: &Context) -> bool {
        let timeout_ms = match cx.config.transactions.branch_timeout_ms {
            0 => LOST_MS,
            timeout_ms => timeout_ms,
        };
        let have_timed_out = self
            .since_ms
            .is_some_and(|since_ms| cx.now.mono_ms() - since_ms >= timeout_ms);
        let has_stopped = |node| {
            cx.catalog
                .state()
                .node(node)
                .is_some_and(|state| state.is_stopped)
        };

        // During an upgrade, stops are not recorded, and older nodes know no incomplete answer.
        have_timed_out
            || cx.mode() == Mode::Upgrading
            || cx
                .members
                .others
                .keys()
                .all(|node| self.met.contains(node) || has_stopped(*node))
    }

    fn find(&self, hash: u64) -> impl Iterator<Item = (BrokerId, Sighting)> {
        self.by_node.iter().filter_map(move |(node, generations)| {
            let sighting = generations.iter().find_map(|seen| seen.get(&hash))?;
            Some((*node, *sighting))
        })
    }

    /// Returns the nodes that were seen to begin the branch.
    pub(super) fn nodes(&self, xid: &Xid) -> Vec<BrokerId> {
        self.find(hash(xid)).map(|(node, _)| node).collect()
    }

    /// Returns whether a node has restarted since it began the branch.
    pub(super) fn predates_restart(&self, cx: &Context, xid: &Xid) -> bool {
        self.find(hash(xid)).any(|(node, seen)| {
            let path = cx.members.others.get(&node).and_then(|member| member.path);
            path.is_some_and(|path| path.incarnation != seen.incarnation)
                && cx.now.mono_ms() < seen.at_ms + LOST_MS
        })
    }
}
