//! Finds space for the first segment of a run even on a full disk, and releases what earlier runs
//! left unused.
//!
//! Runs only after the log has been verified.

use super::{Disk, FoundSegment};
use crate::block::UNIT;
use crate::error::JournalError;
use crate::head::LogHead;
use crate::io::{Dir, DiskOp, FileName, Slot, Volume};
use crate::preallocator::Preallocator;
use crate::space::SpaceMonitor;

/// A trimmed segment keeps this many bytes behind its last block, which tells it from one that was
/// truncated by accident.
pub(crate) const TRIM_MARGIN: u64 = 72;
/// A volume must hold the reserve, the watermark and some messages.
const MIN_VOLUME_SEGMENTS: u64 = 16;
/// Maximum size of the ballast and of each preallocated checkpoint.
const MAX_PREALLOCATED_BYTES: u64 = 1 << 20;

impl FoundSegment {
    pub(super) fn is_trimmed(&self) -> bool {
        self.size % UNIT == TRIM_MARGIN
    }

    /// Releases the space behind the first `used` bytes, if that gains more than `min_gain` bytes.
    fn trim(&mut self, disk: &mut Disk<'_>, used: u64, min_gain: u64) -> Result<(), JournalError> {
        let length = used + TRIM_MARGIN;
        if used > UNIT && length + min_gain < self.size {
            disk.try_allocate(DiskOp::Truncate {
                name: FileName::Segment(self.header.id),
                length,
            })?;
            self.size = length;
        }
        Ok(())
    }
}

impl Disk<'_> {
    pub(super) fn measure(&mut self) -> Result<Option<Volume>, JournalError> {
        Ok(self.run(DiskOp::Measure)?.volume())
    }

    /// Runs an operation that a start can do without. Returns false if the disk is full.
    pub(super) fn try_allocate(&mut self, op: DiskOp) -> Result<bool, JournalError> {
        match self.run(op) {
            Err(JournalError::NoSpace { .. }) => Ok(false),
            result => result.map(|_| true),
        }
    }
}

/// Fails if a new store could never accept a message on this volume.
pub(super) fn check_volume(volume: Volume, segment_bytes: u64) -> Result<(), JournalError> {
    let needed = MIN_VOLUME_SEGMENTS * segment_bytes;
    if volume.total_bytes < needed {
        return Err(JournalError::NoSpace {
            needed,
            path: Dir::Journal.path().into(),
        });
    }
    Ok(())
}

/// A segment that the start has replayed.
pub(super) struct TailSegment<'a> {
    pub(super) segment: &'a mut FoundSegment,
    /// The bytes up to the end of its last readable block.
    pub(super) used: u64,
    /// If false, evidence of a torn write may follow the used bytes. It is kept if the start can do
    /// without that space.
    pub(super) is_end_certain: bool,
}

/// Trims the segments of earlier runs, and makes sure that the start has a spare file or free
/// space.
pub(super) fn make_space<'a>(
    disk: &mut Disk<'_>,
    preallocator: &mut Preallocator,
    monitor: &SpaceMonitor,
    segment_bytes: u64,
    tail: impl Iterator<Item = TailSegment<'a>>,
) -> Result<(), JournalError> {
    let free_bytes = reclaim(disk, preallocator)?;
    let is_exhausted = free_bytes < segment_bytes && preallocator.spare_count() == 0;

    for TailSegment {
        segment,
        used,
        is_end_certain,
    } in tail
    {
        // Another process could take trimmed space, whereas a whole segment returns to the reserve.
        let may_refill_reserve = monitor.is_tight() && segment.size == segment_bytes;
        if is_exhausted {
            segment.trim(disk, used, UNIT)?;
        } else if is_end_certain && !may_refill_reserve {
            segment.trim(disk, used, segment.size / 8)?;
        }
    }

    if is_exhausted {
        preallocator.discard(FileName::Ballast);
    }
    reclaim(disk, preallocator)?;
    Ok(())
}

/// Recycles or deletes now the files that the preallocator would otherwise deal with after the
/// start. Returns the free bytes.
fn reclaim(disk: &mut Disk<'_>, preallocator: &mut Preallocator) -> Result<u64, JournalError> {
    for step in preallocator.take_recycling_steps() {
        disk.run(step)?;
    }
    let free_bytes = disk.measure()?.map_or(0, |volume| volume.free_bytes);
    preallocator.set_free_bytes(free_bytes);
    Ok(free_bytes)
}

/// Allocates the ballast, and files for the checkpoints that do not exist yet. Returns which
/// checkpoints have such a file.
pub(super) fn preallocate(
    disk: &mut Disk<'_>,
    segment_bytes: u64,
    exist: [bool; 2],
) -> Result<[bool; 2], JournalError> {
    let length = (segment_bytes / 4).clamp(4 * UNIT, MAX_PREALLOCATED_BYTES);
    let root = disk.list(Dir::Root)?;
    let mut ensure = |name| -> Result<bool, JournalError> {
        if root.contains(&(name, length)) {
            return Ok(true);
        }
        disk.run(DiskOp::Unlink { name })?;
        disk.try_allocate(DiskOp::Create { name, length })
    };

    let mut allocated = [false; 2];
    for slot in Slot::ALL {
        allocated[slot as usize] =
            !exist[slot as usize] && ensure(FileName::SpareCheckpoint(slot))?;
    }
    ensure(FileName::Ballast)?;
    Ok(allocated)
}

/// Writes and syncs `HEAD`, unless the file is new and the disk has no space for it.
pub(super) fn write_head(disk: &mut Disk<'_>, head: LogHead) -> Result<(), JournalError> {
    let name = FileName::Head;
    if !disk.exists(name)? {
        if !disk.try_allocate(DiskOp::Create { name, length: 0 })? {
            return Ok(());
        }
        disk.run(DiskOp::SyncDir { dir: Dir::Root })?;
    }

    if disk.try_allocate(head.write())? {
        disk.run(DiskOp::Sync { name })?;
    }
    Ok(())
}
