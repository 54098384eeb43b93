//! Decides when a checkpoint is taken, and writes it beside the flushes, one slice and one disk
//! operation at a time. A finished checkpoint says which segments are still needed.
//!
//! Must not know: the content of a checkpoint, how segments are allocated and freed.

use crate::block::UNIT;
use crate::bytes_io::Rng;
use crate::checkpoint::{
    Header, HeldSegment, LogPosition, SECTION_HEADER, Walk, finish_section, put_segments,
};
use crate::index::Index;
use crate::io::{Dir, DiskOp, FileName, IoError, IoErrorKind, IoResult, Slot};
use bytes::Bytes;
use packhorse_model::{SortedMap, SortedSet};

/// After a checkpoint has found the disk full, the next one waits this long.
const RETRY_US: u64 = 10_000_000;
/// While flushes wait for space that a checkpoint may free, one is taken this often.
const FULL_DISK_INTERVAL_US: u64 = 1_000_000;

/// While a backlog grows, each entry that is paged counts as this many bytes of journal. That keeps
/// the replay short.
const BYTES_PER_PAGED_ENTRY: u64 = 2048;

/// When checkpoints are taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoints {
    /// Take one after this many bytes of journal. This bounds what a start has to replay.
    pub every_bytes: u64,
    /// Take one after this many µs, if anything has changed.
    pub every_us: u64,
    /// Take one at a graceful shutdown, if anything has changed.
    pub at_stop: bool,
    /// Maximum entries that one slice visits. A slice holds the log's lock, and should take well
    /// under a millisecond.
    pub slice_entries: usize,
}

impl Default for Checkpoints {
    fn default() -> Checkpoints {
        Checkpoints {
            every_bytes: 256 << 20,
            every_us: 60_000_000,
            at_stop: true,
            slice_entries: 8192,
        }
    }
}

impl Checkpoints {
    /// Disables checkpoints, so that no segment is ever reused. For tests that inspect a whole log.
    pub fn never() -> Checkpoints {
        Checkpoints {
            every_bytes: u64::MAX,
            every_us: u64::MAX,
            at_stop: false,
            ..Checkpoints::default()
        }
    }
}

/// A segment in use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentInfo {
    pub(crate) size: u64,
    pub(crate) salt: u32,
    /// The first block number after the segment: `u64::MAX` for the active segment, and 0 for a
    /// cold one.
    pub(crate) end: u64,
}

/// Describes which segments a durable checkpoint needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) number: u64,
    pub(crate) slot: Slot,
    /// Segments before this one are needed only if they are in `held`.
    pub(crate) segment: u32,
    /// The last block that the checkpoint covers.
    pub(crate) block: u64,
    /// The segments that hold live data.
    pub(crate) held: SortedSet<u32>,
}

impl Summary {
    pub(crate) fn new(
        &Header {
            number, position, ..
        }: &Header,
        slot: Slot,
        held: SortedSet<u32>,
    ) -> Summary {
        Summary {
            number,
            slot,
            segment: position.place.segment,
            block: position.block,
            held,
        }
    }

    /// Returns whether a start from this checkpoint reads the segment.
    pub(crate) fn needs(&self, segment: u32) -> bool {
        segment >= self.segment || self.held.contains(&segment)
    }
}

/// The steps of writing a checkpoint, in order. The header comes last, after a sync, so that it
/// never describes sections that are not on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Create,
    SyncDir,
    Slices,
    /// All slices are written. The blocks that they reflect may not be durable yet.
    Sync,
    Header,
}

#[derive(Debug)]
struct RunningCheckpoint {
    slot: Slot,
    stage: Stage,
    running: bool,
    walk: Walk,
    /// Covers the sections written so far. `seen` and `next_queue` are set when the walk is
    /// complete.
    header: Header,
    held: SortedSet<u32>,
}

impl RunningCheckpoint {
    /// Completes the last section with the remaining relocations and the table of segments.
    fn end_walk(
        &mut self,
        index: &mut Index,
        segments: &SortedMap<u32, SegmentInfo>,
        next_block: u64,
        section: &mut Vec<u8>,
    ) {
        self.walk.moved(index, section);
        index.end_checkpoint();
        self.header.seen = next_block - 1;
        self.header.next_queue = index.next_queue();

        let mut held = Vec::new();
        for id in self.walk.segments() {
            // An unknown segment can only be that of a body in a block that is not covered.
            let Some(info) = segments.get(&id) else {
                continue;
            };
            held.push(HeldSegment {
                id,
                salt: info.salt,
                end: info.end.min(self.header.position.block + 1),
                listed: 0,
                whole: self.walk.held(id),
            });
        }

        self.held = held.iter().map(|segment| segment.id).collect();
        put_segments(section, held.into_iter());
    }
}

/// The schedule of checkpoints, and the one that is being written.
#[derive(Debug, Default)]
pub(crate) struct Checkpointer {
    rules: Checkpoints,
    rng: Rng,
    newest: Option<Summary>,
    /// Which of the two checkpoint files exist.
    exist: [bool; 2],
    /// Slots whose file is made by renaming a preallocated one.
    preallocated: [bool; 2],
    /// The next checkpoint is due at once, to free segments.
    requested: bool,
    job: Option<RunningCheckpoint>,
    /// Since the last checkpoint began: the bytes of blocks, and whether any of them held a batch.
    bytes: u64,
    changed: bool,
    begun_us: u64,
    /// When to try again after a checkpoint has found the disk full. Otherwise 0.
    not_before_us: u64,
    number: u64,
    /// The size of the last checkpoint of this run.
    last_bytes: u64,
}

impl Checkpointer {
    /// Creates the schedule after a start. `newest` is the checkpoint that recovery began with, and
    /// `bytes` is the size of the segments after it. `exist` and `preallocated` describe the two
    /// checkpoint files.
    pub(crate) fn new(
        rules: Checkpoints,
        seed: u64,
        newest: Option<Summary>,
        exist: [bool; 2],
        preallocated: [bool; 2],
        bytes: u64,
        now_us: u64,
    ) -> Checkpointer {
        Checkpointer {
            rules,
            rng: Rng::new(seed),
            number: newest.as_ref().map_or(0, |newest| newest.number),
            newest,
            exist,
            preallocated,
            bytes,
            changed: true,
            begun_us: now_us,
            ..Checkpointer::default()
        }
    }

    /// Accounts for a new block, and whether it holds batches.
    pub(crate) fn on_block(&mut self, bytes: u64, has_batches: bool) {
        self.bytes += bytes;
        self.changed |= has_batches;
    }

    /// Records a change that no block carries, so that a checkpoint follows even if the log is
    /// idle.
    pub(crate) fn mark_changed(&mut self) {
        self.changed = true;
    }

    /// Returns whether checkpoints are taken while the log runs. Otherwise no segment is ever
    /// freed.
    pub(crate) fn is_enabled(&self) -> bool {
        self.rules.every_us < u64::MAX
    }

    /// After this long without a batch the log counts as idle.
    pub(crate) fn idle_us(&self) -> u64 {
        self.rules.every_us / 2
    }

    pub(crate) fn every_bytes(&self) -> u64 {
        self.rules.every_bytes
    }

    pub(crate) fn slice_entries(&self) -> usize {
        self.rules.slice_entries
    }

    pub(crate) fn last_bytes(&self) -> u64 {
        self.last_bytes
    }

    pub(crate) fn newest(&self) -> Option<&Summary> {
        self.newest.as_ref()
    }

    /// The number of paged entries that justifies [`Checkpointer::make_due`].
    pub(crate) fn every_entries(&self) -> u64 {
        self.rules.every_bytes / BYTES_PER_PAGED_ENTRY
    }

    /// Acts as if the journal had grown by a whole interval.
    pub(crate) fn make_due(&mut self) {
        self.bytes = self.bytes.max(self.rules.every_bytes);
    }

    /// Makes a checkpoint due unless one is running. Returns false if checkpoints are disabled or
    /// have just found the disk full.
    pub(crate) fn request(&mut self, now_us: u64) -> bool {
        let failed_recently =
            self.found_disk_full() && now_us < self.begun_us.saturating_add(FULL_DISK_INTERVAL_US);
        let possible = self.is_enabled() && !failed_recently;
        self.requested |= possible && self.job.is_none();
        possible
    }

    fn found_disk_full(&self) -> bool {
        // Only a full disk sets a time for the retry.
        self.not_before_us > 0
    }

    /// Repeats at once the checkpoint that found the disk full.
    pub(crate) fn retry(&mut self) {
        self.not_before_us = 0;
        self.requested = true;
    }

    /// Returns whether a checkpoint could free segments for flushes that wait for space.
    ///
    /// That can hold even if nothing has changed. A segment that the newest checkpoint does not
    /// need may still be kept for the older one, which the next checkpoint replaces.
    pub(crate) fn is_due_for_space(
        &self,
        now_us: u64,
        segments: &SortedMap<u32, SegmentInfo>,
    ) -> bool {
        let has_unneeded_segment = || {
            self.newest
                .as_ref()
                .is_some_and(|newest| segments.keys().any(|id| !newest.needs(*id)))
        };
        self.job.is_none()
            && now_us >= self.begun_us.saturating_add(FULL_DISK_INTERVAL_US)
            && self.is_enabled()
            && (self.changed || has_unneeded_segment())
    }

    /// Returns whether a checkpoint should begin, because it was requested or its interval is over.
    pub(crate) fn is_due(&self, now_us: u64) -> bool {
        let is_interval_over = self.bytes >= self.rules.every_bytes
            || now_us >= self.begun_us.saturating_add(self.rules.every_us);
        let is_scheduled = self.changed && now_us >= self.not_before_us && is_interval_over;
        !self.is_running() && (is_scheduled || self.requested)
    }

    /// Returns whether a graceful shutdown that has written its last block should begin a
    /// checkpoint.
    pub(crate) fn is_due_at_shutdown(&self, now_us: u64) -> bool {
        !self.is_running() && self.rules.at_stop && self.changed && now_us >= self.not_before_us
    }

    /// Returns whether a graceful shutdown must still wait for a checkpoint.
    pub(crate) fn delays_shutdown(&self) -> bool {
        // On a full disk, the shutdown skips its checkpoint.
        self.job.is_some() || (self.rules.at_stop && self.changed && !self.found_disk_full())
    }

    /// When a checkpoint becomes due if nothing else happens.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        if self.job.is_some() || !self.changed {
            return None;
        }
        if self.bytes >= self.rules.every_bytes {
            return Some(self.not_before_us);
        }
        if !self.is_enabled() {
            return None;
        }

        let periodic_us = self.begun_us.saturating_add(self.rules.every_us);
        Some(periodic_us.max(self.not_before_us))
    }

    /// Returns whether a checkpoint is being written.
    pub(crate) fn is_running(&self) -> bool {
        self.job.is_some()
    }

    /// Begins a checkpoint in the file of the older one, so that the newest stays intact if this
    /// one is never finished.
    pub(crate) fn begin(&mut self, position: LogPosition, index: &mut Index, now_us: u64) {
        let slot = self
            .newest
            .as_ref()
            .map_or(Slot::A, |newest| newest.slot.other());
        self.number += 1;
        self.bytes = 0;
        self.changed = false;
        self.requested = false;
        self.begun_us = now_us;

        let number = self.number;
        let salt = self.rng.next() as u32;
        self.job = Some(RunningCheckpoint {
            slot,
            stage: if self.exist[slot as usize] {
                Stage::Slices
            } else {
                Stage::Create
            },
            running: false,
            walk: Walk::new(index, position.place),
            header: Header {
                position,
                number,
                salt,
                seen: position.block,
                next_queue: 0,
                length: 0,
                sum: salt,
            },
            held: SortedSet::new(),
        });
    }

    /// Returns the next disk operation, if any. `next_block` is the log's next block, and `durable`
    /// its last durable one.
    pub(crate) fn next_io(
        &mut self,
        index: &mut Index,
        segments: &SortedMap<u32, SegmentInfo>,
        next_block: u64,
        durable: u64,
    ) -> Option<DiskOp> {
        let job = self.job.as_mut().filter(|job| !job.running)?;
        let name = FileName::Checkpoint(job.slot);

        let op = match job.stage {
            Stage::Create if self.preallocated[job.slot as usize] => DiskOp::Rename {
                from: FileName::SpareCheckpoint(job.slot),
                to: name,
            },
            Stage::Create => DiskOp::Create { name, length: 0 },
            Stage::SyncDir => DiskOp::SyncDir { dir: Dir::Root },
            Stage::Slices => {
                let mut section = vec![0; SECTION_HEADER];
                if !job.walk.is_done() {
                    job.walk
                        .slice(index, &mut section, self.rules.slice_entries.max(1));
                }
                if job.walk.is_done() {
                    job.end_walk(index, segments, next_block, &mut section);
                }

                job.header.sum = finish_section(&mut section, job.header.sum);
                let offset = UNIT + job.header.length;
                job.header.length += section.len() as u64;
                DiskOp::Write {
                    name,
                    offset,
                    pieces: vec![Bytes::from(section)],
                    sync: false,
                }
            }
            Stage::Sync => DiskOp::Sync { name },
            // The header makes the checkpoint valid, so all blocks that it reflects must be durable
            // first.
            Stage::Header if job.header.seen > durable => return None,
            Stage::Header => DiskOp::Write {
                name,
                offset: 0,
                pieces: vec![Bytes::from(job.header.encode())],
                sync: true,
            },
        };

        job.running = true;
        Some(op)
    }

    /// Takes the result of an operation. If that completes the checkpoint, returns the previous
    /// one, if any: a segment that neither of the two needs can be freed. An error ends the log.
    pub(crate) fn on_io(
        &mut self,
        result: IoResult,
        index: &mut Index,
        now_us: u64,
    ) -> Result<Option<Summary>, IoError> {
        let job = self.job.as_mut().expect("a step was running");
        job.running = false;
        match result {
            // Somebody has deleted the preallocated file. The stage is repeated without it.
            Err(error)
                if error.kind == IoErrorKind::NotFound
                    && job.stage == Stage::Create
                    && self.preallocated[job.slot as usize] =>
            {
                self.preallocated[job.slot as usize] = false;
                return Ok(None);
            }
            Err(error) if error.kind == IoErrorKind::NoSpace => {
                // Abandon this checkpoint. The previous content of its file is lost, but the other
                // file is intact.
                self.exist[job.slot as usize] |= job.stage != Stage::Create;
                self.job = None;
                self.changed = true;
                self.not_before_us = now_us + RETRY_US;
                index.end_checkpoint();
                return Ok(None);
            }
            Err(error) => return Err(error),
            Ok(_) => {}
        }

        job.stage = match job.stage {
            Stage::Create => Stage::SyncDir,
            Stage::SyncDir => {
                self.exist[job.slot as usize] = true;
                Stage::Slices
            }
            Stage::Slices if !job.walk.is_done() => Stage::Slices,
            Stage::Slices => Stage::Sync,
            Stage::Sync => Stage::Header,
            Stage::Header => {
                let RunningCheckpoint {
                    slot, header, held, ..
                } = self.job.take().expect("it was just used");
                self.last_bytes = header.length;
                self.not_before_us = 0;
                return Ok(self.newest.replace(Summary::new(&header, slot, held)));
            }
        };
        Ok(None)
    }
}
