//! Moves entries between memory and pages.
//!
//! Nothing moves while a checkpoint walks the index. A checkpoint therefore sees every entry that
//! stays, and none of its pages holds an entry that the replay of later blocks adds again.

use super::queue::{Contents, Spares};
use super::{Entry, Index, Note, Place, QueueIndex};
use crate::bytes_io::{Malformed, crc};
use crate::page::{Encoder, Extent, Page, PageKey, Paging};
use crate::record::PAGE_BYTES;
use crate::segment_counts::SegmentCounts;
use bytes::Bytes;
use packhorse_model::{EntryKey, Map, QueueId, Sequence, SortedMap};
use std::collections::VecDeque;

/// Only entries with long overlays reach this size of a page.
const MAX_PAGE_BYTES: usize = 256 * 1024;
/// An entry takes less than this in a page, not counting the texts of its overlay.
const MAX_ENTRY_BYTES: usize = 128;
/// Reading a stale page costs a start about as much as replaying this many entries.
const STALE_PAGE_COST: usize = 128;
/// A page costs a checkpoint about as much as this many entries.
const DIRECTORY_COST: usize = 8;

/// The bookkeeping of paging, for all queues.
#[derive(Debug)]
pub(crate) struct Pager {
    pub(crate) rules: Paging,
    /// Entries in memory.
    pub(super) resident: usize,
    pages: usize,
    /// Queues that have grown since they were last considered for a page.
    candidates: VecDeque<QueueId>,
    /// The last block has left candidates waiting, or there was none yet.
    lagging: bool,
    /// Pages to refresh. Some may be gone.
    pub(crate) stale: Vec<(QueueId, PageKey)>,
    /// What paging has added to the cost of a start since the last checkpoint began, in entries.
    pub(super) replay_cost: usize,
    /// Verified bytes of pages, oldest first.
    cache: VecDeque<(Place, Bytes)>,
    /// The paged entries that the next block relocates or retains.
    pub(super) sources: Map<EntryKey, Entry>,
    pub(super) spares: Spares,
}

/// An encoded page that has no place yet. Its entries are missing from the index until
/// [`Index::place_pages`].
pub(crate) struct Draft {
    pub(crate) queue: QueueId,
    pub(crate) page: Page,
    pub(crate) bytes: Bytes,
}

impl Default for Pager {
    fn default() -> Pager {
        Pager {
            rules: Paging::for_segments(u64::MAX),
            resident: 0,
            pages: 0,
            candidates: VecDeque::new(),
            lagging: true,
            stale: Vec::new(),
            replay_cost: 0,
            cache: VecDeque::new(),
            sources: Map::default(),
            spares: Spares::default(),
        }
    }
}

impl Pager {
    /// Adds an entry to a queue's memory. It replaces an entry with the same sequence, and that
    /// entry's note, because a replay adds entries again that its checkpoint already holds.
    #[inline]
    pub(super) fn insert(&mut self, id: QueueId, queue: &mut QueueIndex, entry: Entry) {
        let replaced = entry.sequence <= queue.highest && queue.take(entry.sequence).is_some();
        if !replaced {
            self.resident += 1;
        }
        queue.insert(entry, &mut self.spares);

        // When its countdown ends, the queue becomes a candidate for paging.
        if queue.until_candidate == 1 {
            self.candidates.push_back(id);
        }
        queue.until_candidate = queue.until_candidate.saturating_sub(1);
    }

    pub(super) fn on_stale(&mut self, id: QueueId, key: PageKey) {
        self.stale.push((id, key));
        self.replay_cost += STALE_PAGE_COST;
    }

    /// Accounts for a page that has left its queue.
    pub(super) fn release(&mut self, page: &Page, live: &mut SegmentCounts) {
        self.pages -= 1;
        for used in page.pins() {
            live.take(used.segment, used.bodies.into(), used.bytes);
        }
    }

    /// Removes the paged entries of an inclusive range.
    #[inline(never)]
    pub(super) fn remove(
        &mut self,
        id: QueueId,
        queue: &mut QueueIndex,
        first: Sequence,
        last: Sequence,
        live: &mut SegmentCounts,
    ) {
        queue.pages.remove(first, last, |key, page| {
            if page.members.is_empty() {
                self.release(page, live)
            } else {
                self.on_stale(id, key)
            }
        });
    }

    /// Returns how many entries a queue must have in memory to be paged now. The more entries all
    /// queues hold together, the lower the threshold. Retained entries are rarely needed again, so
    /// they leave as soon as they fill a page.
    fn threshold(&self, id: QueueId, queue: &QueueIndex) -> usize {
        let target = self.rules.resident_entries;
        if self.resident / 2 > target {
            // There are many short queues. Make each page of a queue a step larger than its last,
            // which balances the memory of its directory against that of its resident entries.
            let step = self.rules.first_page_entries() / 2;
            let most = self.rules.min_entries();
            let pages = queue.pages.iter().take(most / step).count();
            (step * (2 + pages)).min(most)
        } else if self.resident > target {
            self.rules.min_entries()
        } else if self.resident > target / 8 || id.is_retention_queue() {
            self.rules.page_entries
        } else {
            usize::MAX
        }
    }

    /// Returns whether a checkpoint pays off: the replay that it saves must exceed both
    /// `min_entries` and half the cost of writing it. All costs are counted in entries.
    pub(crate) fn wants_checkpoint(&self, min_entries: u64) -> bool {
        let index_size = self.resident + self.pages * DIRECTORY_COST;
        let checkpoint_cost = index_size.max(self.rules.resident_entries);
        self.replay_cost as u64 > min_entries && self.replay_cost > checkpoint_cost / 2
    }

    pub(crate) fn cached(&self, place: Place) -> Option<&Bytes> {
        self.cache
            .iter()
            .rfind(|(at, _)| *at == place)
            .map(|(_, bytes)| bytes)
    }

    pub(crate) fn cache(&mut self, place: Place, bytes: Bytes) {
        self.cache.push_back((place, bytes));
    }

    /// Evicts the oldest pages. One that is not durable stays, because it cannot be read yet.
    pub(crate) fn trim_cache(&mut self, durable_end: Place) {
        let capacity = self.rules.cached_pages().min(self.pages);
        while self.cache.len() > capacity
            && let Some((place, _)) = self.cache.front()
            && durable_end.covers(*place)
        {
            self.cache.pop_front();
        }
    }
}

impl Note {
    /// Returns whether an entry with this note may move to a page of at most `max_bytes`.
    pub(crate) fn is_pageable(&self, max_bytes: usize) -> bool {
        let overlay_fits = self.overlay.as_ref().is_none_or(|overlay| {
            let texts = overlay.dead_letter.as_ref().map_or(0, |letter| {
                letter.detail.len() + letter.address.as_str().len()
            });
            !overlay.leaves() && MAX_ENTRY_BYTES + overlay.annotations.len() + texts <= max_bytes
        });
        self.large.is_none() && self.suspect.is_none() && overlay_fits
    }
}

impl QueueIndex {
    pub(crate) fn resident(&self) -> usize {
        self.levels.iter().map(|(_, line)| line.len()).sum()
    }

    /// Returns the oldest entries that can share a page. A page holds either volatile or durable
    /// entries, so this collects both kinds and returns the longer list.
    fn pageable(&self, max_entries: usize, max_bytes: usize) -> Vec<Entry> {
        let mut by_volatility = [Vec::new(), Vec::new()];
        for (entry, note) in self.with_notes(self.entries_from(0, None)) {
            if note.is_none_or(|note| note.is_pageable(max_bytes)) {
                let entries = &mut by_volatility[usize::from(entry.is_volatile())];
                entries.push(*entry);
                if entries.len() == max_entries {
                    break;
                }
            }
        }

        by_volatility
            .into_iter()
            .max_by_key(Vec::len)
            .unwrap_or_default()
    }

    /// Encodes as many of the entries as fit, and drops the others from the list.
    fn encode(&self, entries: &mut Vec<Entry>, max_bytes: usize) -> Bytes {
        let mut encoder = Encoder::default();
        let mut count = 0;
        let mut length = 0;
        for (entry, note) in self.with_notes(entries.iter()) {
            encoder.push(entry, note);
            if encoder.bytes.len() > max_bytes {
                break;
            }
            count += 1;
            length = encoder.bytes.len();
        }

        let bytes = Bytes::copy_from_slice(&encoder.bytes[..length]);
        entries.truncate(count);
        bytes
    }

    /// Drops from memory the entries that a new page holds.
    fn evict(&mut self, page: &Page) {
        let Contents { levels, notes, .. } = &mut **self;
        for (first, last) in page.members.ranges() {
            for (_, line) in levels.iter_mut() {
                line.remove(first, last, |_| {});
            }
            notes.remove_range(&first, &last);
        }
        for (_, line) in levels.iter_mut() {
            line.shrink();
        }
    }
}

impl Index {
    /// Returns whether entries may move between memory and pages.
    pub(crate) fn can_page(&self) -> bool {
        !self.is_checkpointing() && !self.frozen
    }

    /// Returns whether so many entries are in memory that pages should not wait for other work.
    pub(crate) fn is_overfull(&self) -> bool {
        let pager = &self.pager;
        // Memory is a third above its target, and queues are still waiting to be paged.
        pager.resident - pager.resident / 4 > pager.rules.resident_entries
            && pager.lagging
            && self.can_page()
    }

    /// Takes about `budget` entries out of memory, as pages that fit in `free_bytes` bytes with
    /// their records.
    pub(crate) fn draft_pages(
        &mut self,
        mut budget: usize,
        mut free_bytes: usize,
        segment_capacity: usize,
    ) -> Vec<Draft> {
        let rules = self.pager.rules;
        let max_bytes = MAX_PAGE_BYTES.min(segment_capacity / 2);
        let mut drafts = Vec::new();

        while budget > 0
            && self.can_page()
            && let Some(id) = self.pager.candidates.pop_front()
        {
            let Some(queue) = self.queues.get_mut(&id) else {
                continue;
            };

            // A queue that is too short becomes a candidate again after some more entries.
            let resident = queue.resident();
            let threshold = self.pager.threshold(id, queue);
            if resident < threshold {
                queue.until_candidate = rules.first_page_entries().min(threshold - resident);
                continue;
            }

            let mut entries = queue.pageable(rules.page_entries, max_bytes);
            if entries.len() < threshold {
                // Entries that cannot be paged must not be searched again for every few new ones.
                queue.until_candidate = rules.min_entries().max(resident - entries.len());
                continue;
            }

            // The queue stays a candidate, because it may fill another page.
            self.pager.candidates.push_back(id);
            let bytes = queue.encode(&mut entries, max_bytes);
            let Some(rest) = free_bytes.checked_sub(bytes.len() + PAGE_BYTES) else {
                break;
            };

            // Take the entries out of memory. `place_pages` later gives the page its place, and
            // counts its bodies as live again.
            let extent = Extent {
                place: Place::default(),
                length: bytes.len() as u32,
                crc: crc(0, &bytes),
            };
            let page = Page::new(extent, &entries);
            queue.evict(&page);
            for used in page.usage() {
                self.live.take(used.segment, used.bodies.into(), used.bytes);
            }
            self.pager.resident -= entries.len();
            self.pager.replay_cost += entries.len();

            free_bytes = rest;
            budget = budget.saturating_sub(entries.len());
            drafts.push(Draft {
                queue: id,
                page,
                bytes,
            });
        }

        self.pager.lagging = !self.pager.candidates.is_empty();
        drafts
    }

    /// Adds drafted pages, whose bytes follow one another from `place`.
    pub(crate) fn place_pages(&mut self, drafts: Vec<Draft>, mut place: Place) {
        for Draft {
            queue,
            mut page,
            bytes,
        } in drafts
        {
            page.extent.place = place;
            self.pager.cache(place, bytes);
            place.offset += page.extent.length;
            self.add_page(queue, page);
        }
    }

    pub(crate) fn add_page(&mut self, id: QueueId, page: Page) {
        let Some(queue) = self.queues.get_mut(&id) else {
            return;
        };

        for used in page.pins() {
            self.live
                .add_sized(used.segment, used.bodies.into(), used.bytes);
        }
        self.pager.pages += 1;
        queue.highest = queue.highest.max(page.members.last());
        queue.pages.insert(page);
    }

    /// Looks up the paged entries among `keys`, which [`Index::apply`] needs to relocate them.
    /// Returns the pages that must be cached first, each with its entries.
    pub(crate) fn resolve_sources(&mut self, keys: &[EntryKey]) -> Vec<(Extent, Vec<EntryKey>)> {
        let mut by_page: SortedMap<Place, (&Page, Vec<EntryKey>)> = SortedMap::new();
        for keys in keys.chunk_by(|a, b| a.queue == b.queue) {
            let queue = self.queues.get(&keys[0].queue);
            let Some(queue) = queue.filter(|queue| !queue.pages.is_empty()) else {
                continue;
            };

            for key in keys {
                if let Some(page) = queue.pages.find(key.sequence)
                    && !self.pager.sources.contains_key(key)
                {
                    let (_, page_keys) = by_page
                        .entry(page.extent.place)
                        .or_insert((page, Vec::new()));
                    page_keys.push(*key);
                }
            }
        }

        let mut missing = Vec::new();
        for (place, (page, mut keys)) in by_page {
            let Some(bytes) = self.pager.cached(place) else {
                missing.push((page.extent, keys));
                continue;
            };

            keys.sort_by_cached_key(|key| key.sequence);
            // All entries of a page belong to one queue.
            let queue = keys[0].queue;
            let key_of = |entry: &Entry| EntryKey {
                queue,
                sequence: entry.sequence,
            };
            let found = page.select(bytes, |entry| keys.binary_search(&key_of(entry)).is_ok());
            let found = found.expect("the page has passed its checksum");
            self.pager.sources.extend(
                found
                    .into_iter()
                    .map(|paged| (key_of(&paged.entry), paged.entry)),
            );
        }
        missing
    }

    /// Where a page is, if it still needs a refresh.
    pub(crate) fn stale_extent(&self, id: QueueId, key: PageKey) -> Option<Extent> {
        self.queues
            .get(&id)?
            .pages
            .get(key)
            .filter(|page| page.stale)
            .map(|page| page.extent)
    }

    /// Releases what the removed entries of a stale page keep alive. Returned entries move to
    /// memory, and so do a few scattered survivors, which can then share a new page with others.
    pub(crate) fn refresh_page(
        &mut self,
        id: QueueId,
        key: PageKey,
        bytes: &[u8],
    ) -> Result<(), Malformed> {
        let Some(queue) = self.queues.get_mut(&id) else {
            return Ok(());
        };
        let Some(page) = queue.pages.get(key) else {
            return Ok(());
        };

        let is_sparse =
            page.members.has_gaps() && page.members.len() < self.pager.rules.min_entries();
        let (rest, extracted) = page.refresh(bytes, |_| is_sparse)?;

        self.pager.release(page, &mut self.live);
        queue.pages.take(key);
        for paged in extracted {
            self.restore(id, paged);
        }
        if let Some(page) = rest {
            self.add_page(id, page);
        }
        Ok(())
    }

    /// Describes the loss of the page at `extent`, unless the page is no longer needed.
    pub(crate) fn describe_damage(&self, id: QueueId, extent: Extent) -> Option<String> {
        let queue = self.queues.get(&id)?;
        let page = queue.pages.iter().find(|page| page.extent == extent)?;
        Some(page.describe_damage(&queue.facts.name))
    }
}
