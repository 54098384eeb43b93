//! Bridges to brokers without lanes. The connection's front end moves the messages through an
//! ordinary consumer or producer per queue. This decides which of those links may run, and keeps
//! their statistics.

use super::queue_lanes::QueueLanes;
use super::{Env, Meter};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{LinkRole, PeerEvent, PlainStatus, Session, SessionRef};
use packhorse_engine::topology::{Topology, Waiter};
use packhorse_model::QueueName;

#[derive(Debug, Default)]
pub(super) struct PlainLinks {
    pub(super) push: PlainLink,
    pub(super) pull: PlainLink,
}

#[derive(Debug, Default)]
pub(super) struct PlainLink {
    window: u32,
    /// `None` until the link is first wanted.
    pub(super) status: Option<PlainStatus>,
    pub(super) meter: Meter,
}

impl PlainLinks {
    fn link(&mut self, role: LinkRole) -> &mut PlainLink {
        if role == LinkRole::Consumer {
            &mut self.push
        } else {
            &mut self.pull
        }
    }

    fn set_windows(
        &mut self,
        env: &mut Env<'_>,
        session: &Session,
        name: &QueueName,
        push: u32,
        pull: u32,
    ) {
        for (role, window) in [(LinkRole::Consumer, push), (LinkRole::Producer, pull)] {
            let link = self.link(role);
            if link.window != window {
                link.window = window;
                link.status.get_or_insert_default();
                link.meter.label = Some(session.label.clone());

                let event = PeerEvent::Window {
                    queue: env.id,
                    name: name.clone(),
                    role,
                    window,
                };
                env.cx
                    .outbox
                    .send(session.id.shard, session.id.event(event));
            }
        }
    }

    pub(super) fn close(&mut self, env: &mut Env<'_>, session: &Session, name: &QueueName) {
        self.set_windows(env, session, name, 0, 0);
        self.push.meter.retire(env);
        self.pull.meter.retire(env);
    }
}

impl QueueLanes {
    /// Sets the windows of the links that push to and pull from a plain AMQP peer.
    ///
    /// Such a peer does not keep a message's route, so loops cannot be detected. To avoid them, a
    /// queue that is bridged both ways pulls while it has local consumers, and pushes only while it
    /// has none.
    pub(super) fn steer_plain(&mut self, env: &mut Env<'_>, name: &QueueName, at: usize) {
        let pairing = &self.pairings[at];
        let demand = self.activity.demand;
        let session = pairing.session.clone();
        let Some(stats) = env.queue().map(|queue| queue.stats()) else {
            return;
        };

        let terms = &session.terms;
        // The queue counts the pushing links of bridges among its consumers.
        let has_consumers = demand.consumers > demand.bridges;
        let to_same_peer = self
            .pairings
            .iter()
            .map(|pairing| &pairing.session)
            .filter(|other| other.plain && other.address == session.address);
        let is_duplex = to_same_peer.clone().any(|other| other.terms.sends)
            && to_same_peer.clone().any(|other| other.terms.receives);

        let pull_could_loop = is_duplex && !has_consumers;
        let wanted_pull = if pairing.refusal(env).is_some() || pull_could_loop {
            0
        } else if is_duplex || terms.on_demand {
            let supplied = stats.ready.saturating_sub(demand.unwanted) + stats.staged;
            self.wanted_messages(env, pairing)
                .saturating_sub(supplied)
                .min(terms.window.into()) as u32
        } else {
            terms.window
        };

        let Some(links) = &mut self.pairings[at].plain else {
            return;
        };
        let prefers_local = is_duplex || (terms.on_demand && terms.prefer_local);
        let serves_locally = has_consumers && prefers_local;
        let was_pushing = links.push.window > 0;

        // In a cluster, the link opens even for an empty queue. Other nodes may have messages, and
        // the link's demand is what draws them here.
        let has_supply = stats.ready > 0 || was_pushing || env.cx.network.cluster.is_some();
        let pushes = terms.sends
            && has_supply
            && !serves_locally
            && !env.shared.outlets.is_ending(session.id);

        // A pushing link is itself a consumer of the queue, and its credit must not cause a pull.
        let pull = if was_pushing { 0 } else { wanted_pull };
        let push = if pushes { terms.window } else { 0 };
        links.set_windows(env, &session, name, push, pull);
    }

    /// Stores a link's status, and adds the traffic in it to the link's totals.
    pub(super) fn on_plain_status(
        &mut self,
        env: &Env<'_>,
        session: SessionRef,
        role: LinkRole,
        status: PlainStatus,
    ) {
        let Some(links) = self
            .pairing(session)
            .and_then(|pairing| pairing.plain.as_mut())
        else {
            return;
        };

        let link = links.link(role);
        let mut traffic = status.traffic;
        traffic.moving = 0;

        link.meter.totals.add(&traffic);
        if status.traffic.confirmed_total + status.traffic.received_total > 0 {
            link.meter.progress_ms = Some(env.now_ms());
        }
        link.status = Some(status);
    }
}

/// Creates the queues that a bridge pulls by name from a plain AMQP peer. Such a peer cannot list
/// its queues, so the bridge pulls only into queues that exist here.
pub(super) fn create_pulled_queues(cx: &mut Context, topology: &mut Topology, session: &Session) {
    if !(session.plain && session.terms.receives && session.id.shard == cx.shard()) {
        return;
    }

    let names = session
        .terms
        .include
        .names()
        .filter_map(|text| QueueName::new(text).ok());
    for name in names.filter(|name| session.terms.covers(name)) {
        if topology.directory().by_name(name.as_str()).is_some() {
            continue;
        }

        // No consumer would read a queue that has `ADDRESS::QUEUE` as its name.
        if topology.has_artemis_addresses() && name.as_str().contains("::") {
            cx.outbox.warn(format!("a bridge cannot pull \"{name}\"; include an anycast queue by its name, without its address"));
        } else {
            topology.require(cx, name, Waiter::Nobody);
        }
    }
}
