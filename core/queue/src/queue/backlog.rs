//! Limits, last values and short times to live apply only to the *backlog*: the messages that no consumer waits for.
//!
//! A burst becomes ready at once, while its delivery takes several turns: it waits for dispatch marks, for bodies, and
//! for links to renew their credit. So whatever removes ready entries holds back until the consumers have been served.

use super::Queue;
use crate::consumers::{ConsumerId, Demand, MAX_BLOCKED_CREDIT};
use crate::context::Context;
use crate::dispatch::Progress;
use crate::input::{Effect, Turn};
use crate::limits::Limit;
use crate::matching::{Contents, supersede};
use alloc::vec::Vec;
use packhorse_model::Head;

impl Queue {
    /// Says, after [`crate::Input::Credit`], how much more credit will follow as soon as that is used.
    #[inline]
    pub fn expect_credit(&mut self, id: ConsumerId, further: u32) {
        if self.entries.consumers().len() > 0 {
            self.entries.consumers_mut().set_further(id, further);
        }
        self.entries.expect_credit(id, further);
    }

    /// Returns the limit for which a published message must be rejected, if any. `body_length` is called only for a
    /// queue that limits the bodies of its ready messages.
    pub fn refuses_publish(
        &self,
        head: &Head,
        length: u64,
        body_length: impl FnOnce() -> u64,
        is_transacted: bool,
    ) -> Option<Limit> {
        if !self.entries.rejects_by_backlog() {
            return self.entries.refuses(length);
        }

        if head.due_ms().is_some() {
            return None;
        }

        let length = if self.entries.limits_bodies() { body_length() } else { length };
        let load = self.entries.ready_and_staged();
        self.entries.backlog_refuses(load, length)?;

        // A transaction has no effect on other producers before its commit.
        let uncommitted = if is_transacted { 0 } else { self.transactions.uncommitted() };
        let backlog = load.without(uncommitted + self.entries.counts().unflushed_delayed);
        self.entries.backlog_refuses(backlog.without(self.demand_for_new_message()), length)
    }

    /// Returns how many more messages of `mean_bytes` the queue takes, if it rejects by its ready messages.
    pub fn free_for_backlog(&self, mean_bytes: u64) -> Option<u64> {
        let below_limits = self.entries.rejects_by_backlog().then(|| self.entries.backlog_capacity(mean_bytes))?;
        let waiting = self.entries.ready_and_staged().messages;
        Some(below_limits.saturating_add(self.local_demand()).saturating_sub(waiting))
    }

    /// Returns how many messages the consumers would take, whatever is in them.
    fn demand_for_new_message(&self) -> u64 {
        self.local_demand().saturating_add(self.entries.peer_credit().into())
    }

    fn local_demand(&self) -> u64 {
        if self.paused {
            return 0;
        }
        self.entries.consumers().demand(|id, _| self.entries.matching().takes_any_message(id)).total()
    }

    /// Returns whether a consumer, here or on another node, may be about to take a ready entry.
    pub(super) fn may_have_demand(&self) -> bool {
        !self.paused && (self.entries.consumers().max_demand() > 0 || self.entries.peer_credit() > 0)
    }

    /// Returns the demand for the entries that are still ready after a round of deliveries.
    fn unserved_demand(&self) -> Demand {
        if self.paused || self.ready() == 0 {
            return Demand::default();
        }

        let mut demand = self.entries.consumers().demand(|id, index| !self.entries.has_nothing_for(id, index));
        if self.entries.peer_credit() > 0 {
            // A lane renews its credit as its messages are confirmed, unless the other node stalls.
            demand.blocked += MAX_BLOCKED_CREDIT;
        }
        demand
    }

    /// Applies expiry, last values and limits to what the consumers have left. Returns whether more can be done at once.
    #[cold]
    pub(super) fn trim_backlog(
        &mut self,
        mut work: u32,
        contents: &mut dyn Contents,
        turn: &mut Turn<'_>,
        out: &mut Vec<Effect>,
    ) -> bool {
        let demand = self.unserved_demand();
        if !self.entries.start_deferred_expiry(demand.total(), &mut work, turn) {
            return true;
        }
        // Expired entries leave first, which may bring the queue within its limits.
        if self.entries.timers().is_due(turn) {
            return true;
        }
        if demand.active > 0 {
            return false;
        }

        let ready_before = self.ready();
        let Queue { entries, marks, relocations, .. } = self;
        let cx = &mut Context::new(entries, turn, out);
        let progress = supersede(cx, contents);
        let has_credit = cx.entries.consumers().credit() > 0;
        cx.entries.matching_mut().set_passes_values(progress == Progress::Done && has_credit);
        if progress != Progress::Done {
            return progress == Progress::OutOfBudget;
        }

        if relocations.may_drop(cx.entries, demand.blocked)
            && !relocations.drop_overflow(cx, marks, demand.blocked, &mut work)
        {
            return true;
        }

        // A browser may be waiting for the body of an entry that has just gone.
        self.browsers.len() > 0 && self.ready() < ready_before
    }
}
