//! The definitions that all nodes of a cluster share. On each node, the registry (shard 0) holds
//! them, and the catalogs of the other shards are empty.
//!
//! This crate is internal to Packhorse and offers no stable interface.
//!
//! Merging is commutative, associative and idempotent, so nodes that have seen the same changes in
//! any order agree. Each change also gets the next local *position*, by which a peer asks for what
//! it has not seen.
//!
//! A [`Catalog`] has one record per [`Kind`] and name. A record without a value is a *tombstone*,
//! which marks a deletion. Each kind has a *service* in the broker that applies its records, and
//! the catalog is *in force* when all are applied. Start reading at [`Catalog::draft`] and
//! [`Catalog::merge`].

mod declarations;
mod kept_routes;
mod kind;
mod token_seals;

pub use declarations::{DeclaredQueue, Exchange, ExchangeBinding, ExchangeKind};
pub use kind::Kind;
pub use token_seals::amendment_prefix;

use bytes::Bytes;
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{BrokerId, DuplicateId, SortedMap, SortedSet};
use packhorse_store::{Batch, Meta, MetaKind, Op};

/// The number of low bits of a version that count implicit changes. The bits above them hold the
/// time of the last explicit change, in milliseconds since 1970.
const COUNTER_BITS: u32 = 20;
/// The version of a definition that is older than the catalog. Any explicit change replaces it.
const IMPORTED: u64 = 1 << (COUNTER_BITS - 1);
/// Beyond this many tombstones, the oldest are dropped once all nodes have stored them.
const MAX_TOMBSTONES: usize = 1024;
/// The minimum time for which a tombstone is kept.
const TOMBSTONE_MS: u64 = 600_000;
/// Maximum records in one page.
const PAGE_DEFINITIONS: usize = 1024;
/// A page ends with the record that takes it to this size.
const PAGE_BYTES: usize = 1 << 20;

/// How a change ranks against concurrent ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A client or an operator has asked for the change. The later of two such changes wins.
    Explicit,
    /// A side effect, such as creation on first use. It loses against a concurrent explicit change.
    Implicit,
    /// What this node had before it had a catalog. Each node keeps its own value until an explicit
    /// change.
    Imported,
}

/// The number of a record's [`Kind`], and its name. A number can also stand for a kind of a later
/// release.
type Key = (u8, String);

#[derive(Debug)]
struct Entry {
    definition: Definition,
    /// The node that this record came from. It need not be sent back there.
    source: Option<BrokerId>,
}

/// Consecutive changes, for another node.
#[derive(Debug)]
pub struct Page {
    /// The records, in the order of their positions.
    pub definitions: Vec<Definition>,
    /// The position at which the page ends.
    pub through: u64,
    /// No change follows this page.
    pub is_last: bool,
}

/// One node's copy of the shared definitions.
#[derive(Debug)]
pub struct Catalog {
    own: BrokerId,
    positions: SortedMap<Key, u64>,
    /// The records, by the position of their last change.
    entries: SortedMap<u64, Entry>,
    /// The positions of the tombstones that may be dropped. Clients can cause any number of these.
    tombstones: SortedSet<u64>,
    /// Imported definitions whose values differ.
    conflicts: SortedSet<Key>,
    /// Changes that their service has not been told of.
    unapplied: SortedSet<Key>,
    kept_routes: kept_routes::KeptRoutes,
    /// `seal_accounts` has run since the broker started.
    has_sealed_accounts: bool,
    /// This broker has yet to compare its definitions with its cluster's, and must merge none of
    /// those.
    is_apart: bool,
    /// The calls of [`Catalog::hold`] that have not been released.
    holds: usize,
    has_changed: bool,
    /// This broker is in a cluster, or has been in one.
    was_clustered: bool,
    was_in_force: bool,
}

impl Catalog {
    /// Creates an empty catalog for the node `own`.
    pub fn new(own: BrokerId) -> Catalog {
        Catalog {
            own,
            positions: SortedMap::new(),
            entries: SortedMap::new(),
            tombstones: SortedSet::new(),
            conflicts: SortedSet::new(),
            unapplied: SortedSet::new(),
            kept_routes: Default::default(),
            has_sealed_accounts: false,
            is_apart: false,
            holds: 0,
            has_changed: false,
            was_clustered: false,
            was_in_force: false,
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

    /// Returns whether this broker has yet to compare its definitions with its cluster's.
    pub fn is_apart(&self) -> bool {
        self.is_apart
    }

    /// Sets what [`Catalog::is_apart`] returns.
    pub fn set_apart(&mut self, is_apart: bool) {
        self.is_apart = is_apart;
    }

    /// Returns whether any record, other than a node's, was imported or changed explicitly.
    pub fn has_deliberate_definitions(&self) -> bool {
        let mut records = self.entries.values().map(|entry| &entry.definition);
        records.any(|record| record.kind != Kind::Node as u8 && record.version >= IMPORTED)
    }

    /// Returns a record, which may be a tombstone.
    pub fn get(&self, kind: Kind, name: &str) -> Option<&Definition> {
        self.positions
            .get(&(kind as u8, name.to_owned()))
            .map(|at| &self.entries[at].definition)
    }

    /// Returns the value that applies on this node, unless there is no record or a tombstone.
    pub fn value(&self, kind: Kind, name: &str) -> Option<&Bytes> {
        self.value_of(self.get(kind, name)?)
    }

    /// Returns the value of a record that applies on this node, or `None` for a tombstone.
    ///
    /// An imported record has one value per node that imported it. This node uses its own, or else
    /// that of the lowest broker id.
    pub fn value_of<'a>(&self, Definition { values, .. }: &'a Definition) -> Option<&'a Bytes> {
        let own = values.iter().find(|(node, _)| *node == self.own);
        let (_, value) = own.or(values.first())?;
        value.as_ref()
    }

    /// Returns the records whose names start with `prefix`, in name order and including tombstones.
    pub fn list<'a>(&'a self, kind: Kind, prefix: &'a str) -> impl Iterator<Item = &'a Definition> {
        let rest = self.positions.range((kind as u8, prefix.to_owned())..);
        let wanted = rest.take_while(move |((number, name), _)| {
            *number == kind as u8 && name.starts_with(prefix)
        });
        wanted.map(|(_, at)| &self.entries[at].definition)
    }

    /// Returns the imported definitions whose values differ between nodes.
    pub fn conflicts(&self) -> impl Iterator<Item = &Definition> {
        self.conflicts
            .iter()
            .map(|key| &self.entries[&self.positions[key]].definition)
    }

    /// Returns the number of definitions, and a hash of them that does not depend on their
    /// positions.
    pub fn digest(&self) -> (u64, u64) {
        let mut count = 0;
        let mut hash = 0;
        for entry in self.entries.values() {
            if !is_tombstone(&entry.definition) {
                count += 1;
                hash ^= stable_hash(&entry.definition.encode());
            }
        }
        (count, hash)
    }

    /// Returns the position of the latest change.
    pub fn position(&self) -> u64 {
        self.entries.keys().next_back().copied().unwrap_or(0)
    }

    /// Returns the changes that follow the position `after`. `is_known` gets the position and the
    /// source node of a change, and returns whether the receiver has it already.
    pub fn page(&self, after: u64, is_known: &dyn Fn(u64, BrokerId) -> bool) -> Page {
        let mut definitions = Vec::new();
        let mut through = after;
        let mut bytes = 0;
        for (&position, entry) in self
            .entries
            .range(after.saturating_add(1)..)
            .take(PAGE_DEFINITIONS)
        {
            through = position;
            if entry
                .source
                .is_some_and(|source| is_known(position, source))
            {
                continue;
            }

            bytes += entry.definition.encode().len();
            definitions.push(entry.definition.clone());
            if bytes >= PAGE_BYTES {
                break;
            }
        }

        Page {
            definitions,
            through,
            is_last: through == self.position(),
        }
    }

    /// Returns the record for a change that this node makes, for use with [`Catalog::merge`].
    pub fn draft(
        &self,
        wall_ms: u64,
        kind: Kind,
        name: &str,
        value: Option<Bytes>,
        change: Change,
    ) -> Definition {
        // A token's version must also exceed that of its seal, or it would count as revoked.
        let previous = self
            .get(kind, name)
            .into_iter()
            .chain(self.seal_of(kind as u8, name));
        let next = previous
            .map(|old| old.version.saturating_add(1))
            .max()
            .unwrap_or(0);

        let version = match change {
            Change::Explicit => {
                // The time must advance even if this node's clock is behind the last author's.
                let time_ms = wall_ms.max((next >> COUNTER_BITS) + 1);
                (time_ms << COUNTER_BITS).max(next)
            }
            // Skip the version that is reserved for imports.
            Change::Implicit if next == IMPORTED => next + 1,
            Change::Implicit => next,
            Change::Imported => IMPORTED,
        };
        Definition {
            kind: kind as u8,
            name: name.into(),
            version,
            values: vec![(self.own, value)],
        }
    }

    /// Merges a record into the catalog, and stores the result if it differs.
    ///
    /// `source` is the node that has sent the record, or `None` for a local change. Only another
    /// node's change is queued for [`Catalog::pop_unapplied`].
    pub fn merge(
        &mut self,
        batch: &mut Batch,
        wall_ms: u64,
        new: Definition,
        source: Option<BrokerId>,
    ) {
        let key = (new.kind, new.name.clone());
        let old = self
            .positions
            .get(&key)
            .map(|at| &self.entries[at].definition);
        let definition = old.map_or_else(|| new.clone(), |old| merged(old, &new));

        // A node that has dropped a tombstone defines the name again at version 0, which loses
        // against the tombstone here. Give the tombstone a new position, so that the node gets it
        // again.
        let is_forgotten = new.version == 0
            && is_tombstone(&definition)
            && source == new.values.first().map(|(author, _)| *author);
        let is_unchanged = old == Some(&definition);
        if (is_unchanged && !is_forgotten) || definition.values.is_empty() {
            return;
        }

        // Positions are based on the time, so that they keep rising after a restore from a backup.
        let position = (self.position() + 1).max(wall_ms << COUNTER_BITS);
        if let Some(old) = self.positions.get(&key) {
            self.entries.remove(old);
            self.tombstones.remove(old);
            set_meta(batch, MetaKind::Catalog, old.encode(), None);
        }
        set_meta(
            batch,
            MetaKind::Catalog,
            position.encode(),
            Some(definition.encode()),
        );

        if source.is_some() {
            self.unapplied.insert(key);
        }
        // If the result differs from what the source has sent, the source needs it too.
        let source = if source.is_some() && definition == new {
            source
        } else {
            None
        };
        self.insert(position, Entry { definition, source });
    }

    /// Removes a record from this node's catalog. It leaves no tombstone, so other nodes do not
    /// notice.
    pub fn forget(&mut self, batch: &mut Batch, kind: u8, name: &str) {
        let key = (kind, name.to_owned());
        let Some(position) = self.positions.remove(&key) else {
            return;
        };
        self.entries.remove(&position);
        self.tombstones.remove(&position);
        self.conflicts.remove(&key);
        set_meta(batch, MetaKind::Catalog, position.encode(), None);
    }

    /// Drops the oldest tombstones beyond the limit. A revoked token is first recorded in its
    /// account's seal, which then keeps it revoked.
    ///
    /// All nodes must have stored the catalog up to `position`, and this node must have caught up
    /// with them. `is_alone` says that there are no other nodes.
    pub fn forget_tombstones(
        &mut self,
        batch: &mut Batch,
        wall_ms: u64,
        position: u64,
        is_alone: bool,
    ) {
        // A position contains the time of its change, so an age can be expressed as a position.
        let old_enough = wall_ms.saturating_sub(TOMBSTONE_MS) << COUNTER_BITS;
        if self.tombstones.len() >= MAX_TOMBSTONES && !is_alone && !self.has_sealed_accounts {
            self.has_sealed_accounts = true;
            self.seal_accounts(batch, wall_ms, old_enough);
        }

        let excess = self.tombstones.len().saturating_sub(MAX_TOMBSTONES);
        let due = self
            .tombstones
            .iter()
            .take(excess)
            .take_while(|at| **at <= position.min(old_enough));
        let due = Vec::from_iter(due.map(|at| self.entries[at].definition.clone()));

        self.seal_revoked_tokens(batch, wall_ms, &due);
        for tombstone in due {
            self.forget(batch, tombstone.kind, &tombstone.name);
        }
    }

    /// Recovers a stored record. Every shard sees it, but only the registry keeps it.
    ///
    /// Returns the kind, name and value if the record is needed for routing, which every shard
    /// does.
    pub fn recover(
        &mut self,
        meta: &Meta,
        is_registry: bool,
    ) -> Option<(Kind, String, Option<Bytes>)> {
        let definition = Definition::decode(meta.value.as_deref().unwrap_or_default());
        // Continuing without a record could bring back a right that was revoked.
        let (Ok(position), Ok(definition)) = (u64::decode(&meta.key), definition) else {
            panic!("the catalog is valid");
        };

        let routing_kind = Kind::from_number(definition.kind).filter(|kind| kind.is_routing());
        let route = routing_kind.map(|kind| {
            let name = definition.name.clone();
            let value = self.value_of(&definition).cloned();
            (kind, name, value)
        });

        let is_cluster_record = is_cluster_only(definition.kind);
        if is_cluster_record {
            self.was_clustered = true;
        }

        if is_registry {
            // The caller applies a routing record itself. Any other waits for its service.
            if is_cluster_record {
                self.unapplied
                    .insert((definition.kind, definition.name.clone()));
            }
            self.insert(
                position,
                Entry {
                    definition,
                    source: None,
                },
            );
        }
        route
    }

    /// Adds a record to the tables in memory.
    fn insert(&mut self, position: u64, entry: Entry) {
        let Definition {
            kind, name, values, ..
        } = &entry.definition;
        let key = (*kind, name.clone());
        let nodes_disagree = values.iter().any(|(_, value)| *value != values[0].1);
        if nodes_disagree {
            self.conflicts.insert(key.clone());
        } else {
            self.conflicts.remove(&key);
        }

        if may_drop_tombstone(*kind, name) && is_tombstone(&entry.definition) {
            self.tombstones.insert(position);
        }

        if is_cluster_only(*kind) {
            self.was_clustered = true;
        }

        self.positions.insert(key, position);
        self.entries.insert(position, entry);
        self.has_changed = true;
    }

    /// Queues a definition for [`Catalog::pop_unapplied`], so that its service applies it again.
    pub fn reapply(&mut self, kind: Kind, name: &str) {
        self.unapplied.insert((kind as u8, name.into()));
        self.has_changed = true;
    }

    /// Takes the kind and name of a change that its service has not been told of.
    pub fn pop_unapplied(&mut self) -> Option<(u8, String)> {
        let key = self.unapplied.pop_first()?;
        self.has_changed = true;
        Some(key)
    }

    /// Records that a service needs more time to apply a definition. Until the matching
    /// [`Catalog::release`], this node acknowledges no change and does not count as caught up.
    pub fn hold(&mut self) {
        self.holds += 1;
    }

    /// Undoes one [`Catalog::hold`].
    pub fn release(&mut self) {
        self.holds -= 1;
        self.has_changed = true;
    }

    /// Returns whether every change has taken effect on this node.
    pub fn is_in_force(&self) -> bool {
        self.holds == 0 && self.unapplied.is_empty()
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

/// Returns whether a record says that its definition is deleted.
pub fn is_tombstone(definition: &Definition) -> bool {
    definition.values.iter().all(|(_, value)| value.is_none())
}

/// Returns whether only the nodes of a cluster store this kind of record. A single broker stores
/// nothing but routing records.
fn is_cluster_only(kind: u8) -> bool {
    !Kind::from_number(kind).is_some_and(Kind::is_routing)
}

/// Returns whether the tombstone of a record may be dropped when it is old.
fn may_drop_tombstone(kind: u8, name: &str) -> bool {
    match Kind::from_number(kind) {
        // A later virtual host of the same name takes its generation from the tombstone.
        Some(Kind::VirtualHost) => false,
        Some(Kind::Queue | Kind::Topic | Kind::Subscription) => true,
        Some(kind) if kind.is_routing() => true,
        _ => token_seals::account_of_token(kind, name).is_some(),
    }
}

/// Returns how a record came about.
pub fn change_of(definition: &Definition) -> Change {
    match definition.version {
        IMPORTED => Change::Imported,
        // An explicit change sets the time and leaves the counter bits at zero.
        version if version > 0 && version.trailing_zeros() >= COUNTER_BITS => Change::Explicit,
        _ => Change::Implicit,
    }
}

/// Returns the time of a record's last explicit change, in milliseconds since 1970.
pub fn time_ms(definition: &Definition) -> u64 {
    definition.version >> COUNTER_BITS
}

/// Returns a hash that is the same in every run and on every broker.
pub fn stable_hash(bytes: &[u8]) -> u64 {
    u128::from_be_bytes(DuplicateId::of(bytes).0) as u64
}

/// Sets or deletes a keyed value in the store.
fn set_meta(batch: &mut Batch, kind: MetaKind, key: Vec<u8>, value: Option<Vec<u8>>) {
    batch.push(Op::meta(kind, key.into(), value.map(Into::into)));
}

/// Merges two records of the same key. The result does not depend on their order.
fn merged(old: &Definition, new: &Definition) -> Definition {
    // No import wins over another. The result keeps one value per node.
    if old.version == IMPORTED && new.version == IMPORTED {
        let all = SortedSet::from_iter(old.values.iter().chain(&new.values).cloned());
        let mut values = Vec::from_iter(all);
        values.dedup_by_key(|(node, _)| *node);
        return Definition {
            values,
            ..new.clone()
        };
    }

    // The higher version wins. In a tie, a value beats a tombstone, and then the author with the
    // higher broker id wins.
    let rank = |record: &Definition| (record.version, !is_tombstone(record));
    if (rank(new), &new.values) > (rank(old), &old.values) {
        new.clone()
    } else {
        old.clone()
    }
}
