//! Finds the entries that answer a load, in memory and in pages.

use super::{Entry, Index, Place, QueueIndex};
use crate::page::{Extent, Page, Paged};
use bytes::Bytes;
use packhorse_model::{QueueId, Sequence};
use packhorse_store::{Load, LoadEntries};

/// What a shard asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Request {
    /// Bodies of one level, except large ones and those that a branch holds.
    Bodies(Load),
    /// Bodies of all levels, including those that a branch holds.
    Export(Load),
    Entries(LoadEntries),
}

/// A search in ascending order that can wait for pages. Each step covers a range of sequences at
/// one moment, so entries that move between memory and pages in the meantime are found exactly
/// once.
#[derive(Debug)]
pub(crate) struct Lookup {
    pub(crate) request: Request,
    pub(crate) queue: QueueId,
    pub(crate) found: Vec<Paged>,
    /// Pages that the current step has waited for, which the cache may have dropped again.
    pub(crate) pages: Vec<(Place, Bytes)>,
    level: Option<u8>,
    /// Where the next step begins; `None` when the search is complete.
    from: Option<Sequence>,
    last: Sequence,
    count: usize,
    bytes_left: i64,
}

impl Lookup {
    pub(crate) fn new(request: Request) -> Lookup {
        let (queue, from, count) = match request {
            Request::Bodies(load) | Request::Export(load) => (load.queue, load.from, load.count),
            Request::Entries(load) => (load.queue, load.first, load.count),
        };
        let unrestricted = Lookup {
            request,
            queue,
            found: Vec::new(),
            pages: Vec::new(),
            level: None,
            from: if count > 0 { Some(from) } else { None },
            last: Sequence::MAX,
            count: count as usize,
            bytes_left: i64::MAX,
        };

        match request {
            Request::Bodies(load) => Lookup {
                level: Some(load.level),
                bytes_left: load.bytes.into(),
                ..unrestricted
            },
            Request::Export(load) => Lookup {
                bytes_left: load.bytes.into(),
                ..unrestricted
            },
            Request::Entries(load) => Lookup {
                level: Some(load.level),
                last: load.last,
                ..unrestricted
            },
        }
    }

    /// Returns whether an entry has the requested priority level, and suits the kind of request.
    fn accepts(&self, queue: &QueueIndex, entry: &Entry) -> bool {
        self.level.is_none_or(|level| level == entry.head.level())
            && match self.request {
                Request::Bodies(load) => {
                    let is_skipped =
                        queue.held.contains(&entry.sequence) && !load.is_only_for(entry.sequence);
                    !entry.is_large() && !is_skipped
                }
                Request::Export(_) => !entry.is_large(),
                Request::Entries(_) => true,
            }
    }

    /// Plans the step of the search that begins at `from`. Returns its last sequence and the pages
    /// that it needs.
    fn plan<'a>(&self, queue: &'a QueueIndex, from: Sequence) -> (Sequence, Vec<&'a Page>) {
        let mut pages: Vec<&Page> = queue
            .pages
            .first_in(from, self.last, self.level)
            .map(|(_, page)| page)
            .collect();

        let first_paged = pages
            .iter()
            .filter_map(|page| page.members.next(from))
            .min();
        let last = match first_paged {
            // Stop before the first page, because the entries in memory may already be enough.
            Some(next) if next > from => next - 1,
            // Stop where the first of these pages ends, because its successor is not in the list.
            _ => pages
                .iter()
                .map(|page| page.members.last())
                .fold(self.last, Sequence::min),
        };

        pages.retain(|page| page.members.intersects(from, last));
        (last, pages)
    }

    /// Adds ascending entries to the result. Returns whether it can take more.
    fn extend(&mut self, entries: Vec<Paged>) -> bool {
        for Paged { entry, note } in entries {
            let entry = entry.without_flags();
            self.bytes_left -= i64::from(entry.length);
            // The first entry is returned even if it exceeds the byte limit.
            let exceeds_bytes = self.bytes_left < 0 && !self.found.is_empty();
            if self.found.len() == self.count || exceeds_bytes {
                return false;
            }
            self.found.push(Paged { entry, note });
        }
        self.found.len() < self.count
    }
}

impl Index {
    /// Continues a search, skipping entries that are `gone`. Returns the page that it must wait
    /// for, if any.
    pub(crate) fn search(
        &self,
        lookup: &mut Lookup,
        gone: impl Fn(Sequence) -> bool,
    ) -> Option<Extent> {
        let queue = self.queues.get(&lookup.queue)?;
        while let Some(from) = lookup.from.filter(|from| *from <= lookup.last) {
            let (last, pages) = lookup.plan(queue, from);
            let wanted = |entry: &Entry| {
                (from..=last).contains(&entry.sequence)
                    && lookup.accepts(queue, entry)
                    && !gone(entry.sequence)
            };

            let mut entries = Vec::new();
            for page in pages {
                let awaited = lookup
                    .pages
                    .iter()
                    .find(|(place, _)| *place == page.extent.place)
                    .map(|(_, bytes)| bytes);
                let Some(bytes) = awaited.or_else(|| self.pager.cached(page.extent.place)) else {
                    return Some(page.extent);
                };
                entries.extend(
                    page.select(bytes, wanted)
                        .expect("the page has passed its checksum"),
                );
            }

            let needs_notes = matches!(lookup.request, Request::Entries(_));
            let resident = queue
                .entries_from(from, lookup.level)
                .take_while(|entry| entry.sequence <= last)
                .filter(|entry| wanted(entry))
                .take(lookup.count - lookup.found.len());
            for &entry in resident {
                let note = if needs_notes {
                    queue.notes.get(&entry.sequence).cloned()
                } else {
                    None
                };
                entries.push(Paged { entry, note });
            }

            entries.sort_by_key(|paged| paged.entry.sequence);
            let wants_more = lookup.extend(entries);
            lookup.from = if wants_more {
                last.checked_add(1)
            } else {
                None
            };
            lookup.pages.clear();
        }
        None
    }

    /// Returns whether a queue has this entry.
    pub(crate) fn contains(&self, id: QueueId, sequence: Sequence) -> bool {
        self.queues
            .get(&id)
            .is_some_and(|queue| queue.contains(sequence))
    }
}
