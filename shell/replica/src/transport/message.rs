//! The messages between members (`docs/formats/replica-sets.md`).

use crate::members::{ClientAddress, Members};
use crate::mirror::Term;
use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use packhorse_consensus::codec::Codec;
use packhorse_consensus::rollback::{Sighting, Watermark};
use packhorse_consensus::types::{EntryId, ReplicaId, Snapshot, Types, Vote};
use packhorse_consensus::{enum_codec, struct_codec};
use std::collections::BTreeMap;

pub(crate) enum Request {
    /// The first request on each connection.
    Greeting(Box<Greeting>),
    /// Only further requests of this kind may follow, without waiting for the responses.
    Append(Append),
    PreVote(VoteRequest<Types>),
    Vote(VoteRequest<Types>),
    Transfer(TransferLeaderRequest<Types>),
    /// The receiver copies the files from the sender, and then installs the manifest.
    Install(Install),
    Chunk(ChunkRequest),
    /// Only for a member that has sent [`Details`], as is the next.
    Describe,
    /// The receiver reloads its configuration.
    Reload,
}
enum_codec!(Request {
    1 => Greeting(greeting),
    2 => Append(append),
    3 => PreVote(request),
    4 => Vote(request),
    5 => Transfer(request),
    6 => Install(install),
    7 => Chunk(request),
    8 => Describe,
    9 => Reload,
});

pub(crate) enum Response {
    Greeting(Box<Greeting>),
    /// The receiver is still working on the request.
    Working,
    Appended(Appended),
    /// The receiver lacks this entry, which precedes the appended ones.
    Conflict(EntryId),
    /// The receiver's vote, after it has refused entries or has been offered a snapshot.
    CurrentVote(Vote),
    Voted(VoteResponse<Types>),
    Transferred,
    Chunk(ChunkResponse),
    /// This many unanswered appends have arrived, and wait for a flush.
    Received(u32),
    Description(Description),
    /// With the changed settings that need a restart.
    Reloaded(Vec<String>),
    NotReloaded(String),
}
enum_codec!(Response {
    1 => Greeting(greeting),
    2 => Working,
    3 => Appended(appended),
    4 => Conflict(entry),
    5 => CurrentVote(vote),
    6 => Voted(response),
    7 => Transferred,
    8 => Chunk(response),
    9 => Received(count),
    10 => Description(description),
    11 => Reloaded(settings),
    12 => NotReloaded(why),
});

pub(crate) struct Greeting {
    pub(crate) status: Status,
    /// What the sender has stored about the receiver.
    pub(crate) receiver: Option<Sighting>,
}

impl Codec for Greeting {
    fn encode(&self, out: &mut Vec<u8>) {
        let status = &self.status;
        status.name.encode(out);
        status.run.encode(out);
        status.members.encode(out);
        status.stage.encode(out);
        status.journal_format.encode(out);
        status.time_scale.encode(out);
        status.settings.encode(out);
        self.receiver.encode(out);

        let extension = status.details.as_ref().map(Details::to_bytes);
        extension.unwrap_or_default().encode(out);
    }

    fn decode(input: &mut Bytes) -> Option<Greeting> {
        let mut status = Status {
            name: Codec::decode(input)?,
            run: Codec::decode(input)?,
            members: Codec::decode(input)?,
            stage: Codec::decode(input)?,
            journal_format: Codec::decode(input)?,
            time_scale: Codec::decode(input)?,
            settings: Codec::decode(input)?,
            details: None,
        };
        let receiver = Codec::decode(input)?;

        // A later version may append more.
        status.details = Details::decode(&mut Bytes::decode(input)?);
        Some(Greeting { status, receiver })
    }
}

/// What a member tells the others about itself, several times a second.
#[derive(Clone, Debug)]
pub(crate) struct Status {
    pub(crate) name: String,
    /// A random number for each start.
    pub(crate) run: u64,
    pub(crate) members: Members,
    pub(crate) stage: Stage,
    /// The newest format of the journal that it can read.
    pub(crate) journal_format: u32,
    pub(crate) time_scale: u32,
    /// The settings that should be the same on all members, unless they have their default.
    pub(crate) settings: BTreeMap<String, String>,
    /// `None` for a member of the previous release, during an upgrade.
    pub(crate) details: Option<Details>,
}

/// The part of a status that travels in the greeting's extension.
#[derive(Clone, Debug, Default)]
pub(crate) struct Details {
    pub(crate) version: String,
    /// Since its operator has started it.
    pub(crate) uptime_ms: u64,
    pub(crate) client_addresses: Vec<ClientAddress>,
    /// The run that answers at the receiver's address, if any does.
    pub(crate) receiver_run: Option<u64>,
    /// It is shutting down, and its clients should be closed.
    pub(crate) is_stopping: bool,
    /// See [`State::is_voting`](crate::local::State::is_voting).
    pub(crate) is_voting: bool,
    pub(crate) last_entry: Option<EntryId>,
    /// The replicas that it knows to vote.
    pub(crate) voters: Vec<ReplicaId>,
    /// The end of its history.
    pub(crate) terms: Vec<Term>,
    /// The disk space of the journal's files.
    pub(crate) used_bytes: u64,
    /// Deliveries wait for a member that may have a damaged message intact.
    pub(crate) awaits_repair: bool,
    /// The directories of the copies that it has set aside.
    pub(crate) diverged_copies: Vec<String>,
}
struct_codec!(Details {
    version,
    uptime_ms,
    client_addresses,
    receiver_run,
    is_stopping,
    is_voting,
    last_entry,
    voters,
    terms,
    used_bytes,
    awaits_repair,
    diverged_copies
});

/// The present state of a mirror.
pub(crate) struct Description {
    pub(crate) manifest: Bytes,
    pub(crate) terms: Vec<Term>,
}
struct_codec!(Description { manifest, terms });

#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    /// It belongs to no set yet.
    Waiting(Assets),
    Joined(Standing),
}
enum_codec!(Stage { 1 => Waiting(assets), 2 => Joined(standing) });

/// What a new set could take over from a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Assets {
    /// It has belonged to a set, but its files no longer tell which.
    pub(crate) has_damaged_replica: bool,
    pub(crate) has_journal: bool,
    pub(crate) has_users: bool,
}
struct_codec!(Assets {
    has_damaged_replica,
    has_journal,
    has_users
});

#[derive(Clone, Copy, Debug)]
pub(crate) struct Standing {
    pub(crate) set_id: u64,
    pub(crate) sighting: Sighting,
    pub(crate) applied: Option<u64>,
    /// The term in which it serves clients, if it does.
    pub(crate) serving_term: Option<u64>,
    /// Its mirror may be damaged, or it is shutting down. It leads only if no other member can.
    pub(crate) avoids_leading: bool,
    /// See [`Mirror::capacity_bytes`](crate::mirror::Mirror::capacity_bytes).
    pub(crate) capacity_bytes: Option<u64>,
    /// The free space of its disk.
    pub(crate) free_bytes: Option<u64>,
    /// The free space that it requires of a majority when it leads. The default depends on its disk.
    pub(crate) watermark_bytes: u64,
    /// See [`Mirror::is_complete`](crate::mirror::Mirror::is_complete).
    pub(crate) is_complete: bool,
    /// The broker's time, if it has followed that since a leader served.
    pub(crate) broker_ms: Option<u64>,
    pub(crate) has_users: bool,
    /// It has durably stored that the set is dissolved.
    pub(crate) is_dissolved: bool,
}
struct_codec!(Standing {
    set_id,
    sighting,
    applied,
    serving_term,
    avoids_leading,
    capacity_bytes,
    free_bytes,
    watermark_bytes,
    is_complete,
    broker_ms,
    has_users,
    is_dissolved
});

impl Standing {
    /// Returns whether producers would stop if this member led.
    pub(crate) fn lacks_space_to_lead(&self) -> bool {
        self.free_bytes
            .is_some_and(|free| free < self.watermark_bytes)
    }

    /// Returns whether this member has less space than `leader` requires, or is about to.
    pub(crate) fn is_running_out_of_space_under(&self, leader: &Standing) -> bool {
        let margin = (leader.watermark_bytes / 8).min(128 << 20);
        self.free_bytes
            .is_some_and(|free| free < leader.watermark_bytes + margin)
    }

    /// Returns whether this member's space would last a while under `leader`.
    pub(crate) fn has_ample_space_under(&self, leader: &Standing) -> bool {
        let margin = (leader.watermark_bytes / 4).min(256 << 20);
        self.free_bytes
            .is_none_or(|free| free >= leader.watermark_bytes + margin)
    }
}

impl Status {
    /// Returns the member's standing, if it belongs to this set.
    pub(crate) fn standing_in(&self, set_id: u64) -> Option<Standing> {
        match self.stage {
            Stage::Joined(standing) if standing.set_id == set_id => Some(standing),
            _ => None,
        }
    }

    pub(crate) fn serving_term(&self) -> Option<u64> {
        match self.stage {
            Stage::Joined(standing) => standing.serving_term,
            Stage::Waiting(_) => None,
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        let details = self.details.as_ref();
        details.is_some_and(|details| details.is_stopping)
    }

    /// Returns whether the member has users, or brings them to a new set.
    pub(crate) fn has_users(&self) -> bool {
        match self.stage {
            Stage::Joined(standing) => standing.has_users,
            Stage::Waiting(assets) => assets.has_users,
        }
    }
}

impl Standing {
    pub(crate) fn replica(&self) -> ReplicaId {
        self.sighting.replica
    }
}

pub(crate) struct Append {
    pub(crate) watermark: Watermark,
    pub(crate) request: AppendEntriesRequest<Types>,
}
struct_codec!(Append { watermark, request });

pub(crate) struct Appended {
    pub(crate) watermark: Watermark,
    pub(crate) last: Option<EntryId>,
}
struct_codec!(Appended { watermark, last });

pub(crate) struct Install {
    pub(crate) vote: Vote,
    pub(crate) snapshot: Snapshot,
}
struct_codec!(Install { vote, snapshot });

pub(crate) type Digest = [u8; 32];

#[derive(Clone, Copy)]
pub(crate) struct ChunkRequest {
    pub(crate) number: u64,
    pub(crate) offset: u64,
    pub(crate) length: u32,
    /// The digest of what the sender has there.
    pub(crate) known: Option<Digest>,
}
struct_codec!(ChunkRequest {
    number,
    offset,
    length,
    known
});

pub(crate) struct ChunkResponse {
    /// See [`Chunk::changed`](crate::mirror::Chunk::changed).
    pub(crate) changed: Option<u64>,
    pub(crate) content: ChunkContent,
}
struct_codec!(ChunkResponse { changed, content });

#[derive(PartialEq)]
pub(crate) enum ChunkContent {
    Known,
    Zeros(u32),
    /// Shorter than was asked for only if the file has been truncated.
    Data(Bytes),
    /// The member does not have the file in its manifest.
    Absent,
    Unreadable,
}
enum_codec!(ChunkContent {
    1 => Known,
    2 => Zeros(length),
    3 => Data(bytes),
    4 => Absent,
    5 => Unreadable,
});

impl ChunkContent {
    /// Returns the content, if the response to a request for `length` bytes has it.
    pub(crate) fn into_bytes(self, length: u32) -> Option<Bytes> {
        match self {
            ChunkContent::Zeros(count) => Some(vec![0; count.min(length) as usize].into()),
            ChunkContent::Data(bytes) => Some(bytes),
            ChunkContent::Known | ChunkContent::Absent | ChunkContent::Unreadable => None,
        }
    }
}
