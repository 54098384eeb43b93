//! The sending half of a visit: chooses a session per peer, opens and closes lanes, and shares the
//! backlog among them.

use super::matching::covers;
use super::outgoing::Outgoing;
use super::pairing::Pairing;
use super::queue_lanes::{Activity, QueueLanes, push_exact};
use super::restrictions::{Flow, Scope};
use super::selection::{Local, Rules};
use super::{Env, deleted};
use packhorse_lane::wire::{LaneRefusal, Shortage};
use packhorse_model::{BrokerId, LaneId, LaneRole, QueueKind, QueueName};
use packhorse_queue::{Backlog, Gate, Queue, Serving};

/// How long an on-demand bridge leaves messages to local consumers.
const BRIDGE_DELAY_MS: u64 = 100;
/// With a longer redistribution delay, the consumers on other nodes do not count as waiting for a
/// message.
const MAX_AWAITED_DELAY_MS: u64 = 1_000;

/// Why a node cannot take messages that are pushed to it. Later variants are less likely to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    Full,
    MissingQueue,
    Refusal,
}

impl QueueLanes {
    /// Closes the outgoing lanes that are not needed, and shares the ready messages among the
    /// peers.
    pub(super) fn send(&mut self, env: &mut Env<'_>, name: &QueueName) {
        if !self.is_temporary() {
            self.choose_evacuation(env, name);
        }
        for at in (0..self.outgoing.len()).rev() {
            let is_kept = self.maintain(env, name, at);
            if !is_kept {
                self.outgoing.remove(at).forget(env);
            }
        }

        self.restrict_peers(env);
        let local_share = self.assign_turns(env);
        let mut credit: u64 = self.outgoing.iter().map(Outgoing::credit).sum();
        let mut first_served = None;
        for at in 0..self.pairings.len() {
            self.pairings[at].backlog = 0;
            if self.route_to(env, self.pairings[at].session.peer()) == Some(at) {
                let is_served = self.offer(env, at, &mut credit);
                if is_served && first_served.is_none() {
                    first_served = Some(at);
                }
                self.attach_if_needed(env, name, at);
            }
        }

        self.allow_local_share(env, local_share);

        // Peers take turns when messages come one at a time.
        if let Some(at) = first_served {
            self.turns.on_sent();
            self.pairings.rotate_left(at + 1);
        }
    }

    /// Tells the queue how many messages the consumers on other nodes are waiting for. The queue
    /// does not treat those as backlog when it applies its limits and policies.
    pub(super) fn report_peer_credit(&self, env: &mut Env<'_>) {
        let Some(queue) = env.queue() else { return };
        let before = queue.entries().peer_credit();
        let keeps_last_values = queue.policy().last_value_key.is_some();
        let has_excess = queue.capacity().drops_oldest() && queue.capacity().is_over_limit();

        let mut credit = 0;
        if removes_backlog(queue) && !self.activity.demand.stopped {
            credit = (0..self.pairings.len())
                .map(|at| self.credit_of_node(env, at))
                .sum::<u64>();
        }
        let credit = u32::from(u16::try_from(credit).unwrap_or(u16::MAX));

        // `change` causes a dispatch, and `lend` does not. A dispatch is needed to trim the
        // messages that no node waits for any more, or to release last values once one waits.
        let has_ended = before > 0 && credit == 0;
        let has_begun = before == 0 && credit > 0;
        let must_trim = (has_ended && (env.ready() > 0 || keeps_last_values))
            || (credit < before && has_excess);
        if must_trim || (has_begun && keeps_last_values) {
            env.queues.change(env.cx, env.id, |queue, _, _| {
                queue.entries_mut().set_peer_credit(credit)
            });
        } else if credit != before {
            env.queues.lend(env.cx, env.id, |queue, _, _| {
                queue.entries_mut().set_peer_credit(credit)
            });
        }
    }

    /// Returns how many messages a node would take, now or once its consumers can receive again.
    fn credit_of_node(&self, env: &mut Env<'_>, at: usize) -> u64 {
        let pairing = &self.pairings[at];
        if pairing.has_reported(|report| report.is_home) {
            let is_awaited = pairing.reports.heard_usage.is_awaited;
            return if is_awaited { u16::MAX.into() } else { 0 };
        }

        let is_reachable = pairing.session.is_cluster()
            && pairing.remote_exists
            && pairing.remote.refusal.is_none()
            && !matches!(pairing.restrictions.flow, Flow::Withheld | Flow::Bypassed)
            && self.route_to(env, pairing.session.peer()) == Some(at)
            && !self.is_bypassed(env, pairing);
        if !is_reachable {
            return 0;
        }

        let awaited = match self.lane_of(pairing) {
            Some(lane) if is_served_promptly(env, pairing) => self.outgoing[lane].awaited(),
            _ => 0,
        };

        // The ready messages were offered, and none may go to this node. With selectors, that also
        // happens while a consumer cannot receive, because its selector then has no credit.
        if pairing.backlog == 0 && self.surplus(env, pairing) > 0 {
            let has_selectors = !pairing.remote.selectors.is_empty();
            return if has_selectors { awaited } else { 0 };
        }
        awaited.max(self.estimate_credit(env, pairing))
    }

    /// Estimates from a node's lane and advert how many messages it would take now. That is at
    /// least 1 if more credit will follow, and at most 1 if it depends on what is in the messages.
    fn estimate_credit(&self, env: &Env<'_>, pairing: &Pairing) -> u64 {
        let lane_credit = match self.lane_of(pairing).map(|lane| &self.outgoing[lane]) {
            Some(lane) if lane.shortage().is_some() => 0,
            // The size limit is known only while the lane is active and the target has sent credit.
            Some(lane) if lane.max_message_bytes().is_some() => lane.credit().max(1),
            // The lane opens with the first message.
            _ => pairing.session.terms.window.into(),
        };
        lane_credit.min(awaited_by(env, pairing))
    }

    /// Marks the pairings over which messages are pushed to a node. A node that drains chooses a
    /// single node for each queue without a home.
    fn choose_evacuation(&mut self, env: &Env<'_>, name: &QueueName) {
        // The lowest rank wins: a node that can take the messages, then one with consumers, then the one
        // that is already chosen.
        let rank = |pairing: &&Pairing| {
            (
                self.obstacle(env, pairing),
                !pairing.has_demand(),
                !pairing.evacuates,
                pairing.session.peer(),
            )
        };

        let is_retained = || {
            env.id.kind() == QueueKind::Queue
                && env.shared.retaining.iter().any(|terms| terms.covers(name))
        };
        // A replay would fill one node after the other up to the queue's limit, and consumers would
        // get those parts interleaved. The drain waits for the replay anyway.
        let is_job_target = || env.shared.job_targets.values().any(|id| *id == env.id);
        let drains = env.shared.draining && !is_retained() && !is_job_target();
        let nodes = self.pairings.iter().filter(|pairing| {
            drains && pairing.session.is_cluster() && !pairing.restrictions.is_homed
        });
        let chosen = nodes.min_by_key(rank).map(|pairing| pairing.session.id);

        for pairing in &mut self.pairings {
            let is_chosen = chosen == Some(pairing.session.id);
            pairing.evacuates = is_chosen || pairing.restrictions.flow == Flow::Pushed;
        }
    }

    pub(super) fn obstacle(&self, env: &Env<'_>, pairing: &Pairing) -> Option<Obstacle> {
        if pairing.remote_exists {
            if pairing.remote.refusal.is_some() || !pairing.is_same_generation() {
                return Some(Obstacle::Refusal);
            }
        } else if !env.cx.config.auto_create || env.id.kind() == QueueKind::Subscription {
            return Some(Obstacle::MissingQueue);
        }

        match self.outgoing[self.lane_of(pairing)?].shortage()? {
            Shortage::Full | Shortage::Disk => Some(Obstacle::Full),
            Shortage::NoDemand => None,
        }
    }

    /// Returns the pairing that carries messages to a peer. One that pushes is preferred, and then
    /// the newest.
    pub(super) fn route_to(&self, env: &Env<'_>, peer: BrokerId) -> Option<usize> {
        let cluster = env.cx.network.cluster.as_ref();
        let is_user_queue = || {
            env.queue()
                .is_none_or(|queue| !packhorse_model::is_system_queue(queue.name().as_str()))
        };
        let redistributes = env.id.kind() == packhorse_model::QueueKind::Subscription
            || self.is_temporary()
            || (cluster.is_some_and(|cluster| cluster.redistribute) && is_user_queue());

        let usable = self.pairings.iter().enumerate().filter(|(_, pairing)| {
            let session = &pairing.session;
            let is_enabled = !session.is_cluster()
                || redistributes
                || pairing.restrictions.is_homed
                || pairing.pushes();
            session.peer() == peer
                && pairing.may_send
                && is_enabled
                && !session.plain
                && !env.shared.outlets.is_ending(session.id)
        });
        usable
            .max_by_key(|(_, pairing)| (pairing.pushes(), pairing.session.id))
            .map(|(at, _)| at)
    }

    /// Returns the index of the outgoing lane to a pairing's queue.
    pub(super) fn lane_of(&self, pairing: &Pairing) -> Option<usize> {
        let remote = (pairing.session.peer(), pairing.remote_id);
        self.outgoing
            .iter()
            .position(|lane| (lane.id.peer, lane.id.peer_queue) == remote)
    }

    /// Reconciles a lane after a reconnect, or closes it if it is not wanted. Returns whether it
    /// must be remembered.
    fn maintain(&mut self, env: &mut Env<'_>, name: &QueueName, at: usize) -> bool {
        if env.queues.in_transit().is_unanswered(self.outgoing[at].id) {
            deleted::ask_target(env, &mut self.outgoing[at], name);
            return true;
        }

        let LaneId {
            peer, peer_queue, ..
        } = self.outgoing[at].id;
        let route = self.route_to(env, peer).map(|route| &self.pairings[route]);
        let is_gone = route.is_some_and(|pairing| pairing.is_remote_gone(peer_queue));
        let lane = &mut self.outgoing[at];
        // Only a lane that is attached shows that a borrower has not lost what it was lent.
        let has_lent = env.has_lent_to(peer);
        let is_drained = env.shared.draining
            && !has_lent
            && env.ready() + route.map_or(0, |to| delayed(env, to)) + lane.moving() == 0;
        let wanted = route.filter(|pairing| {
            !is_gone && !is_drained && pairing.remote.refusal.is_none() && lane.released.is_none()
        });
        let wanted = wanted.map(|pairing| pairing.session.id);

        // A lane that is not wanted can be closed over any session to its peer.
        let Some(session) = wanted
            .or(lane.session)
            .or(env.shared.outlets.newest_to(peer))
        else {
            lane.await_peer(env);
            return true;
        };

        lane.use_session(env, session);
        if env.queue().is_none() {
            lane.announce_deletion(env);
            return false;
        }

        if wanted.is_none() {
            lane.close(env, name);
        } else if lane.moving() > 0 || has_lent {
            lane.attach(env, name);
        }

        if lane.is_open() {
            return true;
        }

        // A closed lane is remembered for as long as the peer's queue exists.
        let released = lane.released.take();
        released != Some(LaneRefusal::Gone) && !is_gone
    }

    /// Opens the lane of the pairing at index `at`, if there are messages to send or demand to
    /// relay.
    fn attach_if_needed(&mut self, env: &mut Env<'_>, name: &QueueName, at: usize) {
        let pairing = &self.pairings[at];
        // A broker that relays demand needs this lane before it has any message, because it passes
        // the lane's credit upstream. An upstream broker that is itself a relay reports no supply,
        // so its attached lane counts as supply.
        let has_lane = |other: &Pairing| {
            self.incoming
                .iter()
                .any(|lane| lane.session == Some(other.session.id))
        };
        let may_supply =
            |other: &Pairing| other.remote.supply > 0 || other.session.plain || has_lane(other);
        let is_relay = || {
            self.pairings
                .iter()
                .any(|other| may_supply(other) && pairing.relays_to(other))
        };
        let has_messages_to_send =
            pairing.backlog > 0 && (pairing.pushes() || pairing.has_demand());
        // A node that takes turns needs credit before its turn comes.
        let takes_turns = pairing.turns.share.is_some();
        let is_needed = has_messages_to_send
            || takes_turns
            || (pairing.has_demand() && !env.shared.draining && is_relay());

        let id = LaneId {
            queue: env.id,
            role: LaneRole::Source,
            peer: pairing.session.peer(),
            peer_queue: pairing.remote_id,
        };
        // Messages on their way to a deleted queue of the same name may come back, and must not be
        // overtaken.
        let is_blocked = |lane: &Outgoing| {
            lane.id.peer == id.peer && (lane.moving() > 0 || lane.released.is_some())
        };
        if !is_needed
            || !pairing.remote_exists
            || !pairing.is_same_generation()
            || pairing.remote.refusal.is_some()
            || self.outgoing.iter().any(is_blocked)
        {
            return;
        }

        let lane = match self.lane_of(pairing) {
            Some(lane) => lane,
            None => {
                push_exact(&mut self.outgoing, Outgoing::new(id));
                self.outgoing.len() - 1
            }
        };
        self.outgoing[lane].use_session(env, pairing.session.id);
        self.outgoing[lane].attach(env, name);
    }

    /// Sends the peer of the pairing at index `at` its share of the ready messages, and records how
    /// many more it could get. Returns whether any were sent.
    ///
    /// `total_credit` is the credit of the lanes still to be served, and this lane's is deducted.
    fn offer(&mut self, env: &mut Env<'_>, at: usize, total_credit: &mut u64) -> bool {
        // The messages that local consumers leave over are divided in proportion to credit.
        let lane = self.lane_of(&self.pairings[at]);
        let mut surplus = self.surplus(env, &self.pairings[at]);
        let credit = lane.map_or(0, |lane| self.outgoing[lane].credit());
        let mut share = surplus
            .saturating_mul(credit)
            .div_ceil((*total_credit).max(1))
            .min(credit);
        *total_credit -= credit;
        if let Some(by_turns) = self.pairings[at].turns.share {
            share = by_turns.min(credit);
            surplus = surplus.max(by_turns);
        }
        if !self.pairings[at].is_same_generation() || is_silent_consumer(env, &self.pairings[at]) {
            share = 0;
        }

        // Do not search the queue for a peer without demand. The search would scan all messages
        // that came from that peer again whenever a consumer leaves.
        let takes_messages = || self.pairings[at].pushes() || self.pairings[at].has_demand();
        if surplus == 0 || !takes_messages() {
            self.pairings[at].backlog = surplus;
            return false;
        }

        // Send the messages that the rules allow, except those that the peer has rejected.
        let idle_ms = self.idle_ms(env, &self.pairings[at]);
        let pairing = &mut self.pairings[at];
        let mut lane = lane.map(|lane| &mut self.outgoing[lane]);
        let rules = rules(env, pairing, lane.as_deref(), &self.activity);
        pairing.selection.exclude(
            env,
            lane.iter_mut().flat_map(|lane| lane.rejected.drain(..)),
        );
        let (cursor, mut filter) = pairing.selection.prepare(rules, idle_ms.unwrap_or(0));
        let sent = lane.map_or(0, |lane| {
            lane.send_messages(env, &rules, &self.unconfirmed, share, cursor, &mut filter)
        });

        // A loan must be stored in the same batch as the departure of its messages.
        if let Some(ordering) = &mut self.ordering
            && self
                .outgoing
                .iter_mut()
                .any(|lane| std::mem::take(&mut lane.has_lent))
        {
            ordering
                .loans
                .on_lent(env, rules.peer, pairing.restrictions.report.is_exclusive);
        }

        // Find out whether more messages may go to this peer, for the next advert.
        let backlog =
            env.queues
                .lend_with_contents(env.cx, env.id, |queue, contents, turn, out| {
                    queue
                        .lanes_mut()
                        .backlog_matching(rules.peer, cursor, filter, contents, turn, out)
                });
        match backlog {
            Some(Backlog::Ready) => pairing.backlog = surplus - sent,
            Some(Backlog::Searching) => {
                // A polling consumer waits for the result of its selector.
                let is_awaited = !pairing.remote.selectors.is_empty();
                pairing.backlog = is_awaited.into();
                env.revisit();
            }
            Some(Backlog::Empty) | None => pairing.backlog = delayed(env, pairing),
        }

        let unsent = match backlog {
            Some(Backlog::Ready | Backlog::Searching) => share - sent,
            Some(Backlog::Empty) | None => 0,
        };
        pairing.turns.defer(env, sent, unsent);

        // Come back when a message that was passed over may go.
        if let Some(delay_ms) = pairing.selection.shortest_delay_ms()
            && let Some(idle_ms) = idle_ms
        {
            env.revisit_at(env.now_ms() + delay_ms - idle_ms);
            if let Some(at_ms) = self.activity.absent_at_ms() {
                env.revisit_at(at_ms);
            }
        }

        // Visit again if more can be sent, or if earlier pairings have counted the sent messages in
        // their backlog.
        if sent > 0 && (pairing.backlog > 0 || at > 0) {
            env.revisit();
        }
        sent > 0
    }

    /// Returns how many ready messages the local consumers leave to a peer.
    fn surplus(&self, env: &mut Env<'_>, pairing: &Pairing) -> u64 {
        let is_stopped = self.activity.demand.stopped && !leaves_stopped_queue(env, pairing);
        if is_stopped || pairing.restrictions.flow == Flow::Withheld {
            return 0;
        }
        if pairing.pushes() {
            return env.ready() + delayed(env, pairing);
        }
        if self.is_bypassed(env, pairing) {
            return 0;
        }
        if pairing.restrictions.flow == Flow::Direct {
            return env.ready();
        }

        // The peer gets what exceeds the local credit, once the local consumers have been behind
        // for a while. Their credit does not count if they refuse all ready messages.
        let is_gated = |gate: &Gate| gate.serving != Serving::All || gate.only_from.is_some();
        let refuses = self.activity.refusing_ms.is_some()
            || env.queue().and_then(Gate::of).is_some_and(is_gated);
        let local_credit = if refuses {
            0
        } else {
            self.activity.demand.credit
        };
        let surplus = env.ready().saturating_sub(local_credit);

        let delay_ms = self.local_preference_ms(env, pairing);
        let since_ms = self.activity.refusing_ms.or(self.activity.kept_up_ms);
        let is_due = surplus > 0 && since_ms.is_none_or(|at_ms| env.has_reached(at_ms + delay_ms));
        if is_due { surplus } else { 0 }
    }

    /// Returns how long messages are left to the local consumers before this peer may have them.
    #[inline]
    fn local_preference_ms(&self, env: &Env<'_>, pairing: &Pairing) -> u64 {
        match &env.cx.network.cluster {
            Some(cluster)
                if cluster.redistribution_delay_ms <= BRIDGE_DELAY_MS
                    && (pairing.restrictions.report.is_home
                        || has_successor(&self.activity, pairing)) =>
            {
                0
            }
            Some(cluster) if pairing.session.is_cluster() => cluster.redistribution_delay_ms,
            _ if pairing.session.terms.prefer_local => BRIDGE_DELAY_MS,
            _ => 0,
        }
    }

    /// Returns whether a peer's demand is ignored, in favor of a shorter path or an exclusive
    /// consumer.
    pub(super) fn is_bypassed(&self, env: &Env<'_>, pairing: &Pairing) -> bool {
        let path = &pairing.remote.demand;
        let is_shorter = |other: &Pairing| {
            other.may_send
                && other.remote.demand.first() == path.first()
                && other.remote.demand.len() < path.len()
                && covers(&other.remote.selectors, &pairing.remote.selectors)
        };
        let has_shorter_path = pairing.is_relay() && self.pairings.iter().any(is_shorter);
        has_shorter_path || self.is_exclusive_elsewhere(env, pairing)
    }

    /// Returns how long the local consumers have taken no messages, which is compared with the
    /// return delays. Returns `None` if they are taking some, or if the peer has no demand.
    fn idle_ms(&self, env: &Env<'_>, pairing: &Pairing) -> Option<u64> {
        // Credit on a pushing lane says nothing about consumers, so there the peer's demand must
        // have lasted as well.
        let mut since_ms = self.activity.refusing_ms.or(self.activity.active_ms);
        if pairing.pushes() {
            since_ms = since_ms.max(Some(pairing.remote_demand_since_ms));
        }

        let has_reason = (self.activity.demand.credit == 0 || self.activity.refusing_ms.is_some())
            && pairing.has_demand();
        has_reason.then(|| env.now_ms() - since_ms.unwrap_or(0))
    }
}

/// Returns whether messages go to their home or to the next one, although a pause or a shutdown has
/// stopped the queue.
fn leaves_stopped_queue(env: &Env<'_>, pairing: &Pairing) -> bool {
    let report = pairing.restrictions.report;
    let is_paused = env.queue().is_some_and(Queue::is_paused);
    let is_new = matches!(pairing.restrictions.send_policy.scope, Scope::NotLentBy(_));

    // The last step of a shutdown pauses the queue, and stores copies of its messages.
    if env.shared.shutdown.has_begun() {
        !is_paused && (is_new || report.returns || report.hands_over)
    } else {
        is_new || (is_paused && report.returns)
    }
}

/// Returns whether a limit, a time to live or a newer value may remove the messages of a queue that
/// no consumer waits for.
pub(super) fn removes_backlog(queue: &Queue) -> bool {
    let policy = queue.policy();
    spares_awaited_from_expiry(queue)
        || policy.limit_ready_only
        || queue.capacity().drops_oldest()
        || policy.last_value_key.is_some()
}

/// Returns whether a queue can have messages that expire only if no consumer waits for them.
fn spares_awaited_from_expiry(queue: &Queue) -> bool {
    let policy = queue.policy();
    policy.queue_type.is_some() || policy.ttl_ms + policy.max_ttl_ms > 0
}

/// Returns whether a node's consumers get messages soon enough to count as waiting for them.
fn is_served_promptly(env: &Env<'_>, pairing: &Pairing) -> bool {
    let cluster = env.cx.network.cluster.as_ref();
    pairing.restrictions.flow == Flow::Direct
        || cluster.is_some_and(|cluster| cluster.redistribution_delay_ms <= MAX_AWAITED_DELAY_MS)
}

/// Returns at most how many messages a node is waiting for, by its advert.
fn awaited_by(env: &Env<'_>, pairing: &Pairing) -> u64 {
    if pairing.pushes() {
        return u64::MAX;
    }
    if !is_served_promptly(env, pairing) || !pairing.has_demand() {
        return 0;
    }

    // An exclusive consumer is advertised as an empty selector.
    let selectors = &pairing.remote.selectors;
    let mut with_credit = selectors.iter().filter(|(_, credit)| *credit > 0);
    if selectors.is_empty() || with_credit.clone().any(|(text, _)| text.is_empty()) {
        u64::MAX
    } else {
        u64::from(with_credit.next().is_some())
    }
}

/// Collects the rules that decide which messages may go to a pairing's peer.
fn rules(env: &Env<'_>, pairing: &Pairing, lane: Option<&Outgoing>, activity: &Activity) -> Rules {
    let Pairing {
        session,
        remote,
        evacuates,
        ..
    } = pairing;

    // A message needs enough hops left to get from the peer to the consumers behind it.
    let hops_beyond = if pairing.pushes() {
        0
    } else {
        remote.demand.len().saturating_sub(1) as u8
    };

    let may_lose_messages =
        |queue: &Queue| queue.indexed().timers().has_expiring() || queue.capacity().drops_oldest();

    Rules {
        own: env.broker(),
        peer: session.peer(),
        max_hops: (!session.is_cluster())
            .then(|| session.terms.max_hops.saturating_sub(hops_beyond)),
        // A lane that dead-letters oversized messages must select them too.
        max_bytes: lane
            .filter(|lane| !lane.dead_letters(env))
            .and_then(Outgoing::max_message_bytes)
            .unwrap_or(u64::MAX),
        // A forwarder follows its route even back to where a message came from.
        evacuates: *evacuates || pairing.subscriber_set.is_some() || pairing.restrictions.is_homed,
        send_policy: pairing.restrictions.send_policy,
        takes_delayed: takes_delayed(env, pairing),
        has_successor: has_successor(activity, pairing),
        is_urgent: pairing.is_node() && env.queue().is_some_and(may_lose_messages),
        local: if pairing.is_node() {
            activity.local
        } else {
            Local::Present
        },
        options: env.cx.network.lanes,
    }
}

/// Returns whether a node's consumers attached after the last local one left. Behind a load
/// balancer, that is probably the same client reconnecting. So messages do not wait here for its
/// return, unless an operator has raised the delays.
fn has_successor(activity: &Activity, pairing: &Pairing) -> bool {
    let has_left_before = activity
        .active_ms
        .is_some_and(|at_ms| at_ms <= pairing.remote_demand_since_ms);
    activity.demand.consumers == 0 && has_left_before && pairing.is_node() && pairing.has_demand()
}

/// Returns whether the peer also gets messages whose delivery delay has not ended.
fn takes_delayed(env: &Env<'_>, pairing: &Pairing) -> bool {
    (env.shared.draining || pairing.restrictions.send_policy.includes_delayed)
        && pairing.pushes()
        && pairing.is_node()
}

/// Returns how many messages go to a peer although they are not due.
fn delayed(env: &Env<'_>, pairing: &Pairing) -> u64 {
    match env.queue() {
        Some(queue) if takes_delayed(env, pairing) => queue.stats().scheduled,
        _ => 0,
    }
}

/// Returns whether demand comes from a node that is paused or cut off. Its session ends only later,
/// and what is sent until then would be held for as long as the node is away.
fn is_silent_consumer(env: &Env<'_>, pairing: &Pairing) -> bool {
    !pairing.pushes() && is_silent(env, pairing)
}

fn is_silent(env: &Env<'_>, pairing: &Pairing) -> bool {
    let member = env.cx.members.others.get(&pairing.session.peer());
    member.is_some_and(|member| member.is_silent)
}
