//! Passes the clients of a follower to the leader, byte for byte. TLS ends at the leader.
//!
//! The leader connects each relay to its own listener. That would make every client look local, so
//! the listener first takes the client's real [`Origin`], and no byte is passed on before it has.
//! Relays have their own thread, so that clients delay no heartbeat.

mod framing;
mod pacing;

pub(crate) use pacing::Pacer;

use crate::local::Local;
use crate::lock;
use crate::members::MemberAddress;
use crate::transport::Stream;
use crate::transport::connection::unexpected;
use crate::transport::handshake::{Preamble, Purpose};
use crate::transport::server::{self, Eviction};
use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::struct_codec;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The relays that a follower opens at once. With more, those of four followers could exceed the
/// leader's limit on handshakes, and evict each other and Raft's connections.
const MAX_OPENINGS: usize = server::MAX_HANDSHAKES / 5;
const BUFFER_BYTES: usize = 32 << 10;
/// The pause before the leader is tried again, and after a failed accept.
const RETRY: Duration = Duration::from_millis(50);
/// How long the leader's listener may take to accept a relay.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the other direction of a relay may go on after the client's has ended, or the reverse.
const LINGER: Duration = Duration::from_secs(10);
/// The scheme of the management API, whose relays are not framed.
const HTTP: &str = "http";

const ACCEPTED: u8 = 1;
const NOT_SERVING: u8 = 2;
const NO_SUCH_LISTENER: u8 = 3;
const TOO_MANY: u8 = 4;

/// A client's connection as the member that it has reached sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that it has connected to.
    pub local: SocketAddr,
    /// The member has ended the client's TLS, as it does for the management API.
    pub is_encrypted: bool,
}

/// The first message of a relay.
pub(crate) struct Header {
    /// The name of the member that relays.
    member: String,
    /// The kind of listener, such as `amqps`.
    scheme: String,
    peer: String,
    local: String,
    is_encrypted: bool,
}
struct_codec!(Header {
    member,
    scheme,
    peer,
    local,
    is_encrypted
});

impl Header {
    fn origin(&self) -> Option<Origin> {
        Some(Origin {
            peer: self.peer.parse().ok()?,
            local: self.local.parse().ok()?,
            is_encrypted: self.is_encrypted,
        })
    }
}

/// The member that serves clients.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Target {
    pub(crate) member: MemberAddress,
    pub(crate) term: u64,
}

struct Announced {
    origin: Origin,
    taken: oneshot::Sender<()>,
}

pub(crate) struct Relays {
    runtime: Handle,
    /// Dropping it ends the thread and all relays.
    stop: Mutex<Option<oneshot::Sender<()>>>,
    slots: Arc<Semaphore>,
    openings: Semaphore,
    target: watch::Sender<Option<Target>>,
    /// This member's listeners, by scheme, once it serves.
    listeners: Mutex<Vec<(&'static str, SocketAddr)>>,
    /// The connections to those listeners that have yet to be accepted, by their source address.
    announced: Mutex<BTreeMap<SocketAddr, Announced>>,
    /// The source addresses of those that end because their follower has, and not their client.
    interrupted: Mutex<BTreeSet<SocketAddr>>,
    /// The members that have stopped answering.
    silent: watch::Sender<BTreeSet<String>>,
}

/// Accepts clients for the leader until it is dropped.
pub struct Relaying {
    _tasks: JoinSet<()>,
}

impl Relays {
    pub(crate) fn start(max_relays: usize) -> io::Result<Relays> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .build()?;
        let handle = runtime.handle().clone();

        let (stop, stopped) = oneshot::channel::<()>();
        std::thread::Builder::new()
            .name("replica-relay".into())
            .spawn(move || {
                let _ = runtime.block_on(stopped);
                runtime.shutdown_background();
            })?;

        Ok(Relays {
            runtime: handle,
            stop: Mutex::new(Some(stop)),
            slots: Arc::new(Semaphore::new(max_relays)),
            openings: Semaphore::new(MAX_OPENINGS),
            target: watch::Sender::default(),
            listeners: Mutex::default(),
            announced: Mutex::default(),
            interrupted: Mutex::default(),
            silent: watch::Sender::default(),
        })
    }

    pub(crate) fn stop(&self) {
        lock(&self.stop).take();
    }

    /// Closes the relays to any other target. Returns whether the target has changed.
    pub(crate) fn set_target(&self, target: Option<Target>) -> bool {
        self.target.send_if_modified(|present| {
            let is_new = *present != target;
            *present = target;
            is_new
        })
    }

    /// Ends the relays of a member that has stopped answering. A member without power closes none, and
    /// its clients would be blamed for their silence.
    pub(crate) fn set_silent(&self, member: &str, is_silent: bool) {
        self.silent.send_if_modified(|silent| {
            if is_silent {
                silent.insert(member.into())
            } else {
                silent.remove(member)
            }
        });
    }

    /// Waits until a member stops answering. One that is silent already has to answer first, because
    /// its new relay shows that it runs.
    async fn await_silence(&self, member: &str) {
        let mut silent = self.silent.subscribe();
        let _ = silent.wait_for(|names| !names.contains(member)).await;
        let _ = silent.wait_for(|names| names.contains(member)).await;
    }

    pub(crate) fn set_listeners(&self, listeners: Vec<(&'static str, SocketAddr)>) {
        *lock(&self.listeners) = listeners;
    }

    pub(crate) fn take_origin(&self, source: SocketAddr) -> Option<Origin> {
        let announced = lock(&self.announced).remove(&source)?;
        // The relay may have ended meanwhile.
        let _ = announced.taken.send(());
        Some(announced.origin)
    }

    fn interrupt(&self, source: SocketAddr) {
        lock(&self.interrupted).insert(source);
    }

    pub(crate) fn is_interrupted(&self, source: SocketAddr) -> bool {
        lock(&self.interrupted).contains(&source)
    }

    pub(crate) fn relay_clients(
        &self,
        local: &Arc<Local>,
        listeners: Vec<(&'static str, std::net::TcpListener)>,
    ) -> io::Result<Relaying> {
        let _entered = self.runtime.enter();
        let mut tasks = JoinSet::new();
        for (scheme, listener) in listeners {
            listener.set_nonblocking(true)?;
            let listener = TcpListener::from_std(listener)?;
            tasks.spawn(accept_clients(Arc::clone(local), scheme, listener));
        }
        Ok(Relaying { _tasks: tasks })
    }

    /// Takes over a follower's connection after its preamble.
    pub(crate) fn accept(
        &self,
        local: &Arc<Local>,
        socket: TcpStream,
        peer: SocketAddr,
        preamble: Preamble,
        mut eviction: Eviction,
    ) {
        let Ok(socket) = socket.into_std() else {
            return;
        };

        let local = Arc::clone(local);
        self.runtime.spawn(async move {
            let accept = async {
                let socket = TcpStream::from_std(socket)?;
                let mut stream = local.credentials.accept(socket, preamble).await?;
                let header = read_header(&mut stream).await?;
                Ok((stream, header))
            };

            if let Some((stream, header)) = server::limit(&local, peer, &mut eviction, accept).await
            {
                drop(eviction);
                // The client sees any error as the end of its connection.
                let _ = serve_relay(&local, stream, &header).await;
            }
        });
    }
}

async fn accept_clients(local: Arc<Local>, scheme: &'static str, listener: TcpListener) {
    loop {
        let Ok((client, peer)) = listener.accept().await else {
            sleep(RETRY).await;
            continue;
        };
        let Ok(slot) = Arc::clone(&local.relays.slots).try_acquire_owned() else {
            continue;
        };

        let local = Arc::clone(&local);
        tokio::spawn(async move {
            let _ = relay_client(&local, scheme, client, peer).await;
            drop(slot);
        });
    }
}

async fn relay_client(
    local: &Local,
    scheme: &str,
    mut client: TcpStream,
    peer: SocketAddr,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    let origin = Origin {
        peer,
        local: client.local_addr()?,
        is_encrypted: false,
    };
    let (leader, target) = open(local, scheme, origin).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_leader, mut to_leader) = tokio::io::split(leader);

    let pacer = local.peers.pacer(&target.member.name);
    let inbound = async {
        let _ = framing::send(&mut from_client, &mut to_leader, &pacer).await;
    };
    let outbound = framing::pass_back(&mut from_leader, &mut to_client, None);

    // That also frees the client from a leader that is paused.
    tokio::select! {
        () = run_both(inbound, outbound) => {}
        () = leader_changed(local, &target) => {}
    }
    Ok(())
}

/// Runs both directions of a relay. Once one has ended, the other has a limited time.
async fn run_both(inbound: impl Future<Output = ()>, outbound: impl Future<Output = ()>) {
    let mut inbound = pin!(inbound);
    let mut outbound = pin!(outbound);
    let _ = tokio::select! {
        () = &mut inbound => timeout(LINGER, outbound).await,
        () = &mut outbound => timeout(LINGER, inbound).await,
    };
}

async fn leader_changed(local: &Local, target: &Target) {
    let mut targets = local.relays.target.subscribe();
    let _ = targets
        .wait_for(|present| present.as_ref() != Some(target))
        .await;
}

/// Connects to a listener of the leader. It waits a few seconds for one, as during a take-over.
pub(crate) async fn open(
    local: &Local,
    scheme: &str,
    origin: Origin,
) -> io::Result<(Box<dyn Stream>, Target)> {
    let attempts = async {
        loop {
            let mut targets = local.relays.target.subscribe();
            let target = targets.wait_for(Option::is_some).await;
            let target = target.map(|target| target.clone().expect("it is some"));
            let target = target.map_err(io::Error::other)?;

            let answer = tokio::select! {
                answer = try_open(local, &target, scheme, origin) => answer,
                () = leader_changed(local, &target) => continue,
            };
            match answer {
                Ok((ACCEPTED, stream)) => return Ok((stream, target)),
                Ok((NOT_SERVING, _)) | Err(_) => sleep(RETRY).await,
                Ok((refusal, _)) => return Err(report_refusal(local, &target, scheme, refusal)),
            }
        }
    };

    tokio::select! {
        opened = attempts => opened,
        () = wait_for_election(local, scheme) => {
            Err(io::Error::new(ErrorKind::TimedOut, "no member leads"))
        }
    }
}

/// Returns when a client has waited long enough for a leader. Some clients pause for long after a
/// close during their handshake, so they are kept while a majority is present to elect one.
async fn wait_for_election(local: &Local, scheme: &str) {
    let deadline = Instant::now() + local.timing.election_wait();
    sleep(local.timing.client_wait()).await;

    while scheme != HTTP && local.peers.has_majority() && Instant::now() < deadline {
        sleep(RETRY).await;
    }
}

fn report_refusal(local: &Local, target: &Target, scheme: &str, refusal: u8) -> io::Error {
    let leader = &target.member.name;
    let text = if refusal == NO_SUCH_LISTENER {
        format!(
            "the leader, member {leader}, has no listener for {scheme}; give all members the same listeners"
        )
    } else {
        format!(
            "the leader, member {leader}, takes no more relayed clients; raise its amqp.max_connections or its open file limit"
        )
    };

    if local.may_warn() {
        tracing::warn!("closed a client: {text}");
    }
    io::Error::other(text)
}

async fn try_open(
    local: &Local,
    target: &Target,
    scheme: &str,
    origin: Origin,
) -> io::Result<(u8, Box<dyn Stream>)> {
    let _opening = local.relays.openings.acquire().await;
    let dialed = local.credentials.dial(&target.member, Purpose::Relay).await;
    let mut stream = dialed.map_err(io::Error::other)?;

    let header = Header {
        member: local.options.name.clone(),
        scheme: scheme.into(),
        peer: origin.peer.to_string(),
        local: origin.local.to_string(),
        is_encrypted: origin.is_encrypted,
    };
    let header = header.to_bytes();
    let length = u8::try_from(header.len()).map_err(io::Error::other)?;
    stream.write_all(&[&[length], &header[..]].concat()).await?;
    stream.flush().await?;

    Ok((stream.read_u8().await?, stream))
}

async fn read_header(stream: &mut Box<dyn Stream>) -> io::Result<Header> {
    let mut header = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut header).await?;
    Header::from_bytes(header.into()).ok_or_else(unexpected)
}

async fn serve_relay(
    local: &Local,
    mut stream: Box<dyn Stream>,
    header: &Header,
) -> io::Result<()> {
    let origin = header.origin().ok_or_else(unexpected)?;
    let relays = &local.relays;
    let slot = relays.slots.try_acquire();

    let listeners = lock(&relays.listeners).clone();
    let listener = listeners
        .iter()
        .find(|(scheme, _)| *scheme == header.scheme);
    let connected = match listener {
        _ if local.with(|state| state.serves().is_none()) => Err(NOT_SERVING),
        _ if slot.is_err() => Err(TOO_MANY),
        Some((_, address)) => connect(relays, *address, origin).await.or(Err(NOT_SERVING)),
        None => Err(NO_SUCH_LISTENER),
    };

    let answer = connected
        .as_ref()
        .map_or_else(|refusal| *refusal, |_| ACCEPTED);
    stream.write_u8(answer).await?;
    stream.flush().await?;

    let Ok(own) = connected else {
        return Ok(());
    };

    let pacer = local.peers.pacer(&header.member);
    if header.scheme == HTTP {
        return pass_to_api(stream, own, &pacer).await;
    }
    pass_to_broker(relays, &header.member, stream, own, &pacer).await
}

/// Joins a follower's relay with the connection to this member's management API.
async fn pass_to_api(
    follower: Box<dyn Stream>,
    mut api: TcpStream,
    pacer: &Pacer,
) -> io::Result<()> {
    let (mut from_follower, mut to_follower) = tokio::io::split(follower);
    let (mut from_api, mut to_api) = api.split();

    let requests = async {
        tokio::io::copy(&mut from_follower, &mut to_api).await?;
        to_api.shutdown().await
    };
    let responses = framing::pass_responses(&mut from_api, &mut to_follower, pacer);
    tokio::try_join!(requests, responses)?;
    Ok(())
}

/// Joins a follower's relay with the connection to this member's listener.
async fn pass_to_broker(
    relays: &Relays,
    follower: &str,
    stream: Box<dyn Stream>,
    mut broker: TcpStream,
    pacer: &Pacer,
) -> io::Result<()> {
    let source = broker.local_addr()?;
    tokio::select! {
        () = exchange_bytes(relays, source, stream, &mut broker, pacer) => {}
        () = relays.await_silence(follower) => relays.interrupt(source),
    }

    // The broker may not be reading the connection. It asks for the cause when it sees the end.
    if relays.is_interrupted(source) {
        let _ = broker.shutdown().await;
        let _ = tokio::io::copy(&mut broker, &mut tokio::io::sink()).await;
        lock(&relays.interrupted).remove(&source);
    }
    Ok(())
}

async fn exchange_bytes(
    relays: &Relays,
    source: SocketAddr,
    follower: Box<dyn Stream>,
    broker: &mut TcpStream,
    pacer: &Pacer,
) {
    let (mut from_follower, mut to_follower) = tokio::io::split(follower);
    let (mut from_broker, mut to_broker) = broker.split();

    let inbound = async {
        let end = framing::receive(&mut from_follower, &mut to_broker).await;
        if end.is_err() {
            relays.interrupt(source);
        }
        let _ = to_broker.shutdown().await;
    };
    let outbound = framing::pass_back(&mut from_broker, &mut to_follower, Some(pacer));
    run_both(inbound, outbound).await;
}

/// Connects to one of this member's listeners, and waits until that has taken the origin.
async fn connect(
    relays: &Relays,
    mut listener: SocketAddr,
    origin: Origin,
) -> io::Result<TcpStream> {
    let (socket, loopback) = match listener {
        SocketAddr::V4(_) => (TcpSocket::new_v4()?, IpAddr::from(Ipv4Addr::LOCALHOST)),
        SocketAddr::V6(_) => (TcpSocket::new_v6()?, IpAddr::from(Ipv6Addr::LOCALHOST)),
    };
    if listener.ip().is_unspecified() {
        listener.set_ip(loopback);
    }

    // Binding first tells the source address before the listener can see it.
    socket.bind(SocketAddr::new(listener.ip(), 0))?;
    let source = socket.local_addr()?;
    let (taken, is_taken) = oneshot::channel();
    lock(&relays.announced).insert(source, Announced { origin, taken });

    let accepted = async {
        let stream = socket.connect(listener).await?;
        stream.set_nodelay(true)?;
        is_taken.await.map_err(io::Error::other)?;
        Ok(stream)
    };
    let accepted = timeout(ACCEPT_TIMEOUT, accepted).await;
    if !matches!(accepted, Ok(Ok(_))) {
        lock(&relays.announced).remove(&source);
    }
    accepted?
}
