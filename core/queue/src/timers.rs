//! Delivery delay, redelivery back-off and expiry, as two indexes ordered by broker time.
//!
//! An entry that becomes ready too early is `Scheduled` at once, and keeps its position. Only ready entries expire: one
//! that a consumer, transaction or lane holds expires when it returns, and no delay lasts beyond the expiry time.

mod backoff;
mod expiry;
mod paged;

pub use backoff::{BACKOFF_KIND, Backoff};
pub(crate) use paged::Horizon;

use crate::entry::{Event, State};
use crate::footprint::Empty;
use crate::input::{Effect, Turn};
use crate::list::Place;
use crate::queue::Queue;
use crate::relocate::Retries;
use crate::slot::Slot;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use packhorse_model::{QueueId, Sequence};

/// A load includes the bodies of scheduled entries that are due within this time.
const LOAD_AHEAD_MS: u64 = 1_000;
/// A load reads at most this many bodies for each one that is needed soon.
const MAX_READ_AMPLIFICATION: u32 = 4;

/// Broker time in milliseconds, sequence number and priority level.
pub(crate) type Timer = (u64, Sequence, u8);

#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// Scheduled entries, by the end of their delay or back-off.
    delayed: BTreeSet<Timer>,
    /// The due times of the entries in back-off. Other times follow from an entry's head.
    backoffs: BTreeMap<Sequence, u64>,
    /// Ready entries, by expiry time.
    expiring: BTreeSet<Timer>,
    /// Pages by the first timer of their entries, with their last sequence number.
    pub(crate) pages: BTreeSet<Timer>,
    /// Expired entries on their way out. They are apart from dead letters, so that neither target blocks the other.
    pub(crate) expired: Retries,
    /// The expiry queue refused the last entry that it was offered.
    pub(crate) expiry_queue_full: bool,
    /// Monotonic time minus broker time.
    offset_ms: i64,
    /// Broker time when a timer was last started or run.
    now_ms: u64,
}

impl Empty for Timers {
    const EMPTY: &'static Timers = &Timers {
        delayed: BTreeSet::new(),
        backoffs: BTreeMap::new(),
        expiring: BTreeSet::new(),
        pages: BTreeSet::new(),
        expired: Retries::new(),
        expiry_queue_full: false,
        offset_ms: 0,
        now_ms: 0,
    };
}

impl Timers {
    #[inline]
    fn next_ms(&self) -> Option<u64> {
        self.delayed
            .first()
            .into_iter()
            .chain(self.expiring.first())
            .chain(self.pages.first())
            .map(|timer| timer.0)
            .min()
    }

    /// Returns whether a timer has run out. Until it is handled, no entry may be handed out.
    #[inline]
    pub(crate) fn is_due(&self, turn: &Turn<'_>) -> bool {
        self.next_ms().is_some_and(|at_ms| at_ms <= turn.broker_ms)
    }

    /// Returns the monotonic time of the next work, in microseconds.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        let timer = self.next_ms().map(|at_ms| at_ms.saturating_add_signed(self.offset_ms).saturating_mul(1000));
        timer.into_iter().chain(self.expired.next_deadline()).min()
    }

    pub(crate) fn len(&self) -> usize {
        self.delayed.len() + self.expiring.len()
    }

    pub(crate) fn has_delayed(&self) -> bool {
        !self.delayed.is_empty()
    }

    /// Returns the next delayed entry with a sequence number below `below`, and moves `cursor` to it.
    pub(crate) fn delayed_below(&self, below: Sequence, cursor: &mut Timer) -> Option<(Sequence, u8)> {
        *cursor = *self.delayed.range(*cursor..).find(|(_, sequence, _)| *sequence < below)?;
        Some((cursor.1, cursor.2))
    }

    pub(crate) fn set_time(&mut self, turn: &Turn<'_>) {
        (self.offset_ms, self.now_ms) = (turn.now.mono_ms().wrapping_sub(turn.broker_ms) as i64, turn.broker_ms);
    }

    fn due_ms(&self, slot: &Slot) -> Option<u64> {
        let from_head = slot.packed.head().due_ms()?;
        Some(self.backoffs.get(&slot.sequence).copied().unwrap_or(from_head))
    }

    /// Removes the timer of an entry that has just left the state `from`.
    #[inline(never)]
    pub(crate) fn stop(&mut self, queue: QueueId, slot: &mut Slot, from: State, turn: &mut Turn<'_>) {
        let (sequence, level) = (slot.sequence, slot.packed.level());
        if from == State::Available
            && let Some(at_ms) = slot.packed.head().expires_ms()
        {
            self.expiring.remove(&(at_ms, sequence, level));
        } else if from == State::Scheduled
            && let Some(at_ms) = self.due_ms(slot)
        {
            self.delayed.remove(&(at_ms, sequence, level));
            slot.packed.set_delayed(false);
            if self.backoffs.remove(&sequence).is_some() && slot.packed.persistent() {
                turn.batch.push(backoff::record(queue, sequence, None));
            }
        }
    }
}

impl Queue {
    /// Returns the broker time at which the next delay or back-off ends. Visits every page.
    pub fn next_due_ms(&self) -> Option<u64> {
        let pages = self.entries.lists().flat_map(|list| list.pages.summaries()).filter(|page| page.delayed > 0);
        pages.map(|page| page.first_due_ms).chain(self.timers.delayed.first().map(|timer| timer.0)).min()
    }

    /// Returns the broker time at which an entry's delay or back-off ends, or `None` if it waits for neither.
    pub fn due_ms(&self, level: u8, sequence: Sequence) -> Option<u64> {
        let slot = self.entries.slot_at(level, sequence)?;
        self.timers.due_ms(slot).filter(|_| slot.packed.state() == State::Scheduled)
    }

    /// Schedules an entry that has just become ready if it is not due yet, and otherwise watches its expiry time.
    #[inline(never)]
    pub(crate) fn start_timers(&mut self, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        if !self.entries.runs_timers() {
            return;
        }
        let place = self.entries.find(level, sequence).expect("a ready entry is in its list");
        let head = self.entries.slot(level, place).packed.head();
        if let Some(due_ms) = head.due_ms().filter(|due_ms| *due_ms > turn.broker_ms) {
            return self.schedule((due_ms, sequence, level), place, turn);
        }
        self.entries.slot_mut(level, place).packed.set_delayed(false);
        if let Some(at_ms) = head.expires_ms().filter(|_| self.entries.policy().expiry.is_some()) {
            self.timers.set_time(turn);
            self.timers.expiring.insert((at_ms, sequence, level));
        }
    }

    fn schedule(&mut self, timer @ (.., level): Timer, place: Place, turn: &mut Turn<'_>) {
        self.entries.slot_mut(level, place).packed.set_delayed(true);
        self.transition_or_panic(level, place, Event::Delay, turn);
        self.timers.set_time(turn);
        self.timers.delayed.insert(timer);
    }

    /// Ends the delay of a recovered entry that a branch or lane holds. It was due before, whatever the clock says now.
    pub(crate) fn end_delay(&mut self, sequence: Sequence, turn: &mut Turn<'_>) {
        if let Some((level, place, _)) = self.entries.find_live(sequence)
            && self.due_ms(level, sequence).is_some()
        {
            self.transition_or_panic(level, place, Event::Due, turn);
        }
    }

    /// Handles the timers that have run out, as far as `work` goes. Returns whether none is left.
    pub(crate) fn run_timers(&mut self, work: &mut u32, turn: &mut Turn<'_>, out: &mut Vec<Effect>) -> bool {
        self.timers.set_time(turn);
        while self.timers.is_due(turn) {
            if *work == 0 {
                return false;
            }
            *work -= 1;
            if let Some(&(_, sequence, level)) = self.timers.delayed.first().filter(|timer| timer.0 <= turn.broker_ms) {
                let place = self.entries.find(level, sequence).expect("a scheduled entry is in its list");
                self.transition_or_panic(level, place, Event::Due, turn);
            } else if let Some(&(_, last, level)) = self.timers.pages.first().filter(|timer| timer.0 <= turn.broker_ms)
            {
                self.on_page_timer(level, last, turn);
            } else if let Some((_, sequence, level)) = self.timers.expiring.pop_first() {
                self.expire(level, sequence, turn);
            }
        }
        self.offer_expired(turn, out);
        true
    }

    /// Returns how many bodies to load at `from`, up to `max`. Entries that become due in random order would otherwise
    /// cost a full load each.
    pub(crate) fn useful_load(&self, level: u8, from: Sequence, max: u32) -> u32 {
        if !self.timers.has_delayed() {
            return max;
        }
        let live = self.entries.list(level).from(from).filter(|slot| slot.packed.state() != State::Gone);
        let (mut needed, mut useful) = (0, 1);
        for (count, slot) in (1..=max).zip(live) {
            if self.timers.due_ms(slot).is_none_or(|due_ms| due_ms <= self.timers.now_ms + LOAD_AHEAD_MS) {
                needed += 1;
                useful = if count <= needed * MAX_READ_AMPLIFICATION { count } else { useful };
            }
        }
        useful
    }

    pub(crate) fn audit_timers(&self) -> Result<(), &'static str> {
        let Timers { delayed, backoffs, expiring, .. } = &*self.timers;
        let slot = |level, sequence| self.entries.slot_at(level, sequence).map(|slot| slot.packed);
        let is_scheduled =
            |&&(level, sequence): &&_| slot(level, sequence).is_some_and(|s| s.state() == State::Scheduled);
        if delayed.iter().any(|&(at_ms, sequence, level)| self.due_ms(level, sequence) != Some(at_ms))
            || (delayed.len() + self.rare.relocating.keys().filter(is_scheduled).count()) as u64 + self.paged_delayed()
                != self.entries.counts().of(State::Scheduled)
            || delayed.iter().filter(|timer| backoffs.contains_key(&timer.1)).count()
                != backoffs.keys().filter(|sequence| !self.is_paged(**sequence)).count()
        {
            return Err("scheduled entries and their timers differ");
        }
        let is_valid = |&(at_ms, sequence, level): &Timer| {
            slot(level, sequence).is_some_and(|s| (s.state(), s.head().expires_ms()) == (State::Available, Some(at_ms)))
        };
        if expiring.iter().all(is_valid) { Ok(()) } else { Err("an expiry timer has no ready entry") }
    }
}
