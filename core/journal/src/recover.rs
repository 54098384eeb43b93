//! Recovery: finds or creates the store, loads the newest checkpoint, replays the log after it,
//! distinguishes a torn tail from damage, and writes the run's first segment, which declares where
//! the valid log of earlier runs ends.
//!
//! This is the only part of the running journal that blocks. Its rules
//! (`docs/formats/journal.md`, "Recovery") are:
//!
//! * A block counts only if its number and its chained checksum continue those of the previous
//!   block.
//! * Blocks beyond the truncation point of a later start are void.
//! * An unreadable block is a torn tail if nothing proves that it was confirmed, and damage
//!   otherwise.
//! * Nothing is ever appended after a torn tail.

mod bit_flip;
mod files;
mod replay;
mod scan;
mod space;
#[cfg(test)]
mod tests;
mod verify;

use crate::block::{self, BlockHeader, HEADER, UNIT};
use crate::bytes_io::Rng;
use crate::checkpoint::{Header, HeldSegment};
use crate::checkpointer::{Checkpointer, SegmentInfo};
use crate::error::JournalError;
use crate::head::LogHead;
use crate::index::{Index, Place};
use crate::io::{BlockingDisk, Dir, DiskOp, FileName, IoDone, IoError};
use crate::log::{InitialState, Log};
use crate::options::Options;
use crate::page::{Extent, Paging};
use crate::preallocator::{Preallocator, Segment};
use crate::record::{RunEnd, marked_start_meta};
use crate::replay_state::ReplayState;
use crate::segment::{SegmentHeader, decode_store, encode_store};
use crate::space::{SpaceMonitor, check_segment_bytes, fit_to_volume};
use crate::transactions::ApplyError;
use bytes::Bytes;
use packhorse_model::{LargeId, Now, SortedMap};
use packhorse_store::{Predecessor, RESERVE, UncleanExit};
use replay::{Replay, replay};
use scan::{LogEnd, Scan, SegmentEnd, Window, apply_error};

pub(crate) use bit_flip::{POLYNOMIAL, flipped_bit};
pub(crate) use space::TRIM_MARGIN;
pub(crate) use verify::{Replayed, replay_as_start};

/// Without a spare, a start pre-writes its first segment to this size. Flushes are then fast at
/// once, and the start stays short.
const FIRST_BYTES: u64 = 16 << 20;
/// A checkpoint is read in pieces of this size.
const READ_BYTES: u32 = 4 << 20;

/// A start checks the blocks before the checkpoint only if their segments are no larger than this
/// in all.
const CHECKED_BYTES: u64 = 256 << 20;

/// Maximum size of a block in which a flipped bit is corrected. One flush never writes more.
const UNCONFIRMED_BYTES: u64 = 256 << 20;

/// An opened journal.
pub struct OpenedJournal {
    /// The log, ready to run.
    pub log: Log,
    /// What the start found.
    pub report: Report,
}

/// What a start found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of entries in all queues.
    pub messages: u64,
    /// How many of them may have been with a consumer when the process died.
    pub suspects: u64,
    /// The number of queues.
    pub queues: u64,
    /// The number of blocks that were replayed.
    pub blocks: u64,
    /// The total size of the segments in use.
    pub bytes: u64,
    /// The segment and offset of the torn tail that was discarded.
    pub torn: Option<(String, u64)>,
    /// The segment and offset of each of the last blocks in which one flipped bit was corrected.
    pub mended: Vec<(String, u64)>,
    /// The number of large messages without an entry, which were moved to the attic.
    pub orphans: u64,
}

/// Settings that guard against a full disk, damaged files and long queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Safeguards {
    /// Free space below which producers stop; never less than three segments. `None`: a tenth of
    /// the volume, at most 1 GiB.
    pub min_free_bytes: Option<u64>,
    /// Whether a missing, truncated or overwritten file of a large message fails the start.
    /// Otherwise the message is reported as damaged when it is read.
    pub verify_large_files: bool,
    /// Whether the caller accepts [`packhorse_store::Recovered::Page`]. Otherwise a start reads all
    /// pages and lists every entry.
    pub paged: bool,
    /// When the index moves entries to disk. `None`: in proportion to the segment size.
    pub paging: Option<Paging>,
    /// Compaction begins when sparse segments exceed twice their live bytes by more than this.
    /// `None`: one segment, at least 256 KiB.
    pub compaction_allowance: Option<u64>,
}

/// The circumstances of a start.
#[derive(Clone, Copy, Debug)]
pub struct Startup {
    /// See [`Safeguards`].
    pub safeguards: Safeguards,
    /// How the previous run ended if it did not shut down gracefully.
    pub exit: UncleanExit,
    /// A new journal takes over the id, the runs and the clock of this store.
    pub predecessor: Option<Predecessor>,
}

impl Default for Startup {
    fn default() -> Startup {
        Startup {
            safeguards: Safeguards::default(),
            exit: UncleanExit::Crash,
            predecessor: None,
        }
    }
}

/// Opens the journal in a data directory. The caller must hold the directory's lock.
///
/// # Errors
/// See [`JournalError`]. After an error nothing has been changed that another start would need.
///
/// # Panics
/// If [`check_segment_bytes`] rejects the segment size.
pub fn recover(
    disk: &mut dyn BlockingDisk,
    options: &Options,
    now: Now,
    startup: Startup,
) -> Result<OpenedJournal, JournalError> {
    let Startup {
        safeguards,
        exit,
        predecessor,
    } = startup;
    if let Err(rule) = check_segment_bytes(options.segment_bytes) {
        panic!("the segment size {rule}, got {}", options.segment_bytes);
    }

    let mut disk = Disk {
        inner: disk,
        misnamed: SortedMap::new(),
    };
    let mut rng = Rng::new(options.seed);
    let store = find_store(&mut disk, &mut rng, predecessor)?;

    // An earlier process may have died between creating a file and syncing its name. Recovery
    // relies only on durable names.
    for dir in [Dir::Root, Dir::Journal] {
        disk.run(DiskOp::SyncDir { dir })?;
    }

    let Replay {
        checkpoint_files,
        summary,
        mut found,
        held,
        checkpoint,
        tail_at,
        log_head,
        mut replay_state,
        end,
    } = replay(&mut disk, store, options.remember, CHECKED_BYTES)?;
    let LogEnd {
        number,
        chain,
        time,
        stopped,
        torn,
        corrected,
        blocks,
        ends,
    } = end;

    // Apply this run's Start record in memory first, because that can still reveal damage.
    let inherited_runs = predecessor.map_or(0, |store| store.run as u32);
    let checkpoint_run = checkpoint.map_or(0, |header| header.position.run);
    let run = found.run.max(checkpoint_run).max(inherited_runs) + 1;
    let started_at_ms = broker_time_at_start(time, options.broker_ms, predecessor, now);
    let backup = options.backup.as_deref();
    let is_restored = backup.is_some_and(|backup| !replay_state.has_run_since(backup));
    // A backup looks like a crash, but no message is to blame for it.
    let previous_end = if stopped || is_restored || exit == UncleanExit::Kill {
        RunEnd::Stop
    } else {
        RunEnd::Crash(time.map_or(0, |(broker_ms, _)| broker_ms))
    };
    let marks = if is_restored {
        replay_state.marks_for_all_entries()
    } else {
        Vec::new()
    };
    let meta = marked_start_meta(&marks, run, RESERVE, previous_end);
    apply_start(&mut disk, &mut replay_state, &meta, safeguards.paged)
        .map_err(|error| apply_error(error, found.next_id, 0, number, &replay_state))?;
    verify::check_large_files(
        &mut disk,
        &replay_state,
        store,
        safeguards.verify_large_files,
    )?;

    // Everything is verified. Only from here on may a file be reused or deleted.
    disk.restore_names()?;
    let volume = disk.measure()?;
    let options = &volume.map_or_else(|| options.clone(), |volume| fit_to_volume(options, volume));
    let monitor =
        volume.map(|volume| SpaceMonitor::new(options, volume, safeguards.min_free_bytes));
    let mut preallocator = Preallocator::new(
        store,
        run,
        rng.next(),
        options.segment_bytes,
        options.spare_segments,
        found.next_id,
        found.next_pool,
    );

    preallocator.set_covered_block(found.covers());
    if let Some(volume) = volume {
        let is_new_journal = run == inherited_runs + 1;
        if is_new_journal {
            space::check_volume(volume, options.segment_bytes)?;
        }
        preallocator.set_free_bytes(volume.free_bytes);
    }

    for (name, size) in found.spares.iter() {
        preallocator.adopt_spare(*name, *size);
    }

    let usage = SegmentUsage {
        checkpoint,
        held: &held,
        corrected: &corrected,
        tail_at,
        tail_ends: &ends,
        next_block: number,
    };
    // Recycle unused segments before the first segment is written, because it may need their space.
    // An earlier run's first segment must stay until the new one replaces it, even if it is empty.
    let is_recycled_early = |segment: &FoundSegment| {
        volume.is_some() && !usage.is_used(segment) && !segment.header.starts_run
    };
    if let Some(monitor) = &monitor {
        for segment in &found.segments {
            if is_recycled_early(segment) {
                preallocator.recycle(segment.header.id, segment.size);
            }
        }
        found.recycle_unused(&mut preallocator);

        let is_log_end_certain = log_head.is_some() && torn.is_none();
        let tail = found.segments[tail_at..]
            .iter_mut()
            .zip(&ends)
            .map(|(segment, end)| space::TailSegment {
                segment,
                used: end.offset,
                is_end_certain: is_log_end_certain || end.block < number,
            });
        space::make_space(
            &mut disk,
            &mut preallocator,
            monitor,
            options.segment_bytes,
            tail,
        )?;
    }

    // Write the first segment. It voids this block number and all later ones in the older segments.
    let header = BlockHeader {
        run,
        number,
        durable: number - 1,
        broker_ms: started_at_ms,
        wall_ms: now.wall_ms,
        length: (HEADER + meta.len()) as u32,
        meta: meta.len() as u32,
        count: 1,
        previous: chain,
    };
    let (active, chain) = write_first_segment(&mut disk, &mut preallocator, store, &header, &meta)?;

    // Keep the segments that are in use. With the first segment durable, all others can be
    // recycled.
    let mut segments = SortedMap::new();
    segments.insert(
        active.id,
        SegmentInfo {
            size: active.size,
            salt: active.salt,
            end: u64::MAX,
        },
    );
    for (at, segment) in found.segments.iter().enumerate() {
        let SegmentHeader { id, salt, .. } = segment.header;
        let size = segment.size;
        if usage.is_used(segment) {
            let end = usage.end_block(at, id);
            segments.insert(id, SegmentInfo { size, salt, end });
        } else if !is_recycled_early(segment) {
            preallocator.recycle(id, size);
        }
    }
    let bytes = segments.values().map(|info| info.size).sum();

    // Count the segments at their size before trimming. Many short runs then also bring on the
    // checkpoint that frees their files.
    let tail_bytes = found.segments[tail_at..]
        .iter()
        .filter(|segment| usage.is_used(segment))
        .map(|segment| segment.header.size)
        .sum();

    found.recycle_unused(&mut preallocator);
    preallocator.end_recycling();
    let orphans = set_aside_orphans(&mut disk, &replay_state)?;
    let attic = disk
        .list(Dir::Attic)?
        .into_iter()
        .map(|(name, _)| name)
        .collect();

    let mut preallocated = [false; 2];
    let mut volume = volume;
    if volume.is_some() {
        preallocated =
            space::preallocate(&mut disk, options.segment_bytes, checkpoint_files.exist)?;
        volume = disk.measure()?;
    }

    // Turn the replayed state into the live index and the lists that the shards load.
    let mut index = empty_index(options, safeguards);
    replay_state.summarize = safeguards.paged;
    let pages = if safeguards.paged {
        Some(
            replay_state
                .pages()
                .map(|(queue, page)| page.outline(queue))
                .collect(),
        )
    } else {
        None
    };
    let queues = replay_state.names().len() as u64;
    let suspects = replay_state.suspects();
    let (recovered, messages) = replay_state.finish(&mut index, options.shards, started_at_ms);

    let corrected = corrected
        .iter()
        .map(|(id, at)| (FileName::Segment(*id).to_string(), *at))
        .collect();
    let report = Report {
        messages,
        suspects,
        queues,
        blocks,
        bytes,
        torn,
        mended: corrected,
        orphans,
    };

    let seed = rng.next();
    let checkpoints = Checkpointer::new(
        options.checkpoints,
        seed,
        summary,
        checkpoint_files.exist,
        preallocated,
        tail_bytes,
        now.mono_us,
    );

    let mut log = Log::new(InitialState {
        store,
        run,
        started_at_ms,
        now,
        next_block: number + 1,
        chain,
        active,
        segments,
        preallocator,
        monitor,
        attic,
        checkpoints,
        compaction_allowance: safeguards.compaction_allowance,
        index,
        recovered,
        pages,
    });
    log.on_measured(volume, now.mono_us);
    Ok(OpenedJournal { log, report })
}

/// What the checkpoint and the replay say about the segments of earlier runs.
struct SegmentUsage<'a> {
    checkpoint: Option<Header>,
    /// The segments that the checkpoint refers to.
    held: &'a [HeldSegment],
    /// The segment and offset of each block in which a flipped bit was corrected.
    corrected: &'a [(u32, u64)],
    /// The position of the first replayed segment among all that were found.
    tail_at: usize,
    /// Where each replayed segment ends.
    tail_ends: &'a [SegmentEnd],
    next_block: u64,
}

impl SegmentUsage<'_> {
    /// Returns whether the segment holds blocks, or the checkpoint refers to it.
    fn is_used(&self, segment: &FoundSegment) -> bool {
        let id = segment.header.id;
        segment.has_log_blocks
            || segment.is_cold
            || self.corrected.iter().any(|(segment, _)| *segment == id)
            || self.held.iter().any(|held| held.id == id)
            || self
                .checkpoint
                .is_some_and(|header| header.position.place.segment == id)
    }

    /// Returns the first block number after segment `id`, which was found at position `at`.
    fn end_block(&self, at: usize, id: u32) -> u64 {
        let was_replayed = at >= self.tail_at;
        if was_replayed {
            let end = self.tail_ends.get(at - self.tail_at);
            end.map_or(self.next_block, |end| self.next_block.min(end.block))
        } else {
            let held = self.held.iter().find(|held| held.id == id);
            held.map_or(0, |held| held.end)
        }
    }
}

/// Returns the broker time in ms at which this run begins. `last_block_time` is the broker time and
/// wall time of the log's last block, if there is one.
fn broker_time_at_start(
    last_block_time: Option<(u64, i64)>,
    followed_ms: Option<u64>,
    predecessor: Option<Predecessor>,
    now: Now,
) -> u64 {
    let Some((broker_ms, wall_ms)) = last_block_time else {
        return predecessor.map_or(0, |store| store.broker_ms);
    };

    if let Some(followed_ms) = followed_ms {
        return broker_ms.max(followed_ms);
    }

    // Broker time advances by the downtime, and stands still if the wall clock went back.
    let downtime_ms = u64::try_from(now.wall_ms.saturating_sub(wall_ms)).unwrap_or(0);
    broker_ms.saturating_add(downtime_ms)
}

fn empty_index(options: &Options, safeguards: Safeguards) -> Index {
    let mut index = Index::new(options.seed);
    index.set_slice(options.slice_operations);
    index.pager.rules = safeguards
        .paging
        .unwrap_or(Paging::for_segments(options.segment_bytes));
    index
}

/// Applies the Start record in `meta`. Unless the caller accepts pages, also reads all their
/// entries.
fn apply_start(
    disk: &mut Disk<'_>,
    replay_state: &mut ReplayState,
    meta: &[u8],
    accepts_pages: bool,
) -> Result<(), ApplyError> {
    let read = &mut |extent| disk.read_page(extent);
    replay_state.apply_with(meta, Place::default(), read)?;
    if !accepts_pages {
        replay_state.list_pages(read)?;
    }
    Ok(())
}

/// Creates this run's first segment and writes the Start block to it. Returns the segment and the
/// block's header checksum.
///
/// Each step is durable before the next begins, so a crash between them is harmless:
///
/// 1. The segment's header declares the truncation point. Leftovers of a torn tail stay void from
///    then on.
/// 2. The Start block continues the chain from the last valid block.
/// 3. `HEAD` comes last, because it must never name a block that is not on the disk.
fn write_first_segment(
    disk: &mut Disk<'_>,
    preallocator: &mut Preallocator,
    store: [u8; 16],
    header: &BlockHeader,
    meta: &[u8],
) -> Result<(Segment, u32), JournalError> {
    let starts_run = true;
    let (mut active, steps) = preallocator.plan(
        header.padded(),
        header.number,
        starts_run,
        Some(FIRST_BYTES),
    );
    for step in steps {
        disk.run(step)?;
    }

    let mut head = vec![0; HEADER];
    head.extend_from_slice(meta);
    let chain = block::finish(&mut head, header, active.salt);
    let mut pieces = vec![Bytes::from(head)];
    pieces.extend(block::padding(header.length.into()));
    let name = FileName::Segment(active.id);
    disk.run(DiskOp::Write {
        name,
        offset: active.offset,
        pieces,
        sync: true,
    })?;
    active.offset += header.padded();

    let log_head = LogHead {
        store,
        block: header.number,
        segment: active.id,
    };
    space::write_head(disk, log_head)?;
    Ok((active, chain))
}

/// Wraps the disk, so that errors name the operation and the file.
struct Disk<'a> {
    inner: &'a mut dyn BlockingDisk,
    /// Segments found under another name, by their proper name. They are renamed only once the
    /// start is certain.
    misnamed: SortedMap<FileName, FileName>,
}

impl Disk<'_> {
    /// Runs an operation. A read or write of a misnamed segment goes to the file's actual name.
    fn run(&mut self, mut op: DiskOp) -> Result<IoDone, JournalError> {
        if let DiskOp::Read { name, .. } | DiskOp::Write { name, .. } = &mut op {
            *name = *self.misnamed.get(name).unwrap_or(name);
        }
        crate::repair::driver::run(self.inner, op)
    }

    fn read(&mut self, name: FileName, offset: u64, length: u32) -> Result<Bytes, JournalError> {
        Ok(self
            .run(DiskOp::Read {
                name,
                offset,
                length,
            })?
            .into_bytes()
            .unwrap_or_default())
    }

    fn read_page(&mut self, Extent { place, length, .. }: Extent) -> Option<Bytes> {
        self.read(
            FileName::Segment(place.segment),
            place.offset.into(),
            length,
        )
        .ok()
    }

    /// Durably renames each misnamed segment to the name that its header states.
    fn restore_names(&mut self) -> Result<(), JournalError> {
        for (to, from) in std::mem::take(&mut self.misnamed) {
            self.run(DiskOp::Rename { from, to })?;
            self.run(DiskOp::SyncDir { dir: Dir::Journal })?;
            self.run(DiskOp::SyncDir { dir: Dir::Pool })?;
        }
        Ok(())
    }

    fn exists(&mut self, name: FileName) -> Result<bool, JournalError> {
        Ok(self
            .list(name.dir())?
            .iter()
            .any(|(found, _)| *found == name))
    }

    fn list(&mut self, dir: Dir) -> Result<Vec<(FileName, u64)>, JournalError> {
        let mut names =
            self.inner
                .list(dir)
                .map_err(|IoError { text, .. }| JournalError::Fault {
                    op: "list",
                    path: crate::io::Subject::Dir(dir).to_string(),
                    error: text,
                })?;
        names.sort_unstable();
        Ok(names)
    }
}

/// Reads the store's identity, or creates a store in an empty directory.
fn find_store(
    disk: &mut Disk<'_>,
    rng: &mut Rng,
    predecessor: Option<Predecessor>,
) -> Result<[u8; 16], JournalError> {
    for dir in Dir::ALL {
        disk.run(DiskOp::CreateDir { dir })?;
    }

    let root = disk.list(Dir::Root)?;
    if root.iter().any(|(name, _)| *name == FileName::Store) {
        let bytes = disk.read(FileName::Store, 0, UNIT as u32)?;
        if crate::repair::is_unfinished(&bytes) {
            return Err(JournalError::Unfinished);
        }
        return decode_store(&bytes)
            .map_err(|found| JournalError::other_format(FileName::Store, found));
    }

    // Without STORE, only the leftover of an interrupted creation may exist.
    let remains = [disk.list(Dir::Journal)?, disk.list(Dir::Large)?, root].concat();
    if let Some((name, _)) = remains
        .iter()
        .find(|(name, _)| *name != FileName::StoreTemp)
    {
        return Err(JournalError::other_format(
            *name,
            "data without its STORE file".into(),
        ));
    }

    let mut store = [0; 16];
    store[..8].copy_from_slice(&rng.next().to_le_bytes());
    store[8..].copy_from_slice(&rng.next().to_le_bytes());
    let store = predecessor.map_or(store, |store| store.broker.0);
    write_store_file(disk, store)?;
    Ok(store)
}

/// Writes the STORE file under a temporary name first, so that a crash never leaves a partial one.
fn write_store_file(disk: &mut Disk<'_>, store: [u8; 16]) -> Result<(), JournalError> {
    let name = FileName::StoreTemp;
    disk.run(DiskOp::Unlink { name })?;
    disk.run(DiskOp::Create { name, length: 0 })?;
    disk.run(DiskOp::Write {
        name,
        offset: 0,
        pieces: vec![Bytes::from(encode_store(store))],
        sync: true,
    })?;
    disk.run(DiskOp::Rename {
        from: name,
        to: FileName::Store,
    })?;
    disk.run(DiskOp::SyncDir { dir: Dir::Large })?;
    disk.run(DiskOp::SyncDir { dir: Dir::Root })?;
    Ok(())
}

/// A segment with a valid header.
#[derive(Clone, Copy, Debug)]
struct FoundSegment {
    header: SegmentHeader,
    size: u64,
    /// Its first block has a valid header and belongs to the log.
    has_log_blocks: bool,
    /// It begins with a block of copies instead.
    is_cold: bool,
}

fn damaged(name: FileName, offset: u64, what: String, replay_state: &ReplayState) -> JournalError {
    JournalError::Damaged {
        segment: name.to_string(),
        offset,
        what,
        queues: replay_state.names(),
    }
}

/// Moves the files of large messages that no entry refers to into the attic, where an operator can
/// inspect them.
fn set_aside_orphans(disk: &mut Disk<'_>, replay_state: &ReplayState) -> Result<u64, JournalError> {
    let wanted = replay_state.large();
    let mut orphans = 0;
    for (name, _) in disk.list(Dir::Large)? {
        if let FileName::Large(id) = name
            && !wanted.contains_key(&LargeId(id))
            && disk.try_allocate(DiskOp::Rename {
                from: name,
                to: FileName::Attic(id),
            })?
        {
            orphans += 1;
        }
    }

    if orphans > 0 {
        disk.run(DiskOp::SyncDir { dir: Dir::Attic })?;
        disk.run(DiskOp::SyncDir { dir: Dir::Large })?;
    }
    Ok(orphans)
}
