//! Exclusive queues during the upgrade. The old catalog has no claims, so a node writes their records
//! for the others to route to, and deletes them itself when their connection is gone.

use super::records::define;
use packhorse_catalog::legacy::{OldCatalog, Rank};
use packhorse_catalog::{
    Command, DeclaredQueue, Disposal, ExchangeBinding, Key, Kind, LEGACY_GENERATION,
};
use packhorse_engine::context::Context;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedSet};

#[derive(Debug, Default)]
pub(super) struct ExclusiveQueues {
    /// This run's own records that are in the old catalog.
    shared: SortedSet<Key>,
    has_ended_earlier_runs: bool,
    has_deleted_orphans: bool,
}

/// Returns the node of an exclusive queue's connection.
fn owner(declaration: &[u8]) -> Option<BrokerId> {
    let (node, _) = DeclaredQueue::decode(declaration).ok()?.owner?;
    Some(node)
}

impl ExclusiveQueues {
    /// Makes the old catalog match this node's own records.
    pub(super) fn share(&mut self, cx: &mut Context, old: &mut OldCatalog) {
        let mut ended = SortedSet::new();
        if !self.has_ended_earlier_runs {
            self.has_ended_earlier_runs = true;
            for (name, declaration) in old.values(Kind::DeclaredQueue) {
                if owner(declaration) == Some(cx.storage.broker_id()) {
                    ended.insert(name.to_owned());
                }
            }
        }

        let removed = self
            .shared
            .iter()
            .filter(|key| !cx.catalog.is_own(key.kind, &key.name));
        for key in Vec::from_iter(removed.cloned()) {
            self.shared.remove(&key);
            define(cx, old, key.kind, &key.name, None, Rank::Explicit);
            if key.kind == Kind::DeclaredQueue {
                ended.insert(key.name);
            }
        }
        if !ended.is_empty() {
            delete_queues(cx, old, &ended);
        }

        let added = cx
            .catalog
            .own_records()
            .filter(|(key, _)| !self.shared.contains(*key));
        for (key, value) in
            Vec::from_iter(added.map(|(key, record)| (key.clone(), record.value.clone())))
        {
            define(cx, old, key.kind, &key.name, Some(value), Rank::Explicit);
            self.shared.insert(key);
        }
    }

    /// Deletes the exclusive queues that have entered the log from the old catalog, and that no
    /// connection will claim. It runs once per run, because a crash may interrupt it.
    pub(super) fn delete_orphans(&mut self, cx: &mut Context) {
        if std::mem::replace(&mut self.has_deleted_orphans, true) {
            return;
        }
        self.shared.clear();

        let state = cx.catalog.state();
        let is_gone = |node| node == cx.storage.broker_id() || !state.is_member(node);
        let mut commands = Vec::new();
        for (name, record) in state.list(Kind::DeclaredQueue, "") {
            let is_unclaimed = record.generation == LEGACY_GENERATION
                && record.holder.is_none()
                && !cx.catalog.is_own(Kind::DeclaredQueue, name);
            if is_unclaimed && owner(&record.value).is_some_and(is_gone) {
                let unchanged =
                    Command::new().if_revision(Kind::DeclaredQueue, name, record.revision);
                commands.push(unchanged.delete(Kind::Queue, name, Disposal::Discard));
            }
        }

        for command in commands {
            cx.register_then(command, |_, _| {});
        }
    }
}

/// Deletes exclusive queues with their declarations, bindings and messages.
fn delete_queues(cx: &mut Context, old: &mut OldCatalog, queues: &SortedSet<String>) {
    let bindings = old.values(Kind::Binding).filter(|(_, value)| {
        ExchangeBinding::decode(value)
            .is_ok_and(|binding| !binding.to_exchange && queues.contains(&binding.destination))
    });
    for name in Vec::from_iter(bindings.map(|(name, _)| name.to_owned())) {
        define(cx, old, Kind::Binding, &name, None, Rank::Explicit);
    }

    for name in queues.iter() {
        for kind in [Kind::Queue, Kind::DeclaredQueue, Kind::Home] {
            define(cx, old, kind, name, None, Rank::Explicit);
        }
    }
}

/// Returns whether the new catalog has this queue as an exclusive one.
pub(super) fn is_exclusive(cx: &Context, name: &str) -> bool {
    let declaration = cx.catalog.value(Kind::DeclaredQueue, name);
    declaration.is_some_and(|value| owner(value).is_some())
}
