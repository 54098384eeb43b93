//! The handshakes of one accepted connection: the PROXY header, TLS, then WebSocket.

use crate::accept::Incoming;
use crate::connection::{Slot, Socket};
use crate::proxy::{self, TrustedProxies};
use crate::transport::{Tcp, Transport, WebSocket};
use crate::upgrade::{WebSocketOptions, upgrade};
use packhorse_broker::{Endpoint, GREETING_BYTES, Greeting, Protocol, Security};
use packhorse_tls::rustls::ServerConnection;
use packhorse_tls::{Session, SharedServerTls, explain, peer_identity, peers};
use std::io::{self, IoSlice, Read, Write};
use std::sync::Arc;

/// Maximum input during a TLS handshake. A hello and a long certificate chain need about half of
/// it.
const MAX_TLS_BYTES: usize = 24 << 10;

/// With these bytes a node of the cluster asks a plain listener for TLS without certificates. The
/// listener agrees by echoing them.
pub(crate) const NODE_PREAMBLE: [u8; 8] = *b"phNODE\x00\x01";

/// What a listener runs between TCP and the protocol.
#[derive(Clone, Default)]
pub struct Layers {
    /// TLS, with the configuration that is current when a connection arrives.
    pub tls: Option<SharedServerTls>,
    /// Bytes that a client may send before TLS, and that are echoed if it does.
    pub tls_preamble: Option<[u8; 8]>,
    /// WebSocket.
    pub websocket: Option<Arc<WebSocketOptions>>,
    /// WebSocket applies only to clients that begin with an HTTP request.
    pub detect_websocket: bool,
    /// The protocol above these layers.
    pub protocol: Protocol,
    /// The peers that may begin with a PROXY header.
    pub proxies: TrustedProxies,
    /// If set, the client's first byte chooses the protocol. The value has the rules for STOMP over
    /// WebSocket, which apply unless the client offers a subprotocol of `websocket`.
    pub detect_protocol: Option<Arc<WebSocketOptions>>,
}

impl Layers {
    /// Returns whether these layers let AMQP through without TLS or WebSocket.
    fn serves_plain_amqp(&self) -> bool {
        let is_amqp = self.protocol == Protocol::Amqp10 && self.websocket.is_none();
        self.tls.is_none() && (is_amqp || self.detect_protocol.is_some())
    }
}

pub(crate) struct Handshake {
    pub(crate) transport: Transport,
    pub(crate) endpoint: Endpoint,
    /// The index of the listener.
    pub(crate) listener: usize,
    /// The protocol that the client speaks in place of TLS or WebSocket.
    pub(crate) foreign: Option<Greeting>,
    slot: Slot,
    /// `tls_preamble` and `detect_websocket` are cleared once the first bytes have shown what the
    /// client uses.
    layers: Layers,
    may_send_proxy_header: bool,
    may_send_node_preamble: bool,
    /// The TLS of a peer that has sent [`NODE_PREAMBLE`]. It joins the transport when it is complete.
    node_session: Option<Box<Session>>,
    tls_bytes: usize,
    request: Vec<u8>,
}

impl Handshake {
    pub(crate) fn new(
        incoming: Incoming,
        slot: Slot,
        layers: Layers,
        is_clustered: bool,
    ) -> io::Result<Handshake> {
        let Incoming {
            tcp,
            endpoint,
            listener,
            peer,
        } = incoming;
        let may_send_proxy_header = layers.proxies.contains(peer.ip());

        let transport = match &layers.tls {
            Some(tls) => {
                let connection =
                    ServerConnection::new(tls.current().config).map_err(io::Error::other)?;
                Transport::Tls(tcp, Box::new(Session::new(connection)))
            }
            None => Transport::Tcp(tcp),
        };

        Ok(Handshake {
            transport,
            endpoint,
            listener,
            foreign: None,
            slot,
            may_send_proxy_header,
            may_send_node_preamble: is_clustered && layers.serves_plain_amqp(),
            node_session: None,
            layers,
            tls_bytes: 0,
            request: Vec::new(),
        })
    }

    /// Continues as far as the socket allows. `WouldBlock` means that the handshakes are not
    /// complete.
    pub(crate) fn advance(&mut self) -> io::Result<()> {
        self.read_proxy_header()?;
        self.advance_node_tls()?;
        self.advance_tls()?;
        self.detect_protocol()?;
        self.upgrade_to_websocket()
    }

    fn read_proxy_header(&mut self) -> io::Result<()> {
        if self.may_send_proxy_header
            && let Transport::Tcp(tcp) | Transport::Tls(tcp, _) = &mut self.transport
        {
            proxy::read_header(tcp, &mut self.endpoint)?;
            self.may_send_proxy_header = false;
        }
        Ok(())
    }

    fn advance_node_tls(&mut self) -> io::Result<()> {
        let Transport::Tcp(tcp) = &mut self.transport else {
            return Ok(());
        };

        if self.may_send_node_preamble && echo_preamble(tcp, NODE_PREAMBLE)? {
            let config = peers::acceptor().map_err(io::Error::other)?;
            let connection = ServerConnection::new(config).map_err(io::Error::other)?;
            self.node_session = Some(Box::new(Session::new(connection)));
            // Nodes speak AMQP directly, whatever else the listener serves.
            self.layers = Layers::default();
        }
        self.may_send_node_preamble = false;

        if let Some(session) = &mut self.node_session {
            session.handshake(&mut Metered {
                tcp,
                received: &mut self.tls_bytes,
            })?;
            self.endpoint.binding = Some(Box::new(session.binding()?));
        }
        Ok(())
    }

    fn advance_tls(&mut self) -> io::Result<()> {
        let Transport::Tls(tcp, session) = &mut self.transport else {
            return Ok(());
        };

        if let Some(preamble) = self.layers.tls_preamble {
            echo_preamble(tcp, preamble)?;
            self.layers.tls_preamble = None;
        }

        // If the client speaks something other than TLS, its first bytes explain the failure later.
        if self.tls_bytes == 0 {
            let mut start = [0; GREETING_BYTES];
            let length = tcp.peek(&mut start)?;
            self.foreign =
                Greeting::detect(&start[..length]).filter(|greeting| *greeting != Greeting::Tls);
        }

        session.handshake(&mut Metered {
            tcp,
            received: &mut self.tls_bytes,
        })?;
        Ok(())
    }

    /// Chooses WebSocket and the protocol from the client's first bytes, if the listener allows
    /// several.
    fn detect_protocol(&mut self) -> io::Result<()> {
        if !self.layers.detect_websocket {
            return Ok(());
        }

        let mut start = [0; 4];
        let length = self.peek(&mut start)?;
        let is_http = length > 0 && b"GET ".starts_with(&start[..length]);
        if !is_http {
            self.layers.websocket = None;
        }
        if self.layers.detect_protocol.is_some() {
            self.layers.protocol = protocol_of(&start[..length]);
        }
        self.layers.detect_websocket = false;
        Ok(())
    }

    fn upgrade_to_websocket(&mut self) -> io::Result<()> {
        let Some(options) = &mut self.layers.websocket else {
            return Ok(());
        };

        let stomp_options = self.layers.detect_protocol.as_ref();
        let chosen = upgrade(
            &mut self.transport,
            &mut self.request,
            &mut self.foreign,
            options,
            stomp_options,
            self.endpoint.loopback,
        )?;
        let is_stomp_fallback = !Arc::ptr_eq(&chosen, options);
        if is_stomp_fallback {
            *options = chosen;
            self.layers.protocol = Protocol::Stomp;
        }
        Ok(())
    }

    /// Describes an error of [`Handshake::advance`].
    pub(crate) fn explain(&self, error: &io::Error) -> String {
        let failed_in_tls = self.tls_bytes > 0 && self.request.is_empty();
        let greeting = match self.foreign {
            Some(greeting) if failed_in_tls => greeting,
            _ => return explain(error),
        };

        let layer = if self.layers.websocket.is_some() && !self.layers.detect_websocket {
            "WebSocket and "
        } else {
            ""
        };
        let served = format!("{} over {layer}TLS", self.layers.protocol.name());
        format!("the peer does not speak TLS: {}", greeting.explain(&served))
    }

    /// Copies the first bytes that have arrived above TLS.
    fn peek(&mut self, start: &mut [u8]) -> io::Result<usize> {
        match &mut self.transport {
            Transport::Tls(tcp, session) => session.peek(
                &mut Metered {
                    tcp,
                    received: &mut self.tls_bytes,
                },
                start,
            ),
            Transport::Tcp(tcp) => tcp.peek(start),
            Transport::WebSocket(_) => unreachable!("the upgrade comes later"),
        }
    }

    /// Returns whether the peer has sent nothing, as with a load balancer's health check.
    pub(crate) fn is_silent(&self) -> bool {
        self.tls_bytes == 0 && self.request.is_empty()
    }

    /// Returns the connection, after `advance` has succeeded.
    pub(crate) fn finish(self) -> (Socket, Security) {
        let Handshake {
            mut transport,
            endpoint,
            slot,
            layers,
            request,
            node_session,
            ..
        } = self;

        let mut security = match &transport {
            Transport::Tls(_, session) => Security::tls(peer_identity(session.state())),
            _ => Security::default(),
        };
        security.protocol = layers.protocol;

        // This TLS has not authenticated the broker, so `security` must not admit passwords for it.
        transport = match (transport, node_session) {
            (Transport::Tcp(tcp), Some(session)) => Transport::Tls(tcp, session),
            (transport, _) => transport,
        };

        if let Some(options) = layers.websocket {
            security.websocket = true;
            transport =
                Transport::WebSocket(Box::new(WebSocket::new(transport, request, &options)));
        }

        let socket = Socket {
            transport,
            endpoint,
            slot,
        };
        (socket, security)
    }
}

/// Guesses the protocol from the first byte. OpenWire begins with a small length, and STOMP with
/// its command or a line end. Anything else goes to the AMQP front end, which tells the remaining
/// protocols apart.
fn protocol_of(start: &[u8]) -> Protocol {
    match start.first().map(u8::to_ascii_uppercase) {
        Some(0) => Protocol::OpenWire,
        Some(b'C' | b'S' | b'\r' | b'\n') => Protocol::Stomp,
        _ => Protocol::Amqp10,
    }
}

/// Consumes and echoes `preamble` if the input starts with it, and returns whether it does.
/// `WouldBlock` means that this is not known yet.
fn echo_preamble(tcp: &mut Tcp, preamble: [u8; 8]) -> io::Result<bool> {
    let mut start = [0; 8];
    let length = tcp.peek(&mut start)?;
    if length == 0 || start[..length] != preamble[..length] {
        return Ok(false);
    }
    if length < preamble.len() {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    tcp.read_exact(&mut start)?;
    tcp.write_all(&preamble)?;
    Ok(true)
}

/// A socket that fails after [`MAX_TLS_BYTES`] of input.
struct Metered<'a> {
    tcp: &'a mut Tcp,
    received: &'a mut usize,
}

impl Read for Metered<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let allowed = buffer.len().min(MAX_TLS_BYTES - *self.received);
        if allowed == 0 {
            return Err(io::Error::other(format!(
                "a TLS handshake must be at most {MAX_TLS_BYTES} bytes"
            )));
        }

        let length = self.tcp.read(&mut buffer[..allowed])?;
        *self.received += length;
        Ok(length)
    }
}

impl Write for Metered<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.tcp.write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.tcp.write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
