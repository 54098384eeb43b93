//! Dispatch marks: which ranges of 256 numbers may have been dispatched, as the store knows it.
//!
//! A mark is durable before the first dispatch from its range; the next range is marked half-way
//! through the current one, so that a steady flow waits for no flush of its own. A fast flow uses several ranges
//! during one flush, so it marks further ahead. So does a flow that keeps waiting for its marks, because the store is slow.

mod single;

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
use packhorse_model::{Planted, QueueId, Sequence, SortedMap, planted};
use packhorse_store::{Op, Ticket};
use single::SingleMarks;

/// Numbers in a range.
const RANGE: u64 = 256;
/// Most ranges that one mark covers, when as many entries are about to go at once.
const RANGES_AT_ONCE: u64 = 16;

/// The interval over which the rate of dispatch is measured.
const PACE_INTERVAL_US: u64 = 100_000;
/// What a late mark adds to the lateness, which loses 1 per interval.
const LATENESS_STEP: u8 = 4;
const MAX_LATENESS: u8 = 24;

/// Counts the ranges dispatched in the current interval and in the one before.
#[derive(Debug, Default)]
struct Pace {
    interval: u32,
    current: u16,
    previous: u16,
    /// Grows with each range whose mark came too late, and shrinks with time.
    lateness: u8,
    is_late: bool,
}

impl Pace {
    /// Counts a range. Returns how many more to mark: those of a quarter of an interval, which outlasts most flushes, or
    /// more while marks are late.
    fn observe(&mut self, now_us: u64) -> u64 {
        let interval = (now_us / PACE_INTERVAL_US) as u32;
        if interval != self.interval {
            let previous = if interval == self.interval.wrapping_add(1) {
                self.current
            } else {
                0
            };
            let idle = interval
                .wrapping_sub(self.interval)
                .try_into()
                .unwrap_or(u8::MAX);
            *self = Pace {
                interval,
                current: 0,
                previous,
                lateness: self.lateness.saturating_sub(idle),
                ..*self
            };
        }
        self.current = self.current.saturating_add(1);
        if core::mem::take(&mut self.is_late) {
            self.lateness = (self.lateness + LATENESS_STEP).min(MAX_LATENESS);
        }
        // Every consumer waits for its first marks.
        let lateness = self.lateness.saturating_sub(2 * LATENESS_STEP);
        u64::from(self.previous / 4)
            .max(lateness.into())
            .min(RANGES_AT_ONCE / 2 - 1)
    }
}

#[derive(Debug, Default)]
struct Ranges {
    /// Durably marked ranges, by number / 256, as runs from a first range to an exclusive end. Runs keep the table
    /// small while one old entry stays in a busy queue.
    durable: SortedMap<u64, u64>,
    /// Written and not yet durable: ticket, first range, ranges.
    pending: VecDeque<(Ticket, u64, u64)>,
    /// A durable range, to answer most questions without a search.
    current: Option<u64>,
    /// The range whose successor was looked after.
    ahead_of: Option<u64>,
    pace: Pace,
}

impl Empty for Ranges {
    const EMPTY: &'static Ranges = &Ranges {
        durable: SortedMap::new(),
        pending: VecDeque::new(),
        current: None,
        ahead_of: None,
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
    /// Whether an entry may be dispatched as far as marks go.
    fn cover(&mut self, sequence: Sequence) -> bool {
        let range = sequence / RANGE;
        if self.current == Some(range) {
            return true;
        }
        if self.is_durable(range) {
            self.current = Some(range);
            return true;
        }
        false
    }

    /// Marks the range of `sequence` in this turn's batch, unless that has been done, and as many after it as `soon`
    /// entries need. `floor`: no entry lives below it. Answer: the mark is in this turn's batch.
    fn write(
        &mut self,
        queue: QueueId,
        sequence: Sequence,
        soon: u64,
        floor: Sequence,
        turn: &mut Turn<'_>,
    ) -> bool {
        let range = sequence / RANGE;
        if let Some(ticket) = self.pending_in(range) {
            return ticket == turn.ticket;
        }
        if self.is_durable(range) {
            return false;
        }
        while self
            .durable
            .first_key_value()
            .is_some_and(|(_, end)| *end <= floor / RANGE)
        {
            self.durable.pop_first();
        }
        let count = (soon / RANGE + 1).min(RANGES_AT_ONCE);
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
        self.pending.push_back((turn.ticket, range, count));
        true
    }

    /// Returns whether `sequence`, dispatched now, is the first past the middle of its range.
    #[inline]
    fn passes_middle(&mut self, sequence: Sequence) -> bool {
        sequence % RANGE >= RANGE / 2
            && self.ahead_of.replace(sequence / RANGE) != Some(sequence / RANGE)
    }

    /// Call this once per range. Returns the next number to mark, and how many after it will be needed soon.
    /// `end` is the first number without an entry.
    #[cold]
    fn look_ahead(&mut self, sequence: Sequence, end: Sequence, now_us: u64) -> (Sequence, u64) {
        let next = sequence / RANGE + 1;
        let lead = self.pace.observe(now_us);
        let mut soon = next..=(next + lead).min(end / RANGE);
        let unmarked =
            soon.find(|range| !self.is_durable(*range) && self.pending_in(*range).is_none());
        let first = unmarked.unwrap_or(next) * RANGE;
        (first, (lead * RANGE).min(end.saturating_sub(first)))
    }

    fn durable(&mut self, up_to: Ticket) {
        while let Some(&(ticket, first, count)) = self.pending.front()
            && ticket <= up_to
        {
            self.pending.pop_front();
            let (mut first, mut end) = (first, first + count);
            while let Some((&other, &other_end)) = self.durable.range(..=end).next_back()
                && other_end >= first
            {
                self.durable.remove(&other);
                first = first.min(other);
                end = end.max(other_end);
            }
            self.durable.insert(first, end);
        }
    }

    fn pending_in(&self, range: u64) -> Option<Ticket> {
        self.pending
            .iter()
            .find(|(_, first, count)| (*first..first + count).contains(&range))
            .map(|mark| mark.0)
    }

    fn is_durable(&self, range: u64) -> bool {
        self.durable
            .range(..=range)
            .next_back()
            .is_some_and(|(_, end)| range < *end)
    }

    /// The lowest ticket waited for.
    fn awaits(&self) -> Option<Ticket> {
        self.pending.front().map(|(ticket, ..)| *ticket)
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
    pub(crate) fn cover(&mut self, sequence: Sequence) -> bool {
        self.ranges.cover(sequence)
    }

    /// The lowest ticket waited for.
    #[inline]
    pub(crate) fn awaits(&self) -> Option<Ticket> {
        self.ranges.awaits()
    }

    #[inline]
    pub(crate) fn on_durable(&mut self, up_to: Ticket) {
        if let Some(ranges) = self.ranges.allocated() {
            ranges.durable(up_to);
        }
    }

    /// Marks a new persistent entry along with its message, if a consumer is waiting for it.
    #[inline]
    pub(crate) fn on_stored(
        &mut self,
        entries: &IndexedEntries,
        sequence: Sequence,
        turn: &mut Turn<'_>,
    ) {
        if entries.counts().of(State::Available) == 0 && entries.consumers().credit() > 0 {
            self.mark_many(entries, sequence, 0, turn);
        }
    }

    /// Follows the return of a persistent entry to its old position.
    pub(crate) fn on_reinserted(
        &mut self,
        queue: QueueId,
        sequence: Sequence,
        turn: &mut Turn<'_>,
    ) {
        self.single = None;
        // The store drops marks below its oldest entry, so a range that counts as marked here may not be marked there.
        if self.cover(sequence) || self.ranges.pending_in(sequence / RANGE).is_some() {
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
        if self.ranges.passes_middle(sequence)
            && let (next, soon) =
                self.ranges
                    .look_ahead(sequence, entries.base.next_sequence(), turn.now.mono_us)
            && entries.counts().of(State::Available) > 0
            && !self.cover(next)
            && self.mark_many(entries, next, soon.max(entries.consumers().credit()), turn)
            && entries.counts().of(State::Available) >= next - sequence
        {
            // The backlog reaches into that range, and there may be no producer whose flush would carry the mark.
            turn.batch.require_flush();
        }
    }

    /// Marks the range of an entry that a consumer is waiting for. Returns whether the mark is in this turn's batch.
    pub(crate) fn mark(
        &mut self,
        entries: &IndexedEntries,
        sequence: Sequence,
        turn: &mut Turn<'_>,
    ) -> bool {
        self.ranges.pace.is_late = true;
        self.mark_many(entries, sequence, entries.consumers().credit(), turn)
    }

    fn mark_many(
        &mut self,
        entries: &IndexedEntries,
        sequence: Sequence,
        soon: u64,
        turn: &mut Turn<'_>,
    ) -> bool {
        let floor = entries
            .base
            .lists()
            .filter_map(List::floor)
            .min()
            .unwrap_or(sequence);
        let soon = entries.counts().of(State::Available).min(soon);
        self.ranges.write(entries.id(), sequence, soon, floor, turn)
    }

    /// Returns whether an operator or an overflow may remove a ready entry now. A crash can undo the removal after later
    /// entries were delivered, so the entry needs a mark like a delivered one. If it has none, marks its range, and further
    /// ones for the entries that will follow `soon`.
    pub(crate) fn may_leave(
        &mut self,
        entries: &IndexedEntries,
        slot: &Slot,
        soon: u64,
        turn: &mut Turn<'_>,
    ) -> bool {
        let was_delivered = entries
            .base
            .history_of(slot)
            .is_some_and(|history| history.deliveries > 0);
        if was_delivered || !slot.packed.persistent() || self.ranges.cover(slot.sequence) {
            return true;
        }
        if self.mark_many(entries, slot.sequence, soon, turn) {
            turn.batch.require_flush();
        }
        false
    }

    pub(crate) fn clear(
        &mut self,
        entries: &Entries,
        relocations: &Relocations,
        turn: &mut Turn<'_>,
    ) {
        if entries.id().is_transient()
            || entries.counts().live().0 == 0
            || planted(Planted::CountRestarts)
        {
            return;
        }
        turn.batch.push(Op::ClearMarks {
            queue: entries.id(),
        });
        let mut marks = core::mem::take(&mut self.ranges);
        self.single = None;
        for slot in entries
            .lists()
            .flat_map(List::live)
            .filter(|slot| slot.packed.persistent())
        {
            let is_unrecorded = match slot.packed.state() {
                State::Acquired | State::Removing => true,
                // It is on its way to another queue, and a start returns it to this one.
                State::Scheduled if relocations.contains(slot.packed.level(), slot.sequence) => {
                    slot.packed.history != NONE || marks.cover(slot.sequence)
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
    fn adjacent_and_overlapping_marks_share_one_entry() {
        let mut marks = Ranges::default();
        let written =
            (10..1_000)
                .map(|range| (range, 1))
                .chain([(1, 1), (4, 1), (3, 3), (6, 4), (20, 2)]);
        marks
            .pending
            .extend(written.map(|(first, count)| (Ticket(1), first, count)));
        marks.durable(Ticket(1));
        assert_eq!(marks.durable.len(), 2);
        assert!(
            (0..=1_000)
                .filter(|range| !marks.cover(range * RANGE))
                .eq([0, 2, 1_000])
        );
    }
}
