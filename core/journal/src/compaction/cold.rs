//! A cold segment: an ordinary segment file whose blocks hold copies and are not part of the log
//! (`docs/formats/journal.md`, "Compaction").

use crate::block::{self, BlockHeader, HEADER};
use crate::index::Place;
use crate::io::{DiskOp, FileName};
use crate::preallocator::Segment;
use bytes::Bytes;

/// The run in the header of a cold block. Real runs begin at 1, so recovery never takes one for a
/// block of the log.
pub(crate) const COLD_RUN: u32 = 0;
/// Marks a cold segment where other segments state the number of the first block after them.
pub(crate) const COLD_END: u64 = 0;

impl DiskOp {
    /// Returns whether this is a write of compaction.
    pub fn is_cold_write(&self) -> bool {
        let DiskOp::Write {
            name: FileName::Segment(_),
            pieces,
            ..
        } = self
        else {
            return false;
        };

        // In a block's header, the run follows the four bytes of the magic number.
        pieces.first().is_some_and(|head| {
            block::has_magic(head) && head[4..].starts_with(&COLD_RUN.to_le_bytes())
        })
    }
}

/// The cold segment that is being filled.
#[derive(Debug)]
pub(crate) struct ColdSegment {
    segment: Segment,
    blocks: u64,
    chain: u32,
}

impl ColdSegment {
    pub(crate) fn new(segment: Segment) -> ColdSegment {
        ColdSegment {
            segment,
            blocks: 0,
            chain: 0,
        }
    }

    pub(crate) fn id(&self) -> u32 {
        self.segment.id
    }

    /// Bytes left for blocks.
    pub(super) fn free_bytes(&self) -> u64 {
        self.segment.free_bytes()
    }

    /// Where the content of the next block begins, if it has `meta` bytes of metadata.
    pub(super) fn content_place(&self, meta: usize) -> Place {
        Place {
            segment: self.segment.id,
            offset: (self.segment.offset + (HEADER + meta) as u64) as u32,
        }
    }

    /// Returns the write that appends a block with one batch and makes it durable.
    pub(super) fn append(&mut self, meta: &[u8], content: Vec<u8>) -> DiskOp {
        let length = (HEADER + meta.len() + content.len()) as u64;
        assert!(
            block::padded(length) <= self.free_bytes(),
            "a step is planned to fit its cold segment"
        );

        self.blocks += 1;
        let header = BlockHeader {
            run: COLD_RUN,
            number: self.blocks,
            length: length as u32,
            meta: meta.len() as u32,
            count: 1,
            previous: self.chain,
            ..BlockHeader::default()
        };

        let mut head = [&[0; HEADER], meta].concat();
        self.chain = block::finish(&mut head, &header, self.segment.salt);
        let mut pieces = vec![Bytes::from(head)];
        if !content.is_empty() {
            pieces.push(Bytes::from(content));
        }
        pieces.extend(block::padding(length));

        let offset = self.segment.offset;
        self.segment.offset += header.padded();
        DiskOp::Write {
            name: FileName::Segment(self.segment.id),
            offset,
            pieces,
            sync: true,
        }
    }
}
