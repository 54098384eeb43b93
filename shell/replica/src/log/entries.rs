//! The index of the log's entries, and a cache of the newest ones.

use super::frames::Location;
use openraft::EntryPayload;
use packhorse_consensus::types::{Entry, EntryId};
use std::collections::VecDeque;
use std::ops::RangeBounds;

/// Followers that keep up, and the mirror, are served from this much memory.
const CACHE_BYTES: u64 = 16 << 20;
/// An entry counts as its payload and this much.
const OVERHEAD_BYTES: u64 = 128;

struct Indexed {
    id: EntryId,
    /// The size of all earlier entries, since the start.
    position: u64,
    /// `None` until the entry is flushed.
    location: Option<Location>,
}

/// Where an entry can be had.
pub(super) enum Source {
    Memory(Entry),
    Disk(EntryId, Location),
}

#[derive(Default)]
pub(super) struct Entries {
    index: VecDeque<Indexed>,
    /// The last entries of `index`, including all that are not flushed.
    cache: VecDeque<Entry>,
    end_position: u64,
}

fn size_of(entry: &Entry) -> u64 {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.0.len() as u64 + OVERHEAD_BYTES,
        _ => OVERHEAD_BYTES,
    }
}

impl Entries {
    pub(super) fn recovered(entries: VecDeque<(EntryId, Location)>) -> Entries {
        let mut all = Entries::default();
        for (id, location) in entries {
            all.add(id, location.length(), Some(location));
        }
        all
    }

    fn add(&mut self, id: EntryId, bytes: u64, location: Option<Location>) {
        self.index.push_back(Indexed {
            id,
            position: self.end_position,
            location,
        });
        self.end_position += bytes;
    }

    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    /// Returns the number of entries up to `last`.
    fn count_through(&self, last: Option<u64>) -> usize {
        self.index
            .partition_point(|entry| Some(entry.id.index) <= last)
    }

    fn first_cached(&self) -> usize {
        self.index.len() - self.cache.len()
    }

    fn position_at(&self, at: usize) -> u64 {
        let entry = self.index.get(at);
        entry.map_or(self.end_position, |entry| entry.position)
    }

    /// Returns the size of the entries after `from`, up to `to`.
    pub(super) fn bytes_between(&self, from: Option<u64>, to: Option<u64>) -> u64 {
        let start = self.position_at(self.count_through(from));
        let end = self.position_at(self.count_through(to));
        end.saturating_sub(start)
    }

    pub(super) fn push(&mut self, entry: Entry) {
        self.add(entry.log_id, size_of(&entry), None);
        self.cache.push_back(entry);
    }

    pub(super) fn truncate_after(&mut self, last: Option<u64>) {
        let count = self.count_through(last);
        self.end_position = self.position_at(count);
        self.cache
            .truncate(count.saturating_sub(self.first_cached()));
        self.index.truncate(count);
    }

    pub(super) fn purge_through(&mut self, last: u64) {
        let count = self.count_through(Some(last));
        self.cache
            .drain(..count.saturating_sub(self.first_cached()));
        self.index.drain(..count);
    }

    fn find(&self, id: EntryId) -> Option<usize> {
        let at = self.count_through(Some(id.index)).checked_sub(1)?;
        if self.index[at].id != id {
            return None;
        }
        Some(at)
    }

    pub(super) fn id_at(&self, index: u64) -> Option<EntryId> {
        let at = self.count_through(Some(index)).checked_sub(1)?;
        Some(self.index[at].id).filter(|id| id.index == index)
    }

    pub(super) fn contains(&self, id: EntryId) -> bool {
        self.find(id).is_some()
    }

    pub(super) fn awaits_flush(&self, id: EntryId) -> bool {
        self.find(id)
            .is_some_and(|at| self.index[at].location.is_none())
    }

    pub(super) fn on_flushed(&mut self, id: EntryId, location: Location) {
        if let Some(at) = self.find(id) {
            self.index[at].location = Some(location);
        }

        while let Some(oldest) = self.index.get(self.first_cached())
            && oldest.location.is_some()
            && self.end_position - oldest.position > CACHE_BYTES
        {
            self.cache.pop_front();
        }
    }

    /// Returns the entries in `range`, ending with the one that takes them to `max_bytes`.
    pub(super) fn sources(&self, range: impl RangeBounds<u64>, max_bytes: u64) -> Vec<Source> {
        let from_start = (range.start_bound(), std::ops::Bound::Unbounded);
        let first = self
            .index
            .partition_point(|entry| !from_start.contains(&entry.id.index));
        let start = self.position_at(first);

        let mut sources = Vec::new();
        for (entry, at) in self.index.range(first..).zip(first..) {
            if !range.contains(&entry.id.index) || entry.position - start >= max_bytes {
                break;
            }

            sources.push(match at.checked_sub(self.first_cached()) {
                Some(cached) => Source::Memory(self.cache[cached].clone()),
                None => Source::Disk(entry.id, entry.location.expect("it is flushed")),
            });
        }
        sources
    }
}
