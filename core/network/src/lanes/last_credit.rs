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
    /// Every other node has yet to report, and the members are not known yet.
    awaits_members: bool,
}

impl LastCredit {
    pub(super) fn is_empty(&self) -> bool {
        self.by_node.is_empty() && !self.awaits_members
    }

    pub(super) fn awaits_members(&self) -> bool {
        self.awaits_members
    }

    pub(super) fn has(&self, node: BrokerId) -> bool {
        self.by_node.contains_key(&node)
    }

    pub(super) fn total(&self) -> u16 {
        if self.awaits_members {
            return u16::MAX;
        }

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

    /// Like [`LastCredit::set_unknown`], for all other nodes.
    pub(super) fn set_all_unknown(&mut self) {
        self.awaits_members = true;
    }

    pub(super) fn clear(&mut self) {
        *self = LastCredit::default();
    }

    /// Forgets the nodes that have left the cluster, and adds those that were not known.
    pub(super) fn follow_members(&mut self, members: &Members) {
        if !members.is_complete {
            return;
        }

        if std::mem::take(&mut self.awaits_members) {
            for node in members.others.keys() {
                self.set_unknown(*node);
            }
        }
        self.by_node
            .retain(|node, _| members.others.contains_key(node));
    }
}
