//! The bridges in the catalog, and the nodes that run them. The stored bridges of a node follow
//! these records.

use super::node_flags::{self, active_nodes};
use super::records::{decode_bridge, encode_bridge};
use super::{Peers, announcements, bridges};
use packhorse_catalog::{Command, Disposal, Kind};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, LanesMail, hex};
use packhorse_engine::options::{Bridge, BridgeDirection, BridgeMode};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap, SortedSet};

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
    fn encode(&self) -> Vec<u8> {
        [
            (self.node, self.drained_node).encode(),
            encode_bridge(&self.bridge),
        ]
        .concat()
    }

    /// Adds the placement to a command, which fails if another node changes it first.
    fn add_to(&self, cx: &Context, command: Command) -> Command {
        command
            .require(cx.catalog.unchanged(Kind::Bridge, &self.key))
            .put(Kind::Bridge, &self.key, self.encode())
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
    Vec::from_iter(records.filter_map(|(key, record)| {
        // A record is named `BRIDGE@` or `BRIDGE@NODE`.
        let (name, _) = key.rsplit_once('@')?;
        if only.is_some_and(|only| only != name) {
            return None;
        }

        let input = &mut &record.value[..];
        let (node, drained_node): (Option<BrokerId>, _) = Wire::get(input).ok()?;
        let bridge = decode_bridge(name.into(), input)
            .ok()
            .filter(|bridge| bridge.check().is_ok())?;

        // A broker that has left its cluster ignores the bridges of the other nodes.
        let is_visible =
            cx.network.cluster.is_some() || node.is_none_or(|node| node == cx.storage.broker_id());
        is_visible.then(|| Placement {
            key: key.into(),
            node,
            drained_node,
            bridge,
        })
    }))
}

/// Returns the command that adds or replaces a bridge. Unless it runs everywhere, a new bridge is
/// placed on this node, and a replaced one stays where it is.
pub(super) fn put(cx: &Context, bridge: Bridge) -> Command {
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
        return placement.add_to(cx, Command::new());
    }

    let mut command = Command::new();
    for mut placement in old {
        placement.node = node.map(|own| placement.node.unwrap_or(own));
        placement.bridge = bridge.clone();
        command = placement.add_to(cx, command);
    }
    command
}

pub(super) fn switch(cx: &Context, name: &str, enabled: bool) -> Command {
    let mut command = Command::new();
    for mut placement in list(cx, Some(name)) {
        placement.bridge.enabled = enabled;
        command = placement.add_to(cx, command);
    }
    command
}

/// Returns the command that removes a bridge, unless another node changes it first.
pub(super) fn remove(cx: &Context, name: &str) -> Command {
    let mut command = Command::new();
    for placement in list(cx, Some(name)) {
        command = command
            .require(cx.catalog.unchanged(Kind::Bridge, &placement.key))
            .delete(Kind::Bridge, &placement.key, Disposal::Discard);
    }
    command
}

impl Peers {
    pub(super) fn shares_bridges(&self) -> bool {
        self.node_flags.has(node_flags::BRIDGES_IMPORTED)
    }

    pub(super) fn has_bridge(&self, cx: &Context, name: &str) -> bool {
        self.bridges.get(cx, name).is_some() || !list(cx, Some(name)).is_empty()
    }

    fn stored_bridges(&self, cx: &Context) -> SortedMap<String, Bridge> {
        let mut all = self.bridges.all(cx);
        all.retain(|name, _| bridges::configured(cx, name).is_none());
        all
    }

    /// Returns the stored bridges from before this broker's cluster that the catalog lacks.
    fn unimported_bridges(&self, cx: &Context) -> Vec<Placement> {
        let own = cx.storage.broker_id();
        let placements = self
            .stored_bridges(cx)
            .into_values()
            .map(|bridge| Placement {
                key: format!("{}@{}", bridge.name, hex(own)),
                node: Some(own),
                drained_node: None,
                bridge,
            });
        placements
            .filter(|placement| cx.catalog.get(Kind::Bridge, &placement.key).is_none())
            .collect()
    }

    /// Adds to `command` what announces or imports this broker's bridges, and what moves bridges
    /// away from draining and lost nodes.
    pub(super) fn update_placements(&self, cx: &Context, mut command: Command) -> Command {
        command = announcements::update(cx, &self.bridges, command);

        if !self.shares_bridges() {
            if cx.network.cluster.is_some() {
                for placement in self.unimported_bridges(cx) {
                    command = placement.add_to(cx, command);
                }
            }
            return command;
        }

        let mut moved = SortedSet::new();
        for mut placement in list(cx, None) {
            // The configuration file overrides the catalog.
            if bridges::configured(cx, &placement.bridge.name).is_some() {
                if placement.node == Some(cx.storage.broker_id()) {
                    command = command
                        .require(cx.catalog.unchanged(Kind::Bridge, &placement.key))
                        .delete(Kind::Bridge, &placement.key, Disposal::Discard);
                }
                continue;
            }

            // Bridges of one name move one at a time, so that they go to different nodes.
            if let Some(next) = self.successor(cx, &placement)
                && moved.insert(placement.bridge.name.clone())
            {
                placement.drained_node = placement.node;
                placement.node = (!runs_everywhere(cx, &placement.bridge)).then_some(next);
                command = placement.add_to(cx, command);
            }
        }
        command
    }

    /// Runs the bridges that are placed here, once the catalog has this broker's own.
    pub(super) fn place_bridges(&mut self, cx: &mut Context) {
        if !self.shares_bridges() {
            if cx.network.cluster.is_none() || !self.unimported_bridges(cx).is_empty() {
                return;
            }
            self.node_flags.insert(cx, node_flags::BRIDGES_IMPORTED);
        }

        let own = Some(cx.storage.broker_id());
        let mut wanted = SortedMap::new();
        for placement in list(cx, None) {
            if bridges::configured(cx, &placement.bridge.name).is_some() {
                continue;
            }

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

    /// Returns the node that takes a bridge over from this one if it drains, or from a former
    /// member. That is the active node with the lowest id.
    fn successor(&self, cx: &Context, placement: &Placement) -> Option<BrokerId> {
        let node = placement.node?;
        let own = cx.storage.broker_id();
        let state = cx.catalog.state();
        // A joining broker's bridges enter the catalog before it does.
        let is_lost = state.node(node).is_some() && !state.is_member(node);
        let must_move = if self.draining {
            node == own
        } else {
            node != own && is_lost
        };
        if !must_move || !cx.members.is_complete {
            return None;
        }

        // A node cannot run two bridges with the same name.
        let same_named = list(cx, Some(&placement.bridge.name));
        let is_free = |node: &BrokerId| same_named.iter().all(|other| other.node != Some(*node));
        let this_node = if self.draining { None } else { Some(own) };
        active_nodes(cx).chain(this_node).filter(is_free).min()
    }
}
