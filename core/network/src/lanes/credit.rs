//! The receiving half of a visit: confirms, credit by capacity and demand, adverts, and polling
//! consumers.

use super::Env;
use super::incoming::Incoming;
use super::pairing::Pairing;
use super::queue_lanes::QueueLanes;
use super::restrictions::{Flow, Intake};
use super::sending::removes_backlog;
use packhorse_engine::queues::{POLL_WAIT_MS, capacity_for_peers};
use packhorse_lane::Tag;
use packhorse_lane::wire::{LaneRefusal, Shortage};
use packhorse_model::{OnFull, QueueName, sort_by};
use packhorse_queue::{Gate, Queue};

/// How often a waiting poll is looked at again, for its timeouts.
const POLL_CHECK_MS: u64 = 100;

impl QueueLanes {
    /// Confirms arrivals, grants credit and sends adverts. Returns whether the drains of local
    /// consumers must wait for messages from peers.
    pub(super) fn receive(&mut self, env: &mut Env<'_>, name: &QueueName) -> bool {
        self.conclude_lanes(env);

        let unflushed: u64 = self
            .incoming
            .iter_mut()
            .map(|lane| lane.count_unflushed(env))
            .sum();
        let supplied = self.ready_for_consumers(env) + unflushed;

        for at in 0..self.pairings.len() {
            self.renew_selectors(env, at);
        }
        self.grant(env, supplied, unflushed);

        self.send_adverts(env, name, unflushed);

        let holds_drains = self.poll_awaits_peers(env, unflushed);
        if holds_drains {
            env.revisit_at(env.now_ms() + POLL_CHECK_MS);
        }
        holds_drains
    }

    /// Returns how many ready messages will use the credit of the local consumers.
    #[inline]
    fn ready_for_consumers(&self, env: &Env<'_>) -> u64 {
        // Those that have yet to pass the home will not, and there is no count of them.
        let has_sent_all = |to: &Pairing| to.restrictions.flow == Flow::Pushed && to.backlog == 0;
        let follows = env
            .queue()
            .is_some_and(|queue| Gate::follows(queue.indexed()));
        if follows && !self.pairings.iter().any(has_sent_all) {
            return 0;
        }
        env.ready().saturating_sub(self.activity.demand.unwanted)
    }

    /// Tells each peer the queue's supply and demand. For a plain AMQP peer, which has no adverts,
    /// sets the windows of its links instead.
    #[inline]
    fn send_adverts(&mut self, env: &mut Env<'_>, name: &QueueName, unflushed: u64) {
        for at in 0..self.pairings.len() {
            let pairing = &self.pairings[at];
            if pairing.session.plain {
                self.steer_plain(env, name, at);
                continue;
            }

            let lanes = self
                .outgoing
                .iter()
                .filter(|lane| lane.session == Some(pairing.session.id));
            let moving = lanes.map(|lane| lane.moving()).sum::<u64>();
            let demand = self.demand_path(env, pairing);
            // A home counts unflushed arrivals as supply. Otherwise a polling consumer on the
            // sending node would see no messages on either side, and give up.
            let mut arriving = u64::from(pairing.restrictions.may_supply);
            if pairing.restrictions.report.is_home {
                arriving += unflushed;
            } else if pairing.restrictions.flow == Flow::Pushed {
                // Likewise, the home must know of the messages that this node is storing for it.
                let staged = env.queue().filter(|queue| queue.entries().has_unflushed());
                arriving += u64::from(staged.is_some() && unflushed == 0);
            }
            self.pairings[at].advertise(env, name, moving + arriving, demand, self.activity.polls);
        }
    }

    /// Returns whether a local consumer is polling, and a message from a peer may still reach it.
    #[inline]
    fn poll_awaits_peers(&self, env: &Env<'_>, unflushed: u64) -> bool {
        let is_expected =
            |pairing: &Pairing| pairing.session.terms.on_demand && pairing.may_supply(env);
        self.is_polled(env)
            && self.activity.demand.credit > 0
            && (unflushed > 0 || self.awaits_home(env) || self.pairings.iter().any(is_expected))
    }

    /// Returns whether a local consumer has polled within the last [`POLL_WAIT_MS`].
    pub(super) fn is_polled(&self, env: &Env<'_>) -> bool {
        let demand = &self.activity.demand;
        demand.polls > 0 && demand.consumers > 0 && env.now_ms() < demand.polled_ms + POLL_WAIT_MS
    }

    /// Confirms arrivals and releases refused lanes. If the queue was deleted, forgets the lanes
    /// that their source has closed.
    fn conclude_lanes(&mut self, env: &mut Env<'_>) {
        let is_deleted = env.queue().is_none();
        for lane in &mut self.incoming {
            let mut pairings = self.pairings.iter();
            let pairing = pairings.find(|pairing| Some(pairing.session.id) == lane.session);
            // A lane that has a session but no pairing can no longer use that session.
            let is_closing = || {
                lane.session.is_some()
                    || lane
                        .session_to_source(env)
                        .is_some_and(|id| env.shared.outlets.is_ending(id))
            };
            let refusal = if is_deleted {
                Some(LaneRefusal::Gone)
            } else if let Some(pairing) = pairing {
                pairing.refusal(env)
            } else if is_closing() {
                Some(LaneRefusal::Closing)
            } else if env.shared.draining {
                Some(LaneRefusal::Draining)
            } else {
                None
            };

            lane.confirm(env);
            lane.set_refusal(env, refusal);
        }

        if is_deleted {
            for mut lane in self.incoming.extract_if(.., |lane| !lane.target.is_open()) {
                lane.forget(env);
            }
        }
    }

    /// Grants credit to the incoming lanes, up to the queue's free capacity and its unmet demand.
    /// `supplied` counts the messages that are already here for that demand, including the
    /// `unflushed` ones.
    ///
    /// The credit is divided among the lanes whose source has messages. If no source has any, all
    /// lanes get a share in advance, which saves their next message a round trip.
    fn grant(&mut self, env: &mut Env<'_>, supplied: u64, unflushed: u64) {
        let Some(queue) = env.queue() else { return };
        if self.incoming.is_empty() {
            return;
        }

        let hard_limit = queue
            .settings()
            .limits
            .max_bytes
            .map_or(u64::MAX, |bytes| bytes.saturating_mul(2));
        let max_message_bytes = env.cx.config.max_message_bytes.min(hard_limit);
        let pressure = env.cx.storage.pressure();

        // A consumer that cannot receive for now gets no messages from other nodes, where other
        // consumers may take them. But those nodes must not drop what it has credit for.
        let awaited = if removes_backlog(queue) {
            queue
                .backlog_view()
                .local_demand()
                .saturating_sub(queue.ready() + unflushed)
        } else {
            0
        };

        // There may be less credit than lanes. Lanes that still hold credit come first, so that
        // they keep it, and then those that have waited longest.
        let rank = |lane: &Incoming| (lane.outstanding() == 0, lane.meter.progress_ms);
        sort_by(&mut self.incoming, |a, b| rank(a).cmp(&rank(b)));
        let lanes = grantees(&self.incoming, &self.pairings, queue);

        let suppliers = lanes
            .iter()
            .filter(|lane| lane.pairing.remote.supply > 0)
            .count();
        let mut shares_left = if suppliers > 0 {
            suppliers
        } else {
            lanes.len()
        } as u64;
        let mut granted = 0;
        for Grantee {
            at,
            pairing,
            capacity,
        } in lanes
        {
            let demand = self.unmet_demand(env, pairing, supplied, unflushed);

            // A message that moves between two nodes of one database takes no more space, and
            // consumers must be able to drain it from any node.
            let is_same_store = env.cx.network.shares_database && pairing.is_node();
            // Nor does a message that returns to its lender, which has kept it.
            let is_return = pairing.restrictions.intake == Intake::Returned;
            let lacks_space = pressure.low_space && !is_same_store && !is_return;

            let shortage = if lacks_space {
                Some(Shortage::Disk)
            } else if capacity == 0 {
                Some(Shortage::Full)
            } else if demand == 0 {
                Some(Shortage::NoDemand)
            } else {
                None
            };

            // Without a limit, every lane gets its whole window. Otherwise the lane gets an equal
            // share of what earlier lanes have left.
            let wanted = capacity.min(demand);
            let is_unlimited = wanted == u64::MAX;
            let window = u64::from(pairing.session.terms.window);
            let mut count = if is_unlimited { window } else { 0 };
            let gets_share = suppliers == 0 || pairing.remote.supply > 0;
            if gets_share {
                count = wanted
                    .saturating_sub(granted)
                    .div_ceil(shares_left)
                    .min(window);
                shares_left -= 1;
                if !is_unlimited {
                    granted += count;
                }
            }

            // A store under pressure allows no new credit. A full disk takes back the old credit
            // too.
            if lacks_space || pressure.withholds_credit {
                count = if lacks_space {
                    0
                } else {
                    count.min(self.incoming[at].outstanding())
                };
                env.shared.starved.insert(env.id);
            }
            if !has_definitions_of(env, pairing)
                || !pairing.is_same_generation()
                || pairing.restrictions.intake == Intake::Closed
            {
                count = 0;
            }

            let awaited = if pairing.is_node() { awaited } else { 0 };
            // The node that took a message has checked its size, and its confirm may be waiting.
            let max_message_bytes = if pairing.restrictions.is_homed {
                u64::MAX
            } else {
                max_message_bytes
            };
            self.incoming[at].grant(env, count, awaited, max_message_bytes, shortage);
        }
    }

    /// Returns how many more messages the queue wants from a peer, ignoring its limits. There is no
    /// bound if the peer pushes. `supplied` and `unflushed` are as for [`QueueLanes::grant`].
    #[inline]
    fn unmet_demand(
        &self,
        env: &mut Env<'_>,
        pairing: &Pairing,
        supplied: u64,
        unflushed: u64,
    ) -> u64 {
        let is_pushed = pairing.session.is_pushed(pairing.remote.evacuates);

        // Ready messages may not match the consumers' selectors, so they do not reduce the
        // demand. The source applies the credit of each selector itself.
        let supplied = if pairing.selectors.is_empty() {
            supplied
        } else {
            unflushed
        };
        let demand = if is_pushed {
            u64::MAX
        } else {
            self.wanted_messages(env, pairing).saturating_sub(supplied)
        };

        // Each node's messages are within its limits, so fetching some must not push others out.
        if let Some(queue) = env.queue()
            && queue.capacity().on_full() == OnFull::DropOldest
            && pairing.is_node()
            && !is_pushed
            && !pairing.restrictions.is_homed
        {
            // A limit on ready messages ignores those that consumers are waiting for.
            let awaited = if queue.policy().limit_ready_only {
                demand
            } else {
                0
            };
            return demand.min(capacity_without_dropping(queue).max(awaited));
        }
        demand
    }

    /// Returns how many messages the consumers here, or else those downstream, would take from
    /// `upstream`.
    pub(super) fn wanted_messages(&self, env: &mut Env<'_>, upstream: &Pairing) -> u64 {
        let demand = &self.activity.demand;
        let prefetches_one = self.prefetches_for_poll(env, upstream)
            && !env.has_reached(demand.polled_ms + POLL_WAIT_MS);
        let relayed = self
            .downstream(upstream)
            .map_or(0, |downstream| self.relayed_credit(downstream));
        demand.credit.max(prefetches_one.into()) + relayed
    }

    /// Returns whether to fetch one message for the next poll. A poll does not wait for messages
    /// that are several bridges away.
    pub(super) fn prefetches_for_poll(&self, env: &Env<'_>, upstream: &Pairing) -> bool {
        !upstream.session.is_cluster() && upstream.remote.supply == 0 && self.is_polled(env)
    }

    /// Returns how many messages may be sent to a pairing's peer now.
    pub(super) fn credit_to(&self, pairing: &Pairing) -> u64 {
        self.lane_of(pairing)
            .map_or(0, |lane| self.outgoing[lane].credit())
    }

    /// Returns how many messages to fetch for the consumers at or behind `downstream`.
    ///
    /// If another node is the queue's home, all messages for the cluster go there, so only the
    /// home's credit counts.
    pub(super) fn relayed_credit(&self, downstream: &Pairing) -> u64 {
        if !downstream.is_node() {
            return self.credit_to(downstream);
        }

        let home = self.pairings.iter().find(|pairing| {
            pairing.restrictions.flow == Flow::Pushed
                && pairing.has_reported(|report| report.is_home)
        });
        let Some(home) = home else {
            return self.credit_to(downstream);
        };

        let is_supplied = home.remote.supply > 0 && downstream.remote.selectors.is_empty();
        if is_supplied {
            return 0;
        }

        // An idle home grants credit only when a message waits for it.
        self.credit_to(home).max(1)
    }

    /// Returns the pairings whose demand may be passed on to `upstream`.
    pub(super) fn downstreams(&self, upstream: &Pairing) -> impl Iterator<Item = &Pairing> {
        let is_candidate = |pairing: &&Pairing| {
            let path = &pairing.remote.demand;
            let max_hops = usize::from(upstream.session.terms.max_hops);
            let is_in_reach = (1..max_hops).contains(&path.len())
                && !path.contains(&upstream.session.peer().into());
            is_in_reach && pairing.may_send && pairing.relays_to(upstream)
        };
        let relays_demand = self.activity.is_dormant || self.activity.demand.selects;
        let pairings = if relays_demand {
            &self.pairings[..]
        } else {
            &[]
        };
        pairings.iter().filter(is_candidate)
    }

    /// Returns the pairing whose credit is passed on to `upstream`. Following only one path keeps
    /// credit from circling.
    fn downstream(&self, upstream: &Pairing) -> Option<&Pairing> {
        self.downstreams(upstream).min_by_key(|pairing| {
            (
                self.relayed_credit(pairing) == 0,
                pairing.remote.demand.len(),
                pairing.session.id,
            )
        })
    }

    /// Returns the demand to advertise to `upstream`: the brokers from the consumers' to this one,
    /// or an empty list if there are no consumers.
    fn demand_path(&self, env: &Env<'_>, upstream: &Pairing) -> Vec<Tag> {
        match self.downstream(upstream) {
            Some(downstream) => [&downstream.remote.demand[..], &[env.broker().into()]].concat(),
            None if self.activity.demand.consumers > 0 => vec![env.broker().into()],
            None => Vec::new(),
        }
    }
}

/// Estimates how many more messages fit into a queue that drops its oldest.
fn capacity_without_dropping(queue: &Queue) -> u64 {
    let (held, held_bytes) = queue.capacity().occupancy();
    let (free, free_bytes) = queue.capacity().free_capacity();
    let by_count = free.unwrap_or(u64::MAX);

    match (held_bytes.checked_div(held), free_bytes) {
        (Some(mean_bytes), Some(free_bytes)) => by_count.min(free_bytes / mean_bytes.max(1)),
        (Some(_), None) => by_count,
        // The first message shows how large they are.
        (None, Some(_)) => 1,
        (None, None) => by_count.max(1),
    }
}

/// An incoming lane that may get credit.
struct Grantee<'a> {
    /// The lane's index among the queue's incoming lanes.
    at: usize,
    pairing: &'a Pairing,
    /// How many more of the lane's messages fit into the queue.
    capacity: u64,
}

/// Returns the incoming lanes that are attached to a session and not refused.
#[inline]
fn grantees<'a>(incoming: &[Incoming], pairings: &'a [Pairing], queue: &Queue) -> Vec<Grantee<'a>> {
    let mut lanes = Vec::new();
    for (at, lane) in incoming.iter().enumerate() {
        let carries_lane = |pairing: &&Pairing| Some(pairing.session.id) == lane.session;
        if lane.refusal.is_none()
            && let Some(pairing) = pairings.iter().find(carries_lane)
        {
            let capacity = if pairing.restrictions.ignores_limits() {
                u64::MAX
            } else {
                capacity_for_peers(queue, lane.last_bytes)
            };
            lanes.push(Grantee {
                at,
                pairing,
                capacity,
            });
        }
    }
    lanes
}

/// Returns whether the peer's users and settings are in force here, or it shares none. Until then,
/// the peer gets no credit.
fn has_definitions_of(env: &Env<'_>, pairing: &Pairing) -> bool {
    let session = &pairing.session;
    if !session.is_cluster() {
        return true;
    }

    let Some(member) = env.cx.members.others.get(&session.peer()) else {
        return false;
    };
    !member.is_synchronizing && member.path.is_some_and(|path| path.session == session.id)
}
