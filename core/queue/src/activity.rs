//! Read-only questions about who uses a queue, and which of its work is unfinished.

use crate::Gate;
use crate::browse::Browsers;
use crate::consumers::ConsumerId;
use crate::counts::Stats;
use crate::entry::State;
use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::input::Turn;
use crate::operator::Commands;
use crate::relocate::Relocations;
use crate::transactions::Transactions;

/// The entries, with the consumers, browsers, transactions and commands that use them.
pub struct Activity<'a> {
    pub(crate) entries: &'a IndexedEntries,
    pub(crate) transactions: &'a Lazy<Transactions>,
    pub(crate) commands: &'a Lazy<Commands>,
    pub(crate) browsers: &'a Lazy<Browsers>,
    pub(crate) paused: bool,
}

impl Activity<'_> {
    #[inline]
    pub(crate) fn stats(&self) -> Stats {
        let (prepared_in, prepared_out) = self.transactions.prepared_counts();
        Stats {
            prepared_in,
            prepared_out,
            consumers: (self.entries.consumers().len() + self.browsers.len()) as u64,
            credit: self.entries.consumers().credit() + self.browsers.credit(),
            oldest_arrived_ms: self.entries.oldest_arrived_ms(),
            ..self.entries.counts().with_totals().stats()
        }
    }

    /// Returns whether a dispatch has work other than deliveries and timers.
    #[inline]
    pub(crate) fn has_pending_work(&self) -> bool {
        self.transactions.has_decided()
            || self.entries.base.capacity.drops_oldest()
            || !self.commands.is_empty()
            || self.browsers.len() > 0
            || self.entries.matching().keeps_last_values()
    }

    /// Returns whether the queue has no messages, consumers, browsers, transactions or running
    /// operations.
    #[inline]
    pub fn is_unused(&self) -> bool {
        self.entries.counts().live_count() == 0
            && self.entries.consumers().len() + self.browsers.len() == 0
            && self.transactions.undecided().next().is_none()
            && self.commands.is_empty()
    }

    /// Returns whether a transaction, a relocation or an operator's command is unfinished.
    #[inline]
    pub(crate) fn has_work_in_progress(&self, relocations: &Relocations) -> bool {
        self.entries.counts().of(State::Removing) > 0
            || self.transactions.undecided().next().is_some()
            || !relocations.is_empty()
            || !self.commands.is_empty()
    }

    /// Returns whether a drain is complete: nothing that the consumer could get is ready, or about
    /// to be loaded or returned.
    #[inline]
    pub fn is_drained_for(&self, consumer: ConsumerId) -> bool {
        let ready_entries_may_change = self.entries.consumers().leaving().is_some()
            || self.transactions.has_decided()
            || self.entries.awaits_superseding()
            || self.entries.has_due_pages();
        if ready_entries_may_change {
            return false;
        }
        if self.entries.counts().of(State::Available) == 0 {
            return true;
        }

        match self.entries.consumers().index(consumer) {
            Some(index) => self.paused || self.entries.has_nothing_for(consumer, index),
            None => self.browsers.is_caught_up(consumer),
        }
    }

    /// Returns whether lanes must wait for a dispatch. They must neither overtake an entry that is
    /// about to be ready again, nor take an expired or superseded one.
    #[inline]
    pub(crate) fn blocks_departures(&self, turn: &Turn<'_>) -> bool {
        // Messages must reach the home of a paused queue, or their producers would wait.
        (self.paused && !Gate::follows(self.entries))
            || self.entries.consumers().leaving().is_some()
            || self.transactions.is_ending_part(&self.entries.base)
            || self.commands.has_unanswered_move()
            || self.entries.awaits_superseding()
            || self.entries.timers().is_due(turn)
    }
}
