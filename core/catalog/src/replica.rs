//! One node's copy of the state, and how much of it is in force there.

mod own;
mod stored;

use crate::state::Change;
use crate::{
    Command, Condition, Disposal, Key, Kind, Lease, LogId, Outcome, Record, State, fence,
    stable_hash,
};
use bytes::Bytes;
use own::OwnRecords;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedSet};
use packhorse_store::{Batch, Meta};
use stored::Stored;

/// How a broker's catalog changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The broker is in no cluster. Commands apply at once.
    #[default]
    Single,
    /// The broker has a cluster's settings, but stays out of it. Commands apply to its own state.
    Alone,
    /// The cluster has no log yet, because its nodes are merging their catalogs of version 0.2.0.
    Upgrading,
    /// Commands go through the log.
    Log,
}

/// A point in the history of one node's catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    pub(crate) version: u64,
    log_id: LogId,
    last_change: u64,
}

/// One node's copy of the shared definitions. Only the registry, shard 0, has the records.
#[derive(Debug)]
pub struct Catalog {
    node: BrokerId,
    state: State,
    pub(crate) own: OwnRecords,
    pub(crate) stored: Stored,
    /// Counts the changes of this run, including those of own records.
    version: u64,
    /// The latest version that has changed more than the nodes' leases and runs.
    needed_version: u64,
    /// What is durable here, and in force on all shards.
    in_force: Mark,
    /// Changes that their service has not been told of.
    unapplied: SortedSet<Key>,
    /// The calls of [`Catalog::hold`] that have not been released.
    holds: usize,
    has_changed: bool,
    /// This broker is in a cluster, or has been in one.
    was_clustered: bool,
    was_in_force: bool,
    /// The node has lost its log, and has not caught up since. Its messages may come from a backup that
    /// was restored because of the very deletions that it is about to apply.
    pub(crate) has_gone_back: bool,
}

impl Catalog {
    /// Creates an empty catalog for a node.
    pub fn new(node: BrokerId) -> Catalog {
        Catalog {
            node,
            state: State::default(),
            own: OwnRecords::default(),
            stored: Stored::default(),
            // Recovery is the first change.
            version: 1,
            needed_version: 1,
            in_force: Mark::default(),
            unapplied: SortedSet::new(),
            holds: 0,
            has_changed: false,
            was_clustered: false,
            was_in_force: false,
            has_gone_back: false,
        }
    }

    /// Returns whether this broker has ever been in a cluster. The answer is valid on every shard.
    pub fn is_stored(&self) -> bool {
        self.was_clustered
    }

    /// Records that this broker has been in a cluster.
    pub fn set_stored(&mut self) {
        self.was_clustered = true;
    }

    /// Returns the state, which lacks the own records that are not registered.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the position of the state.
    pub fn position(&self) -> u64 {
        self.state.position()
    }

    /// Returns whether the state has changes that were made outside its log.
    pub fn has_local_changes(&self) -> bool {
        self.stored.flags.has_local_changes
    }

    /// Returns a record as it applies on this node.
    pub fn get(&self, kind: Kind, name: &str) -> Option<&Record> {
        self.own.overlay(kind, name, self.state.get(kind, name))
    }

    /// Returns the value of a record.
    pub fn value(&self, kind: Kind, name: &str) -> Option<&Bytes> {
        Some(&self.get(kind, name)?.value)
    }

    /// Returns the records whose names start with `prefix`, in name order. Own records that are not
    /// registered come last.
    pub fn list<'a>(
        &'a self,
        kind: Kind,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Record)> {
        let shared = self
            .state
            .list(kind, prefix)
            .filter_map(move |(name, record)| {
                Some((name, self.own.overlay(kind, name, Some(record))?))
            });
        let unregistered = self
            .own
            .list(kind, prefix)
            .filter(move |(name, _)| self.state.get(kind, name).is_none());
        shared.chain(unregistered)
    }

    /// Returns the condition that a record is still as it is now, or still absent.
    pub fn unchanged(&self, kind: Kind, name: &str) -> Condition {
        let key = Key::new(kind, name);
        match self.state.get(kind, name) {
            Some(record) => Condition::Revision {
                key,
                revision: record.revision,
            },
            None => Condition::Absent(key),
        }
    }

    /// Returns what to do with this node's messages for a generation that has ended.
    ///
    /// The answer is exact until the deletion is in force, even across a crash. Later it may turn
    /// into `DeadLetter` or `Keep`.
    pub fn disposal(&self, kind: Kind, name: &str, generation: u64) -> Disposal {
        if self.is_own(kind, name) {
            return Disposal::Keep;
        }

        let key = Key::new(kind, name);
        if let Some(disposal) = self.own.removal(&key) {
            return disposal;
        }
        self.stored
            .disposal(&key, generation)
            .unwrap_or_else(|| self.state.disposal(self.node, &key, generation))
    }

    /// Returns the number of definitions, and a hash of their names and values.
    pub fn digest(&self) -> (u64, u64) {
        let mut count = 0;
        let mut hash = 0;
        for (kind, name, record) in self.state.records() {
            if !kind.is_lock()
                && !matches!(kind, Kind::BranchStarts | Kind::Undo)
                && !fence::is_fence(kind, name)
            {
                count += 1;
                hash ^= stable_hash(&((kind, name), &record.value[..]).encode());
            }
        }
        (count, hash)
    }

    /// Adds an *own record*: a claim on a name that only this node can choose. It applies here at
    /// once, and is registered in the log when that is possible, and again after each expiry.
    ///
    /// The claim is appended to `prerequisites`. The record ends if that command is rejected, or if
    /// another command deletes the record. A single broker has no own records.
    pub fn put_own(&mut self, kind: Kind, name: &str, value: Bytes, prerequisites: Command) {
        self.own.put(Key::new(kind, name), value, prerequisites);
        self.reapply(kind, name);
    }

    /// Removes an own record here at once, and from the log when that is possible. Own records that
    /// depend on it must be removed too.
    pub fn remove_own(&mut self, kind: Kind, name: &str) {
        self.remove_own_with(kind, name, Disposal::Discard);
    }

    /// As [`Catalog::remove_own`], with another disposal for the messages.
    pub fn remove_own_with(&mut self, kind: Kind, name: &str, disposal: Disposal) {
        self.own.remove(&Key::new(kind, name), disposal);
        self.reapply(kind, name);
    }

    /// Returns the disposal of an own record whose removal is on its way to the log.
    pub fn own_removal(&self, key: &Key) -> Option<Disposal> {
        self.own.removal(key)
    }

    /// Returns whether this is an own record. Its generation changes with each registration.
    pub fn is_own(&self, kind: Kind, name: &str) -> bool {
        self.own.overlay(kind, name, None).is_some()
    }

    /// Returns the own records.
    pub fn own_records(&self) -> impl Iterator<Item = (&Key, &Record)> {
        self.own.iter()
    }

    /// Takes the keys of the own records that have expired in the log since the last call.
    pub fn take_expired_own(&mut self) -> SortedSet<Key> {
        std::mem::take(&mut self.own.expired)
    }

    pub(crate) fn on_own_outcome(&mut self, number: u64, outcome: Outcome) {
        let is_in_log = |key: &Key| self.state.get(key.kind, &key.name).is_some();
        if let Some(ended) = self.own.on_outcome(number, outcome, is_in_log) {
            self.reapply(ended.kind, &ended.name);
        }
    }

    /// Applies a command to this node's state alone, and returns the changed keys or the failed
    /// condition. The caller must put the changes in force.
    ///
    /// The node must not be following a log. When it next does, the log's state replaces this one.
    pub fn apply_locally(
        &mut self,
        batch: &mut Batch,
        command: &Command,
    ) -> Result<Vec<Key>, Condition> {
        let (outcome, mut applied) = self.state.execute(command);
        if let Outcome::Rejected(index) = outcome {
            return Err(command.conditions[index as usize].clone());
        }

        // A single broker runs no service that would read a disposal, and so never drops one.
        if !self.was_in_force {
            for change in &mut applied.changes {
                change.disposal = None;
            }
        }

        if !applied.changes.is_empty() {
            self.stored.flags.has_local_changes = true;
            self.store(batch, &applied.changes);
        }
        Ok(applied
            .changes
            .into_iter()
            .map(|change| change.key)
            .collect())
    }

    /// Sets or deletes one record of a release without a log, and tells its service. The record has
    /// the [`LEGACY_GENERATION`](crate::LEGACY_GENERATION), and nothing cascades.
    pub fn import(
        &mut self,
        batch: &mut Batch,
        kind: Kind,
        name: &str,
        value: Option<Bytes>,
        disposal: Disposal,
    ) {
        if self.state.get(kind, name).map(|record| &record.value) == value.as_ref() {
            return;
        }

        let change = self.state.import(Key::new(kind, name), value, disposal);
        self.stored.flags.has_local_changes = true;
        self.store(batch, &[change]);
        self.reapply(kind, name);
    }

    /// Like [`Catalog::import`], for a change that a single broker has carried out already. No
    /// service is told, so nothing remains of a deleted record.
    pub fn record_done(&mut self, batch: &mut Batch, key: Key, value: Option<Bytes>) {
        if self
            .state
            .get(key.kind, &key.name)
            .map(|record| &record.value)
            == value.as_ref()
        {
            return;
        }

        let mut change = self.state.import(key, value, Disposal::Keep);
        change.disposal = None;
        self.stored.flags.has_local_changes = true;
        self.store(batch, &[change]);
    }

    /// Applies the log's next proposal. Returns whether it has changed the table of nodes.
    pub(crate) fn apply(&mut self, batch: &mut Batch, proposal: &[u8]) -> bool {
        let mut applied = self
            .state
            .apply(proposal)
            .expect("the log reports only accepted proposals");
        if self.state.last_change() != self.state.position() {
            return false;
        }

        self.spare_restored_messages(&mut applied.changes);
        if applied.changes.is_empty() {
            self.next_version();
        } else {
            self.store(batch, &applied.changes);
        }
        if applied.has_changed_nodes {
            self.store_header(batch);
        }

        let has_lease = self.state.lease(self.node) != Lease::None;
        for change in applied.changes {
            if change.disposal.is_some() && has_lease {
                self.own.on_deleted(&change.key);
            } else if let Some(disposal) = change.disposal {
                self.own.register_again(&change.key, disposal);
            }
            self.unapplied.insert(change.key);
        }
        applied.has_changed_nodes
    }

    /// Replaces the state by the log's.
    pub(crate) fn install(&mut self, batch: &mut Batch, state: State) {
        let mut changes = self.state.changes_to(&state, self.node);
        self.spare_restored_messages(&mut changes);
        if state.log_id() != self.state.log_id() || state.position() < self.state.position() {
            self.stored.flags.acknowledged = 0;
            self.in_force.last_change = 0;
        }

        self.state = state;
        self.stored.flags.has_local_changes = false;
        self.store(batch, &changes);
        self.store_header(batch);

        for change in changes {
            // A snapshot does not tell an expiry from a deletion. The prerequisites decide.
            if let Some(disposal) = change.disposal {
                self.own.register_again(&change.key, disposal);
            }
            self.unapplied.insert(change.key);
        }
    }

    fn spare_restored_messages(&self, changes: &mut [Change]) {
        for change in changes {
            if self.has_gone_back && change.disposal == Some(Disposal::Discard) {
                change.disposal = Some(Disposal::DeadLetter);
            }
        }
    }

    fn store(&mut self, batch: &mut Batch, changes: &[Change]) {
        self.advance();
        if changes.iter().any(stored::is_stored) {
            self.stored.drop_disposals(batch, self.in_force.version);
            self.stored.write(batch, &self.state, changes, self.version);
        }
    }

    pub(crate) fn store_header(&self, batch: &mut Batch) {
        self.stored.write_header(batch, &self.state);
    }

    /// Begins a new version. When it is in force, all that was written before it is durable.
    pub(crate) fn advance(&mut self) -> u64 {
        self.needed_version = self.next_version();
        self.needed_version
    }

    fn next_version(&mut self) -> u64 {
        self.has_changed = true;
        self.version += 1;
        self.version
    }

    /// Recovers a stored value, and ignores one that is not the catalog's. Every shard sees it, but
    /// only the registry keeps it.
    ///
    /// Returns the record if it is needed for routing, which every shard does.
    pub fn recover(&mut self, meta: &Meta, is_registry: bool) -> Option<(Key, Bytes)> {
        // Continuing without a record could bring back a right that was revoked.
        let (key, record) = self
            .stored
            .recover(meta, &mut self.state)
            .expect("the catalog is valid")?;
        let value = record.value.clone();
        if is_registry {
            self.state.restore_record(&key, record);
        }
        if key.kind.is_routing() {
            return Some((key, value));
        }

        self.was_clustered = true;
        if is_registry {
            self.unapplied.insert(key);
        }
        None
    }

    /// Queues a definition for [`Catalog::pop_unapplied`], so that its service applies it again.
    pub fn reapply(&mut self, kind: Kind, name: &str) {
        self.unapplied.insert(Key::new(kind, name));
        self.advance();
    }

    /// Takes a change that its service has not been told of.
    pub fn pop_unapplied(&mut self) -> Option<Key> {
        let key = self.unapplied.pop_first()?;
        self.has_changed = true;
        Some(key)
    }

    /// Records that a service needs more time to apply a definition. Until the matching
    /// [`Catalog::release`], no further change counts as in force here, and the lease may run out.
    /// So a hold must never wait for the log, a client or a prepared transaction.
    pub fn hold(&mut self) {
        self.holds += 1;
        self.advance();
    }

    /// Undoes one [`Catalog::hold`].
    pub fn release(&mut self) {
        self.holds -= 1;
        self.has_changed = true;
    }

    /// Returns whether the services have carried out every change.
    pub fn is_in_force(&self) -> bool {
        self.holds == 0 && self.unapplied.is_empty()
    }

    /// Returns the present point in the catalog's history.
    pub fn mark(&self) -> Mark {
        Mark {
            version: self.version,
            log_id: self.state.log_id(),
            last_change: self.state.last_change(),
        }
    }

    /// Records that everything up to `mark` is durable, and in force on all shards.
    pub fn set_in_force(&mut self, mark: Mark) {
        self.in_force = mark;
    }

    /// Returns the version that must be in force before a renewal counts. On a slow disk, waiting
    /// for the changes of leases too would let the lease run out just when it has to grow.
    pub(crate) fn needed_version(&self) -> u64 {
        self.needed_version
    }

    pub(crate) fn version_in_force(&self) -> u64 {
        self.in_force.version
    }

    /// Returns the position of the last change that is durable, and in force on all shards.
    pub fn position_in_force(&self) -> u64 {
        let is_of_this_log = self.in_force.log_id == self.state.log_id()
            && self.in_force.last_change <= self.state.last_change();
        if is_of_this_log {
            self.in_force.last_change
        } else {
            0
        }
    }

    /// Returns whether the catalog has been in force at any time since the start.
    pub fn was_in_force(&self) -> bool {
        self.was_in_force
    }

    /// Records that the catalog has been in force. Returns whether this is the first time.
    pub fn set_was_in_force(&mut self) -> bool {
        !std::mem::replace(&mut self.was_in_force, true)
    }

    /// Returns whether anything has changed since [`Catalog::clear_changed`].
    pub fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Resets [`Catalog::has_changed`].
    pub fn clear_changed(&mut self) {
        self.has_changed = false;
    }
}
