//! A shard's side of large messages: reads of their chunks, and the budget for those that connections read whole.

use super::{Broker, LARGE_FROM_BYTES};
use crate::mail::LinkRef;
use bytes::Bytes;
use packhorse_model::{ConnectionId, LargeId, SortedMap};
use std::ops::Range;

/// Reads from sockets and reads from files may each use this fraction of `limits.memory_bytes`.
const MEMORY_DIVISOR: u64 = 4;

/// The large messages that a shard's connections hold in memory.
#[derive(Debug, Default)]
pub(super) struct WholeReads {
    /// The bytes that each connection has received of its incomplete messages.
    from_sockets: Vec<(ConnectionId, u64)>,
    /// The length of each browser's message.
    from_files: SortedMap<LinkRef, u64>,
}

impl WholeReads {
    pub(super) fn len(&self) -> usize {
        self.from_sockets.len() + self.from_files.len()
    }
}

impl Broker<'_> {
    /// Records how much input a connection has buffered, and returns whether it may read more. If not, ask again later.
    ///
    /// The two largest frames always continue, so that some frame completes even if one peer has stalled.
    pub(crate) fn may_buffer_input(&mut self, connection: ConnectionId, bytes: usize) -> bool {
        let (limit, buffered) = (self.whole_read_limit(), &mut self.links.whole_reads.from_sockets);
        buffered.retain(|(id, _)| *id != connection);
        if bytes <= LARGE_FROM_BYTES {
            return true;
        }
        buffered.push((connection, bytes as u64));
        // Sizes are rounded, or frames that grow in step would each seem the largest right after their read.
        let rank = |bytes: u64, id: ConnectionId| (bytes / LARGE_FROM_BYTES as u64, id);
        buffered.iter().map(|(_, bytes)| bytes).sum::<u64>() <= limit
            || buffered.iter().filter(|(id, other)| rank(*other, *id) > rank(bytes as u64, connection)).count() < 2
    }

    /// Reserves memory for all of a file, and returns whether there was enough.
    pub(crate) fn try_read_whole(&mut self, link: LinkRef, length: u64) -> bool {
        let fits = self.links.whole_reads.from_files.values().sum::<u64>() + length <= self.whole_read_limit();
        if fits {
            self.links.whole_reads.from_files.insert(link, length);
        }
        fits
    }

    pub(crate) fn end_whole_read(&mut self, link: LinkRef) {
        self.links.whole_reads.from_files.remove(&link);
    }

    /// Returns how many bytes of large messages may be read whole, from sockets and from files each.
    fn whole_read_limit(&self) -> u64 {
        self.cx.config.memory_bytes / MEMORY_DIVISOR / u64::from(self.cx.config.shards)
    }

    /// Reads a part of a file, which arrives as `Answer::LargeLoaded`.
    pub(crate) fn load_chunk(&mut self, link: LinkRef, file: LargeId, range: Range<u64>) {
        self.cx.storage.large().read(link, file, range.start, (range.end - range.start) as u32);
    }

    /// Sends bytes back as `Answer::LargeLoaded` in a later turn, as if they came from a file.
    pub(crate) fn defer_chunk(&mut self, link: LinkRef, bytes: Bytes) {
        self.cx.storage.large().defer(link, bytes);
    }
}
