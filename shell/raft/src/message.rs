//! The messages between replicas (`docs/formats/raft.md`).

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use packhorse_consensus::codec::Codec;
use packhorse_consensus::rollback::Sighting;
use packhorse_consensus::types::{Proposal, Snapshot, Types, Vote};
use packhorse_consensus::{enum_codec, struct_codec};

/// The connection that carries a message tells its two brokers, so it names only the nonces.
pub(crate) struct Message {
    pub(crate) log_id: u64,
    pub(crate) from: u64,
    /// `None` addresses whichever replica the receiving broker has.
    pub(crate) to: Option<u64>,
    /// Pairs a response with its request. A request without it gets no response.
    pub(crate) call: Option<u64>,
    pub(crate) body: Body,
}
struct_codec!(Message {
    log_id,
    from,
    to,
    call,
    body
});

pub(crate) enum Body {
    Part(Part),
    Response(Response),
}
enum_codec!(Body { 1 => Part(part), 2 => Response(response) });

/// Some or all of an encoded [`Request`]. The next part is sent once this one is answered.
pub(crate) struct Part {
    /// The same in all parts of a request.
    pub(crate) request: u64,
    pub(crate) offset: u64,
    pub(crate) is_last: bool,
    pub(crate) bytes: Bytes,
}
struct_codec!(Part {
    request,
    offset,
    is_last,
    bytes
});

pub(crate) enum Request {
    Announce(Greeting),
    Propose(Proposal),
    Append(Append),
    PreVote(VoteRequest<Types>),
    Vote(VoteRequest<Types>),
    Install(Install),
    Transfer(TransferLeaderRequest<Types>),
    Read,
}
enum_codec!(Request {
    1 => Announce(greeting),
    2 => Propose(proposal),
    3 => Append(append),
    4 => PreVote(request),
    5 => Vote(request),
    6 => Install(install),
    7 => Transfer(request),
    8 => Read,
});

/// Tells the leader that a replica exists.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Announcement {
    pub(crate) name: String,
    pub(crate) is_stopping: bool,
}
struct_codec!(Announcement { name, is_stopping });

/// An announcement for one peer.
pub(crate) struct Greeting {
    pub(crate) announcement: Announcement,
    /// The sender's watermark. It is left out until the sender has checked what it would replace.
    pub(crate) sender: Option<Sighting>,
    /// What the sender has stored about the receiver.
    pub(crate) receiver: Option<Sighting>,
}
struct_codec!(Greeting {
    announcement,
    sender,
    receiver
});

pub(crate) struct Append {
    /// Whether the receiver has told this leader before that it has stored the preceding entry.
    pub(crate) follows_stored_entry: bool,
    pub(crate) request: AppendEntriesRequest<Types>,
}
struct_codec!(Append {
    follows_stored_entry,
    request
});

pub(crate) struct Install {
    pub(crate) vote: Vote,
    pub(crate) snapshot: Snapshot,
}
struct_codec!(Install { vote, snapshot });

pub(crate) enum Response {
    /// Answers a part that is not the last, and a request without a result.
    Received,
    Appended,
    /// The receiver lacks the entry that precedes the appended ones.
    Conflict,
    /// The receiver's vote, after it has refused entries or has been offered a snapshot.
    CurrentVote(Vote),
    Voted(VoteResponse<Types>),
    /// No entry beyond this index was committed before the read.
    ReadIndex(u64),
}
enum_codec!(Response {
    1 => Received,
    2 => Appended,
    3 => Conflict,
    4 => CurrentVote(vote),
    5 => Voted(response),
    6 => ReadIndex(index),
});
