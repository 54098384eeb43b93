//! The catalog of version 0.2.0, which a node keeps until its cluster has a log.
//!
//! That version has no authority. Each record has a version, and merging keeps the higher one. A
//! record without a value is a *tombstone*, which marks a deletion. Each change also gets the next
//! local *position*, by which a peer asks for what it has not seen. `docs/formats/upgrade.md`
//! describes the records.

mod users;

use crate::Kind;
use bytes::Bytes;
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{BrokerId, SortedMap, SortedSet};
use packhorse_store::{Batch, Meta, MetaKind, Op};

/// The number of low bits of a version that count implicit changes. The bits above them hold the
/// time of the last explicit change, in milliseconds since 1970.
const COUNTER_BITS: u32 = 20;
/// The version of a definition that a node had before it had a catalog. Such a record has one value
/// for each of these nodes.
const IMPORTED: u64 = 1 << (COUNTER_BITS - 1);
/// Maximum records in one page.
const PAGE_DEFINITIONS: usize = 1024;
/// A page ends with the record that takes it to this size.
const PAGE_BYTES: usize = 1 << 20;

/// How a change ranks against concurrent ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// A client or an operator has asked for the change. The later of two such changes wins.
    Explicit,
    /// A side effect, such as creation on first use. It loses against a concurrent explicit change.
    Implicit,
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

/// One node's copy of the old records.
#[derive(Debug)]
pub struct OldCatalog {
    own: BrokerId,
    positions: SortedMap<(Kind, String), u64>,
    /// The records, by the position of their last change.
    records: SortedMap<u64, Definition>,
    /// The imported records whose values differ.
    conflicts: SortedSet<(Kind, String)>,
    changed: SortedSet<(Kind, String)>,
}

impl OldCatalog {
    /// Creates an empty catalog for the node `own`.
    pub fn new(own: BrokerId) -> OldCatalog {
        OldCatalog {
            own,
            positions: SortedMap::new(),
            records: SortedMap::new(),
            conflicts: SortedSet::new(),
            changed: SortedSet::new(),
        }
    }

    /// Takes in a stored record.
    ///
    /// # Panics
    /// If the record is malformed. Continuing without it could bring back a revoked right.
    pub fn recover(&mut self, meta: &Meta) {
        let position = u64::decode(&meta.key).expect("the catalog is valid");
        let value = meta.value.as_deref().unwrap_or_default();
        let record = Definition::decode(value).expect("the catalog is valid");

        if let Some(kind) = Kind::from_number(record.kind) {
            self.insert(kind, position, record);
        }
    }

    /// Deletes all records from the store.
    pub fn erase(self, batch: &mut Batch) {
        for &position in self.records.keys() {
            store(batch, position, None);
        }
    }

    fn get(&self, kind: Kind, name: &str) -> Option<&Definition> {
        let position = self.positions.get(&(kind, name.to_owned()))?;
        Some(&self.records[position])
    }

    /// Returns the value that applies on this node, unless there is no record or a tombstone.
    pub fn value(&self, kind: Kind, name: &str) -> Option<&Bytes> {
        self.value_of(self.get(kind, name)?)
    }

    /// Of several imported values, a node uses its own, or else that of the lowest broker id.
    fn value_of<'a>(&self, record: &'a Definition) -> Option<&'a Bytes> {
        let own = record.values.iter().find(|(node, _)| *node == self.own);
        let (_, value) = own.or(record.values.first())?;
        value.as_ref()
    }

    /// Returns whether a record is a tombstone.
    pub fn is_deleted(&self, kind: Kind, name: &str) -> bool {
        self.get(kind, name).is_some_and(is_tombstone)
    }

    /// Returns whether a client or an operator has asked for the last change of a record.
    pub fn is_explicit(&self, kind: Kind, name: &str) -> bool {
        self.get(kind, name).is_some_and(|record| {
            record.version > 0 && record.version.trailing_zeros() >= COUNTER_BITS
        })
    }

    /// Returns the records whose names start with `prefix`, including tombstones.
    fn list<'a>(&'a self, kind: Kind, prefix: &'a str) -> impl Iterator<Item = &'a Definition> {
        self.positions
            .range((kind, prefix.to_owned())..)
            .take_while(move |((found, name), _)| *found == kind && name.starts_with(prefix))
            .map(|(_, position)| &self.records[position])
    }

    /// Returns the name and the value of each definition of a kind.
    pub fn values(&self, kind: Kind) -> impl Iterator<Item = (&str, &Bytes)> {
        self.list(kind, "")
            .filter_map(|record| Some((record.name.as_str(), self.value_of(record)?)))
    }

    /// Returns the imported definitions whose values differ between nodes.
    pub fn conflicts(&self) -> impl Iterator<Item = (Kind, &Definition)> {
        self.conflicts
            .iter()
            .map(|key| (key.0, &self.records[&self.positions[key]]))
    }

    /// Takes the keys of the records that were recovered or changed since the last call.
    pub fn take_changed(&mut self) -> SortedSet<(Kind, String)> {
        std::mem::take(&mut self.changed)
    }

    /// Returns the position of the latest change.
    pub fn position(&self) -> u64 {
        self.records.keys().next_back().copied().unwrap_or(0)
    }

    /// Returns the changes that follow the position `after`.
    pub fn page(&self, after: u64) -> Page {
        let mut definitions = Vec::new();
        let mut through = after;
        let mut bytes = 0;
        for (&position, record) in self.records.range(after.saturating_add(1)..) {
            through = position;
            bytes += record.encode().len();
            definitions.push(record.clone());
            if bytes >= PAGE_BYTES || definitions.len() == PAGE_DEFINITIONS {
                break;
            }
        }

        Page {
            definitions,
            through,
            is_last: through == self.position(),
        }
    }

    /// Returns the record for a change that this node makes, for use with [`OldCatalog::merge`].
    pub fn draft(
        &self,
        wall_ms: u64,
        kind: Kind,
        name: &str,
        value: Option<Bytes>,
        rank: Rank,
    ) -> Definition {
        let next = self
            .get(kind, name)
            .map_or(0, |old| old.version.saturating_add(1));
        let version = match rank {
            Rank::Explicit => {
                // The time must advance even if this node's clock is behind the last author's.
                let time_ms = wall_ms.max((next >> COUNTER_BITS) + 1);
                (time_ms << COUNTER_BITS).max(next)
            }
            Rank::Implicit if next == IMPORTED => next + 1,
            Rank::Implicit => next,
        };

        Definition {
            kind: kind as u8,
            name: name.into(),
            version,
            values: vec![(self.own, value)],
        }
    }

    /// Merges a record into the catalog, and stores the result if it differs.
    pub fn merge(&mut self, batch: &mut Batch, wall_ms: u64, new: &Definition) {
        let Some(kind) = Kind::from_number(new.kind) else {
            return;
        };
        let old = self.get(kind, &new.name);
        let record = old.map_or_else(|| new.clone(), |old| merged(old, new));
        if old == Some(&record) || record.values.is_empty() {
            return;
        }

        // Positions are based on the time, so that they keep rising after a restore from a backup.
        let position = (self.position() + 1).max(wall_ms << COUNTER_BITS);
        if let Some(&replaced) = self.positions.get(&(kind, new.name.clone())) {
            self.records.remove(&replaced);
            store(batch, replaced, None);
        }
        store(batch, position, Some(&record));
        self.insert(kind, position, record);
    }

    fn insert(&mut self, kind: Kind, position: u64, record: Definition) {
        let key = (kind, record.name.clone());
        let nodes_disagree = record
            .values
            .iter()
            .any(|(_, value)| *value != record.values[0].1);
        if nodes_disagree {
            self.conflicts.insert(key.clone());
        } else {
            self.conflicts.remove(&key);
        }

        self.changed.insert(key.clone());
        self.positions.insert(key, position);
        self.records.insert(position, record);
    }
}

fn store(batch: &mut Batch, position: u64, record: Option<&Definition>) {
    let value = record.map(|record| record.encode().into());
    batch.push(Op::meta(MetaKind::Catalog, position.encode().into(), value));
}

fn is_tombstone(record: &Definition) -> bool {
    record.values.iter().all(|(_, value)| value.is_none())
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
