//! Lists the queues that have messages on a node that shuts down, and records them in the log.

use super::usage::count_messages;
use packhorse_catalog::{Mode, stable_hash};
use packhorse_engine::context::Context;
use packhorse_engine::holdings::{MAX_HOLDINGS, record};
use packhorse_engine::mail::{DefinitionsMail, Holding};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::Wire;
use packhorse_model::ShardId;

/// Takes this shard's step of [`DefinitionsMail::ListHoldings`].
pub(super) fn list(
    cx: &mut Context,
    topology: &Topology,
    queues: &QueueSet,
    mut holdings: Vec<Holding>,
) {
    for queue in queues.iter() {
        let messages = count_messages(queue).max(queue.in_doubt().into());
        if messages > 0
            && holdings.len() < MAX_HOLDINGS
            && let Some(key) = topology.key_of(queue.id())
        {
            holdings.push(Holding {
                key_hash: stable_hash(&key.encode()),
                messages,
            });
        }
    }

    if let Some(next) = cx.shard().0.checked_sub(1) {
        return cx.outbox.send(
            ShardId(next),
            DefinitionsMail::ListHoldings(holdings).into(),
        );
    }
    if cx.mode() == Mode::Log && cx.log.is_open() && !holdings.is_empty() {
        record(cx, holdings);
    }
    cx.stop_log();
}
