//! The upgrade from version 0.2.0, whose nodes merge their catalogs and have no log.
//!
//! All nodes of that version have stopped, but each may have stored changes that the others lack.
//! So an upgraded node keeps its old catalog, merges it with those of the others, and copies each
//! change into the new one. When all members have contributed and agree, one of them founds the log
//! from that copy. Each node erases its old catalog once it follows the log.

mod conflicts;
mod exclusive;
mod records;
mod replication;

use packhorse_catalog::legacy::{OldCatalog, Rank};
use packhorse_catalog::{Command, Kind, LogPhase, Mode, hex, parse_hex};
use packhorse_engine::command::{CatalogConflict, Refusal};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Due, REGISTRY, SessionRef};
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::{ClusterFrame, Definition, Wire};
use packhorse_model::{BrokerId, SortedMap};
use packhorse_store::{Meta, MetaKind};
use replication::Replication;

const UPGRADING: &str = "upgrading";
const CONFLICT: &str = "catalog-conflict";

/// A node's state during the upgrade. After recovery, only the registry has any.
#[derive(Debug, Default)]
pub(crate) struct Legacy {
    old: Option<OldCatalog>,
    /// An earlier run has copied the old catalog into the new one.
    is_copied: bool,
    /// The node whose imported users apply here.
    user_source: Option<BrokerId>,
    /// Stored values of the old release that have no use any more.
    obsolete: Vec<(MetaKind, Vec<u8>)>,
    /// Other nodes' records from the shared database.
    unmerged: Vec<Definition>,
    replication: Replication,
    exclusive: exclusive::ExclusiveQueues,
    alarms: SortedMap<&'static str, Option<String>>,
}

impl Legacy {
    pub(crate) fn recover(&mut self, cx: &Context, meta: &Meta) {
        match MetaKind::from_number(meta.kind) {
            Some(MetaKind::Catalog) => self
                .old
                .get_or_insert_with(|| OldCatalog::new(cx.storage.broker_id()))
                .recover(meta),
            Some(MetaKind::Upgrade) => self.is_copied = true,
            Some(MetaKind::UsersFile) => {
                let value = meta.value.as_deref().unwrap_or_default();
                self.user_source =
                    Wire::decode(value).expect("the state of the users file is valid");
            }
            Some(kind @ (MetaKind::CatalogCursor | MetaKind::KeptRoute)) => {
                self.obsolete.push((kind, meta.key.to_vec()))
            }
            _ => {}
        }
    }

    /// Copies the old catalog at the first start, and keeps it only if other nodes share it.
    pub(crate) fn finish_recovery(&mut self, cx: &mut Context, topology: &mut Topology) {
        let Some(mut old) = self.old.take() else {
            return;
        };
        let mut uncopied = old.take_changed();
        if self.is_copied {
            uncopied.clear();
        }

        records::restore_routes(cx, topology, &old, &uncopied);
        if cx.shard() != REGISTRY {
            return;
        }

        records::copy(cx, &old, &uncopied, self.user_source);
        for (kind, key) in self.obsolete.drain(..) {
            cx.storage.set_meta(kind, key, None);
        }

        // The nodes of a database share their definitions even if they have never met.
        let is_shared = |node| node != cx.storage.broker_id() || cx.network.shares_database;
        if cx.catalog.state().log_id() == 0 && members(&old).any(is_shared) {
            self.keep(cx, old);
        } else {
            erase(cx, old);
        }
    }

    fn keep(&mut self, cx: &mut Context, old: OldCatalog) {
        cx.storage
            .set_meta(MetaKind::Upgrade, Vec::new(), Some(vec![1]));
        self.old = Some(old);
    }

    /// Returns whether this node still depends on the old catalog.
    pub(crate) fn is_upgrading(&self) -> bool {
        self.old.is_some()
    }

    /// Returns whether the old catalog records the end of a node's membership.
    pub(crate) fn is_removed(&self, node: BrokerId) -> bool {
        self.old
            .as_ref()
            .is_some_and(|old| old.is_deleted(Kind::Node, &hex(node)))
    }

    pub(crate) fn insert(&mut self, cx: &mut Context, session: SessionRef, node: BrokerId) {
        if let Some(old) = &self.old
            && cx.mode() == Mode::Upgrading
        {
            self.replication.insert(cx, old, session, node);
        }
    }

    pub(crate) fn remove(&mut self, session: SessionRef) {
        self.replication.remove(session);
    }

    pub(crate) fn is_synchronizing(&self, session: SessionRef) -> bool {
        self.replication.is_synchronizing(session)
    }

    /// Holds back a reply until the connected nodes have this node's own records, or the time is up.
    pub(crate) fn await_replication(&mut self, cx: &mut Context, due: Due) {
        let Some(old) = &mut self.old else {
            return cx.await_replication(due);
        };
        if cx.mode() != Mode::Upgrading {
            return cx.await_replication(due);
        }

        self.exclusive.share(cx, old);
        self.replication.wait(cx, old, due);
        self.copy_changes(cx);
    }

    /// Returns when [`Legacy::update`] is due, in monotonic milliseconds.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.replication.next_deadline()
    }

    pub(crate) fn on_frame(&mut self, cx: &mut Context, from: SessionRef, frame: ClusterFrame) {
        if let Some(old) = &mut self.old
            && cx.mode() == Mode::Upgrading
        {
            self.replication.on_frame(cx, old, from, frame);
            self.copy_changes(cx);
        }
    }

    pub(crate) fn on_stored(&mut self, _node: BrokerId, definitions: Vec<Definition>) {
        self.unmerged.extend(definitions);
    }

    /// Carries out a command that needs no log, and returns whether it was one.
    pub(crate) fn execute(&mut self, cx: &mut Context, command: &Command) -> bool {
        let is_done = self
            .old
            .as_mut()
            .is_some_and(|old| records::execute(cx, old, command));
        self.copy_changes(cx);
        is_done
    }

    pub(crate) fn conflicts(&self, _cx: &Context) -> Vec<CatalogConflict> {
        self.old.as_ref().map(conflicts::list).unwrap_or_default()
    }

    /// Resolves conflicts in favor of the node `from`, which is a name or a broker id. With `only`,
    /// resolves just the conflicts of that name.
    pub(crate) fn resolve(
        &mut self,
        cx: &mut Context,
        from: &str,
        only: Option<&str>,
    ) -> Result<(), Refusal> {
        if let Some(old) = &mut self.old
            && cx.mode() == Mode::Upgrading
        {
            conflicts::resolve(cx, old, from, only)?;
            self.copy_changes(cx);
        }
        Ok(())
    }

    /// Both catalogs change in one batch, so that they agree after a crash.
    fn copy_changes(&mut self, cx: &mut Context) {
        if let Some(old) = &mut self.old {
            let changed = old.take_changed();
            records::copy(cx, old, &changed, self.user_source);
        }
    }

    /// Does all work that is due. Returns whether this node must found the log now.
    pub(crate) fn update(&mut self, cx: &mut Context, is_in_force: bool) -> bool {
        self.update_mode(cx);
        let unmerged = std::mem::take(&mut self.unmerged);
        if cx.mode() != Mode::Upgrading {
            self.finish(cx);
            return false;
        }
        let Some(old) = &mut self.old else {
            return false;
        };

        for definition in &unmerged {
            records::merge(cx, old, definition);
        }
        define_own_node(cx, old);
        self.exclusive.share(cx, old);
        let changed = old.take_changed();
        records::copy(cx, old, &changed, self.user_source);

        let is_in_force = is_in_force && cx.catalog.is_in_force();
        self.replication.update(cx, old, is_in_force);

        cx.cluster.set_disputed_users(conflicts::users(old));
        conflicts::set_disputed_subscriptions(cx, conflicts::subscriptions(old));
        let conflict = conflicts::alarm(old);
        let awaited = awaited_nodes(cx, &self.replication);
        let must_found = is_in_force && conflict.is_none() && is_founder(cx, &awaited);
        self.set_alarm(cx, CONFLICT, conflict);
        self.set_alarm(cx, UPGRADING, describe_wait(&awaited));

        if must_found && cx.network.shares_database {
            // A running node finds the log in the database, so no change need wait for a stopped one.
            cx.set_mode(Mode::Log);
        }
        must_found
    }

    fn update_mode(&mut self, cx: &mut Context) {
        // A new node in a database of old ones must not found a log without their definitions.
        let has_no_log = cx.catalog.state().log_id() == 0
            && matches!(cx.log.phase(), LogPhase::Opening | LogPhase::Missing);
        if !self.unmerged.is_empty() && self.old.is_none() && has_no_log && cx.mode() == Mode::Log {
            let empty = OldCatalog::new(cx.storage.broker_id());
            self.keep(cx, empty);
            cx.set_mode(Mode::Upgrading);
        }

        if cx.mode() == Mode::Upgrading && cx.log.phase() == LogPhase::Following {
            cx.set_mode(Mode::Log);
        }
    }

    /// Removes what the upgrade has left, once the node follows the log.
    fn finish(&mut self, cx: &mut Context) {
        self.replication.end(cx);
        if !cx.log.has_entered() {
            return;
        }
        self.exclusive.delete_orphans(cx);

        if let Some(old) = self.old.take() {
            erase(cx, old);
            cx.cluster.set_disputed_users(Default::default());
            conflicts::set_disputed_subscriptions(cx, Default::default());
            self.set_alarm(cx, CONFLICT, None);
            self.set_alarm(cx, UPGRADING, None);
            cx.outbox.info("the cluster's upgrade is complete".into());
        }
    }

    fn set_alarm(&mut self, cx: &mut Context, code: &'static str, text: Option<String>) {
        if self.alarms.insert(code, text.clone()).flatten() != text {
            cx.set_alarm(code, text);
        }
    }
}

fn members(old: &OldCatalog) -> impl Iterator<Item = BrokerId> {
    old.values(Kind::Node).filter_map(|(id, _)| parse_hex(id))
}

fn erase(cx: &mut Context, old: OldCatalog) {
    old.erase(cx.storage.batch());
    cx.storage.set_meta(MetaKind::Upgrade, Vec::new(), None);
}

/// Writes this node's record if it is missing or has another name. A node that was abandoned thus
/// becomes a member again, but one that was removed does not.
fn define_own_node(cx: &mut Context, old: &mut OldCatalog) {
    let id = hex(cx.storage.broker_id());
    if old.value(Kind::Node, &format!("removed:{id}")).is_none() {
        let name = cx.config.broker_name.encode().into();
        records::define(cx, old, Kind::Node, &id, Some(name), Rank::Implicit);
    }
}

/// Returns the names of the members that may have old records which this node lacks.
fn awaited_nodes(cx: &Context, replication: &Replication) -> Vec<String> {
    let own = cx.storage.broker_id();
    let members = cx.catalog.state().members();
    members
        .filter(|(node, _)| *node != own && !replication.has_exchanged_with(*node))
        .map(|(_, name)| name.to_owned())
        .collect()
}

fn is_founder(cx: &Context, awaited: &[String]) -> bool {
    let own = cx.storage.broker_id();
    let state = cx.catalog.state();
    if cx.log.phase() != LogPhase::Missing || !state.is_member(own) {
        return false;
    }

    // A database reports a missing log only when no old node runs, and accepts only one founder.
    let has_lowest_id = state.members().all(|(node, _)| own <= node);
    cx.network.shares_database || (awaited.is_empty() && has_lowest_id)
}

fn describe_wait(awaited: &[String]) -> Option<String> {
    (!awaited.is_empty()).then(|| {
        format!(
            "this node refuses changes of definitions until these nodes run this release: {}; upgrade \
             them, or run `packhorse cluster abandon-peer` for one that is lost",
            awaited.join(", ")
        )
    })
}
