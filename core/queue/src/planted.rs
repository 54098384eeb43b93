//! Faults planted in dispatch, for tests of the harnesses (`packhorse_model::Planted`). In a build without the feature each of
//! these does nothing, and nothing of it is left.

use crate::entry::State;
use crate::indexed::IndexedEntries;
use crate::input::{Deliver, Effect};
use crate::list::Place;
use crate::slot::Flag;
use alloc::vec::Vec;
use packhorse_model::{Planted, Sequence, planted};

/// Earlier deliveries as the consumer is told.
#[inline]
pub(crate) fn hide_redelivery(deliveries: u32) -> u32 {
    if deliveries > 0 && planted(Planted::RedeliverUnflagged) {
        0
    } else {
        deliveries
    }
}

/// The entry to hand out, or its neighbor, if that may go to anyone and somebody is there for both.
#[inline]
pub(crate) fn swap_messages(
    entries: &IndexedEntries,
    level: u8,
    sequence: Sequence,
    place: Place,
) -> Place {
    if planted(Planted::SwapMessages)
        && entries.consumers().credit() > 1
        && let Some(next) = entries.base.list(level).after(sequence)
        && next.packed.state() == State::Available
        && !next.packed.has(Flag::Restricted)
        && let Some(place) = entries.find(level, next.sequence)
    {
        return place;
    }
    place
}

/// The last delivery once more, if its consumer has credit for it: how often.
#[inline]
pub(crate) fn deliver_twice(
    entries: &mut IndexedEntries,
    index: u32,
    out: &mut Vec<Effect>,
) -> u64 {
    if planted(Planted::DeliverTwice)
        && entries.consumers().get(index).credit() > 0
        && let Some(last) = out
            .iter()
            .rev()
            .find(|effect| matches!(effect, Effect::Deliver(_)))
            .cloned()
    {
        entries.consumers_mut().took(index);
        out.push(last);
        return 1;
    }
    0
}

/// The last delivery to somebody else as well, if anybody else has credit.
#[inline]
pub(crate) fn deliver_to_two(entries: &mut IndexedEntries, index: u32, out: &mut Vec<Effect>) {
    if planted(Planted::DeliverToTwo)
        && let Some(other) = { entries.consumers().others(index).next() }
        && let Some(Effect::Deliver(last)) = out
            .iter()
            .rev()
            .find(|effect| matches!(effect, Effect::Deliver(_)))
    {
        let second = Deliver {
            consumer: entries.consumers().get(other).id,
            ..*last
        };
        entries.consumers_mut().took(other);
        out.push(Effect::Deliver(second));
    }
}
