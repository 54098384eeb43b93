//! Connects a leader's broker with the clients of the other members, and tells all clients where the
//! members are.

use super::Membership;
use crate::load::Effective;
use crate::network::{Network, node_url};
use packhorse_broker::{FailoverServer, HostPort, Lost, Protocol, ReplicaSetOptions};
use packhorse_http::{Node, Phase, RelayedClients};
use packhorse_net::{Layers, Mailbox, Post, Relayed};
use packhorse_replica::{ClientAddress, Cut, Pipe, Refusal, RelayedClient, Servers};
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

const PLAIN: &str = "amqp";
const TLS: &str = "amqps";
const OPENWIRE: &str = "openwire";

/// Takes the clients that the other members relay.
#[derive(Clone)]
pub(crate) struct Recipient {
    pub(crate) node: Arc<Node>,
    pub(crate) handshaker: Arc<Mailbox>,
    /// By scheme.
    pub(crate) layers: BTreeMap<&'static str, Layers>,
    pub(crate) http: RelayedClients,
}

impl Recipient {
    pub(super) fn take(&self, client: RelayedClient) -> Result<(), Refusal> {
        let origin = client.origin;
        if client.scheme == "http" {
            let ends = packhorse_http::RelayedClient {
                peer: origin.peer,
                local: origin.local,
                is_encrypted: origin.is_encrypted,
            };
            let is_taken = self.http.offer(ends, Box::new(client.pipe.into_stream()));
            return is_taken.then_some(()).ok_or(Refusal::Stopping);
        }

        if self.node.phase() != Phase::Ready {
            return Err(Refusal::Stopping);
        }
        let layers = self.layers.get(client.scheme.as_str());
        let layers = layers.ok_or(Refusal::NoSuchListener)?;
        self.handshaker.post(Post::Relayed(Box::new(Relayed {
            member: client.member.into(),
            peer: origin.peer,
            local: origin.local,
            layers: layers.clone(),
            pipe: Box::new(ClientPipe(client.pipe)),
        })));
        Ok(())
    }
}

struct ClientPipe(Pipe);

impl packhorse_net::Pipe for ClientPipe {
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.0.poll_read(cx, buffer)
    }

    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_write(cx, slices)
    }

    fn shutdown(&mut self, cx: &mut Context<'_>) {
        self.0.shutdown(cx);
    }

    fn poll_loss(&mut self, cx: &mut Context<'_>) -> Poll<Lost> {
        self.0.poll_cut(cx).map(|cut| match cut {
            Cut::ClientFailed => Lost::Error("connection reset by peer".into()),
            Cut::MemberLost => Lost::Suspended,
            Cut::MemberStopping => Lost::RelayStopping,
        })
    }
}

/// Tells the other members where clients reach this one.
pub(crate) fn publish_addresses(
    membership: &Membership,
    settings: &Effective,
    listeners: &[(&'static str, SocketAddr)],
) {
    let addresses = client_addresses(settings, listeners);
    membership.member.set_client_addresses(addresses);
}

/// Returns one listener for AMQP and Core without TLS, one with it, and one for OpenWire.
fn client_addresses(
    settings: &Effective,
    listeners: &[(&'static str, SocketAddr)],
) -> Vec<ClientAddress> {
    let choose = |schemes: [&str; 2]| {
        let fitting = listeners
            .iter()
            .filter(|(scheme, _)| schemes.contains(scheme));
        let addresses = fitting.map(|(_, address)| *address);
        addresses.min_by_key(|address| address.ip().is_loopback())
    };
    let plain = choose([PLAIN, "auto"]);
    let tls = choose([TLS, "auto_tls"]);
    let advertised = node_url(settings.text("cluster.advertise"));

    // The listeners for all protocols may have taken the place of those for AMQP.
    let has_auto = !settings.list("auto.listen").is_empty();
    let mut openwire = choose([OPENWIRE, "auto"]);
    if has_auto {
        openwire = openwire.or(plain);
    }

    // Where ports are mapped, that of a further listener is unknown.
    let is_mapped = advertised
        .as_ref()
        .and_then(|url| url.port)
        .is_some_and(|port| {
            [plain, tls]
                .iter()
                .flatten()
                .all(|listener| listener.port() != port)
        });
    if is_mapped && openwire != plain {
        openwire = None;
    }

    let mut addresses = Vec::new();
    for (scheme, listener) in [(PLAIN, plain), (TLS, tls), (OPENWIRE, openwire)] {
        let Some(listener) = listener else { continue };
        let mut address = ClientAddress {
            scheme: scheme.into(),
            host: String::new(),
            port: listener.port().into(),
            is_advertised: false,
        };

        // A certificate has the member's name, and hardly the address of an interface.
        let ip = listener.ip();
        if ip.is_loopback() || (scheme != TLS && !ip.is_unspecified()) {
            address.host = ip.to_string();
        }
        if let Some(url) = advertised.as_ref().filter(|url| !url.host.is_empty()) {
            address.host.clone_from(&url.host);
            address.is_advertised = true;

            let is_for_tls = url.tls || (tls.is_some() && plain.is_none());
            let mapped = if is_for_tls { tls } else { plain };
            if let Some(port) = url.port
                && mapped == Some(listener)
            {
                address.port = port.into();
            }
        }
        addresses.push(address);
    }
    addresses
}

/// Keeps the broker's failover servers current.
pub(super) struct Announcer {
    network: Arc<Network>,
    core_failover: bool,
    announced: Option<Servers>,
}

impl Announcer {
    pub(super) fn new(network: Arc<Network>, settings: &Effective) -> Announcer {
        Announcer {
            network,
            core_failover: settings.flag("cluster.core_failover"),
            announced: None,
        }
    }

    pub(super) fn update(&mut self, servers: Servers) {
        if self.announced.as_ref() == Some(&servers) {
            return;
        }

        let replica_set = ReplicaSetOptions {
            has_all_servers: servers.is_complete,
            core_failover: self.core_failover,
        };
        let list = Vec::from_iter(servers.addresses.iter().filter_map(failover_server));
        self.network.amend(move |options| {
            options.replica_set = Some(replica_set);
            options.failover_servers.clone_from(&list);
        });
        self.announced = Some(servers);
    }
}

fn failover_server((member, address): &(String, ClientAddress)) -> Option<FailoverServer> {
    Some(FailoverServer {
        address: HostPort::new(&address.host, address.port.try_into().ok()?),
        tls: address.scheme == TLS,
        protocol: match address.scheme.as_str() {
            PLAIN | TLS => Protocol::Amqp10,
            OPENWIRE => Protocol::OpenWire,
            _ => return None,
        },
        member: Some(member.clone()),
        is_advertised: address.is_advertised,
    })
}
