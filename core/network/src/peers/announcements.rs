//! Tells the cluster of the dynamic bridges in each node's configuration file, so that every node
//! keeps its topic messages until they connect. No other node runs an announced bridge.

use super::bridges::{Bridges, configured};
use super::records::{decode_bridge, encode_bridge};
use packhorse_catalog::{Command, Disposal, Kind, Mode, hex, parse_hex};
use packhorse_engine::context::Context;
use packhorse_engine::options::{Bridge, BridgeMode};
use packhorse_model::{BrokerId, SortedMap};

/// Precedes the node's id, a colon and the bridge's name in the name of a [`Kind::Node`] record.
const PREFIX: &str = "bridge:";

fn parse_name(record_name: &str) -> Option<(BrokerId, &str)> {
    let (node, bridge) = record_name.strip_prefix(PREFIX)?.split_once(':')?;
    Some((parse_hex(node)?, bridge))
}

/// Returns the bridges that other nodes have announced, oldest first.
pub(super) fn of_other_nodes(cx: &Context) -> Vec<Bridge> {
    let mut by_generation = SortedMap::new();
    for (record_name, record) in cx.catalog.list(Kind::Node, PREFIX) {
        if let Some((node, name)) = parse_name(record_name)
            && node != cx.storage.broker_id()
            && let Ok(bridge) = decode_bridge(name.into(), &mut &record.value[..])
        {
            by_generation.insert(record.generation, bridge);
        }
    }
    by_generation.into_values().collect()
}

/// Adds to `command` what makes this node's records match its file, and deletes those of former
/// members.
pub(super) fn update(cx: &Context, bridges: &Bridges, mut command: Command) -> Command {
    let own = cx.storage.broker_id();
    let state = cx.catalog.state();
    if cx.mode() != Mode::Log || !state.is_member(own) {
        return command;
    }

    let mut wanted = bridges.all(cx);
    wanted.retain(|name, bridge| {
        bridge.mode == BridgeMode::Dynamic && configured(cx, name).is_some()
    });

    for (record_name, _) in state.list(Kind::Node, PREFIX) {
        if let Some((node, name)) = parse_name(record_name)
            && (!state.is_member(node) || (node == own && !wanted.contains_key(name)))
        {
            command = command.delete(Kind::Node, record_name, Disposal::Discard);
        }
    }

    for (name, bridge) in wanted {
        let record_name = format!("{PREFIX}{}:{name}", hex(own));
        let value = encode_without_credentials(bridge);
        let record = state.get(Kind::Node, &record_name);
        if record.is_none_or(|record| record.value != value) {
            command = command.put(Kind::Node, &record_name, value);
        }
    }
    command
}

fn encode_without_credentials(mut bridge: Bridge) -> Vec<u8> {
    bridge.user = None;
    bridge.password = None;
    bridge.tls = None;
    encode_bridge(&bridge)
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_engine::options::{HostPort, Secret};

    #[test]
    fn an_announcement_keeps_its_format_and_has_no_credentials() {
        let name = "bridge:07070707070707070707070707070707:b";
        assert_eq!(parse_name(name), Some((BrokerId([7; 16]), "b")));

        let mut bridge = Bridge::new("b", HostPort::new("h", 5672));
        bridge.mode = BridgeMode::Dynamic;
        bridge.include = vec!["#".into()];
        bridge.user = Some("u".into());
        bridge.password = Some(Secret::new("p"));
        let stored = b"\0\0\0\x01h\x16\x28\0\0\0\0\0\0\x01\0\0\0\x01#\0\0\0\0\
                       \0\0\0\x07dynamic\0\0\0\x04push\0\0\0\x04auto\x08\0\0\x40\0\x01\0\0\x01";
        assert_eq!(encode_without_credentials(bridge), stored);
    }
}
