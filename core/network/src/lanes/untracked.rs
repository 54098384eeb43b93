//! The nodes whose durable subscriptions exceed the limits on gossip. While there is one, no topic
//! can be routed.

use packhorse_engine::mail::SessionRef;
use packhorse_model::{BrokerId, SortedMap};

/// Beyond this many entries, only the source is remembered.
const MAX_ENTRIES: usize = 4096;

/// Where gossip comes from: a node and its session, or with `None` the database.
pub(super) type GossipSource = Option<(BrokerId, SessionRef)>;

/// Maps the id of such a node, and the id of the node that reported it, to the latest source of
/// that gossip. The first id is `None` beyond [`MAX_ENTRIES`], and the second for the database.
#[derive(Debug, Default)]
pub(super) struct Untracked(SortedMap<(Option<BrokerId>, Option<BrokerId>), GossipSource>);

impl Untracked {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that the gossip from `from` about `node` exceeds the limits. Returns whether the
    /// entry is new.
    pub(super) fn insert(&mut self, node: BrokerId, from: GossipSource) -> bool {
        let source = from.map(|(id, _)| id);
        let is_listed = self.0.len() < MAX_ENTRIES || self.0.contains_key(&(Some(node), source));
        let key = (is_listed.then_some(node), source);
        let latest = self.0.get(&key).map_or(from, |earlier| from.max(*earlier));
        self.0.insert(key, latest).is_none()
    }

    /// Removes nodes that have reported for themselves or were abandoned. Returns whether there
    /// were any.
    pub(super) fn remove_nodes(&mut self, is_gone: &dyn Fn(BrokerId) -> bool) -> bool {
        let removed = self
            .0
            .extract_if(.., |(node, _), _| node.is_some_and(is_gone));
        removed.count() > 0
    }

    /// Removes what the database has said. The caller must take in its current list next.
    pub(super) fn remove_stored(&mut self) {
        self.0.retain(|_, from| from.is_some());
    }

    /// Removes what a node said only on earlier sessions, once it has sent all that it knows on
    /// `session`. Returns whether there was anything.
    pub(super) fn remove_outdated(&mut self, source: BrokerId, session: SessionRef) -> bool {
        let removed = self.0.extract_if(.., |_, from| {
            from.is_some_and(|(id, heard_on)| id == source && heard_on < session)
        });
        removed.count() > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_model::{ConnectionId, ShardId};

    #[test]
    fn unlisted_nodes_count_until_their_source_no_longer_names_them() {
        let node = |number: usize| BrokerId((number as u128).to_be_bytes());
        let session = |number| SessionRef {
            connection: ConnectionId(number),
            shard: ShardId(0),
        };
        let mut untracked = Untracked::default();
        let source = node(0);
        for number in 1..=2 * MAX_ENTRIES {
            untracked.insert(node(number), Some((source, session(1))));
        }
        assert_eq!(untracked.0.len(), MAX_ENTRIES + 1);
        assert!(!untracked.insert(node(2 * MAX_ENTRIES), Some((source, session(2)))));
        assert!(untracked.remove_nodes(&|_| true));
        untracked.remove_stored();
        assert!(
            !untracked.remove_outdated(node(1), session(3)),
            "another node cannot speak for the source"
        );
        assert!(
            !untracked.remove_outdated(source, session(2)),
            "the source has repeated itself"
        );
        assert!(!untracked.is_empty());
        assert!(untracked.remove_outdated(source, session(3)) && untracked.is_empty());
    }
}
