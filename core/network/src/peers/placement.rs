//! The bridges in the catalog, and the nodes that run them. The stored bridges of a node follow these records.

use super::facts::{self, active_nodes};
use super::records::{decode_bridge, encode_bridge};
use super::{Peers, bridges};
use packhorse_catalog::{Change, Kind};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, LanesMail, hex};
use packhorse_engine::options::{Bridge, BridgeDirection, BridgeMode};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap};

pub(super) struct Placement {
    /// The record's name: that of the bridge, `@`, and for a bridge from before the catalog the id of its node.
    key: String,
    /// `None` means every node.
    pub(super) node: Option<BrokerId>,
    /// It keeps running there during the drain, to settle the messages that are in doubt.
    drained_node: Option<BrokerId>,
    pub(super) bridge: Bridge,
}

impl Placement {
    fn define(&self, cx: &mut Context, change: Change) {
        let value = [
            (self.node, self.drained_node).encode(),
            encode_bridge(&self.bridge),
        ]
        .concat();
        cx.define(Kind::Bridge, &self.key, Some(value), change);
    }
}

/// A static bridge takes only its own node's messages, and producers may send to any node.
fn runs_everywhere(cx: &Context, bridge: &Bridge) -> bool {
    bridge.mode == BridgeMode::Static
        && bridge.direction != BridgeDirection::Pull
        && cx.network.cluster.is_some()
}

/// Returns the placements of one bridge, or of all.
pub(super) fn list(cx: &Context, only: Option<&str>) -> Vec<Placement> {
    let records = cx.catalog.list(Kind::Bridge, only.unwrap_or_default());
    Vec::from_iter(records.filter_map(|record| {
        let (name, _) = record
            .name
            .rsplit_once('@')
            .filter(|(name, _)| only.is_none_or(|only| only == *name))?;
        let input = &mut &cx.catalog.value_of(record)?[..];
        let (node, drained_node): (Option<BrokerId>, _) = Wire::get(input).ok()?;
        let bridge = decode_bridge(name.into(), input)
            .ok()
            .filter(|bridge| bridge.check().is_ok())?;
        let is_visible =
            cx.network.cluster.is_some() || node.is_none_or(|node| node == cx.storage.broker_id());
        is_visible.then(|| Placement {
            key: record.name.clone(),
            node,
            drained_node,
            bridge,
        })
    }))
}

/// A bridge that is replaced stays on its nodes.
pub(super) fn put(cx: &mut Context, bridge: Bridge) {
    let node = (!runs_everywhere(cx, &bridge)).then(|| cx.storage.broker_id());
    let old = list(cx, Some(&bridge.name));
    if old.is_empty() {
        return Placement {
            key: format!("{}@", bridge.name),
            node,
            drained_node: None,
            bridge,
        }
        .define(cx, Change::Explicit);
    }
    for old in old {
        let node = node.map(|own| old.node.unwrap_or(own));
        Placement {
            node,
            bridge: bridge.clone(),
            ..old
        }
        .define(cx, Change::Explicit);
    }
}

pub(super) fn switch(cx: &mut Context, name: &str, enabled: bool) {
    for mut placement in list(cx, Some(name)) {
        placement.bridge.enabled = enabled;
        placement.define(cx, Change::Explicit);
    }
}

pub(super) fn remove(cx: &mut Context, name: &str) {
    list(cx, Some(name))
        .iter()
        .for_each(|placement| cx.define(Kind::Bridge, &placement.key, None, Change::Explicit));
}

impl Peers {
    pub(super) fn shares_bridges(&self) -> bool {
        self.facts.has(facts::BRIDGES_IMPORTED)
    }

    pub(super) fn has_bridge(&self, cx: &Context, name: &str) -> bool {
        self.bridges.get(cx, name).is_some() || !list(cx, Some(name)).is_empty()
    }

    fn stored_bridges(&self, cx: &Context) -> SortedMap<String, Bridge> {
        let mut all = self.bridges.all(cx);
        all.retain(|name, _| bridges::configured(cx, name).is_none());
        all
    }

    pub(super) fn import_bridges(&mut self, cx: &mut Context) {
        if !self.shares_bridges() {
            self.facts.set(cx, facts::BRIDGES_IMPORTED, Some(1));
            let own = cx.storage.broker_id();
            for (name, bridge) in self.stored_bridges(cx) {
                let key = format!("{name}@{}", hex(own));
                Placement {
                    key,
                    node: Some(own),
                    drained_node: None,
                    bridge,
                }
                .define(cx, Change::Implicit);
            }
        }
    }

    /// Moves bridges away from draining and lost nodes, and runs those that are placed here.
    pub(super) fn place_bridges(&mut self, cx: &mut Context) {
        if !self.shares_bridges() {
            return;
        }
        let (own, mut wanted) = (Some(cx.storage.broker_id()), SortedMap::new());
        for mut placement in list(cx, None) {
            if bridges::configured(cx, &placement.bridge.name).is_some() {
                if placement.node == own {
                    cx.define(Kind::Bridge, &placement.key, None, Change::Implicit);
                }
                continue;
            }
            self.relocate(cx, &mut placement);
            let Placement {
                node,
                drained_node,
                bridge,
                ..
            } = placement;
            if node == own || drained_node == own && (self.draining || node.is_none()) {
                wanted.insert(bridge.name.clone(), bridge);
            } else if node.is_none() {
                wanted.entry(bridge.name.clone()).or_insert(bridge);
            }
        }
        let mut old = self.stored_bridges(cx);
        for (name, bridge) in wanted {
            if old.remove(&name).as_ref() != Some(&bridge) {
                self.bridges.put(cx, bridge);
            }
        }
        for (name, _) in old {
            self.bridges.remove(cx, &name);
            cx.outbox
                .info(format!("bridge \"{name}\" no longer runs on this node"));
            cx.outbox.post(Body::Lanes(LanesMail::BridgeRemoved {
                name,
                may_be_renamed: false,
            }));
        }
    }

    fn relocate(&self, cx: &mut Context, placement: &mut Placement) {
        let (Some(node), own) = (
            placement.node.filter(|_| cx.members.is_complete),
            cx.storage.broker_id(),
        ) else {
            return;
        };
        let is_lost = || {
            cx.catalog
                .get(Kind::Node, &hex(node))
                .is_some_and(|it| cx.catalog.value_of(it).is_none())
        };
        if !(if self.draining {
            node == own
        } else {
            node != own && is_lost()
        }) {
            return;
        }
        // A node runs one bridge of a name.
        let namesakes = list(cx, Some(&placement.bridge.name));
        let nodes = active_nodes(cx).chain((!self.draining).then_some(own));
        if let Some(next) = nodes
            .filter(|node| namesakes.iter().all(|it| it.node != Some(*node)))
            .min()
        {
            (placement.node, placement.drained_node) = (
                (!runs_everywhere(cx, &placement.bridge)).then_some(next),
                Some(node),
            );
            // An operator's concurrent change or removal wins.
            placement.define(cx, Change::Implicit);
        }
    }
}
