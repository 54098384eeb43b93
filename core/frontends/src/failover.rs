//! Chooses the servers that a client is told to fail over to.

use packhorse_engine::io::Protocol;
use packhorse_engine::options::{FailoverServer, NetworkOptions, ReplicaSetOptions};
use packhorse_session::links::Broker;
use packhorse_session::session::Peer;

/// Returns the name of the process that the client has connected to.
pub(crate) fn dialed_member<'a>(broker: &'a Broker<'_>, peer: &'a Peer) -> &'a str {
    let relaying = peer.relayed_by.as_deref();
    relaying.unwrap_or(&broker.env().config.broker_name)
}

/// Returns the AMQP and Core servers other than the client's own that match its use of TLS, best first.
pub(crate) fn servers_for<'a>(
    broker: &'a Broker<'_>,
    peer: &'a Peer,
    tls: bool,
) -> impl Iterator<Item = &'a FailoverServer> {
    let dialed = dialed_member(broker, peer);
    let servers = broker.env().network.failover_servers.iter();
    servers.filter(move |server| {
        server.protocol == Protocol::Amqp10
            && server.tls == tls
            && server.member.as_deref() != Some(dialed)
            && is_reachable(server, peer)
    })
}

fn is_reachable(server: &FailoverServer, peer: &Peer) -> bool {
    server.is_advertised || is_in_scope(&server.address.host, &peer.address)
}

/// Returns whether the servers may be announced to a client that has dialed `hostname`.
///
/// Qpid JMS and activemq-client replace the hosts of their URL with the list. So the list must be complete, and the client
/// must be known to reach it: one that has dialed a balancer keeps its URL.
pub(crate) fn may_announce(network: &NetworkOptions, peer: &str, hostname: Option<&str>) -> bool {
    let servers = &network.failover_servers;
    let is_complete = |set: ReplicaSetOptions| set.has_all_servers && set.core_failover;
    if !network.replica_set.is_none_or(is_complete) {
        return false;
    }
    let Some(hostname) = hostname else {
        return true;
    };

    // A client in another container cannot use the ports that are published on its host's loopback.
    let has_dialed_loopback = is_host(hostname, "localhost");
    let is_local = |server: &FailoverServer| is_loopback(&server.address.host);
    if !has_dialed_loopback && servers.iter().any(is_local) {
        return false;
    }
    if servers.iter().all(|server| server.is_advertised) {
        return true;
    }

    // A proxy on the member's own machine may end TLS.
    let is_proxied = !has_dialed_loopback && is_local_client(peer);
    !is_proxied
        && servers
            .iter()
            .any(|server| is_host(hostname, &server.address.host))
}

/// Some clients put the port into `hostname`, or brackets around an IPv6 address.
fn is_host(hostname: &str, host: &str) -> bool {
    let without_port = hostname.rsplit_once(':').map_or(hostname, |(name, _)| name);
    [hostname, without_port].into_iter().any(|name| {
        let name = name.trim_matches(['[', ']']);
        name.eq_ignore_ascii_case(host) || (is_loopback(name) && is_loopback(host))
    })
}

fn is_loopback(host: &str) -> bool {
    matches!(host, "localhost" | "::1") || host.starts_with("127.")
}

/// Returns false for a loopback host and a remote client, which would dial its own machine.
pub(crate) fn is_in_scope(host: &str, client: &str) -> bool {
    is_local_client(client) || !is_loopback(host)
}

fn is_local_client(address: &str) -> bool {
    ["127.", "[::1]", "[::ffff:127."]
        .iter()
        .any(|prefix| address.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_engine::options::HostPort;

    const REMOTE: &str = "192.0.2.1:40000";

    fn replica_set(is_advertised: bool, has_all_servers: bool) -> NetworkOptions {
        let server = |host| FailoverServer {
            is_advertised,
            ..FailoverServer::new(HostPort::new(host, 5672), false)
        };

        NetworkOptions {
            failover_servers: vec![server("a.example.com"), server("2001:db8::1")],
            replica_set: Some(ReplicaSetOptions {
                has_all_servers,
                core_failover: true,
            }),
            ..NetworkOptions::default()
        }
    }

    #[test]
    fn a_list_replaces_only_a_url_that_names_a_member() {
        let network = replica_set(false, true);
        for hostname in ["A.example.com", "a.example.com:5672", "[2001:db8::1]"] {
            assert!(may_announce(&network, REMOTE, Some(hostname)), "{hostname}");
        }
        for hostname in ["balancer.example.com", "localhost", ""] {
            assert!(
                !may_announce(&network, REMOTE, Some(hostname)),
                "{hostname}"
            );
        }
    }

    #[test]
    fn a_client_behind_a_local_proxy_or_in_another_container_keeps_its_url() {
        let mut network = replica_set(false, true);
        assert!(!may_announce(
            &network,
            "127.0.0.1:40000",
            Some("a.example.com")
        ));

        network.failover_servers =
            vec![FailoverServer::new(HostPort::new("127.0.0.1", 5673), false)];
        assert!(may_announce(&network, REMOTE, Some("localhost")));
        assert!(!may_announce(&network, REMOTE, Some("a")));
    }

    #[test]
    fn an_advertised_list_goes_to_every_client_once_it_is_complete() {
        assert!(may_announce(
            &replica_set(true, true),
            REMOTE,
            Some("localhost")
        ));
        assert!(!may_announce(
            &replica_set(true, false),
            REMOTE,
            Some("a.example.com")
        ));
    }
}
