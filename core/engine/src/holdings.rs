//! The log's record of which queues had messages on a node that has shut down. With it, the other
//! nodes can tell without that node whether a queue is empty.

use crate::context::Context;
use crate::mail::Holding;
use packhorse_catalog::{Command, Disposal, Key, Kind, hex, parse_hex, stable_hash};
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::BrokerId;

/// Precedes the node's id in the name of its [`Kind::Node`] record.
const PREFIX: &str = "holdings:";
/// Maximum queues in a record, which then has 128 KiB. A full record counts as incomplete.
pub const MAX_HOLDINGS: usize = 8_192;

wire_struct! {
    struct Holdings {
        /// The run that has ended with them.
        run: u64,
        queues: Vec<Holding>,
    }
}

/// What the log says about an absent node's part of a queue.
pub enum Recorded {
    /// The part had this many messages.
    Messages(u64),
    /// The node had more queues with messages than it could list, or its adopter will count them.
    Incomplete,
    /// The part was empty at the node's shutdown, or is on the disk of a failed node.
    Nothing,
}

fn record_name(node: BrokerId) -> String {
    format!("{PREFIX}{}", hex(node))
}

/// Replaces this node's record, and deletes those of former members.
pub fn record(cx: &mut Context, queues: Vec<Holding>) {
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
pub fn find(cx: &Context, node: BrokerId, key: &Key, generation: u64) -> Recorded {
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
