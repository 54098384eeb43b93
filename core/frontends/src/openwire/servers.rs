//! Tells a `failover:` client where it can connect.

use super::connection::Connection;
use crate::failover::{dialed_member, may_announce};
use packhorse_engine::io::Protocol;
use packhorse_engine::options::FailoverServer;
use packhorse_openwire::ConnectionControl;
use packhorse_session::links::Broker;

impl Connection {
    /// The client replaces the hosts of its URL with the list, and forgets their options. So the list
    /// has every member and repeats the inactivity limit. It is sent only if an operator has advertised
    /// the members, and never to a TLS client.
    pub(super) fn announce_servers(&mut self, broker: &Broker<'_>) {
        let network = broker.env().network;
        let client = &self.client;
        let peer = &self.session.peer;
        let is_wanted = client.resends && !client.is_broker && !self.session.is_encrypted();
        if !is_wanted || !may_announce(network, &peer.address, Some(&client.dialed_host)) {
            return;
        }

        let all = &network.failover_servers;
        let is_usable = |server: &&FailoverServer| {
            server.protocol == Protocol::OpenWire && server.is_advertised
        };
        let mut servers = Vec::from_iter(all.iter().filter(is_usable));
        let is_listed = |member: &Option<String>| servers.iter().any(|one| one.member == *member);
        if servers.is_empty() || !all.iter().all(|server| is_listed(&server.member)) {
            return;
        }

        // The client's own member is the one that has just failed when the list is needed.
        let dialed = dialed_member(broker, peer);
        servers.sort_by_key(|server| server.member.as_deref() == Some(dialed));

        let limit_ms = client.inactivity_ms;
        let urls = servers.iter().map(|server| {
            format!(
                "tcp://{}?wireFormat.maxInactivityDuration={limit_ms}",
                server.address
            )
        });
        let urls = Vec::from_iter(urls).join(",");
        self.output.send(ConnectionControl {
            connected_brokers: Some(urls.as_str().into()),
            ..ConnectionControl::default()
        });
    }
}
