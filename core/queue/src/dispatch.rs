//! Dispatch: which consumer gets which entry next.
//!
//! Consumers with credit take turns, one entry each. If more entries are ready than they have
//! credit for, each gets a run of up to 32.
//!
//! Only an entry whose body is in memory is delivered. Otherwise its consumer waits for the load,
//! so that no later entry overtakes it.

use crate::consumers::Consumer;
use crate::context::Context;
use crate::entry::{Event, State};
use crate::footprint::Lazy;
use crate::history::NONE;
use crate::indexed::Preferred;
use crate::input::{Deliver, DeliveryKey, Effect};
use crate::list::Place;
use crate::marks::{Marks, SingleMark};
use crate::planted;
use crate::slot::{Flag, Slot};
use crate::suspects::Suspects;
use packhorse_model::ContentFormat;

/// Maximum entries that a consumer gets in one turn of the rotation.
const MAX_RUN: u64 = 32;

/// The result of trying to deliver to a consumer.
#[derive(PartialEq, Eq)]
pub(crate) enum Offer {
    Given,
    /// No entry is ready for the consumer, or its next entry waits for a load or a flush.
    Nothing,
}

/// How far a piece of work that runs in slices has come.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Nothing is left that can be done.
    Done,
    /// Work remains, and must be finished before any delivery.
    OutOfBudget,
    /// The work waits for a mark, a load or another queue's answer, which wakes the queue.
    Blocked,
    /// Work remains, but consumers have their turn first.
    Yielded,
}

/// Gives ready entries to consumers. An entry waits for its dispatch mark, and while a
/// [suspect](crate::suspects) is in isolation.
pub(crate) struct Dispatcher<'a, 't> {
    pub(crate) cx: Context<'a, 't>,
    marks: &'a mut Marks,
    suspects: &'a mut Lazy<Suspects>,
}

impl<'a, 't> Dispatcher<'a, 't> {
    #[inline(always)]
    pub(crate) fn new(
        cx: Context<'a, 't>,
        marks: &'a mut Marks,
        suspects: &'a mut Lazy<Suspects>,
    ) -> Self {
        Dispatcher {
            cx,
            marks,
            suspects,
        }
    }

    /// Lets the consumers with credit take turns. Returns whether `work` ran out.
    #[inline(always)]
    pub(crate) fn take_turns(&mut self, mut work: u32) -> bool {
        // The loop ends when every consumer in the ring has had a turn without a delivery.
        let mut fruitless_turns = 0;
        let mut has_delivered = false;
        while fruitless_turns < self.cx.entries.consumers().waiting()
            && self.cx.entries.has_deliverable()
        {
            let Some(index) = self.cx.entries.consumers_mut().next_with_credit() else {
                break;
            };

            // If every consumer can use all of its credit, runs are as fair as single entries.
            let exceeds_credit = self.cx.entries.counts().of(State::Available)
                > self.cx.entries.consumers().credit();
            let run = if exceeds_credit {
                self.cx.entries.consumers().get(index).credit().min(MAX_RUN)
            } else {
                1
            };

            let mut given = 0;
            while given < run {
                if work == 0 {
                    return true;
                }
                work -= 1;
                if self.offer(index) == Offer::Nothing {
                    break;
                }
                given += 1 + planted::deliver_twice(self.cx.entries, index, self.cx.out);
                planted::deliver_to_two(self.cx.entries, index, self.cx.out);
            }

            if given == 0 && !self.cx.entries.has_exclusions() {
                // All other consumers would wait for the same entry, so this one keeps its turn.
                break;
            }

            self.cx.entries.consumers_mut().rotate();
            has_delivered |= given > 0;

            // Skipping consumers is free until something is delivered. Otherwise a round over more
            // consumers than the budget would never finish, and the queue would ask for another
            // call forever.
            if !has_delivered {
                work += 1;
            }
            fruitless_turns = if given > 0 { 0 } else { fruitless_turns + 1 };
        }
        false
    }

    /// Offers a consumer its next entry, from the highest priority that has one.
    #[inline(always)]
    fn offer(&mut self, index: u32) -> Offer {
        if let Some(preferred) = self.cx.entries.preferred_entry()
            && !self.cx.entries.has_exclusions()
        {
            return self.offer_preferred(index, preferred);
        }

        let mut remaining_levels = self.cx.entries.base.level_bits();
        while remaining_levels != 0 {
            let level = remaining_levels.ilog2() as u8;
            remaining_levels &= !(1 << level);
            let Some((sequence, place)) = self.cx.entries.candidate(index, level) else {
                let Some(paged_boundary) = self.cx.entries.base.list(level).pages.paged_boundary()
                else {
                    continue;
                };
                // This level's next entry may be paged, and lower levels must not overtake it.
                self.cx.entries.want_page(level, paged_boundary);
                return Offer::Nothing;
            };

            let place = planted::swap_messages(self.cx.entries, level, sequence, place);
            return self.offer_entry(index, level, place);
        }

        // Entries are ready, but none for this consumer, so it must have refused them.
        self.cx.entries.consumers_mut().set_refuses_all(index);
        Offer::Nothing
    }

    /// Offers the entry that the queue prefers. This function is cold so that the hot loop
    /// inlines [`Dispatcher::offer_entry`] only once.
    #[cold]
    fn offer_preferred(&mut self, index: u32, preferred: Preferred) -> Offer {
        match preferred {
            Preferred::Resident { level, place } => self.offer_entry(index, level, place),
            Preferred::Loading => Offer::Nothing,
        }
    }

    /// Gives a ready entry to a consumer, or asks for what must be loaded or durable first.
    #[inline(always)]
    pub(crate) fn offer_entry(&mut self, index: u32, level: u8, place: Place) -> Offer {
        if self.cx.entries.consumers().allowance == Some(0) {
            return Offer::Nothing;
        }

        let slot = *self.cx.entries.slot(level, place);
        let Slot { sequence, packed } = slot;
        let is_persistent = packed.persistent();
        let is_resident = packed.resident(self.cx.turn.oldest_resident);
        let is_suspect = self
            .suspects
            .is_suspect(&self.cx.entries.base, sequence, packed.history);

        if self.suspects.has_isolation()
            && self
                .suspects
                .waits_for_isolation(&mut self.cx, &slot, is_suspect)
        {
            return Offer::Nothing;
        }

        // A held entry waits for a record that may not force a flush by itself. A consumer wants
        // the entry now, so flush if that record may be in this turn's batch.
        if packed.has(Flag::Held) {
            if self.cx.entries.base.last_hold() == Some(self.cx.turn.ticket) {
                self.cx.turn.batch.require_flush();
            }
            return Offer::Nothing;
        }

        // The load and the dispatch mark are requested together, so that their waits overlap.
        if !is_resident {
            self.cx.entries.load(level, sequence, self.cx.out);
        }

        if is_suspect {
            // A suspect's mark records the time of its delivery, so the body must be loaded first.
            if !is_resident || !self.suspects.try_release_suspect(&mut self.cx, &slot) {
                return Offer::Nothing;
            }
        } else if is_persistent && !self.marks.covers(sequence) {
            return self.offer_unmarked(index, level, place, &slot);
        } else if !is_resident {
            return Offer::Nothing;
        }

        let is_unsettled = give(&mut self.cx, index, level, place);
        if is_suspect && is_unsettled {
            self.suspects.begin_isolation(&mut self.cx, &slot);
        }

        // Prepare the following deliveries, so that they need not wait.
        self.cx
            .entries
            .load_ahead(level, sequence, self.cx.turn.oldest_resident, self.cx.out);
        if is_persistent && !is_suspect {
            self.marks
                .mark_ahead(self.cx.entries, sequence, self.cx.turn);
        }
        Offer::Given
    }

    /// Offers a persistent entry whose range has no durable dispatch mark. Delivers the entry if it
    /// has a mark of its own, and otherwise requests a mark.
    #[inline(always)]
    fn offer_unmarked(&mut self, index: u32, level: u8, place: Place, slot: &Slot) -> Offer {
        match self.marks.mark_single(&mut self.cx, index, slot) {
            SingleMark::Ready => {
                give(&mut self.cx, index, level, place);
                Offer::Given
            }
            SingleMark::Pending => Offer::Nothing,
            SingleMark::NotApplicable => {
                let is_in_batch = self
                    .marks
                    .mark(self.cx.entries, slot.sequence, self.cx.turn);
                if is_in_batch {
                    self.cx.turn.batch.require_flush();
                }
                Offer::Nothing
            }
        }
    }
}

/// Delivers an entry to a consumer. Returns whether the delivery is unsettled.
fn give(cx: &mut Context<'_, '_>, index: u32, level: u8, place: Place) -> bool {
    let consumers = cx.entries.consumers_mut();
    let &Consumer {
        id: consumer,
        pre_settled,
        ..
    } = consumers.get(index);
    consumers.use_credit(index);
    if let Some(allowance) = &mut consumers.allowance {
        *allowance = allowance.saturating_sub(1);
    }
    cx.entries
        .transition_inlined(level, place, Event::Dispatch, cx.turn);

    let epoch = cx.entries.base.next_epoch();
    let (slot, histories) = cx.entries.base.split_slot(level, place);
    let Slot { sequence, packed } = *slot;
    let deliver = |deliveries| {
        Effect::Deliver(Deliver {
            consumer,
            sequence,
            epoch,
            deliveries,
            packed,
        })
    };

    let mut history_index = packed.history;
    // A pre-settled entry is removed at once, with two exceptions. A large message stays until it
    // is sent, because its file is deleted with the entry. A message in another format than the
    // default stays until the link has converted it, because that may fail.
    if pre_settled && !packed.has(Flag::Large) && packed.head().format == ContentFormat::default() {
        if cx.entries.base.has_retention() {
            cx.entries.retain_acknowledged(level, place, index, cx.turn);
        }

        let mut deliveries = 0;
        if history_index != NONE {
            let history = cx.entries.history_mut(history_index);
            deliveries = history.deliveries;
            if let Some(overlay) = history.overlay.take() {
                cx.out.push(Effect::Overlay(overlay));
            }
        }
        cx.out.push(deliver(deliveries));
        let now_ms = cx.turn.broker_ms;
        cx.entries
            .consumers_mut()
            .count_settlement(index, now_ms, now_ms);
        cx.entries.acknowledge(level, place, cx.turn);
        return false;
    }

    if history_index == NONE {
        history_index = histories.add(level, sequence);
        slot.packed.history = history_index;
    }

    let (consumers, histories) = cx.entries.split_consumers();
    let history = consumers.attach(histories, index, history_index);
    history.epoch = epoch;
    history.acquired_ms = cx.turn.broker_ms;
    cx.out
        .push(deliver(planted::hide_redelivery(history.deliveries)));
    true
}

impl From<&Deliver> for DeliveryKey {
    fn from(deliver: &Deliver) -> DeliveryKey {
        deliver.key()
    }
}
