//! The ready entries by the value of one field.

use super::Digest;
use super::cursor::{Cursor, Position, ReadyLog};
use super::fingerprints::{Fingerprints, Probe};
use super::scan::{Pause, Scan, cost};
use super::sets::SetsByDigest;
use crate::indexed::{LOAD_BYTES, LOAD_COUNT};
use crate::input::Effect;
use crate::paging::Window;
use alloc::vec::Vec;
use packhorse_model::{QueueId, SortedMap, SortedSet};
use packhorse_selector::Fields;
use packhorse_store::Load;

/// Fingerprints that an index keeps for each entry of its queue's window.
const FINGERPRINTS_PER_ENTRY: u64 = 32;

/// Finds the entries of a value.
pub(super) trait ByValue {
    fn insert(&mut self, value: Digest, position: Position);
    fn remove(&mut self, value: Digest, position: Position);
}

impl ByValue for SetsByDigest<Position> {
    fn insert(&mut self, value: Digest, position: Position) {
        SetsByDigest::insert(self, value, position);
    }

    fn remove(&mut self, value: Digest, position: Position) {
        SetsByDigest::remove(self, value, position);
    }
}

/// A compact table for millions of values with one entry each. An element takes 12 bytes: 32 bits
/// of the value's digest, and the position. Unlike a hash table, it grows without a second copy.
#[derive(Debug, Default)]
pub(super) struct Prefixes(SortedSet<(u32, (u32, u32))>);

impl ByValue for Prefixes {
    fn insert(&mut self, value: Digest, position: Position) {
        self.0.insert((value.0 as u32, position.halves()));
    }

    fn remove(&mut self, value: Digest, position: Position) {
        self.0.remove(&(value.0 as u32, position.halves()));
    }
}

/// Maps values to ready entries. It is built in slices, by a cursor that reads each message once.
#[derive(Debug, Default)]
pub(super) struct Index<V = SetsByDigest<Position>> {
    by_value: V,
    by_entry: SortedMap<Position, Digest>,
    paged: Fingerprints,
    cursor: Cursor,
    /// Ready entries from here on may be missing. `None` if the index is complete.
    frontier: Option<Position>,
    /// The index's own load of bodies. Sharing the level's load would let the index and the
    /// consumers starve each other.
    loading: Option<Load>,
}

impl Index {
    fn entries(&self, value: Digest, from: Position) -> impl Iterator<Item = Position> {
        self.by_value.get(value, from)
    }

    /// Takes one step towards the first entry at or after `from` that may have `value`.
    pub(super) fn probe(&self, value: Digest, from: Position) -> Option<Probe> {
        let exact = self.entries(value, from).next().map(Probe::Candidate);
        exact
            .into_iter()
            .chain(self.paged.probe(value, from))
            .min_by_key(|probe| probe.position())
    }

    /// Replaces the exact value of an entry that leaves memory by a fingerprint.
    pub(super) fn page_out(&mut self, position: Position, window: Window) {
        if let Some(value) = self.take(position) {
            self.paged
                .insert(position, value, window.entries * FINGERPRINTS_PER_ENTRY);
        }
    }
}

impl Index<Prefixes> {
    /// Returns an entry other than `except` that has exactly this value.
    pub(super) fn other_entry(&self, value: Digest, except: Position) -> Option<Position> {
        let prefix = value.0 as u32;
        let candidates = self.by_value.0.range((prefix, (0, 0))..);
        candidates
            .take_while(|(other, _)| *other == prefix)
            .map(|(_, halves)| Position::from_halves(*halves))
            .find(|at| *at != except && self.by_entry.get(at) == Some(&value))
    }
}

impl<V: ByValue> Index<V> {
    pub(super) fn frontier(&self) -> Option<Position> {
        self.frontier
    }

    /// Marks the index as incomplete until it has advanced again. Its contents stay.
    pub(super) fn invalidate(&mut self) {
        self.frontier = Some(Position::FIRST);
    }

    pub(super) fn remove(&mut self, position: Position) {
        self.take(position);
        self.paged.remove(position);
    }

    /// Removes a resident entry, and returns its value.
    pub(super) fn take(&mut self, position: Position) -> Option<Digest> {
        let value = self.by_entry.remove(&position)?;
        self.by_value.remove(value, position);
        Some(value)
    }

    pub(super) fn on_loaded(&mut self, load: Option<Load>) {
        if self.loading == load {
            self.loading = None;
        }
    }

    /// Adds and returns the next entry that has a value. `None` means that the index is complete.
    pub(super) fn advance(
        &mut self,
        value_of: impl Fn(&dyn Fields) -> Option<Digest>,
        log: &ReadyLog,
        scan: &mut Scan<'_>,
        out: &mut Vec<Effect>,
    ) -> Result<Option<(Digest, Position)>, Pause> {
        loop {
            // If the cursor pauses, the whole index counts as incomplete.
            self.invalidate();
            self.frontier = self.cursor.peek(log, scan)?;
            let Some(position) = self.frontier else {
                return Ok(None);
            };
            scan.spend(cost(None))?;

            let value = match self.by_entry.get(&position) {
                Some(known) => Ok(Some(*known)),
                None => {
                    let Some(slot) = scan.ready(position) else {
                        return Err(scan.want_page(position));
                    };
                    scan.read(slot, &value_of)
                }
            };

            if matches!(value, Err(Pause::Body(_))) {
                self.request_bodies(scan.queue, position, out);
            }

            let value = value?;
            self.cursor.pass(position);
            if let Some(value) = value {
                self.by_entry.insert(position, value);
                self.by_value.insert(value, position);
                return Ok(Some((value, position)));
            }
        }
    }

    /// Requests the bodies from `position` on, unless the index has a load in flight.
    fn request_bodies(&mut self, queue: QueueId, position: Position, out: &mut Vec<Effect>) {
        if self.loading.is_some() {
            return;
        }

        let load = Load {
            queue,
            level: position.level(),
            from: position.sequence(),
            count: LOAD_COUNT,
            bytes: LOAD_BYTES,
        };
        self.loading = Some(load);
        out.push(Effect::Load(load));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_with_the_same_prefix_stay_apart() {
        let mut index = Index::<Prefixes>::default();
        let at = |sequence: u64| Position::new(4, 1 << 40 | sequence);
        for (sequence, value) in (0..).zip([(7, 1), (7, 2), (1 << 32 | 7, 1), (7, 1)]) {
            index.by_entry.insert(at(sequence), value);
            index.by_value.insert(value, at(sequence));
        }
        assert_eq!(
            [
                index.other_entry((7, 1), at(0)),
                index.other_entry((7, 2), at(1))
            ],
            [Some(at(3)), None]
        );
        index.remove(at(3));
        assert_eq!(
            (index.other_entry((7, 1), at(0)), index.by_value.0.len()),
            (None, 3)
        );
    }
}
