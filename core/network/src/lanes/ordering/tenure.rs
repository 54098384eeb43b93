//! Lets an empty home move if its node fails.
//!
//! A home that may hold messages is *fixed*: only the home or an operator moves it. One that has
//! been empty for a while is *leased*: its record is a claim, which ends with the node's lease. A
//! leased home takes and delivers messages as usual, but confirms them only when it is fixed again.

use super::has_entries;
use crate::lanes::Env;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    HomeChange, HomeRecord, HomeRequest, HomeTenure, HomesMail, REGISTRY,
};
use packhorse_model::Sequence;
use packhorse_queue::Queue;

/// How long a home must be empty before it is leased. It limits a queue's writes to the log.
const EMPTY_MS: u64 = 2_000;
/// How often an empty home checks whether its duplicate ids have expired.
const DUPLICATE_IDS_CHECK_MS: u64 = 60_000;

/// The state of this node's record as the home of one queue.
#[derive(Debug, Default)]
pub(super) struct Tenure {
    revision: u64,
    /// The home is leased, or a request to lease it is undecided.
    is_leased: bool,
    /// A request for `revision` is undecided.
    is_changing: bool,
    empty: Option<EmptyPeriod>,
}

/// A time in which the queue has had no message.
#[derive(Clone, Copy, Debug)]
struct EmptyPeriod {
    /// Reveals a message that has come and gone between two visits.
    next_sequence: Sequence,
    lease_at_ms: u64,
}

impl Tenure {
    pub(super) fn is_leased(&self) -> bool {
        self.is_leased
    }

    pub(super) fn is_changing(&self) -> bool {
        self.is_changing
    }

    pub(super) fn on_record(&mut self, record: HomeRecord) {
        if record.revision != self.revision {
            self.revision = record.revision;
            self.is_leased = record.tenure == HomeTenure::Leased;
            self.is_changing = false;
        }
    }

    /// Asks for a change of the record, once this turn's writes are durable.
    pub(super) fn request(&mut self, env: &mut Env<'_>, change: HomeChange) {
        let Some(queue) = env.queue() else { return };
        let request = HomeRequest {
            name: queue.name().clone(),
            revision: self.revision,
            change,
        };

        self.is_changing = true;
        self.is_leased |= change == HomeChange::Lease;
        env.cx
            .send_when_durable(REGISTRY, HomesMail::Change(request).into());
    }

    /// Leases or fixes the home. `is_in_use` says that it has lent messages, holds confirms, or is
    /// being handed over.
    pub(super) fn update(&mut self, env: &mut Env<'_>, is_in_use: bool) {
        let Some(queue) = env.queue() else { return };
        let next_sequence = queue.next_sequence();
        let may_lease = !is_in_use && is_empty(queue) && log_survives_this_node(env.cx);
        self.empty
            .take_if(|period| !may_lease || period.next_sequence != next_sequence);

        if self.is_changing {
            return;
        }
        if self.is_leased {
            if self.empty.is_none() {
                self.request(env, HomeChange::Fix);
            }
            return;
        }
        if !may_lease {
            return;
        }

        let period = self.empty.get_or_insert(EmptyPeriod {
            next_sequence,
            lease_at_ms: env.now_ms() + EMPTY_MS,
        });
        if !env.has_reached(period.lease_at_ms) || !env.shared.homes.can_change(env.cx) {
            return;
        }
        if has_duplicate_ids(env) {
            period.lease_at_ms = env.now_ms() + DUPLICATE_IDS_CHECK_MS;
            env.revisit_at(period.lease_at_ms);
        } else {
            self.request(env, HomeChange::Lease);
        }
    }
}

/// Returns whether the queue has no message, and no transaction that may add one.
pub(super) fn is_empty(queue: &Queue) -> bool {
    !has_entries(queue) && !queue.has_backlog() && queue.transactions().next().is_none()
}

pub(super) fn has_duplicate_ids(env: &mut Env<'_>) -> bool {
    let count = env.queues.lend(env.cx, env.id, |queue, turn, _| {
        queue.ids_known(turn.broker_ms)
    });
    count.is_some_and(|count| count > 0)
}

/// Returns whether the reachable nodes could choose a new home without this one. Otherwise a lease
/// gains nothing, and would stop the queue when one of them fails.
fn log_survives_this_node(cx: &Context) -> bool {
    let others = &cx.members.others;
    let reachable = others
        .values()
        .filter(|member| member.path.is_some())
        .count();
    if cx.network.shares_database {
        reachable > 0
    } else {
        2 * reachable > others.len() + 1
    }
}
