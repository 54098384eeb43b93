//! Which node is the home of each queue (`docs/decisions/0048-home-nodes.md`).
//!
//! The catalog resolves concurrent writes by letting the last one win, which could give a queue two
//! homes for a while. So each record has one writer at a time. One node of the cluster, the
//! *arbiter*, assigns a home to a queue that has none. After that, only the home changes the
//! record. Likewise, only the arbiter names the next arbiter.

use super::{Host, Lanes};
use packhorse_catalog::{Change, Kind};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, LanesMail, Member, REGISTRY, Service, ServiceEvent, hex};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, QueueName, ShardId, SortedMap};

/// The name of the arbiter's record, which no queue can have.
const ARBITER: &str = "";
/// The time between requests for a home, and between two handovers of the arbiter's role by one
/// node.
pub(super) const RETRY_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct Homes {
    /// This shard's copy of the durable records.
    by_queue: SortedMap<QueueName, BrokerId>,
    /// The earliest time at which this node passes on the arbiter's role again. Without it,
    /// draining nodes would pass the role back and forth in a busy loop.
    next_handover_ms: u64,
}

impl Homes {
    pub(super) fn of(&self, queue: &QueueName) -> Option<BrokerId> {
        self.by_queue.get(queue).copied()
    }

    /// Handles a changed record, a request to the arbiter, or a change of the cluster's members.
    pub(super) fn on_event(&mut self, cx: &mut Context, event: ServiceEvent, is_draining: bool) {
        match event {
            ServiceEvent::Defined(_, name) if name != ARBITER => {
                if let Ok(name) = QueueName::new(&name) {
                    announce(cx, &name);
                }
            }
            ServiceEvent::Request(caller, payload) => {
                if let Ok((name, node)) = <(QueueName, BrokerId)>::decode(&payload)
                    && cx.members.is_complete
                    && is_own(cx, ARBITER)
                    && is_vacant(cx, name.as_str())
                {
                    assign(cx, &name, Some(node));
                }
                cx.respond(caller, Vec::new());
            }
            ServiceEvent::Response { .. } => {}
            _ => self.maintain_arbiter(cx, is_draining),
        }
    }

    /// Fills the arbiter's role if it is vacant, and passes it on from a node that is draining or
    /// stopping.
    pub(super) fn maintain_arbiter(&mut self, cx: &mut Context, is_draining: bool) {
        if cx.shard() != REGISTRY || !cx.members.is_complete {
            return;
        }

        // Only the node with the lowest id takes a vacant role, and only when it has the catalogs
        // of all others. So no two nodes take it at once.
        let own = cx.storage.broker_id();
        let mut others = cx.members.others.iter();
        let claims_role = is_vacant(cx, ARBITER)
            && others.all(|(node, member)| own < *node && is_current(member));
        if claims_role {
            cx.define(Kind::Home, ARBITER, Some(own.encode()), Change::Implicit);
        }

        if is_draining && let Some(node) = next_arbiter(cx) {
            if cx.now.mono_ms() < self.next_handover_ms {
                cx.set_timer(Service::Homes, 0, Some(self.next_handover_ms));
            } else {
                self.next_handover_ms = cx.now.mono_ms() + RETRY_MS;
                cx.define(Kind::Home, ARBITER, Some(node.encode()), Change::Implicit);
            }
        }
    }
}

impl Lanes {
    pub(super) fn on_home_changed(
        &mut self,
        host: &mut Host<'_>,
        name: QueueName,
        home: Option<BrokerId>,
    ) {
        let id = host
            .topology
            .directory()
            .by_name(name.as_str())
            .map(|queue| queue.id);
        match home {
            Some(home) => self.shared.homes.by_queue.insert(name, home),
            None => self.shared.homes.by_queue.remove(&name),
        };

        if let Some(id) = id
            && host.cx.owns(id)
        {
            self.at(host, id, |queue_lanes, env| queue_lanes.set_home(env, home));
        }
    }
}

/// Asks the arbiter to make `node` the queue's home. The decision arrives as a change of the
/// catalog, not in the response.
pub(super) fn request(cx: &mut Context, name: QueueName, node: BrokerId) {
    if let Some(arbiter) = holder(cx, ARBITER)
        && is_vacant(cx, name.as_str())
    {
        cx.call(arbiter, Service::Homes, 0, RETRY_MS, (name, node).encode());
    }
}

/// Records the queue's next home, or that it has none, provided that this node is still the home.
pub(super) fn hand_over(cx: &mut Context, name: QueueName, to: Option<BrokerId>) {
    if is_own(cx, name.as_str()) {
        assign(cx, &name, to);
    }
}

/// If this node is the arbiter, returns the reachable node with the next higher id, wrapping around
/// to the lowest.
fn next_arbiter(cx: &Context) -> Option<BrokerId> {
    if !is_own(cx, ARBITER) {
        return None;
    }

    let nodes = cx
        .members
        .others
        .iter()
        .filter(|(_, member)| is_current(member))
        .map(|(node, _)| *node);
    nodes.min_by_key(|node| (*node < cx.storage.broker_id(), *node))
}

/// Returns a node's name, or its id if the name is unknown.
pub fn node_name(cx: &Context, node: BrokerId) -> String {
    match cx.members.others.get(&node) {
        Some(member) => member.name.clone(),
        None if node == cx.storage.broker_id() => cx.config.broker_name.clone(),
        None => hex(node),
    }
}

/// Returns whether a node is reachable, and its catalog is synchronized with this one's.
fn is_current(member: &Member) -> bool {
    member.path.is_some() && !member.is_legacy && !member.is_synchronizing
}

/// Returns the node that a record names: a queue's home, or the arbiter.
fn holder(cx: &Context, name: &str) -> Option<BrokerId> {
    BrokerId::decode(cx.catalog.value(Kind::Home, name)?).ok()
}

fn is_own(cx: &Context, name: &str) -> bool {
    holder(cx, name) == Some(cx.storage.broker_id())
}

/// Returns whether a record names no node, or one that was removed from the cluster.
fn is_vacant(cx: &Context, name: &str) -> bool {
    let Some(node) = holder(cx, name) else {
        return true;
    };
    if cx.members.others.contains_key(&node) {
        return false;
    }

    // An unknown node may have just joined. Only a tombstone proves that it was removed.
    cx.catalog
        .get(Kind::Node, &hex(node))
        .is_some_and(|record| cx.catalog.value_of(record).is_none())
}

fn assign(cx: &mut Context, name: &QueueName, home: Option<BrokerId>) {
    cx.define(
        Kind::Home,
        name.as_str(),
        home.map(|home| home.encode()),
        Change::Explicit,
    );

    let place = home.map_or("no home".into(), |home| {
        format!("its home on node \"{}\"", node_name(cx, home))
    });
    cx.outbox.info(format!("queue \"{name}\" now has {place}"));
    announce(cx, name);
}

/// Tells all shards the queue's home, once its record is durable.
fn announce(cx: &mut Context, name: &QueueName) {
    let home = holder(cx, name.as_str());
    for shard in 0..cx.config.shards {
        cx.send_when_durable(
            ShardId(shard),
            Body::Lanes(LanesMail::HomeChanged(name.clone(), home)),
        );
    }
}
