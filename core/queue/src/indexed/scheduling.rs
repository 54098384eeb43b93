//! Starts and runs the timers of entries: delays, back-offs and expiry.

use super::IndexedEntries;
use crate::backlog::Sparing;
use crate::entry::{Event, State};
use crate::input::Turn;
use crate::list::{List, Place};
use crate::timers::{Backoff, Commit, Timer, TimerKind, Timers};
use packhorse_model::{HeadFlags, Sequence};
use packhorse_store::Meta;

impl IndexedEntries {
    /// Returns the broker time at which the next delay or back-off ends. Visits every page.
    pub fn next_due_ms(&self) -> Option<u64> {
        self.timers.next_due_ms(&self.base)
    }

    /// Returns the broker time at which an entry's delay or back-off ends, or `None` if it waits
    /// for neither.
    pub fn due_ms(&self, level: u8, sequence: Sequence) -> Option<u64> {
        self.timers.due_ms(&self.base, level, sequence)
    }

    /// Restores a redelivery delay, after all entries, branches and lanes.
    pub fn recover_backoff(&mut self, backoff: Backoff, turn: &mut Turn<'_>) {
        let sequence = backoff.entry.sequence;
        self.end_delay(sequence, turn);
        if let Some((timer, place)) =
            self.timers
                .recover_backoff(&self.base, &mut self.pager, backoff, turn)
        {
            self.schedule_retry(timer, place, turn);
        } else if self.is_paged(sequence) {
            // Only the entry's page says whether it has a group.
            self.hold_group(sequence);
        }
    }

    /// Returns the timers of the entries.
    #[inline]
    pub fn timers(&self) -> &Timers {
        &self.timers
    }

    /// Keeps the present entries from expiring or becoming due, for the rest of this run. The queue
    /// must have no consumers.
    pub fn stop_timers(&mut self) {
        if let Some(timers) = self.timers.allocated() {
            timers.stop_all();
        }
    }

    pub(crate) fn set_timer_clock(&mut self, turn: &Turn<'_>) {
        self.timers.set_time(turn);
    }

    /// Handles one timer that has run out. Returns an entry that has expired, which the caller must
    /// remove.
    pub(crate) fn run_next_timer(&mut self, turn: &mut Turn<'_>) -> Option<(u8, Sequence)> {
        let (kind, timer) = self.timers.take_due(turn)?;
        let Timer {
            sequence, level, ..
        } = timer;

        match kind {
            TimerKind::Delay => {
                let place = self
                    .base
                    .find(level, sequence)
                    .expect("a scheduled entry is in its list");
                self.transition_or_panic(level, place, Event::Due, turn);
            }
            TimerKind::Page => self.paging().on_page_timer(level, sequence, turn),
            TimerKind::Expiry => return Some((level, sequence)),
        }
        None
    }

    /// Schedules an entry that has just become ready if it is not due yet, and otherwise watches
    /// its expiry time.
    #[inline(never)]
    pub(crate) fn start_timers(&mut self, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        if !self.base.runs_timers() {
            return;
        }

        let place = self
            .base
            .find(level, sequence)
            .expect("a ready entry is in its list");
        let head = self.base.slot(level, place).packed.head();
        if let Some(due_ms) = head.due_ms()
            && due_ms > turn.broker_ms
        {
            return self.schedule(Timer::new(due_ms, sequence, level), place, turn);
        }
        self.timers.watch_expiry(&mut self.base, level, place, turn);
    }

    /// Returns whether an entry that becomes ready from the state `from` may be one that a consumer has
    /// been waiting for. A transfer to another node can fail while that node's consumer waits.
    #[inline]
    pub(super) fn may_be_awaited(&self, from: State) -> bool {
        from == State::Staged
            || (from == State::Moving && self.base.awaited_elsewhere(Sparing::FromExpiry) > 0)
    }

    /// Starts the timers of an entry that is ready for the first time.
    ///
    /// If a consumer is waiting for the entry, a time to live that starts now is not enforced yet.
    /// Otherwise a very short one would expire the entry before its delivery.
    #[inline(never)]
    pub(super) fn start_first_timers(
        &mut self,
        level: u8,
        sequence: Sequence,
        turn: &mut Turn<'_>,
    ) {
        let remote_demand = self.base.awaited_elsewhere(Sparing::FromExpiry);
        let demand = self.consumers.max_demand().saturating_add(remote_demand);
        let is_awaited = self.base.counts().of(State::Available) <= demand
            && self.base.runs_timers()
            && self.base.slot_at(level, sequence).is_some_and(|slot| {
                let head = slot.packed.head();
                head.due_ms().is_none() && self.base.ttl_starts_when_ready(&head)
            });

        if is_awaited {
            self.timers.defer_expiry(level, sequence);
        } else {
            self.start_timers(level, sequence, turn);
        }
    }

    /// Starts the deferred expiry timers, except for the `awaited` entries for which consumers have
    /// credit. Returns false if `work` ran out.
    pub(crate) fn start_deferred_expiry(
        &mut self,
        awaited: u64,
        work: &mut u32,
        turn: &Turn<'_>,
    ) -> bool {
        if !self.timers.has_deferred() {
            return true;
        }
        self.timers
            .start_deferred(&mut self.base, awaited, work, turn)
    }

    /// Stores the time of a commit in this turn's batch, and deletes the times that no entry needs.
    /// `first_drawn` is the lowest sequence number that a commit in progress may still add.
    pub(crate) fn store_commit_time(
        &mut self,
        commit: Commit,
        first_drawn: Sequence,
        turn: &mut Turn<'_>,
    ) {
        let floor = self
            .base
            .lists()
            .filter_map(List::floor)
            .fold(first_drawn, Sequence::min);
        self.timers
            .commits
            .store(self.base.id(), commit, floor, turn.batch);
    }

    /// Restores the stored time of a commit, from which its messages' time to live counts. Call it
    /// after all entries are recovered.
    pub fn recover_commit_time(&mut self, meta: &Meta, turn: &Turn<'_>) {
        if let Some(commit) = Commit::decode(meta) {
            self.timers.recover_commit(&mut self.base, commit, turn);
        }
    }

    /// Hides a ready entry until `timer` runs out.
    fn schedule(&mut self, timer: Timer, place: Place, turn: &mut Turn<'_>) {
        let level = timer.level;
        self.base.slot_mut(level, place).packed.set_delayed(true);
        self.transition_or_panic(level, place, Event::Delay, turn);
        self.timers.add_delay(timer, turn);
    }

    /// Hides an entry until the end of its back-off, together with the later entries of its group.
    fn schedule_retry(&mut self, timer: Timer, place: Place, turn: &mut Turn<'_>) {
        let flags = self.base.slot(timer.level, place).packed.head().flags;
        self.schedule(timer, place, turn);
        if flags.has(HeadFlags::GROUPED) {
            self.hold_group(timer.sequence);
        }
    }

    /// Makes the group of an entry wait for the decision on the prepared branch that has settled it.
    /// The group's consumer may leave long before that.
    pub(crate) fn hold_group_in_doubt(&mut self, level: u8, sequence: Sequence) {
        let slot = self.base.slot_at(level, sequence);
        if slot.is_some_and(|slot| slot.packed.head().flags.has(HeadFlags::GROUPED)) {
            self.hold_group(sequence);
        }
    }

    fn hold_group(&mut self, sequence: Sequence) {
        let matcher = self.matching.require_matcher(&self.base, &self.consumers);
        matcher.begin_hold(sequence);
    }

    /// Makes an entry ready now if it waits for a delay or back-off.
    ///
    /// Recovery needs this for an entry that a branch or lane has taken. That entry was due before
    /// the restart, whatever the clock says now.
    pub(crate) fn end_delay(&mut self, sequence: Sequence, turn: &mut Turn<'_>) {
        if let Some((level, place, _)) = self.base.find_live(sequence)
            && self.due_ms(level, sequence).is_some()
        {
            self.transition_or_panic(level, place, Event::Due, turn);
        }
    }

    /// Starts the timers of an entry that is ready again after a failed delivery.
    #[cold]
    pub(super) fn back_off(&mut self, level: u8, place: Place, turn: &mut Turn<'_>) {
        let slot = *self.base.slot(level, place);
        let is_rejected = self.history(slot.packed.history).excused_rejections > 0;
        match self.timers.begin_backoff(&self.base, &slot, turn) {
            // The consumer has given the message up, so its group need not wait for it.
            Some(due_ms) if is_rejected => {
                self.schedule(Timer::new(due_ms, slot.sequence, level), place, turn)
            }
            Some(due_ms) => {
                self.schedule_retry(Timer::new(due_ms, slot.sequence, level), place, turn)
            }
            None => self.start_timers(level, slot.sequence, turn),
        }
    }

    /// Returns whether a non-persistent entry in memory waits for a delay or a back-off. Looks at
    /// all delayed entries in memory.
    pub fn has_delayed_non_persistent(&self) -> bool {
        let mut cursor = Timer::default();
        while let Some((sequence, level)) = self.timers().delayed_below(Sequence::MAX, &mut cursor)
        {
            let place = self
                .find(level, sequence)
                .expect("a scheduled entry is in its list");
            if !self.slot(level, place).packed.persistent() {
                return true;
            }
            cursor.sequence += 1;
        }
        false
    }
}
