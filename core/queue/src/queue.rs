//! The queue as a value: what it consists of, the way in for entries, and the one place where an entry's state changes.
//!
//! Must not know: protocols, shards, where bodies are. Outcomes are in `settle`, dead letters in `relocate`, dispatch,
//! loads and everything done in slices in `dispatch`, limits in `limits`, operators' work in `purge` and `moves`.

use crate::browse::Browsers;
use crate::consumers::{ConsumerId, Consumers, Leaving};
use crate::counts::Stats;
use crate::duplicates::{Duplicates, IdBounds, Known};
use crate::entries::{Change, Entries, Setting};
use crate::entry::{Event, State};
use crate::exclusions::Exclusions;
use crate::footprint::{Lazy, Rare};
use crate::input::{Answer, Effect, Enqueue, Input, Turn};
use crate::lanes::Lanes;
use crate::list::{List, Place};
use crate::marks::Marks;
use crate::marks::SingleMarks;
use crate::matching::Matcher;
use crate::options::ConsumerOptions;
use crate::paging::Pager;
use crate::relocate::Retries;
use crate::slot::Slot;
use crate::suspects::Suspects;
use crate::timers::Timers;
use crate::transactions::Transactions;
use alloc::boxed::Box;
use core::ops::{Deref, DerefMut};
use packhorse_model::{QueueId, QueueName, QueueSettings, Seed, Sequence};
use packhorse_store::{Op, RecoveredEntry, Ticket};

/// A queue.
#[derive(Debug)]
pub struct Queue {
    pub(crate) entries: Entries,
    /// An operator has paused delivery.
    pub(crate) paused: bool,
    pub(crate) consumers: Lazy<Consumers>,
    pub(crate) exclusions: Lazy<Exclusions>,
    pub(crate) matcher: Option<Box<Matcher>>,
    pub(crate) pager: Option<Box<Pager>>,
    pub(crate) seed: Seed,
    pub(crate) marks: Lazy<Marks>,
    pub(crate) single_marks: Option<Box<SingleMarks>>,
    pub(crate) suspects: Lazy<Suspects>,
    pub(crate) transactions: Lazy<Transactions>,
    pub(crate) duplicates: Lazy<Duplicates>,
    pub(crate) rare: Lazy<Rare>,
    pub(crate) retries: Lazy<Retries>,
    pub(crate) timers: Lazy<Timers>,
    /// The dead-letter queue had no room the last time it was asked.
    pub(crate) dead_letter_queue_full: bool,
    pub(crate) browsers: Lazy<Browsers>,
    pub(crate) lanes: Lazy<Lanes>,
    /// There is something to do in a dispatch beside giving entries to consumers: one look for all of it.
    pub(crate) has_pending_work: bool,
}

impl Deref for Queue {
    type Target = Entries;

    #[inline(always)]
    fn deref(&self) -> &Entries {
        &self.entries
    }
}

impl DerefMut for Queue {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Entries {
        &mut self.entries
    }
}

impl Queue {
    /// A queue without entries. Numbers from `next` on may be drawn, up to `reserved`; both are durable with the queue.
    /// `dead_letters`: attempt limits do not apply and nothing is moved on to another dead-letter queue.
    pub fn new(
        id: QueueId,
        name: QueueName,
        settings: QueueSettings,
        next: Sequence,
        reserved: Sequence,
        dead_letters: bool,
    ) -> Queue {
        let mut queue = Queue {
            entries: Entries::new(id, name, settings, next, reserved),
            paused: false,
            consumers: Lazy::default(),
            exclusions: Lazy::default(),
            matcher: None,
            pager: None,
            seed: Seed::default(),
            marks: Lazy::default(),
            single_marks: None,
            suspects: Lazy::default(),
            transactions: Lazy::default(),
            duplicates: Lazy::default(),
            rare: Lazy::default(),
            retries: Lazy::default(),
            timers: Lazy::default(),
            dead_letter_queue_full: false,
            browsers: Lazy::default(),
            lanes: Lazy::default(),
            has_pending_work: false,
        };
        queue.configure(Setting::DeadLetters(dead_letters));
        queue
    }

    /// Returns the queue's id. Unlike [`Entries::id`], it can be named as the path `Queue::id`.
    #[inline]
    pub fn id(&self) -> QueueId {
        self.entries.id()
    }

    /// Returns the queue's name.
    #[inline]
    pub fn name(&self) -> &QueueName {
        self.entries.name()
    }

    /// Says that it has become a dead-letter queue, or no longer is one.
    pub fn set_dead_letters(&mut self, dead_letters: bool) {
        self.configure(Setting::DeadLetters(dead_letters));
        self.configure_matching();
    }

    /// Takes in what happened.
    pub fn handle(&mut self, input: Input<'_>, turn: &mut Turn<'_>, out: &mut alloc::vec::Vec<Effect>) -> Answer {
        match input {
            Input::Enqueue(message) => return Answer::Entered(self.enqueue(message, turn)),
            Input::Durable { up_to } => {
                self.on_durable(up_to, turn);
                if self.transactions.awaits().is_some() {
                    self.parts_durable(up_to, turn, out);
                }
            }
            Input::Subscribe { consumer, pre_settled } => {
                let index = self.consumers.add(consumer, pre_settled);
                self.add_member(consumer, index, ConsumerOptions::default());
            }
            Input::Browse { consumer } => self.browse(consumer),
            Input::Unsubscribe { consumer, lost } => {
                if !self.browser_leaves(consumer) {
                    self.consumers.leave(consumer, Leaving { lost, oldest_is_back: false });
                    self.remove_member(consumer);
                }
            }
            Input::Evict { consumer } => {
                if !self.browser_leaves(consumer) {
                    // Only a lost consumer's oldest delivery uses an attempt, so none counts as the oldest here.
                    self.consumers.leave(consumer, Leaving { lost: true, oldest_is_back: true });
                    self.remove_member(consumer);
                }
            }
            Input::Credit { consumer, limit } => {
                if !self.browser_credit(consumer, limit) {
                    self.consumers.set_limit(consumer, limit);
                    self.expect_credit(consumer, 0);
                }
            }
            Input::Settle { key, outcome } => return Answer::Settled(self.settle(key, outcome, turn, out)),
            Input::Retain { consumer } => self.begin_retaining(consumer),
            Input::Redelivered { key } => self.count_redelivery(key, turn),
            Input::Expire { key } => self.expire_delivery(key, turn, out),
            Input::Unreadable { key } => return Answer::Settled(self.unreadable(key, turn, out)),
            Input::Loaded { buffer, loaded } => self.on_loaded(buffer, loaded, turn, out),
            Input::Recovered(entry) => self.on_recovered(*entry, turn),
            Input::Reserve { head, content, stored, deliveries, overlay } => {
                return Answer::Entered(self.entries.reserve(head, content, stored, deliveries, overlay, turn));
            }
            Input::Arrived { level, sequence } => self.on_arrived(level, sequence, Event::Durable, turn),
            Input::Abandon { level, sequence } => self.on_arrived(level, sequence, Event::Abandon, turn),
            Input::Relocate { key, to, stored } => return Answer::Settled(self.relocate(key, to, stored, turn)),
            Input::RelocateFailed { key } => self.postpone(key, turn),
            Input::Purge { token } => self.begin_purge(token),
            Input::Move { token, limit, strip_ttl } => self.begin_move(token, limit, strip_ttl),
            Input::StageEnqueue { txn, head, content, identity } => {
                return Answer::Settled(self.stage_enqueue(txn, head, content, identity, turn, out));
            }
            Input::StageSettle { txn, key, outcome } => {
                return Answer::Settled(self.stage_settle(txn, key, outcome, turn, out));
            }
            Input::StageAccept { txn, keys } => return Answer::Settled(self.stage_accept(txn, keys, turn, out)),
            Input::StageRefused { txn } => self.stage_refused(txn, turn, out),
            Input::StageDuplicate { txn, identity, bytes } => self.stage_duplicate(txn, &identity, bytes, turn, out),
            Input::Gather { txn, operations, purpose } => self.gather(txn, operations, purpose, turn, out),
            Input::Apply { txn, operations, resolution, buffers } => {
                self.apply(txn, operations, resolution, buffers, turn);
            }
            Input::DropRefused { txn, operations } => {
                return Answer::Settled(self.drop_refused(txn, operations, turn));
            }
            Input::OpenProducer { producer, lowest, next } => {
                return Answer::Floor(self.duplicates.open_producer(self.entries.id(), producer, lowest, next, turn));
            }
            Input::Look { identity, txn } => {
                let known = self.duplicates.look_up(&identity, txn, turn.broker_ms);
                // A duplicate in a transaction counts at the commit.
                if known == Known::Stored && txn.is_none() {
                    self.entries.counts_mut().duplicates += 1;
                }
                return Answer::Known(known);
            }
            Input::Identify { identity, persistent } => {
                self.duplicates.identify(self.entries.id(), &identity, persistent, turn)
            }
            Input::RecoveredId(id, at_ms) => self.duplicates.recover_id(id, at_ms),
            Input::RecoveredProducer(producer) => self.duplicates.recover_producer(*producer),
            Input::RecoveredOp(op) => self.recovered_op(*op, turn),
            Input::Delete => {
                self.discard_files(out);
                self.delete_backoffs(turn);
                if self.entries.is_registered() {
                    turn.batch.push(Op::QueueDelete { id: self.entries.id() });
                }
            }
            Input::Settings(settings) => {
                self.configure(Setting::Own(settings.clone()));
                turn.batch.push(Op::QueueChange { id: self.entries.id(), settings });
            }
        }
        Answer::Nothing
    }

    /// The lowest ticket whose durability this queue waits for.
    pub fn awaits(&self) -> Option<Ticket> {
        [self.entries.awaited_ticket(), self.marks.awaits(), self.transactions.awaits()].into_iter().flatten().min()
    }

    /// Whether it waits for any: the same question, and cheaper, for it is asked after each message.
    #[inline]
    pub fn waits(&self) -> bool {
        self.entries.awaits_any_ticket() || self.marks.awaits().is_some() || self.transactions.awaits().is_some()
    }

    /// The monotonic time, µs, at which [`Queue::dispatch`] has something to do even if nothing else happens.
    pub fn next_deadline(&self) -> Option<u64> {
        [self.suspects.next_deadline(), self.retries.next_deadline(), self.timers.next_deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Its figures.
    pub fn stats(&self) -> Stats {
        let lists = || self.entries.lists();
        // A delayed entry has no age yet, and may stand before older ones.
        let ready = lists().filter(|_| self.timers.has_delayed()).filter_map(List::peek_ready);
        let paged = lists().filter_map(|list| list.pages.arrived_ms());
        let oldest = lists().filter_map(|l| l.live().find(|s| s.packed.state() != State::Staged)).chain(ready);
        let (prepared_in, prepared_out) = self.prepared_counts();
        Stats {
            prepared_in,
            prepared_out,
            consumers: (self.consumers.len() + self.browsers.len()) as u64,
            credit: self.consumers.credit() + self.browsers.credit(),
            oldest_arrived_ms: oldest.map(|s| s.packed.arrived_ms).chain(paged).min(),
            ..self.entries.counts().with_totals().stats()
        }
    }

    /// The number of ready entries.
    pub fn ready(&self) -> u64 {
        self.entries.counts().of(State::Available)
    }

    /// The number of consumers and the sum of their credit, without browsers.
    pub fn consumer_demand(&self) -> (u64, u64) {
        (self.consumers.len() as u64, self.consumers.credit())
    }

    /// Credit that a consumer has left.
    pub fn credit_of(&self, consumer: ConsumerId) -> u64 {
        match self.consumers.index(consumer) {
            Some(index) => self.consumers.get(index).credit(),
            None => self.browsers.credit_of(consumer),
        }
    }

    /// Whether nothing is ready, or about to be loaded or returned, that this consumer could get: a drain is complete.
    pub fn quiet_for(&self, consumer: ConsumerId) -> bool {
        if self.consumers.leaving().is_some()
            || !self.transactions.ending.is_empty()
            || self.may_supersede()
            || self.has_due_pages()
        {
            return false;
        }
        if self.entries.counts().of(State::Available) == 0 || self.paused && self.consumers.index(consumer).is_some() {
            return true;
        }
        let Some(index) = self.consumers.index(consumer) else { return self.browsers.quiet(consumer) };
        if let Some(matcher) = self.matcher.as_ref().filter(|_| self.is_matching()) {
            return matcher.is_quiet_for(consumer);
        }
        let Some(below) = &self.consumers.get(index).refused_below else { return false };
        (0..10).zip(**below).all(|(level, below)| {
            let Some(list) = self.entries.reader().list(level) else { return true };
            let refused = |s| self.exclusions.contains(consumer, level, s);
            !list.unrestricted_ready() && list.restricted_from(below).all(refused)
        })
    }

    /// The ready entry with the lowest number, of whatever level. If it may be paged, asks for the page and returns `None`.
    pub(crate) fn oldest_ready(&mut self) -> Option<(u8, Sequence, Place)> {
        let mut oldest: Option<(u8, Sequence, Place)> = None;
        for level in 0..10u8 {
            let first = self.entries.try_list_mut(level).and_then(|list| list.first_ready(&mut 0, |_| true));
            if let Some((sequence, place)) = first
                && oldest.is_none_or(|(_, before, _)| sequence < before)
            {
                oldest = Some((level, sequence, place));
            }
        }
        if let Some((barrier, level)) = self.first_barrier()
            && oldest.is_none_or(|(_, sequence, _)| barrier < sequence)
        {
            self.pager().want(level, barrier);
            return None;
        }
        oldest
    }

    /// The lowest number that may belong to a paged, ready entry, and its level.
    pub(crate) fn first_barrier(&self) -> Option<(Sequence, u8)> {
        self.pager.as_ref()?;
        (0..10).filter_map(|level| Some((self.entries.reader().list(level)?.pages.barrier()?, level))).min()
    }

    fn enqueue(&mut self, message: Enqueue, turn: &mut Turn<'_>) -> Sequence {
        let slot = self.entries.append(message, turn);
        if slot.packed.state() == State::Available {
            self.index_new(&slot, turn);
        }
        if slot.packed.persistent()
            && self.ready() == 0
            && self.consumers.credit() > 0
            && slot.packed.head().due_ms().is_none()
        {
            self.mark(slot.sequence, turn);
        }
        slot.sequence
    }

    /// Sees to it that the range of `sequence` is marked; true if the mark is in this turn's batch.
    pub(crate) fn mark(&mut self, sequence: Sequence, turn: &mut Turn<'_>) -> bool {
        self.mark_many(sequence, self.consumers.credit(), turn)
    }

    pub(crate) fn mark_many(&mut self, sequence: Sequence, soon: u64, turn: &mut Turn<'_>) -> bool {
        let floor = self.entries.lists().filter_map(List::floor).min().unwrap_or(sequence);
        let soon = self.entries.counts().of(State::Available).min(soon);
        self.marks.write(self.entries.id(), sequence, soon, floor, turn)
    }

    /// Whether a ready entry that nobody has seen may be taken out, by an operator or for lack of room. What is behind it goes on before that is
    /// durable, and a crash can bring it back: then it must be marked as what was given out is. Otherwise its range is marked first, and others if
    /// so many more are to go `soon`.
    pub(crate) fn may_leave(
        &mut self,
        level: u8,
        sequence: Sequence,
        place: Place,
        soon: u64,
        turn: &mut Turn<'_>,
    ) -> bool {
        let slot = self.entries.slot(level, place);
        let was_delivered = self.entries.history_of(slot).is_some_and(|history| history.deliveries > 0);
        if was_delivered || !slot.packed.persistent() || self.marks.cover(sequence) {
            return true;
        }
        if self.mark_many(sequence, soon, turn) {
            turn.batch.require_flush();
        }
        false
    }

    pub(crate) fn on_arrived(&mut self, level: u8, sequence: Sequence, event: Event, turn: &mut Turn<'_>) {
        // Only a reservation may be ended so: what waits for a flush of its own has a ticket.
        if let Some(place) = self.entries.find(level, sequence)
            && self.entries.slot(level, place).packed.state() == State::Staged
        {
            self.transition_or_panic(level, place, event, turn);
        }
    }

    pub(crate) fn on_durable(&mut self, up_to: Ticket, turn: &mut Turn<'_>) {
        self.entries.set_durable(up_to);
        if let Some(marks) = self.marks.allocated() {
            marks.durable(up_to);
        }
        self.show_staged(|ticket| ticket <= up_to, turn);
        while let Some((level, place)) = self.entries.pop_held() {
            // It came home over a lane.
            if self.entries.slot(level, place).packed.state() == State::Staged {
                self.transition_or_panic(level, place, Event::Durable, turn);
            }
            if self.entries.slot(level, place).sequence < self.suspects.below {
                self.mark_durable(place, level, turn);
            }
        }
    }

    fn on_recovered(&mut self, mut entry: RecoveredEntry, turn: &mut Turn<'_>) {
        let letter = entry.overlay.as_mut().filter(|overlay| overlay.leaves()).and_then(|o| o.dead_letter.take());
        let blame = entry.suspect;
        let Slot { sequence, packed } = self.entries.recover(entry);
        let level = packed.level();
        if let Some(blame) = blame {
            self.recovered_suspect(level, sequence, packed.history, blame);
        }
        self.on_ready(level, sequence, packed.head().flags);
        if let Some(letter) = letter {
            self.resume_dead_letter(level, sequence, *letter, turn);
        } else if packed.is_timed() {
            self.start_timers(level, sequence, turn);
        }
    }

    /// What [`Queue::has_pending_work`] must say.
    pub(crate) fn compute_pending_work(&self) -> bool {
        let ending = !self.transactions.ending.is_empty();
        ending
            || self.entries.drops()
            || !self.rare.purges.is_empty()
            || !self.rare.moves.is_empty()
            || self.browsers.len() > 0
            || self.keeps_last_values()
    }

    /// Checks the queue against its invariants by looking at every entry; a sentence if one is broken. For tests and
    /// simulations.
    pub fn audit(&self) -> Result<(), &'static str> {
        let mut counted = [0u64; State::ALL.len()];
        self.audit_pages()?;
        let ((paged, bytes), delayed) = (self.paged(), self.paged_delayed());
        (counted[State::Available as usize], counted[State::Scheduled as usize]) = (paged - delayed, delayed);
        counted[State::Staged as usize] += self.audit_parts()?;
        if self.waits() != self.awaits().is_some() {
            return Err("whether it waits is not what it waits for");
        }
        self.entries.audit_counts(counted, bytes)?;
        if self.has_pending_work != self.compute_pending_work() {
            return Err("what is to be done in a dispatch is not known");
        }
        let pending = self.rare.relocating.keys().filter_map(|(level, s)| self.entries.slot_at(*level, *s));
        if self.rare.relocating_bytes != pending.map(|slot| slot.packed.length()).sum::<u64>() {
            return Err("the bytes on their way to other queues are miscounted");
        }
        self.audit_lanes()?;
        self.audit_timers()?;
        self.consumers.audit()
    }

    /// Sets how many duplicate ids the queue remembers, and for how long.
    pub fn remember_ids(&mut self, bounds: IdBounds) {
        if bounds != self.duplicates.id_bounds() {
            self.duplicates.set_id_bounds(bounds);
        }
    }

    /// Returns how many duplicate ids are known at this broker time, in milliseconds.
    pub fn ids_known(&mut self, now_ms: u64) -> usize {
        self.duplicates.allocated().map_or(0, |duplicates| duplicates.ids_known(now_ms))
    }

    /// Forgets the older half of the duplicate ids.
    pub fn forget_half_of_ids(&mut self) {
        self.duplicates.allocated().into_iter().for_each(Duplicates::forget_half_of_ids);
    }

    pub(crate) fn configure(&mut self, setting: Setting) {
        self.entries.configure(setting);
        self.has_pending_work = self.compute_pending_work();
    }

    /// Applies `event` to an entry, and updates every index. The caller has checked that the event fits the state.
    pub(crate) fn transition_or_panic(&mut self, level: u8, place: Place, event: Event, turn: &mut Turn<'_>) {
        let change = self.entries.apply(level, place, event, &mut self.timers, turn);
        let Change { sequence, flags, .. } = change;
        if change.is_held && self.consumers.credit() > 0 {
            turn.batch.require_flush();
        }
        if change.from == State::Available
            && let Some(matcher) = &mut self.matcher
        {
            matcher.on_unready(level, sequence, flags);
        }
        match change.to {
            State::Available => {
                self.on_ready(level, sequence, flags);
                if change.is_restricted {
                    self.consumers.look_again(level, sequence, |id| self.exclusions.contains(id, level, sequence));
                }
                if change.owes_backoff {
                    self.back_off(level, place, turn);
                } else if change.is_timed {
                    self.start_timers(level, sequence, turn);
                }
            }
            State::Gone if change.is_restricted => self.exclusions.remove_entry(level, sequence),
            _ => {}
        }
    }

    /// Adds an entry to the indexes that has entered its list as ready.
    #[inline(always)]
    pub(crate) fn index_new(&mut self, &Slot { sequence, ref packed }: &Slot, turn: &mut Turn<'_>) {
        self.on_ready(packed.level(), sequence, packed.head().flags);
        if packed.is_timed() {
            self.start_timers(packed.level(), sequence, turn);
        }
    }

    /// Makes the entries ready that wait for a ticket which `is_due`.
    #[inline(always)]
    pub(crate) fn show_staged(&mut self, is_due: impl Fn(Ticket) -> bool, turn: &mut Turn<'_>) {
        let mut rest = self.entries.level_bits();
        while rest != 0 {
            let level = rest.trailing_zeros() as u8;
            rest &= rest - 1;
            while let Some(place) = self.entries.pop_staged(level, &is_due) {
                self.transition_or_panic(level, place, Event::Durable, turn);
            }
        }
    }
}
