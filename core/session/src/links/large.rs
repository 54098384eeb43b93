//! A shard's side of large messages: reads of their chunks, and the budget for those that browsers
//! read whole.

use super::Broker;
use bytes::Bytes;
use packhorse_engine::mail::LinkRef;
use packhorse_model::{LargeId, SortedMap};
use std::ops::Range;

/// Large messages that are read whole may use `limits.memory_bytes` divided by this.
const MEMORY_DIVISOR: u64 = 4;

/// The large messages that a shard's connections hold in memory.
#[derive(Debug, Default)]
pub(super) struct WholeReads {
    /// The length of each browser's message.
    from_files: SortedMap<LinkRef, u64>,
}

impl WholeReads {
    pub(super) fn len(&self) -> usize {
        self.from_files.len()
    }
}

impl Broker<'_> {
    /// Reserves memory for all of a file, and returns whether there was enough.
    pub(crate) fn try_read_whole(&mut self, link: LinkRef, length: u64) -> bool {
        let reserved: u64 = self.links.whole_reads.from_files.values().sum();
        let fits = reserved + length <= self.whole_read_limit();
        if fits {
            self.links.whole_reads.from_files.insert(link, length);
        }
        fits
    }

    pub(crate) fn end_whole_read(&mut self, link: LinkRef) {
        self.links.whole_reads.from_files.remove(&link);
    }

    /// Returns how many bytes of large messages may be read whole.
    fn whole_read_limit(&self) -> u64 {
        self.cx.config.memory_bytes / MEMORY_DIVISOR / u64::from(self.cx.config.shards)
    }

    /// Reads a part of a file, which arrives as `Answer::LargeLoaded`.
    pub(crate) fn load_chunk(&mut self, link: LinkRef, file: LargeId, range: Range<u64>) {
        self.cx
            .storage
            .large()
            .read(link, file, range.start, (range.end - range.start) as u32);
    }

    /// Sends bytes back as `Answer::LargeLoaded` in a later turn, as if they came from a file.
    pub(crate) fn defer_chunk(&mut self, link: LinkRef, bytes: Bytes) {
        self.cx.storage.large().defer(link, bytes);
    }
}
