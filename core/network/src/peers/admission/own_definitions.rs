//! Collects the definitions that this broker brings into a cluster.

use bytes::Bytes;
use packhorse_catalog::{Command, DeclaredQueue, Key, Kind, Operation};
use packhorse_engine::context::Context;
use packhorse_engine::topology::Record;
use packhorse_lane::wire::Wire;
use packhorse_model::SortedMap;

pub(super) fn collect(cx: &Context) -> SortedMap<Key, Bytes> {
    let mut definitions = SortedMap::new();
    for (kind, name, record) in cx.catalog.state().records() {
        let is_definition = match kind {
            Kind::Node | Kind::Home | Kind::ClientId => false,
            Kind::User => !name.starts_with(":edits:"),
            // Own records enter every log by themselves.
            _ => !cx.catalog.is_own(kind, name),
        };
        if is_definition {
            definitions.insert(Key::new(kind, name), record.value.clone());
        }
    }
    definitions
}

/// Returns the command that adds this broker's definitions to a log that lacks them.
pub(in crate::peers) fn additions(cx: &Context) -> Command {
    let mut command = Command::new();
    for (key, value) in collect(cx) {
        command = command.with(Operation::PutIfAbsent { key, value });
    }
    command
}

/// Returns whether a client can have created the definition by merely using its name.
pub(super) fn is_plain(key: &Key, value: &[u8]) -> bool {
    matches!(key.kind, Kind::Queue | Kind::Topic)
        && Record::decode(value).is_ok_and(|record| record.settings().is_none())
}

/// Claims this broker's exclusive queues, which a member has entered in the log without a holder.
pub(super) fn claim_exclusive_queues(cx: &mut Context) {
    for (key, value) in collect(cx) {
        let is_exclusive = key.kind == Kind::DeclaredQueue
            && DeclaredQueue::decode(&value).is_ok_and(|queue| queue.owner.is_some());
        if is_exclusive {
            let command = Command::new()
                .if_value(key.kind, &key.name, value.clone())
                .with(Operation::Claim { key, value });
            cx.register_then(command, |_, _| {});
        }
    }
}
