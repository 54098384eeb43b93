//! Reads a slice of a list in the original order: first its entries, then their contents.

use super::directory::BUCKET_SPAN;
use super::io::{Reply, Wait, body_of};
use super::list::List;
use crate::retained::{Found, RetainedMessage, RetainedScan};
use bytes::Bytes;
use packhorse_model::{Sequence, sort_by_key};
use packhorse_queue::Section;
use packhorse_store::{Loaded, RecoveredEntry};

const SLICE_MESSAGES: usize = 1024;
/// A slice ends with the message that takes its contents to this size.
const SLICE_BYTES: u64 = 1 << 20;
/// The most buckets that one load covers. Each start of the broker leaves one nearly empty.
const SLICE_BUCKETS: usize = 64;
/// The size of one read from a large message's file.
const FILE_READ_BYTES: u64 = 256 << 10;

pub(super) struct Scan {
    pub(super) request: RetainedScan,
    pub(super) found: Found,
    /// The sections whose entries are missing. The last one is being read.
    sections: Vec<Section>,
    /// The index of the message whose content is being read.
    reading: usize,
    /// What was read so far of that message's file.
    file_bytes: Vec<u8>,
}

impl Scan {
    pub(super) fn new(list: &List, request: RetainedScan) -> Scan {
        let sections = request
            .section
            .map_or(Section::ALL.to_vec(), |section| vec![section]);
        Scan {
            request,
            found: Found::nothing(list.queue),
            sections,
            reading: 0,
            file_bytes: Vec::new(),
        }
    }

    pub(super) fn step(&mut self, list: &List, reply: Reply<'_>) -> Option<Wait> {
        match reply {
            Reply::Proceed | Reply::Moved(_) => {}
            Reply::Entries(entries) => self.on_entries(entries),
            Reply::Bodies(loaded) => self.on_bodies(loaded),
            Reply::File(bytes) => self.on_file(bytes),
        }
        self.next_entries(list).or_else(|| self.next_content(list))
    }

    fn next_entries(&mut self, list: &List) -> Option<Wait> {
        while let Some(&section) = self.sections.last() {
            let mut buckets = Vec::from_iter(
                list.directory(section)
                    .matching(&self.request)
                    .take(SLICE_BUCKETS + 1),
            );
            if buckets.len() > SLICE_BUCKETS
                && let Some(beyond) = buckets.pop()
            {
                self.end_before(beyond);
            }

            if let Some((first, last)) = buckets.first().zip(buckets.last()) {
                let first = self.request.from.max(*first);
                let end = self.request.below.min(last + BUCKET_SPAN);
                return Some(Wait::entries(
                    section.of(list.queue),
                    first,
                    end - 1,
                    self.entries_per_load(),
                    list.written,
                ));
            }
            self.sections.pop();
        }
        None
    }

    /// Without a period every entry matches, so one more than the limit shows where to continue.
    fn entries_per_load(&self) -> usize {
        if self.request.since_ms == 0 && self.request.until_ms == u64::MAX {
            self.request.limit.saturating_add(1).min(SLICE_MESSAGES)
        } else {
            SLICE_MESSAGES
        }
    }

    /// Leaves the messages from `sequence` on to the next slice.
    fn end_before(&mut self, sequence: Sequence) {
        if sequence < self.found.next.unwrap_or(self.request.below) {
            self.found.next = Some(sequence);
        }
    }

    fn on_entries(&mut self, entries: Vec<RecoveredEntry>) {
        let section = self.sections.pop().expect("a section was being read");
        if let Some(last) = entries.get(self.entries_per_load() - 1) {
            self.end_before(last.key.sequence + 1);
        }

        let period = self.request.since_ms..=self.request.until_ms;
        let matching = entries
            .into_iter()
            .filter(|entry| period.contains(&entry.head.arrived_ms));
        self.found
            .messages
            .extend(matching.map(|entry| RetainedMessage::from_stored(section, entry)));
        sort_by_key(&mut self.found.messages, |message| message.sequence);

        if let Some(sequence) = self.first_beyond_limits() {
            self.end_before(sequence);
        }
        if let Some(next) = self.found.next {
            self.found
                .messages
                .retain(|message| message.sequence < next);
        }
    }

    fn first_beyond_limits(&self) -> Option<Sequence> {
        let first = self.found.messages.first()?.sequence;
        let mut bytes = 0;
        for (count, message) in self.found.messages.iter().enumerate() {
            let is_full = count >= self.request.limit.min(SLICE_MESSAGES) || bytes >= SLICE_BYTES;
            if is_full && message.sequence > first {
                return Some(message.sequence);
            }
            bytes += self.wanted_bytes(message);
        }
        None
    }

    fn wanted_bytes(&self, message: &RetainedMessage) -> u64 {
        if message.file.is_none() && self.request.content_bytes > 0 {
            message.bytes
        } else {
            message.bytes.min(self.request.content_bytes)
        }
    }

    fn next_content(&mut self, list: &List) -> Option<Wait> {
        if self.request.content_bytes == 0 {
            return None;
        }

        loop {
            let message = self.found.messages.get_mut(self.reading)?;
            if message.content.is_none() && message.section == Section::Undo {
                message.content = list.unstored.body(message.sequence).cloned();
            }
            if message.content.is_none() {
                break;
            }
            self.reading += 1;
        }

        let message = &self.found.messages[self.reading];
        let offset = self.file_bytes.len() as u64;
        Some(match message.file {
            Some(id) => Wait::File {
                id,
                offset,
                length: FILE_READ_BYTES.min(self.wanted_bytes(message) - offset) as u32,
            },
            None => Wait::Bodies {
                retention_queue: message.section.of(self.found.queue),
                from: message.sequence,
                count: (self.found.messages.len() - self.reading) as u32,
            },
        })
    }

    fn on_bodies(&mut self, loaded: &Loaded) {
        for message in &mut self.found.messages[self.reading..] {
            if message.section.of(self.found.queue) == loaded.load.queue
                && let Some(body) = body_of(loaded, message.sequence)
            {
                // A copy, because a few small bodies must not keep whole buffers in memory.
                message.content = Some(Bytes::copy_from_slice(body));
            }
        }

        // If the requested message still has no content, it is damaged.
        self.reading += 1;
    }

    fn on_file(&mut self, bytes: Option<Bytes>) {
        let wanted = self.wanted_bytes(&self.found.messages[self.reading]);
        let bytes = bytes.unwrap_or_default();
        self.file_bytes.extend_from_slice(&bytes);

        let is_complete = self.file_bytes.len() as u64 >= wanted;
        if is_complete || bytes.is_empty() {
            let content = std::mem::take(&mut self.file_bytes);
            self.found.messages[self.reading].content = is_complete.then(|| content.into());
            self.reading += 1;
        }
    }
}
