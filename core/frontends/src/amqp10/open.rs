//! The peer's `open` and the reply, which waits until the registry has granted the container id.

use super::Connection;
use super::errors::Refused;
use super::tunnel::{self, Tunnel};
use packhorse_amqp10::codec::{self, Data, Map, Open, Symbols, ValueWriter};
use packhorse_amqp10::transaction;
use packhorse_engine::error::Error;
use packhorse_engine::io::Level;
use packhorse_engine::mail::Exclusivity;
use packhorse_model::{ClientSession, Host};
use packhorse_session::links::{Broker, check_no_virtual_host};
use packhorse_session::session::{Introduction, clip};

const SOLE_CONNECTION: &str = "sole-connection-for-container";
const SOLE_CONNECTION_POLICY: &str = "sole-connection-enforcement-policy";
pub(super) const CAPABILITIES: [&str; 4] = [
    "ANONYMOUS-RELAY",
    "DELAYED_DELIVERY",
    "SHARED-SUBS",
    SOLE_CONNECTION,
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum OpenReply {
    Accept,
    Refuse,
}

impl Connection {
    /// Admits or refuses the peer. A lane tunnel is answered at once, and a client when its
    /// container id is granted.
    pub(super) fn on_open(&mut self, broker: &mut Broker<'_>, open: &Open<'_>) {
        self.session.peer.client_id = open.container_id.into();
        self.session.peer.is_authenticated = true;
        let properties = open.properties.unwrap_or_default();
        let texts = properties
            .iter()
            .filter_map(|(name, value)| name.as_text().zip(value.as_text()));
        self.session.peer.properties = texts
            .filter(|(name, _)| !name.starts_with("packhorse:"))
            .collect();

        if !crate::failover::may_announce(
            broker.env().network,
            &self.session.peer.address,
            open.hostname,
        ) {
            self.listener.failover_tls = None;
        }

        let product = properties.get("product").and_then(|value| value.as_text());
        if product == Some(super::stale_prefetch::PRODUCT) {
            let stale = self.stale_prefetch.insert(Box::default());
            stale.dropped.signs.on_open(broker.env().mono_ms);
        }

        let exclusivity = exclusivity(open);
        let is_tunnel = open.desired_capabilities.contains(tunnel::CAPABILITY);
        let introduction = exclusivity.as_ref().map(|&exclusivity| Introduction {
            client_session: open.properties.as_ref().and_then(client_session),
            claims_id: !is_tunnel,
            exclusivity,
        });

        match virtual_host(open) {
            host if is_tunnel && let Err(error) = check_no_virtual_host(broker, host) => {
                return self.refuse_open(broker, &error.into());
            }
            Some(host) if !is_tunnel && exclusivity.is_ok() => {
                return self.enter_host(broker, host, introduction.unwrap_or_default());
            }
            _ => {}
        }

        // A refusal of the user takes precedence over that of an invalid policy.
        let admitted = self
            .session
            .admit_client(broker, introduction.unwrap_or_default());
        if let Err(why) = admitted.map_err(Refused::from).and(exclusivity) {
            self.refuse_open(broker, &why);
        } else if is_tunnel {
            self.open_tunnel(broker);
        } else {
            // Further input waits until the container id is granted.
            self.pipelined = Some(Vec::new());
        }
    }

    /// Asks to enter a virtual host. Further input waits until the client is admitted.
    fn enter_host(&mut self, broker: &mut Broker<'_>, host: &str, introduction: Introduction) {
        self.session.enter_host(broker, host);
        self.entering = Some(Box::new(introduction));
        self.pipelined = Some(Vec::new());

        // Equal container ids in two hosts must not exclude each other, or steal each other's links.
        let peer = &mut self.session.peer;
        peer.client_id = Host::of(&peer.host_prefix).qualify(&peer.client_id).into();
    }

    /// Admits or refuses a client after the answer to [`Connection::enter_host`].
    pub(super) fn on_entered(&mut self, broker: &mut Broker<'_>, result: Result<(), Error>) {
        let Some(introduction) = self.entering.take() else {
            return;
        };
        let admitted = result.and_then(|()| self.session.admit_client(broker, *introduction));
        if let Err(error) = admitted {
            self.refuse_open(broker, &error.into());
        }
    }

    fn open_tunnel(&mut self, broker: &mut Broker<'_>) {
        if matches!(
            self.session.peer.user,
            packhorse_engine::mail::Principal::External(_)
        ) {
            // The broker keeps topic messages for a disconnected bridge, and needs the bridge's
            // rights for that. So those rights must not depend on an external login.
            let text =
                "a bridge must log in with an account of this broker, not through OIDC or LDAP";
            self.refuse_open(broker, &Refused::new("amqp:unauthorized-access", text));
            return;
        }

        self.accept_open(broker, &[tunnel::CAPABILITY]);
        let remote = self.remote.get_or_insert_default();
        remote.tunnel = Some(Tunnel::accept(broker.env().mono_ms));
        remote.report_opened(broker, &self.session.peer);
    }

    pub(super) fn accept_open(&mut self, broker: &mut Broker<'_>, capabilities: &[&str]) {
        self.answer_open(broker, capabilities, OpenReply::Accept);

        let peer = &self.session.peer;
        let container = clip(&peer.client_id);
        let user = peer.user.name();
        let address = &peer.address;
        let text = format!("opened by container \"{container}\" as {user} from {address}");
        broker.log(Level::Debug, self.id, text);
    }

    pub(super) fn refuse_open(&mut self, broker: &mut Broker<'_>, why: &Refused) {
        self.answer_open(broker, &[SOLE_CONNECTION], OpenReply::Refuse);
        self.expel(broker, why);
    }

    fn answer_open(&mut self, broker: &mut Broker<'_>, capabilities: &[&str], kind: OpenReply) {
        let mut properties = Vec::new();
        ValueWriter::map(&mut properties, |map| {
            codec::put_symbol(map.next(), "product");
            codec::put_string(map.next(), "Packhorse");
            codec::put_symbol(map.next(), "version");
            codec::put_string(map.next(), packhorse_model::broker_version!());
            codec::put_symbol(map.next(), transaction::BROKER_PROPERTY);
            codec::put_uuid(map.next(), broker.env().id.0);
            if broker.env().is_unoptimized {
                codec::put_symbol(map.next(), "packhorse:build");
                codec::put_string(map.next(), "unoptimized");
            }
            if let Some(tls) = self.listener.failover_tls {
                super::failover::put_servers(
                    map,
                    crate::failover::servers_for(broker, &self.session.peer, tls),
                    self.engine.peer_max_frame_size(),
                );
            }
            if kind == OpenReply::Refuse {
                // This makes a client wait for the `close` instead of reporting success.
                codec::put_symbol(map.next(), "amqp:connection-establishment-failed");
                codec::put_boolean(map.next(), true);
            }
        });

        let reply = Open {
            container_id: &broker.env().config.broker_name,
            properties: Map::from_encoded(&properties, &self.limits).ok(),
            offered_capabilities: Symbols::from_slice(capabilities),
            ..Open::default()
        };
        if let Err(misuse) = self.engine.open_negotiated(&reply, broker.env().mono_ms) {
            broker.log(Level::Error, self.id, format!("cannot send open: {misuse}"));
        }
    }
}

/// Returns the virtual host that the peer asks for, unless that is `/`. As in RabbitMQ, a `hostname`
/// without the prefix `vhost:` is only the name of the machine.
fn virtual_host<'a>(open: &Open<'a>) -> Option<&'a str> {
    let name = open.hostname?.strip_prefix("vhost:")?;
    (!matches!(name, "" | "/")).then_some(name)
}

/// Reads whether and how the peer wants to be the only connection of its container.
fn exclusivity(open: &Open<'_>) -> Result<Option<Exclusivity>, Refused> {
    if !open.desired_capabilities.contains(SOLE_CONNECTION) {
        return Ok(None);
    }

    let policy = open
        .properties
        .and_then(|properties| properties.get(SOLE_CONNECTION_POLICY));
    let number = match policy {
        Some(policy) if !matches!(policy.data(), Data::Null) => policy.as_integer(),
        _ => Some(0),
    };
    match number {
        Some(0) => Ok(Some(Exclusivity::RefuseNew)),
        Some(1) => Ok(Some(Exclusivity::CloseOld)),
        other => {
            let got = other.map_or("another type".into(), |number| number.to_string());
            let rule = "must be 0 (refuse the new connection) or 1 (close the old one)";
            Err(Refused::new(
                "amqp:invalid-field",
                format!("{SOLE_CONNECTION_POLICY} {rule}, got {got}"),
            ))
        }
    }
}

/// Reads the client session and the number of its next commit from the properties of an `open`.
fn client_session(properties: &Map<'_>) -> Option<(ClientSession, u64)> {
    let session = match properties.get(transaction::SESSION_PROPERTY)?.data() {
        Data::Uuid(session) => session,
        Data::Binary(session) => session.try_into().ok()?,
        _ => return None,
    };
    let next_commit = properties
        .get(transaction::NEXT_COMMIT_PROPERTY)?
        .as_u64()?;
    Some((ClientSession(session), next_commit))
}
