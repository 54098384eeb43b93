//! Finds retained messages by id: reads the index, and then checks each message that it names.

use super::chunk::{self, MAX_HITS, Position, Posting};
use super::io::{Reply, Wait, body_of};
use super::list::List;
use super::scan::Scan;
use crate::context::Context;
use crate::retained::{Found, RetainedMessage, RetainedScan};
use bytes::Bytes;
use packhorse_content::{FIELDS_BYTES, for_each_id, id_spellings};
use packhorse_model::{Sequence, SortedSet};

/// Reads chunks of the index, one after another.
pub(super) struct ChunkReader {
    chunks: SortedSet<Sequence>,
    has_begun: bool,
    /// A chunk was damaged, so the index is being rebuilt.
    pub(super) has_failed: bool,
}

impl ChunkReader {
    pub(super) fn new(chunks: impl IntoIterator<Item = Sequence>) -> ChunkReader {
        ChunkReader {
            chunks: chunks.into_iter().collect(),
            has_begun: false,
            has_failed: false,
        }
    }

    pub(super) fn step(
        &mut self,
        list: &mut List,
        cx: &mut Context,
        reply: Reply<'_>,
        visit: impl FnMut(Posting),
    ) -> Option<Wait> {
        if !std::mem::replace(&mut self.has_begun, true) && list.written > cx.storage.durable() {
            return Some(Wait::Flush);
        }

        if let Reply::Bodies(loaded) = reply {
            let decoded =
                body_of(loaded, loaded.load.from).and_then(|bytes| chunk::decode(bytes, visit));
            if decoded.is_none() {
                self.has_failed = true;
                list.rebuild_index(cx);
                return None;
            }
        }

        self.chunks
            .pop_first()
            .map(|chunk| list.index.load_chunk(chunk))
    }
}

pub(super) struct Lookup {
    pub(super) found: Found,
    spellings: Vec<Vec<u8>>,
    hashes: Vec<u32>,
    content_bytes: u64,
    reader: ChunkReader,
    /// The messages that have yet to be checked. They may be gone, or only share a hash.
    candidates: SortedSet<Position>,
    /// The read of a candidate.
    check: Option<Scan>,
}

impl Lookup {
    pub(super) fn new(list: &List, id: &str, content_bytes: u64) -> Lookup {
        let index = &list.index;
        let spellings = id_spellings(id);
        let hashes: Vec<u32> = spellings.iter().map(|id| index.hash(id)).collect();
        let pending = index
            .pending()
            .iter()
            .filter(|posting| hashes.contains(&posting.hash));
        let candidates = pending.map(|posting| posting.position).collect();
        let reader = ChunkReader::new(hashes.iter().flat_map(|hash| index.chunks_for(*hash)));

        Lookup {
            found: Found::nothing(list.queue),
            spellings,
            hashes,
            content_bytes,
            reader,
            candidates,
            check: None,
        }
    }

    pub(super) fn step(
        &mut self,
        list: &mut List,
        cx: &mut Context,
        reply: Reply<'_>,
    ) -> Option<Wait> {
        let mut wait = match &mut self.check {
            Some(check) => check.step(list, reply),
            None => self.reader.step(list, cx, reply, |posting| {
                if self.hashes.contains(&posting.hash) {
                    self.candidates.insert(posting.position);
                }
            }),
        };

        while wait.is_none() {
            if let Some(message) = self
                .check
                .take()
                .and_then(|mut check| check.found.messages.pop())
            {
                self.keep_if_matching(message);
            }

            let Some(request) = self.next_candidate() else {
                self.found.is_truncated = self.reader.has_failed || !self.candidates.is_empty();
                self.found.messages.reverse();
                break;
            };
            wait = self
                .check
                .insert(Scan::new(list, request))
                .step(list, Reply::Proceed);
        }
        wait
    }

    /// Returns the scan for the newest candidate, unless enough messages are found.
    fn next_candidate(&mut self) -> Option<RetainedScan> {
        if self.found.messages.len() >= MAX_HITS {
            return None;
        }

        let position = *self.candidates.iter().next_back()?;
        self.candidates.remove(&position);
        Some(RetainedScan {
            section: Some(position.section()),
            from: position.sequence(),
            below: position.sequence() + 1,
            content_bytes: self.content_bytes.max(FIELDS_BYTES.into()),
            ..RetainedScan::default()
        })
    }

    fn keep_if_matching(&mut self, mut message: RetainedMessage) {
        let Some(content) = message.content.take() else {
            return;
        };
        let mut matches = false;
        for_each_id(&message.head, &content, message.bytes, &mut |id| {
            matches |= self.spellings.iter().any(|spelling| spelling == id);
        });
        if !matches {
            return;
        }

        if self.content_bytes > 0 {
            let length = self.content_bytes.min(content.len() as u64);
            message.content = Some(Bytes::copy_from_slice(&content[..length as usize]));
        }
        self.found.messages.push(message);
    }
}
