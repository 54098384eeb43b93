//! Reads the log in order, and distinguishes a torn tail from damage.

use super::{Disk, FoundSegment, damaged, flipped_bit};
use crate::block::{self, BlockHeader, HEADER, UNIT};
use crate::bytes_io::crc;
use crate::checkpoint::Header;
use crate::error::JournalError;
use crate::head::LogHead;
use crate::index::Place;
use crate::io::FileName;
use crate::record::stop_meta;
use crate::replay_state::ReplayState;
use crate::transactions::ApplyError;
use bytes::Bytes;
use std::collections::VecDeque;

/// The size of a read where small blocks follow one another, or where nothing is known about the
/// next block.
const WINDOW: u32 = 128 * 1024;

/// A read-ahead buffer for segments. Of large blocks it reads only the metadata, whose size it
/// estimates from the previous block.
pub(super) struct Window {
    name: FileName,
    start: u64,
    bytes: Bytes,
    stride: u32,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            name: FileName::Store,
            start: 0,
            bytes: Bytes::new(),
            stride: WINDOW,
        }
    }
}

impl Window {
    /// Reads part of a segment. The result is short at the end of the file.
    pub(super) fn bytes(
        &mut self,
        disk: &mut Disk<'_>,
        name: FileName,
        offset: u64,
        length: u32,
    ) -> Result<Bytes, JournalError> {
        let end = self.start + self.bytes.len() as u64;
        if self.name == name && self.start <= offset && offset + u64::from(length) <= end {
            let from = (offset - self.start) as usize;
            return Ok(self.bytes.slice(from..from + length as usize));
        }

        let bytes = disk.read(name, offset, length.max(self.stride))?;
        self.name = name;
        self.start = offset;
        self.bytes = bytes.clone();
        Ok(bytes.slice(..bytes.len().min(length as usize)))
    }

    /// Sizes the next reads on the assumption that the next block resembles this one. If it is
    /// mostly content, only its metadata is read, with a margin.
    pub(super) fn adapt_to(&mut self, header: &BlockHeader) {
        let metadata =
            block::padded(u64::from(header.meta) + u64::from(header.meta) / 4 + UNIT) as u32;
        self.stride = if header.padded() > 2 * u64::from(metadata) {
            metadata
        } else {
            WINDOW.max(metadata)
        };
    }
}

/// A block with a valid header and metadata, which is not yet known to have been confirmed.
pub(super) struct PendingBlock {
    /// The position of the block's segment in [`Scan::segments`].
    pub(super) segment: usize,
    pub(super) offset: u64,
    pub(super) header: BlockHeader,
    pub(super) meta: Bytes,
}

/// The state of a pass over the log.
pub(super) struct Scan<'a, 'd> {
    pub(super) disk: &'a mut Disk<'d>,
    pub(super) segments: &'a [FoundSegment],
    pub(super) window: Window,
    pub(super) replay_state: ReplayState,
    /// Blocks up to this number are known to have been confirmed.
    pub(super) durable: u64,
    /// Blocks that were read but not applied, because they may still prove to be a torn tail.
    pub(super) pending: VecDeque<PendingBlock>,
    /// The position in `segments` and the offset at which the next block is expected.
    pub(super) stop: (usize, u64),
    pub(super) head: Option<LogHead>,
    pub(super) end: LogEnd,
}

/// The end of the log, as far as a [`Scan`] has read it.
#[derive(Default)]
pub(super) struct LogEnd {
    /// The number of the next block, and the header checksum of the block before it.
    pub(super) number: u64,
    pub(super) chain: u32,
    /// Broker and wall time of the last block.
    pub(super) time: Option<(u64, i64)>,
    /// The last block records a graceful shutdown.
    pub(super) stopped: bool,
    pub(super) torn: Option<(String, u64)>,
    /// The segment and offset of each block in which a flipped bit was corrected.
    pub(super) corrected: Vec<(u32, u64)>,
    pub(super) blocks: u64,
    pub(super) ends: Vec<SegmentEnd>,
}

/// Where the readable blocks of a segment end.
pub(super) struct SegmentEnd {
    /// The first block that is not in the segment.
    pub(super) block: u64,
    pub(super) offset: u64,
}

impl<'a, 'd> Scan<'a, 'd> {
    /// Starts a scan after `checkpoint`, or at the first block of the log if there is none.
    /// `replay_state` holds the state at that point.
    pub(super) fn new(
        disk: &'a mut Disk<'d>,
        segments: &'a [FoundSegment],
        replay_state: ReplayState,
        checkpoint: Option<&Header>,
        head: Option<LogHead>,
    ) -> Scan<'a, 'd> {
        // A start has read all blocks before its truncation point, and the blocks that a checkpoint
        // reflects are durable.
        let truncation_point = segments
            .iter()
            .filter(|segment| segment.header.starts_run)
            .map(|segment| segment.header.first - 1)
            .max()
            .unwrap_or(0);

        let position = checkpoint.map(|header| header.position);
        let stop = (
            0,
            position.map_or(UNIT, |position| u64::from(position.place.offset)),
        );
        let end = LogEnd {
            number: position.map_or(1, |position| position.block + 1),
            chain: position.map_or(0, |position| position.chain),
            time: position.map(|position| (position.broker_ms, position.wall_ms)),
            stopped: position.is_some_and(|position| position.stopped),
            ..LogEnd::default()
        };
        let durable = truncation_point.max(checkpoint.map_or(0, |header| header.seen));

        Scan {
            disk,
            segments,
            window: Window::default(),
            replay_state,
            durable,
            pending: VecDeque::new(),
            stop,
            head,
            end,
        }
    }

    /// Replays the log to its end. Reading resumes after each corrected bit.
    pub(super) fn run(&mut self) -> Result<(), JournalError> {
        loop {
            self.read()?;
            let has_corrected_block = self.check_tail()?;
            if !has_corrected_block {
                return Ok(());
            }
        }
    }

    /// Reads consecutive blocks, from the position in `self.stop` through all later segments, and
    /// records where each segment's blocks end.
    pub(super) fn read(&mut self) -> Result<(), JournalError> {
        let (from, from_offset) = self.stop;
        self.end.ends.truncate(from);

        for at in from..self.segments.len() {
            let header = self.segments[at].header;
            if header.starts_run && self.end.number < header.first {
                return Err(self.damage("a block that an earlier recovery read is missing"));
            }

            let limit = self.limit(at);
            let mut offset = if at == from { from_offset } else { UNIT };
            while self.end.number < limit {
                let Some(length) = self.block_at(at, offset)? else {
                    break;
                };
                offset += length;
                self.stop = (at, offset);
            }

            self.end.ends.push(SegmentEnd {
                block: self.end.number,
                offset,
            });
        }
        Ok(())
    }

    /// Returns the first block number that is void in the segment at position `at`, because a later
    /// start continued the log from that number in a new segment.
    pub(super) fn limit(&self, at: usize) -> u64 {
        self.segments[at + 1..]
            .iter()
            .find(|segment| segment.header.starts_run)
            .map_or(u64::MAX, |segment| segment.header.first)
    }

    pub(super) fn bytes(
        &mut self,
        at: usize,
        offset: u64,
        length: u32,
    ) -> Result<Bytes, JournalError> {
        let name = FileName::Segment(self.segments[at].header.id);
        self.window.bytes(self.disk, name, offset, length)
    }

    /// Accepts the block at this place if it is the next one. Returns its padded size.
    fn block_at(&mut self, at: usize, offset: u64) -> Result<Option<u64>, JournalError> {
        let segment = self.segments[at];
        let bytes = self.bytes(at, offset, HEADER as u32)?;
        let Some((header, checksum)) = BlockHeader::decode(&bytes, segment.header.salt) else {
            return Ok(None);
        };
        if header.run != segment.header.run
            || header.number != self.end.number
            || header.previous != self.end.chain
        {
            return Ok(None);
        }

        let meta = self.bytes(at, offset + HEADER as u64, header.meta)?;
        if !BlockHeader::meta_matches(&bytes, &meta, segment.header.salt)
            || offset + u64::from(header.length) > segment.size
        {
            return Ok(None);
        }

        self.window.adapt_to(&header);
        self.pending.push_back(PendingBlock {
            segment: at,
            offset,
            header,
            meta,
        });
        self.end.number += 1;
        self.end.chain = checksum;

        // Each header records which blocks were durable when it was built. Those cannot be torn, so
        // they are applied without reading their bodies.
        self.durable = self.durable.max(header.durable);
        while let Some(block) = self
            .pending
            .pop_front_if(|block| block.header.number <= self.durable)
        {
            self.apply(&block)?;
        }
        Ok(Some(header.padded()))
    }

    pub(super) fn apply(&mut self, block: &PendingBlock) -> Result<(), JournalError> {
        let id = self.segments[block.segment].header.id;
        self.replay_state
            .apply_with(&block.meta, content_of(id, block), &mut |extent| {
                self.disk.read_page(extent)
            })
            .map_err(|error| {
                apply_error(
                    error,
                    id,
                    block.offset,
                    block.header.number,
                    &self.replay_state,
                )
            })?;

        self.end.time = Some((block.header.broker_ms, block.header.wall_ms));
        self.end.stopped = block.meta == stop_meta();
        self.end.blocks += 1;
        Ok(())
    }

    /// Decides whether the first missing block is damage or a torn tail, and applies the last
    /// blocks that are complete. Returns true if it has corrected the missing block instead, so
    /// that reading can continue.
    fn check_tail(&mut self) -> Result<bool, JournalError> {
        if self.end.number <= self.durable {
            return Err(self.damage("a confirmed block cannot be read"));
        }

        let torn = self.find_torn_blocks()?;

        let (first, from) = self.stop;
        for at in first..self.segments.len() {
            let offset = if at == first { from } else { UNIT };
            if self.end.number < self.limit(at) && self.correct_flipped_bit(at, offset)? {
                return Ok(true);
            }
        }

        self.check_end()?;
        let incomplete = self.apply_complete_blocks()?;
        self.end.torn = incomplete.or(torn);
        Ok(false)
    }

    /// Searches the rest of the log for headers of the missing block or later ones, and returns the
    /// file and offset of the first.
    ///
    /// Flushes overlap, so a crash can leave a later block without an earlier one. That is damage
    /// only if the later block records the missing one as durable.
    fn find_torn_blocks(&mut self) -> Result<Option<(String, u64)>, JournalError> {
        let (first, from) = self.stop;
        self.window.stride = WINDOW;

        let mut torn = None;
        for at in first..self.segments.len() {
            if self.end.number >= self.limit(at) {
                continue;
            }
            let FoundSegment {
                header: segment,
                size,
                ..
            } = self.segments[at];
            let mut offset = if at == first { from } else { UNIT };
            while offset + UNIT <= size {
                let bytes = self.bytes(at, offset, HEADER as u32)?;
                if let Some((header, _)) = BlockHeader::decode(&bytes, segment.salt)
                    && header.run == segment.run
                    && header.number >= self.end.number
                {
                    if header.number > self.end.number && header.durable >= self.end.number {
                        return Err(self.damage(
                            "a block cannot be read, but a later block records it as confirmed",
                        ));
                    }
                    torn.get_or_insert((FileName::Segment(segment.id).to_string(), offset));
                }
                offset += UNIT;
            }
        }
        Ok(torn)
    }

    /// Applies the last blocks, which no later header proves durable. Such a block counts if `HEAD`
    /// covers it or all its bodies are intact. The torn tail begins with the first one that does
    /// not count; returns its file and offset.
    fn apply_complete_blocks(&mut self) -> Result<Option<(String, u64)>, JournalError> {
        while let Some(block) = self.pending.pop_front() {
            if self.was_flushed(block.header.number) || self.has_intact_bodies(&block)? {
                self.apply(&block)?;
                continue;
            }

            self.end.number = block.header.number;
            self.end.chain = block.header.previous;
            self.pending.clear();
            let name = FileName::Segment(self.segments[block.segment].header.id);
            return Ok(Some((name.to_string(), block.offset)));
        }
        Ok(None)
    }

    /// Returns whether all bodies of a block were written. One flipped bit in a body is tolerated,
    /// because a torn write does not cause that.
    pub(super) fn has_intact_bodies(&mut self, block: &PendingBlock) -> Result<bool, JournalError> {
        let id = self.segments[block.segment].header.id;
        let content = content_of(id, block);
        let bodies = ReplayState::bodies_of(&block.meta, content)
            .map_err(|_| unknown_record(id, block.header.number))?;
        let bytes = self.bytes(block.segment, block.offset, block.header.length)?;
        Ok(bodies.iter().all(|(place, length, sum)| {
            let from = (u64::from(place.offset) - block.offset) as usize;
            let body = bytes.get(from..from + *length as usize);
            body.is_some_and(|body| crc(0, body) == *sum || flipped_bit(0, body, *sum).is_some())
        }))
    }
}

fn content_of(segment: u32, block: &PendingBlock) -> Place {
    content_at(segment, block.offset, &block.header)
}

pub(super) fn content_at(segment: u32, offset: u64, header: &BlockHeader) -> Place {
    let offset = offset + HEADER as u64 + u64::from(header.meta);
    Place {
        segment,
        offset: u32::try_from(offset).unwrap_or(u32::MAX),
    }
}

/// The error for a block that cannot be applied.
pub(super) fn apply_error(
    error: ApplyError,
    segment: u32,
    offset: u64,
    block: u64,
    replay_state: &ReplayState,
) -> JournalError {
    match error {
        ApplyError::Malformed => unknown_record(segment, block),
        ApplyError::Missing(what) => damaged(
            FileName::Segment(segment),
            offset,
            format!("block {block}: {what}"),
            replay_state,
        ),
        ApplyError::Page { place, queue, what } => {
            let segment = FileName::Segment(place.segment).to_string();
            JournalError::Damaged {
                segment,
                offset: place.offset.into(),
                what,
                queues: vec![queue],
            }
        }
    }
}

pub(super) fn unknown_record(segment: u32, block: u64) -> JournalError {
    JournalError::other_format(
        FileName::Segment(segment),
        format!("a record of an unsupported version in block {block}"),
    )
}
