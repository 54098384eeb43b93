//! What the consumers on each other node were last known to wait for.
//!
//! A queue that drops its oldest keeps messages beyond its limit for them. That must not end because
//! their node is silent, this one restarts, or the queue's home moves. It ends when their node reports
//! less. A time to live spares them too, but only until the report has been in doubt for the grace
//! period of a silent node, because consumers would otherwise get messages of any age.

use packhorse_engine::mail::Members;
use packhorse_model::{BrokerId, SortedMap};

/// Stands for credit that may have any size.
pub(super) const UNKNOWN: u64 = u64::MAX;

#[derive(Debug, Default)]
struct NodeCredit {
    /// Is never 0.
    count: u64,
    /// Since when the count may be out of date.
    doubted_since_ms: Option<u64>,
    /// The node has reported credit or consumers. A mere assumption defers no expiry, or a delay queue would
    /// stall whenever a node is down.
    is_reported: bool,
}

#[derive(Debug, Default)]
pub(super) struct LastCredit {
    by_node: SortedMap<BrokerId, NodeCredit>,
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

        let credits = self.by_node.values().map(|credit| credit.count);
        let total = credits.fold(0, u64::saturating_add);
        u16::try_from(total).unwrap_or(u16::MAX)
    }

    /// Returns the time at which the last of the reports will have been in doubt for `grace_ms`.
    pub(super) fn stale_at_ms(&self, grace_ms: u64) -> u64 {
        let stale_at_ms = |credit: &NodeCredit| match credit.doubted_since_ms {
            Some(since_ms) => since_ms.saturating_add(grace_ms),
            None => u64::MAX,
        };
        let reported = self.by_node.values().filter(|credit| credit.is_reported);
        reported.map(stale_at_ms).max().unwrap_or(0)
    }

    /// Records what a node has just reported.
    pub(super) fn set(&mut self, node: BrokerId, count: u64) {
        if count == 0 {
            self.by_node.remove(&node);
            return;
        }

        let credit = NodeCredit {
            count,
            doubted_since_ms: None,
            is_reported: true,
        };
        self.by_node.insert(node, credit);
    }

    /// Notes that a node's consumers may be waiting for any number of messages.
    pub(super) fn set_unknown(&mut self, node: BrokerId) {
        self.by_node.entry(node).or_default().count = UNKNOWN;
    }

    /// Like [`LastCredit::set_unknown`], for a node that has consumers. One of them may be about to
    /// become the active one.
    pub(super) fn note_consumers(&mut self, node: BrokerId) {
        let credit = self.by_node.entry(node).or_default();
        credit.count = UNKNOWN;
        credit.is_reported = true;
    }

    /// Notes that each report is in doubt from now on, unless [`LastCredit::set`] renews it.
    pub(super) fn doubt_all(&mut self, now_ms: u64) {
        for credit in self.by_node.values_mut() {
            credit.doubted_since_ms.get_or_insert(now_ms);
        }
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
