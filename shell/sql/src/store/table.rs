//! A table that the writer keeps in memory, and whose changed rows each block replaces.

use super::block::{Block, STEP_ROWS, json};
use super::reader::Reader;
use crate::error::Error;
use packhorse_model::{SortedMap, SortedSet};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ops::RangeBounds;

/// When a row was last used. Older rows sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Age {
    /// In broker time.
    pub(super) at_ms: u64,
    /// Orders rows of the same time.
    pub(super) ordinal: u64,
}

impl Age {
    pub(super) fn at(at_ms: u64) -> Age {
        Age { at_ms, ordinal: 0 }
    }
}

/// A row whose fields are named after the table's columns.
pub(super) trait Row: Serialize + DeserializeOwned {
    const TABLE: &'static str;
    type Key: Clone + Ord;

    fn key(&self) -> Self::Key;

    /// Returns `None` for rows that never expire.
    fn age(&self) -> Option<Age> {
        None
    }
}

/// A row with its primary key.
#[derive(Serialize)]
pub(super) struct Versioned<R> {
    pub(super) node: i32,
    pub(super) version: u64,
    #[serde(flatten)]
    pub(super) row: R,
}

struct Slot<R> {
    /// Meaningless while the row's key is in [`Table::unwritten`].
    version: u64,
    row: R,
}

/// Rows are never updated in the database: a change drops the old version and adds a new one.
pub(super) struct Table<R: Row> {
    node: i32,
    rows: SortedMap<R::Key, Slot<R>>,
    by_age: SortedSet<(Age, R::Key)>,
    /// The keys of the rows that the next block adds.
    unwritten: SortedSet<R::Key>,
    /// The versions that the next block drops.
    dropped: Vec<u64>,
    last_version: u64,
}

impl<R: Row> Table<R> {
    pub(super) async fn read(reader: &mut Reader) -> Result<Table<R>, Error> {
        let mut rows = SortedMap::new();
        let mut by_age = SortedSet::new();
        let keep = |version, row: R| {
            if let Some(age) = row.age() {
                by_age.insert((age, row.key()));
            }
            rows.insert(row.key(), Slot { version, row });
        };
        let last_version = reader.read_table(R::TABLE, keep).await?;

        Ok(Table {
            node: reader.node(),
            rows,
            by_age,
            unwritten: SortedSet::new(),
            dropped: Vec::new(),
            last_version,
        })
    }

    pub(super) fn get(&self, key: &R::Key) -> Option<&R> {
        self.rows.get(key).map(|slot| &slot.row)
    }

    pub(super) fn range(&self, keys: impl RangeBounds<R::Key>) -> impl Iterator<Item = &R> {
        self.rows.range(keys).map(|(_, slot)| &slot.row)
    }

    pub(super) fn oldest_first(&self) -> impl Iterator<Item = &R> {
        self.by_age.iter().filter_map(|(_, key)| self.get(key))
    }

    pub(super) fn remove(&mut self, key: &R::Key) -> Option<R> {
        let Slot { version, row } = self.rows.remove(key)?;

        let was_written = !self.unwritten.remove(key);
        if was_written {
            self.dropped.push(version);
        }
        if let Some(age) = row.age() {
            self.by_age.remove(&(age, key.clone()));
        }
        Some(row)
    }

    pub(super) fn remove_range(&mut self, keys: impl RangeBounds<R::Key>) -> Vec<R> {
        let keys: Vec<R::Key> = self.range(keys).map(R::key).collect();
        keys.iter().filter_map(|key| self.remove(key)).collect()
    }

    /// Adds a row, or replaces the one with the same key.
    pub(super) fn insert(&mut self, row: R) {
        self.remove(&row.key());

        if let Some(age) = row.age() {
            self.by_age.insert((age, row.key()));
        }
        self.unwritten.insert(row.key());
        self.rows.insert(row.key(), Slot { version: 0, row });
    }

    /// Changes a row if it exists.
    pub(super) fn update(&mut self, key: &R::Key, change: impl FnOnce(&mut R)) {
        if let Some(mut row) = self.remove(key) {
            change(&mut row);
            self.insert(row);
        }
    }

    /// Removes the rows that are at least `max_age_ms` old.
    pub(super) fn expire(&mut self, now_ms: u64, max_age_ms: u64) {
        self.remove_oldest_while(|at_ms, _| at_ms.saturating_add(max_age_ms) <= now_ms);
    }

    /// Removes the oldest rows until `max` remain.
    pub(super) fn truncate(&mut self, max: u32) {
        self.remove_oldest_while(|_, count| count > max as usize);
    }

    /// `condition` gets the time of the oldest row and the number of rows.
    fn remove_oldest_while(&mut self, condition: impl Fn(u64, usize) -> bool) {
        while let Some((age, key)) = self.by_age.first()
            && condition(age.at_ms, self.rows.len())
        {
            self.remove(&key.clone());
        }
    }

    /// Adds the changes since the last call to a block.
    pub(super) fn write(&mut self, block: &mut Block) {
        #[derive(Serialize)]
        struct Changes<'a, R> {
            name: &'static str,
            dropped: &'a [u64],
            added: &'a [Versioned<&'a R>],
        }

        if self.unwritten.is_empty() && self.dropped.is_empty() {
            return;
        }

        let keys = std::mem::take(&mut self.unwritten);
        for key in &keys {
            self.last_version += 1;
            self.rows
                .get_mut(key)
                .expect("an unwritten row exists")
                .version = self.last_version;
        }

        let slots = keys.iter().map(|key| &self.rows[key]);
        let added = Vec::from_iter(slots.map(|slot| Versioned {
            node: self.node,
            version: slot.version,
            row: &slot.row,
        }));
        let dropped = std::mem::take(&mut self.dropped);
        block.more.table_rows += added.len() + dropped.len();

        // Each entry must fit into one statement, in case the block is applied in steps.
        let mut added = added.chunks(STEP_ROWS);
        let mut dropped = dropped.chunks(STEP_ROWS);
        for _ in 0..added.len().max(dropped.len()) {
            let changes = Changes {
                name: R::TABLE,
                dropped: dropped.next().unwrap_or_default(),
                added: added.next().unwrap_or_default(),
            };
            block.more.tables.push(json(&changes));
        }
    }
}
