//! What the registry keeps in the store, as keyed values (`docs/formats/lanes.md`).

use super::{Peers, host_port};
use packhorse_engine::context::Context;
use packhorse_engine::io::Level;
use packhorse_engine::mail::REGISTRY;
use packhorse_engine::options::{
    Bridge, BridgeDirection, BridgeMode, BridgeProtocol, DialTls, Secret,
};
use packhorse_lane::wire::{Malformed, Wire};
use packhorse_lane::wire_struct;
use packhorse_model::QueueName;
use packhorse_store::{Meta, MetaKind};

wire_struct! {
    /// A broker that has completed a handshake, until it is abandoned.
    #[derive(Default)]
    pub(super) struct KnownPeer {
        pub(super) node: String,
        pub(super) incarnation: u64,
        pub(super) own_token: u64,
        pub(super) peer_token: u64,
        /// Incarnations that ran at the same time as the peer, and so on copies of its data
        /// directory.
        pub(super) copies: Vec<u64>,
        /// The user that the peer last logged in as. A guest's name is empty.
        pub(super) user: Option<String>,
        /// The latest bridge between the two, and whether this broker defines it.
        pub(super) bridge: Option<(QueueName, bool)>,
        /// The cluster that both are in, and the peer's address there.
        pub(super) cluster: Option<String>,
        pub(super) address: Option<(String, u16)>,
    }
}

impl KnownPeer {
    /// Returns whether this broker's bridge `name` was the latest to lead to the peer.
    pub(super) fn is_behind(&self, name: &str) -> bool {
        self.bridge
            .as_ref()
            .is_some_and(|(bridge, is_local)| *is_local && bridge.as_str() == name)
    }
}

impl Peers {
    /// Restores a stored value. Kinds of values that do not concern peers are ignored.
    pub fn recover(&mut self, cx: &mut Context, kind: MetaKind, meta: &Meta) {
        if kind == MetaKind::Peer {
            cx.cluster.note_peer();
        }
        if cx.shard() == REGISTRY
            && let Err(malformed) =
                self.restore(kind, &meta.key, meta.value.as_deref().unwrap_or_default())
        {
            cx.outbox.log(
                Level::Error,
                None,
                format!("a stored bridge or peer is ignored: {malformed}"),
            );
        }
    }

    fn restore(&mut self, kind: MetaKind, key: &[u8], value: &[u8]) -> Result<(), Malformed> {
        match kind {
            MetaKind::Lineage => self.lineage = Wire::decode(value)?,
            MetaKind::Peer => {
                self.known.insert(Wire::decode(key)?, Wire::decode(value)?);
            }
            MetaKind::Bridge => self
                .bridges
                .recover(decode_bridge(Wire::decode(key)?, &mut &value[..])?),
            MetaKind::BridgeSwitch => self
                .bridges
                .recover_switch(Wire::decode(key)?, Wire::decode(value)?),
            MetaKind::UsersFile => self.users.file = Wire::decode(value)?,
            MetaKind::NodeFlag => self.node_flags.recover(key, Wire::decode(value)?),
            MetaKind::JoinedCluster => self.join.stored = Some(Wire::decode(value)?),
            _ => return Ok(()),
        }
        self.wake();
        Ok(())
    }
}

pub(super) fn encode_bridge(bridge: &Bridge) -> Vec<u8> {
    let mut out = (bridge.peer.host.as_str(), bridge.peer.port).encode();
    bridge
        .tls
        .clone()
        .map(|tls| (tls.ca_file, (tls.cert_file, tls.key_file)))
        .put(&mut out);
    bridge.user.put(&mut out);
    bridge.password.as_ref().map(Secret::expose).put(&mut out);
    bridge.include.put(&mut out);
    bridge.exclude.put(&mut out);
    bridge.mode.as_str().put(&mut out);
    bridge.direction.as_str().put(&mut out);
    bridge.protocol.as_str().put(&mut out);
    bridge.max_hops.put(&mut out);
    bridge.window.put(&mut out);
    bridge.prefer_local.put(&mut out);
    bridge.address_prefix.put(&mut out);
    bridge.hostname.put(&mut out);
    bridge.enabled.put(&mut out);

    // Earlier releases ignore what follows, and so use only the first address.
    for address in &bridge.other_addresses {
        (address.host.as_str(), address.port).put(&mut out);
    }
    out
}

pub(super) fn decode_bridge(name: String, input: &mut &[u8]) -> Result<Bridge, Malformed> {
    let mut bridge = Bridge {
        name,
        peer: host_port(&Wire::get(input)?),
        tls: Option::get(input)?.map(|(ca_file, (cert_file, key_file))| DialTls {
            ca_file,
            cert_file,
            key_file,
        }),
        user: Wire::get(input)?,
        password: Option::<&str>::get(input)?.map(Secret::new),
        include: Wire::get(input)?,
        exclude: Wire::get(input)?,
        mode: BridgeMode::parse(Wire::get(input)?).ok_or(Malformed("mode"))?,
        direction: BridgeDirection::parse(Wire::get(input)?).ok_or(Malformed("direction"))?,
        protocol: BridgeProtocol::parse(Wire::get(input)?).ok_or(Malformed("protocol"))?,
        max_hops: Wire::get(input)?,
        window: Wire::get(input)?,
        prefer_local: Wire::get(input)?,
        address_prefix: Wire::get(input)?,
        hostname: Wire::get(input)?,
        enabled: Wire::get(input)?,
        ..Bridge::default()
    };

    while !input.is_empty() {
        bridge.other_addresses.push(host_port(&Wire::get(input)?));
    }
    Ok(bridge)
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_engine::options::HostPort;

    #[test]
    fn further_addresses_follow_the_stored_format_of_one() {
        let single = Bridge::new("b", HostPort::new("h", 5672));
        let mut several = single.clone();
        several.other_addresses = vec![HostPort::new("i", 1), HostPort::new("j", 2)];

        let stored = encode_bridge(&several);
        let addresses = b"\0\0\0\x01i\0\x01\0\0\0\x01j\0\x02";
        assert_eq!(stored, [&encode_bridge(&single), &addresses[..]].concat());
        assert_eq!(
            decode_bridge("b".into(), &mut &stored[..]).unwrap(),
            several
        );
    }

    #[test]
    fn a_bridge_keeps_its_stored_format() {
        let stored =
            b"\0\0\0\x01h\x16\x28\x01\x01\0\0\0\x02ca\0\0\x01\0\0\0\x01u\x01\0\0\0\x01p\0\0\0\x01\0\0\0\x01#\0\0\0\0\
                       \0\0\0\x06static\0\0\0\x04push\0\0\0\x04auto\x08\0\0\x40\0\x01\0\x01\0\0\0\x01v\x01";
        let mut bridge = Bridge::new("b", HostPort::new("h", 5672));
        let tls = DialTls {
            ca_file: Some("ca".into()),
            ..DialTls::default()
        };

        bridge.tls = Some(tls);
        bridge.user = Some("u".into());
        bridge.password = Some(Secret::new("p"));
        bridge.include = vec!["#".into()];
        bridge.hostname = Some("v".into());
        assert_eq!(encode_bridge(&bridge), stored);
        assert_eq!(decode_bridge("b".into(), &mut &stored[..]), Ok(bridge));
    }

    #[test]
    fn a_peer_keeps_its_stored_format() {
        let stored = b"\0\0\0\x01n\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\x01\0\0\0\x01c\x01\0\0\0\x01h\0\x04";
        let (cluster, address) = (Some("c".into()), Some(("h".into(), 4)));
        let peer = KnownPeer {
            node: "n".into(),
            incarnation: 1,
            own_token: 2,
            peer_token: 3,
            copies: Vec::new(),
            user: None,
            bridge: None,
            cluster,
            address,
        };
        assert_eq!(peer.encode(), stored);
        assert_eq!(KnownPeer::decode(stored), Ok(peer));
    }
}
