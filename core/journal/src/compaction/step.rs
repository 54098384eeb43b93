//! One step of a pass: reads a bounded amount of bodies and pages, writes them as one cold block,
//! and moves the references.

use super::ColdSegment;
use crate::block::HEADER;
use crate::bytes_io::crc;
use crate::index::{Entry, Index, Place, Reference};
use crate::io::DiskOp;
use crate::page::{Encoder, Extent, Page, PageKey, Paged};
use crate::record::{BATCH_BYTES, ENQUEUE_BYTES, PAGE_BYTES, copies_meta};
use packhorse_model::{QueueId, Sequence, SortedMap};
use std::collections::VecDeque;

/// Limits of a step, which bound its memory and its work under the log's lock. Its first body or
/// page may exceed them.
const MAX_BYTES: usize = 1 << 20;
const MAX_ENTRIES: usize = 1024;
/// Bodies at most this far apart are read together, up to this many bytes.
const GAP_BYTES: u32 = 32 * 1024;
const READ_BYTES: u32 = 256 * 1024;
/// A new place adds at most this to an entry in a page: two varints.
const MAX_ENTRY_GROWTH: usize = 10;

/// Identifies a body by place and length. An empty body has the same place as its successor.
type BodyId = (Place, u32);

/// Where bodies were copied to.
pub(super) type Copies = SortedMap<BodyId, Place>;

fn body_id(entry: &Entry) -> BodyId {
    (entry.place, entry.without_flags().length)
}

/// Whether a step takes a body or a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Added,
    /// It belongs to a later step, and this one is closed.
    Full,
    /// No cold segment can hold it.
    TooLarge,
}

#[derive(Debug)]
struct PageCopy {
    queue: QueueId,
    key: PageKey,
    old: Extent,
    /// Known once the step is written.
    new: Option<Extent>,
    entries: Vec<Paged>,
}

/// The bodies and pages of one cold block. A step is filled until it closes, and is then read,
/// written and applied to the index.
#[derive(Debug, Default)]
pub(super) struct Step {
    is_closed: bool,
    is_written: bool,
    /// Bytes for records and content in the cold segment, and in a new one.
    capacity: usize,
    segment_capacity: usize,
    bytes: usize,
    entries: usize,
    references: Vec<Reference>,
    pages: Vec<PageCopy>,
    page_read: Option<Extent>,
    /// Bodies to read, each with the first entry that refers to it.
    unread: SortedMap<BodyId, (QueueId, Entry)>,
    reading: VecDeque<(QueueId, Entry)>,
    /// Verified bodies, in the order of `content`.
    verified: Vec<(QueueId, Entry)>,
    content: Vec<u8>,
}

impl Step {
    pub(super) fn is_open(&self) -> bool {
        !self.is_closed
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Sets the space left in the current cold segment, and the space that a new one would have.
    /// The headers of the block and its batch are deducted from both.
    pub(super) fn set_capacity(&mut self, capacity: u64, segment_capacity: u64) {
        let usable = |capacity: u64| (capacity as usize).saturating_sub(HEADER + BATCH_BYTES);
        self.capacity = usable(capacity);
        self.segment_capacity = usable(segment_capacity);
    }

    /// Reserves `bytes` for a body or page, or closes the step if they do not fit. `needed` is what
    /// the item would take in a block of its own. For a paged body, that includes its page.
    fn admit(&mut self, bytes: usize, needed: usize) -> Admission {
        let limit = if self.is_empty() {
            self.capacity
        } else {
            self.capacity.min(MAX_BYTES)
        };

        if needed > self.segment_capacity {
            Admission::TooLarge
        } else if self.bytes + bytes > limit {
            self.close();
            Admission::Full
        } else {
            self.bytes += bytes;
            Admission::Added
        }
    }

    /// Returns the bytes that an entry's body adds to the step. That is 0 only for a shared body
    /// that is already copied or part of this step.
    fn cost(&self, entry: &Entry, copies: &Copies) -> usize {
        let id = body_id(entry);
        if copies.contains_key(&id) || self.unread.contains_key(&id) {
            0
        } else {
            ENQUEUE_BYTES + entry.without_flags().length as usize
        }
    }

    /// Adds an entry that is in memory, if its body fits. Closes the step when that is full.
    pub(super) fn add_reference(&mut self, reference: Reference, copies: &Copies) -> Admission {
        let cost = self.cost(&reference.entry, copies);
        let admission = self.admit(cost, cost);
        if admission == Admission::Added {
            let needs_copy = cost > 0;
            if needs_copy {
                self.unread.insert(
                    body_id(&reference.entry),
                    (reference.queue, reference.entry),
                );
            }
            self.references.push(reference);
            self.entries += 1;
            self.is_closed = self.entries >= MAX_ENTRIES;
        }
        admission
    }

    /// Returns the read of a page, or closes the step if the page has too many entries for it.
    pub(super) fn read_page(&mut self, page: &Page) -> Option<DiskOp> {
        if !self.is_empty() && self.entries + page.members.len() > MAX_ENTRIES {
            self.close();
            return None;
        }

        self.page_read = Some(page.extent);
        Some(DiskOp::read_at(page.extent.place, page.extent.length))
    }

    pub(super) fn has_read(&self, page: &Page) -> bool {
        self.page_read == Some(page.extent)
    }

    /// Adds a page, and as many of its `wanted` bodies as fit. `wanted` gets an entry's sequence
    /// and the segment of its body.
    ///
    /// The returned sequence matters only with [`Admission::Full`]: it is where a later step must
    /// continue with this page.
    pub(super) fn add_page(
        &mut self,
        queue: QueueId,
        key: PageKey,
        page: &Page,
        entries: Vec<Paged>,
        wanted: impl Fn(Sequence, u32) -> bool,
        copies: &Copies,
    ) -> (Admission, Sequence) {
        let page_bytes =
            PAGE_BYTES + page.extent.length as usize + entries.len() * MAX_ENTRY_GROWTH;
        let mut bodies = entries
            .iter()
            .map(|paged| paged.entry)
            .filter(|entry| wanted(entry.sequence, entry.place.segment));

        // The page is admitted together with its first body, so that every step makes progress.
        let mut next = bodies.next();
        let mut is_page_admitted = false;
        let outcome = loop {
            let cost = next.map_or(0, |entry| self.cost(&entry, copies));
            let unreserved = if is_page_admitted { 0 } else { page_bytes };
            let admission = self.admit(unreserved + cost, page_bytes + cost);
            if admission != Admission::Added {
                break (admission, next.map_or(0, |entry| entry.sequence));
            }

            if !is_page_admitted {
                is_page_admitted = true;
                self.entries += entries.len();
            }
            let needs_copy = cost > 0;
            if needs_copy && let Some(entry) = next {
                self.unread.insert(body_id(&entry), (queue, entry));
            }
            next = bodies.next();
            if next.is_none() {
                break (Admission::Added, 0);
            }
        };

        if is_page_admitted {
            self.pages.push(PageCopy {
                queue,
                key,
                old: page.extent,
                new: None,
                entries,
            });
        }
        outcome
    }

    /// The next read of bodies that lie close together.
    pub(super) fn next_read(&mut self) -> Option<DiskOp> {
        let ((start, length), first) = self.unread.pop_first()?;
        let mut end = start.offset + length;
        self.reading.push_back(first);

        while let Some(&(place, length)) = self.unread.keys().next() {
            let is_near =
                place.segment == start.segment && place.offset <= end.saturating_add(GAP_BYTES);
            if !is_near || place.offset + length - start.offset > READ_BYTES {
                break;
            }
            end = end.max(place.offset + length);
            self.reading.extend(self.unread.remove(&(place, length)));
        }
        Some(DiskOp::read_at(start, end - start.offset))
    }

    /// Keeps the bodies of a read that match their checksums. Returns the segment of each other
    /// one.
    pub(super) fn on_bodies(&mut self, bytes: &[u8]) -> Vec<u32> {
        let start = self
            .reading
            .front()
            .map_or(0, |(_, entry)| entry.place.offset);
        let mut failed = Vec::new();
        self.content
            .reserve_exact(self.bytes.saturating_sub(self.content.len()));

        for (queue, entry) in self.reading.drain(..) {
            let (place, length) = body_id(&entry);
            let at = (place.offset - start) as usize;
            match bytes
                .get(at..at + length as usize)
                .filter(|body| crc(0, body) == entry.crc)
            {
                Some(body) => {
                    self.content.extend_from_slice(body);
                    self.verified.push((queue, entry));
                }
                None => failed.push(place.segment),
            }
        }
        failed
    }

    /// Encodes the verified bodies and the pages as one block, and records the bodies' new places
    /// in `copies`. Returns the block's write, or `None` if it was returned before or would be
    /// empty.
    pub(super) fn write(&mut self, cold: &mut ColdSegment, copies: &mut Copies) -> Option<DiskOp> {
        if self.is_written {
            return None;
        }
        self.is_written = true;
        if self.verified.is_empty() && self.pages.is_empty() {
            return None;
        }

        let mut place = cold.content_place(
            BATCH_BYTES + self.verified.len() * ENQUEUE_BYTES + self.pages.len() * PAGE_BYTES,
        );
        let start = place;
        for (_, entry) in &self.verified {
            copies.insert(body_id(entry), place);
            place.offset += entry.without_flags().length;
        }

        // Pages name the places of their bodies, so they are encoded anew.
        let mut extents = Vec::with_capacity(self.pages.len());
        for page in &mut self.pages {
            for Paged { entry, .. } in &mut page.entries {
                entry.place = copies.get(&body_id(entry)).copied().unwrap_or(entry.place);
            }
            let mut encoder = Encoder::default();
            for paged in page.entries.iter() {
                encoder.push(&paged.entry, paged.note.as_deref());
            }

            let extent = Extent {
                place,
                length: encoder.bytes.len() as u32,
                crc: crc(0, &encoder.bytes),
            };
            self.content.extend_from_slice(&encoder.bytes);
            place.offset += extent.length;
            page.new = Some(extent);
            extents.push((page.queue, extent));
        }

        let meta = copies_meta(&self.verified, &extents);
        assert_eq!(
            cold.content_place(meta.len()),
            start,
            "the records of copies have a fixed size"
        );
        Some(cold.append(&meta, std::mem::take(&mut self.content)))
    }

    /// Makes the index refer to the copies, which must be durable.
    pub(super) fn apply(self, index: &mut Index, copies: &Copies) {
        for reference in &self.references {
            if let Some(place) = copies.get(&body_id(&reference.entry)) {
                index.move_body(reference, *place);
            }
        }
        for PageCopy {
            queue,
            key,
            old,
            new,
            entries,
        } in self.pages
        {
            index.move_page(
                queue,
                key,
                old,
                new.expect("a step with pages is written"),
                &entries,
            );
        }
    }
}
