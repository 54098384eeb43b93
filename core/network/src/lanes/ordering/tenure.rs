//! Lets an empty home move if its node fails.
//!
//! A home that may hold messages is *fixed*: only the home or an operator moves it. One that has
//! been empty for a while is *leased*: its record is a claim, which ends with the node's lease.
//!
//! No message may be in transit to a leased home, because later ones would overtake it at the next
//! home. So the lanes are *settled* first:
//!
//! 1. The home withdraws the credit of the other nodes, and asks them for an advert.
//! 2. Each answer shows that its node has no message for the home, waiting or in transit.
//! 3. The home proposes the lease.
//!
//! A node that gets a message advertises it, and receives credit when the home is fixed again.
//! Confirms for the home's own producers wait for that too.

use super::{IDLE_MS, Visit, has_entries};
use crate::lanes::Env;
use crate::lanes::pairing::Pairing;
use crate::lanes::restrictions::Intake;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    HomeChange, HomeRecord, HomeRequest, HomeTenure, HomesMail, REGISTRY,
};
use packhorse_model::Sequence;
use packhorse_queue::Queue;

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
    /// The other nodes have lost their credit.
    is_settling: bool,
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
        let Some(queue) = env.record_key() else {
            return;
        };
        let request = HomeRequest {
            name: queue.home().name,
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
    pub(super) fn update(&mut self, visit: &mut Visit<'_, '_>, is_in_use: bool) {
        let Some(queue) = visit.env.queue() else {
            return;
        };
        let next_sequence = queue.entries().next_sequence();
        let is_idle = !is_in_use
            && is_empty(queue)
            && visit.nodes().all(|from| from.remote.supply == 0)
            && log_survives_this_node(visit.env.cx)
            // Such a queue ends with its node.
            && !visit.env.queues.is_exclusive(visit.env.id);
        self.empty
            .take_if(|period| !is_idle || period.next_sequence != next_sequence);

        if !self.is_changing {
            if self.is_leased && self.empty.is_none() {
                self.request(visit.env, HomeChange::Fix);
            } else if !self.is_leased && is_idle {
                self.lease_when_settled(visit, next_sequence);
            }
        }

        if self.is_leased || self.empty.is_some_and(|period| period.is_settling) {
            for pairing in visit.nodes_mut() {
                pairing.restrictions.intake = Intake::Closed;
            }
        }
    }

    /// Takes an idle, fixed home one step towards its lease.
    fn lease_when_settled(&mut self, visit: &mut Visit<'_, '_>, next_sequence: Sequence) {
        let env = &mut *visit.env;
        let period = self.empty.get_or_insert(EmptyPeriod {
            next_sequence,
            lease_at_ms: env.now_ms() + IDLE_MS,
            is_settling: false,
        });
        if !env.has_reached(period.lease_at_ms)
            || !env.shared.homes.can_change(env.cx)
            || env.shared.shutdown.has_begun()
        {
            return;
        }

        // Another home would not recognize these duplicates.
        if has_duplicate_ids(env) {
            period.lease_at_ms = env.now_ms() + DUPLICATE_IDS_CHECK_MS;
            return env.revisit_at(period.lease_at_ms);
        }

        if !period.is_settling {
            period.is_settling = true;
            visit.nodes_mut().for_each(Pairing::ask);
        }
        if have_sources_answered(visit) {
            self.request(visit.env, HomeChange::Lease);
        }
    }
}

/// Returns whether every node with an open lane to the queue is connected, and has answered.
fn have_sources_answered(visit: &Visit<'_, '_>) -> bool {
    let has_answered = |from: &Pairing| from.remote_exists && from.has_answered();
    visit
        .queue_lanes
        .incoming
        .iter()
        .filter(|lane| lane.target.is_open())
        .filter(|lane| visit.env.cx.members.others.contains_key(&lane.id.peer))
        .all(|lane| visit.node(lane.id.peer).is_some_and(has_answered))
}

/// Returns whether the queue has no message, and no transaction that may add one.
pub(super) fn is_empty(queue: &Queue) -> bool {
    !has_entries(queue) && !queue.has_backlog() && queue.transactions().undecided().next().is_none()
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
