//! Index pages: the entries of a long queue, kept in the log instead of in memory
//! (`docs/decisions/0029-paged-index.md`).
//!
//! The bytes of a page never change. A [`Page`] records what has happened to its entries since they
//! were written, so that acknowledgements and returns need no read.
//!
//! This module must not know about files, blocks, or when a page is written or read.

mod codec;
mod directory;
mod item;
mod members;
#[cfg(test)]
pub(crate) mod tests;

use crate::bytes_io::{Malformed, crc};
use crate::index::{Entry, Note, Place};
use packhorse_model::{QueueId, QueueName, Sequence, SortedMap};
use packhorse_store::{RecoveredPage, Redelivery, Summary};
use std::sync::Arc;

pub(crate) use codec::{Encoder, decode};
pub(crate) use directory::{PageKey, Pages};
pub(crate) use members::Members;

/// Upper limit of [`Paging::new`], and of what a checkpoint may claim about a page.
const MAX_ENTRIES: usize = 1 << 16;
/// A page that has collected more ranges of dispatch marks is dissolved when it is next refreshed.
const MAX_MARKS: usize = 16;

/// When the index moves entries to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Paging {
    pub(crate) page_entries: usize,
    pub(crate) resident_entries: usize,
}

impl Paging {
    /// Pages hold up to `page_entries` entries. Full pages are written once all queues together
    /// have an eighth of `resident_entries` in memory, and partial pages above `resident_entries`.
    pub fn new(page_entries: usize, resident_entries: usize) -> Paging {
        Paging {
            page_entries: page_entries.clamp(2, MAX_ENTRIES),
            resident_entries,
        }
    }

    /// The defaults. They shrink with the segments, so that checkpoints fit the reserve of a small
    /// volume.
    pub(crate) fn for_segments(bytes: u64) -> Paging {
        Paging::new(
            (bytes / 4096).clamp(4, 1024) as usize,
            (bytes / 256).min(1 << 18) as usize,
        )
    }

    /// The size of the smallest page that is worth its directory entry.
    pub(crate) fn min_entries(self) -> usize {
        (self.page_entries / 8).max(2)
    }

    /// The smallest page of a short queue, while such queues together hold too many entries.
    pub(crate) fn first_page_entries(self) -> usize {
        (self.page_entries / 128).max(2)
    }

    pub(crate) fn cached_pages(self) -> usize {
        self.page_entries / 4
    }

    /// How long a page may be stale: time for a consumer to finish it, which makes the refresh
    /// unnecessary.
    pub(crate) fn refresh_us(self) -> u64 {
        self.page_entries as u64 * 2000
    }
}

/// The location and checksum of a page's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) place: Place,
    pub(crate) length: u32,
    pub(crate) crc: u32,
}

impl Extent {
    pub(crate) fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.length as usize && crc(0, bytes) == self.crc
    }
}

/// An entry with its note, if it has one.
#[derive(Clone, Debug)]
pub(crate) struct Paged {
    pub(crate) entry: Entry,
    pub(crate) note: Option<Arc<Note>>,
}

/// What a page keeps alive in one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) segment: u32,
    pub(crate) bodies: u32,
    pub(crate) bytes: u64,
}

/// An inclusive range of sequences that recovery found marked as dispatched.
#[derive(Clone, Copy, Debug)]
struct Mark {
    first: Sequence,
    last: Sequence,
    /// The number of startups that found the range marked.
    times: u32,
}

/// Changes to the counts that the page's bytes state.
#[derive(Clone, Debug, Default)]
struct Changes {
    marks: Vec<Mark>,
    /// Returns since the last start. They override the marks.
    returns: SortedMap<Sequence, Redelivery>,
}

/// A page's directory entry: the part of it that is kept in memory and in checkpoints.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    pub(crate) extent: Extent,
    /// The live entries, always exact.
    pub(crate) members: Members,
    /// A [`Usage`] for each segment with bodies. The list is encoded to save memory, because every
    /// body may lie in a different segment.
    usage: Box<[u8]>,
    /// All of a page's entries are volatile, or none.
    pub(crate) volatile: bool,
    /// Entries were removed or returned since `usage`, `levels` and `summaries` were computed.
    pub(crate) stale: bool,
    /// One bit for each priority level in use.
    levels: u16,
    /// An encoded [`Summary`] for each of these levels.
    summaries: Arc<[u8]>,
    changes: Option<Box<Changes>>,
}

impl Page {
    /// Creates the directory entry for a page of `entries`, which must be ascending and not empty.
    pub(crate) fn new(extent: Extent, entries: &[Entry]) -> Page {
        let mut summaries: [Summary; 10] = std::array::from_fn(|level| Summary::new(level as u8));
        let mut usage: Vec<Usage> = Vec::new();
        let mut levels = 0;
        for entry in entries {
            let segment = entry.place.segment;
            let bytes = u64::from(entry.without_flags().length);
            levels |= 1 << entry.head.level();
            summaries[usize::from(entry.head.level())].add(entry.sequence, &entry.head, bytes);
            match usage.iter_mut().rfind(|used| used.segment == segment) {
                Some(used) => {
                    used.bodies += 1;
                    used.bytes += bytes;
                }
                None => usage.push(Usage {
                    segment,
                    bodies: 1,
                    bytes,
                }),
            }
        }

        Page {
            extent,
            members: Members::new(entries.iter().map(|entry| entry.sequence)),
            usage: item::encode_usage(&usage),
            volatile: entries[0].is_volatile(),
            stale: false,
            levels,
            summaries: item::encode_summaries(&summaries).into(),
            changes: None,
        }
    }

    pub(crate) fn has_level(&self, level: u8) -> bool {
        self.levels
            .checked_shr(level.into())
            .is_some_and(|bits| bits & 1 == 1)
    }

    /// Everything that the page keeps alive: the bodies and its own bytes.
    pub(crate) fn pins(&self) -> impl Iterator<Item = Usage> {
        let own = Usage {
            segment: self.extent.place.segment,
            bodies: 1,
            bytes: self.extent.length.into(),
        };
        self.usage().chain([own])
    }

    /// Estimates the bytes of the bodies that the next refresh releases.
    pub(crate) fn removed_bytes(&self) -> u64 {
        let bodies: u64 = self.usage().map(|used| u64::from(used.bodies)).sum();
        let bytes: u64 = self.usage().map(|used| used.bytes).sum();
        bytes / bodies.max(1) * bodies.saturating_sub(self.members.len() as u64)
    }

    /// Verifies the page's bytes and returns its live entries.
    pub(crate) fn read(&self, bytes: &[u8]) -> Result<Vec<Paged>, Malformed> {
        if !self.extent.matches(bytes) {
            return Err(Malformed);
        }

        let entries = self.select(bytes, |_| true)?;
        if entries.len() == self.members.len() {
            Ok(entries)
        } else {
            Err(Malformed)
        }
    }

    /// Like [`Page::read`], with the counts that the bytes state instead of the current ones.
    pub(crate) fn read_stored(&self, bytes: &[u8]) -> Result<Vec<Paged>, Malformed> {
        Page {
            changes: None,
            ..self.clone()
        }
        .read(bytes)
    }

    /// Makes the page refer to the copy that compaction has written at `extent`. `entries` are
    /// those in the copy, of which some may have been removed since.
    pub(crate) fn replace_bytes(&mut self, extent: Extent, entries: &[Paged]) {
        let live: Vec<Entry> = entries
            .iter()
            .map(|paged| paged.entry)
            .filter(|entry| self.members.contains(entry.sequence))
            .collect();
        assert_eq!(live.len(), self.members.len(), "a page only loses entries");
        self.extent = extent;
        self.usage = Page::new(extent, &live).usage;
    }

    /// Returns the live entries that are `wanted`, from bytes that were verified before.
    pub(crate) fn select(
        &self,
        bytes: &[u8],
        wanted: impl Fn(&Entry) -> bool,
    ) -> Result<Vec<Paged>, Malformed> {
        let mut entries = decode(bytes, |entry| {
            wanted(entry) && self.members.contains(entry.sequence)
        })?;

        for paged in &mut entries {
            if self.volatile {
                paged.entry.set_volatile();
            }
            if let Some(changes) = &self.changes {
                changes.apply(paged);
            }
        }
        Ok(entries)
    }

    /// Counts a delivery for the entries in this inclusive range. The page must not be stale.
    pub(crate) fn count_delivery(&mut self, first: Sequence, last: Sequence) {
        let first = first.max(self.members.first());
        let last = last.min(self.members.last());

        let marks = &mut self.changes.get_or_insert_default().marks;
        match marks
            .iter_mut()
            .find(|mark| mark.first == first && mark.last == last)
        {
            Some(mark) => mark.times = mark.times.saturating_add(1),
            None => marks.push(Mark {
                first,
                last,
                times: 1,
            }),
        }
    }

    /// Records an entry's state after it has returned from a delivery. Its earlier overlay stays
    /// unless there is a new one.
    fn redeliver(&mut self, sequence: Sequence, mut redelivery: Redelivery) {
        let returns = &mut self.changes.get_or_insert_default().returns;
        let earlier_overlay = returns
            .remove(&sequence)
            .and_then(|earlier| earlier.overlay);
        redelivery.overlay = redelivery.overlay.or(earlier_overlay);
        returns.insert(sequence, redelivery);
    }

    /// Recomputes the page's statistics. Returns the refreshed page unless it is empty, and the
    /// entries that move from it to memory: those that were returned and those that `extract`
    /// selects.
    pub(crate) fn refresh(
        &self,
        bytes: &[u8],
        extract: impl Fn(Sequence) -> bool,
    ) -> Result<(Option<Page>, Vec<Paged>), Malformed> {
        let Changes { marks, returns } = self.changes.as_deref().cloned().unwrap_or_default();
        let mut kept = Vec::new();
        let mut extracted = Vec::new();
        for paged in self.read(bytes)? {
            let sequence = paged.entry.sequence;
            if marks.len() > MAX_MARKS || returns.contains_key(&sequence) || extract(sequence) {
                extracted.push(paged);
            } else {
                kept.push(paged.entry);
            }
        }
        if kept.is_empty() {
            return Ok((None, extracted));
        }

        let mut page = Page::new(self.extent, &kept);
        if !marks.is_empty() {
            page.changes = Some(Box::new(Changes {
                marks,
                ..Changes::default()
            }));
        }
        Ok((Some(page), extracted))
    }

    /// Returns what recovery reports to the queue. The page must not be stale.
    pub(crate) fn outline(&self, queue: QueueId) -> Outline {
        Outline {
            queue,
            members: self.members.clone(),
            summaries: Arc::clone(&self.summaries),
        }
    }

    /// Describes the loss of this page for an operator.
    pub(crate) fn describe_damage(&self, queue: &QueueName) -> String {
        format!(
            "an index page cannot be read; it lists {} messages of queue {:?}, sequences {} to {}",
            self.members.len(),
            queue.as_str(),
            self.members.first(),
            self.members.last()
        )
    }
}

/// A [`RecoveredPage`] that usually has no heap memory of its own, while it waits for its shard.
#[derive(Debug)]
pub(crate) struct Outline {
    pub(crate) queue: QueueId,
    members: Members,
    summaries: Arc<[u8]>,
}

impl Outline {
    pub(crate) fn recovered(&self) -> RecoveredPage {
        let mut page = RecoveredPage::new(self.queue);
        page.sequences = self
            .members
            .ranges()
            .map(|(first, last)| first..last + 1)
            .collect();
        page.levels = item::decode_summaries(&self.summaries)
            .expect("summaries are verified when they are loaded");
        page
    }
}

impl Changes {
    /// Brings a decoded entry up to date with the interrupted deliveries and the returns since its
    /// page was written.
    fn apply(&self, paged: &mut Paged) {
        let sequence = paged.entry.sequence;
        if self
            .marks
            .iter()
            .any(|mark| (mark.first..=mark.last).contains(&sequence))
        {
            let note = paged.note_mut();
            note.deliveries = packhorse_store::after_interruption(note.deliveries, note.attempts);
        }
        if let Some(redelivery) = self.returns.get(&sequence) {
            paged.note_mut().redeliver(redelivery.clone());
        }
    }
}
