//! The [planted faults](packhorse_model::Planted) of dispatch. Without the feature `planted`, they
//! compile to nothing.

use crate::entry::State;
use crate::indexed::IndexedEntries;
use crate::input::{Deliver, Effect};
use crate::list::Place;
use crate::slot::Flag;
use alloc::vec::Vec;
use packhorse_model::{Planted, Sequence, planted};

/// Returns the delivery count to report, which the fault resets to 0.
#[inline]
pub(crate) fn hide_redelivery(deliveries: u32) -> u32 {
    if deliveries > 0 && planted(Planted::RedeliverUnflagged) {
        0
    } else {
        deliveries
    }
}

/// Returns the entry to deliver. The fault picks the next one instead, if it is unrestricted and
/// there is credit for both.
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

/// Repeats the latest delivery if its consumer has credit. Returns the number of repeats.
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
        entries.consumers_mut().use_credit(index);
        out.push(last);
        return 1;
    }
    0
}

/// Copies the latest delivery to another consumer that has credit.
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
        entries.consumers_mut().use_credit(other);
        out.push(Effect::Deliver(second));
    }
}
