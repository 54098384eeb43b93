//! The queues that operators have deleted, and who may see their retained lists. Every shard has a
//! copy.
//!
//! In a cluster, the command that deletes a queue also puts its undo record into the catalog. Each
//! node copies that when it evicts the queue, so the catalog keeps it only until all have done so.

use super::{CATALOG_CLEANUP, CLEANUP};
use packhorse_access::{Right, Role};
use packhorse_catalog::{Command, Disposal, Kind, Lease, Mode};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Account, DeletedQueue, Principal, REGISTRY, ReplayMail, Service, UndoRecord,
};
use packhorse_engine::queues::QueueSet;
use packhorse_engine::retained::ListReport;
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::Wire;
use packhorse_model::{FullName, QueueId, QueueName, SortedMap, SortedSet, sort_by};
use packhorse_store::{Meta, MetaKind};
use std::sync::Arc;

/// Maximum undo records of queues without retained messages. The oldest go first.
const MAX_EMPTY: usize = 10_000;
/// Maximum undo records that the catalog keeps for nodes that are down.
const MAX_IN_CATALOG: usize = 1_000;
const CLEANUP_INTERVAL_MS: u64 = 60_000;
const CATALOG_CLEANUP_INTERVAL_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(crate) struct DeletedQueues {
    by_id: SortedMap<QueueId, Arc<DeletedQueue>>,
    /// Registry only: the timer of the next cleanup is set.
    has_timer: bool,
    /// Registry only: the same for the catalog's undo records.
    has_catalog_timer: bool,
}

impl DeletedQueues {
    pub(crate) fn get(&self, id: QueueId) -> Option<&DeletedQueue> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (QueueId, &DeletedQueue)> {
        self.by_id.iter().map(|(id, queue)| (*id, queue.as_ref()))
    }

    /// Returns the queue that a restore has put in the place of a deleted one.
    pub(crate) fn heir_of(&self, id: QueueId) -> Option<QueueId> {
        self.get(id)?.heir
    }

    /// Returns the list of a queue, and those that it has inherited, oldest first.
    pub(crate) fn lists_of_queue<'l>(
        &self,
        all: &'l [ListReport],
        queue: QueueId,
    ) -> Vec<&'l ListReport> {
        let is_wanted =
            |list: &&ListReport| list.queue == queue || self.heir_of(list.queue) == Some(queue);
        let mut lists = Vec::from_iter(all.iter().filter(is_wanted));
        sort_by(&mut lists, |a, b| a.queue.cmp(&b.queue));
        lists
    }

    /// Returns the lists with one undo record, or the deleted ones without any if `removal` is 0.
    pub(crate) fn lists_of_removal<'l>(
        &self,
        all: &'l [ListReport],
        name: &QueueName,
        removal: u64,
    ) -> Vec<&'l ListReport> {
        let is_wanted = |list: &&ListReport| match self.get(list.queue) {
            Some(DeletedQueue { undo, .. }) => undo.id == removal && undo.name == *name,
            None => removal == 0 && list.deleted_ms.is_some() && list.name == *name,
        };
        all.iter().filter(is_wanted).collect()
    }

    /// Returns whether a user's present `right` on a name extends to the deleted queue `id`. A right
    /// may have been granted for a later queue of that name.
    pub(crate) fn admits(
        &self,
        cx: &Context,
        topology: &Topology,
        user: &Principal,
        right: Right,
        id: QueueId,
    ) -> bool {
        let is_admin = cx.access.role(user) == Some(Role::Admin);
        let Some(DeletedQueue { undo, heir }) = self.get(id) else {
            return is_admin;
        };
        let name = undo.name.as_str();
        if topology.hosts().has_ended(cx, name, undo.host_generation) {
            return false;
        }

        let successor = topology.directory().by_name(name).map(|queue| queue.id);
        if is_admin || (successor.is_some() && successor == *heir) {
            return true;
        }
        let Some(account) = Account::of(user) else {
            return false;
        };
        if undo.creator.as_ref() == Some(&account) {
            return true;
        }

        // An application creates its queue again at once, and that must not prevent a restore.
        let allows = |successor| {
            right == Right::Manage && topology.creator_account(cx, successor) == undo.creator
        };
        undo.readers.contains(&account) && successor.is_none_or(allows)
    }

    /// Stores the undo record of a queue whose deletion follows in this shard's batch.
    pub(crate) fn record(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        id: QueueId,
        mut undo: UndoRecord,
    ) {
        if cx.owns(id) {
            undo.is_paused = queues.get(id).is_some_and(|queue| queue.is_paused());
            queues.lifecycle().announce_deletion(id, undo.remover());
        } else {
            cx.outbox.send(
                cx.outbox.owner(id),
                ReplayMail::Remover(id, undo.remover()).into(),
            );
        }
        self.set(cx, queues, id, Some(DeletedQueue { undo, heir: None }));
    }

    pub(super) fn set_paused(&mut self, cx: &mut Context, queues: &mut QueueSet, id: QueueId) {
        if let Some(mut queue) = self.get(id).cloned() {
            queue.undo.is_paused = true;
            self.set(cx, queues, id, Some(queue));
        }
    }

    /// Registry only: gives the lists of a deletion, and those that they had inherited, to `heir`.
    pub(crate) fn set_heir(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        restored: &UndoRecord,
        heir: QueueId,
    ) {
        let is_restored = |id| {
            self.get(id).is_some_and(|queue| {
                queue.undo.id == restored.id && queue.undo.name == restored.name
            })
        };
        let inherited = self
            .iter()
            .filter(|(id, queue)| is_restored(*id) || queue.heir.is_some_and(is_restored));
        let inherited = Vec::from_iter(inherited.map(|(id, queue)| (id, queue.undo.clone())));

        for (id, undo) in inherited {
            let heir = Some(heir);
            self.set(cx, queues, id, Some(DeletedQueue { undo, heir }));
        }
    }

    /// Stores or deletes a record. Once the deletion of its queue is durable, only the registry may.
    pub(super) fn set(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        id: QueueId,
        queue: Option<DeletedQueue>,
    ) {
        cx.storage.set_meta(
            MetaKind::DeletedQueue,
            id.encode(),
            queue.as_ref().map(Wire::encode),
        );

        let queue = queue.map(Arc::new);
        cx.outbox
            .send_to_others(|| ReplayMail::Deleted(id, queue.clone()).into());
        self.apply(cx, queues, id, queue);
    }

    pub(super) fn apply(
        &mut self,
        cx: &mut Context,
        queues: &mut QueueSet,
        id: QueueId,
        queue: Option<Arc<DeletedQueue>>,
    ) {
        let Some(queue) = queue else {
            self.by_id.remove(&id);
            return;
        };

        if queue.undo.is_permanent {
            for (predecessor, record) in self.iter() {
                if record.heir == Some(id) && cx.owns(predecessor) {
                    queues.retention(cx).drop_list(predecessor);
                }
            }
        }
        self.by_id.insert(id, queue);
        self.schedule_cleanup(cx);
    }

    pub(super) fn recover(&mut self, cx: &mut Context, queues: &mut QueueSet, meta: &Meta) {
        let value = meta.value.as_deref().unwrap_or_default();
        let (Ok(id), Ok(queue)) = (QueueId::decode(&meta.key), DeletedQueue::decode(value)) else {
            return;
        };

        // The crash may have interrupted the deletion.
        if queues.get_even_if_terminating(id).is_some() {
            queues
                .lifecycle()
                .announce_deletion(id, queue.undo.remover());
        }
        self.by_id.insert(id, Arc::new(queue));
        self.schedule_cleanup(cx);
    }

    /// Erases what this shard retains of a deleted virtual host.
    pub(super) fn on_host_deleted(&self, cx: &mut Context, queues: &mut QueueSet, prefix: &str) {
        for list in queues.retained_lists(cx) {
            if list.deleted_ms.is_some() && FullName::parse(list.name.as_str()).is_in(prefix) {
                queues.retention(cx).drop_list(list.queue);
            }
        }
    }

    fn schedule_cleanup(&mut self, cx: &mut Context) {
        if cx.shard() == REGISTRY && !self.has_timer && !self.by_id.is_empty() {
            self.has_timer = true;
            cx.set_timer(
                Service::Replay,
                CLEANUP,
                Some(cx.now.mono_ms() + CLEANUP_INTERVAL_MS),
            );
        }
    }

    /// Forgets the expired undo records, except those whose list is `in_use`.
    pub(super) fn clean_up(
        &mut self,
        cx: &mut Context,
        topology: &Topology,
        queues: &mut QueueSet,
        in_use: &SortedSet<QueueId>,
    ) {
        let empty = self
            .iter()
            .filter(|(id, _)| !in_use.contains(id) && topology.directory().by_id(*id).is_none());
        let empty = SortedSet::from_iter(empty.map(|(id, queue)| (queue.undo.until_ms(), id)));

        let excess = empty.len().saturating_sub(MAX_EMPTY);
        for (index, &(until_ms, id)) in empty.iter().enumerate() {
            if index < excess || until_ms <= cx.wall_ms() {
                self.set(cx, queues, id, None);
            }
        }

        self.has_timer = false;
        self.schedule_cleanup(cx);
    }

    pub(super) fn schedule_catalog_cleanup(&mut self, cx: &mut Context) {
        if !self.has_catalog_timer && cx.catalog.list(Kind::Undo, "").next().is_some() {
            self.has_catalog_timer = true;
            cx.set_timer(
                Service::Replay,
                CATALOG_CLEANUP,
                Some(cx.now.mono_ms() + CATALOG_CLEANUP_INTERVAL_MS),
            );
        }
    }

    /// Deletes the catalog's undo records that every member has copied.
    pub(super) fn clean_up_catalog(&mut self, cx: &mut Context) {
        self.has_catalog_timer = false;
        self.schedule_catalog_cleanup(cx);
        if !cx.is_current() || !matches!(cx.mode(), Mode::Log | Mode::Alone) {
            return;
        }

        let records = cx.catalog.list(Kind::Undo, "");
        let records =
            SortedSet::from_iter(records.map(|(name, record)| (record.position, name.to_owned())));
        let excess = records.len().saturating_sub(MAX_IN_CATALOG);
        let mut command = Command::new();
        for (index, (position, name)) in records.iter().enumerate() {
            if index < excess || !is_awaited(cx, name, *position) {
                command = command.delete(Kind::Undo, name, Disposal::Discard);
            }
        }

        if !command.operations.is_empty() {
            cx.register_then(command, |_, _| {});
        }
    }
}

/// Returns whether a member may have the queue of the catalog's undo record `name`, and has not put
/// that record's `position` in force.
fn is_awaited(cx: &Context, name: &str, position: u64) -> bool {
    let state = cx.catalog.state();
    let generation = UndoRecord::generation_in(name).unwrap_or(0);

    state.members().any(|(id, _)| {
        if id == cx.storage.broker_id() {
            return cx.catalog.position_in_force() < position;
        }
        let may_know = state
            .node(id)
            .is_none_or(|node| node.lease != Lease::None || generation <= node.lease_end_revision);
        may_know && cx.log.reported_position(id) < position
    })
}
