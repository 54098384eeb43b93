//! The order in which deliveries have returned to a quorum queue, which redelivers them in that
//! order and before all else.
//!
//! The order is only kept in memory. A return that is not listed here has its original position.

use crate::entries::Reader;
use crate::entry::State;
use crate::input::DeliveryKey;
use crate::list::Place;
use alloc::collections::VecDeque;

/// How many returns the list may have, beyond twice the ready entries, before outdated ones are
/// removed.
const SLACK: u64 = 64;

/// The deliveries that have returned, earliest first. One is outdated once its entry has been
/// anything but ready.
#[derive(Debug, Default)]
pub(crate) struct ReturnOrder(VecDeque<DeliveryKey>);

impl ReturnOrder {
    pub(crate) const EMPTY: ReturnOrder = ReturnOrder(VecDeque::new());

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a return to a queue that has `ready` entries.
    pub(crate) fn push(&mut self, entries: Reader<'_>, key: DeliveryKey, ready: u64) {
        if self.0.len() as u64 > 2 * ready + SLACK {
            self.0.retain(|key| place_of(entries, *key).is_some());
        }
        self.0.push_back(key);
    }

    /// Returns the priority level and the place of the ready entry that returned first.
    pub(crate) fn first(&mut self, entries: Reader<'_>) -> Option<(u8, Place)> {
        loop {
            let key = *self.0.front()?;
            if let Some((place, state)) = place_of(entries, key) {
                return (state == State::Available).then_some((key.level, place));
            }
            self.0.pop_front();
        }
    }
}

/// Returns the place and state of an entry that has not been delivered since the delivery `key`, if it is
/// ready, or has come back from another node and is about to be.
fn place_of(entries: Reader<'_>, key: DeliveryKey) -> Option<(Place, State)> {
    let list = entries.list(key.level)?;
    let place = list.find(key.sequence)?;
    let slot = list.slot(place);

    let state = slot.packed.state();
    let is_waiting = matches!(state, State::Available | State::Staged);
    (is_waiting && entries.history_of(slot)?.epoch == key.epoch).then_some((place, state))
}
