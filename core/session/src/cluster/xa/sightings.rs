//! Remembers which branches the other nodes have recently begun. Each record is a *sighting*.
//!
//! While a node is unreachable, a start of an xid that it was seen to begin is a join or a replay,
//! and must not create a second branch here. Any other xid is new and may start.

use super::wire::WireXid;
use packhorse_catalog::stable_hash;
use packhorse_engine::context::Context;
use packhorse_engine::mail::Caller;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap, Xid};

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

/// The sightings of each node, by the hash of the xid. They are kept in two generations, current
/// and previous, so that old ones can be dropped all at once.
#[derive(Debug, Default)]
pub(super) struct Sightings(SortedMap<BrokerId, [SortedMap<u64, Sighting>; 2]>);

impl Sightings {
    pub(super) fn insert(&mut self, cx: &Context, caller: Caller, hash: u64) {
        let [current, previous] = self.0.entry(caller.node).or_default();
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

    pub(super) fn retain_members(&mut self, cx: &Context) {
        self.0
            .retain(|node, _| cx.members.others.contains_key(node));
    }

    fn find(&self, hash: u64) -> impl Iterator<Item = (BrokerId, Sighting)> {
        self.0.iter().filter_map(move |(node, generations)| {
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
