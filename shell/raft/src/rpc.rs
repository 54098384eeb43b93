//! Both ends of Raft's remote calls.

use crate::Raft;
use crate::lock;
use crate::message::{Append, Install, Request, Response};
use crate::transport::Transport;
use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RaftNetworkFactory, RaftNetworkV2, ReadPolicy};
use packhorse_consensus::types::{EntryId, ReplicaId, Snapshot, Types, Vote};
use packhorse_model::SortedMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// The next heartbeat waits for this one, so a lost one must time out before an election begins.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(500);
/// For a request that the receiver must flush.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const INSTALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The last entry that a follower has reported stored, and the leader that it told.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct Stored {
    vote: Vote,
    entry: Option<EntryId>,
}

/// Creates the clients.
#[derive(Clone)]
pub(crate) struct Network {
    transport: Arc<Transport>,
    stored: Arc<Mutex<SortedMap<ReplicaId, Stored>>>,
}

impl Network {
    pub(crate) fn new(transport: Arc<Transport>) -> Network {
        Network {
            transport,
            stored: Arc::default(),
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: ReplicaId, _name: &String) -> Client {
        Client {
            network: self.clone(),
            target,
        }
    }
}

/// Calls one other replica.
pub(crate) struct Client {
    network: Network,
    target: ReplicaId,
}

fn no_response() -> Unreachable<Types> {
    Unreachable::from_string("no response")
}

impl Client {
    async fn call(&self, request: Request, timeout: Duration) -> Option<Response> {
        self.network
            .transport
            .call(self.target, request, timeout)
            .await
    }

    async fn call_for_vote(
        &self,
        request: Request,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.call(request, WRITE_TIMEOUT).await {
            Some(Response::Voted(response)) => Ok(response),
            _ => Err(no_response().into()),
        }
    }

    fn has_stored(&self, vote: Vote, entry: Option<EntryId>) -> bool {
        let stored = lock(&self.network.stored);
        stored
            .get(&self.target)
            .is_some_and(|stored| stored.vote == vote && stored.entry >= entry)
    }

    fn note_stored(&self, new: Stored) {
        let mut stored = lock(&self.network.stored);
        if stored.get(&self.target).is_none_or(|known| *known < new) {
            stored.insert(self.target, new);
        }
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let vote = request.vote;
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        let timeout = if request.entries.is_empty() {
            HEARTBEAT_TIMEOUT
        } else {
            WRITE_TIMEOUT
        };
        let append = Append {
            follows_stored_entry: self.has_stored(vote, previous),
            request,
        };

        match (self.call(Request::Append(append), timeout).await, previous) {
            (Some(Response::Appended), _) => {
                self.note_stored(Stored { vote, entry: last });
                Ok(Ok(last))
            }
            (Some(Response::Conflict), Some(log_id)) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (Some(Response::CurrentVote(higher)), _) => Ok(Err(AppendError::HigherVote(higher))),
            _ => Err(no_response().into()),
        }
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
        let entry = snapshot.meta.last_log_id;
        let request = Request::Install(Install { vote, snapshot });
        let response = tokio::select! {
            response = self.call(request, INSTALL_TIMEOUT) => response,
            closed = cancel => return Err(closed.into()),
        };

        let Some(Response::CurrentVote(current)) = response else {
            return Err(no_response().into());
        };
        if current == vote {
            self.note_stored(Stored { vote, entry });
        }
        Ok(SnapshotResponse::new(current))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        match self.call(Request::Transfer(request), WRITE_TIMEOUT).await {
            Some(Response::Received) => Ok(Ok(())),
            _ => Err(no_response().into()),
        }
    }
}

/// Passes a request to Raft, and returns the response, if there is one. Notifies `lost_entries` if
/// the request shows that this replica's files have gone back to an earlier state.
pub(crate) async fn serve(
    raft: &Raft,
    request: Request,
    lost_entries: &Notify,
) -> Option<Response> {
    let response = match request {
        // The replica handles these itself.
        Request::Announce(_) | Request::Propose(_) => return None,
        Request::Append(append) => match raft.append_entries(append.request).await.ok()? {
            Ok(_) => Response::Appended,
            Err(AppendError::HigherVote(vote)) => Response::CurrentVote(vote),
            Err(AppendError::Conflict { .. }) if append.follows_stored_entry => {
                lost_entries.notify_one();
                return None;
            }
            Err(AppendError::Conflict { .. }) => Response::Conflict,
        },
        Request::PreVote(request) => Response::Voted(raft.pre_vote(request).await.ok()?),
        Request::Vote(request) => Response::Voted(raft.vote(request).await.ok()?),
        Request::Install(Install { vote, snapshot }) => {
            Response::CurrentVote(raft.install_full_snapshot(vote, snapshot).await.ok()?.vote)
        }
        Request::Transfer(request) => {
            raft.handle_transfer_leader(request).await.ok()?.ok()?;
            Response::Received
        }
        Request::Read => Response::ReadIndex(confirm_leadership(raft).await?),
    };
    Some(response)
}

/// Returns an index that is not before the last committed entry, if a majority follows a leader.
pub(crate) async fn read_index(raft: &Raft, transport: &Transport) -> Option<u64> {
    let metrics = raft.metrics().borrow_watched().clone();
    let leader = metrics.current_leader?;
    if leader == metrics.id {
        return confirm_leadership(raft).await;
    }

    match transport.call(leader, Request::Read, WRITE_TIMEOUT).await? {
        Response::ReadIndex(index) => Some(index),
        _ => None,
    }
}

/// Sends heartbeats, which write nothing. Returns the read index if a majority answers them.
async fn confirm_leadership(raft: &Raft) -> Option<u64> {
    let linearizer = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
    Some(linearizer.read_log_id().index())
}
