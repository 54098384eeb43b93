//! The log's part of compaction: begins and paces passes, and gives them cold segments.

use super::Log;
use crate::checkpointer::Kept;
use crate::compaction::{COLD_END, ColdSegment, Compaction, Next, Occupancy, Pass, Selector};
use crate::io::{DiskOp, IoError, IoErrorKind, IoResult};
use std::collections::BTreeMap;

/// While batches arrive, a step is followed by a pause of this many times its write. Fewer than one confirm in a hundred can
/// then meet such a write.
const PAUSE_FACTOR: u64 = 128;
/// The shortest such pause is this fraction of a review interval, because a step also holds the lock.
const MIN_PAUSE_FRACTION: u64 = 16;
/// The longest pause, in review intervals, so that one stalled write does not stop compaction.
const MAX_PAUSE_REVIEWS: u64 = 2;
/// By default, less waste than this is not worth a pass, however small the segments are.
const MIN_ALLOWANCE: u64 = 256 << 10;
/// Between two slices of a search, so that others get the lock.
const YIELD_US: u64 = 200;
/// Without space for a cold segment, compaction tries again after this.
const NO_SPACE_RETRY_US: u64 = 1_000_000;
/// A segment that cannot be emptied is left alone for this long.
const STUCK_US: u64 = 3_600_000_000;

#[derive(Debug, Default)]
pub(super) struct Compactor {
    selector: Selector,
    pass: Option<Pass>,
    cold: Option<ColdSegment>,
    /// The pass waits for the supply's next segment.
    pub(super) wants_segment: bool,
    running: Option<Running>,
    /// How long the current step's write took.
    write_us: u64,
    not_before_us: u64,
    /// Segments that are no victims before the given time.
    postponed: BTreeMap<u32, u64>,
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
        Compactor { selector, ..Compactor::default() }
    }

    /// Returns whether the index may yet come to refer to copies in this segment.
    pub(super) fn pins(&self, segment: u32) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.id() == segment)
            || self.pass.as_ref().is_some_and(|pass| pass.targets.contains(&segment))
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        (self.pass.is_some() && self.running.is_none()).then_some(self.not_before_us)
    }
}

impl Log {
    /// Returns what compaction has done since the start.
    pub fn compaction(&self) -> Compaction {
        self.compactor.statistics
    }

    /// Begins a pass if one is worthwhile, and schedules the review that may decide otherwise.
    pub(super) fn plan_compaction(&mut self, now_us: u64) {
        let compactor = &mut self.compactor;
        if compactor.pass.is_some() {
            return;
        }
        compactor.postponed.retain(|_, until_us| *until_us > now_us);
        let (cold, postponed) = (compactor.cold.as_ref().map(ColdSegment::id), &compactor.postponed);
        let full = self.segments.range(..self.durable_end.segment);
        let candidates = full.filter(|(id, _)| Some(**id) != cold && !postponed.contains_key(id)).map(|(&id, kept)| {
            let (bodies, bytes) = self.index.occupancy(id);
            Occupancy { id, size: kept.size, bodies, bytes }
        });
        let victims = compactor.selector.select(candidates, self.supply.segment_bytes());
        if !victims.is_empty() {
            compactor.pass = Some(Pass::new(victims, self.supply.room(), self.checkpoints.slice_entries() / 4));
        } else if compactor.selector.is_unsettled {
            self.review_soon(now_us);
        }
    }

    /// Lets go of the cold segment if it has become empty.
    pub(super) fn close_empty_cold_segment(&mut self) {
        if self.compactor.pass.is_none() {
            self.compactor.cold.take_if(|cold| self.index.live_in(cold.id()) == 0);
        }
    }

    pub(super) fn next_compaction_io(&mut self, now_us: u64) -> Option<DiskOp> {
        if self.compactor.next_deadline()? > now_us {
            return None;
        }
        if self.closing || self.supply.full() {
            self.abandon_pass(now_us);
            return None;
        }
        if self.compactor.wants_segment && !self.has_space_for_cold_segment() {
            self.abandon_pass(now_us);
            return None;
        }
        self.compactor.not_before_us = now_us + YIELD_US;
        if self.compactor.wants_segment {
            self.open_cold_segment();
            return None;
        }
        let Compactor { pass, cold, .. } = &mut self.compactor;
        // Loads and checkpoints take every place before the log's durable end for readable and covered, and no other.
        if cold.as_ref().is_some_and(|cold| cold.id() > self.durable_end.segment) {
            return None;
        }
        match pass.as_mut()?.next(&mut self.index, cold.as_mut()) {
            Next::Io(op) => {
                self.compactor.running = Some(match &op {
                    DiskOp::Write { pieces, .. } => {
                        Running::Write { started_us: now_us, bytes: pieces.iter().map(|p| p.len() as u64).sum() }
                    }
                    _ => Running::Read,
                });
                return Some(op);
            }
            Next::Yield => {}
            Next::Moved => {
                self.checkpoints.block(0, true);
                self.compactor.not_before_us += self.pause_us(now_us);
                self.compactor.write_us = 0;
            }
            Next::NeedsSegment if self.has_space_for_cold_segment() => {
                (self.compactor.cold, self.compactor.wants_segment) = (None, true);
            }
            Next::NeedsSegment => self.abandon_pass(now_us),
            Next::Done => self.end_pass(now_us),
        }
        None
    }

    pub(super) fn compaction_done(&mut self, result: IoResult, now_us: u64) -> Result<(), IoError> {
        let compactor = &mut self.compactor;
        compactor.not_before_us = now_us;
        match (compactor.running.take().expect("an operation of compaction was running"), result) {
            (Running::Read, result) => {
                let pass = compactor.pass.as_mut().expect("a pass outlasts its operations");
                pass.on_read(result, &self.index, &mut compactor.statistics);
            }
            (Running::Write { started_us, bytes }, Ok(_)) => {
                compactor.write_us = now_us.saturating_sub(started_us);
                compactor.statistics.written_bytes += bytes;
            }
            // A copy-on-write file system can refuse a write into allocated space. Nothing refers to the block yet.
            (Running::Write { .. }, Err(error)) if error.kind == IoErrorKind::NoSpace => {
                compactor.cold = None;
                self.abandon_pass(now_us);
            }
            (Running::Write { .. }, Err(error)) => return Err(error),
        }
        Ok(())
    }

    /// The pause after a step. It is short if no confirm can suffer, or if producers are about to run out of space.
    fn pause_us(&self, now_us: u64) -> u64 {
        let (write_us, review_us) = (self.compactor.write_us, self.review_us());
        let is_busy = self.reclaimer.last_batch_us + review_us + write_us > now_us;
        if is_busy && !self.is_space_tight() {
            (write_us * PAUSE_FACTOR).clamp(review_us / MIN_PAUSE_FRACTION, MAX_PAUSE_REVIEWS * review_us)
        } else {
            write_us.min(review_us)
        }
    }

    /// A cold segment also costs the rest of the active one. Neither may come out of the reserve.
    fn has_space_for_cold_segment(&self) -> bool {
        let needed = self.supply.segment_bytes() * 3 / 2 + (self.active.size - self.active.offset);
        self.disk_space().is_none_or(|space| space.free_bytes >= needed)
            && self.supply.ready_room().is_none_or(|room| room >= self.supply.room())
    }

    /// Takes the supply's next segment unless the log is about to need it, and moves the log past it.
    fn open_cold_segment(&mut self) {
        let log_can_wait = self.idle() || (self.active.size - self.active.offset) * 8 >= self.active.size;
        // An oversized segment was made for a block that waits.
        if log_can_wait
            && self.supply.ready_room() == Some(self.supply.room())
            && let Some(segment) = self.supply.take(self.supply.room())
        {
            self.add_segment(segment.id, Kept { size: segment.size, salt: segment.salt, end: COLD_END });
            (self.compactor.cold, self.compactor.wants_segment) = (Some(ColdSegment::new(segment)), false);
            self.reclaimer.wants_roll = true;
        }
    }

    fn end_pass(&mut self, now_us: u64) {
        let compactor = &mut self.compactor;
        let Some(pass) = compactor.pass.take() else { return };
        compactor.wants_segment = false;
        for id in pass.victims {
            if self.index.live_in(id) > 0 {
                compactor.postponed.extend(pass.stuck.contains(&id).then_some((id, now_us + STUCK_US)));
            } else if !pass.targets.is_empty() {
                compactor.statistics.segments += 1;
                let size = self.segments.get(&id).map_or(self.supply.segment_bytes(), |kept| kept.size);
                compactor.statistics.emptied_bytes += size;
            }
        }
        self.review_soon(now_us);
    }

    /// Ends the pass early. What it has moved stays moved.
    fn abandon_pass(&mut self, now_us: u64) {
        self.end_pass(now_us);
        self.compactor.not_before_us = now_us + NO_SPACE_RETRY_US;
    }
}
