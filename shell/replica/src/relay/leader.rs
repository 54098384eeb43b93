//! The end of a relay at the leader.

use super::pipe::{Cut, CutSignal, Pipe, pipe};
use super::{
    ACCEPTED, HTTP, Header, LINGER, NO_SUCH_LISTENER, NOT_SERVING, Origin, Pacer, TOO_MANY,
    await_listing, framing,
};
use crate::local::Local;
use crate::transport::Stream;
use crate::transport::connection::unexpected;
use crate::transport::handshake::Preamble;
use crate::transport::server::{self, Eviction};
use crate::transport::socket::SharedSocket;
use packhorse_consensus::codec::Codec;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// A client that another member passes to this one.
pub struct RelayedClient {
    /// That member's name.
    pub member: String,
    /// The kind of listener that the client has connected to, such as `amqps`.
    pub scheme: String,
    /// The client's connection.
    pub origin: Origin,
    /// The client's bytes.
    pub pipe: Pipe,
}

/// Why a broker does not take a relayed client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It is shutting down, so the follower keeps the client for the next leader.
    Stopping,
    /// It has no listener of that kind.
    NoSuchListener,
}

pub(crate) type Recipient = Box<dyn Fn(RelayedClient) -> Result<(), Refusal> + Send + Sync>;

/// A follower's connection, after its header.
struct Relay {
    stream: Box<dyn Stream>,
    socket: SharedSocket,
    header: Header,
}

/// Takes over a follower's connection after its preamble.
pub(crate) fn accept(
    local: &Arc<Local>,
    socket: TcpStream,
    peer: SocketAddr,
    preamble: Preamble,
    mut eviction: Eviction,
) {
    let Ok(socket) = socket.into_std() else {
        return;
    };

    let runtime = &local.relays.runtime;
    let local = Arc::clone(local);
    runtime.spawn(async move {
        let accept = async {
            let socket = SharedSocket::new(TcpStream::from_std(socket)?);
            let accepted = local.credentials.accept(socket.clone(), peer, preamble);
            let (mut stream, _) = accepted.await?;
            let header = read_header(&mut stream).await?;
            Ok(Relay {
                stream,
                socket,
                header,
            })
        };

        if let Some(relay) = server::limit(&local, peer, &mut eviction, accept).await {
            drop(eviction);
            // The client sees any error as the end of its connection.
            let _ = serve(&local, relay).await;
        }
    });
}

async fn read_header(stream: &mut Box<dyn Stream>) -> io::Result<Header> {
    let mut header = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut header).await?;
    Header::from_bytes(header.into()).ok_or_else(unexpected)
}

async fn serve(local: &Local, mut relay: Relay) -> io::Result<()> {
    let (pipe, broker, signal) = pipe();
    let client = RelayedClient {
        member: relay.header.member.clone(),
        scheme: relay.header.scheme.clone(),
        origin: relay.header.origin().ok_or_else(unexpected)?,
        pipe,
    };

    let descriptor = local.relays.descriptors.try_acquire();
    let is_serving = local.with(|state| state.serves().is_some());
    let answer = match local.relays.recipient.get() {
        None => NOT_SERVING,
        Some(_) if !is_serving => NOT_SERVING,
        Some(_) if descriptor.is_err() => TOO_MANY,
        Some(recipient) => match recipient(client) {
            Ok(()) => ACCEPTED,
            Err(Refusal::Stopping) => NOT_SERVING,
            Err(Refusal::NoSuchListener) => NO_SUCH_LISTENER,
        },
    };
    relay.stream.write_u8(answer).await?;
    relay.stream.flush().await?;
    if answer != ACCEPTED {
        return Ok(());
    }

    let pacer = local.peers.pacer(&relay.header.member);
    if relay.header.scheme == HTTP {
        return pass_to_api(relay.stream, broker, &pacer).await;
    }
    pass_to_broker(local, relay, broker, &signal, &pacer).await;
    Ok(())
}

async fn pass_to_api(
    follower: Box<dyn Stream>,
    api: DuplexStream,
    pacer: &Pacer,
) -> io::Result<()> {
    let (mut from_follower, mut to_follower) = tokio::io::split(follower);
    let (mut from_api, mut to_api) = tokio::io::split(api);

    let requests = async {
        tokio::io::copy(&mut from_follower, &mut to_api).await?;
        to_api.shutdown().await
    };
    let responses = framing::pass_responses(&mut from_api, &mut to_follower, pacer);
    tokio::try_join!(requests, responses)?;
    Ok(())
}

async fn pass_to_broker(
    local: &Local,
    relay: Relay,
    broker: DuplexStream,
    signal: &CutSignal,
    pacer: &Pacer,
) {
    let member = &relay.header.member;
    let (mut from_follower, mut to_follower) = tokio::io::split(relay.stream);
    let (mut from_broker, mut to_broker) = tokio::io::split(broker);

    let mut inbound = pin!(async {
        let cut = tokio::select! {
            cut = pass_input(&mut from_follower, &mut to_broker) => cut,
            cut = await_reset(local, member, &relay.socket) => cut,
            () = await_listing(&local.relays.silent, member) => Cut::MemberLost,
            () = await_listing(&local.relays.stopping, member) => Cut::MemberStopping,
        };
        signal.send(cut);
        let _ = to_broker.shutdown().await;

        // Closing with unread input would reset the connection, and so destroy the last output.
        if cut == Cut::MemberStopping {
            discard(&mut from_follower).await;
        }
    });
    let mut outbound = pin!(framing::pass_back(
        &mut from_broker,
        &mut to_follower,
        Some(pacer)
    ));

    let _ = tokio::select! {
        () = &mut inbound => timeout(LINGER, outbound).await,
        () = &mut outbound => timeout(LINGER, inbound).await,
        () = signal.await_close() => {
            // The client may never read again. Only a reset passes the output that is stuck.
            let passed = timeout(LINGER, &mut outbound).await;
            match passed {
                Ok(()) => timeout(LINGER, inbound).await,
                Err(_) => return relay.socket.reset_on_close(),
            }
        }
    };
}

async fn discard(input: &mut (impl AsyncRead + Unpin)) {
    let _ = tokio::io::copy(input, &mut tokio::io::sink()).await;
}

/// Passes the client's bytes on, and returns when the follower has ended the relay.
async fn pass_input(
    follower: &mut (impl AsyncRead + Unpin),
    broker: &mut (impl AsyncWrite + Unpin),
) -> Cut {
    let result = framing::receive(follower, broker).await;
    if result.is_ok() {
        let _ = broker.shutdown().await;
    }

    // After an error, this waits only if it is the broker that has closed.
    discard(follower).await;
    result.map_or(Cut::MemberLost, |()| Cut::ClientFailed)
}

/// Returns after a reset that nothing else notices, because the broker has stopped reading. A follower
/// that still runs afterwards has reset the relay for its client.
async fn await_reset(local: &Local, member: &str, socket: &SharedSocket) -> Cut {
    let run = local.peers.fresh_run(member);
    socket.await_failure().await;
    sleep(local.timing.relay_silence()).await;

    if run.is_some() && local.peers.fresh_run(member) == run {
        Cut::ClientFailed
    } else {
        Cut::MemberLost
    }
}
