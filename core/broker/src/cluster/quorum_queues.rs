//! The standing alarm of a journal cluster whose applications expect replicated queues.

use packhorse_catalog::Mode;
use packhorse_engine::command::Alarm;
use packhorse_engine::context::Context;
use packhorse_engine::mail::REGISTRY;
use packhorse_engine::topology::{Topology, located};

/// Returns an alarm while a quorum queue exists whose messages are each on one node's disk. Only
/// the registry raises it.
pub(super) fn alarm(cx: &Context, topology: &Topology) -> Option<Alarm> {
    let is_journal_cluster = cx.mode() != Mode::Single && !cx.network.shares_database;
    if !is_journal_cluster || cx.shard() != REGISTRY {
        return None;
    }

    let mut names = topology.quorum_queues();
    let first = located(names.next()?);
    let subject = match names.count() {
        0 => format!("quorum queue {first} is"),
        others => format!("quorum queue {first} and {others} more are"),
    };
    Some(Alarm {
        code: "quorum-not-replicated",
        text: format!(
            "{subject} not replicated: each message has one copy, and is lost with its node's \
             disk; use a replica set, a replicated PostgreSQL, or classic queues"
        ),
    })
}
