//! The bridges in the catalog, and the nodes that run them. The stored bridges of a node follow
//! these records.

use super::facts::{self, active_nodes};
use super::records::{decode_bridge, encode_bridge};
use super::{Peers, bridges};
use packhorse_catalog::{Change, Kind};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, LanesMail, hex};
use packhorse_engine::options::{Bridge, BridgeDirection, BridgeMode};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap};

/// A bridge's record in the catalog: its definition, and where it runs.
pub(super) struct Placement {
    /// The record's name, `BRIDGE@`. A bridge that was imported from a node's store has that node's
    /// id appended.
    key: String,
    /// The node that runs the bridge. `None` means every node.
    pub(super) node: Option<BrokerId>,
    /// The node that the bridge was moved away from. The bridge keeps running there during the
    /// drain, to settle the messages that are in doubt.
    drained_node: Option<BrokerId>,
    pub(super) bridge: Bridge,
}

impl Placement {
    /// Writes the placement to the catalog.
    fn define(&self, cx: &mut Context, change: Change) {
        let value = [
            (self.node, self.drained_node).encode(),
            encode_bridge(&self.bridge),
        ]
        .concat();
        cx.define(Kind::Bridge, &self.key, Some(value), change);
    }
}

/// Returns whether every node must run the bridge. A static bridge forwards only its own node's
/// messages, and producers may send to any node.
fn runs_everywhere(cx: &Context, bridge: &Bridge) -> bool {
    bridge.mode == BridgeMode::Static
        && bridge.direction != BridgeDirection::Pull
        && cx.network.cluster.is_some()
}

/// Returns the placements of one bridge, or of all.
pub(super) fn list(cx: &Context, only: Option<&str>) -> Vec<Placement> {
    let records = cx.catalog.list(Kind::Bridge, only.unwrap_or_default());
    Vec::from_iter(records.filter_map(|record| {
        // A record is named `BRIDGE@` or `BRIDGE@NODE`.
        let (name, _) = record.name.rsplit_once('@')?;
        if only.is_some_and(|only| only != name) {
            return None;
        }

        let input = &mut &cx.catalog.value_of(record)?[..];
        let (node, drained_node): (Option<BrokerId>, _) = Wire::get(input).ok()?;
        let bridge = decode_bridge(name.into(), input)
            .ok()
            .filter(|bridge| bridge.check().is_ok())?;

        // A broker that has left its cluster ignores the bridges of the other nodes.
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

/// Adds or replaces a bridge in the catalog. Unless it runs everywhere, a new bridge is placed on
/// this node, and a replaced one stays where it is.
pub(super) fn put(cx: &mut Context, bridge: Bridge) {
    let node = if runs_everywhere(cx, &bridge) {
        None
    } else {
        Some(cx.storage.broker_id())
    };
    let old = list(cx, Some(&bridge.name));
    if old.is_empty() {
        let placement = Placement {
            key: format!("{}@", bridge.name),
            node,
            drained_node: None,
            bridge,
        };
        placement.define(cx, Change::Explicit);
        return;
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
    for placement in list(cx, Some(name)) {
        cx.define(Kind::Bridge, &placement.key, None, Change::Explicit);
    }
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

    /// Copies this node's stored bridges into the catalog, unless that was done before.
    pub(super) fn import_bridges(&mut self, cx: &mut Context) {
        if !self.shares_bridges() {
            self.facts.insert(cx, facts::BRIDGES_IMPORTED);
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

        let own = Some(cx.storage.broker_id());
        let mut wanted = SortedMap::new();
        for mut placement in list(cx, None) {
            // The configuration file overrides the catalog.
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
            let is_for_every_node = node.is_none();
            let stays_here = drained_node == own && (self.draining || is_for_every_node);

            // Of several placements with one name, this node's own wins over one for every node.
            if node == own || stays_here {
                wanted.insert(bridge.name.clone(), bridge);
            } else if is_for_every_node {
                wanted.entry(bridge.name.clone()).or_insert(bridge);
            }
        }

        self.replace_stored_bridges(cx, wanted);
    }

    /// Makes this node's stored bridges match `wanted`, writing only those that differ.
    fn replace_stored_bridges(&mut self, cx: &mut Context, wanted: SortedMap<String, Bridge>) {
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

    /// Moves a bridge off this node if it drains, or off another node that was removed. The active
    /// node with the lowest id takes it.
    fn relocate(&self, cx: &mut Context, placement: &mut Placement) {
        let Some(node) = placement.node else { return };
        if !cx.members.is_complete {
            return;
        }

        let own = cx.storage.broker_id();
        let is_lost = || {
            cx.catalog
                .get(Kind::Node, &hex(node))
                .is_some_and(|record| cx.catalog.value_of(record).is_none())
        };
        let must_move = if self.draining {
            node == own
        } else {
            node != own && is_lost()
        };
        if !must_move {
            return;
        }

        // A node cannot run two bridges with the same name.
        let namesakes = list(cx, Some(&placement.bridge.name));
        let is_free = |node: &BrokerId| namesakes.iter().all(|other| other.node != Some(*node));
        let this_node = if self.draining { None } else { Some(own) };
        if let Some(next) = active_nodes(cx).chain(this_node).filter(is_free).min() {
            placement.node = if runs_everywhere(cx, &placement.bridge) {
                None
            } else {
                Some(next)
            };
            placement.drained_node = Some(node);
            // The change is implicit, so that an operator's concurrent change or removal wins.
            placement.define(cx, Change::Implicit);
        }
    }
}
