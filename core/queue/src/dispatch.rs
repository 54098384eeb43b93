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
use crate::input::{Deliver, DeliveryKey, Effect};
use crate::lanes::{Guests, Verdict};
use crate::list::Place;
use crate::marks::Marks;
use crate::planted;
use crate::slot::{Flag, Slot};
use crate::suspects::Suspects;
use packhorse_model::ContentFormat;

/// Maximum entries that a consumer gets in one turn of the rotation.
const RUN: u64 = 32;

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
    /// There is more, and it must precede any delivery.
    OutOfBudget,
    /// It waits for a mark, a load or another queue's answer, which wakes the queue.
    Blocked,
    /// There is more, after consumers have had their turn.
    Yielded,
}

/// Gives ready entries to consumers, once their marks are durable and no probation is in the way.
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
        let mut idle = 0;
        let mut delivered = false;
        while idle < self.cx.entries.consumers().waiting() && self.cx.entries.has_deliverable() {
            let Some(index) = self.cx.entries.consumers_mut().next_with_credit() else {
                break;
            };

            let exceeds_credit = self.cx.entries.counts().of(State::Available)
                > self.cx.entries.consumers().credit();
            let run = if exceeds_credit {
                self.cx.entries.consumers().get(index).credit().min(RUN)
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
            delivered |= given > 0;
            // Skipping consumers is free until something is delivered. Otherwise a round over more
            // consumers than the budget would never finish, and the queue would ask for another
            // call forever.
            work += u32::from(!delivered);
            idle = if given > 0 { 0 } else { idle + 1 };
        }
        false
    }

    /// Offers a consumer its next entry, from the highest priority that has one.
    #[inline(always)]
    fn offer(&mut self, index: u32) -> Offer {
        if let Some((level, place)) = self.cx.entries.preferred_entry()
            && !self.cx.entries.has_exclusions()
        {
            return self.offer_preferred(index, level, place);
        }

        let mut remaining_levels = self.cx.entries.base.level_bits();
        while remaining_levels != 0 {
            let level = remaining_levels.ilog2() as u8;
            remaining_levels &= !(1 << level);
            let Some((sequence, place)) = self.cx.entries.candidate(index, level) else {
                let Some(barrier) = self.cx.entries.base.list(level).pages.barrier() else {
                    continue;
                };
                self.cx.entries.want_page(level, barrier);
                return Offer::Nothing;
            };

            if self.cx.entries.consumers().guests.is_some() {
                return self.offer_interleaved(index, level, place);
            }
            let place = planted::swap_messages(self.cx.entries, level, sequence, place);
            return self.offer_entry(index, level, place);
        }

        self.cx.entries.consumers_mut().found_nothing(index);
        Offer::Nothing
    }

    /// Keeps a second copy of [`Dispatcher::offer_entry`] out of the hot loop.
    #[cold]
    fn offer_preferred(&mut self, index: u32, level: u8, place: Place) -> Offer {
        self.offer_entry(index, level, place)
    }

    /// Offers a [guest](Guests) if it is a guest's turn, and otherwise the entry at `first`.
    #[cold]
    fn offer_interleaved(&mut self, index: u32, level: u8, first: Place) -> Offer {
        let guest = Guests::choose(self.cx.entries, "", level, &mut |_, _| Verdict::Take);
        let offer = self.offer_entry(index, level, guest.unwrap_or(first));
        if offer == Offer::Given {
            Guests::on_delivered(self.cx.entries, "", guest.is_some());
        }
        offer
    }

    /// Gives a ready entry to a consumer, or asks for what must be loaded or durable first.
    #[inline(always)]
    pub(crate) fn offer_entry(&mut self, index: u32, level: u8, place: Place) -> Offer {
        let slot = *self.cx.entries.slot(level, place);
        let Slot { sequence, packed } = slot;
        let persistent = packed.persistent();
        let resident = packed.resident(self.cx.turn.oldest_resident);
        let suspect = self
            .suspects
            .is_suspect(&self.cx.entries.base, sequence, packed.history);

        if self.suspects.has_probation()
            && self
                .suspects
                .waits_for_probation(&mut self.cx, &slot, suspect)
        {
            return Offer::Nothing;
        }

        // A returned entry waits for its record. A consumer wants it now, so request a flush.
        if packed.has(Flag::Held) {
            if self.cx.entries.base.last_hold() == Some(self.cx.turn.ticket) {
                self.cx.turn.batch.require_flush();
            }
            return Offer::Nothing;
        }

        if !resident {
            self.cx.entries.load(level, sequence, self.cx.out);
        }

        let marked = if suspect {
            // A suspect's mark records the time of its delivery, so the body must be loaded first.
            resident && self.suspects.try_release_suspect(&mut self.cx, &slot)
        } else {
            let marked = !persistent || self.marks.covers(sequence);
            if !marked && let Some(is_ready) = self.marks.mark_single(&mut self.cx, index, &slot) {
                if !is_ready {
                    return Offer::Nothing;
                }
                give(&mut self.cx, index, level, place);
                return Offer::Given;
            }
            if !marked && self.marks.mark(self.cx.entries, sequence, self.cx.turn) {
                self.cx.turn.batch.require_flush();
            }
            marked
        };

        if !resident || !marked {
            return Offer::Nothing;
        }

        let is_unsettled = give(&mut self.cx, index, level, place);
        if suspect && is_unsettled {
            self.suspects.begin_probation(&mut self.cx, &slot);
        }

        self.cx
            .entries
            .load_ahead(level, sequence, self.cx.turn.oldest_resident, self.cx.out);
        if persistent && !suspect {
            self.marks
                .mark_ahead(self.cx.entries, sequence, self.cx.turn);
        }
        Offer::Given
    }
}

/// Delivers an entry to a consumer. Returns whether the delivery is unsettled.
fn give(cx: &mut Context<'_, '_>, index: u32, level: u8, place: Place) -> bool {
    let &Consumer {
        id: consumer,
        pre_settled,
        ..
    } = cx.entries.consumers().get(index);
    cx.entries.consumers_mut().use_credit(index);
    cx.transition(level, place, Event::Dispatch);

    let epoch = cx.entries.base.next_epoch();
    let Slot { sequence, packed } = *cx.entries.slot(level, place);
    let deliver = |deliveries| {
        Effect::Deliver(Deliver {
            consumer,
            sequence,
            epoch,
            deliveries,
            packed,
        })
    };

    let mut history = packed.history;
    // The file of a large message is removed with its entry, so the entry stays until all of it is
    // sent. A message in any format but the default stays until the link has converted it, which
    // may fail.
    if pre_settled && !packed.has(Flag::Large) && packed.head().format == ContentFormat::default() {
        let mut deliveries = 0;
        if history != NONE {
            let past = cx.entries.history_mut(history);
            deliveries = past.deliveries;
            if let Some(overlay) = past.overlay.take() {
                cx.out.push(Effect::Overlay(overlay));
            }
        }
        cx.out.push(deliver(deliveries));
        cx.transition(level, place, Event::Acknowledge);
        return false;
    }

    if history == NONE {
        history = cx.entries.base.histories_mut().add(level, sequence);
        cx.entries.slot_mut(level, place).packed.history = history;
    }

    let past = cx.entries.history_mut(history);
    past.epoch = epoch;
    past.acquired_ms = cx.turn.broker_ms;
    cx.out
        .push(deliver(planted::hide_redelivery(past.deliveries)));

    let (consumers, histories) = cx.entries.split_consumers();
    consumers.attach(histories, index, history);
    true
}

impl From<&Deliver> for DeliveryKey {
    fn from(deliver: &Deliver) -> DeliveryKey {
        deliver.key()
    }
}
