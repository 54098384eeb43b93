//! Expired entries. They are first hidden from consumers, which is cheap, and then moved out a few at a time.

use crate::discard::DiscardReason;
use crate::input::{Effect, Turn};
use crate::queue::Queue;
use alloc::string::String;
use alloc::vec::Vec;
use packhorse_model::{Reason, Sequence};

/// Maximum entries that one dispatch offers to the expiry queue.
const OFFERS_PER_DISPATCH: usize = 32;

impl Queue {
    /// Returns how many expired entries wait because the expiry queue cannot take them.
    pub fn waiting_for_expiry_queue(&self) -> u64 {
        if self.timers.expiry_queue_full { self.timers.expired.waiting() as u64 } else { 0 }
    }

    pub(crate) fn expire(&mut self, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        let place = self.entries.find(level, sequence).expect("a ready entry is in its list");
        if self.entries.dead_letters() {
            // The entry arrived before the queue got this role.
            self.entries.slot_mut(level, place).packed.clear_ttl();
        } else if self.entries.policy().discard_expired {
            self.discard(level, place, DiscardReason::Expired, turn);
        } else {
            self.divert_later(level, place, Reason::Expired, String::new(), turn);
            self.timers.expired.defer((sequence, level));
        }
    }

    pub(super) fn offer_expired(&mut self, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        for _ in 0..OFFERS_PER_DISPATCH {
            let Some((sequence, level)) = self.timers.expired.pop_due(turn.now.mono_us) else { return };
            if self.entries.policy().discard_expired {
                // The setting changed while the entry waited.
                let place = self.entries.find(level, sequence).expect("an expired entry is in its list");
                self.end_relocation(level, sequence, place);
                self.discard(level, place, DiscardReason::Expired, turn);
            } else {
                self.offer_relocation(level, sequence, out);
            }
        }
    }
}
