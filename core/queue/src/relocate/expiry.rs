//! Expired entries. They are first hidden from consumers, which is cheap, and then moved out a few
//! at a time.

use super::{Cause, Relocations};
use crate::context::Context;
use crate::discard::DiscardReason;
use crate::retention::Remover;
use alloc::string::String;
use packhorse_model::{DELAY_QUEUE, Reason, Sequence};

/// Maximum entries that one dispatch offers to the expiry queue.
const OFFERS_PER_DISPATCH: usize = 32;

impl Relocations {
    /// Discards a ready entry that has expired, or queues it for the expiry queue.
    pub(crate) fn expire(&mut self, cx: &mut Context<'_, '_>, level: u8, sequence: Sequence) {
        let place = cx
            .entries
            .find(level, sequence)
            .expect("a ready entry is in its list");

        if cx.entries.base.dead_letters() || cx.entries.base.name().as_str() == DELAY_QUEUE {
            // Nothing expires here. In a dead-letter queue, the entry arrived before the queue got
            // that role. In the delay queue, the time to live is meant for the final queue.
            cx.entries.slot_mut(level, place).packed.clear_ttl();
        } else if cx.entries.policy().discard_expired {
            cx.entries.discard(
                level,
                place,
                DiscardReason::Expired,
                &Remover::BROKER,
                cx.turn,
            );
        } else {
            let cause = Cause::DeadLetter {
                reason: Reason::Expired,
                detail: String::new(),
            };
            self.divert_later(cx, level, place, cause);
            self.expired.defer((sequence, level));
        }
    }

    /// Offers the next few expired entries to the expiry queue.
    pub(crate) fn offer_expired(&mut self, cx: &mut Context<'_, '_>) {
        for _ in 0..OFFERS_PER_DISPATCH {
            let Some((sequence, level)) = self.expired.pop_due(cx.turn.now.mono_us) else {
                return;
            };

            if cx.entries.policy().discard_expired {
                // The setting changed while the entry waited.
                let place = cx
                    .entries
                    .find(level, sequence)
                    .expect("an expired entry is in its list");
                self.discard(
                    cx.entries,
                    level,
                    place,
                    DiscardReason::Expired,
                    &Remover::BROKER,
                    cx.turn,
                );
            } else {
                self.offer_relocation(cx, level, sequence);
            }
        }
    }
}
