//! Dispatch: who gets what next, and everything else that a queue does in slices.
//!
//! Must not know: how a delivery travels. Consumers with credit take turns, one entry each; runs of up to 32 only when more is
//! ready than all their credit. Only entries whose body is in memory are given; where that is not so for the first one that
//! a consumer should get, the consumer waits: no later entry overtakes it, and no entry is acquired while it is being read.

use crate::entry::{Event, State};
use crate::history::NONE;
use crate::input::{Deliver, DeliveryKey, Effect, Turn};
use crate::list::Place;
use crate::matching::{Contents, NoContents, supersede};
use crate::planted;
use crate::queue::Queue;
use crate::slot::Flag;
use alloc::vec::Vec;
use packhorse_model::{Content, Sequence};

/// Most entries that one consumer gets at once.
const RUN: u64 = 32;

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
            self.suspects.before_dispatch(&mut self.entries, &mut self.relocations, turn, out);
        }
        if let Some(relocations) = self.relocations.allocated() {
            relocations.retry_dead_letters(&self.entries, turn, out);
        }
        if self.entries.consumers().leaving().is_some() && !self.settlement().return_abandoned(&mut work, turn, out) {
            return true;
        }
        let mut more = false;
        let is_due = |deadline: Option<u64>| deadline.is_some_and(|at_us| at_us <= turn.now.mono_us);
        if self.has_pending_work
            || is_due(self.entries.timers().next_deadline())
            || is_due(self.relocations.expiry_queue().next_deadline())
        {
            match self.run_pending_work(&mut work, contents, turn, out) {
                PendingWork::Done => {}
                PendingWork::More => more = true,
                PendingWork::First => return true,
                PendingWork::Unknown { more } => return more,
            }
        }

        if self.entries.matching().has_matcher() {
            let is_matching = self.entries.is_matching();
            more |= self.dispatch_matching(work, contents, turn, out);
            if is_matching {
                // The last grouped message may have gone, which leaves the rest to plain dispatch.
                return more || !self.entries.is_matching();
            }
        }
        if self.paused {
            return more;
        }
        let (mut idle, mut delivered) = (0, false);
        while idle < self.entries.consumers().waiting() && self.entries.has_deliverable() {
            let Some(index) = self.entries.consumers_mut().turn() else { break };
            let plenty = self.entries.counts().of(State::Available) > self.entries.consumers().credit();
            let run = if plenty { self.entries.consumers().get(index).credit().min(RUN) } else { 1 };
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
            if given == 0 && !self.entries.has_exclusions() {
                // All would get the same entry. Whose turn it is keeps it, also if that entry is being waited for.
                break;
            }
            self.entries.consumers_mut().rotate();
            delivered |= given > 0;
            // Skipping consumers is free until something is delivered. Otherwise a round over more consumers than
            // the budget would never finish, and the queue would ask for another call forever.
            work += u32::from(!delivered);
            idle = if given > 0 { 0 } else { idle + 1 };
        }
        more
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
        if self.transactions.has_decided() && !self.parts().end_parts(work, turn, out)
            || !self.run_timers(work, turn, out)
        {
            return PendingWork::First;
        }
        match supersede(&mut self.entries, contents, turn, out) {
            Progress::OutOfBudget => return PendingWork::First,
            Progress::Blocked => return PendingWork::Unknown { more: false },
            Progress::Done | Progress::Yielded => {}
        }
        let Queue { entries, marks, relocations, commands, .. } = self;
        let progress = commands.allocated().map_or(Progress::Done, |commands| {
            match commands.run_purges(entries, marks, relocations, work, turn, out) {
                Progress::Done => commands.run_moves(entries, marks, relocations, work, turn, out),
                unfinished => unfinished,
            }
        });
        if progress == Progress::OutOfBudget
            || relocations.may_drop(entries) && !relocations.drop_overflow(entries, marks, work, turn, out)
        {
            return PendingWork::First;
        }
        self.has_pending_work = self.compute_pending_work();
        let more = self.show_browsers(contents, turn, out);
        if self.commands.move_is_open() {
            PendingWork::Unknown { more }
        } else if more || progress == Progress::Yielded {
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
            let Some((sequence, place)) = self.entries.candidate(index, level) else {
                let Some(barrier) = self.entries.list(level).pages.barrier() else { continue };
                self.entries.want_page(level, barrier);
                return Offer::Nothing;
            };
            let (sequence, place) = self.swap_messages(level, sequence, place);
            return self.offer_entry(index, level, sequence, place, turn, out);
        }
        self.entries.consumers_mut().found_nothing(index);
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
        let suspect = self.suspects.is_suspect(&self.entries, sequence, history);
        if self.suspects.wait() && self.suspects.waits_for_probation(&self.entries, level, sequence, suspect, turn) {
            return Offer::Nothing;
        }
        if held {
            if self.entries.held_by(turn) {
                turn.batch.require_flush();
            }
            return Offer::Nothing;
        }
        if !resident {
            self.entries.load(level, sequence, out);
        }
        let marked = if suspect {
            // Only when nothing else keeps it: its mark is to tell when it went.
            resident && self.suspects.try_release_suspect(&mut self.entries, level, sequence, history, turn)
        } else {
            let marked = !persistent || self.marks.cover(sequence);
            if !marked
                && let Some(is_ready) =
                    self.marks.mark_single(&mut self.entries, index, level, sequence, resident, turn)
            {
                if !is_ready {
                    return Offer::Nothing;
                }
                self.give(index, level, place, turn, out);
                return Offer::Given;
            }
            if !marked && self.marks.mark(&self.entries, sequence, turn) {
                turn.batch.require_flush();
            }
            marked
        };
        if !resident || !marked {
            return Offer::Nothing;
        }
        let settles = self.give(index, level, place, turn, out);
        if suspect && settles {
            self.suspects.begin_probation(&self.entries, level, sequence, history, turn);
        }
        self.entries.load_ahead(level, sequence, turn.oldest_resident, out);
        if persistent && !suspect {
            self.marks.mark_ahead(&self.entries, sequence, turn);
        }
        Offer::Given
    }

    /// Gives an entry to a consumer; true: it is to be settled.
    fn give(&mut self, index: u32, level: u8, place: Place, turn: &mut Turn<'_>, out: &mut Vec<Effect>) -> bool {
        let consumer = self.entries.consumers().get(index);
        let (id, pre_settled) = (consumer.id, consumer.pre_settled);
        self.entries.consumers_mut().took(index);
        self.entries.transition_or_panic(level, place, Event::Dispatch, turn);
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
            self.entries.transition_or_panic(level, place, Event::Acknowledge, turn);
            return false;
        }
        if history == NONE {
            history = self.entries.histories_mut().add(level, slot.sequence);
            self.entries.slot_mut(level, place).packed.history = history;
        }
        let past = self.entries.histories_mut().get_mut(history);
        (past.epoch, past.acquired_ms) = (epoch, turn.broker_ms);
        let deliveries = planted::hide_redelivery(past.deliveries);
        let (consumers, histories) = self.entries.split_consumers();
        consumers.attach(histories, index, history);
        out.push(Effect::Deliver(Deliver {
            consumer: id,
            sequence: slot.sequence,
            epoch,
            deliveries,
            packed: slot.packed,
        }));
        true
    }
}

impl From<&Deliver> for DeliveryKey {
    fn from(deliver: &Deliver) -> DeliveryKey {
        deliver.key()
    }
}
