//! Sorts the files of `journal/` and `pool/` by their headers into segments, spares and leftovers.

use super::{Disk, FoundSegment, damaged, verify};
use crate::block::{self, BlockHeader, UNIT};
use crate::checkpointer::Summary;
use crate::compaction::COLD_RUN;
use crate::error::JournalError;
use crate::io::{Dir, DiskOp, FileName};
use crate::preallocator::Preallocator;
use crate::replay_state::ReplayState;
use crate::segment::{HeaderState, SegmentHeader};
use packhorse_model::sort_by_key;

/// How many of the last segments are read past the page cache, because they may hold a block whose
/// flush failed: two with blocks, and those that were ready or skipped.
const UNCACHED: u32 = 8;

/// The files in `journal/` and `pool/`.
#[derive(Default)]
pub(super) struct Files {
    /// Sorted by id.
    pub(super) segments: Vec<FoundSegment>,
    /// Files in the pool, whether usable or not.
    pub(super) spares: Vec<(FileName, u64)>,
    /// Files in `journal/` that were never used.
    unused: Vec<(FileName, u64)>,
    /// Damaged files that hold nothing needed.
    garbage: Vec<FileName>,
    pub(super) run: u32,
    pub(super) next_id: u32,
    pub(super) next_pool: u32,
}

impl Files {
    /// The block that a checkpoint must cover because earlier segments were freed, or 1 if none
    /// was.
    pub(super) fn covers(&self) -> u64 {
        self.segments
            .iter()
            .map(|segment| segment.header.covers)
            .max()
            .unwrap_or(1)
    }

    pub(super) fn recycle_unused(&mut self, preallocator: &mut Preallocator) {
        for name in self.garbage.drain(..) {
            preallocator.discard(name);
        }
        for (name, size) in self.unused.drain(..) {
            match name {
                FileName::Segment(id) => preallocator.recycle(id, size),
                name => preallocator.discard(name),
            }
        }
    }

    /// Syncs and classifies every file. `newest` is the checkpoint that the start begins with.
    pub(super) fn find(
        disk: &mut Disk<'_>,
        store: [u8; 16],
        newest: Option<&Summary>,
    ) -> Result<Files, JournalError> {
        let mut files = Files {
            next_id: 1,
            next_pool: 1,
            ..Files::default()
        };
        let names = [disk.list(Dir::Journal)?, disk.list(Dir::Pool)?].concat();
        let ids = names.iter().filter_map(|(name, _)| match name {
            FileName::Segment(id) => Some(*id),
            _ => None,
        });
        let last = ids.max().unwrap_or(0);

        for &(name, size) in &names {
            match name {
                FileName::Segment(id) => files.next_id = files.next_id.max(id + 1),
                FileName::Pool(n) | FileName::PoolTemp(n) => {
                    files.next_pool = files.next_pool.max(n + 1)
                }
                _ => {}
            }

            // Sync what an earlier process left in the page cache, before anything is built on it.
            disk.run(DiskOp::Sync { name })?;
            // After a failed flush, the cache can hold clean pages that are not on the disk, so
            // read past it. Only the last blocks can be affected, because a failed flush ends the
            // log.
            if matches!(name, FileName::Segment(id) if id + UNCACHED > last) {
                disk.run(DiskOp::Uncache { name })?;
            }

            let bytes = disk.read(name, 0, 2 * UNIT as u32)?;
            let Some(header) = files.read_header(disk, name, size, &bytes, newest)? else {
                continue;
            };
            if header.store != store {
                return Err(JournalError::OtherFormat {
                    file: name.to_string(),
                    found: "a segment of another store".into(),
                    known: "only segments that match the STORE file".into(),
                });
            }

            files.run = files.run.max(header.run);
            files.next_id = files.next_id.max(header.id + 1);
            let first_block = bytes
                .get(UNIT as usize..)
                .and_then(|block| BlockHeader::decode(block, header.salt));
            let has_log_blocks = first_block.is_some_and(|(block, _)| block.run == header.run);
            let is_cold = first_block.is_some_and(|(block, _)| block.run == COLD_RUN);

            if name != FileName::Segment(header.id) {
                // A freed segment is in the pool, or was taken from there by a process that died
                // before it wrote the new header.
                let freed = newest.is_some_and(|newest| !newest.needs(header.id));
                if freed || !(has_log_blocks || is_cold) {
                    // The file was recycled, or renamed for a new use whose header was never
                    // written.
                    if name.dir() == Dir::Pool {
                        files.spares.push((name, size))
                    } else {
                        files.unused.push((name, size))
                    }
                    continue;
                }

                // The header determines the id. The name is only a hint.
                let to = FileName::Segment(header.id);
                if names.iter().any(|(other, _)| *other == to) || disk.misnamed.contains_key(&to) {
                    let what = format!("another file has the same segment number: {to}");
                    return Err(damaged(name, 0, what, &ReplayState::default()));
                }
                disk.misnamed.insert(to, name);
            }

            files.segments.push(FoundSegment {
                header,
                size,
                has_log_blocks,
                is_cold,
            });
        }

        sort_by_key(&mut files.segments, |segment| segment.header.id);
        Ok(files)
    }

    /// Decodes the header of a file that begins with `bytes`. A file that harmlessly lacks one is
    /// listed as spare, unused or garbage, and gives `None`.
    fn read_header(
        &mut self,
        disk: &mut Disk<'_>,
        name: FileName,
        size: u64,
        bytes: &[u8],
        newest: Option<&Summary>,
    ) -> Result<Option<SegmentHeader>, JournalError> {
        let in_pool = name.dir() == Dir::Pool;
        let is_obsolete = match (name, newest) {
            (FileName::Segment(id), Some(newest)) => !newest.needs(id),
            _ => false,
        };
        let has_first_block = bytes.get(UNIT as usize..).is_some_and(block::has_magic);
        let damage = |what: &str| damaged(name, 0, what.into(), &ReplayState::default());

        match SegmentHeader::decode(bytes) {
            HeaderState::Valid(header) => return Ok(Some(header)),
            HeaderState::Blank if in_pool && !has_first_block => self.spares.push((name, size)),
            // If such a file were reused, a crash before its new header would leave what looks like
            // a damaged segment.
            HeaderState::Blank | HeaderState::Damaged if in_pool || is_obsolete => {
                self.garbage.push(name)
            }
            HeaderState::Blank if verify::holds_blocks(disk, name, size)? => {
                return Err(damage("the header is blank, but blocks follow it"));
            }
            HeaderState::Blank => self.unused.push((name, size)),
            HeaderState::Version(found) => {
                return Err(JournalError::other_format(name, format!("format {found}")));
            }
            HeaderState::Damaged => return Err(damage("the header has an invalid checksum")),
        }
        Ok(None)
    }
}
