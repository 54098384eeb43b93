//! Expired entries. They are first hidden from consumers, which is cheap, and then moved out a few at a time.

use super::Relocations;
use crate::discard::DiscardReason;
use crate::indexed::IndexedEntries;
use crate::input::{Effect, Turn};
use alloc::string::String;
use alloc::vec::Vec;
use packhorse_model::{Reason, Sequence};

/// Maximum entries that one dispatch offers to the expiry queue.
const OFFERS_PER_DISPATCH: usize = 32;

impl Relocations {
    pub(crate) fn expire(&mut self, entries: &mut IndexedEntries, level: u8, sequence: Sequence, turn: &mut Turn<'_>) {
        let place = entries.find(level, sequence).expect("a ready entry is in its list");
        if entries.dead_letters() {
            // The entry arrived before the queue got this role.
            entries.slot_mut(level, place).packed.clear_ttl();
        } else if entries.policy().discard_expired {
            entries.discard(level, place, DiscardReason::Expired, turn);
        } else {
            self.divert_later(entries, level, place, Reason::Expired, String::new(), turn);
            self.expired.defer((sequence, level));
        }
    }

    pub(crate) fn offer_expired(&mut self, entries: &mut IndexedEntries, turn: &mut Turn<'_>, out: &mut Vec<Effect>) {
        for _ in 0..OFFERS_PER_DISPATCH {
            let Some((sequence, level)) = self.expired.pop_due(turn.now.mono_us) else { return };
            if entries.policy().discard_expired {
                // The setting changed while the entry waited.
                let place = entries.find(level, sequence).expect("an expired entry is in its list");
                self.discard(entries, level, place, DiscardReason::Expired, turn);
            } else {
                self.offer_relocation(entries, level, sequence, out);
            }
        }
    }
}
