//! The definitions that all nodes of a cluster share. Only the registry's copy has any.
//!
//! This crate is internal to Packhorse and offers no stable interface.
//!
//! Merging is commutative, associative and idempotent, so nodes that have seen the same changes in
//! any order agree. Each change also gets the next local *position*, by which a peer asks for what
//! it has not seen.
//!
//! A [`Catalog`] has one record per [`Kind`] and name. Start reading at [`Catalog::draft`] and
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

/// An explicit change has its time above these bits of its version. Implicit changes count within them.
const COUNTER_BITS: u32 = 20;
/// The version of a definition that is older than the catalog. Any explicit change replaces it.
const IMPORTED: u64 = 1 << (COUNTER_BITS - 1);
/// Beyond this many tombstones, those of this age are dropped once all nodes have them.
const MAX_TOMBSTONES: usize = 1024;
const TOMBSTONE_MS: u64 = 600_000;
/// A page ends when it reaches either of these.
const PAGE_DEFINITIONS: usize = 1024;
const PAGE_BYTES: usize = 1 << 20;

/// How a change ranks against concurrent ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Somebody asked for it. The later of two wins.
    Explicit,
    /// A side effect, such as creation on first use. It loses against a concurrent explicit change.
    Implicit,
    /// What this node had before it had a catalog. Each node keeps its own value until an explicit change.
    Imported,
}

type Key = (u8, String);

#[derive(Debug)]
struct Entry {
    definition: Definition,
    /// The node that sent it, and so need not be sent it.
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
    entries: SortedMap<u64, Entry>,
    /// The positions of the tombstones that clients can cause, which must not stay forever.
    tombstones: SortedSet<u64>,
    /// Imported definitions whose values differ.
    conflicts: SortedSet<Key>,
    /// Changes that their service has not been told of.
    unapplied: SortedSet<Key>,
    kept_routes: kept_routes::KeptRoutes,
    /// Since the start, every account has got a seal for its tokens.
    has_sealed_accounts: bool,
    /// This broker has yet to compare its definitions with its cluster's, and must merge none of those.
    is_apart: bool,
    holds: usize,
    has_changed: bool,
    is_stored: bool,
    was_in_force: bool,
}

impl Catalog {
    /// Creates an empty catalog for the node `own`.
    pub fn new(own: BrokerId) -> Catalog {
        let (positions, entries, tombstones, conflicts, unapplied) = Default::default();
        Catalog {
            own,
            positions,
            entries,
            tombstones,
            conflicts,
            unapplied,
            kept_routes: Default::default(),
            has_sealed_accounts: false,
            is_apart: false,
            holds: 0,
            has_changed: false,
            is_stored: false,
            was_in_force: false,
        }
    }

    /// Returns whether this broker has ever been in a cluster. Every shard knows that.
    pub fn is_stored(&self) -> bool {
        self.is_stored
    }

    /// Records that this broker has been in a cluster.
    pub fn set_stored(&mut self) {
        self.is_stored = true;
    }

    /// Returns whether this broker has yet to compare its definitions with its cluster's.
    pub fn is_apart(&self) -> bool {
        self.is_apart
    }

    /// Sets what [`Catalog::is_apart`] returns.
    pub fn set_apart(&mut self, is_apart: bool) {
        self.is_apart = is_apart;
    }

    /// Returns whether anything was defined explicitly, or before the catalog.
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

    /// Of imported values, this node's own applies, or else that of the lowest broker id.
    pub fn value_of<'a>(&self, Definition { values, .. }: &'a Definition) -> Option<&'a Bytes> {
        values
            .iter()
            .find(|(node, _)| *node == self.own)
            .or(values.first())?
            .1
            .as_ref()
    }

    /// Returns the records whose names start with `prefix`, in name order and including tombstones.
    pub fn list<'a>(&'a self, kind: Kind, prefix: &'a str) -> impl Iterator<Item = &'a Definition> {
        let rest = self.positions.range((kind as u8, prefix.to_owned())..);
        let wanted =
            rest.take_while(move |((of, name), _)| *of == kind as u8 && name.starts_with(prefix));
        wanted.map(|(_, at)| &self.entries[at].definition)
    }

    /// Returns the imported definitions whose values differ between nodes.
    pub fn conflicts(&self) -> impl Iterator<Item = &Definition> {
        self.conflicts
            .iter()
            .map(|key| &self.entries[&self.positions[key]].definition)
    }

    /// Returns the number of definitions, and a hash of them that does not depend on their positions.
    pub fn digest(&self) -> (u64, u64) {
        let live = self
            .entries
            .values()
            .map(|entry| &entry.definition)
            .filter(|it| !is_tombstone(it));
        live.fold((0, 0), |(count, hash), definition| {
            (count + 1, hash ^ stable_hash(&definition.encode()))
        })
    }

    /// Returns the position of the latest change.
    pub fn position(&self) -> u64 {
        self.entries.keys().next_back().copied().unwrap_or(0)
    }

    /// Returns the changes behind the position `after`. `is_known` tells by its position and its source whether a
    /// change can be left out.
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

    /// Returns the record for a change that this node makes.
    pub fn draft(
        &self,
        wall_ms: u64,
        kind: Kind,
        name: &str,
        value: Option<Bytes>,
        change: Change,
    ) -> Definition {
        let previous = self
            .get(kind, name)
            .into_iter()
            .chain(self.seal_of(kind as u8, name));
        let next = previous
            .map(|old| old.version.saturating_add(1))
            .max()
            .unwrap_or(0);
        let version = match change {
            Change::Explicit => (wall_ms.max((next >> COUNTER_BITS) + 1) << COUNTER_BITS).max(next),
            Change::Implicit => next + u64::from(next == IMPORTED),
            Change::Imported => IMPORTED,
        };
        Definition {
            kind: kind as u8,
            name: name.into(),
            version,
            values: vec![(self.own, value)],
        }
    }

    /// Merges and stores a record. If it comes from elsewhere and changes anything, its service is told.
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
        // A node that has forgotten a tombstone starts again at version 0, and must be sent it once more.
        let is_forgotten = new.version == 0
            && is_tombstone(&definition)
            && source == new.values.first().map(|it| it.0);
        if old == Some(&definition) && !is_forgotten || definition.values.is_empty() {
            return;
        }
        // The time keeps positions rising after a restore from a backup.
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
        self.unapplied.extend(source.map(|_| key));
        self.insert(
            position,
            Entry {
                source: source.filter(|_| definition == new),
                definition,
            },
        );
    }

    /// Removes a record without a tombstone.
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

    /// Drops the oldest tombstones beyond the limit. All nodes must have stored the catalog up to `position`, and this
    /// node must have caught up with them.
    pub fn forget_tombstones(
        &mut self,
        batch: &mut Batch,
        wall_ms: u64,
        position: u64,
        is_alone: bool,
    ) {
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

    /// Takes in a stored record, which only the registry keeps. Returns it if it is of a routing kind.
    pub fn recover(
        &mut self,
        meta: &Meta,
        is_registry: bool,
    ) -> Option<(Kind, String, Option<Bytes>)> {
        let definition = Definition::decode(meta.value.as_deref().unwrap_or_default());
        // Continuing without a record could bring back a right that was revoked.
        let (position, definition) = u64::decode(&meta.key)
            .ok()
            .zip(definition.ok())
            .expect("the catalog is valid");
        let routing = Kind::from_number(definition.kind).filter(|kind| kind.is_routing());
        let route = routing.map(|kind| {
            (
                kind,
                definition.name.clone(),
                self.value_of(&definition).cloned(),
            )
        });
        self.is_stored |= route.is_none();
        if is_registry {
            self.unapplied.extend(
                route
                    .is_none()
                    .then(|| (definition.kind, definition.name.clone())),
            );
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

    fn insert(&mut self, position: u64, entry: Entry) {
        let Definition {
            kind, name, values, ..
        } = &entry.definition;
        let key = (*kind, name.clone());
        if values.iter().any(|(_, value)| *value != values[0].1) {
            self.conflicts.insert(key.clone());
        } else {
            self.conflicts.remove(&key);
        }
        let is_routing = Kind::from_number(*kind).is_some_and(Kind::is_routing);
        // The tombstone of a virtual host gives the next one of that name its generation.
        let is_frequent = is_routing && *kind != Kind::VirtualHost as u8
            || matches!(
                Kind::from_number(*kind),
                Some(Kind::Queue | Kind::Topic | Kind::Subscription)
            )
            || token_seals::account_of_token(*kind, name).is_some();
        self.tombstones
            .extend((is_frequent && is_tombstone(&entry.definition)).then_some(position));
        self.positions.insert(key, position);
        self.entries.insert(position, entry);
        (self.has_changed, self.is_stored) = (true, self.is_stored || !is_routing);
    }

    /// Has a definition's service told of it again.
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

    /// Says that a definition takes further steps to come into force. Until [`Catalog::release`] is called as often,
    /// this node acknowledges no change, and does not count as caught up.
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

    /// Returns true the first time.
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

/// Returns how a record came about.
pub fn change_of(definition: &Definition) -> Change {
    match definition.version {
        IMPORTED => Change::Imported,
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

fn merged(old: &Definition, new: &Definition) -> Definition {
    if (old.version, new.version) == (IMPORTED, IMPORTED) {
        let all = SortedSet::from_iter(old.values.iter().chain(&new.values).cloned());
        let mut values = Vec::from_iter(all);
        values.dedup_by_key(|(node, _)| *node);
        return Definition {
            values,
            ..new.clone()
        };
    }
    let rank = |of: &Definition| (of.version, !is_tombstone(of));
    if (rank(new), &new.values) > (rank(old), &old.values) {
        new.clone()
    } else {
        old.clone()
    }
}
