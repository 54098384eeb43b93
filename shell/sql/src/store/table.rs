//! A table that the writer keeps in memory, and whose changed rows each block replaces.

use super::block::{Block, STEP_ROWS, json};
use super::reader::Reader;
use crate::error::Error;
use packhorse_model::{SortedMap, SortedSet};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ops::RangeBounds;

/// A row whose fields are named after the table's columns.
pub(super) trait Row: Serialize + DeserializeOwned {
    const TABLE: &'static str;
    type Key: Clone + Ord;

    fn key(&self) -> Self::Key;

    /// For rows that expire: the broker time of the last use, and a number that orders rows of the same time.
    fn age(&self) -> Option<(u64, u64)> {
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

pub(super) struct Table<R: Row> {
    node: i32,
    /// Each row with its version, which is meaningless while the key is in `unwritten`.
    rows: SortedMap<R::Key, (u64, R)>,
    by_age: SortedSet<((u64, u64), R::Key)>,
    unwritten: SortedSet<R::Key>,
    dropped: Vec<u64>,
    last_version: u64,
}

impl<R: Row> Table<R> {
    pub(super) async fn read(reader: &mut Reader) -> Result<Table<R>, Error> {
        let (mut rows, mut by_age) = (SortedMap::new(), SortedSet::new());
        let keep = |version, row: R| {
            by_age.extend(row.age().map(|age| (age, row.key())));
            rows.insert(row.key(), (version, row));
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
        self.rows.get(key).map(|(_, row)| row)
    }

    pub(super) fn range(&self, keys: impl RangeBounds<R::Key>) -> impl Iterator<Item = &R> {
        self.rows.range(keys).map(|(_, (_, row))| row)
    }

    pub(super) fn oldest_first(&self) -> impl Iterator<Item = &R> {
        self.by_age.iter().filter_map(|(_, key)| self.get(key))
    }

    pub(super) fn remove(&mut self, key: &R::Key) -> Option<R> {
        let (version, row) = self.rows.remove(key)?;
        if !self.unwritten.remove(key) {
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

    pub(super) fn insert(&mut self, row: R) {
        self.remove(&row.key());
        self.by_age.extend(row.age().map(|age| (age, row.key())));
        self.unwritten.insert(row.key());
        self.rows.insert(row.key(), (0, row));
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

    fn remove_oldest_while(&mut self, condition: impl Fn(u64, usize) -> bool) {
        while let Some(((at_ms, _), key)) = self.by_age.first()
            && condition(*at_ms, self.rows.len())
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
            self.rows.get_mut(key).expect("an unwritten row exists").0 = self.last_version;
        }
        let rows = keys.iter().map(|key| &self.rows[key]);
        let added = Vec::from_iter(rows.map(|(version, row)| Versioned {
            node: self.node,
            version: *version,
            row,
        }));
        let dropped = std::mem::take(&mut self.dropped);
        block.more.table_rows += added.len() + dropped.len();
        let (mut added, mut dropped) = (added.chunks(STEP_ROWS), dropped.chunks(STEP_ROWS));
        for _ in 0..added.len().max(dropped.len()) {
            let (added, dropped) = (
                added.next().unwrap_or_default(),
                dropped.next().unwrap_or_default(),
            );
            block.more.tables.push(json(&Changes {
                name: R::TABLE,
                dropped,
                added,
            }));
        }
    }
}
