//! Begins and paces the passes of [compaction](crate::compaction), and gives them cold segments.

use super::blocks::Writer;
use super::reclaim::Reclaimer;
use super::segments::Segments;
use super::space::DiskSpace;
use crate::compaction::{ColdSegment, Compaction, Next, Occupancy, Pass, Selector};
use crate::index::Index;
use crate::io::{DiskOp, IoError, IoErrorKind, IoResult};
use crate::preallocator::Preallocator;
use packhorse_model::Map;

/// While batches arrive, compaction pauses after each step for this many times the duration of the
/// step's write. Its writes then delay fewer than one confirm in a hundred.
const PAUSE_FACTOR: u64 = 128;
/// The shortest pause under load is this fraction of a cleanup interval, because a step also holds
/// the lock.
const MIN_PAUSE_FRACTION: u64 = 16;
/// The longest pause, in cleanup intervals, so that one stalled write does not stop compaction.
const MAX_PAUSE_CLEANUPS: u64 = 2;
/// By default, less waste than this is not worth a pass, however small the segments are.
const MIN_ALLOWANCE: u64 = 256 << 10;
/// Pause between two slices of a search, so that other threads get the lock.
const YIELD_US: u64 = 200;
/// Without space for a cold segment, compaction tries again after this.
const NO_SPACE_RETRY_US: u64 = 1_000_000;
/// A segment that cannot be emptied is left alone for this long.
const STUCK_US: u64 = 3_600_000_000;

/// What a pass changes, and the state of the log that it must respect.
pub(super) struct CompactionContext<'a> {
    pub(super) index: &'a mut Index,
    pub(super) segments: &'a mut Segments,
    pub(super) preallocator: &'a mut Preallocator,
    pub(super) writer: &'a Writer,
    pub(super) space: &'a DiskSpace,
}

impl CompactionContext<'_> {
    /// Returns whether a cold segment can be opened without using the reserve. The log must roll
    /// past it, so it also costs the rest of the active segment.
    fn has_space_for_cold_segment(&self) -> bool {
        let needed =
            self.preallocator.segment_bytes() * 3 / 2 + self.segments.active().free_bytes();
        self.space
            .report(self.preallocator)
            .is_none_or(|space| space.free_bytes >= needed)
            && self
                .preallocator
                .ready_bytes()
                .is_none_or(|bytes| bytes >= self.preallocator.max_block_bytes())
    }

    /// Takes the preallocator's next segment unless the log is about to need it, and moves the log
    /// past it.
    fn open_cold_segment(&mut self) -> Option<ColdSegment> {
        let active = self.segments.active();
        let capacity = self.preallocator.max_block_bytes();
        let log_can_wait = self.writer.is_drained() || active.free_bytes() * 8 >= active.size;
        // An oversized segment was made for a block that waits.
        if !log_can_wait || self.preallocator.ready_bytes() != Some(capacity) {
            return None;
        }

        let segment = self.preallocator.take(capacity)?;
        self.segments.add_cold(&segment);
        Some(ColdSegment::new(segment))
    }
}

/// What a call to the compactor has achieved.
pub(super) enum Progress {
    None,
    Io(DiskOp),
    /// The index now refers to copies.
    Moved,
    /// The pass is complete or abandoned.
    Ended,
}

/// Runs one pass of compaction at a time, and owns the cold segment that passes fill.
#[derive(Debug, Default)]
pub(super) struct Compactor {
    selector: Selector,
    pass: Option<Pass>,
    cold: Option<ColdSegment>,
    /// The pass waits for the preallocator's next segment.
    wants_segment: bool,
    running: Option<Running>,
    /// How long the current step's write took.
    write_us: u64,
    not_before_us: u64,
    /// Segments that are not compacted before the given time.
    postponed: Map<u32, u64>,
    statistics: Compaction,
}

#[derive(Clone, Copy, Debug)]
enum Running {
    Read,
    Write { started_us: u64, bytes: u64 },
}

impl Compactor {
    /// See [`crate::Safeguards::compaction_allowance`].
    pub(super) fn new(allowance: Option<u64>, segment_bytes: u64) -> Compactor {
        let selector = Selector::new(allowance.unwrap_or(segment_bytes.max(MIN_ALLOWANCE)));
        Compactor {
            selector,
            ..Compactor::default()
        }
    }

    pub(super) fn statistics(&self) -> Compaction {
        self.statistics
    }

    pub(super) fn wants_segment(&self) -> bool {
        self.wants_segment
    }

    /// Returns whether the index may yet come to refer to copies in this segment.
    pub(super) fn pins(&self, segment: u32) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.id() == segment)
            || self
                .pass
                .as_ref()
                .is_some_and(|pass| pass.targets.contains(&segment))
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        if self.pass.is_none() || self.running.is_some() {
            return None;
        }
        Some(self.not_before_us)
    }

    /// Begins a pass of compaction if enough space is wasted. Returns true only if it began none
    /// but should be called again, because segments are still emptying.
    pub(super) fn plan(
        &mut self,
        cx: &CompactionContext<'_>,
        slice_entries: usize,
        now_us: u64,
    ) -> bool {
        if self.pass.is_some() {
            return false;
        }

        self.postponed.retain(|_, until_us| *until_us > now_us);
        let cold = self.cold.as_ref().map(ColdSegment::id);
        let postponed = &self.postponed;
        let full = cx.segments.all().range(..cx.writer.durable_end().segment);
        let candidates = full
            .filter(|(id, _)| Some(**id) != cold && !postponed.contains_key(*id))
            .map(|(&id, info)| {
                let (bodies, bytes) = cx.index.occupancy(id);
                Occupancy {
                    id,
                    size: info.size,
                    bodies,
                    bytes,
                }
            });

        let victims = self
            .selector
            .select(candidates, cx.preallocator.segment_bytes());
        if victims.is_empty() {
            return self.selector.is_unsettled;
        }

        self.pass = Some(Pass::new(
            victims,
            cx.preallocator.max_block_bytes(),
            slice_entries,
        ));
        false
    }

    /// Releases the cold segment if it has become empty.
    pub(super) fn close_empty_cold_segment(&mut self, index: &Index) {
        if self.pass.is_none() {
            self.cold.take_if(|cold| index.live_in(cold.id()) == 0);
        }
    }

    /// Continues the pass, if one is due.
    pub(super) fn advance(&mut self, cx: &mut CompactionContext<'_>, now_us: u64) -> Progress {
        if self.next_deadline().is_none_or(|at_us| at_us > now_us) {
            return Progress::None;
        }
        if cx.writer.is_closing()
            || cx.preallocator.is_full()
            || (self.wants_segment && !cx.has_space_for_cold_segment())
        {
            return self.abandon_pass(cx, now_us);
        }

        self.not_before_us = now_us + YIELD_US;
        if self.wants_segment {
            self.cold = cx.open_cold_segment();
            self.wants_segment = self.cold.is_none();
            return Progress::None;
        }

        // Wait until the log has rolled past the cold segment. Loads and checkpoints treat only the
        // places before the log's durable end as readable and covered.
        let is_ahead_of_log = self
            .cold
            .as_ref()
            .is_some_and(|cold| cold.id() > cx.writer.durable_end().segment);
        if is_ahead_of_log {
            return Progress::None;
        }
        let Some(pass) = &mut self.pass else {
            return Progress::None;
        };

        match pass.next(cx.index, self.cold.as_mut()) {
            Next::Io(op) => {
                self.running = Some(match &op {
                    DiskOp::Write { pieces, .. } => Running::Write {
                        started_us: now_us,
                        bytes: pieces.iter().map(|piece| piece.len() as u64).sum(),
                    },
                    _ => Running::Read,
                });
                Progress::Io(op)
            }
            Next::Yield => Progress::None,
            Next::Moved => Progress::Moved,
            Next::NeedsSegment if cx.has_space_for_cold_segment() => {
                self.cold = None;
                self.wants_segment = true;
                Progress::None
            }
            Next::NeedsSegment => self.abandon_pass(cx, now_us),
            Next::Done => self.end_pass(cx, now_us),
        }
    }

    /// Ends an operation that [`Compactor::advance`] returned.
    pub(super) fn on_io(
        &mut self,
        result: IoResult,
        cx: &CompactionContext<'_>,
        now_us: u64,
    ) -> Result<Progress, IoError> {
        self.not_before_us = now_us;
        let running = self
            .running
            .take()
            .expect("an operation of compaction was running");

        match (running, result) {
            (Running::Read, result) => {
                let pass = self.pass.as_mut().expect("a pass outlasts its operations");
                pass.on_read(result, cx.index, &mut self.statistics);
            }
            (Running::Write { started_us, bytes }, Ok(_)) => {
                self.write_us = now_us.saturating_sub(started_us);
                self.statistics.written_bytes += bytes;
            }
            // A copy-on-write file system can refuse a write into allocated space. Nothing refers
            // to the block yet.
            (Running::Write { .. }, Err(error)) if error.kind == IoErrorKind::NoSpace => {
                self.cold = None;
                return Ok(self.abandon_pass(cx, now_us));
            }
            (Running::Write { .. }, Err(error)) => return Err(error),
        }
        Ok(Progress::None)
    }

    /// Pauses after a step. The pause is short if no confirm can suffer, or if producers are about
    /// to run out of space.
    pub(super) fn pause(&mut self, reclaimer: &Reclaimer, is_space_tight: bool, now_us: u64) {
        let write_us = std::mem::take(&mut self.write_us);
        let cleanup_us = reclaimer.cleanup_us();
        // The log is busy if it took a batch during the write, or within one interval before it.
        let is_busy = reclaimer.last_batch_us() + cleanup_us + write_us > now_us;

        self.not_before_us += if is_busy && !is_space_tight {
            (write_us * PAUSE_FACTOR).clamp(
                cleanup_us / MIN_PAUSE_FRACTION,
                MAX_PAUSE_CLEANUPS * cleanup_us,
            )
        } else {
            write_us.min(cleanup_us)
        };
    }

    /// Ends the pass. Counts the segments that it has emptied, and postpones those that it cannot.
    fn end_pass(&mut self, cx: &CompactionContext<'_>, now_us: u64) -> Progress {
        let Some(pass) = self.pass.take() else {
            return Progress::None;
        };
        self.wants_segment = false;

        let has_copied = !pass.targets.is_empty();
        for id in pass.victims {
            if cx.index.live_in(id) > 0 {
                if pass.stuck.contains(&id) {
                    self.postponed.insert(id, now_us + STUCK_US);
                }
            } else if has_copied {
                let size = cx
                    .segments
                    .all()
                    .get(&id)
                    .map_or(cx.preallocator.segment_bytes(), |info| info.size);
                self.statistics.segments += 1;
                self.statistics.emptied_bytes += size;
            }
        }
        Progress::Ended
    }

    /// Ends the pass early. What it has moved stays moved.
    fn abandon_pass(&mut self, cx: &CompactionContext<'_>, now_us: u64) -> Progress {
        self.not_before_us = now_us + NO_SPACE_RETRY_US;
        self.end_pass(cx, now_us)
    }
}
