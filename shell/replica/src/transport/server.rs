//! The listening end of the connections between members.

use super::Stream;
use super::connection::{self, Reader, Writer, unexpected};
use super::handshake::{Failure, Preamble, Purpose, tune};
use super::message::{Append, Appended, Request, Response, Status};
use crate::divergence::{self, LeaderLog};
use crate::local::Local;
use crate::mirror::Term;
use crate::{Raft, copy, relay};
use futures_util::{StreamExt, stream};
use openraft::raft::AppendError;
use packhorse_consensus::rollback::Sighting;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Beyond this number of unfinished handshakes, the oldest one is dropped.
pub(crate) const MAX_HANDSHAKES: usize = 128;
/// The pause after the system had no descriptor or memory for a connection.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const WORKING_INTERVAL: Duration = Duration::from_millis(500);
const FULL_LOG_RETRY: Duration = Duration::from_millis(5);
/// An append that is not answered within this time gets a receipt, so that the leader sends more.
const RECEIPT_DELAY: Duration = Duration::from_millis(10);

/// Completes when its handshake must give way to a later one.
pub(crate) type Eviction = oneshot::Receiver<()>;

pub(crate) async fn run(local: Arc<Local>, listener: TcpListener) {
    // Dropping a sender evicts its handshake.
    let mut handshakes = VecDeque::<oneshot::Sender<()>>::new();
    loop {
        let Ok((socket, peer)) = listener.accept().await else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };

        handshakes.retain(|handshake| !handshake.is_closed());
        if handshakes.len() >= MAX_HANDSHAKES {
            handshakes.pop_front();
        }
        let (sender, eviction) = oneshot::channel();
        handshakes.push_back(sender);

        tokio::spawn(begin(Arc::clone(&local), socket, peer, eviction));
    }
}

async fn begin(local: Arc<Local>, mut socket: TcpStream, peer: SocketAddr, mut eviction: Eviction) {
    let read = async {
        tune(&socket)?;
        Preamble::read(&mut socket).await
    };
    let Some(preamble) = limit(&local, peer, &mut eviction, read).await else {
        return;
    };
    if preamble.purpose == Purpose::Relay {
        return relay::accept(&local, socket, peer, preamble, eviction);
    }

    let accept = local.credentials.accept(socket, peer, preamble);
    let Some((stream, key)) = limit(&local, peer, &mut eviction, accept).await else {
        return;
    };
    drop(eviction);

    // The caller sees any error too, and reports it.
    tokio::select! {
        _ = serve(&local, stream, peer) => {}
        () = local.credentials.keyring.await_withdrawal(&key) => {}
    }
}

/// Runs a step of a handshake, unless it takes too long or is evicted. Logs a refusal.
pub(crate) async fn limit<T>(
    local: &Local,
    peer: SocketAddr,
    eviction: &mut Eviction,
    step: impl Future<Output = Result<T, Failure>>,
) -> Option<T> {
    let result = tokio::select! {
        result = timeout(local.timing.silence(), step) => result.ok()?,
        _ = eviction => return None,
    };

    match result {
        Ok(value) => return Some(value),
        Err(Failure::Io(_)) => {}
        Err(failure) => {
            if local.may_warn() {
                tracing::warn!("refused {peer} on the replication port: {failure}");
            }
        }
    }
    None
}

async fn serve(local: &Arc<Local>, stream: Box<dyn Stream>, peer: SocketAddr) -> io::Result<()> {
    let (mut reader, mut writer) = connection::split(stream);
    let mut caller: Option<Status> = None;

    loop {
        let request = reader.receive().await?;
        if let Request::Greeting(greeting) = request {
            local.check_for_rollback(&greeting).await?;
            local.peers.on_greeted(&greeting.status, peer.ip());

            let is_old = greeting.status.details.is_none();
            let keyring = &local.credentials.keyring;
            keyring.note_caller(&greeting.status.name, is_old);

            // Until it has read the response, the caller cannot know whether it was rolled back.
            if caller.is_some() && !local.peers.has_other_run(&greeting.status) {
                local.note_sighting(&greeting.status);
            }
            let response = Response::Greeting(local.greeting(&greeting.status.name));
            writer.send(&response).await?;
            caller = Some(greeting.status);
            continue;
        }

        let caller = caller.as_ref().ok_or_else(unexpected)?;
        let (raft, sighting) = admit(local, caller).ok_or_else(unexpected)?;
        if let Request::Append(first) = request {
            let terms = copy::leader_terms(local, caller).await?;
            check_for_divergence(local, &first, &terms)?;
            return serve_appends(local, raft, sighting, first, reader, writer).await;
        }

        let mut response = Box::pin(respond(local, raft, caller, request));
        loop {
            tokio::select! {
                response = &mut response => {
                    writer.send(&response?).await?;
                    break;
                }
                () = sleep(WORKING_INTERVAL) => writer.send(&Response::Working).await?,
            };
        }
    }
}

/// Returns Raft, if the caller belongs to the same set and is not a second process of its member.
fn admit<'a>(local: &'a Local, caller: &Status) -> Option<(&'a Raft, Sighting)> {
    let raft = local.raft.get()?;
    let standing = caller.standing_in(local.storage().identity.set_id)?;
    if local.peers.has_other_run(caller) {
        return None;
    }
    Some((raft, standing.sighting))
}

async fn respond(
    local: &Arc<Local>,
    raft: &Raft,
    caller: &Status,
    request: Request,
) -> io::Result<Response> {
    match request {
        Request::PreVote(request) => {
            let response = raft.pre_vote(request).await;
            response.map(Response::Voted).map_err(io::Error::other)
        }
        Request::Vote(request) => {
            let response = raft.vote(request).await;
            response.map(Response::Voted).map_err(io::Error::other)
        }
        Request::Transfer(request) => {
            let response = raft.handle_transfer_leader(request).await;
            response
                .map_err(io::Error::other)?
                .map_err(io::Error::other)?;
            Ok(Response::Transferred)
        }
        Request::Install(install) => {
            let vote = copy::install(local, raft, caller, install).await?;
            Ok(Response::CurrentVote(vote))
        }
        Request::Chunk(request) => copy::serve_chunk(local, request).await.map(Response::Chunk),
        Request::Describe => Ok(Response::Description(copy::describe(local))),
        Request::Reload => crate::reload::serve(local).await,
        Request::Greeting(_) | Request::Append(_) => Err(unexpected()),
    }
}

fn check_for_divergence(local: &Local, append: &Append, terms: &[Term]) -> io::Result<()> {
    let request = &append.request;
    let entries = request.entries.iter().map(|entry| entry.log_id);
    let log = LeaderLog {
        leader: request.vote.leader_id,
        entries: &Vec::from_iter(request.prev_log_id.into_iter().chain(entries)),
        terms,
    };
    divergence::check(local, &log)
}

async fn serve_appends(
    local: &Arc<Local>,
    raft: &Raft,
    caller: Sighting,
    first: Append,
    reader: Reader,
    mut writer: Writer,
) -> io::Result<()> {
    let later = stream::unfold(reader, async |mut reader| match reader.receive().await {
        Ok(Request::Append(append)) => Some((append, reader)),
        _ => None,
    });

    let shared = Arc::clone(local);
    let requests = stream::iter([first]).chain(later).then(move |append| {
        let local = Arc::clone(&shared);
        async move {
            let storage = local.storage();
            storage.log.note_sighting(Sighting {
                watermark: append.watermark,
                ..caller
            });

            // The member ends, and Raft must not see the request.
            if check_for_divergence(&local, &append, &[]).is_err() {
                std::future::pending::<()>().await;
            }

            let has_entries = !append.request.entries.is_empty();
            while has_entries && storage.is_full() {
                sleep(FULL_LOG_RETRY).await;
            }
            append.request
        }
    });

    let (received_sender, mut received) = watch::channel(0);
    let requests = requests.inspect(move |_| received_sender.send_modify(|count| *count += 1));

    let mut results = Box::pin(raft.stream_append(requests));
    // The number of requests that have their response.
    let mut answered = 0;
    // The number of requests that have their response or a receipt.
    let mut reported = 0;
    loop {
        let result = tokio::select! {
            biased;
            result = results.next() => result,
            count = await_slow_flush(&mut received, reported) => {
                reported = count;
                writer.send(&Response::Received((count - answered) as u32)).await?;
                continue;
            }
        };
        let Some(result) = result else {
            return Ok(());
        };
        answered += 1;
        reported = reported.max(answered);

        let response = match result.map_err(io::Error::other)? {
            Ok(last) => Response::Appended(Appended {
                watermark: local.storage().log.watermark(),
                last,
            }),
            Err(AppendError::Conflict { log_id, .. }) => Response::Conflict(log_id),
            Err(AppendError::HigherVote(vote)) => Response::CurrentVote(vote),
        };
        writer.send(&response).await?;
    }
}

/// Returns the number of received requests, a moment after that has exceeded `reported`.
async fn await_slow_flush(received: &mut watch::Receiver<u64>, reported: u64) -> u64 {
    let has_ended = received.wait_for(|count| *count > reported).await.is_err();
    if has_ended {
        return std::future::pending().await;
    }

    sleep(RECEIPT_DELAY).await;
    *received.borrow()
}
