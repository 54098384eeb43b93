//! Delivery delay, redelivery back-off and expiry, as two indexes ordered by broker time.
//!
//! An entry that becomes ready too early is `Scheduled` at once, and keeps its position. Only ready
//! entries expire: one that a consumer, transaction or lane holds expires when it returns, and no
//! delay lasts beyond the expiry time.

mod backoff;
mod commits;
mod paged;

pub use backoff::{BACKOFF_KIND, Backoff};
pub(crate) use commits::{Commit, Commits};
pub(crate) use paged::Horizon;

use crate::entries::Entries;
use crate::entry::State;
use crate::footprint::Empty;
use crate::input::Turn;
use crate::list::Place;
use crate::paging::Pager;
use crate::slot::Slot;
use alloc::collections::VecDeque;
use packhorse_model::{Head, QueueId, Sequence, SortedMap, SortedSet};

/// A load includes the bodies of scheduled entries that are due within this time.
const LOAD_AHEAD_MS: u64 = 1_000;
/// A load reads at most this many bodies for each one that is needed soon.
const MAX_READ_AMPLIFICATION: u32 = 4;

/// Timers sort by their time first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Timer {
    /// The broker time at which the timer runs out.
    pub(crate) at_ms: u64,
    pub(crate) sequence: Sequence,
    pub(crate) level: u8,
}

impl Timer {
    #[inline]
    pub(crate) fn new(at_ms: u64, sequence: Sequence, level: u8) -> Timer {
        Timer {
            at_ms,
            sequence,
            level,
        }
    }
}

pub(crate) enum TimerKind {
    Delay,
    Page,
    Expiry,
}

/// The delays, back-offs and expiry times of a queue's entries.
#[derive(Debug, Default)]
pub struct Timers {
    /// Scheduled entries, by the end of their delay or back-off.
    delayed: SortedSet<Timer>,
    /// The due times of the entries in back-off. Other times follow from an entry's head.
    backoffs: SortedMap<Sequence, u64>,
    /// Ready entries, by expiry time.
    expiring: SortedSet<Timer>,
    /// Levels and sequence numbers of the entries that arrived for a waiting consumer, and have no
    /// expiry timer yet.
    deferred: VecDeque<(u8, Sequence)>,
    pub(crate) commits: Commits,
    /// One timer per page, for its first delay or expiry. It names the page's last sequence number.
    pages: SortedSet<Timer>,
    /// Monotonic time minus broker time.
    offset_ms: i64,
    /// Broker time when a timer was last started or run.
    now_ms: u64,
    /// No timer runs out any more.
    is_stopped: bool,
}

impl Empty for Timers {
    const EMPTY: &'static Timers = &Timers {
        delayed: SortedSet::new(),
        backoffs: SortedMap::new(),
        expiring: SortedSet::new(),
        deferred: VecDeque::new(),
        commits: Commits::EMPTY,
        pages: SortedSet::new(),
        offset_ms: 0,
        now_ms: 0,
        is_stopped: false,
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
            .map(|timer| timer.at_ms)
            .min()
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.next_ms().is_none() && self.backoffs.is_empty() && self.deferred.is_empty()
    }

    /// Returns whether a timer has run out. Until it is handled, no entry may be handed out.
    #[inline]
    pub(crate) fn is_due(&self, turn: &Turn<'_>) -> bool {
        self.next_ms().is_some_and(|at_ms| at_ms <= turn.broker_ms) && !self.is_stopped
    }

    pub(crate) fn stop_all(&mut self) {
        self.is_stopped = true;
    }

    /// Returns the monotonic time of the next work, in microseconds.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        if self.is_stopped {
            return None;
        }

        self.next_ms().map(|at_ms| {
            at_ms
                .saturating_add_signed(self.offset_ms)
                .saturating_mul(1000)
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.delayed.len() + self.expiring.len()
    }

    /// Returns whether a ready entry in memory can expire.
    pub fn has_expiring(&self) -> bool {
        !self.expiring.is_empty() || self.has_deferred()
    }

    pub(crate) fn has_delayed(&self) -> bool {
        !self.delayed.is_empty()
    }

    /// Returns the next delayed entry with a sequence number below `below`, and moves `cursor` to
    /// it.
    pub(crate) fn delayed_below(
        &self,
        below: Sequence,
        cursor: &mut Timer,
    ) -> Option<(Sequence, u8)> {
        self.find_delayed(|sequence| sequence < below, cursor)
    }

    /// Returns the next delayed entry whose sequence number is wanted, and moves `cursor` to it.
    pub(crate) fn find_delayed(
        &self,
        is_wanted: impl Fn(Sequence) -> bool,
        cursor: &mut Timer,
    ) -> Option<(Sequence, u8)> {
        *cursor = *self
            .delayed
            .range(*cursor..)
            .find(|timer| is_wanted(timer.sequence))?;
        Some((cursor.sequence, cursor.level))
    }

    /// Notes the present broker time, and its offset from monotonic time.
    pub(crate) fn set_time(&mut self, turn: &Turn<'_>) {
        self.offset_ms = turn.now.mono_ms().wrapping_sub(turn.broker_ms) as i64;
        self.now_ms = turn.broker_ms;
    }

    /// Returns the broker time at which an entry's back-off or delivery delay ends.
    fn delay_end(&self, slot: &Slot) -> Option<u64> {
        let from_head = slot.packed.head().due_ms()?;
        let backoff = self.backoffs.get(&slot.sequence).copied();
        Some(backoff.unwrap_or(from_head))
    }

    /// Removes the timer of an entry that has just left the state `from`.
    #[inline(never)]
    pub(crate) fn stop(
        &mut self,
        queue: QueueId,
        slot: &mut Slot,
        from: State,
        turn: &mut Turn<'_>,
    ) {
        let sequence = slot.sequence;
        let level = slot.packed.level();

        if from == State::Available
            && let Some(at_ms) = slot.packed.head().expires_ms()
        {
            self.expiring.remove(&Timer::new(at_ms, sequence, level));
        } else if from == State::Scheduled
            && let Some(at_ms) = self.delay_end(slot)
        {
            self.delayed.remove(&Timer::new(at_ms, sequence, level));
            slot.packed.set_delayed(false);
            if self.backoffs.remove(&sequence).is_some() && slot.packed.persistent() {
                turn.batch.push(backoff::record(queue, sequence, None));
            }
        }
    }

    pub(crate) fn add_delay(&mut self, timer: Timer, turn: &Turn<'_>) {
        self.set_time(turn);
        self.delayed.insert(timer);
    }

    /// Starts the expiry timer of a ready entry whose delay, if it had one, is over.
    pub(crate) fn watch_expiry(
        &mut self,
        entries: &mut Entries,
        level: u8,
        place: Place,
        turn: &Turn<'_>,
    ) {
        let has_expiry_queue = entries.policy().expiry.is_some();
        let Slot { sequence, packed } = entries.slot_mut(level, place);
        packed.set_delayed(false);

        if has_expiry_queue && let Some(at_ms) = packed.head().expires_ms() {
            self.set_time(turn);
            self.expiring.insert(Timer::new(at_ms, *sequence, level));
        }
    }

    /// Keeps a new entry from expiring until [`Timers::start_deferred`] finds that no consumer
    /// waits for it.
    pub(crate) fn defer_expiry(&mut self, level: u8, sequence: Sequence) {
        self.deferred.push_back((level, sequence));
    }

    #[inline]
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Starts the deferred timers, except those of the first `awaited` entries. Returns false if
    /// `work` ran out.
    pub(crate) fn start_deferred(
        &mut self,
        entries: &mut Entries,
        awaited: u64,
        work: &mut u32,
        turn: &Turn<'_>,
    ) -> bool {
        // Forget the leading entries that have been delivered or removed.
        while let Some(&(level, sequence)) = self.deferred.front()
            && find_ready(entries, level, sequence).is_none()
        {
            self.deferred.pop_front();
        }

        // Consumers take the oldest entries, so start the timers from the newest on.
        while self.deferred.len() as u64 > awaited {
            if *work == 0 {
                return false;
            }
            *work -= 1;

            if let Some((level, sequence)) = self.deferred.pop_back()
                && let Some(place) = find_ready(entries, level, sequence)
            {
                self.watch_expiry(entries, level, place, turn);
            }
        }
        true
    }

    /// Returns the time of the commit from which an entry's time to live counts, if the `stored`
    /// head was written before that commit and must be corrected.
    pub(crate) fn commit_time(
        &self,
        entries: &Entries,
        sequence: Sequence,
        stored: &Head,
    ) -> Option<u64> {
        if stored.persistent() && entries.ttl_starts_when_ready(stored) {
            self.commits.time_of(sequence)
        } else {
            None
        }
    }

    /// Restores the time of a commit, and corrects the entries that are in memory.
    pub(crate) fn recover_commit(
        &mut self,
        entries: &mut Entries,
        commit: Commit,
        turn: &Turn<'_>,
    ) {
        self.commits.recover(commit);

        for sequence in commit.first..commit.end {
            let Some((level, place, _)) = entries.find_live(sequence) else {
                continue;
            };
            let head = entries.slot(level, place).packed.head();
            let Some(at_ms) = self.commit_time(entries, sequence, &head) else {
                continue;
            };

            entries.slot_mut(level, place).packed.restart_ttl(at_ms);
            // Replace a running expiry timer by one for the new time.
            if let Some(old_ms) = head.expires_ms()
                && self.expiring.remove(&Timer::new(old_ms, sequence, level))
            {
                self.watch_expiry(entries, level, place, turn);
            }
        }
    }

    /// Returns a timer that has run out. Call it only if [`Timers::is_due`].
    ///
    /// An expiry timer is removed here. The others are removed when their entry or page changes.
    pub(crate) fn take_due(&mut self, turn: &Turn<'_>) -> Option<(TimerKind, Timer)> {
        let due = |timers: &SortedSet<Timer>| {
            timers
                .first()
                .copied()
                .filter(|timer| timer.at_ms <= turn.broker_ms)
        };
        match (due(&self.delayed), due(&self.pages)) {
            (Some(timer), _) => Some((TimerKind::Delay, timer)),
            (None, Some(timer)) => Some((TimerKind::Page, timer)),
            (None, None) => Some((TimerKind::Expiry, self.expiring.pop_first()?)),
        }
    }

    pub(crate) fn next_due_ms(&self, entries: &Entries) -> Option<u64> {
        let pages = entries
            .lists()
            .flat_map(|list| list.pages.summaries())
            .filter(|page| page.delayed > 0);
        pages
            .map(|page| page.first_due_ms)
            .chain(self.delayed.first().map(|timer| timer.at_ms))
            .min()
    }

    pub(crate) fn due_ms(&self, entries: &Entries, level: u8, sequence: Sequence) -> Option<u64> {
        let slot = entries.slot_at(level, sequence)?;
        if slot.packed.state() != State::Scheduled {
            return None;
        }
        self.delay_end(slot)
    }

    /// Returns how many bodies to load at `from`, up to `max`: the longest run that stays within
    /// [`MAX_READ_AMPLIFICATION`]. Entries that become due in random order would otherwise cost a
    /// full load each.
    pub(crate) fn load_count(&self, entries: &Entries, level: u8, from: Sequence, max: u32) -> u32 {
        if !self.has_delayed() {
            return max;
        }

        let live = entries.list(level).from(from).filter(|slot| slot.is_live());
        let mut needed = 0;
        let mut useful = 1;
        for (count, slot) in (1..=max).zip(live) {
            let is_needed_soon = self
                .delay_end(slot)
                .is_none_or(|due_ms| due_ms <= self.now_ms + LOAD_AHEAD_MS);
            if is_needed_soon {
                needed += 1;
                if count <= needed * MAX_READ_AMPLIFICATION {
                    useful = count;
                }
            }
        }
        useful
    }

    /// Checks the timers against the entries. `relocating` counts the entries that are scheduled
    /// without a timer, because they are on their way to other queues.
    pub(crate) fn audit(
        &self,
        entries: &Entries,
        pager: &Pager,
        relocating: usize,
    ) -> Result<(), &'static str> {
        let is_current =
            |timer: &Timer| self.due_ms(entries, timer.level, timer.sequence) == Some(timer.at_ms);
        let scheduled = (self.delayed.len() + relocating) as u64 + Pager::delayed(entries);
        let backoff_timers = self
            .delayed
            .iter()
            .filter(|timer| self.backoffs.contains_key(&timer.sequence));
        let resident_backoffs = self
            .backoffs
            .keys()
            .filter(|sequence| !pager.contains(**sequence));
        if !self.delayed.iter().all(is_current)
            || scheduled != entries.counts().of(State::Scheduled)
            || backoff_timers.count() != resident_backoffs.count()
        {
            return Err("scheduled entries and their timers differ");
        }

        let is_valid = |timer: &Timer| {
            let Some(Slot { packed, .. }) = entries.slot_at(timer.level, timer.sequence) else {
                return false;
            };
            packed.state() == State::Available && packed.head().expires_ms() == Some(timer.at_ms)
        };
        if self.expiring.iter().all(is_valid) {
            Ok(())
        } else {
            Err("an expiry timer has no ready entry")
        }
    }
}

fn find_ready(entries: &Entries, level: u8, sequence: Sequence) -> Option<Place> {
    entries
        .find(level, sequence)
        .filter(|place| entries.slot(level, *place).packed.state() == State::Available)
}
