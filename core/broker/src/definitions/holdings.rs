//! Records in the log which queues have messages on a node that shuts down, so that the other nodes
//! can tell without it whether a queue is empty.

use super::usage::count_messages;
use packhorse_catalog::{Command, Disposal, Key, Kind, Mode, hex, parse_hex, stable_hash};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{DefinitionsMail, Holding};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, ShardId};

/// Precedes the node's id in the name of its [`Kind::Node`] record.
const PREFIX: &str = "holdings:";
/// Maximum queues in a record, which then has 128 KiB. A full record counts as incomplete.
const MAX_HOLDINGS: usize = 8_192;

wire_struct! {
    struct Holdings {
        /// The run that has ended with them.
        run: u64,
        queues: Vec<Holding>,
    }
}

/// What the log says about an absent node's part of a queue.
pub(super) enum Recorded {
    Messages(u64),
    /// The node had more queues with messages than it could list, or its adopter will count them.
    Incomplete,
    /// The part was empty at the node's shutdown, or is on the disk of a failed node.
    Nothing,
}

fn record_name(node: BrokerId) -> String {
    format!("{PREFIX}{}", hex(node))
}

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

/// Replaces this node's record, and deletes those of former members.
fn record(cx: &mut Context, queues: Vec<Holding>) {
    let own = cx.log.holder();
    let value = Holdings {
        run: own.run,
        queues,
    }
    .encode();
    let mut command = Command::new().put(Kind::Node, &record_name(own.node), value);

    let state = cx.catalog.state();
    for (name, _) in state.list(Kind::Node, PREFIX) {
        if !parse_hex(&name[PREFIX.len()..]).is_some_and(|node| state.is_member(node)) {
            command = command.delete(Kind::Node, name, Disposal::Discard);
        }
    }
    cx.register_then(command, |_, _| {});
}

/// Looks up what a node had in a queue at the end of its latest run.
pub(super) fn find(cx: &Context, node: BrokerId, key: &Key, generation: u64) -> Recorded {
    let Some(state) = cx.catalog.state().node(node) else {
        return Recorded::Incomplete;
    };
    let is_newer_than_outage = generation > state.lease_end_revision;
    if is_newer_than_outage {
        return Recorded::Nothing;
    }
    if cx.network.shares_database && !state.is_stopped {
        return Recorded::Incomplete;
    }

    let value = cx.catalog.value(Kind::Node, &record_name(node));
    let holdings = value.and_then(|value| Holdings::decode(value).ok());
    let Some(holdings) = holdings.filter(|holdings| holdings.run == state.run) else {
        return Recorded::Nothing;
    };

    let key_hash = stable_hash(&key.encode());
    match holdings
        .queues
        .iter()
        .find(|queue| queue.key_hash == key_hash)
    {
        Some(queue) => Recorded::Messages(queue.messages),
        None if holdings.queues.len() >= MAX_HOLDINGS => Recorded::Incomplete,
        None => Recorded::Nothing,
    }
}
