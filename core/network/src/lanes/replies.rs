//! Messages for a temporary destination of another broker.
//!
//! They enter a *proxy*: a transient queue of the same name on the registry shard. The proxy looks
//! the name up at its peers, which create proxies in turn until the creating broker answers with
//! demand. Ordinary lanes then follow that demand, without any record. A proxy ends when the
//! destination does, or when it has long had no way to a creating broker outside the cluster.

use super::inlet::relays;
use super::pairing::Pairing;
use super::queue_lanes::QueueLanes;
use super::{Env, Host, Lanes};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Session, SessionRef};
use packhorse_engine::queues::Demand;
use packhorse_lane::wire::{Advert, LaneRefusal, Terms};
use packhorse_model::{BrokerId, LaneId, QueueName, Temporary};
use std::sync::Arc;

/// The kind of the adverts of temporary destinations and their proxies.
pub(super) const ADVERT_KIND: u8 = 2;
/// How far a lookup goes.
const MAX_HOPS: u8 = 16;
/// How long a proxy keeps its messages without a way to the creating broker.
const UNREACHABLE_MS: u64 = 30_000;

/// The extra state of a queue with a temporary name.
#[derive(Debug)]
pub(super) struct ReplyPath {
    creating_broker: BrokerId,
    /// How far this proxy's lookups may go.
    hops: u8,
    /// Since when no peer has had demand.
    lost_ms: Option<u64>,
}

impl ReplyPath {
    pub(super) fn new(name: &QueueName) -> Option<Box<ReplyPath>> {
        Temporary::parse(name.as_str()).map(|parts| {
            Box::new(ReplyPath {
                creating_broker: parts.home,
                hops: MAX_HOPS,
                lost_ms: None,
            })
        })
    }
}

/// Returns the session as a temporary name sees it. Replies travel against the direction of their
/// requests, and under names that no operator can list, so of a bridge's terms only the exclusions
/// apply.
pub(super) fn reply_session(
    cx: &Context,
    session: &Session,
    name: &QueueName,
) -> Option<Arc<Session>> {
    let creating_broker = Temporary::parse(name.as_str())?.home;
    if session.plain || session.terms.exclude.matches(name.as_str()) {
        return None;
    }

    let sends = creating_broker != cx.storage.broker_id();
    let receives = creating_broker != session.peer();
    let terms = Terms {
        sends,
        receives,
        on_demand: true,
        prefer_local: false,
        max_hops: MAX_HOPS,
        ..session.bare_terms()
    };
    Some(session.with_terms(terms))
}

impl Lanes {
    /// Handles an advert for a temporary name that the connection's shard did not know. Creates a
    /// proxy if the lookup can continue through another peer. Runs on the registry.
    pub(super) fn on_lookup(&mut self, host: &mut Host<'_>, id: SessionRef, advert: Advert) {
        let Some(from) = self.shared.outlets.session(id).cloned() else {
            return;
        };

        // A lookup carries its hop limit in the field `supply`.
        let hops = advert.state.supply.min(MAX_HOPS.into()) as u8;
        if advert.question > 0
            && hops > 1
            && host.topology.temporary(&advert.name).is_none()
            && self.can_pass_on(host.cx, &from, &advert.name)
            && let Ok(queue) =
                host.topology
                    .define_temporary(host.cx, advert.name.clone(), from.principal.user())
        {
            let proxy = queue.id;
            host.queues
                .lifecycle()
                .create(host.cx, host.topology, queue);
            self.at(host, proxy, |queue_lanes, _| {
                if let Some(path) = &mut queue_lanes.reply_path {
                    path.hops = hops - 1;
                }
            });
        }

        self.on_resolved(host, id, advert);
    }

    /// Returns whether `from` may use a temporary name, and another session could take its replies
    /// further.
    fn can_pass_on(&self, cx: &Context, from: &Session, name: &QueueName) -> bool {
        let Some(upstream) = reply_session(cx, from, name) else {
            return false;
        };
        if !cx.may_use_temporary(&from.principal, name) {
            return false;
        }

        let mut others = self
            .shared
            .outlets
            .sessions()
            .filter_map(|other| reply_session(cx, other, name));
        others.any(|other| relays(&other, &upstream))
    }
}

impl QueueLanes {
    /// If this broker owns the temporary destination, returns an unlimited demand: it takes replies
    /// whether or not it has consumers.
    pub(super) fn demand_at_creating_broker(&self, env: &Env<'_>) -> Option<Demand> {
        let is_creating_broker = self.reply_path.as_ref()?.creating_broker == env.broker();
        is_creating_broker.then(|| Demand {
            consumers: 1,
            credit: u32::MAX.into(),
            ..Demand::default()
        })
    }

    /// Begins the visit of a transient queue. Updates its lookups, deletes a proxy whose
    /// destination is gone, and forgets the lanes of which either queue was deleted.
    pub(super) fn maintain_reply_path(&mut self, env: &mut Env<'_>) {
        if let Some(path) = &mut self.reply_path
            && path.creating_broker != env.broker()
            && let Some(why) = path.steer(env, &mut self.pairings)
        {
            env.queues.lifecycle().delete_temporary(env.cx, env.id, why);
        }

        // Neither end of these lanes survives its queue, so no state remains to reconcile with.
        let is_deleted = env.queue().is_none();
        let has_ended = |lane: LaneId| {
            let mut to_peer = self
                .pairings
                .iter()
                .filter(|pairing| pairing.session.peer() == lane.peer);
            is_deleted || to_peer.any(|pairing| pairing.is_remote_gone(lane.peer_queue))
        };

        for mut lane in self.incoming.extract_if(.., |lane| has_ended(lane.id)) {
            lane.confirm(env);
            lane.forget(env);
        }

        for mut lane in self.outgoing.extract_if(.., |lane| {
            has_ended(lane.id) || lane.released == Some(LaneRefusal::Gone)
        }) {
            let epoch = lane.source().used();
            let numbers = lane.source().moving();
            let left = env.queues.change(env.cx, env.id, |queue, turn, _| {
                queue.lanes_mut().left(lane.id, epoch, numbers, turn)
            });
            if let Some(count @ 1..) = left.map(|left| left.count) {
                env.warn(&format!(
                    "{count} messages may be lost, because the broker that passed them on has restarted"
                ));
            }
            lane.forget(env);
        }
    }
}

impl ReplyPath {
    /// Tells the pairings whether to look the name up. Returns the reason if the proxy must end.
    fn steer(&mut self, env: &mut Env<'_>, pairings: &mut [Pairing]) -> Option<&'static str> {
        let is_creating_broker = |pairing: &Pairing| pairing.session.peer() == self.creating_broker;
        let has_way = pairings
            .iter()
            .any(|pairing| pairing.may_send && pairing.has_demand());
        // A node announces the end of its destinations, so its replies wait for as long as it is a
        // member.
        let is_node = env.cx.members.others.contains_key(&self.creating_broker);

        // The destination's own broker is always believed. Another peer is believed only if no
        // route is left and that broker is outside the cluster.
        let says_gone = |pairing: &Pairing| match pairing.remote.refusal {
            Some(LaneRefusal::Gone) => is_creating_broker(pairing) || !has_way && !is_node,
            Some(LaneRefusal::NotFound) => is_creating_broker(pairing),
            _ => false,
        };
        if pairings.iter().any(says_gone) {
            return Some("the temporary destination no longer exists at its broker");
        }

        // Ask the destination's broker if it is connected. Otherwise ask all peers, until one has a
        // route.
        let is_neighbor = pairings.iter().any(is_creating_broker);
        for pairing in pairings {
            let is_worth_asking = if is_neighbor {
                is_creating_broker(pairing)
            } else {
                !has_way
            };
            let asks = pairing.may_send && is_worth_asking;
            pairing.lookup_hops = Some(if asks { self.hops } else { 0 });
        }

        if has_way || is_node {
            self.lost_ms = None;
            return None;
        }
        let lost_ms = *self.lost_ms.get_or_insert(env.now_ms());
        let is_given_up = env.queue().is_some() && env.has_reached(lost_ms + UNREACHABLE_MS);
        is_given_up.then_some("the broker of the temporary destination cannot be reached")
    }
}
