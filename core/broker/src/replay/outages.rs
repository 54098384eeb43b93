//! Knows which nodes have stopped answering a job's calls.

use packhorse_model::{BrokerId, SortedMap};

/// How long a node may fail to answer before it counts as down. That allows for a restart.
const DOWN_AFTER_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(super) struct Outages {
    /// When the first of each node's consecutive calls failed, in monotonic milliseconds.
    since_ms: SortedMap<BrokerId, u64>,
}

impl Outages {
    pub(super) fn on_answer(&mut self, node: BrokerId) {
        self.since_ms.remove(&node);
    }

    pub(super) fn on_failure(&mut self, node: BrokerId, now_ms: u64) {
        self.since_ms.entry(node).or_insert(now_ms);
    }

    pub(super) fn is_down(&self, node: BrokerId, now_ms: u64) -> bool {
        let since_ms = self.since_ms.get(&node);
        since_ms.is_some_and(|since_ms| since_ms + DOWN_AFTER_MS <= now_ms)
    }
}
