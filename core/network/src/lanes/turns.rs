//! Makes the consumers of all nodes take turns, by their priorities, as on one broker.
//!
//! The home of a queue deals them out. Otherwise its own consumers would come first, and a prefetch of
//! hundreds would take a whole batch of jobs.

use super::Env;
use super::pairing::Pairing;
use super::queue_lanes::QueueLanes;
use super::restrictions::Flow;
use packhorse_engine::options::Cluster;
use packhorse_lane::wire::Frame;
use packhorse_model::QueueId;
use packhorse_queue::{Contenders, Gate, LocalTurns};

/// How long messages wait for the lane to a node whose consumers have a higher priority.
const PRIORITY_WAIT_MS: u64 = 250;
/// How long a node keeps its turns while its lane sends nothing.
const DEFERRAL_MS: u64 = 250;
/// With a longer redistribution delay, an operator wants messages to stay on their node.
const MAX_DELAY_MS: u64 = 100;
/// The virtual time that a turn takes on a node with one consumer.
const TURN_TIME: u64 = 1 << 16;

/// One queue's state of the turns. The node with the earliest virtual time is next.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The virtual time of the latest turn.
    clock: u64,
    local_time: u64,
    /// Since when messages have waited for a node with a higher priority, without any leaving.
    waiting_since_ms: Option<u64>,
}

/// One pairing's state of the turns.
#[derive(Debug, Default)]
pub(super) struct PeerTurns {
    /// The latest report in each direction, with the id that the peer's queue had then.
    heard: Option<(QueueId, Contenders)>,
    sent: Option<(QueueId, Contenders)>,
    time: u64,
    /// The messages that are the peer's in this visit, if it takes turns. They exceed the lane's
    /// credit while they wait for more.
    pub(super) share: Option<u64>,
    /// The part of its share that the lane has credit for, but must first load or fit into a batch.
    /// Otherwise the local consumers would get these messages.
    deferred: u64,
    /// Since when messages have been deferred, without any leaving.
    deferred_since_ms: Option<u64>,
}

impl PeerTurns {
    /// Keeps `unsent` messages for the peer until the next visit, unless its lane has stalled.
    pub(super) fn defer(&mut self, env: &mut Env<'_>, sent: u64, unsent: u64) {
        if sent > 0 {
            self.deferred_since_ms = None;
        }
        if unsent == 0 || self.share.is_none() {
            return;
        }

        let until_ms = *self.deferred_since_ms.get_or_insert(env.now_ms()) + DEFERRAL_MS;
        if env.now_ms() < until_ms {
            self.deferred = unsent;
            env.revisit_at(until_ms);
        }
    }
}

/// A node whose consumers want messages.
struct Taker {
    /// The index of its pairing, or `None` for this node.
    pairing: Option<usize>,
    contenders: Contenders,
    /// How many messages it can take now.
    capacity: u64,
    /// It has consumers with credit, although its lane may have yet to be told.
    expects_credit: bool,
    time: u64,
    share: u64,
}

/// What [`QueueLanes::assign_turns`] has decided about the local consumers.
#[derive(Clone, Copy)]
pub(super) enum LocalShare {
    /// The consumers take no turns.
    Unlimited,
    /// They get all that the lanes neither send nor defer.
    Rest,
    /// They get only this many, because the other messages wait for a higher priority.
    Only(u64),
}

impl Turns {
    /// Restarts the wait for a higher priority, because messages have left.
    pub(super) fn on_sent(&mut self) {
        self.waiting_since_ms = None;
    }

    /// Divides `messages` among the takers: by priority, and then by turns. Returns whether some
    /// must wait for a taker that expects credit.
    fn divide(&mut self, takers: &mut [Taker], mut messages: u64, may_wait: bool) -> bool {
        takers.sort_by_key(|taker| std::cmp::Reverse(taker.contenders.priority));
        let lowest = takers.last().map(|taker| taker.contenders.priority);

        let is_equal = |a: &Taker, b: &Taker| a.contenders.priority == b.contenders.priority;
        for equals in takers.chunk_by_mut(is_equal) {
            messages = self.rotate(equals, messages);

            let has_lower = Some(equals[0].contenders.priority) != lowest;
            if messages > 0
                && may_wait
                && has_lower
                && let Some(awaited) = equals.iter_mut().find(|taker| taker.expects_credit)
            {
                awaited.share += messages;
                return true;
            }
        }
        false
    }

    /// Gives messages to takers of one priority in turn. Returns how many are left.
    fn rotate(&mut self, takers: &mut [Taker], mut messages: u64) -> u64 {
        // A node that had no capacity has not saved up turns.
        for taker in takers.iter_mut() {
            taker.time = taker.time.max(self.clock);
        }

        while messages > 0 {
            let able = takers
                .iter_mut()
                .filter(|taker| taker.share < taker.capacity);
            let contested = able.count() > 1;
            let able = takers
                .iter_mut()
                .filter(|taker| taker.share < taker.capacity);
            let Some(next) = able.min_by_key(|taker| taker.time) else {
                break;
            };

            let count = if contested {
                1
            } else {
                messages.min(next.capacity - next.share)
            };
            self.clock = next.time;
            next.time += TURN_TIME.div_ceil(next.contenders.count.into());
            next.share += count;
            messages -= count;
        }
        messages
    }
}

impl Pairing {
    /// Returns the peer's consumers, if they can take turns.
    fn contenders(&self) -> Option<Contenders> {
        let (queue, contenders) = self.turns.heard?;
        let takes_any_message = queue == self.remote_id
            && self.remote_exists
            && self.is_same_generation()
            && self.remote.refusal.is_none()
            && self.remote.demand.len() == 1
            && self.remote.selectors.is_empty()
            && self.restrictions.flow == Flow::Usual
            && !self.pushes();
        (takes_any_message && contenders.count > 0).then_some(contenders)
    }

    /// Tells the peer of the local consumers, if they have changed.
    fn report_contenders(&mut self, env: &mut Env<'_>, contenders: Contenders) {
        let target = self.remote_id;
        let known = match self.turns.sent {
            Some((queue, sent)) if queue == target => sent,
            _ => Contenders::default(),
        };
        if contenders == known || !self.is_node() || !self.remote_exists {
            return;
        }

        self.turns.sent = Some((target, contenders));
        let frame = Frame::Consumers {
            source: env.id,
            target,
            count: contenders.count,
            priority: contenders.priority.cast_unsigned(),
        };
        env.shared.outlets.send(Some(self.session.id), &frame);
    }

    pub(super) fn on_contenders(&mut self, source: QueueId, count: u32, priority: u32) {
        let contenders = Contenders {
            count,
            priority: priority.cast_signed(),
        };
        self.turns.heard = Some((source, contenders));
    }
}

impl QueueLanes {
    /// Returns whether any consumer of the queue could get any of its messages, on whichever node.
    fn can_take_turns(&self, env: &Env<'_>) -> bool {
        let Some(queue) = env.queue() else {
            return false;
        };
        let moves_promptly = |cluster: &Cluster| cluster.redistribution_delay_ms <= MAX_DELAY_MS;
        let demand = &self.activity.demand;

        Gate::is_homed(queue)
            && env.cx.network.cluster.as_ref().is_some_and(moves_promptly)
            && !queue.indexed().has_groups()
            && !demand.selects
            && demand.unwanted == 0
            && !demand.stopped
            && !env.shared.draining
            // A poll must not find the queue empty because it is another consumer's turn.
            && !self.is_polled(env)
    }

    /// Decides which nodes get the ready messages, and sets the share of each pairing.
    pub(super) fn assign_turns(&mut self, env: &mut Env<'_>) -> LocalShare {
        let can_take_turns = self.can_take_turns(env);
        let local = match env.queue() {
            Some(queue) if can_take_turns => LocalTurns::contenders(queue),
            _ => Contenders::default(),
        };
        let mut takers = if can_take_turns {
            self.remote_takers(env)
        } else {
            Vec::new()
        };

        for pairing in &mut self.pairings {
            pairing.turns.share = None;
            pairing.turns.deferred = 0;
            pairing.report_contenders(env, local);
        }

        // Without local consumers, sharing by credit does as well among equal priorities.
        let have_equal_priority = takers
            .windows(2)
            .all(|pair| pair[0].contenders.priority == pair[1].contenders.priority);
        if takers.is_empty() || (local.count == 0 && have_equal_priority) {
            self.turns.waiting_since_ms = None;
            return LocalShare::Unlimited;
        }

        // The local consumers keep what they were given earlier, as far as they have credit.
        let ready = env.ready();
        let credit = self.activity.demand.credit;
        let allowed = env.queue().and_then(LocalTurns::allowance).unwrap_or(0);
        let kept = allowed.min(ready).min(credit);
        if local.count > 0 {
            let taker = Taker {
                pairing: None,
                contenders: local,
                capacity: credit - kept,
                expects_credit: false,
                time: self.turns.local_time,
                share: 0,
            };
            takers.insert(0, taker);
        }

        // So do the other nodes.
        let mut undivided = ready - kept;
        for taker in &mut takers {
            taker.share = taker.share.min(taker.capacity).min(undivided);
            undivided -= taker.share;
        }

        let is_waiting = self.divide_among(env, &mut takers, undivided);
        let mut local_share = 0;
        for taker in takers {
            if let Some(at) = taker.pairing {
                self.pairings[at].turns.time = taker.time;
                self.pairings[at].turns.share = Some(taker.share);
            } else {
                self.turns.local_time = taker.time;
                local_share = taker.share;
            }
        }

        if is_waiting {
            LocalShare::Only(kept + local_share)
        } else {
            LocalShare::Rest
        }
    }

    /// Calls [`Turns::divide`], and limits how long messages wait for a higher priority.
    fn divide_among(&mut self, env: &mut Env<'_>, takers: &mut [Taker], messages: u64) -> bool {
        let turns = &mut self.turns;
        if messages == 0 {
            turns.waiting_since_ms = None;
        }

        let since_ms = turns.waiting_since_ms.unwrap_or(env.now_ms());
        let may_wait = env.now_ms() < since_ms + PRIORITY_WAIT_MS;
        let is_waiting = turns.divide(takers, messages, may_wait);
        if is_waiting {
            turns.waiting_since_ms = Some(since_ms);
            env.revisit_at(since_ms + PRIORITY_WAIT_MS);
        } else if may_wait {
            turns.waiting_since_ms = None;
        }
        is_waiting
    }

    fn remote_takers(&self, env: &Env<'_>) -> Vec<Taker> {
        let mut takers = Vec::new();
        for (at, pairing) in self.pairings.iter().enumerate() {
            let peer = pairing.session.peer();
            let member = env.cx.members.others.get(&peer);
            if let Some(contenders) = pairing.contenders()
                && member.is_some_and(|member| !member.is_silent)
                && self.route_to(env, peer) == Some(at)
            {
                let lane = self.lane_of(pairing).map(|lane| &self.outgoing[lane]);
                takers.push(Taker {
                    pairing: Some(at),
                    contenders,
                    capacity: self.credit_to(pairing),
                    expects_credit: lane.is_none_or(|lane| lane.shortage().is_none()),
                    time: pairing.turns.time,
                    share: pairing.turns.deferred,
                });
            }
        }
        takers
    }

    /// Lets the local consumers have their share, after the lanes have taken theirs.
    pub(super) fn allow_local_share(&self, env: &mut Env<'_>, share: LocalShare) {
        let Some(queue) = env.queue() else { return };
        let allowance = match share {
            _ if self.activity.demand.consumers == 0 => None,
            LocalShare::Unlimited => None,
            LocalShare::Rest => {
                let deferred = self.pairings.iter().map(|pairing| pairing.turns.deferred);
                Some(queue.ready().saturating_sub(deferred.sum()))
            }
            LocalShare::Only(count) => Some(count),
        };
        let before = LocalTurns::allowance(queue);
        if allowance == before {
            return;
        }

        // Only a greater allowance needs a dispatch.
        let has_grown = allowance.unwrap_or(u64::MAX) > before.unwrap_or(u64::MAX);
        if has_grown {
            env.queues.change(env.cx, env.id, |queue, _, _| {
                LocalTurns::set_allowance(queue, allowance)
            });
        } else {
            env.queues.lend(env.cx, env.id, |queue, _, _| {
                LocalTurns::set_allowance(queue, allowance)
            });
        }
    }
}
