//! Tells the operator of a journal cluster that its quorum queues are not replicated.

use crate::links::Broker;
use packhorse_catalog::Mode;
use packhorse_engine::topology::located;
use packhorse_model::{QueueName, SortedSet};

/// Maximum queues that one run of a node names, so that an import does not flood the log.
const MAX_NAMED: usize = 20;

/// The queues that the log has named.
#[derive(Default)]
pub(super) struct QuorumWarnings(SortedSet<QueueName>);

impl QuorumWarnings {
    /// Logs a warning if `name` is a quorum queue whose messages are each on one node's disk.
    pub(super) fn check(&mut self, broker: &mut Broker<'_>, name: &QueueName) {
        let is_journal_cluster =
            broker.cx.mode() != Mode::Single && !broker.cx.network.shares_database;
        if !is_journal_cluster || !broker.topology.is_declared_as_quorum(name) {
            return;
        }
        if self.0.len() >= MAX_NAMED || !self.0.insert(name.clone()) {
            return;
        }

        let mut text = format!(
            "quorum queue {} is not replicated: each message has one copy, on one node. To \
             survive the loss of a disk, use a replica set or a replicated PostgreSQL. For one \
             order across nodes, give the queue the setting home",
            located(name.as_str())
        );
        if self.0.len() == MAX_NAMED {
            text.push_str(". Further quorum queues are not logged");
        }
        broker.cx.outbox.warn(text);
    }
}
