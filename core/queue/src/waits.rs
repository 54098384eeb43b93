//! What a queue waits for, and so when the shard must call it again without any other input.

use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::marks::Marks;
use crate::relocate::Relocations;
use crate::suspects::Suspects;
use crate::transactions::Transactions;
use packhorse_store::Ticket;

/// The parts of a queue that wait for a batch to become durable.
pub(crate) struct AwaitedTickets<'a> {
    pub(crate) entries: &'a IndexedEntries,
    pub(crate) marks: &'a Marks,
    pub(crate) transactions: &'a Lazy<Transactions>,
}

impl AwaitedTickets<'_> {
    #[inline(always)]
    pub(crate) fn lowest(&self) -> Option<Ticket> {
        [
            self.entries.base.awaited_ticket(),
            self.marks.awaits(),
            self.transactions.awaits(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Returns whether there is a [lowest](Self::lowest) ticket, without searching for it.
    #[inline(always)]
    pub(crate) fn any(&self) -> bool {
        self.entries.base.awaits_any_ticket()
            || self.marks.awaits().is_some()
            || self.transactions.awaits().is_some()
    }
}

/// The parts of a queue that wait for a time.
pub(crate) struct Deadlines<'a> {
    pub(crate) entries: &'a IndexedEntries,
    pub(crate) suspects: &'a Lazy<Suspects>,
    pub(crate) relocations: &'a Lazy<Relocations>,
}

impl Deadlines<'_> {
    /// Returns the earliest deadline, in monotonic microseconds.
    #[inline(always)]
    pub(crate) fn earliest(&self) -> Option<u64> {
        let dead_letters = self.relocations.dead_letter_queue();
        let expired = self.relocations.expiry_queue();
        [
            self.suspects.next_deadline(),
            dead_letters.next_deadline(),
            expired.next_deadline(),
            self.entries.timers().next_deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }
}
