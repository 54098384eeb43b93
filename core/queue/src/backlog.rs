//! A queue's *backlog* is the ready messages that no consumer waits for. Only these are subject to
//! limits, to replacement in a last-value queue, and to expiry after a short time to live.
//!
//! A burst becomes ready at once, while its delivery takes several turns: the store must record the
//! dispatch and load the bodies, and links must renew their credit. So these rules remove nothing
//! until the consumers have been served.

use crate::consumers::{Demand, MAX_BLOCKED_CREDIT};
use crate::entry::State;
use crate::indexed::IndexedEntries;
use crate::limits::Limit;
use crate::transactions::Transactions;
use alloc::collections::BTreeMap;
use packhorse_model::Head;

/// What a node of a cluster keeps its messages from while it cannot tell whether a consumer waits for
/// them. Only the queue's home can.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sparing {
    /// All rules apply.
    #[default]
    Nothing,
    /// Limits and newer values remove no message.
    FromLimits,
    /// A time to live that starts when the message is ready does not either.
    FromExpiry,
}

/// Compares a queue's ready messages with what its consumers would take.
pub struct BacklogView<'a> {
    pub(crate) entries: &'a IndexedEntries,
    pub(crate) transactions: &'a Transactions,
    pub(crate) paused: bool,
}

impl<'a> BacklogView<'a> {
    /// Returns the limit for which a published message must be rejected, if any. `body_length` is
    /// called only for a queue that limits the bodies of its ready messages.
    pub fn refuses_publish(
        &self,
        head: &Head,
        length: u64,
        body_length: impl FnOnce() -> u64,
        is_transacted: bool,
    ) -> Option<Limit> {
        let capacity = &self.entries.base.capacity;
        if !capacity.rejects_by_backlog() {
            return capacity.refuses(length);
        }

        // A delayed message does not join the backlog now.
        if head.due_ms().is_some() {
            return None;
        }

        let length = if capacity.limits_bodies() {
            body_length()
        } else {
            length
        };
        // The deductions below visit every transaction and consumer, so stop here if the message
        // fits without them.
        let usage = capacity.ready_and_staged();
        let fits = capacity.backlog_refuses(usage, length).is_none();
        if fits {
            return None;
        }

        // A transaction has no effect on other producers before its commit.
        let uncommitted = if is_transacted {
            0
        } else {
            self.transactions.uncommitted()
        };

        // Neither delayed messages nor those that consumers will take at once join the backlog.
        let accepted = self.entries.base.rejected().deduct_from(usage);
        let soon_ready = accepted.without(uncommitted + self.entries.counts().unflushed_delayed);
        let backlog = soon_ready.without(self.demand_for_new_message());
        capacity.backlog_refuses(backlog, length)
    }

    /// Returns how many more messages of `mean_bytes` fit, including those that consumers would
    /// take at once. Returns `None` unless the queue limits only ready messages and rejects the
    /// excess.
    pub fn free_for_backlog(&self, mean_bytes: u64) -> Option<u64> {
        let capacity = &self.entries.base.capacity;
        if !capacity.rejects_by_backlog() {
            return None;
        }

        let below_limits = capacity.backlog_capacity(mean_bytes);
        let waiting = capacity.ready_and_staged().messages;
        Some(
            below_limits
                .saturating_add(self.local_demand())
                .saturating_sub(waiting),
        )
    }

    /// Returns how many messages the consumers on all nodes would take, regardless of content.
    fn demand_for_new_message(&self) -> u64 {
        self.local_demand()
            .saturating_add(self.entries.base.peer_credit().into())
    }

    /// Returns the part of [`Consumers::max_demand`](crate::Consumers::max_demand) that any message
    /// can use. Visits every consumer if one has a selector or is exclusive.
    pub fn local_demand(&self) -> u64 {
        if self.paused {
            return 0;
        }
        if !self.entries.matching().has_matcher() {
            return self.entries.consumers().max_demand();
        }

        self.entries
            .consumers()
            .demand(|id, _| self.entries.matching().takes_any_message(id))
            .total()
    }

    /// Returns whether a consumer, here or on another node, may be about to take a ready entry.
    pub(crate) fn may_have_demand(&self) -> bool {
        !self.paused
            && (self.entries.consumers().max_demand() > 0
                || self.entries.base.awaited_elsewhere(Sparing::FromExpiry) > 0)
    }

    /// Returns the demand for the entries that are still ready after a round of deliveries.
    pub(crate) fn unserved_demand(&self) -> Demand {
        if self.paused || self.entries.counts().of(State::Available) == 0 {
            return Demand::default();
        }

        let mut demand = self
            .entries
            .consumers()
            .demand(|id, index| !self.entries.has_nothing_for(id, index));
        if self.entries.base.awaited_elsewhere(Sparing::FromExpiry) > 0 {
            // A peer renews its credit as its messages are confirmed, so it may take more than it
            // has asked for. It may also stall, so it counts as one blocked consumer.
            demand.remote = MAX_BLOCKED_CREDIT;
        }
        demand
    }

    /// Returns the consumers' credit by selector, where the empty selector matches every message.
    /// Returns `None` if any message can use any credit.
    ///
    /// With `prefetches`, a consumer that has no ready match counts with a credit of at least one.
    pub fn selector_demand(&self, prefetches: bool) -> Option<BTreeMap<&'a str, u64>> {
        if !self.has_selector_demand() {
            return None;
        }
        self.entries
            .matching()
            .selector_demand(self.entries, prefetches)
    }

    /// Returns whether [`Self::selector_demand`] would return `Some`.
    pub fn has_selector_demand(&self) -> bool {
        !self.paused && self.entries.matching().has_selector_demand()
    }
}
