//! What the consumers on each other node were last known to wait for.
//!
//! A queue that drops its oldest keeps messages beyond its limit for them. That must not end because
//! their node is silent, this one restarts, or the queue's home moves. It ends when their node reports
//! less.

use packhorse_engine::mail::Members;
use packhorse_model::{BrokerId, SortedMap};

/// Stands for the credit of a node that has yet to report.
const UNKNOWN: u64 = u64::MAX;

#[derive(Debug, Default)]
pub(super) struct LastCredit {
    /// Has no zeros.
    by_node: SortedMap<BrokerId, u64>,
}

impl LastCredit {
    pub(super) fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    pub(super) fn has(&self, node: BrokerId) -> bool {
        self.by_node.contains_key(&node)
    }

    pub(super) fn total(&self) -> u16 {
        let credits = self.by_node.values().copied();
        let total = credits.fold(0, u64::saturating_add);
        u16::try_from(total).unwrap_or(u16::MAX)
    }

    pub(super) fn set(&mut self, node: BrokerId, credit: u64) {
        if credit == 0 {
            self.by_node.remove(&node);
        } else {
            self.by_node.insert(node, credit);
        }
    }

    /// Notes that a node's consumers may be waiting for any number of messages.
    pub(super) fn set_unknown(&mut self, node: BrokerId) {
        self.set(node, UNKNOWN);
    }

    pub(super) fn clear(&mut self) {
        self.by_node = SortedMap::new();
    }

    /// Forgets the nodes that have left the cluster.
    pub(super) fn forget_removed(&mut self, members: &Members) {
        if members.is_complete {
            self.by_node
                .retain(|node, _| members.others.contains_key(node));
        }
    }
}
