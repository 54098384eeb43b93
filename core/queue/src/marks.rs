//! Dispatch marks record which ranges of 256 sequence numbers may have been delivered, so that
//! their entries are flagged as redelivered after a crash.
//!
//! A mark is durable before the first dispatch from its range; the next range is marked half-way
//! through the current one, so that a steady flow waits for no flush of its own. A fast flow uses
//! several ranges during one flush, so it marks further ahead. So does a flow that keeps waiting
//! for its marks, because the store is slow.

mod single;

pub(crate) use single::SingleMark;

use crate::entries::Entries;
use crate::entry::State;
use crate::footprint::{Empty, Lazy};
use crate::history::NONE;
use crate::indexed::IndexedEntries;
use crate::input::Turn;
use crate::list::List;
use crate::relocate::Relocations;
use crate::slot::Slot;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::ops::Range;
use packhorse_model::{Planted, QueueId, Sequence, SortedMap, planted};
use packhorse_store::{Op, Ticket};
use single::SingleMarks;

/// Sequence numbers per range.
const RANGE: u64 = 256;
/// Maximum ranges that one mark covers.
const RANGES_AT_ONCE: u64 = 16;

/// The interval over which the rate of dispatch is measured.
const PACE_INTERVAL_US: u64 = 100_000;
/// What a late mark adds to [`Pace::lateness`], which drops by 1 per interval.
const LATENESS_STEP: u8 = 4;
const MAX_LATENESS: u8 = 24;

/// Measures how fast ranges are dispatched, to decide how far to mark ahead.
#[derive(Debug, Default)]
struct Pace {
    /// The number of the current interval of [`PACE_INTERVAL_US`].
    interval: u32,
    /// The ranges dispatched in the current interval.
    current: u16,
    /// The ranges dispatched in the interval before.
    previous: u16,
    /// Grows with each range whose mark came too late, and shrinks with time.
    lateness: u8,
    /// A consumer has had to wait for a mark since the last range was counted.
    is_late: bool,
}

impl Pace {
    /// Counts a dispatched range, and returns how many further ranges to mark ahead.
    ///
    /// Most flushes take less than a quarter of an interval, so the result is a quarter of the
    /// ranges per interval. It is higher while marks come late.
    fn observe(&mut self, now_us: u64) -> u64 {
        let interval = (now_us / PACE_INTERVAL_US) as u32;
        if interval != self.interval {
            let elapsed = interval.wrapping_sub(self.interval);
            self.interval = interval;
            self.previous = if elapsed == 1 { self.current } else { 0 };
            self.current = 0;
            self.lateness = self
                .lateness
                .saturating_sub(elapsed.try_into().unwrap_or(u8::MAX));
        }

        self.current = self.current.saturating_add(1);
        if core::mem::take(&mut self.is_late) {
            self.lateness = (self.lateness + LATENESS_STEP).min(MAX_LATENESS);
        }

        // Ignore two late marks, because every new consumer waits for its first ones.
        let lateness = self.lateness.saturating_sub(2 * LATENESS_STEP);
        u64::from(self.previous / 4)
            .max(lateness.into())
            .min(RANGES_AT_ONCE / 2 - 1)
    }
}

/// A mark that is written but not yet durable.
#[derive(Debug)]
struct PendingMark {
    ticket: Ticket,
    ranges: Range<u64>,
}

/// The marked ranges. Range `n` has the sequence numbers from `n * RANGE` on.
#[derive(Debug, Default)]
struct Ranges {
    /// The durably marked ranges, as runs from a first range to an exclusive end. Runs keep the
    /// table small when one old entry prevents the ranges after it from being forgotten.
    durable: SortedMap<u64, u64>,
    pending: VecDeque<PendingMark>,
    /// Caches the durable range that was found last.
    current: Option<u64>,
    /// The latest range from which the queue has marked ahead.
    ahead_of: Option<u64>,
    /// The durable marks allow no dispatch until another one has become durable.
    needs_new_mark: bool,
    pace: Pace,
}

impl Empty for Ranges {
    const EMPTY: &'static Ranges = &Ranges {
        durable: SortedMap::new(),
        pending: VecDeque::new(),
        current: None,
        ahead_of: None,
        needs_new_mark: false,
        pace: Pace {
            interval: 0,
            current: 0,
            previous: 0,
            lateness: 0,
            is_late: false,
        },
    };
}

impl Ranges {
    /// Returns whether a durable mark covers an entry.
    #[inline]
    fn covers(&mut self, sequence: Sequence) -> bool {
        let range = sequence / RANGE;
        if self.current == Some(range) {
            return true;
        }
        if !self.needs_new_mark && self.is_durable(range) {
            self.current = Some(range);
            return true;
        }
        false
    }

    /// Writes a mark for the range of `sequence`, unless it has one. Returns whether the range's
    /// mark is in this turn's batch.
    ///
    /// The mark also covers the ranges of the next `upcoming` entries. `floor` is a lower bound of
    /// the queue's sequence numbers.
    fn write(
        &mut self,
        queue: QueueId,
        sequence: Sequence,
        upcoming: u64,
        floor: Sequence,
        turn: &mut Turn<'_>,
    ) -> bool {
        let range = sequence / RANGE;
        if let Some(ticket) = self.pending_in(range) {
            return ticket == turn.ticket;
        }
        if !self.needs_new_mark && self.is_durable(range) {
            return false;
        }

        // Forget the ranges that have no entries left.
        while let Some((_, &end)) = self.durable.first_key_value()
            && end <= floor / RANGE
        {
            self.durable.pop_first();
            self.current = None;
        }

        let count = (upcoming / RANGE + 1).min(RANGES_AT_ONCE);
        let marked = if planted(Planted::LoseMark) {
            0
        } else {
            (count * RANGE) as u32
        };
        turn.batch.push(Op::DispatchMark {
            queue,
            first: range * RANGE,
            count: marked,
        });
        self.pending.push_back(PendingMark {
            ticket: turn.ticket,
            ranges: range..range + count,
        });
        true
    }

    /// Returns whether `sequence`, dispatched now, is the first past the middle of its range.
    #[inline]
    fn passes_middle(&mut self, sequence: Sequence) -> bool {
        if sequence % RANGE < RANGE / 2 {
            return false;
        }

        let range = sequence / RANGE;
        let previous = self.ahead_of.replace(range);
        previous != Some(range)
    }

    /// Returns the next sequence number to mark, and how many numbers after it the mark should
    /// cover too. `end` is the queue's next sequence number.
    ///
    /// Call this once per range, because it also measures the pace.
    #[cold]
    fn look_ahead(&mut self, sequence: Sequence, end: Sequence, now_us: u64) -> (Sequence, u64) {
        let next = sequence / RANGE + 1;
        let lead = self.pace.observe(now_us);

        let mut upcoming_ranges = next..=(next + lead).min(end / RANGE);
        let unmarked = upcoming_ranges
            .find(|range| !self.is_durable(*range) && self.pending_in(*range).is_none());
        let first = unmarked.unwrap_or(next) * RANGE;
        (first, (lead * RANGE).min(end.saturating_sub(first)))
    }

    /// Merges the marks that have become durable into the runs of durable ranges.
    fn on_durable(&mut self, up_to: Ticket) {
        while let Some(mark) = self.pending.pop_front_if(|mark| mark.ticket <= up_to) {
            let mut first = mark.ranges.start;
            let mut end = mark.ranges.end;

            // Absorb every run that overlaps or touches the new one.
            while let Some((&other, &other_end)) = self.durable.range(..=end).next_back()
                && other_end >= first
            {
                self.durable.remove(&other);
                first = first.min(other);
                end = end.max(other_end);
            }
            self.durable.insert(first, end);
            self.needs_new_mark = false;
        }
    }

    /// Returns the ticket of the mark that covers a range and is not durable yet.
    fn pending_in(&self, range: u64) -> Option<Ticket> {
        self.pending
            .iter()
            .find(|mark| mark.ranges.contains(&range))
            .map(|mark| mark.ticket)
    }

    fn is_durable(&self, range: u64) -> bool {
        self.durable
            .range(..=range)
            .next_back()
            .is_some_and(|(_, end)| range < *end)
    }

    /// Returns the ticket of the oldest mark that is not durable yet.
    fn awaits(&self) -> Option<Ticket> {
        self.pending.front().map(|mark| mark.ticket)
    }
}

/// The dispatch marks of a queue.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    ranges: Lazy<Ranges>,
    single: Option<Box<SingleMarks>>,
}

impl Marks {
    /// Returns whether a durable mark covers an entry.
    #[inline]
    pub(crate) fn covers(&mut self, sequence: Sequence) -> bool {
        self.ranges.covers(sequence)
    }

    /// Returns the ticket of the oldest range mark that is not durable yet.
    #[inline]
    pub(crate) fn awaits(&self) -> Option<Ticket> {
        self.ranges.awaits()
    }

    #[inline]
    pub(crate) fn on_durable(&mut self, up_to: Ticket) {
        if let Some(ranges) = self.ranges.allocated() {
            ranges.on_durable(up_to);
        }
    }

    /// Makes the next dispatch of a persistent entry wait for a new mark.
    pub(crate) fn require_new(&mut self) {
        if let Some(ranges) = self.ranges.allocated() {
            ranges.needs_new_mark = true;
            ranges.current = None;
        }
    }

    /// Marks a new persistent entry along with its message, if a consumer is waiting for it.
    #[inline(always)]
    pub(crate) fn on_stored(
        &mut self,
        entries: &IndexedEntries,
        sequence: Sequence,
        turn: &mut Turn<'_>,
    ) {
        let is_awaited =
            entries.counts().of(State::Available) == 0 && entries.consumers().credit() > 0;
        if !is_awaited {
            return;
        }

        let is_marked = self.ranges.pending_in(sequence / RANGE).is_some() || self.covers(sequence);
        if !is_marked {
            self.mark_many(entries, sequence, 0, turn);
        }
    }

    /// Renews the mark of a persistent entry that has come back over a lane to its old position.
    pub(crate) fn on_reinserted(
        &mut self,
        queue: QueueId,
        sequence: Sequence,
        turn: &mut Turn<'_>,
    ) {
        self.single = None;
        // The store drops marks below its oldest entry, so a range that counts as marked here may
        // not be marked there.
        let range = sequence / RANGE;
        if self.ranges.is_durable(range) || self.ranges.pending_in(range).is_some() {
            turn.batch.push(Op::DispatchMark {
                queue,
                first: sequence,
                count: 1,
            });
        }
    }

    /// Marks the next ranges when a dispatched entry passes the middle of its own.
    #[inline(always)]
    pub(crate) fn mark_ahead(
        &mut self,
        entries: &IndexedEntries,
        sequence: Sequence,
        turn: &mut Turn<'_>,
    ) {
        if !self.ranges.passes_middle(sequence) {
            return;
        }

        let end = entries.base.next_sequence();
        let (next, upcoming) = self.ranges.look_ahead(sequence, end, turn.now.mono_us);
        let ready = entries.counts().of(State::Available);
        if ready == 0 || self.covers(next) {
            return;
        }

        let upcoming = upcoming.max(entries.consumers().credit());
        let is_in_batch = self.mark_many(entries, next, upcoming, turn);
        if is_in_batch && ready >= next - sequence {
            // The backlog reaches into that range, and there may be no producer whose flush would
            // carry the mark.
            turn.batch.require_flush();
        }
    }

    /// Marks the range of an entry that a consumer is waiting for. Returns whether the mark is in
    /// this turn's batch.
    pub(crate) fn mark(
        &mut self,
        entries: &IndexedEntries,
        sequence: Sequence,
        turn: &mut Turn<'_>,
    ) -> bool {
        self.ranges.pace.is_late = true;
        self.mark_many(entries, sequence, entries.consumers().credit(), turn)
    }

    /// Marks the range of `sequence`, and further ranges for up to `upcoming` ready entries.
    /// Returns whether the mark is in this turn's batch.
    fn mark_many(
        &mut self,
        entries: &IndexedEntries,
        sequence: Sequence,
        upcoming: u64,
        turn: &mut Turn<'_>,
    ) -> bool {
        let floor = entries
            .base
            .lists()
            .filter_map(List::floor)
            .min()
            .unwrap_or(sequence);
        let upcoming = entries.counts().of(State::Available).min(upcoming);
        self.ranges
            .write(entries.id(), sequence, upcoming, floor, turn)
    }

    /// Returns whether an operator or an overflow may remove a ready entry now. If not, marks the
    /// entry and the `upcoming` ones after it.
    ///
    /// A crash can undo the removal after later entries were delivered. The entry then arrives out
    /// of order, so it must be flagged as redelivered, which takes a durable mark.
    pub(crate) fn may_leave(
        &mut self,
        entries: &IndexedEntries,
        slot: &Slot,
        upcoming: u64,
        turn: &mut Turn<'_>,
    ) -> bool {
        let was_delivered = entries
            .base
            .history_of(slot)
            .is_some_and(|history| history.deliveries > 0);
        if was_delivered || !slot.packed.persistent() || self.ranges.covers(slot.sequence) {
            return true;
        }

        if self.mark_many(entries, slot.sequence, upcoming, turn) {
            turn.batch.require_flush();
        }
        false
    }

    /// Replaces all marks with one for each entry whose delivery has no recorded outcome.
    pub(crate) fn clear(
        &mut self,
        entries: &Entries,
        relocations: &Relocations,
        turn: &mut Turn<'_>,
    ) {
        if entries.id().is_transient()
            || entries.counts().live_count() == 0
            || planted(Planted::CountRestarts)
        {
            return;
        }

        turn.batch.push(Op::ClearMarks {
            queue: entries.id(),
        });
        let marks = core::mem::take(&mut self.ranges);
        self.single = None;

        for slot in entries
            .lists()
            .flat_map(List::live)
            .filter(|slot| slot.packed.persistent())
        {
            let is_unrecorded = match slot.packed.state() {
                State::Acquired | State::Removing => true,
                // A restart undoes the relocation, so the entry needs a mark if it may have been
                // delivered before.
                State::Scheduled if relocations.contains(slot.packed.level(), slot.sequence) => {
                    slot.packed.history != NONE || marks.is_durable(slot.sequence / RANGE)
                }
                _ => false,
            };
            if is_unrecorded {
                turn.batch.push(Op::DispatchMark {
                    queue: entries.id(),
                    first: slot.sequence,
                    count: 1,
                });
            }
        }
    }

    /// Applies [`Marks::may_leave`] to each of these entries that is ready. Returns whether all of
    /// them may be removed now.
    pub(crate) fn prepare_removal(
        &mut self,
        entries: &IndexedEntries,
        sequences: &[Sequence],
        turn: &mut Turn<'_>,
    ) -> bool {
        let mut is_marked = true;
        for &sequence in sequences {
            if let Some((level, place, State::Available)) = entries.find_live(sequence) {
                is_marked &= self.may_leave(entries, entries.slot(level, place), 0, turn);
            }
        }
        is_marked
    }

    /// Forgets the ranges of a queue without entries and consumers, unless a mark is on its way.
    pub(crate) fn release_memory(&mut self) {
        self.ranges.release_if(|ranges| ranges.awaits().is_none());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_marks_lengthen_the_lead_until_the_flow_pauses() {
        let mut pace = Pace::default();
        let leads = [0, 60, 120, 180, 240, 5_000].map(|ms| {
            pace.is_late = true;
            pace.observe(ms * 1000)
        });
        assert_eq!(leads, [0, 0, 3, 7, 7, 0]);
    }

    #[test]
    fn a_forgotten_range_needs_a_new_mark() {
        let mut marks = Ranges::default();
        marks.durable.insert(0, 1);
        assert!(marks.covers(0));

        let mut turn = Turn {
            now: packhorse_model::Now {
                mono_us: 0,
                wall_ms: 0,
            },
            broker_ms: 0,
            ticket: Ticket(2),
            batch: &mut packhorse_store::Batch::default(),
            oldest_resident: 1,
            short: false,
            refusal_ends_ms: 0,
        };
        assert!(marks.write(QueueId(1), RANGE, 0, RANGE, &mut turn));
        assert!(!marks.covers(0));
    }

    #[test]
    fn adjacent_and_overlapping_marks_share_one_entry() {
        let mut marks = Ranges::default();
        let written =
            (10..1_000)
                .map(|range| (range, 1))
                .chain([(1, 1), (4, 1), (3, 3), (6, 4), (20, 2)]);
        marks
            .pending
            .extend(written.map(|(first, count)| PendingMark {
                ticket: Ticket(1),
                ranges: first..first + count,
            }));
        marks.on_durable(Ticket(1));
        assert_eq!(marks.durable.len(), 2);
        assert!(
            (0..=1_000)
                .filter(|range| !marks.covers(range * RANGE))
                .eq([0, 2, 1_000])
        );
    }
}
