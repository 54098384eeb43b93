//! Outgoing connections. Each attempt has its own thread, because resolving a name and reading PEM
//! files block.

use crate::connection::{Slot, Socket};
use crate::handshake::NODE_PREAMBLE;
use crate::mailbox::{Mailbox, Post};
use crate::transport::{Tcp, Transport, endpoint, is_transient};
use mio::{Events, Interest, Poll, Token};
use packhorse_broker::{DialTls, Encryption, Endpoint, HostPort};
use packhorse_tls::rustls::pki_types::ServerName;
use packhorse_tls::rustls::{ClientConfig, ClientConnection};
use packhorse_tls::{ClientOptions, Session, explain, peers, server_name};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Time for an attempt, divided among the host's addresses.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum time for one address.
const MIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of an attempt, on its way to the shard that asked for it.
pub struct Dialed {
    pub(crate) token: u64,
    pub(crate) result: Result<Socket, String>,
}

type Tls = (Arc<ClientConfig>, ServerName<'static>);

/// Starts an attempt, whose result is posted to `mailbox` exactly once.
pub(crate) fn start(
    token: u64,
    address: HostPort,
    tls: Option<Box<DialTls>>,
    encryption: Encryption,
    slot: Result<Slot, String>,
    mailbox: Arc<Mailbox>,
) {
    let finish = move |result| mailbox.post(Post::Dialed(Box::new(Dialed { token, result })));
    let fail = finish.clone();
    let attempt = move || {
        let result = catch_unwind(AssertUnwindSafe(|| {
            dial(&address, tls.as_deref(), encryption, slot?)
        }));
        finish(
            result
                .unwrap_or_else(|_| Err("an internal error ended the attempt; see the log".into())),
        );
    };

    if let Err(error) = std::thread::Builder::new()
        .name("dial".into())
        .spawn(attempt)
    {
        fail(Err(format!("cannot start a thread: {error}")));
    }
}

fn dial(
    HostPort { host, port, .. }: &HostPort,
    tls: Option<&DialTls>,
    encryption: Encryption,
    slot: Slot,
) -> Result<Socket, String> {
    let tls = tls
        .map(|files| load(files, host))
        .transpose()
        .map_err(|error| error.to_string())?;
    let addresses = (host.as_str(), *port)
        .to_socket_addrs()
        .map_err(|error| format!("cannot resolve {host}: {error}"))?;

    let timeout = (TIMEOUT / addresses.len().max(1) as u32).max(MIN_TIMEOUT);
    let mut failures = Vec::new();
    for address in addresses {
        match connect(address, tls.clone(), encryption, timeout) {
            Ok((transport, endpoint)) => {
                return Ok(Socket {
                    transport,
                    endpoint,
                    slot,
                });
            }
            Err(error) => failures.push(format!("{address}: {}", explain(&error))),
        }
    }
    Err(format!("cannot connect to {}", failures.join("; ")))
}

fn load(files: &DialTls, host: &str) -> Result<Tls, packhorse_tls::Error> {
    let options = ClientOptions {
        ca_file: files.ca_file.as_ref().map(Into::into),
        cert_file: files.cert_file.as_ref().map(Into::into),
        key_file: files.key_file.as_ref().map(Into::into),
        ..ClientOptions::default()
    };
    Ok((options.load()?, server_name(host)?))
}

fn connect(
    address: SocketAddr,
    mut tls: Option<Tls>,
    encryption: Encryption,
    timeout: Duration,
) -> io::Result<(Transport, Endpoint)> {
    let deadline = Instant::now() + timeout;
    let (mut stream, mut endpoint) = open(address, timeout)?;

    let mut needs_binding = false;
    if tls.is_none() && encryption.is_required(endpoint.loopback) {
        if ask_for_node_tls(&mut stream, timeout)? {
            let config = peers::connector().map_err(io::Error::other)?;
            tls = Some((config, ServerName::from(address.ip())));
            needs_binding = true;
        } else {
            // The login proves nothing on a plain connection, but it finds out what the peer is.
            (stream, endpoint) = open(address, timeout)?;
        }
    }

    stream.set_nonblocking(true)?;
    let mut stream = mio::net::TcpStream::from_std(stream);
    let Some(tls) = tls else {
        return Ok((Transport::Tcp(Tcp::new(stream)), endpoint));
    };

    let session = handshake(&mut stream, tls, deadline)?;
    if needs_binding {
        endpoint.binding = Some(Box::new(session.binding()?));
    }
    Ok((
        Transport::Tls(Tcp::new(stream), Box::new(session)),
        endpoint,
    ))
}

fn open(address: SocketAddr, timeout: Duration) -> io::Result<(TcpStream, Endpoint)> {
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    let local = stream.local_addr()?;

    // If nothing listens on a local port, the system can pick it as the source and connect the
    // socket to itself.
    if local == address {
        socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
        return Err(ErrorKind::ConnectionRefused.into());
    }
    Ok((stream, endpoint(address, local)))
}

/// Returns whether the peer agrees to TLS without certificates. A broker that is in no cluster, or is
/// too old, answers with the header of its protocol instead.
fn ask_for_node_tls(stream: &mut TcpStream, timeout: Duration) -> io::Result<bool> {
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(&NODE_PREAMBLE)?;

    let mut answer = [0; NODE_PREAMBLE.len()];
    let Err(error) = stream.read_exact(&mut answer) else {
        return Ok(answer == NODE_PREAMBLE);
    };
    let text = match error.kind() {
        ErrorKind::WouldBlock => "the TLS handshake timed out",
        ErrorKind::UnexpectedEof => "the peer closed the connection",
        _ => return Err(error),
    };
    Err(io::Error::other(text))
}

fn handshake(
    stream: &mut mio::net::TcpStream,
    (config, name): Tls,
    deadline: Instant,
) -> io::Result<Session> {
    let mut session = Session::new(ClientConnection::new(config, name).map_err(io::Error::other)?);
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(1);
    poll.registry()
        .register(stream, Token(0), Interest::READABLE | Interest::WRITABLE)?;

    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        match poll
            .poll(&mut events, Some(left))
            .and_then(|()| session.handshake(stream))
        {
            Ok(()) => {
                poll.registry().deregister(stream)?;
                return Ok(session);
            }
            Err(error) if is_transient(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::new(
        ErrorKind::TimedOut,
        "the TLS handshake timed out",
    ))
}
