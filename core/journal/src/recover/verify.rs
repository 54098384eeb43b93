//! Checks that distinguish lost or overwritten files from what a crash leaves. None of them changes
//! the disk.

use super::{Disk, FoundSegment, READ_BYTES, Replay, Scan, damaged, find_store, replay};
use crate::block::{self, UNIT};
use crate::bytes_io::Rng;
use crate::error::JournalError;
use crate::head::LogHead;
use crate::io::{BlockingDisk, Dir, FileName};
use crate::large;
use crate::repair::content::LargeHeader;
use crate::replay_state::ReplayState;
use packhorse_model::{Map, SortedMap};
use packhorse_store::Remember;

/// Maximum number of files that one error lists.
const MAX_LISTED: usize = 20;

/// The state at the end of the log.
pub(crate) struct Replayed {
    pub(crate) replay_state: ReplayState,
    /// Broker time and wall time of the last block, in ms.
    pub(crate) time: Option<(u64, i64)>,
    /// The file and offset of an incomplete last write.
    pub(crate) torn: Option<(String, u64)>,
    /// The segment and offset of each block in which one bit was wrong.
    pub(crate) corrected: Vec<(u32, u64)>,
}

/// Replays a store as a broker's start does. It also verifies all blocks from before the
/// checkpoint, which a start does only up to a size limit.
///
/// A replay may write repairs, so `disk` must keep writes in memory and leave the files unchanged.
pub(crate) fn replay_as_start(disk: &mut dyn BlockingDisk) -> Result<Replayed, JournalError> {
    let mut disk = Disk {
        inner: disk,
        misnamed: SortedMap::new(),
    };
    let store = find_store(&mut disk, &mut Rng::new(0), None)?;
    let Replay {
        replay_state, end, ..
    } = replay(&mut disk, store, Remember::unexpiring(), u64::MAX)?;
    Ok(Replayed {
        replay_state,
        time: end.time,
        torn: end.torn,
        corrected: end.corrected,
    })
}

/// Reads `HEAD`, if it is intact and belongs to this store.
pub(super) fn read_head(
    disk: &mut Disk<'_>,
    store: [u8; 16],
) -> Result<Option<LogHead>, JournalError> {
    if !disk.exists(FileName::Head)? {
        return Ok(None);
    }
    let bytes = disk.read(FileName::Head, 0, LogHead::BYTES as u32)?;
    Ok(LogHead::decode(&bytes).filter(|head| head.store == store))
}

/// Returns whether any unit of the file begins like a block. A segment's header is synced before
/// its first block is written, so no crash leaves blocks behind a blank header.
pub(super) fn holds_blocks(
    disk: &mut Disk<'_>,
    name: FileName,
    size: u64,
) -> Result<bool, JournalError> {
    for offset in (0..size).step_by(READ_BYTES as usize) {
        if disk
            .read(name, offset, READ_BYTES)?
            .chunks(UNIT as usize)
            .any(block::has_magic)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Checks presence, length and header of each large message's file. The content is checked when it
/// is read.
///
/// Without `is_strict`, only a file of another store is an error. A later read would detect any
/// other damage, but such a file has valid checksums.
pub(super) fn check_large_files(
    disk: &mut Disk<'_>,
    replay_state: &ReplayState,
    store: [u8; 16],
    is_strict: bool,
) -> Result<(), JournalError> {
    let sizes: Map<FileName, u64> = disk.list(Dir::Large)?.into_iter().collect();
    let mut problems = Vec::new();
    for (id, length) in replay_state.large() {
        let name = FileName::Large(id.0);
        let Some(&size) = sizes.get(&name) else {
            if is_strict {
                problems.push(format!("{name} is missing"));
            }
            continue;
        };
        let header = match disk.read(name, 0, large::HEADER as u32) {
            Ok(bytes) => LargeHeader::of(&bytes, id, &store),
            Err(error) if is_strict => return Err(error),
            Err(_) => continue,
        };

        if header == LargeHeader::Foreign {
            problems.push(format!(
                "{name} belongs to another store and must be removed"
            ));
        } else if is_strict {
            let expected = large::file_bytes(length);
            if size < expected {
                problems.push(format!("{name} has {size} of {expected} bytes"));
            } else if header == LargeHeader::Damaged {
                problems.push(format!("{name} has a damaged header"));
            }
        }
    }

    let count = problems.len();
    problems.truncate(MAX_LISTED);
    if count == 0 {
        Ok(())
    } else {
        Err(JournalError::LargeFilesDamaged { count, problems })
    }
}

impl FoundSegment {
    /// Returns whether something other than a start has shortened the file.
    pub(super) fn is_truncated(&self) -> bool {
        self.size < self.header.size && !self.is_trimmed()
    }
}

impl Scan<'_, '_> {
    /// Returns whether `HEAD` proves that the block was flushed.
    pub(super) fn was_flushed(&self, block: u64) -> bool {
        self.head.is_some_and(|head| block <= head.block)
    }

    /// Fails if the readable log ends before the durable log did.
    pub(super) fn check_end(&self) -> Result<(), JournalError> {
        if self.was_flushed(self.end.number) {
            return Err(self.damage("a block cannot be read, but HEAD records it as flushed"));
        }

        let (at, offset) = self.stop;
        match self.segments.get(at) {
            // Without HEAD, a short file is the only sign of lost blocks. No crash causes one,
            // because a file's size is synced before its first block is written.
            Some(last)
                if self.head.is_none()
                    && last.has_log_blocks
                    && last.is_truncated()
                    && self.end.number < self.limit(at) =>
            {
                let what = format!("the file has {} of {} bytes", last.size, last.header.size);
                Err(damaged(
                    FileName::Segment(last.header.id),
                    offset,
                    what,
                    &self.replay_state,
                ))
            }
            _ => Ok(()),
        }
    }

    /// The error for the first block that cannot be read. The block either follows the last
    /// readable one or begins a later segment. Segment ids have gaps, so the error names every
    /// candidate.
    pub(super) fn damage(&self, what: &str) -> JournalError {
        let (at, offset) = self.stop;
        let mut what = format!("block {}: {what}", self.end.number);
        let find = |id: u32| self.segments.iter().find(|segment| segment.header.id == id);

        // If HEAD names a segment that is gone, that is the cause.
        let head = self
            .head
            .filter(|head| head.block >= self.end.number)
            .map(|head| head.segment);
        if let Some(id) = head.filter(|id| find(*id).is_none()) {
            let what = format!("the file is missing, blank or replaced; {what}");
            return damaged(FileName::Segment(id), 0, what, &self.replay_state);
        }

        // Otherwise the candidates reach from the last readable segment to the next one with
        // blocks.
        let last = self
            .segments
            .get(at)
            .filter(|segment| segment.header.first <= self.end.number);
        let last_id = last.map_or(0, |segment| segment.header.id);
        let next = self
            .segments
            .iter()
            .find(|segment| segment.header.id > last_id && segment.has_log_blocks);
        let end_id = next
            .map(|segment| segment.header.id)
            .or(head)
            .unwrap_or(last_id);
        let later = (last_id + 1..=end_id)
            .filter(|id| find(*id).is_none_or(|segment| segment.header.first <= self.end.number));
        let mut later: Vec<FileName> = later
            .rev()
            .take(MAX_LISTED)
            .map(FileName::Segment)
            .collect();

        // Blame the last readable segment, unless the block would not have fit in it.
        let has_space = last.is_some_and(|last| offset + UNIT <= last.size || last.is_truncated());
        let (name, offset) = if !has_space && let Some(name) = later.pop() {
            (name, 0)
        } else {
            (FileName::Segment(last_id), offset)
        };
        if !later.is_empty() {
            let names: Vec<String> = later.iter().rev().map(FileName::to_string).collect();
            what += &format!(
                " (or the missing or damaged file is {})",
                names.join(" or ")
            );
        }
        damaged(name, offset, what, &self.replay_state)
    }
}
