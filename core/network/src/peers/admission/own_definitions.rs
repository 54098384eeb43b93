//! Collects the definitions that this broker brings into a cluster.

use bytes::Bytes;
use packhorse_catalog::{Command, DeclaredQueue, ExchangeBinding, Key, Kind, Operation};
use packhorse_engine::context::Context;
use packhorse_engine::topology::{Record, prerequisites_in_host};
use packhorse_lane::wire::Wire;
use packhorse_model::SortedMap;

pub(super) fn collect(cx: &Context) -> SortedMap<Key, Bytes> {
    let mut definitions = SortedMap::new();
    for (kind, name, record) in cx.catalog.state().records() {
        let is_definition = match kind {
            Kind::Node
            | Kind::Home
            | Kind::Pause
            | Kind::ClientId
            | Kind::BranchStarts
            | Kind::SoleConsumer
            | Kind::Undo => false,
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

/// Returns a command for each definition that a member has made while it ran without its cluster.
/// It is rejected if the cluster has the name, or has deleted what the definition depends on.
pub(in crate::peers) fn made_outside_cluster(cx: &Context) -> Vec<Command> {
    const PARENTS_FIRST: [Kind; 9] = [
        Kind::VirtualHost,
        Kind::Policy,
        Kind::Queue,
        Kind::Topic,
        Kind::Subscription,
        Kind::Exchange,
        Kind::Binding,
        Kind::Forward,
        Kind::Parameter,
    ];

    let state = cx.catalog.state();
    let mut commands = Vec::new();
    for kind in PARENTS_FIRST {
        for (name, record) in state.list(kind, "") {
            if state.is_local_change(record)
                && let Some(command) = prerequisites(cx, kind, name, &record.value)
            {
                commands.push(
                    command
                        .if_absent(kind, name)
                        .put(kind, name, record.value.clone()),
                );
            }
        }
    }
    commands
}

/// Begins the command that adds a definition. Returns `None` if it has ended with its connection.
fn prerequisites(cx: &Context, kind: Kind, name: &str, value: &[u8]) -> Option<Command> {
    match kind {
        Kind::Queue => match cx.catalog.value(Kind::DeclaredQueue, name) {
            Some(declared) if is_exclusive(declared) => None,
            Some(declared) => {
                Some(prerequisites_in_host(name).put(Kind::DeclaredQueue, name, declared.clone()))
            }
            None => Some(prerequisites_in_host(name)),
        },
        Kind::Exchange | Kind::Policy => Some(prerequisites_in_host(name)),
        Kind::Binding => {
            let binding = ExchangeBinding::decode(value).ok()?;
            let target = if binding.to_exchange {
                Kind::Exchange
            } else {
                Kind::Queue
            };

            let mut command = prerequisites_in_host(&binding.source);
            for (kind, name) in [
                (Kind::Exchange, &binding.source),
                (target, &binding.destination),
            ] {
                // A built-in exchange has no record.
                if cx.catalog.get(kind, name).is_some() {
                    command = command.if_exists(kind, name);
                }
            }
            Some(command)
        }
        _ => Some(Command::new()),
    }
}

fn is_exclusive(declaration: &[u8]) -> bool {
    DeclaredQueue::decode(declaration).is_ok_and(|queue| queue.owner.is_some())
}

/// Returns whether a client can have created the definition by merely using its name.
pub(super) fn is_plain(key: &Key, value: &[u8]) -> bool {
    matches!(key.kind, Kind::Queue | Kind::Topic)
        && Record::decode(value).is_ok_and(|record| record.settings().is_none())
}

/// Claims this broker's exclusive queues, which a member has entered in the log without a holder.
pub(super) fn claim_exclusive_queues(cx: &mut Context) {
    for (key, value) in collect(cx) {
        if key.kind == Kind::DeclaredQueue && is_exclusive(&value) {
            let command = Command::new()
                .if_value(key.kind, &key.name, value.clone())
                .with(Operation::Claim { key, value });
            cx.register_then(command, |_, _| {});
        }
    }
}
