//! The entries together with the indexes that must follow each change of state: timers, matcher,
//! pager, and the consumers' positions.
//!
//! Each index has private state and borrows the entries. This layer calls them in the right order.

use crate::consumers::{ConsumerId, Consumers, Leaving};
use crate::counts::PackedCounts;
use crate::discard::DiscardReason;
use crate::entries::{Change, Entries};
use crate::entry::{Event, State};
use crate::exclusions::Exclusions;
use crate::footprint::Lazy;
use crate::history::{Histories, History};
use crate::input::{Effect, Turn};
use crate::inspect::EntryView;
use crate::list::{List, Place};
use crate::matching::{Contents, Matcher, Matching, Scan};
use crate::options::ConsumerOptions;
use crate::paging::{Pager, Paging};
use crate::slot::{Flag, Slot};
use crate::timers::{Backoff, Commit, Timer, TimerKind, Timers};
use alloc::vec::Vec;
use packhorse_model::{Content, Head, Policy, QueueId, Sequence};
use packhorse_store::{Load, Loaded, Meta, RecoveredEntry, RecoveredPage, Ticket};

/// Maximum entries per load of bodies.
pub(crate) const LOAD_COUNT: u32 = 256;
/// Maximum bytes per load of bodies.
pub(crate) const LOAD_BYTES: u32 = 256 << 10;

/// Estimates of a history with its overlay, and of an entry's share of timers and of a matcher's
/// indexes.
const HISTORY_BYTES: u64 = 192;
const TIMER_BYTES: u64 = 48;
const MATCHER_BYTES: u64 = 96;

/// The [`Entries`] of a queue with everything that finds them: by consumer, by time, by selector
/// and by page.
#[derive(Debug)]
pub struct IndexedEntries {
    /// Change the state of an entry only through [`IndexedEntries::transition_or_panic`], so that
    /// the indexes follow.
    pub(crate) base: Entries,
    consumers: Lazy<Consumers>,
    exclusions: Lazy<Exclusions>,
    timers: Lazy<Timers>,
    matching: Matching,
    pager: Lazy<Pager>,
}

impl IndexedEntries {
    pub(crate) fn new(entries: Entries) -> IndexedEntries {
        IndexedEntries {
            base: entries,
            consumers: Lazy::default(),
            exclusions: Lazy::default(),
            timers: Lazy::default(),
            matching: Matching::default(),
            pager: Lazy::default(),
        }
    }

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
        self.end_delay(backoff.entry.sequence, turn);
        if let Some((timer, place)) =
            self.timers
                .recover_backoff(&self.base, &mut self.pager, backoff, turn)
        {
            self.schedule(timer, place, turn);
        }
    }

    /// Returns the number of entries that only the store has, and the length of their contents.
    pub fn paged(&self) -> (u64, u64) {
        self.pager.totals()
    }

    /// Returns the number of ready and scheduled entries in memory, which is what a
    /// [`crate::Window`] limits.
    #[inline]
    pub fn resident(&self) -> u64 {
        self.pager.resident(&self.base)
    }

    /// Returns the first paged entry at or above `from`. Methods that list or name entries see only
    /// resident ones.
    pub fn first_paged(&self, from: Sequence) -> Option<Sequence> {
        self.pager.first_from(from)
    }

    /// Returns whether only the store has this entry.
    pub fn is_paged(&self, sequence: Sequence) -> bool {
        self.pager.contains(sequence)
    }

    /// Loads entries, and keeps them in memory until [`IndexedEntries::unpin`].
    pub fn pin(&mut self, token: u64, sequences: impl IntoIterator<Item = Sequence>) {
        for sequence in sequences {
            self.pager.pin(token, sequence);
        }
    }

    /// Releases the entries that were pinned with this token.
    pub fn unpin(&mut self, token: u64) {
        if let Some(pager) = self.pager.allocated() {
            pager.unpin(token);
        }
    }

    /// Returns whether a pinned entry may not be loaded yet.
    pub fn is_loading_pins(&self) -> bool {
        self.pager.has_needed()
    }

    /// Returns the number of entries in memory, in any state, and the bytes of their bodies.
    pub fn unpaged(&self) -> (u64, u64) {
        let (count, bytes) = self.base.counts().live();
        let (paged_count, paged_bytes) = self.paged();
        (count - paged_count, bytes - paged_bytes)
    }

    /// Restores entries that stay in the store.
    pub fn recover_page(&mut self, page: RecoveredPage, turn: &Turn<'_>) {
        self.recover_joined_page(page, 0, turn);
    }

    /// As [`Self::recover_page`], but joins pages without timers that have at most `joined` entries
    /// together.
    pub fn recover_joined_page(&mut self, page: RecoveredPage, joined: u64, turn: &Turn<'_>) {
        self.paging().recover_page(page, joined, turn);
    }

    /// Returns whether a group has an owner or a ready message.
    pub fn has_groups(&self) -> bool {
        self.matching.has_groups()
    }

    /// Returns whether consumers are matched with messages, rather than taking turns for the first
    /// one.
    #[inline]
    pub fn is_matching(&self) -> bool {
        self.matching.is_matching(&self.exclusions)
    }

    /// Returns the resident entries of all priorities in sequence order, beginning at `from`.
    pub fn entries(&self, from: Sequence) -> impl Iterator<Item = EntryView<'_>> {
        let is_live = |slot: &&Slot| slot.is_live();
        let mut levels: Vec<_> = self
            .base
            .lists()
            .map(|list| list.from(from).filter(is_live).peekable())
            .collect();

        core::iter::from_fn(move || {
            let fronts = levels
                .iter_mut()
                .filter_map(|slots| Some((slots.peek()?.sequence, slots)));
            let (_, earliest) = fronts.min_by_key(|(sequence, _)| *sequence)?;
            let slot = earliest.next()?;
            Some(EntryView::new(&self.base, &self.consumers, slot))
        })
    }

    /// Returns the entry with this sequence number, unless it is gone or paged.
    pub fn entry(&self, sequence: Sequence) -> Option<EntryView<'_>> {
        let (level, place, _) = self.base.find_live(sequence)?;
        Some(EntryView::new(
            &self.base,
            &self.consumers,
            self.base.slot(level, place),
        ))
    }

    /// Returns the lowest sequence number among the ready entries, or a lower bound if that entry
    /// may be paged.
    pub fn first_ready(&mut self) -> Option<Sequence> {
        self.oldest_ready()
            .map(|(_, sequence, _)| sequence)
            .or(self.first_barrier().map(|(barrier, _)| barrier))
    }

    /// Returns when the oldest unsettled delivery began, in milliseconds of broker time. Visits
    /// every consumer.
    pub fn oldest_acquired_ms(&self) -> Option<u64> {
        self.consumers
            .oldest_delivery(self.base.histories())
            .map(|history| history.acquired_ms)
    }

    /// Returns the entry that has been unsettled for the longest time. Visits every consumer.
    pub fn longest_held(&self) -> Option<EntryView<'_>> {
        let oldest = self.consumers.oldest_delivery(self.base.histories())?;
        self.entry(oldest.sequence)
    }

    /// Returns the broker time at which the oldest entry that is not staged arrived.
    pub(crate) fn oldest_arrived_ms(&self) -> Option<u64> {
        let oldest_in = |list: &List| {
            let first = list
                .live()
                .find(|slot| slot.packed.state() != State::Staged);
            // A delayed entry has no age yet, and may precede older ones.
            let first_ready = if self.timers.has_delayed() {
                list.peek_ready()
            } else {
                None
            };

            let resident = first.into_iter().chain(first_ready);
            resident
                .map(|slot| slot.packed.arrived_ms)
                .chain(list.pages.arrived_ms())
                .min()
        };
        self.base.lists().filter_map(oldest_in).min()
    }

    /// Returns the attached consumers, without browsers.
    pub fn consumer_ids(&self) -> impl Iterator<Item = ConsumerId> {
        self.consumers.attached().map(|consumer| consumer.id)
    }

    /// Returns whether a consumer has asked not to get an entry again.
    pub fn has_refused(&self, consumer: ConsumerId, entry: &EntryView<'_>) -> bool {
        self.exclusions
            .contains(consumer, entry.head.level(), entry.sequence)
    }

    /// The number of consumers and the sum of their credit, without browsers.
    pub fn consumer_demand(&self) -> (u64, u64) {
        (self.consumers.len() as u64, self.consumers.credit())
    }

    /// Returns the number of ready entries if consumers have refused them all or take only some,
    /// and otherwise 0.
    pub fn unwanted(&self) -> u64 {
        if self.matching.is_selective(&self.exclusions)
            || (self.consumers.credit() > 0 && !self.has_deliverable())
        {
            self.base.counts().of(State::Available)
        } else {
            0
        }
    }

    /// Makes the entries of earlier batches ready without waiting for their flush. That is safe
    /// because their persistent copies wait for a later one, and it lets a busy topic catch up with
    /// its publishers.
    pub fn release_submitted(&mut self, turn: &mut Turn<'_>) {
        let current = turn.ticket;
        self.show_staged(|ticket| ticket < current, turn);
    }

    /// Returns the oldest ready entry. If its body is not resident, requests that and returns
    /// `None`.
    pub fn next_to_pass_on(
        &mut self,
        turn: &Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Option<(Sequence, Head, Content)> {
        let (level, sequence, place) = self.oldest_ready()?;
        let packed = self.base.slot(level, place).packed;
        if !packed.resident(turn.oldest_resident) {
            self.load(level, sequence, out);
            return None;
        }

        self.load_ahead(level, sequence, turn.oldest_resident, out);
        Some((sequence, packed.head(), packed.content()))
    }

    /// Removes the entry that [`IndexedEntries::next_to_pass_on`] returned. Its copies must be in
    /// the turn's batch already.
    pub fn remove_passed_on(&mut self, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        let place = self
            .base
            .find(level, sequence)
            .expect("a ready entry is in its list");
        self.transition_or_panic(level, place, Event::Purge, turn);
        // The message lives on in its copies. The caller reports one that has none.
        self.base.counts_mut().unreported -= 1;
    }

    /// Estimates the memory of the entries and their indexes, without bodies.
    #[inline]
    pub fn index_bytes(&self) -> u64 {
        let mut entry_bytes = size_of::<Slot>() as u64;
        if self.matching.has_matcher() {
            entry_bytes += MATCHER_BYTES;
        }

        let (paged, _) = self.paged();
        (self.base.counts().live_count() - paged) * entry_bytes
            + paged / 2
            + self.matching.paged_key_bytes()
            + self.base.histories().len() as u64 * HISTORY_BYTES
            + self.timers.len() as u64 * TIMER_BYTES
    }

    // Shorthands for the lookups that every owner needs.

    #[inline(always)]
    pub(crate) fn id(&self) -> QueueId {
        self.base.id()
    }

    #[inline(always)]
    pub(crate) fn policy(&self) -> &Policy {
        self.base.policy()
    }

    #[inline(always)]
    pub(crate) fn counts(&self) -> &PackedCounts {
        self.base.counts()
    }

    #[inline(always)]
    pub(crate) fn counts_mut(&mut self) -> &mut PackedCounts {
        self.base.counts_mut()
    }

    #[inline(always)]
    pub(crate) fn slot(&self, level: u8, place: Place) -> &Slot {
        self.base.slot(level, place)
    }

    #[inline(always)]
    pub(crate) fn slot_mut(&mut self, level: u8, place: Place) -> &mut Slot {
        self.base.slot_mut(level, place)
    }

    #[inline(always)]
    pub(crate) fn find(&self, level: u8, sequence: Sequence) -> Option<Place> {
        self.base.find(level, sequence)
    }

    #[inline(always)]
    pub(crate) fn find_live(&self, sequence: Sequence) -> Option<(u8, Place, State)> {
        self.base.find_live(sequence)
    }

    #[inline(always)]
    pub(crate) fn history(&self, index: u32) -> &History {
        self.base.histories().get(index)
    }

    #[inline(always)]
    pub(crate) fn history_mut(&mut self, index: u32) -> &mut History {
        self.base.histories_mut().get_mut(index)
    }

    // Transitions.

    /// Applies `event` to an entry, and updates every index. The caller has checked that the event
    /// fits the state.
    pub(crate) fn transition_or_panic(
        &mut self,
        level: u8,
        place: Place,
        event: Event,
        turn: &mut Turn<'_>,
    ) {
        let change = self.base.apply(level, place, event, &mut self.timers, turn);
        let Change {
            sequence, flags, ..
        } = change;
        if change.is_held && self.consumers.credit() > 0 {
            turn.batch.require_flush();
        }

        if change.from == State::Available
            && let Some(matcher) = self.matching.matcher_mut()
        {
            matcher.on_unready(level, sequence, flags);
        }

        match change.to {
            State::Available => {
                self.matching
                    .on_ready(&self.base, &self.consumers, level, sequence, flags);
                if change.is_restricted {
                    self.consumers.look_again(level, sequence, |id| {
                        self.exclusions.contains(id, level, sequence)
                    });
                }

                if change.owes_backoff {
                    self.back_off(level, place, turn);
                } else if change.is_timed && change.from == State::Staged {
                    self.start_first_timers(level, sequence, turn);
                } else if change.is_timed {
                    self.start_timers(level, sequence, turn);
                }
            }
            State::Gone if change.is_restricted => self.exclusions.remove_entry(level, sequence),
            _ => {}
        }
    }

    /// Indexes an entry that has entered its list as ready.
    #[inline(always)]
    pub(crate) fn index_new(&mut self, slot: &Slot, turn: &mut Turn<'_>) {
        let Slot {
            sequence,
            ref packed,
        } = *slot;
        self.matching.on_ready(
            &self.base,
            &self.consumers,
            packed.level(),
            sequence,
            packed.head().flags,
        );
        if packed.is_timed() {
            self.start_first_timers(packed.level(), sequence, turn);
        }
    }

    /// Makes the entries ready that wait for a ticket which `is_due`.
    #[inline(always)]
    pub(crate) fn show_staged(&mut self, is_due: impl Fn(Ticket) -> bool, turn: &mut Turn<'_>) {
        let mut rest = self.base.level_bits();
        while rest != 0 {
            let level = rest.trailing_zeros() as u8;
            rest &= rest - 1;
            while let Some(place) = self.base.pop_staged(level, &is_due) {
                self.transition_or_panic(level, place, Event::Durable, turn);
            }
        }
    }

    /// Removes an entry that nobody holds.
    pub(crate) fn discard(
        &mut self,
        level: u8,
        place: Place,
        reason: DiscardReason,
        turn: &mut Turn<'_>,
    ) {
        let event = if reason == DiscardReason::Expired {
            Event::Discard
        } else {
            Event::Purge
        };

        let sequence = self.base.slot(level, place).sequence;
        self.transition_or_panic(level, place, event, turn);
        self.base.on_discarded(level, sequence, reason);
    }

    /// Marks an entry whose body cannot be read as damaged, and reports it.
    pub(crate) fn set_aside(
        &mut self,
        level: u8,
        place: Place,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        let sequence = self.base.slot(level, place).sequence;
        self.transition_or_panic(level, place, Event::Damage, turn);
        self.base.on_damaged(level, sequence);
        out.push(Effect::Damaged { level, sequence });
    }

    /// Adds an entry from before this start. The caller starts its timers, or sends it on its way.
    pub(crate) fn recover_entry(&mut self, entry: RecoveredEntry) -> Slot {
        let slot @ Slot { sequence, packed } = self.base.recover(entry);
        self.matching.on_ready(
            &self.base,
            &self.consumers,
            packed.level(),
            sequence,
            packed.head().flags,
        );
        slot
    }

    /// Ends a reservation with [`Event::Durable`] or [`Event::Abandon`].
    pub(crate) fn end_reservation(
        &mut self,
        level: u8,
        sequence: Sequence,
        event: Event,
        turn: &mut Turn<'_>,
    ) {
        // The caller must not pass an entry that waits for its own flush, which is staged too.
        if let Some(place) = self.base.find(level, sequence)
            && self.base.slot(level, place).packed.state() == State::Staged
        {
            self.transition_or_panic(level, place, event, turn);
        }
    }

    // Ready entries.

    /// The ready entry with the lowest number, of whatever level. If it may be paged, asks for the
    /// page and returns `None`.
    pub(crate) fn oldest_ready(&mut self) -> Option<(u8, Sequence, Place)> {
        let mut oldest: Option<(u8, Sequence, Place)> = None;
        for level in 0..10u8 {
            let first = self
                .base
                .try_list_mut(level)
                .and_then(|list| list.first_ready(&mut 0, |_| true));
            if let Some((sequence, place)) = first
                && oldest.is_none_or(|(_, before, _)| sequence < before)
            {
                oldest = Some((level, sequence, place));
            }
        }

        if let Some((barrier, level)) = self.first_barrier()
            && oldest.is_none_or(|(_, sequence, _)| barrier < sequence)
        {
            self.pager.want(level, barrier);
            return None;
        }
        oldest
    }

    /// Returns the priority level and the place of the entry that a full queue drops. That is the
    /// oldest, but in a queue of AMQP 0-9-1 the next to be delivered, as in RabbitMQ. If it may be
    /// paged, asks for the page and returns `None`.
    pub(crate) fn next_to_drop(&mut self) -> Option<(u8, Place)> {
        if self.base.policy().queue_type.is_none() {
            return self.oldest_ready().map(|(level, _, place)| (level, place));
        }
        if let Some(returned) = self.base.first_returned() {
            return Some(returned);
        }

        for level in (0..10u8).rev() {
            let Some(list) = self.base.try_list_mut(level) else {
                continue;
            };
            if let Some((_, place)) = list.first_ready(&mut 0, |_| true) {
                return Some((level, place));
            }
            if let Some(barrier) = list.pages.barrier() {
                self.pager.want(level, barrier);
                return None;
            }
        }
        None
    }

    /// The lowest number that may belong to a paged, ready entry, and its level.
    pub(crate) fn first_barrier(&self) -> Option<(Sequence, u8)> {
        self.pager.if_allocated()?;
        (0..10)
            .filter_map(|level| Some((self.base.reader().list(level)?.pages.barrier()?, level)))
            .min()
    }

    /// Returns whether an entry is ready that some consumer with credit is not known to have
    /// refused.
    #[inline]
    pub(crate) fn has_deliverable(&self) -> bool {
        self.base.counts().of(State::Available) > 0
            && (!self.consumers.all_refuse() || self.base.lists().any(List::unrestricted_ready))
    }

    /// Returns the first ready entry of a level that a consumer may get.
    #[inline]
    pub(crate) fn candidate(&mut self, index: u32, level: u8) -> Option<(Sequence, Place)> {
        let list = self
            .base
            .try_list_mut(level)
            .filter(|list| list.ready() > 0)?;
        self.consumers
            .first_ready(index, level, list, &self.exclusions)
    }

    /// Returns whether no ready entry is left for a consumer.
    pub(crate) fn has_nothing_for(&self, id: ConsumerId, index: u32) -> bool {
        if self.is_matching() {
            return self.matching.is_quiet_for(id);
        }
        let Some(below) = &self.consumers.get(index).refused_below else {
            return false;
        };

        (0..10).zip(**below).all(|(level, below)| {
            let Some(list) = self.base.reader().list(level) else {
                return true;
            };
            !list.unrestricted_ready()
                && list
                    .restricted_from(below)
                    .all(|sequence| self.exclusions.contains(id, level, sequence))
        })
    }

    // Consumers.

    #[inline]
    pub(crate) fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    #[inline]
    pub(crate) fn consumers_mut(&mut self) -> &mut Consumers {
        &mut self.consumers
    }

    #[inline]
    pub(crate) fn split_consumers(&mut self) -> (&mut Consumers, &mut Histories) {
        (&mut self.consumers, self.base.histories_mut())
    }

    pub(crate) fn subscribe(&mut self, id: ConsumerId, pre_settled: bool) {
        let index = self.consumers.add(id, pre_settled);
        self.matching
            .add_member(&self.base, id, index, ConsumerOptions::default());
    }

    pub(crate) fn set_options(&mut self, id: ConsumerId, index: u32, options: ConsumerOptions) {
        self.matching.require_matcher(&self.base, &self.consumers);
        self.matching.remove_member(&self.base, id);
        self.matching.add_member(&self.base, id, index, options);
    }

    pub(crate) fn unsubscribe(&mut self, id: ConsumerId, leaving: Leaving) {
        self.consumers.leave(id, leaving);
        self.matching.remove_member(&self.base, id);
    }

    pub(crate) fn has_exclusions(&self) -> bool {
        !self.exclusions.is_empty()
    }

    /// Prevents a consumer from getting an entry again that it is about to return.
    pub(crate) fn exclude(&mut self, consumer: u32, level: u8, place: Place) {
        let slot = self.base.slot_mut(level, place);
        slot.packed.set(Flag::Restricted, true);
        self.exclusions
            .add(self.consumers.get(consumer).id, level, slot.sequence);
        self.consumers.track_refusals(consumer);
    }

    /// Forgets one exclusion of a consumer that has left. Returns whether there was one.
    pub(crate) fn forget_exclusion(&mut self, id: ConsumerId) -> bool {
        self.exclusions.forget_one_of(id)
    }

    // Timers.

    #[inline]
    pub(crate) fn timers(&self) -> &Timers {
        &self.timers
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
        if let Some(due_ms) = head.due_ms().filter(|due_ms| *due_ms > turn.broker_ms) {
            return self.schedule(Timer::new(due_ms, sequence, level), place, turn);
        }
        self.timers.watch_expiry(&mut self.base, level, place, turn);
    }

    /// As [`IndexedEntries::start_timers`], for a new entry. It does not expire while a consumer is
    /// waiting for it.
    #[inline(never)]
    fn start_first_timers(&mut self, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        let demand = self
            .consumers
            .max_demand()
            .saturating_add(self.base.peer_credit().into());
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

    /// See [`Timers::start_deferred`].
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

    /// Stores the time of a commit in this turn's batch. No running commit has drawn numbers below
    /// `first_drawn`.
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

    /// Restores a keyed value of the kind `CommitTime`, after all entries.
    pub fn recover_commit_time(&mut self, meta: &Meta, turn: &Turn<'_>) {
        if let Some(commit) = Commit::decode(meta) {
            self.timers.recover_commit(&mut self.base, commit, turn);
        }
    }

    fn schedule(&mut self, timer: Timer, place: Place, turn: &mut Turn<'_>) {
        let level = timer.level;
        self.base.slot_mut(level, place).packed.set_delayed(true);
        self.transition_or_panic(level, place, Event::Delay, turn);
        self.timers.add_delay(timer, turn);
    }

    /// Ends the delay of a recovered entry that a branch or lane holds. It was due before, whatever
    /// the clock says now.
    pub(crate) fn end_delay(&mut self, sequence: Sequence, turn: &mut Turn<'_>) {
        if let Some((level, place, _)) = self.base.find_live(sequence)
            && self.due_ms(level, sequence).is_some()
        {
            self.transition_or_panic(level, place, Event::Due, turn);
        }
    }

    /// Starts the timers of an entry that is ready again after a failed delivery.
    #[cold]
    fn back_off(&mut self, level: u8, place: Place, turn: &mut Turn<'_>) {
        let slot = *self.base.slot(level, place);
        match self.timers.begin_backoff(&self.base, &slot, turn) {
            Some(due_ms) => self.schedule(Timer::new(due_ms, slot.sequence, level), place, turn),
            None => self.start_timers(level, slot.sequence, turn),
        }
    }

    // Matching.

    #[inline]
    pub(crate) fn matching(&self) -> &Matching {
        &self.matching
    }

    #[inline]
    pub(crate) fn matching_mut(&mut self) -> &mut Matching {
        &mut self.matching
    }

    pub(crate) fn split_matching(&mut self) -> (&mut Matching, &Entries, &Consumers) {
        (&mut self.matching, &self.base, &self.consumers)
    }

    /// Returns whether consumers on other nodes were waiting before the ready values arrived, and
    /// so get all of them.
    pub(crate) fn passes_values_to_peers(&self) -> bool {
        self.base.peer_credit() > 0 && self.matching().passes_values()
    }

    /// Returns whether superseded messages must be removed before any message leaves.
    pub(crate) fn awaits_superseding(&self) -> bool {
        self.matching().may_supersede() && !self.passes_values_to_peers()
    }

    pub(crate) fn scan<'a>(
        &'a mut self,
        contents: &'a mut dyn Contents,
        oldest_resident: u64,
        steps: &'a mut u32,
    ) -> (Option<&'a mut Matcher>, Scan<'a>) {
        let IndexedEntries {
            base: entries,
            exclusions,
            matching,
            pager,
            ..
        } = self;
        let queue = entries.id();
        let seed = matching.seed();
        let (entries, examined) = entries.counting_reader();

        let scan = Scan {
            queue,
            seed,
            exclusions,
            entries,
            contents,
            steps,
            oldest_resident,
            pager,
            examined,
        };
        (matching.matcher_mut(), scan)
    }

    // Pages and bodies.

    #[inline]
    pub(crate) fn has_pager(&self) -> bool {
        self.pager.if_allocated().is_some()
    }

    pub(crate) fn has_due_pages(&self) -> bool {
        self.pager.has_due_pages()
    }

    pub(crate) fn paging(&mut self) -> Paging<'_> {
        Paging {
            pager: &mut self.pager,
            entries: &mut self.base,
            timers: &mut self.timers,
            matching: &mut self.matching,
            consumers: &self.consumers,
        }
    }

    /// Asks for the page that covers a position.
    pub(crate) fn want_page(&mut self, level: u8, sequence: Sequence) {
        self.pager.want(level, sequence);
    }

    /// Asks for a page that begins below `below`. Returns whether there is one.
    pub(crate) fn want_page_below(&mut self, below: Sequence) -> bool {
        let Some(pager) = self.pager.allocated() else {
            return false;
        };

        let firsts = self
            .base
            .lists()
            .filter_map(|list| list.pages.summaries().next());
        if let Some((first, level)) = firsts.map(|page| (page.first, page.level)).min()
            && first < below
        {
            pager.want(level, first);
            return true;
        }
        false
    }

    /// The pager, if the queue has one.
    pub(crate) fn pager_mut(&mut self) -> Option<&mut Pager> {
        self.pager.allocated()
    }

    /// Asks for the bodies from a ready or acquired entry on, or first for its page.
    pub(crate) fn load(&mut self, level: u8, from: Sequence, out: &mut Vec<Effect>) {
        if self.base.is_loading(level) {
            return;
        }

        let mut count = LOAD_COUNT;
        if let Some(pager) = self.pager.allocated() {
            let Some(resident) = pager.resident_run(&mut self.base, level, from, count) else {
                return;
            };
            count = resident;
        }

        let count = self.timers.useful_load(&self.base, level, from, count);
        let load = Load {
            queue: self.base.id(),
            level,
            from,
            count,
            bytes: LOAD_BYTES,
        };
        self.base.begin_load(load);
        out.push(Effect::Load(load));
    }

    /// Requests the next bodies once half of the latest load has been delivered.
    #[inline(always)]
    pub(crate) fn load_ahead(
        &mut self,
        level: u8,
        given: Sequence,
        oldest_resident: u64,
        out: &mut Vec<Effect>,
    ) {
        if let Some(from) = self.base.take_read_ahead(level, given, oldest_resident) {
            self.load(level, from, out);
        }
    }

    /// Handles [`crate::Input::Loaded`]. Calls `skip` with each acquired entry whose body cannot be
    /// read.
    pub(crate) fn on_loaded(
        &mut self,
        buffer: u64,
        loaded: &Loaded,
        mut skip: impl FnMut(Sequence),
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) {
        let level = loaded.load.level;
        let from = loaded.load.from;
        self.base.end_load(loaded);
        if let Some(matcher) = self.matching.matcher_mut() {
            matcher.on_loaded(Some(loaded.load));
        }
        if let Some(pager) = self.pager.allocated() {
            pager.read_ahead(&mut self.base, level, from);
        }

        // An unreadable entry is set aside. One that a consumer holds has been read before, and
        // stays with it.
        let oldest_resident = turn.oldest_resident;
        let mut on_unreadable = |entries: &mut IndexedEntries, place| {
            let slot = entries.slot(level, place);
            match slot.packed.state() {
                _ if slot.packed.resident(oldest_resident) => {}
                State::Available => entries.set_aside(level, place, turn, out),
                State::Scheduled
                    if slot.sequence == from && entries.due_ms(level, from).is_some() =>
                {
                    entries.end_delay(from, turn);
                    entries.set_aside(level, place, turn, out);
                }
                State::Acquired | State::Moving => skip(slot.sequence),
                _ => {}
            }
        };

        for body in &loaded.bodies {
            // The entry may have been removed during the load.
            let Some(place) = self.base.find(level, body.sequence) else {
                continue;
            };
            match body.range {
                Some((offset, length)) => {
                    let packed = &mut self.base.slot_mut(level, place).packed;
                    if !packed.resident(oldest_resident) {
                        packed.place(buffer, offset, length);
                    }
                }
                None => on_unreadable(self, place),
            }
        }

        if loaded
            .bodies
            .first()
            .is_none_or(|body| body.sequence != from)
            && let Some(place) = self.base.find(level, from)
            && !self.base.volatile_pending()
        {
            // The store does not have the requested entry.
            on_unreadable(self, place);
        }
    }

    // Upkeep.

    /// Frees the memory that is kept for reuse. Returns whether the queue has no entries and no
    /// pager.
    pub(crate) fn release_memory(&mut self) -> bool {
        let is_empty = self.base.counts().live_count() == 0 && !self.has_pager();
        self.base.release_memory(is_empty);

        self.consumers
            .release_if(|consumers| consumers.len() == 0 && consumers.leaving().is_none());
        self.exclusions
            .release_if(|exclusions| exclusions.is_empty());
        self.timers.release_if(|timers| {
            timers.commits.is_empty()
                && (is_empty || (timers.is_unused() && !self.pager.has_overdue_pages()))
        });
        if let Some(pager) = self.pager.allocated() {
            pager.shrink_to_fit();
        }
        is_empty
    }

    /// Checks the entries and every index. Transactions have `staged` entries that are in no list
    /// yet, and `relocating` entries are scheduled without a timer.
    pub(crate) fn audit_indexes(&self, staged: u64, relocating: usize) -> Result<(), &'static str> {
        self.pager.audit(&self.base)?;
        let (paged, bytes) = self.paged();
        let delayed = Pager::delayed(&self.base);

        let mut counted = [0; State::ALL.len()];
        counted[State::Staged as usize] = staged;
        counted[State::Available as usize] = paged - delayed;
        counted[State::Scheduled as usize] = delayed;

        self.base.audit_counts(counted, bytes)?;
        self.timers.audit(&self.base, &self.pager, relocating)?;
        self.consumers.audit()
    }
}
