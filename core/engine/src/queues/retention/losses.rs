//! Counts the restorable messages that a list has lost before their deadline, so that a restore can
//! name them.

use crate::retained::{Loss, LossCause};
use packhorse_lane::wire_struct;

/// Maximum losses. A further one is added to the latest with its cause.
const MAX_LOSSES: usize = 16;
/// Messages that left within this time of each other count as one removal.
const SAME_REMOVAL_MS: u64 = 100;

wire_struct! {
    #[derive(Default)]
    pub(super) struct Losses {
        incurred: Vec<Loss>,
        /// The non-persistent messages, which the next start will have lost.
        volatile: Option<Loss>,
    }
}

impl Losses {
    pub(super) fn incurred(&self) -> &[Loss] {
        &self.incurred
    }

    pub(super) fn add(&mut self, loss: Loss) {
        let is_full = self.incurred.len() >= MAX_LOSSES;
        let is_near = |other: &Loss| {
            other.oldest_ms <= loss.newest_ms.saturating_add(SAME_REMOVAL_MS)
                && loss.oldest_ms <= other.newest_ms.saturating_add(SAME_REMOVAL_MS)
        };

        let mut earlier = self.incurred.iter_mut().rev();
        match earlier.find(|other| other.cause == loss.cause && (is_full || is_near(other))) {
            Some(other) => other.absorb(loss),
            None => self.incurred.push(loss),
        }
    }

    /// Counts a non-persistent message that can be restored until `until_ms`.
    pub(super) fn add_volatile(&mut self, left_ms: u64, until_ms: u64) {
        let loss = Loss::of_one(LossCause::Restart, left_ms, until_ms);
        match &mut self.volatile {
            Some(volatile) => volatile.absorb(loss),
            None => self.volatile = Some(loss),
        }
    }

    pub(super) fn subtract_volatile(&mut self) {
        if let Some(volatile) = &mut self.volatile {
            volatile.messages = volatile.messages.saturating_sub(1);
        }
        self.volatile.take_if(|volatile| volatile.messages == 0);
    }

    /// Forgets the non-persistent messages, because the list has nothing left to restore.
    pub(super) fn clear_volatile(&mut self) -> bool {
        self.volatile.take().is_some()
    }

    /// Counts the non-persistent messages of the previous run as lost. Returns whether it had any.
    pub(super) fn on_restart(&mut self) -> bool {
        let Some(loss) = self.volatile.take() else {
            return false;
        };
        self.add(loss);
        true
    }

    /// Forgets the losses that are `obsolete`. Returns whether there were any.
    pub(super) fn forget(&mut self, obsolete: impl Fn(&Loss) -> bool) -> bool {
        let count = self.incurred.len();
        self.incurred.retain(|loss| !obsolete(loss));
        self.incurred.len() < count
    }

    /// Returns when the first of the losses no longer matters.
    pub(super) fn next_end_ms(&self) -> Option<u64> {
        self.incurred.iter().map(|loss| loss.until_ms).min()
    }
}
