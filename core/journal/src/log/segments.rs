//! The segments in use, and the log's move from one to the next.

use crate::block::UNIT;
use crate::checkpointer::SegmentInfo;
use crate::compaction::COLD_END;
use crate::preallocator::{Preallocator, Segment};
use packhorse_model::SortedMap;

/// The flush of a block of this size takes about as long in fresh space as in pre-written space.
const LARGE_BLOCK_BYTES: u64 = 64 << 10;
/// While blocks are smaller, one that reaches fresh space pre-writes enough for this many more.
const PRE_WRITTEN_BLOCKS: u64 = 8;
const MIN_PRE_WRITE_BYTES: u64 = 64 << 10;
/// A small segment is pre-written in at least this many steps.
const MIN_PRE_WRITE_STEPS: u64 = 16;

/// All segments in use. Blocks are appended to the *active* one, and to *roll* is to make the
/// preallocator's next segment active.
pub(super) struct Segments {
    active: Segment,
    /// By id, including the active one.
    all: SortedMap<u32, SegmentInfo>,
    total_bytes: u64,
    /// The next block needs a segment with this many free bytes, and none is ready.
    blocked_bytes: Option<u64>,
    /// The log should roll although the active segment has space.
    wants_roll: bool,
    /// A moving average of the size of a block.
    usual_block_bytes: u64,
}

impl Segments {
    pub(super) fn new(active: Segment, all: SortedMap<u32, SegmentInfo>) -> Segments {
        let total_bytes = all.values().map(|info| info.size).sum();
        Segments {
            active,
            all,
            total_bytes,
            blocked_bytes: None,
            wants_roll: false,
            usual_block_bytes: UNIT,
        }
    }

    pub(super) fn active(&self) -> &Segment {
        &self.active
    }

    pub(super) fn all(&self) -> &SortedMap<u32, SegmentInfo> {
        &self.all
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns whether the next block waits for a segment.
    pub(super) fn is_blocked(&self) -> bool {
        self.blocked_bytes.is_some()
    }

    pub(super) fn unblock(&mut self) {
        self.blocked_bytes = None;
    }

    /// Returns the size of the block that the next segment must hold, or `None` if it is too early
    /// to prepare one.
    pub(super) fn wanted_bytes(&self, is_wanted_early: bool) -> Option<u64> {
        if self.is_blocked() {
            self.blocked_bytes
        } else if self.active.is_half_full() || self.wants_roll || is_wanted_early {
            Some(UNIT)
        } else {
            None
        }
    }

    pub(super) fn request_roll(&mut self) {
        self.wants_roll = true;
    }

    pub(super) fn wants_roll(&self) -> bool {
        self.wants_roll
    }

    /// Rolls before the block `number` of `bytes`. Returns false and blocks the log if no segment
    /// is ready for it.
    pub(super) fn roll(
        &mut self,
        number: u64,
        bytes: u64,
        preallocator: &mut Preallocator,
    ) -> bool {
        let Some(segment) = preallocator.take(bytes) else {
            self.blocked_bytes = Some(bytes);
            return false;
        };

        if let Some(previous) = self.all.get_mut(&self.active.id) {
            previous.end = number;
        }
        self.add(&segment, u64::MAX);
        self.active = segment;
        self.wants_roll = false;
        true
    }

    /// Accounts for a block that is appended to the active segment. Returns its offset.
    pub(super) fn append(&mut self, bytes: u64) -> u64 {
        let offset = self.active.offset;
        self.active.offset += bytes;
        self.usual_block_bytes = (self.usual_block_bytes * 7 + bytes) / 8;
        offset
    }

    /// Returns how many zeros to write after the block that was just appended, and counts that
    /// space as pre-written.
    ///
    /// A flush into fresh space must also update the file system's metadata. The zeros spare the
    /// following blocks that cost, and need no flush of their own.
    pub(super) fn pre_write(&mut self) -> u64 {
        let active = &mut self.active;
        if active.offset <= active.pre_written || self.usual_block_bytes >= LARGE_BLOCK_BYTES {
            return 0;
        }

        let wanted = MIN_PRE_WRITE_BYTES.max(PRE_WRITTEN_BLOCKS * self.usual_block_bytes);
        let limit = active.free_bytes().min(active.size / MIN_PRE_WRITE_STEPS);
        let zeros = wanted.min(limit) / UNIT * UNIT;

        active.pre_written = active.offset + zeros;
        zeros
    }

    /// Adds a segment for compaction, and asks the log to roll past it.
    pub(super) fn add_cold(&mut self, segment: &Segment) {
        self.add(segment, COLD_END);
        self.wants_roll = true;
    }

    fn add(&mut self, &Segment { id, size, salt, .. }: &Segment, end: u64) {
        self.all.insert(id, SegmentInfo { size, salt, end });
        self.total_bytes += size;
    }

    /// Returns segments to the preallocator. From now on, a start needs a checkpoint that covers
    /// the block `covered`.
    pub(super) fn free(&mut self, ids: &[u32], covered: u64, preallocator: &mut Preallocator) {
        for id in ids {
            let info = self.all.remove(id).expect("only a segment in use is freed");
            self.total_bytes -= info.size;
            preallocator.set_covered_block(covered);
            preallocator.recycle(*id, info.size);
        }
        if !ids.is_empty() {
            preallocator.end_recycling();
        }
    }
}
