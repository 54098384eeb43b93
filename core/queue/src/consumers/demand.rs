//! How many more messages the consumers of a queue would take. Messages for which they have credit
//! do not count against a limit on the backlog.

use super::{Consumer, ConsumerId, Consumers};

/// Maximum messages that wait outside a queue's limits for one consumer whose link cannot send.
/// RabbitMQ passes about as many to a connection that is not being read.
pub(crate) const MAX_BLOCKED_CREDIT: u64 = 2_000;

/// Numbers of messages that consumers have asked for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// Messages that can be delivered without any action by a client.
    pub(crate) active: u64,
    /// Messages for links whose output is full. A client that stops reading delays them forever.
    pub(crate) blocked: u64,
    /// Messages that other nodes may take.
    pub(crate) remote: u64,
}

impl Demand {
    pub(crate) fn total(self) -> u64 {
        self.active.saturating_add(self.waiting())
    }

    /// Returns the demand that cannot be served at once.
    pub(crate) fn waiting(self) -> u64 {
        self.blocked + self.remote
    }
}

impl Consumer {
    /// Returns the credit that the client has issued, and that the link has not passed on yet.
    pub(super) fn withheld_credit(&self) -> u64 {
        if self.leaving.is_some() {
            0
        } else {
            u64::from(self.next_credit) + u64::from(self.blocked_credit)
        }
    }
}

impl Consumers {
    pub(crate) fn set_next_credit(&mut self, id: ConsumerId, credit: u32) {
        if let Some(index) = self.index(id) {
            self.change(index, |consumer| consumer.next_credit = credit);
        }
    }

    pub(crate) fn set_blocked(&mut self, id: ConsumerId, credit: u32) {
        if let Some(index) = self.index(id) {
            self.change(index, |consumer| {
                consumer.blocked_credit = credit.min(MAX_BLOCKED_CREDIT as u32)
            });
        }
    }

    /// Returns the consumers' credit, including what their links have yet to pass on, for example
    /// because a client is not reading.
    #[inline]
    pub fn max_demand(&self) -> u64 {
        self.credit.saturating_add(self.withheld_credit)
    }

    /// Returns the demand of the consumers that `includes` selects by id and index.
    pub(crate) fn demand(&self, includes: impl Fn(ConsumerId, u32) -> bool) -> Demand {
        let mut demand = Demand::default();
        if self.max_demand() == 0 {
            return demand;
        }

        for (id, index) in self.indexes() {
            let consumer = self.get(index);
            let wants_messages =
                consumer.credit() > 0 || consumer.next_credit > 0 || consumer.blocked_credit > 0;
            if !wants_messages || !includes(id, index) {
                continue;
            }

            // A link passes its next credit on without any action by the client, so that is active
            // too.
            demand.active = demand
                .active
                .saturating_add(consumer.credit())
                .saturating_add(consumer.next_credit.into());
            demand.blocked += u64::from(consumer.blocked_credit);
        }
        demand
    }
}
