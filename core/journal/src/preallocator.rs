//! Prepares the next segment before the log needs it, and pre-writes spare files while the log is
//! idle. A flush into space that was written before is twice as fast as one into fresh space.
//!
//! A segment is allocated completely before it is used, so a full disk fails an operation here and
//! never a flush.
//!
//! Must not know: blocks, batches.

mod reserve;

use crate::block::UNIT;
use crate::bytes_io::{Rng, zero_pieces};
use crate::index::Place;
use crate::io::{Dir, DiskOp, FileName, IoError, IoErrorKind, IoResult};
use crate::segment::SegmentHeader;
use bytes::Bytes;
use reserve::Reserve;
use std::collections::VecDeque;

/// Zeros per write while a start waits for its segment.
const ZERO_STEP: u64 = 1 << 20;
/// Zeros per write to a spare. The first flush after a pause may wait behind one such write.
const FILL_STEP: u64 = 256 << 10;
/// The least interval between those writes, which gives 50 MB/s.
const FILL_PACE_US: u64 = 5_000;
/// On a slow disk the interval is this many times what the write took, which leaves most of the
/// disk's time to the log.
const FILL_DUTY_FACTOR: u64 = 3;
/// How long [`Preallocator::pause_fill`] lasts.
const FILL_PAUSE_US: u64 = 100_000;
/// After an allocation has found the disk full, the next one waits this long.
const RETRY_US: u64 = 1_000_000;
/// Spare files kept beyond the reserve: what a steady flow uses between two checkpoints.
const POOL_SURPLUS: usize = 4;

/// A segment that is in use or ready for use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) id: u32,
    pub(crate) salt: u32,
    pub(crate) size: u64,
    /// Where the next block goes.
    pub(crate) offset: u64,
    /// The end of the space that is pre-written. The rest is only allocated.
    pub(crate) pre_written: u64,
}

impl Segment {
    /// The place after its last block.
    pub(crate) fn end(&self) -> Place {
        Place {
            segment: self.id,
            offset: self.offset as u32,
        }
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.size - self.offset
    }

    /// Returns whether it is time to prepare the next segment.
    pub(crate) fn is_half_full(&self) -> bool {
        self.offset * 2 >= self.size
    }
}

/// Disk operations that run one after another.
#[derive(Debug, Default)]
struct OpSequence {
    steps: VecDeque<DiskOp>,
    running: bool,
}

/// The state of the next segment.
#[derive(Debug)]
enum Next {
    /// No segment is being prepared.
    Idle,
    Making {
        segment: Segment,
        /// The spare file that becomes the segment.
        source: Option<FileName>,
        ops: OpSequence,
    },
    Ready(Segment),
    /// The file system was full.
    Full {
        ops: OpSequence,
        retry_at_us: u64,
    },
}

/// The state of pre-writing a spare file with zeros.
#[derive(Debug)]
enum Fill {
    Idle {
        not_before_us: u64,
    },
    /// While a write is running, `next_at_us` is when it began.
    Filling {
        number: u32,
        written: u64,
        running: bool,
        next_at_us: u64,
    },
    Renaming {
        number: u32,
        ops: OpSequence,
    },
    Discarding {
        ops: OpSequence,
    },
}

/// Which task an operation belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PreallocatorTask {
    Next,
    Fill,
    Recycling,
    Reserve,
}

/// The next segment, the pool of spare files, and the files that are being recycled.
#[derive(Debug)]
pub(crate) struct Preallocator {
    store: [u8; 16],
    run: u32,
    rng: Rng,
    segment_bytes: u64,
    spares: u32,
    next_id: u32,
    next_pool: u32,
    /// The block that a checkpoint must cover, as new segment headers state it.
    covers: u64,
    next: Next,
    /// Spare files, each `segment_bytes` long.
    pool: VecDeque<u32>,
    /// Spare files that are allocated and not yet pre-written.
    unwritten: VecDeque<u32>,
    /// `None` on a disk that does not report its free space.
    reserve: Option<Reserve>,
    fill: Fill,
    fill_paused_until_us: u64,
    /// Renames freed segments into the pool, and deletes useless files.
    recycling: OpSequence,
    /// The spare files that exist once `recycling` is complete.
    recycled: Vec<u32>,
}

impl Preallocator {
    pub(crate) fn new(
        store: [u8; 16],
        run: u32,
        seed: u64,
        segment_bytes: u64,
        spares: u32,
        next_id: u32,
        next_pool: u32,
    ) -> Preallocator {
        Preallocator {
            store,
            run,
            rng: Rng::new(seed),
            segment_bytes,
            spares,
            next_id,
            next_pool,
            covers: 1,
            next: Next::Idle,
            pool: VecDeque::new(),
            unwritten: VecDeque::new(),
            reserve: None,
            fill: Fill::Idle { not_before_us: 0 },
            fill_paused_until_us: 0,
            recycling: OpSequence::default(),
            recycled: Vec::new(),
        }
    }

    /// Keeps or discards a file that a start found in the pool.
    pub(crate) fn adopt_spare(&mut self, name: FileName, size: u64) {
        match name {
            _ if size != self.segment_bytes => self.discard(name),
            FileName::Pool(number) => self.pool.push_back(number),
            FileName::PoolTemp(number) if self.knows_free_space() => {
                self.unwritten.push_back(number)
            }
            _ => self.discard(name),
        }
    }

    /// Records that a start now needs a checkpoint that covers `block`, because earlier segments
    /// were freed. New segment headers store this, so that a lost checkpoint is detected.
    pub(crate) fn set_covered_block(&mut self, block: u64) {
        self.covers = self.covers.max(block);
    }

    /// Moves a segment that holds nothing needed to the pool. Deletes it instead if the pool is
    /// full or its size differs.
    pub(crate) fn recycle(&mut self, id: u32, size: u64) {
        let max_spares = POOL_SURPLUS + self.spares as usize;
        if size == self.segment_bytes && self.pool.len() + self.recycled.len() < max_spares {
            let number = self.next_pool;
            self.next_pool += 1;
            self.recycling.steps.push_back(DiskOp::Rename {
                from: FileName::Segment(id),
                to: FileName::Pool(number),
            });
            self.recycled.push(number);

            // A file that has been written is the better spare.
            if self.spare_count() > max_spares as u64
                && let Some(name) = self.take_unwritten_spare()
            {
                self.discard(name);
            }
        } else {
            self.discard(FileName::Segment(id));
        }
    }

    /// Syncs the renames before the files are reused. Otherwise a file could have two names after a
    /// crash.
    pub(crate) fn end_recycling(&mut self) {
        if !self.recycled.is_empty() {
            self.recycling
                .steps
                .push_back(DiskOp::SyncDir { dir: Dir::Pool });
            self.recycling
                .steps
                .push_back(DiskOp::SyncDir { dir: Dir::Journal });
        }
    }

    /// Hands the pending moves and deletions to a caller that runs them before it uses the
    /// preallocator again.
    pub(crate) fn take_recycling_steps(&mut self) -> VecDeque<DiskOp> {
        self.end_recycling();
        self.pool.extend(self.recycled.drain(..));
        std::mem::take(&mut self.recycling.steps)
    }

    /// Schedules the deletion of a file.
    pub(crate) fn discard(&mut self, name: FileName) {
        self.recycling.steps.push_back(DiskOp::Unlink { name });
    }

    /// Plans a new segment that fits a block of `bytes`, and holds no block before number `first`.
    /// Returns it with the operations that create it.
    ///
    /// `starts_run` marks the first segment of a run. With `pre_write`, a file that does not come
    /// from the pool has at most that size and is filled with zeros.
    pub(crate) fn plan(
        &mut self,
        bytes: u64,
        first: u64,
        starts_run: bool,
        pre_write: Option<u64>,
    ) -> (Segment, VecDeque<DiskOp>) {
        let id = self.next_id;
        self.next_id += 1;
        let min_size = UNIT + bytes;
        let mut steps = VecDeque::new();
        let name = FileName::Segment(id);

        let spare = if min_size <= self.segment_bytes {
            self.take_spare()
        } else {
            None
        };
        let size = match (spare, pre_write) {
            (Some(_), _) => self.segment_bytes,
            (None, Some(size)) => size.min(self.affordable_bytes()).max(min_size),
            (None, None) => self.affordable_bytes().max(min_size),
        };

        match spare {
            Some(from) => steps.push_back(DiskOp::Rename { from, to: name }),
            None => steps.push_back(DiskOp::Create { name, length: size }),
        }
        if spare.is_none() && pre_write.is_some() {
            for offset in (0..size).step_by(ZERO_STEP as usize) {
                let pieces = zero_pieces(ZERO_STEP.min(size - offset));
                steps.push_back(DiskOp::Write {
                    name,
                    offset,
                    pieces,
                    sync: false,
                });
            }
        }

        // The header and the file's name become durable before the segment takes a block. Otherwise
        // a crash could lose the file, with confirmed blocks in it.
        let salt = self.rng.next() as u32;
        let header = SegmentHeader {
            store: self.store,
            id,
            salt,
            run: self.run,
            starts_run,
            first,
            size,
            covers: self.covers,
        };
        steps.push_back(DiskOp::Write {
            name,
            offset: 0,
            pieces: vec![Bytes::from(header.encode())],
            sync: true,
        });
        steps.push_back(DiskOp::SyncDir { dir: Dir::Journal });
        if spare.is_some() {
            steps.push_back(DiskOp::SyncDir { dir: Dir::Pool });
        }

        let is_pre_written = match spare {
            Some(name) => matches!(name, FileName::Pool(_)),
            None => pre_write.is_some(),
        };
        let segment = Segment {
            id,
            salt,
            size,
            offset: UNIT,
            pre_written: if is_pre_written { size } else { UNIT },
        };
        (segment, steps)
    }

    /// Takes the ready segment if a block of `bytes` fits in it. One that is too small is recycled,
    /// so that a larger one can be prepared.
    pub(crate) fn take(&mut self, bytes: u64) -> Option<Segment> {
        let Next::Ready(segment) = self.next else {
            return None;
        };
        self.next = Next::Idle;
        if segment.free_bytes() >= bytes {
            return Some(segment);
        }
        // This segment's id is never used.
        self.recycle(segment.id, segment.size);
        self.end_recycling();
        None
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// The free bytes of the ready segment, if there is one.
    pub(crate) fn ready_bytes(&self) -> Option<u64> {
        match self.next {
            Next::Ready(segment) => Some(segment.free_bytes()),
            _ => None,
        }
    }

    /// The size of the largest block that fits in an ordinary segment.
    pub(crate) fn max_block_bytes(&self) -> u64 {
        self.segment_bytes - UNIT
    }

    /// Begins to prepare a segment for a block of `bytes` with the number `first`, unless one is
    /// ready or being prepared.
    pub(crate) fn prepare(&mut self, bytes: u64, first: u64, now_us: u64) {
        let spare_fits =
            self.knows_free_space() && !self.pool.is_empty() && bytes <= self.max_block_bytes();
        let due = match &self.next {
            Next::Idle => true,
            // After a full disk, wait for the cleanup, and then for a spare file or the retry time.
            Next::Full { ops, retry_at_us } => {
                ops.steps.is_empty() && !ops.running && (spare_fits || *retry_at_us <= now_us)
            }
            Next::Making { .. } | Next::Ready(_) => false,
        };

        if due {
            let starts_run = false;
            let (segment, steps) = self.plan(bytes, first, starts_run, None);
            let source = match steps.front() {
                Some(DiskOp::Rename { from, .. }) => Some(*from),
                _ => None,
            };
            self.next = Next::Making {
                segment,
                source,
                ops: OpSequence::new(steps),
            };
        }
    }

    /// Returns whether no segment is ready, being prepared or waiting for space.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.next, Next::Idle)
    }

    /// Returns whether a segment is ready.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.next, Next::Ready(_))
    }

    /// Returns whether the last attempt to prepare a segment found the disk full.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self.next, Next::Full { .. })
    }

    /// Returns the next disk operation, if any.
    pub(crate) fn next_io(&mut self, now_us: u64) -> Option<(PreallocatorTask, DiskOp)> {
        self.next_urgent_io(now_us)
            .or_else(|| self.fill_io(now_us).map(|op| (PreallocatorTask::Fill, op)))
    }

    /// Like [`Preallocator::next_io`], without pre-writing.
    pub(crate) fn next_urgent_io(&mut self, now_us: u64) -> Option<(PreallocatorTask, DiskOp)> {
        if let Next::Making { ops, .. } | Next::Full { ops, .. } = &mut self.next
            && let Some(op) = ops.start()
        {
            return Some((PreallocatorTask::Next, op));
        }
        if let Some(op) = self.recycling.start() {
            return Some((PreallocatorTask::Recycling, op));
        }
        self.allocate_io(now_us)
            .map(|op| (PreallocatorTask::Reserve, op))
    }

    /// Returns whether the disk reports its free space. Only then is a reserve of spares allocated.
    fn knows_free_space(&self) -> bool {
        self.reserve.is_some()
    }

    /// Returns whether a spare file should be pre-written. If free space is known, the reserve has
    /// already allocated such files. Otherwise pre-writing creates the missing ones itself.
    fn has_spare_to_fill(&self) -> bool {
        if self.knows_free_space() {
            !self.unwritten.is_empty()
        } else {
            self.spare_count() < u64::from(self.spares)
        }
    }

    /// Leaves the disk to the log for a moment, unless pre-writing is the only source of spares.
    pub(crate) fn pause_fill(&mut self, now_us: u64) {
        if self.knows_free_space() {
            self.fill_paused_until_us = now_us + FILL_PAUSE_US;
        }
    }

    /// Returns the next step of pre-writing a spare file with zeros, if one is due.
    fn fill_io(&mut self, now_us: u64) -> Option<DiskOp> {
        if let Fill::Idle { not_before_us } = self.fill
            && not_before_us <= now_us
            && self.has_spare_to_fill()
        {
            let allocated = self.unwritten.pop_front();
            let must_create = allocated.is_none();
            let number = allocated.unwrap_or(self.next_pool);
            self.fill = Fill::Filling {
                number,
                written: 0,
                running: must_create,
                next_at_us: now_us,
            };
            if must_create {
                self.next_pool += 1;
                return Some(DiskOp::Create {
                    name: FileName::PoolTemp(number),
                    length: self.segment_bytes,
                });
            }
        }

        match &mut self.fill {
            Fill::Filling {
                number,
                written,
                running,
                next_at_us,
            } if !*running && *next_at_us <= now_us && self.fill_paused_until_us <= now_us => {
                *running = true;
                *next_at_us = now_us;
                let offset = *written;
                let length = FILL_STEP.min(self.segment_bytes - offset);
                *written += length;
                // Each step is synced, because a flush of the log waits behind whatever one sync
                // writes.
                Some(DiskOp::Write {
                    name: FileName::PoolTemp(*number),
                    offset,
                    pieces: zero_pieces(length),
                    sync: true,
                })
            }
            Fill::Renaming { ops, .. } | Fill::Discarding { ops } => ops.start(),
            _ => None,
        }
    }

    /// When [`Preallocator::next_io`] has more work if nothing else happens.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let fill = match self.fill {
            Fill::Idle { not_before_us } if self.has_spare_to_fill() => Some(not_before_us),
            Fill::Filling {
                running: false,
                next_at_us,
                ..
            } => Some(next_at_us.max(self.fill_paused_until_us)),
            _ => None,
        };
        let next = match self.next {
            Next::Full { retry_at_us, .. } => Some(retry_at_us),
            _ => None,
        };
        [fill, next].into_iter().flatten().min()
    }

    /// Takes the result of an operation. An error ends the log.
    pub(crate) fn on_io(
        &mut self,
        task: PreallocatorTask,
        result: IoResult,
        now_us: u64,
    ) -> Result<(), IoError> {
        match task {
            PreallocatorTask::Next => self.on_next_segment_io(result, now_us),
            PreallocatorTask::Fill => self.on_fill_io(result, now_us),
            PreallocatorTask::Reserve => self.on_reserve_io(result, now_us),
            PreallocatorTask::Recycling => {
                self.recycling.running = false;
                result?;
                if self.recycling.steps.is_empty() {
                    self.pool.extend(self.recycled.drain(..));
                }
                Ok(())
            }
        }
    }

    /// Takes the result of a step that prepares the next segment, or cleans up a failed attempt.
    fn on_next_segment_io(&mut self, result: IoResult, now_us: u64) -> Result<(), IoError> {
        match &mut self.next {
            Next::Making {
                segment,
                source,
                ops,
            } => {
                ops.running = false;

                // A failure of either of the last two steps, which both sync, ends the log.
                let can_abandon = ops.steps.len() >= 2;
                match result {
                    Ok(_) if ops.steps.is_empty() => self.next = Next::Ready(*segment),
                    Ok(_) => {}
                    // Somebody has deleted the spare.
                    Err(error) if error.kind == IoErrorKind::NotFound && source.is_some() => {
                        self.next = Next::Idle
                    }
                    // No block is in the file yet, so it is deleted under whichever name it has.
                    Err(error) if error.kind == IoErrorKind::NoSpace && can_abandon => {
                        let segment = *segment;
                        let source = *source;
                        self.abandon_next_segment(segment, source, now_us);
                    }
                    Err(error) => return Err(error),
                }
            }

            Next::Full { ops, .. } => {
                ops.running = false;
                result?;
            }
            Next::Idle | Next::Ready(_) => unreachable!("nothing was running for the next segment"),
        }

        Ok(())
    }

    /// Deletes a segment that found the disk full, and schedules the next attempt. That comes at
    /// once if deleting a spare makes space for it.
    fn abandon_next_segment(&mut self, segment: Segment, source: Option<FileName>, now_us: u64) {
        let released = if self.spares_can_make_space(segment.size) {
            self.take_spare()
        } else {
            None
        };
        let names = [Some(FileName::Segment(segment.id)), source, released];
        let steps = names
            .into_iter()
            .flatten()
            .map(|name| DiskOp::Unlink { name })
            .collect();

        let retry_at_us = if released.is_some() {
            now_us
        } else {
            now_us + RETRY_US
        };
        self.next = Next::Full {
            ops: OpSequence::new(steps),
            retry_at_us,
        };
    }

    /// Takes the result of a step that pre-writes a spare file. A complete file is renamed into the
    /// pool, and one that found the disk full is deleted.
    fn on_fill_io(&mut self, result: IoResult, now_us: u64) -> Result<(), IoError> {
        if result
            .as_ref()
            .is_err_and(|error| error.kind == IoErrorKind::NotFound)
        {
            // Somebody has deleted the spare.
            self.fill = Fill::Idle {
                not_before_us: now_us + FILL_PACE_US,
            };
            return Ok(());
        }

        match &mut self.fill {
            Fill::Filling {
                number,
                written,
                running,
                next_at_us,
            } => {
                *running = false;
                // Pace the writes. The creation of the file, which wrote nothing, needs no pause.
                if *written > 0 {
                    let write_us = now_us.saturating_sub(*next_at_us);
                    *next_at_us += FILL_PACE_US.max(FILL_DUTY_FACTOR * write_us);
                }

                let number = *number;
                match result {
                    Err(error) if error.kind == IoErrorKind::NoSpace => {
                        let steps = VecDeque::from([DiskOp::Unlink {
                            name: FileName::PoolTemp(number),
                        }]);
                        self.fill = Fill::Discarding {
                            ops: OpSequence::new(steps),
                        };
                    }
                    Err(error) => return Err(error),
                    Ok(_) if *written == self.segment_bytes => {
                        let steps = VecDeque::from([
                            DiskOp::Rename {
                                from: FileName::PoolTemp(number),
                                to: FileName::Pool(number),
                            },
                            DiskOp::SyncDir { dir: Dir::Pool },
                        ]);
                        self.fill = Fill::Renaming {
                            number,
                            ops: OpSequence::new(steps),
                        };
                    }
                    Ok(_) => {}
                }
            }
            Fill::Renaming { number, ops } => {
                ops.running = false;
                result?;
                if ops.steps.is_empty() {
                    self.pool.push_back(*number);
                    self.fill = Fill::Idle {
                        not_before_us: now_us,
                    };
                }
            }
            Fill::Discarding { ops } => {
                ops.running = false;
                result?;
                self.fill = Fill::Idle {
                    not_before_us: now_us + 10 * RETRY_US,
                };
            }
            Fill::Idle { .. } => unreachable!("nothing was running for the pool"),
        }
        Ok(())
    }
}

impl OpSequence {
    fn new(steps: VecDeque<DiskOp>) -> OpSequence {
        OpSequence {
            steps,
            running: false,
        }
    }

    /// Returns the next step, unless one is still running.
    fn start(&mut self) -> Option<DiskOp> {
        if self.running {
            return None;
        }

        let step = self.steps.pop_front()?;
        self.running = true;
        Some(step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{IoDone, IoError};

    fn preallocator(segment_bytes: u64, spares: u32) -> Preallocator {
        Preallocator::new([0; 16], 1, 1, segment_bytes, spares, 1, 1)
    }

    /// Runs all operations up to `until_us`, completing each at once. Returns them with their
    /// times.
    fn run(preallocator: &mut Preallocator, from_us: u64, until_us: u64) -> Vec<(u64, DiskOp)> {
        let mut now = from_us;
        let mut done = Vec::new();
        loop {
            while let Some((task, op)) = preallocator.next_io(now) {
                preallocator.on_io(task, Ok(IoDone::Done), now).unwrap();
                done.push((now, op));
            }
            match preallocator.next_deadline() {
                Some(at) if at <= until_us => now = at.max(now),
                _ => return done,
            }
        }
    }

    #[test]
    fn spares_are_pre_written_at_50_mb_a_second_and_then_no_more() {
        let mut preallocator = preallocator(8 << 20, 2);
        let done = run(&mut preallocator, 0, 10_000_000);
        let written: Vec<u64> = done
            .iter()
            .filter(|(_, op)| matches!(op, DiskOp::Write { .. }))
            .map(|(at, _)| *at)
            .collect();
        assert_eq!(written.len(), 64);
        assert!(
            written
                .windows(2)
                .all(|w| w[0] == w[1] || w[1] - w[0] == FILL_PACE_US),
            "{written:?}"
        );
        assert!(*written.last().unwrap() >= 62 * FILL_PACE_US);
        assert_eq!(preallocator.pool.len(), 2);
        // A spare that is used is replaced, and the segment made from it needs no allocation.
        let (segment, steps) = preallocator.plan(UNIT, 7, false, None);
        assert_eq!((segment.size, preallocator.pool.len()), (8 << 20, 1));
        assert!(matches!(
            steps[0],
            DiskOp::Rename {
                from: FileName::Pool(_),
                to: FileName::Segment(1)
            }
        ));
        assert!(steps.iter().all(|op| !matches!(op, DiskOp::Create { .. })));
        run(&mut preallocator, 20_000_000, 30_000_000);
        assert_eq!(preallocator.pool.len(), 2);
    }

    #[test]
    fn pre_writing_takes_a_third_of_a_slow_disk_at_most() {
        let mut preallocator = preallocator(8 << 20, 1);
        run(&mut preallocator, 0, 0);
        let (task, _) = preallocator
            .next_io(FILL_PACE_US)
            .expect("the second write");
        preallocator
            .on_io(task, Ok(IoDone::Done), FILL_PACE_US + 10_000)
            .unwrap();
        assert_eq!(preallocator.next_deadline(), Some(FILL_PACE_US + 30_000));
    }

    #[test]
    fn a_segment_is_ready_when_all_its_steps_are_durable() {
        let mut preallocator = preallocator(1 << 20, 0);
        preallocator.prepare(UNIT, 5, 0);
        preallocator.prepare(UNIT, 5, 0);
        let mut kinds = Vec::new();
        while let Some((task, op)) = preallocator.next_io(0) {
            assert!(preallocator.next_io(0).is_none(), "one step after another");
            assert!(preallocator.take(UNIT).is_none(), "it is not ready yet");
            preallocator.on_io(task, Ok(IoDone::Done), 0).unwrap();
            kinds.push(op.verb());
        }
        assert_eq!(kinds, ["create", "write", "sync"]);
        let segment = preallocator.take(UNIT).expect("it is ready");
        assert_eq!(
            (segment.id, segment.offset, segment.size),
            (1, UNIT, 1 << 20)
        );
        assert!(preallocator.is_idle());
    }

    #[test]
    fn a_full_disk_is_retried_and_other_errors_are_final() {
        let error = |kind| {
            Err(IoError {
                kind,
                text: "error".into(),
            })
        };
        let mut preallocator = preallocator(1 << 20, 0);
        preallocator.prepare(UNIT, 5, 0);
        let (task, _) = preallocator.next_io(0).unwrap();
        preallocator
            .on_io(task, error(IoErrorKind::NoSpace), 100)
            .unwrap();
        let (task, op) = preallocator.next_io(100).unwrap();
        assert!(matches!(
            op,
            DiskOp::Unlink {
                name: FileName::Segment(1)
            }
        ));
        preallocator.on_io(task, Ok(IoDone::Done), 100).unwrap();
        preallocator.prepare(UNIT, 5, 101);
        assert!(preallocator.next_io(101).is_none(), "not at once");
        let at = preallocator.next_deadline().unwrap();
        preallocator.prepare(UNIT, 5, at);
        let (task, op) = preallocator.next_io(at).unwrap();
        assert!(matches!(
            op,
            DiskOp::Create {
                name: FileName::Segment(2),
                ..
            }
        ));
        assert!(
            preallocator
                .on_io(task, error(IoErrorKind::Other), at)
                .is_err()
        );
    }

    #[test]
    fn a_block_that_no_ordinary_segment_holds_gets_its_own() {
        let mut preallocator = preallocator(1 << 20, 0);
        preallocator.prepare(5 << 20, 1, 0);
        run(&mut preallocator, 0, 0);
        assert_eq!(
            preallocator.take(5 << 20).map(|s| s.size - s.offset),
            Some(5 << 20)
        );
    }
}
