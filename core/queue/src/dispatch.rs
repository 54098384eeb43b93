//! Dispatch: who gets what next, and everything else that a queue does in slices.
//!
//! Must not know: how a delivery travels. Consumers with credit take turns, one entry each; runs of up to 32 only when more is
//! ready than all their credit. Only entries whose body is in memory are given; where that is not so for the first one that
//! a consumer should get, the consumer waits: no later entry overtakes it, and no entry is acquired while it is being read.

use crate::entry::{Event, State};
use crate::history::NONE;
use crate::input::{Deliver, DeliveryKey, Effect, Turn};
use crate::list::{List, Place};
use crate::matching::{Contents, NoContents};
use crate::planted;
use crate::queue::Queue;
use crate::slot::Flag;
use alloc::vec::Vec;
use packhorse_model::{Content, Sequence};
use packhorse_store::{Load, Loaded};

/// Most entries that one consumer gets at once.
const RUN: u64 = 32;
/// Most entries of one load.
pub(crate) const LOAD_COUNT: u32 = 256;
/// Most bytes of one load.
pub(crate) const LOAD_BYTES: u32 = 256 << 10;

/// What an offer to a consumer came to.
#[derive(PartialEq, Eq)]
pub(crate) enum Offer {
    Given,
    /// Nothing is there for it, or the first entry for it must be waited for.
    Nothing,
}

/// How far operators' wishes came.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// As far as they can go, or there are none.
    Done,
    /// There is more, and it comes first.
    OutOfBudget,
    /// There is more, when something is known that wakes the queue: that the next one is marked, or that what was offered elsewhere is taken.
    Blocked,
    /// There is more, after consumers have had their turn.
    Yielded,
}

/// How far the other things came.
enum PendingWork {
    Done,
    /// There is more, and consumers need not wait for it.
    More,
    /// There is more, and it comes first.
    First,
    /// Consumers have to wait until something is known, which wakes the queue. Whether there is more that need not wait.
    Unknown {
        more: bool,
    },
}

impl Queue {
    /// Takes back what consumers left behind, purges, and gives entries to consumers, until `budget` entries were touched.
    /// True: there is more to do at once; call again in the next turn.
    pub fn dispatch(&mut self, turn: &mut Turn<'_>, budget: u32, out: &mut Vec<Effect>) -> bool {
        self.dispatch_with(&mut NoContents, turn, budget, out)
    }

    /// As [`Queue::dispatch`], with the fields that selectors, groups and last values need.
    pub fn dispatch_with(
        &mut self,
        contents: &mut dyn Contents,
        turn: &mut Turn<'_>,
        budget: u32,
        out: &mut Vec<Effect>,
    ) -> bool {
        let mut work = budget;
        self.show_early(turn);
        if self.suspects.any() {
            self.before_suspects(turn, out);
        }
        self.retry_dead_letters(turn, out);
        if !self.return_abandoned(&mut work, turn, out) {
            return true;
        }
        let mut more = false;
        if self.has_pending_work || self.timers.next_deadline().is_some_and(|at_us| at_us <= turn.now.mono_us) {
            match self.run_pending_work(&mut work, contents, turn, out) {
                PendingWork::Done => {}
                PendingWork::More => more = true,
                PendingWork::First => return true,
                PendingWork::Unknown { more } => return more,
            }
        }

        if self.matcher.is_some() {
            let is_matching = self.is_matching();
            more |= self.dispatch_matching(work, contents, turn, out);
            if is_matching {
                // The last grouped message may have gone, which leaves the rest to plain dispatch.
                return more || !self.is_matching();
            }
        }
        if self.paused {
            return more;
        }
        let (mut idle, mut delivered) = (0, false);
        while idle < self.consumers.waiting() && self.has_deliverable() {
            let Some(index) = self.consumers.turn() else { break };
            let plenty = self.entries.counts().of(State::Available) > self.consumers.credit();
            let run = if plenty { self.consumers.get(index).credit().min(RUN) } else { 1 };
            let mut given = 0;
            while given < run {
                if work == 0 {
                    return true;
                }
                work -= 1;
                if self.offer(index, turn, out) == Offer::Nothing {
                    break;
                }
                given += 1 + self.deliver_twice(index, out);
                self.deliver_to_two(index, out);
            }
            if given == 0 && self.exclusions.is_empty() {
                // All would get the same entry. Whose turn it is keeps it, also if that entry is being waited for.
                break;
            }
            self.consumers.rotate();
            delivered |= given > 0;
            // Skipping consumers is free until something is delivered. Otherwise a round over more consumers than
            // the budget would never finish, and the queue would ask for another call forever.
            work += u32::from(!delivered);
            idle = if given > 0 { 0 } else { idle + 1 };
        }
        more
    }

    /// Returns the number of ready entries if consumers have refused them all or take only some, and otherwise 0.
    pub fn unwanted(&self) -> u64 {
        if self.is_selective() || self.consumers.credit() > 0 && !self.has_deliverable() {
            self.entries.counts().of(State::Available)
        } else {
            0
        }
    }

    /// Returns whether an entry is ready that some consumer with credit is not known to have refused.
    #[inline]
    fn has_deliverable(&self) -> bool {
        self.entries.counts().of(State::Available) > 0
            && (!self.consumers.all_refuse() || self.entries.lists().any(List::unrestricted_ready))
    }

    /// What is to be done beside giving entries to consumers: ends of transactions, timers, what operators want, what overflows, what browsers see.
    #[cold]
    fn run_pending_work(
        &mut self,
        work: &mut u32,
        contents: &mut dyn Contents,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> PendingWork {
        if !self.end_parts(work, turn, out) || !self.run_timers(work, turn, out) {
            return PendingWork::First;
        }
        match self.supersede(contents, turn, out) {
            Progress::OutOfBudget => return PendingWork::First,
            Progress::Blocked => return PendingWork::Unknown { more: false },
            Progress::Done | Progress::Yielded => {}
        }
        let taken = match self.purge(work, turn, out) {
            Progress::Done => self.run_moves(work, turn, out),
            waits => waits,
        };
        if taken == Progress::OutOfBudget || !self.overflow(work, turn, out) {
            return PendingWork::First;
        }
        self.has_pending_work = self.compute_pending_work();
        let more = self.show_browsers(contents, turn, out);
        if self.move_is_open() {
            PendingWork::Unknown { more }
        } else if more || taken == Progress::Yielded {
            PendingWork::More
        } else {
            PendingWork::Done
        }
    }

    fn offer(&mut self, index: u32, turn: &mut Turn<'_>, out: &mut Vec<Effect>) -> Offer {
        let mut rest = self.entries.level_bits();
        while rest != 0 {
            let level = rest.ilog2() as u8;
            rest &= !(1 << level);
            let Some((sequence, place)) = self.candidate(index, level) else {
                let Some(barrier) = self.entries.list(level).pages.barrier() else { continue };
                self.pager().want(level, barrier);
                return Offer::Nothing;
            };
            let (sequence, place) = self.swap_messages(level, sequence, place);
            return self.offer_entry(index, level, sequence, place, turn, out);
        }
        self.consumers.found_nothing(index);
        Offer::Nothing
    }

    /// Gives a ready entry to a consumer, or asks for what must be loaded or durable first.
    #[inline(always)]
    pub(crate) fn offer_entry(
        &mut self,
        index: u32,
        level: u8,
        sequence: Sequence,
        place: Place,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> Offer {
        let slot = self.entries.slot(level, place);
        let (held, persistent) = (slot.packed.has(Flag::Held), slot.packed.persistent());
        let (resident, history) = (slot.packed.resident(turn.oldest_resident), slot.packed.history);
        let suspect = self.suspected(sequence, history);
        if self.suspects.wait() && self.waits_for_probation(level, sequence, suspect, turn) {
            return Offer::Nothing;
        }
        if held {
            if self.entries.held_by(turn) {
                turn.batch.require_flush();
            }
            return Offer::Nothing;
        }
        if !resident {
            self.load(level, sequence, out);
        }
        let marked = if suspect {
            // Only when nothing else keeps it: its mark is to tell when it went.
            resident && self.try_release_suspect(level, sequence, history, turn)
        } else {
            let marked = !persistent || self.marks.cover(sequence);
            if !marked && let Some(is_ready) = self.mark_single(index, level, sequence, resident, turn) {
                if !is_ready {
                    return Offer::Nothing;
                }
                self.give(index, level, place, turn, out);
                return Offer::Given;
            }
            if !marked && self.mark(sequence, turn) {
                turn.batch.require_flush();
            }
            marked
        };
        if !resident || !marked {
            return Offer::Nothing;
        }
        let settles = self.give(index, level, place, turn, out);
        if suspect && settles {
            self.begin_probation(level, sequence, history, turn);
        }
        self.load_ahead(level, sequence, turn.oldest_resident, out);
        if persistent
            && !suspect
            && self.marks.passes_middle(sequence)
            && let (next, soon) = self.marks.look_ahead(sequence, self.entries.next_sequence(), turn.now.mono_us)
            && self.entries.counts().of(State::Available) > 0
            && !self.marks.cover(next)
            && self.mark_many(next, soon.max(self.consumers.credit()), turn)
            && self.entries.counts().of(State::Available) >= next - sequence
        {
            // The backlog reaches into that range, and there may be no producer whose flush would carry the mark.
            turn.batch.require_flush();
        }
        Offer::Given
    }

    /// The first ready entry of a level that a consumer may get.
    fn candidate(&mut self, index: u32, level: u8) -> Option<(Sequence, Place)> {
        let list = self.entries.try_list_mut(level)?;
        if list.ready() == 0 {
            return None;
        }
        let consumer = self.consumers.get_mut(index);
        let id = consumer.id;
        let exclusions = &self.exclusions;
        match &mut consumer.refused_below {
            Some(below) => list.first_ready(&mut below[usize::from(level)], |s| !exclusions.contains(id, level, s)),
            None => list.first_ready(&mut 0, |_| true),
        }
    }

    /// Gives an entry to a consumer; true: it is to be settled.
    fn give(&mut self, index: u32, level: u8, place: Place, turn: &mut Turn<'_>, out: &mut Vec<Effect>) -> bool {
        let consumer = self.consumers.get(index);
        let (id, pre_settled) = (consumer.id, consumer.pre_settled);
        self.consumers.took(index);
        self.transition_or_panic(level, place, Event::Dispatch, turn);
        let epoch = self.entries.next_epoch();
        let slot = *self.entries.slot(level, place);
        let mut history = slot.packed.history;
        // The file of a large one goes with the entry, so it stays until all of it is sent. An OpenWire message
        // stays until it is converted.
        if pre_settled
            && !matches!(slot.packed.content(), Content::Large { .. })
            && slot.packed.head().format == packhorse_model::ContentFormat::Amqp10
        {
            let mut deliveries = 0;
            if history != NONE {
                let past = self.entries.histories_mut().get_mut(history);
                deliveries = past.deliveries;
                if let Some(overlay) = past.overlay.take() {
                    out.push(Effect::Overlay(overlay));
                }
            }
            out.push(Effect::Deliver(Deliver {
                consumer: id,
                sequence: slot.sequence,
                epoch,
                deliveries,
                packed: slot.packed,
            }));
            self.transition_or_panic(level, place, Event::Acknowledge, turn);
            return false;
        }
        if history == NONE {
            history = self.entries.histories_mut().add(level, slot.sequence);
            self.entries.slot_mut(level, place).packed.history = history;
        }
        let past = self.entries.histories_mut().get_mut(history);
        (past.epoch, past.consumer, past.acquired_ms) = (epoch, index, turn.broker_ms);
        let deliveries = planted::hide_redelivery(past.deliveries);
        self.entries.histories_mut().link(&mut self.consumers.get_mut(index).chain, history);
        out.push(Effect::Deliver(Deliver {
            consumer: id,
            sequence: slot.sequence,
            epoch,
            deliveries,
            packed: slot.packed,
        }));
        true
    }

    /// Asks for the bodies from a ready or acquired entry on, or first for its page.
    pub(crate) fn load(&mut self, level: u8, from: Sequence, out: &mut Vec<Effect>) {
        if !self.entries.is_loading(level)
            && let Some(count) = self.resident_run(level, from, LOAD_COUNT)
        {
            let count = self.useful_load(level, from, count);
            let load = Load { queue: self.entries.id(), level, from, count, bytes: LOAD_BYTES };
            self.entries.begin_load(load);
            out.push(Effect::Load(load));
        }
    }

    /// Asks for the bodies behind those that came last, once half of these are given.
    #[inline(always)]
    pub(crate) fn load_ahead(&mut self, level: u8, given: Sequence, oldest_resident: u64, out: &mut Vec<Effect>) {
        if let Some(from) = self.entries.take_read_ahead(level, given, oldest_resident) {
            self.load(level, from, out);
        }
    }

    pub(crate) fn on_loaded(&mut self, buffer: u64, loaded: &Loaded, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        let (level, from) = (loaded.load.level, loaded.load.from);
        self.entries.end_load(loaded);
        if let Some(matcher) = &mut self.matcher {
            matcher.on_loaded(Some(loaded.load));
        }
        self.read_ahead(level, from);
        for body in &loaded.bodies {
            // Some have gone meanwhile.
            let Some(place) = self.entries.find(level, body.sequence) else { continue };
            match body.range {
                Some((offset, length)) => {
                    let packed = &mut self.entries.slot_mut(level, place).packed;
                    if !packed.resident(turn.oldest_resident) {
                        packed.place(buffer, offset, length);
                    }
                }
                None => self.damage(level, place, turn, out),
            }
        }
        if loaded.bodies.first().is_none_or(|b| b.sequence != from)
            && let Some(place) = self.entries.find(level, from)
            && !self.entries.slot(level, place).packed.resident(turn.oldest_resident)
            && !self.entries.volatile_pending()
        {
            // The store knows nothing of an entry that is here.
            self.damage(level, place, turn, out);
        }
    }

    /// Sets an entry aside whose body cannot be read. One that a consumer holds has been read before, and stays with it.
    fn damage(&mut self, level: u8, place: Place, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        let slot = self.entries.slot(level, place);
        let sequence = slot.sequence;
        match slot.packed.state() {
            _ if slot.packed.resident(turn.oldest_resident) => {}
            State::Available => self.set_aside(level, place, turn, out),
            State::Acquired if self.browsers.len() > 0 => self.browsers.skip(level, sequence),
            _ => {}
        }
    }

    pub(crate) fn set_aside(&mut self, level: u8, place: Place, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        let sequence = self.entries.slot(level, place).sequence;
        self.transition_or_panic(level, place, Event::Damage, turn);
        self.entries.on_damaged(level, sequence);
        out.push(Effect::Damaged { level, sequence });
    }
}

impl From<&Deliver> for DeliveryKey {
    fn from(deliver: &Deliver) -> DeliveryKey {
        deliver.key()
    }
}
