//! The end of a relay at the member that the client has reached.

use super::{
    ACCEPTED, HTTP, Header, LINGER, NO_SUCH_LISTENER, NOT_SERVING, Origin, Target, framing,
};
use crate::local::Local;
use crate::transport::Stream;
use crate::transport::handshake::Purpose;
use crate::transport::socket::SharedSocket;
use packhorse_consensus::codec::Codec;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The pause before the leader is tried again, and after a failed accept.
const RETRY: Duration = Duration::from_millis(50);
/// How long the last bytes of a client that has failed may take to reach the leader.
const FAILED_CLIENT_LINGER: Duration = Duration::from_millis(500);

/// Accepts clients for the leader until it is dropped.
pub struct Relaying {
    _tasks: JoinSet<()>,
}

/// A relay's connection to the leader.
pub(crate) struct Upstream {
    pub(crate) stream: Box<dyn Stream>,
    socket: SharedSocket,
}

pub(crate) fn relay_clients(
    local: &Arc<Local>,
    listeners: Vec<(&'static str, std::net::TcpListener)>,
) -> io::Result<Relaying> {
    let _entered = local.relays.runtime.enter();
    let mut tasks = JoinSet::new();
    for (scheme, listener) in listeners {
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        tasks.spawn(accept_clients(Arc::clone(local), scheme, listener));
    }
    Ok(Relaying { _tasks: tasks })
}

async fn accept_clients(local: Arc<Local>, scheme: &'static str, listener: TcpListener) {
    loop {
        let Ok((client, peer)) = listener.accept().await else {
            sleep(RETRY).await;
            continue;
        };
        let Ok(descriptors) = Arc::clone(&local.relays.descriptors).try_acquire_many_owned(2)
        else {
            if local.may_warn() {
                tracing::warn!(
                    "closed a client: this member relays no more; raise amqp.max_connections or the open file limit"
                );
            }
            continue;
        };

        let local = Arc::clone(&local);
        tokio::spawn(async move {
            local.relays.client_count.fetch_add(1, Ordering::Relaxed);
            let _ = relay_client(&local, scheme, client, peer).await;
            local.relays.client_count.fetch_sub(1, Ordering::Relaxed);
            drop(descriptors);
        });
    }
}

async fn relay_client(
    local: &Local,
    scheme: &str,
    client: TcpStream,
    peer: SocketAddr,
) -> io::Result<()> {
    (local.options.tune_client)(client.as_fd());
    let origin = Origin {
        peer,
        local: client.local_addr()?,
        is_encrypted: false,
    };
    let (leader, target) = open(local, scheme, origin).await?;
    let (mut from_leader, mut to_leader) = tokio::io::split(leader.stream);
    let client = SharedSocket::new(client);

    let pacer = local.peers.pacer(&target.member.name);
    let inbound = async {
        let _ = framing::send(&mut client.clone(), &mut to_leader, &pacer).await;
    };
    let outbound = async { framing::pass_back(&mut from_leader, &mut client.clone(), None).await };
    let failure = async {
        client.await_failure().await;
        sleep(FAILED_CLIENT_LINGER).await;
    };
    let leader_reset = async {
        leader.socket.await_failure().await;
        sleep(LINGER).await;
    };

    tokio::select! {
        () = run_both(inbound, outbound) => {}
        () = failure => {}
        () = leader_reset => {}
        // That also frees the client from a leader that is paused.
        () = leader_changed(local, &target) => {}
    }
    Ok(())
}

/// After the client's end, the broker decides when the relay ends: it may have yet to read the rest.
async fn run_both(inbound: impl Future<Output = ()>, outbound: impl Future<Output = ()>) {
    let mut inbound = pin!(inbound);
    let mut outbound = pin!(outbound);
    tokio::select! {
        () = &mut inbound => outbound.await,
        () = &mut outbound => drop(timeout(LINGER, inbound).await),
    }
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
) -> io::Result<(Upstream, Target)> {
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
) -> io::Result<(u8, Upstream)> {
    let _opening = local.relays.openings.acquire().await;
    let mut last_socket = None;
    let share = |socket| {
        let socket = SharedSocket::new(socket);
        socket.reset_on_close();
        last_socket.insert(socket).clone()
    };
    let dialed = local
        .credentials
        .dial(&target.member, Purpose::Relay, share)
        .await;
    let (mut stream, _) = dialed.map_err(io::Error::other)?;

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

    let answer = stream.read_u8().await?;
    let socket = last_socket.expect("it has connected");
    Ok((answer, Upstream { stream, socket }))
}
