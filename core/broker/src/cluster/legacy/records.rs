//! Copies old records into the new catalog, and writes this node's few changes to the old one.

use super::exclusive::is_exclusive;
use bytes::Bytes;
use packhorse_catalog::legacy::{OldCatalog, Rank};
use packhorse_catalog::{Command, Condition, Disposal, Key, Kind, Operation};
use packhorse_engine::context::Context;
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::Definition;
use packhorse_model::{BrokerId, SortedSet};

type Keys = SortedSet<(Kind, String)>;

/// Gives this shard the routes that it would have recovered from the new catalog.
pub(super) fn restore_routes(
    cx: &mut Context,
    topology: &mut Topology,
    old: &OldCatalog,
    keys: &Keys,
) {
    for (kind, name) in keys.iter() {
        if !kind.is_routing() {
            cx.catalog.set_stored();
        } else if let Some(value) = old.value(*kind, name) {
            topology.apply_route(*kind, name, Some(value));
            if *kind == Kind::DeclaredQueue {
                topology.on_redeclared(cx, name);
            } else if *kind == Kind::Forward {
                topology.on_forwarding_changed(cx, name);
            }
        }
    }
}

/// Makes these records of the new catalog match the old one.
pub(super) fn copy(cx: &mut Context, old: &OldCatalog, keys: &Keys, user_source: Option<BrokerId>) {
    for (kind, name) in keys.iter() {
        let is_arbiter = *kind == Kind::Home && name.is_empty();
        if *kind == Kind::User || is_arbiter {
            continue;
        }

        // Version 0.2.0 deleted without knowing what the other nodes held, so their messages survive.
        // But those of an exclusive queue must not reach another client.
        let disposal = match kind {
            Kind::Queue if is_exclusive(cx, name) => Disposal::Discard,
            Kind::Subscription if old.is_explicit(*kind, name) => Disposal::DeadLetter,
            _ => Disposal::Keep,
        };
        let value = old.value(*kind, name).cloned();
        cx.catalog
            .import(cx.storage.batch(), *kind, name, value, disposal);
    }

    if keys.iter().any(|(kind, _)| *kind == Kind::User) {
        copy_users(cx, old, user_source);
    }
}

fn copy_users(cx: &mut Context, old: &OldCatalog, source: Option<BrokerId>) {
    let users = old.users(source);
    let mut names = SortedSet::from_iter(users.keys().cloned());
    names.extend(
        cx.catalog
            .list(Kind::User, "")
            .map(|(name, _)| name.to_owned()),
    );

    for name in names {
        let value = users.get(&name).cloned();
        cx.catalog.import(
            cx.storage.batch(),
            Kind::User,
            &name,
            value,
            Disposal::Discard,
        );
    }
}

pub(super) fn merge(cx: &mut Context, old: &mut OldCatalog, definition: &Definition) {
    let wall_ms = cx.wall_ms();
    old.merge(cx.storage.batch(), wall_ms, definition);
}

/// Sets or deletes a record of the old catalog, unless it has that value.
pub(super) fn define(
    cx: &mut Context,
    old: &mut OldCatalog,
    kind: Kind,
    name: &str,
    value: Option<Bytes>,
    rank: Rank,
) {
    if old.value(kind, name) != value.as_ref() {
        let definition = old.draft(cx.wall_ms(), kind, name, value, rank);
        merge(cx, old, &definition);
    }
}

/// Carries out a command on the old catalog if it only changes members, or registers queues and
/// topics that are in use. The upgrade may depend on the former, and other nodes on the latter.
pub(super) fn execute(cx: &mut Context, old: &mut OldCatalog, command: &Command) -> bool {
    if !command
        .conditions
        .iter()
        .all(|condition| is_known_to_hold(cx, condition))
    {
        return false;
    }

    let mut changes = Vec::new();
    for operation in &command.operations {
        changes.push(match operation {
            Operation::Put { key, value } if key.kind == Kind::Node => {
                (key, Some(value), Rank::Explicit)
            }
            Operation::Delete { key, .. } if key.kind == Kind::Node => (key, None, Rank::Explicit),
            Operation::PutIfAbsent { key, .. } if old.value(key.kind, &key.name).is_some() => {
                continue;
            }
            Operation::PutIfAbsent { key, value }
                if matches!(key.kind, Kind::Node | Kind::Queue | Kind::Topic) =>
            {
                (key, Some(value), Rank::Implicit)
            }
            _ => return false,
        });
    }

    for (key, value, rank) in changes {
        define(cx, old, key.kind, &key.name, value.cloned(), rank);
    }
    true
}

fn is_known_to_hold(cx: &Context, condition: &Condition) -> bool {
    let get = |key: &Key| cx.catalog.state().get(key.kind, &key.name);
    match condition {
        Condition::Absent(key) => get(key).is_none(),
        Condition::Exists(key) => get(key).is_some(),
        Condition::Generation { key, generation } => {
            get(key).is_some_and(|record| record.generation == *generation)
        }
        Condition::Revision { key, revision } => {
            get(key).is_some_and(|record| record.revision == *revision)
        }
        _ => false,
    }
}
