//! The definitions of bridges: those of the configuration, those that operators added, and which
//! are stopped.

use super::dials::{DialKey, Dials};
use super::records::{KnownPeer, encode_bridge};
use super::{announcements, placement};
use packhorse_catalog::{Mode, stable_hash};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, BridgeKey, LanesMail};
use packhorse_engine::options::{Bridge, BridgeDirection, BridgeMode, BridgeProtocol};
use packhorse_lane::wire::{Terms, Wire};
use packhorse_model::{BrokerId, Pattern, QueueName, SortedMap, SortedSet};
use packhorse_store::MetaKind;

/// How long topic messages wait for the first connection of a bridge.
const FIRST_CONNECTION_MS: u64 = 600_000;

#[derive(Debug, Default)]
pub(super) struct Bridges {
    stored: SortedMap<String, Bridge>,
    /// Overrides of `Bridge::enabled`, for the bridges that an operator has started or stopped.
    switched: SortedMap<String, bool>,
    /// Until when topic messages wait for each bridge's first connection, in monotonic
    /// milliseconds.
    awaited_until_ms: SortedMap<String, u64>,
    /// The bridges that ran on other nodes when the waits were last updated.
    remote: SortedSet<String>,
}

/// The dynamic bridges that run on other nodes.
#[derive(Default)]
pub(super) struct RemoteBridges {
    /// The name under which this node waits for each. It is the bridge's own unless that is taken.
    pub(super) names: SortedMap<BridgeKey, QueueName>,
    pub(super) by_name: SortedMap<String, Bridge>,
}

impl RemoteBridges {
    fn add(&mut self, mut bridge: Bridge, address: String, has_local_same_name: bool) {
        let Ok(mut name) = QueueName::new(&bridge.name) else {
            return;
        };
        let key = BridgeKey {
            name: name.clone(),
            address,
        };

        if let Some(known) = self.names.get(&key) {
            // Several nodes have the bridge, and one that runs it is enough.
            if !bridge.enabled {
                return;
            }
            name = known.clone();
        } else if has_local_same_name || self.by_name.contains_key(&bridge.name) {
            let hash = stable_hash(format!("{name}@{}", key.address).as_bytes());
            name = QueueName::new(&format!("{hash:016x}")).expect("digits are a valid name");
        }

        bridge.name = name.to_string();
        self.by_name.insert(name.to_string(), bridge);
        self.names.insert(key, name);
    }
}

impl Bridges {
    /// Returns the bridges in force, by name.
    pub(super) fn all(&self, cx: &Context) -> SortedMap<String, Bridge> {
        let in_force = |bridge: &Bridge| {
            let enabled = self
                .switched
                .get(&bridge.name)
                .copied()
                .unwrap_or(bridge.enabled);
            let mut bridge = bridge.clone();
            bridge.enabled = enabled;

            (bridge.name.clone(), bridge)
        };
        self.stored
            .values()
            .chain(&cx.network.bridges)
            .map(in_force)
            .collect()
    }

    pub(super) fn get<'a>(&'a self, cx: &'a Context, name: &str) -> Option<&'a Bridge> {
        configured(cx, name).or_else(|| self.stored.get(name))
    }

    /// Returns the dynamic bridges that run on other nodes. They carry this node's topic messages
    /// too. During an upgrade there are none, because nodes announce them through the log.
    pub(super) fn remote(&self, cx: &Context) -> RemoteBridges {
        let mut elsewhere = RemoteBridges::default();
        if cx.mode() != Mode::Log {
            return elsewhere;
        }

        for placement in placement::list(cx, None) {
            let bridge = placement.bridge;
            if bridge.mode == BridgeMode::Dynamic && self.get(cx, &bridge.name).is_none() {
                let has_local_same_name = false;
                elsewhere.add(bridge, String::new(), has_local_same_name);
            }
        }

        for bridge in announcements::of_other_nodes(cx) {
            let runs_here = configured(cx, &bridge.name).is_some_and(|own| own.peer == bridge.peer);
            if !runs_here {
                let address = bridge.peer.to_string();
                let has_local_same_name = self.get(cx, &bridge.name).is_some();
                elsewhere.add(bridge, address, has_local_same_name);
            }
        }
        elsewhere
    }

    /// Returns the terms of the bridges for whose first connection topic messages wait, and when
    /// the first of these waits ends.
    pub(super) fn awaited(
        &mut self,
        cx: &Context,
        remote: SortedMap<String, Bridge>,
        known: &SortedMap<BrokerId, KnownPeer>,
        dials: &Dials,
    ) -> (Vec<Terms>, Option<u64>) {
        let now_ms = cx.now.mono_ms();

        // The wait begins again for a bridge that has moved to or from this node.
        self.awaited_until_ms
            .retain(|name, _| self.remote.contains(name) == remote.contains_key(name));
        self.remote = remote.keys().cloned().collect();

        let mut bridges = SortedMap::from_iter(self.all(cx).into_iter().chain(remote));
        bridges.retain(|name, bridge| {
            let found = dials
                .get(&DialKey::Bridge(name.clone()))
                .and_then(|dial| dial.peer.as_ref());
            let protocol = found.map_or(bridge.protocol, |(_, protocol)| *protocol);
            bridge.enabled
                && bridge.direction != BridgeDirection::Pull
                && protocol != BridgeProtocol::Amqp
        });
        self.awaited_until_ms
            .retain(|name, _| bridges.contains_key(name));

        let mut awaited = Vec::new();
        for (name, bridge) in bridges {
            let until_ms = self.awaited_until_ms.entry(name).or_insert_with(|| {
                let has_connected = known.values().any(|peer| peer.is_behind(&bridge.name));
                if has_connected {
                    now_ms
                } else {
                    now_ms + FIRST_CONNECTION_MS
                }
            });
            if now_ms < *until_ms {
                awaited.push(terms(&bridge));
            }
        }

        let deadlines = self.awaited_until_ms.values().copied();
        (awaited, deadlines.filter(|at_ms| now_ms < *at_ms).min())
    }

    pub(super) fn len(&self) -> usize {
        self.stored.len()
    }

    pub(super) fn recover(&mut self, bridge: Bridge) {
        self.stored.insert(bridge.name.clone(), bridge);
    }

    pub(super) fn recover_switch(&mut self, name: String, enabled: bool) {
        self.switched.insert(name, enabled);
    }

    pub(super) fn put(&mut self, cx: &mut Context, bridge: Bridge) {
        cx.storage.set_meta(
            MetaKind::Bridge,
            bridge.name.encode(),
            Some(encode_bridge(&bridge)),
        );
        self.reset_switch(cx, &bridge.name);
        self.recover(bridge);
    }

    pub(super) fn remove(&mut self, cx: &mut Context, name: &str) {
        cx.storage.set_meta(MetaKind::Bridge, name.encode(), None);
        self.reset_switch(cx, name);
        self.stored.remove(name);
    }

    /// Starts or stops a bridge. An override is stored only if it differs from the definition.
    pub(super) fn switch(&mut self, cx: &mut Context, name: &str, enabled: bool) {
        if self
            .get(cx, name)
            .is_some_and(|bridge| bridge.enabled == enabled)
        {
            return self.reset_switch(cx, name);
        }

        cx.storage.set_meta(
            MetaKind::BridgeSwitch,
            name.encode(),
            Some(enabled.encode()),
        );
        self.switched.insert(name.into(), enabled);
    }

    /// Deletes stored bridges that the configuration file now defines, and overrides that match
    /// their definition. Otherwise they would take effect again when the file changes.
    pub(super) fn prune(&mut self, cx: &mut Context) {
        let shadowed: Vec<_> = cx
            .network
            .bridges
            .iter()
            .filter_map(|bridge| self.stored.remove(&bridge.name))
            .collect();
        for Bridge { name, .. } in shadowed {
            cx.storage.set_meta(MetaKind::Bridge, name.encode(), None);
            cx.outbox.info(format!(
                "bridge \"{name}\" is now defined by the configuration file"
            ));
        }

        for (name, enabled) in self.switched.clone() {
            if self
                .get(cx, &name)
                .is_some_and(|bridge| bridge.enabled == enabled)
            {
                self.reset_switch(cx, &name);
            }
        }
    }

    /// Drops the state of the bridges that are missing from the reloaded configuration, `new`. A
    /// restart does not do this, because the file may have been left out by mistake.
    pub(super) fn before_reload(&mut self, cx: &mut Context, new: &[Bridge]) {
        let may_be_renamed = new
            .iter()
            .any(|bridge| self.get(cx, &bridge.name).is_none());
        for Bridge { name, .. } in &cx.network.clone().bridges {
            if new.iter().all(|bridge| bridge.name != *name) {
                self.reset_switch(cx, name);
                cx.outbox.post(Body::Lanes(LanesMail::BridgeRemoved {
                    name: name.clone(),
                    may_be_renamed,
                }));
            }
        }
    }

    fn reset_switch(&mut self, cx: &mut Context, name: &str) {
        if self.switched.remove(name).is_some() {
            cx.storage
                .set_meta(MetaKind::BridgeSwitch, name.encode(), None);
        }
    }
}

/// Returns the bridge of this name in the configuration.
pub(super) fn configured<'a>(cx: &'a Context, name: &str) -> Option<&'a Bridge> {
    cx.network.bridges.iter().find(|bridge| bridge.name == name)
}

/// Returns what a checked bridge carries, seen from the broker that dials.
pub(super) fn terms(bridge: &Bridge) -> Terms {
    let parse = |patterns: &[String]| {
        patterns
            .iter()
            .filter_map(|pattern| Pattern::new(pattern).ok())
            .collect()
    };
    Terms {
        bridge: QueueName::new(&bridge.name).ok(),
        sends: bridge.direction != BridgeDirection::Pull,
        receives: bridge.direction != BridgeDirection::Push,
        on_demand: bridge.mode == BridgeMode::Dynamic,
        prefer_local: bridge.prefer_local,
        max_hops: bridge.max_hops,
        window: bridge.window,
        include: parse(&bridge.include),
        exclude: parse(&bridge.exclude),
    }
}
