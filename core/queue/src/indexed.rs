//! The entries together with the indexes that must follow each change of state: timers, matcher,
//! pager, and the consumers' positions.
//!
//! Each index has private state and borrows the entries. This layer calls them in the right order.

mod loading;
mod ready;
mod scheduling;

pub(crate) use ready::Preferred;

use crate::backlog::Sparing;
use crate::consumers::{ConsumerId, Consumers};
use crate::counts::PackedCounts;
use crate::discard::DiscardReason;
use crate::entries::{Change, Entries, HIGHEST_LEVEL, Setting};
use crate::entry::{Event, State};
use crate::exclusions::Exclusions;
use crate::footprint::Lazy;
use crate::history::{Histories, History};
use crate::input::{Effect, Turn};
use crate::inspect::EntryView;
use crate::list::{List, Place};
use crate::matching::{Contents, Matcher, Matching, Scan};
use crate::options::ConsumerOptions;
use crate::paging::Pager;
use crate::retention::Remover;
use crate::slot::{Flag, Slot};
use crate::timers::Timers;
use alloc::vec::Vec;
use packhorse_model::{Policy, QueueId, ReturnCause, Sequence};
use packhorse_store::{Op, RecoveredEntry, Ticket};

/// Maximum entries per load of bodies.
pub(crate) const LOAD_COUNT: u32 = 256;
/// Maximum bytes per load of bodies.
pub(crate) const LOAD_BYTES: u32 = 256 << 10;

/// The estimated memory of a history with its overlay.
const HISTORY_BYTES: u64 = 192;
/// The estimated memory of a timer.
const TIMER_BYTES: u64 = 48;
/// The estimated memory of one entry in a matcher's indexes.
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

    /// Returns whether any message group has an owner or a ready message.
    pub fn has_groups(&self) -> bool {
        self.matching.has_groups()
    }

    /// Returns whether each consumer searches for its next message, as selectors, groups and
    /// consumer priorities require. Otherwise consumers take turns for the first message.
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

        // Each level is sorted, so merge them by always taking the lowest first entry.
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

    /// Makes the entries of earlier batches ready without waiting for their flush, so that a busy
    /// topic catches up with its publishers.
    ///
    /// No consumer sees a persistent message too early: its copies in the subscriptions are written
    /// in a later batch, and wait for that flush.
    pub fn release_submitted(&mut self, turn: &mut Turn<'_>) {
        let current = turn.ticket;
        self.release_staged(|ticket| ticket < current, turn);
    }

    /// Estimates the memory of the entries and their indexes, without bodies.
    #[inline]
    pub fn index_bytes(&self) -> u64 {
        let mut entry_bytes = size_of::<Slot>() as u64;
        if self.matching.has_matcher() {
            entry_bytes += MATCHER_BYTES;
        }

        // A paged entry is estimated at half a byte.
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
        self.transition_inlined(level, place, event, turn);
    }

    /// As [`Self::transition_or_panic`], for the events that every message passes. With a constant
    /// `event`, the compiler drops the work of all other transitions.
    #[inline(always)]
    pub(crate) fn transition_inlined(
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
        // A consumer may want the entry, which cannot be delivered until its record is durable.
        if change.is_held && self.consumers.credit() > 0 {
            turn.batch.require_flush();
        }

        if change.from == State::Available {
            if level == HIGHEST_LEVEL {
                self.base.untrack_top_priority(sequence);
            }
            if let Some(matcher) = self.matching.matcher_mut() {
                matcher.on_unready(level, sequence, flags);
            }
        } else if matches!(change.from, State::Scheduled | State::Removing)
            && let Some(matcher) = self.matching.matcher_mut()
        {
            matcher.end_hold(sequence);
        }

        match change.to {
            State::Available => {
                self.base.track_top_priority(level, sequence);
                self.matching
                    .on_ready(&self.base, &self.consumers, level, sequence, flags);
                if change.is_restricted {
                    self.consumers.rewind_refusals(level, sequence, |id| {
                        self.exclusions.contains(id, level, sequence)
                    });
                }

                if change.owes_backoff {
                    self.back_off(level, place, turn);
                } else if change.is_timed && self.may_be_awaited(change.from) {
                    self.start_first_timers(level, sequence, turn);
                } else if change.is_timed {
                    self.start_timers(level, sequence, turn);
                }
            }
            State::Gone if change.is_restricted => self.exclusions.remove_entry(level, sequence),
            _ => {}
        }
    }

    /// Removes an acquired entry that is in no consumer's chain.
    pub(crate) fn acknowledge(&mut self, level: u8, place: Place, turn: &mut Turn<'_>) {
        self.transition_inlined(level, place, Event::Acknowledge, turn);
    }

    /// Indexes an entry that has entered its list as ready.
    #[inline(always)]
    pub(crate) fn index_new(&mut self, slot: &Slot, turn: &mut Turn<'_>) {
        let Slot {
            sequence,
            ref packed,
        } = *slot;
        self.base.may_have_non_persistent |= !packed.persistent();
        self.base.track_top_priority(packed.level(), sequence);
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

    /// Makes the staged entries ready whose ticket `is_due` accepts.
    #[inline(never)]
    pub(crate) fn release_staged(&mut self, is_due: impl Fn(Ticket) -> bool, turn: &mut Turn<'_>) {
        let mut remaining_levels = self.base.level_bits();
        while remaining_levels != 0 {
            let level = remaining_levels.trailing_zeros() as u8;
            remaining_levels &= remaining_levels - 1;
            while let Some(place) = self.base.pop_staged(level, &is_due) {
                self.transition_inlined(level, place, Event::Durable, turn);
            }
        }
    }

    /// Removes an entry that nobody holds.
    pub(crate) fn discard(
        &mut self,
        level: u8,
        place: Place,
        reason: DiscardReason,
        remover: &Remover,
        turn: &mut Turn<'_>,
    ) {
        self.base
            .retain_discarded(level, place, reason, remover, turn);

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

    /// Adds an entry from before this start. The caller starts its timers or resumes its
    /// relocation.
    pub(crate) fn recover_entry(&mut self, entry: RecoveredEntry) -> Slot {
        let slot @ Slot { sequence, packed } = self.base.recover(entry);
        self.base.track_top_priority(packed.level(), sequence);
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
        // `unstage_copy` and `release_copy` do nothing unless the entry is a reserved copy.
        if event == Event::Abandon {
            self.base.unstage_copy(level, sequence, turn);
        }

        // A copy becomes ready behind the entries before it, and any other reserved entry at once.
        // The caller must not pass an entry that waits for its own flush, which is staged too.
        let waits_in_line = self.base.release_copy(level, sequence);
        if !waits_in_line
            && let Some(place) = self.base.find(level, sequence)
            && self.base.slot(level, place).packed.state() == State::Staged
        {
            self.transition_or_panic(level, place, event, turn);
        }

        // The entries that were staged behind a copy may be ready now.
        let durable = self.base.durable();
        self.release_staged(|ticket| ticket <= durable, turn);
    }

    // Consumers.

    /// Returns the consumers, without browsers.
    #[inline]
    pub fn consumers(&self) -> &Consumers {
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

    pub(crate) fn unsubscribe(&mut self, id: ConsumerId, cause: ReturnCause) {
        self.consumers.leave(id, cause);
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

    // Matching.

    #[inline]
    pub(crate) fn matching(&self) -> &Matching {
        &self.matching
    }

    #[inline]
    pub(crate) fn matching_mut(&mut self) -> &mut Matching {
        &mut self.matching
    }

    /// Borrows the matching state mutably, with the entries and consumers that it reads.
    pub(crate) fn split_matching(&mut self) -> (&mut Matching, &Entries, &Consumers) {
        (&mut self.matching, &self.base, &self.consumers)
    }

    /// Returns whether consumers on other nodes get every ready message of a last-value queue, even
    /// a superseded one, because they were waiting before it arrived.
    pub(crate) fn sends_superseded_to_peers(&self) -> bool {
        self.base.awaited_elsewhere(Sparing::FromLimits) > 0
            && self.matching().delivers_superseded()
    }

    /// Returns whether superseded messages must be removed before any message leaves.
    pub(crate) fn awaits_superseding(&self) -> bool {
        self.matching().may_supersede()
            && !self.policy().keeps_superseded
            && !self.sends_superseded_to_peers()
    }

    /// Borrows the matcher, if there is one, with a reader of message fields that is limited to
    /// `steps`.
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

    // Upkeep.

    /// Changes a setting or a role, and adapts the matcher to it.
    pub(crate) fn configure(&mut self, setting: Setting) {
        let affects_matching = matches!(setting, Setting::Policy(_) | Setting::DeadLetters(_));
        self.base.configure(setting);
        if affects_matching {
            self.matching.configure(&self.base, &self.consumers);
        }
    }

    /// Writes the records that delete the queue's back-offs and commit times.
    pub(crate) fn delete_stored_times(&self, turn: &mut Turn<'_>) {
        self.timers.delete_backoffs(&self.base, turn);
        self.timers.commits.delete_all(self.id(), turn.batch);
    }

    /// Writes the records that delete the queue, its back-offs and its commit times.
    pub(crate) fn delete_from_store(&self, turn: &mut Turn<'_>) {
        let id = self.id();
        self.delete_stored_times(turn);

        if self.base.is_registered() {
            turn.batch.push(Op::QueueDelete { id });
        }
    }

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

    /// Checks the entries and every index. `staged` counts the messages of transactions, which are
    /// in no list yet. `relocating` counts the entries that are scheduled without a timer.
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

    /// Returns how fast a consumer works, at this broker time.
    pub fn pace_of(&self, consumer: ConsumerId, now_ms: u64) -> Option<crate::Pace> {
        self.consumers()
            .pace_of(consumer, self.base.histories(), now_ms)
    }
}
