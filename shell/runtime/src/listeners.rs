//! Binds and opens the configured listeners.

use crate::config::{ServeConfig, listen_addresses};
use crate::exit::ExitReason;
use crate::load::{Effective, Mistake, Origin};
use packhorse_broker::Protocol;
use packhorse_net::{
    Admission, Bound, HandshakeLimits, Handshaker, Host, Layers, Listener, TrustedProxies,
    WebSocketOptions,
};
use packhorse_tls::SharedServerTls;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

/// A kind of listener that is off by default.
pub(crate) struct Scheme {
    /// Its name in the ready line.
    name: &'static str,
    pub(crate) setting: &'static str,
    default_port: u16,
    pub(crate) tls: bool,
    websocket: bool,
    detects_protocol: bool,
    /// The messaging protocol that it serves. HTTPS ignores this.
    protocol: Protocol,
}

const AMQP: Scheme = Scheme::new("amqp", "amqp.listen", 5672);
const AUTO: Scheme = Scheme::new("auto", "auto.listen", 61616).detecting();
pub(crate) const AMQPS: Scheme = Scheme::new("amqps", "amqp.listen_tls", 5671).with_tls();
pub(crate) const HTTPS: Scheme = Scheme::new("https", "http.listen_tls", 8671).with_tls();

/// The listeners of the handshake thread.
pub(crate) const LAYERED: [Scheme; 9] = [
    AMQPS,
    Scheme::new("ws", "amqp.listen_ws", 5680).with_websocket(),
    Scheme::new("wss", "amqp.listen_wss", 5681)
        .with_websocket()
        .with_tls(),
    Scheme::new("openwire", "openwire.listen", 61616).serving(Protocol::OpenWire),
    Scheme::new("openwire_tls", "openwire.listen_tls", 61617)
        .serving(Protocol::OpenWire)
        .with_tls(),
    Scheme::new("stomp", "stomp.listen", 61613)
        .serving(Protocol::Stomp)
        .with_websocket(),
    Scheme::new("stomp_tls", "stomp.listen_tls", 61612)
        .serving(Protocol::Stomp)
        .with_websocket()
        .with_tls(),
    AUTO,
    Scheme::new("auto_tls", "auto.listen_tls", 61617)
        .detecting()
        .with_tls(),
];

impl Scheme {
    const fn new(name: &'static str, setting: &'static str, default_port: u16) -> Scheme {
        Scheme {
            name,
            setting,
            default_port,
            tls: false,
            websocket: false,
            detects_protocol: false,
            protocol: Protocol::Amqp10,
        }
    }

    const fn with_tls(self) -> Scheme {
        Scheme { tls: true, ..self }
    }

    const fn with_websocket(self) -> Scheme {
        Scheme {
            websocket: true,
            ..self
        }
    }

    const fn detecting(self) -> Scheme {
        Scheme {
            detects_protocol: true,
            websocket: true,
            ..self
        }
    }

    const fn serving(self, protocol: Protocol) -> Scheme {
        Scheme { protocol, ..self }
    }

    pub(crate) fn addresses(&self, settings: &Effective) -> Result<Vec<SocketAddr>, Mistake> {
        listen_addresses(
            settings,
            self.setting,
            settings.list(self.setting),
            self.default_port,
        )
    }

    /// Returns the handshakes that the connections of this scheme go through.
    fn layers(
        &self,
        settings: &Effective,
        tls: Option<&SharedServerTls>,
    ) -> Result<Layers, Mistake> {
        let mut layers = Layers {
            protocol: self.protocol,
            proxies: proxies(settings)?,
            ..Layers::default()
        };

        if self.tls {
            layers.tls = Some(tls.expect("the settings require a certificate").clone());
        }
        //= amqp10 5.2
        if self.name == AMQPS.name || self.detects_protocol {
            layers.tls_preamble = Some(*b"AMQP\x02\x01\0\0");
        }

        if self.websocket {
            layers.websocket = Some(Arc::new(websocket_options(settings, self.protocol)));
        }
        layers.detect_websocket = self.protocol == Protocol::Stomp || self.detects_protocol;
        if self.detects_protocol {
            layers.detect_protocol = Some(Arc::new(websocket_options(settings, Protocol::Stomp)));
        }
        Ok(layers)
    }
}

/// Returns the addresses of plain AMQP. They are those of `auto.listen` if that collides with the
/// default `amqp.listen`, or includes all of a configured one.
pub(crate) fn amqp_addresses(settings: &Effective) -> Result<Vec<SocketAddr>, Mistake> {
    let amqp = AMQP.addresses(settings)?;
    let auto = AUTO.addresses(settings)?;
    let is_taken = match settings.origin(AMQP.setting) {
        Origin::Default => amqp.iter().any(|a| auto.iter().any(|b| overlap(*a, *b))),
        _ => amqp
            .iter()
            .all(|address| address.port() != 0 && auto.contains(address)),
    };
    Ok(if is_taken { auto } else { amqp })
}

/// Returns whether the plain AMQP listeners are those of `auto.listen`.
fn is_amqp_auto(settings: &Effective) -> Result<bool, Mistake> {
    let auto = AUTO.addresses(settings)?;
    Ok(auto.iter().any(|address| address.port() != 0) && auto == amqp_addresses(settings)?)
}

/// Returns the schemes that need sockets of their own.
fn configured(settings: &Effective) -> Result<impl Iterator<Item = Scheme>, Mistake> {
    let is_auto = is_amqp_auto(settings)?;
    Ok(LAYERED.into_iter().filter(move |scheme| {
        let uses_amqp_sockets = is_auto && scheme.name == AUTO.name;
        !settings.list(scheme.setting).is_empty() && !uses_amqp_sockets
    }))
}

fn proxies(settings: &Effective) -> Result<TrustedProxies, Mistake> {
    let rule = "must be IP addresses or networks such as 10.0.0.0/24";
    TrustedProxies::parse(settings.list("proxy.trusted"))
        .ok_or_else(|| crate::config::invalid(settings, "proxy.trusted", rule))
}

/// Checks the addresses of the optional listeners, also against each other and against `amqp` and
/// `http`.
pub(crate) fn check(
    settings: &Effective,
    amqp: &[SocketAddr],
    http: SocketAddr,
) -> Result<(), Mistake> {
    let invalid = |name, rule: &str| Err(crate::config::invalid(settings, name, rule));
    if settings.list(HTTPS.setting).len() > 1 {
        return invalid(HTTPS.setting, "must be one address");
    }

    let mut taken: Vec<_> = amqp
        .iter()
        .map(|&address| (address, "amqp.listen"))
        .chain([(http, "http.listen")])
        .collect();
    proxies(settings)?;

    for scheme in configured(settings)?.chain([HTTPS]) {
        for address in scheme
            .addresses(settings)?
            .into_iter()
            .filter(|address| address.port() != 0)
        {
            if let Some((other, name)) = taken.iter().find(|(other, _)| overlap(address, *other)) {
                return invalid(
                    scheme.setting,
                    &format!("must use another port than {name}, which has {other}"),
                );
            }
            taken.push((address, scheme.setting));
        }
    }
    Ok(())
}

/// Returns whether two listen addresses collide: they are equal, or one is a wildcard with the
/// other's family and port.
fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let wildcard =
        a.is_ipv4() == b.is_ipv4() && (a.ip().is_unspecified() || b.ip().is_unspecified());
    a == b || (wildcard && a.port() == b.port())
}

/// Returns whether a setting spells out an IPv6 address, which is written in brackets.
fn names_ipv6(settings: &Effective, setting: &str) -> bool {
    settings.list(setting).iter().any(|text| text.contains('['))
}

pub(crate) fn bind_amqp(config: &ServeConfig) -> Result<Vec<Bound>, ExitReason> {
    let ipv6_required = !config.amqp_by_default && names_ipv6(&config.effective, "amqp.listen");
    bind(&config.amqp, Protocol::Amqp10, ipv6_required)
}

/// Binds all addresses. On a machine without IPv6, an IPv6 address is skipped unless the user
/// spelled one out.
fn bind(
    addresses: &[SocketAddr],
    protocol: Protocol,
    ipv6_required: bool,
) -> Result<Vec<Bound>, ExitReason> {
    let mut bound = Vec::new();
    for &address in addresses {
        let is_optional = address.is_ipv6() && !ipv6_required && !bound.is_empty();
        match Bound::bind(address) {
            Ok(socket) => bound.push(socket),
            Err(error) if is_optional && no_such_family(&error) => {
                tracing::info!(
                    "no IPv6 on this machine: {} is not served on {address}",
                    protocol.name()
                );
            }
            Err(error) => return Err(cannot_listen(address, protocol.name(), &error)),
        }
    }
    Ok(bound)
}

pub(crate) fn open(bound: Vec<Bound>, protocol: Protocol) -> Result<Vec<Listener>, ExitReason> {
    let open = |socket: Bound| {
        let address = socket.address();
        socket
            .listen()
            .map_err(|error| cannot_listen(address, protocol.name(), &error))
    };
    bound.into_iter().map(open).collect()
}

/// The bound listeners of [`LAYERED`].
#[derive(Default)]
pub(crate) struct Layered(Vec<(Scheme, Vec<Bound>)>);

impl Layered {
    pub(crate) fn bind(settings: &Effective) -> Result<Layered, ExitReason> {
        let mut listeners = Vec::new();
        for scheme in configured(settings)? {
            let addresses = scheme.addresses(settings)?;
            let ipv6_required = names_ipv6(settings, scheme.setting);
            let bound = bind(&addresses, scheme.protocol, ipv6_required)?;
            listeners.push((scheme, bound));
        }
        Ok(Layered(listeners))
    }

    /// Takes over the plain AMQP listeners if their connections need a handshake. Returns those
    /// that are left.
    pub(crate) fn take_amqp(
        &mut self,
        settings: &Effective,
        amqp: Vec<Bound>,
    ) -> Result<Vec<Bound>, Mistake> {
        let is_auto = is_amqp_auto(settings)?;
        if !is_auto && settings.list("proxy.trusted").is_empty() {
            return Ok(amqp);
        }
        self.0.push((if is_auto { AUTO } else { AMQP }, amqp));
        Ok(Vec::new())
    }

    /// Returns the actual addresses of each optional scheme.
    pub(crate) fn addresses(&self) -> Vec<(&'static str, Vec<SocketAddr>)> {
        let optional = self.0.iter().filter(|(scheme, _)| scheme.name != AMQP.name);
        optional
            .map(|(scheme, bound)| (scheme.name, bound.iter().map(Bound::address).collect()))
            .collect()
    }

    /// Returns these sockets and those of plain AMQP, by scheme.
    pub(crate) fn sockets<'a>(&'a self, amqp: &'a [Bound]) -> Vec<(&'static str, &'a Bound)> {
        let mut sockets = Vec::from_iter(amqp.iter().map(|socket| (AMQP.name, socket)));
        for (scheme, bound) in &self.0 {
            sockets.extend(bound.iter().map(|socket| (scheme.name, socket)));
        }
        sockets
    }

    /// Returns the actual addresses of each setting.
    pub(crate) fn settings(&self) -> Vec<(&'static str, Vec<SocketAddr>)> {
        self.0
            .iter()
            .map(|(scheme, bound)| (scheme.setting, bound.iter().map(Bound::address).collect()))
            .collect()
    }

    /// Returns the actual addresses of AMQP directly over TLS.
    pub(crate) fn amqps(&self) -> Vec<SocketAddr> {
        self.addresses()
            .into_iter()
            .filter(|(name, _)| *name == AMQPS.name)
            .flat_map(|(_, all)| all)
            .collect()
    }

    /// Returns the handshakes of each scheme of [`Layered::sockets`].
    pub(crate) fn layers(
        &self,
        settings: &Effective,
        tls: Option<&SharedServerTls>,
    ) -> Result<BTreeMap<&'static str, Layers>, Mistake> {
        let amqp = if is_amqp_auto(settings)? { AUTO } else { AMQP };
        let mut layers = BTreeMap::from([(AMQP.name, amqp.layers(settings, tls)?)]);
        for (scheme, _) in &self.0 {
            layers.insert(scheme.name, scheme.layers(settings, tls)?);
        }
        Ok(layers)
    }

    /// Starts accepting. Without listeners or relayed clients there is no thread to start.
    pub(crate) fn start(
        self,
        settings: &Effective,
        tls: Option<&SharedServerTls>,
        admission: Admission,
        connections: usize,
        host: Arc<impl Host>,
    ) -> Result<Option<Handshaker>, ExitReason> {
        let mut listeners = Vec::new();
        for (scheme, bound) in self.0 {
            let layers = scheme.layers(settings, tls)?;
            for listener in open(bound, scheme.protocol)? {
                listeners.push((listener, layers.clone()));
            }
        }
        if listeners.is_empty() && !crate::replica::is_configured(settings) {
            return Ok(None);
        }

        let limits = handshake_limits(settings, connections);
        Handshaker::start(listeners, admission, limits, host)
            .map(Some)
            .map_err(|error| ExitReason::system("start the handshake thread", &error))
    }
}

pub(crate) fn handshake_limits(settings: &Effective, connections: usize) -> HandshakeLimits {
    let handshakes = settings.number("limits.max_handshakes") as usize;
    let timeout = Duration::from_millis(settings.number("limits.handshake_timeout_ms"));
    HandshakeLimits::new(connections, handshakes, timeout)
}

/// Returns the addresses of the optional listeners that serve AMQP 1.0.
pub(crate) fn layered_amqp_addresses(settings: &Effective) -> Result<Vec<SocketAddr>, Mistake> {
    let mut addresses = Vec::new();
    for scheme in configured(settings)? {
        if scheme.protocol == Protocol::Amqp10 || scheme.detects_protocol {
            addresses.extend(scheme.addresses(settings)?);
        }
    }
    Ok(addresses)
}

fn websocket_options(settings: &Effective, protocol: Protocol) -> WebSocketOptions {
    // The second name comes from a draft of the AMQP binding, and clients still offer it.
    let mut options = WebSocketOptions::new(&["amqp", "AMQPWSB10"]);
    if protocol == Protocol::Stomp {
        options.subprotocols = &["v12.stomp", "v11.stomp", "v10.stomp", "stomp"];
        options.text_frames = true;
    }

    options.protocol = protocol.name();
    options.allowed_origins = settings.list("websocket.allowed_origins").to_vec();
    options.max_message_bytes = settings.number("websocket.max_message_bytes") as usize;
    // A client may put its login and its open frame in one message.
    options.max_message_before_login_bytes =
        2 * settings.number("limits.max_frame_before_open_bytes") as usize;
    options
}

/// Like [`open_http`], if HTTPS is configured.
pub(crate) fn open_https(
    settings: &Effective,
) -> Result<Option<(TcpListener, SocketAddr)>, ExitReason> {
    HTTPS
        .addresses(settings)?
        .first()
        .copied()
        .map(open_http)
        .transpose()
}

/// Returns the HTTP listener and its address with the actual port.
pub(crate) fn open_http(address: SocketAddr) -> Result<(TcpListener, SocketAddr), ExitReason> {
    let socket = Bound::bind(address).map_err(|error| cannot_listen(address, "HTTP", &error))?;
    let address = socket.address();
    let listener = socket
        .open()
        .map_err(|error| cannot_listen(address, "HTTP", &error))?;
    Ok((listener, address))
}

fn no_such_family(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let errno = error.raw_os_error();
    error.kind() == io::ErrorKind::AddrNotAvailable
        || errno == Some(Errno::AFNOSUPPORT.raw_os_error())
}

pub(crate) fn cannot_listen(address: SocketAddr, what: &str, error: &io::Error) -> ExitReason {
    let why = match error.kind() {
        io::ErrorKind::AddrInUse => "the port is in use".to_string(),
        _ => error.to_string(),
    };
    ExitReason::Listen(format!(
        "cannot listen on {address} for {what}: {why}; stop what listens there, or choose another port (0 picks a free one)"
    ))
}
