//! The calling end of the connections between members, also as Raft's network.

use super::commits;
use super::connection::{self, Reader, Writer, unexpected};
use super::handshake::{Failure, Purpose};
use super::message::{Append, Install, Request, Response, Status};
use super::secrets::Key;
use super::window::{InFlightBytes, Window};
use crate::local::Local;
use crate::lock;
use crate::members::MemberAddress;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use packhorse_consensus::rollback::Sighting;
use packhorse_consensus::types::{ReplicaId, Snapshot, Types, Vote};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How often a stream of entries checks whether its follower is still worth waiting for.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

fn silent() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "it does not answer")
}

/// A connection to another member, after the greetings.
pub(crate) struct Caller {
    reader: Reader,
    writer: Writer,
    key: Key,
    /// As of the last greeting.
    pub(crate) status: Status,
}

impl Caller {
    pub(crate) async fn connect(local: &Local, name: &str) -> Result<Caller, Failure> {
        let members = local.members();
        let target = members.get(name).ok_or(Failure::OtherMember)?;
        Caller::connect_to(local, target).await
    }

    pub(crate) async fn connect_to(
        local: &Local,
        target: &MemberAddress,
    ) -> Result<Caller, Failure> {
        let connect = async {
            let dial = local
                .credentials
                .dial(target, Purpose::Messages, std::convert::identity);
            let (stream, key) = dial.await?;
            let (mut reader, mut writer) = connection::split(stream);
            let status = greet(local, &target.name, &mut reader, &mut writer).await?;
            Ok(Caller {
                reader,
                writer,
                key,
                status,
            })
        };

        // The handshakes and the greeting take several round trips.
        let connected = timeout(local.timing.silence(), connect).await;
        connected.unwrap_or_else(|_| Err(silent().into()))
    }

    /// Fails if a reload has dropped the secret of this connection. A member that kept such
    /// connections would believe that the others can reach it.
    fn check_secret(&self, local: &Local) -> io::Result<()> {
        if local.credentials.keyring.has(&self.key) {
            return Ok(());
        }
        Err(io::Error::other("replication.secret has changed"))
    }

    pub(crate) async fn greet_again(&mut self, local: &Local) -> io::Result<()> {
        self.check_secret(local)?;
        let greet = greet(local, &self.status.name, &mut self.reader, &mut self.writer);
        let status = timeout(local.timing.silence(), greet).await;
        self.status = status.map_err(|_| silent())??;
        Ok(())
    }

    /// Waits for the response for as long as the other member is working on it.
    pub(crate) async fn call(&mut self, local: &Local, request: Request) -> io::Result<Response> {
        let sent = timeout(local.timing.transfer(), self.writer.send(&request)).await;
        sent.map_err(|_| silent())??;

        // The end of a large request, or a large response, may be on its way for a while.
        let allowed = match request {
            Request::Install(_) | Request::Chunk(_) => local.timing.transfer(),
            _ => local.timing.silence(),
        };
        loop {
            let response = timeout(allowed, self.reader.receive()).await;
            match response.map_err(|_| silent())?? {
                Response::Working => {}
                response => return Ok(response),
            }
        }
    }
}

async fn greet(
    local: &Local,
    name: &str,
    reader: &mut Reader,
    writer: &mut Writer,
) -> io::Result<Status> {
    writer
        .send(&Request::Greeting(local.greeting(name)))
        .await?;
    let Response::Greeting(greeting) = reader.receive().await? else {
        return Err(unexpected());
    };

    local.check_for_rollback(&greeting).await?;
    local.note_sighting(&greeting.status);
    Ok(greeting.status)
}

/// Creates Raft's clients.
pub(crate) struct Network(pub(crate) Arc<Local>);

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: ReplicaId, name: &String) -> Client {
        Client {
            local: Arc::clone(&self.0),
            target,
            name: name.clone(),
            window: self.0.peers.window(name),
            is_for_heartbeats: false,
            idle: None,
        }
    }

    async fn new_heartbeat_client(&mut self, target: ReplicaId, name: &String) -> Client {
        Client {
            is_for_heartbeats: true,
            ..self.new_client(target, name).await
        }
    }
}

/// Calls one other replica, over a connection of its own.
pub(crate) struct Client {
    local: Arc<Local>,
    target: ReplicaId,
    name: String,
    window: Arc<Mutex<Window>>,
    is_for_heartbeats: bool,
    /// The connection of the last stream, if that has ended with all its responses.
    idle: Option<Box<Link>>,
}

struct Link {
    caller: Caller,
    /// The other replica, as it has greeted.
    sighting: Sighting,
}

fn unreachable(error: impl ToString) -> Unreachable<Types> {
    Unreachable::from_string(error.to_string())
}

impl Client {
    async fn connect(&self) -> Result<Link, Unreachable<Types>> {
        let caller = Caller::connect(&self.local, &self.name).await;
        let caller = caller.map_err(unreachable)?;

        let set_id = self.local.storage().identity.set_id;
        match caller.status.standing_in(set_id) {
            Some(standing) if standing.replica() == self.target => Ok(Link {
                caller,
                sighting: standing.sighting,
            }),
            _ => Err(unreachable("the member has another copy by now")),
        }
    }

    async fn call(&self, request: Request) -> Result<Response, Unreachable<Types>> {
        let mut link = self.connect().await?;
        let response = link.caller.call(&self.local, request).await;
        response.map_err(unreachable)
    }

    async fn call_for_vote(
        &self,
        request: Request,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.call(request).await? {
            Response::Voted(response) => Ok(response),
            _ => Err(unreachable(unexpected()).into()),
        }
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let mut results = self.stream_append(stream::iter([request]), option).await?;
        let result = results.next().await;
        result.unwrap_or_else(|| Err(unreachable(unexpected()).into()))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            // Raft would postpone its purges for as long as the attempt to connect takes.
            if !self.is_for_heartbeats && !self.local.peers.answers(&self.name) {
                return Err(unreachable(silent()).into());
            }

            let link = match self.idle.take() {
                Some(link) => link,
                None => Box::new(self.connect().await?),
            };
            let input = if self.is_for_heartbeats {
                input.boxed()
            } else {
                commits::merge(input).boxed()
            };
            let pipeline = Pipeline {
                client: self,
                link,
                input: Some(input),
                in_flight: VecDeque::new(),
                bytes: InFlightBytes::default(),
            };

            let results = stream::unfold(Some(pipeline), async |pipeline| pipeline?.step().await);
            Ok(results.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.call_for_vote(Request::Vote(request)).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.call_for_vote(Request::PreVote(request)).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let request = Request::Install(Install { vote, snapshot });
        let response = tokio::select! {
            response = self.call(request) => response?,
            closed = cancel => return Err(closed.into()),
        };

        match response {
            Response::CurrentVote(current) => Ok(SnapshotResponse::new(current)),
            _ => Err(unreachable(unexpected()).into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        match self.call(Request::Transfer(request)).await? {
            Response::Transferred => Ok(Ok(())),
            _ => Err(unreachable(unexpected()).into()),
        }
    }
}

/// A request that awaits its response.
struct InFlight {
    bytes: usize,
    /// The follower has it, and has yet to flush it.
    is_received: bool,
    sent: Instant,
    /// The index of the entry that precedes those of the request.
    previous: Option<u64>,
}

/// Sends requests without waiting for the responses to earlier ones.
struct Pipeline<'a> {
    client: &'a mut Client,
    link: Box<Link>,
    /// `None` after its end.
    input: Option<BoxStream<'static, AppendEntriesRequest<Types>>>,
    in_flight: VecDeque<InFlight>,
    bytes: InFlightBytes,
}

type Outcome = Result<AppendResult<Types>, RPCError<Types>>;

impl<'a> Pipeline<'a> {
    /// Returns the next result, and the pipeline unless that result ends it.
    async fn step(mut self) -> Option<(Outcome, Option<Pipeline<'a>>)> {
        match self.next_result().await {
            Ok(Some(Ok(last))) => Some((Ok(Ok(last)), Some(self))),
            Ok(Some(Err(refusal))) => Some((Ok(Err(refusal)), None)),
            Ok(None) => {
                self.client.idle = Some(self.link);
                None
            }
            Err(error) => Some((Err(unreachable(error).into()), None)),
        }
    }

    async fn next_result(&mut self) -> io::Result<Option<AppendResult<Types>>> {
        self.link.caller.check_secret(&self.client.local)?;
        while self.input.is_some() || !self.in_flight.is_empty() {
            let has_room = lock(&self.client.window).admits(self.bytes);
            let next_request = async {
                match &mut self.input {
                    Some(input) if has_room => input.next().await,
                    _ => std::future::pending().await,
                }
            };

            tokio::select! {
                biased;
                response = self.link.caller.reader.receive() => match response? {
                    Response::Received(count) => self.on_receipt(count as usize),
                    response => return self.on_response(response).map(Some),
                },
                request = next_request => match request {
                    Some(request) => self.send(request).await?,
                    None => self.input = None,
                },
                error = watch(self.client, self.in_flight.front()) => return Err(error),
            }
        }
        Ok(None)
    }

    async fn send(&mut self, request: AppendEntriesRequest<Types>) -> io::Result<()> {
        self.in_flight.push_back(InFlight {
            bytes: 0,
            is_received: false,
            sent: Instant::now(),
            previous: request.prev_log_id.map(|entry| entry.index),
        });
        let request = Request::Append(Append {
            watermark: self.client.local.storage().log.watermark(),
            request,
        });

        let bytes = tokio::select! {
            biased;
            sent = self.link.caller.writer.send(&request) => sent?,
            error = watch(self.client, self.in_flight.front()) => return Err(error),
        };
        self.in_flight.back_mut().expect("it was just added").bytes = bytes;
        self.bytes.unanswered += bytes;
        self.bytes.on_link += bytes;
        Ok(())
    }

    fn on_receipt(&mut self, count: usize) {
        self.client.local.peers.on_response(&self.client.name);

        for request in self.in_flight.iter_mut().take(count) {
            if !request.is_received {
                request.is_received = true;
                self.bytes.on_link -= request.bytes;
            }
        }
    }

    fn on_response(&mut self, response: Response) -> io::Result<AppendResult<Types>> {
        self.on_receipt(1);
        let request = self.in_flight.pop_front().ok_or_else(unexpected)?;
        self.bytes.unanswered -= request.bytes;

        let log = &self.client.local.storage().log;
        if self.client.is_for_heartbeats {
            lock(&self.client.window).on_round_trip(request.sent.elapsed());
        } else if log.is_held_back_by(request.previous) {
            return Err(too_far_behind());
        }

        match response {
            Response::Appended(appended) => {
                log.note_sighting(Sighting {
                    watermark: appended.watermark,
                    ..self.link.sighting
                });
                Ok(Ok(appended.last))
            }
            Response::Conflict(log_id) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            Response::CurrentVote(higher) => Ok(Err(AppendError::HigherVote(higher))),
            _ => Err(unexpected()),
        }
    }
}

/// Raft postpones a purge for as long as a stream needs the entries. So the stream ends, and the
/// follower catches up by copying files.
fn too_far_behind() -> io::Error {
    io::Error::other("it is too far behind")
}

/// Returns once the oldest request in flight is no longer worth waiting for.
async fn watch(client: &Client, oldest: Option<&InFlight>) -> io::Error {
    let Some(oldest) = crate::planted::hide_request(oldest) else {
        return std::future::pending().await;
    };

    let local = &client.local;
    loop {
        sleep(WATCH_INTERVAL).await;
        let waited = oldest.sent.elapsed();

        // Entries may wait for a slow disk, but not for a member that answers nothing else either.
        let has_flush_to_wait_for = !client.is_for_heartbeats && local.peers.answers(&client.name);
        let allowed = if has_flush_to_wait_for {
            local.timing.transfer()
        } else {
            local.timing.silence()
        };
        if waited > allowed {
            return silent();
        }
        if !client.is_for_heartbeats && local.storage().log.is_held_back_by(oldest.previous) {
            return too_far_behind();
        }
    }
}
