//! The last-value keys of entries that were paged out, with enough to remove such an entry without
//! loading it.
//!
//! A key outlives its entry, because an entry that is loaded and consumed does not know its key.
//! Stale keys are collected once they are the majority.

use super::Digest;
use super::cursor::Position;
use packhorse_model::SortedMap;

/// 96 bits of a seeded digest.
type Key = [u32; 3];

/// Keys that one step of a collection visits.
const SLICE: usize = 1024;
/// Memory per key, including the free space in the map.
const KEY_BYTES: u64 = 36;

#[derive(Debug)]
struct PagedEntry {
    /// The entry's position, as [`Position::halves`].
    position: (u32, u32),
    /// The length of the entry's content.
    length: u32,
}

#[derive(Debug, Default)]
pub(super) struct PagedKeys {
    entries: SortedMap<Key, PagedEntry>,
    /// Where the current collection continues.
    collecting: Option<Key>,
}

fn key(value: Digest) -> Key {
    [(value.0 >> 32) as u32, value.0 as u32, value.1 as u32]
}

impl PagedKeys {
    pub(super) fn insert(&mut self, value: Digest, position: Position, length: u32) {
        let position = position.halves();
        self.entries
            .insert(key(value), PagedEntry { position, length });
    }

    /// Returns the position and the content length of the entry that was paged out with this key.
    pub(super) fn get(&self, value: Digest) -> Option<(Position, u32)> {
        let entry = self.entries.get(&key(value))?;
        Some((Position::from_halves(entry.position), entry.length))
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.entries.len() as u64 * KEY_BYTES
    }

    /// Removes the stale keys among the next [`SLICE`] keys. A pass over all keys begins when they
    /// outnumber the queue's `depth` by more than two to one.
    pub(super) fn collect(&mut self, depth: u64, is_current: impl Fn(Position) -> bool) {
        if depth == 0 {
            *self = PagedKeys::default();
        }

        let is_due = self.entries.len() as u64 > 2 * depth;
        let from = match self.collecting {
            Some(key) => key,
            None if is_due => [0; 3],
            None => return,
        };

        self.collecting = self.entries.range(from..).nth(SLICE).map(|(key, _)| *key);
        let slice = from..=self.collecting.unwrap_or([u32::MAX; 3]);
        self.entries
            .extract_if(slice, |_, entry| {
                !is_current(Position::from_halves(entry.position))
            })
            .for_each(drop);
    }
}
