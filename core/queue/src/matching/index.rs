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
use packhorse_model::SortedMap;
use packhorse_selector::Fields;
use packhorse_store::Load;

/// Fingerprints that an index keeps for each entry of its queue's window.
const FINGERPRINTS_PER_ENTRY: u64 = 32;

#[derive(Debug, Default)]
pub(super) struct Index {
    by_value: SetsByDigest<Position>,
    by_entry: SortedMap<Position, Digest>,
    paged: Fingerprints,
    cursor: Cursor,
    /// Ready entries from here on may be missing. `None` if the index is complete.
    frontier: Option<Position>,
    /// An index loads for itself, so that it and the consumers do not starve each other.
    loading: Option<Load>,
}

impl Index {
    pub(super) fn frontier(&self) -> Option<Position> {
        self.frontier
    }

    pub(super) fn invalidate(&mut self) {
        self.frontier = Some(Position::FIRST);
    }

    pub(super) fn entries(&self, value: Digest, from: Position) -> impl Iterator<Item = Position> {
        self.by_value.get(value, from)
    }

    /// Takes one step towards the first entry at or after `from` that may have `value`.
    pub(super) fn probe(&self, value: Digest, from: Position) -> Option<Probe> {
        let exact = self.entries(value, from).next().map(Probe::Candidate);
        exact.into_iter().chain(self.paged.probe(value, from)).min_by_key(|probe| probe.position())
    }

    pub(super) fn page_out(&mut self, position: Position, window: Window) {
        if let Some(value) = self.take(position) {
            self.paged.insert(position, value, window.entries * FINGERPRINTS_PER_ENTRY);
        }
    }

    pub(super) fn remove(&mut self, position: Position) {
        self.take(position);
        self.paged.remove(position);
    }

    fn take(&mut self, position: Position) -> Option<Digest> {
        let value = self.by_entry.remove(&position)?;
        self.by_value.remove(value, position);
        Some(value)
    }

    pub(super) fn on_loaded(&mut self, load: Option<Load>) {
        self.loading.take_if(|loading| Some(*loading) == load);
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
            self.invalidate();
            self.frontier = self.cursor.peek(log, scan)?;
            let Some(position) = self.frontier else { return Ok(None) };
            scan.spend(cost(None))?;
            let value = match self.by_entry.get(&position) {
                Some(known) => Ok(Some(*known)),
                None => {
                    let slot = scan.ready(position).ok_or_else(|| scan.want_page(position))?;
                    scan.read(slot, &value_of)
                }
            };
            if let (Err(Pause::Body(_)), None) = (value, self.loading) {
                let (level, from) = (position.level(), position.sequence());
                let load = Load { queue: scan.queue, level, from, count: LOAD_COUNT, bytes: LOAD_BYTES };
                out.push(Effect::Load(*self.loading.insert(load)));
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
}
