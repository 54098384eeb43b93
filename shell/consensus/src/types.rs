//! The types with which openraft is instantiated.

use bytes::Bytes;
use openraft::type_config::alias;
use packhorse_model::BrokerId;
use std::{fmt, io};

openraft::declare_raft_types!(
    /// Raft's information about a node is the node's name.
    pub Types: D = Proposal, R = (), NodeId = ReplicaId, Node = String
);

/// The state of a replica, as openraft reports it.
pub type Metrics = openraft::RaftMetrics<Types>;
/// A term and its leader or candidate.
pub type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, ReplicaId>;
/// The leader or candidate that a replica supports.
pub type Vote = openraft::Vote<LeaderId>;
/// What openraft calls a log id. In Packhorse, a log id names a whole log.
pub type EntryId = openraft::LogId<LeaderId>;
/// The voters and learners, with their names.
pub type Membership = openraft::Membership<ReplicaId, String>;
/// A membership and the entry that introduced it.
pub type StoredMembership = alias::StoredMembershipOf<Types>;
/// An entry of the log.
pub type Entry = alias::DefaultEntryOf<Types>;
/// The last entry and the membership that a snapshot covers.
pub type SnapshotMeta = alias::SnapshotMetaOf<Types>;
/// An encoded state, and what it covers.
pub type Snapshot = alias::SnapshotOf<Types, Bytes>;

/// Identifies one copy of the log. Raft is safe only if a voter never forgets anything, so a process
/// that loses its copy returns as another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId {
    /// The node of a cluster, or the hash of the name of a member of a replica set.
    pub broker: BrokerId,
    /// A random number for each copy.
    pub nonce: u64,
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:032x}/{:016x}",
            u128::from_be_bytes(self.broker.0),
            self.nonce
        )
    }
}

/// The storage suite of openraft numbers its nodes.
impl From<u64> for ReplicaId {
    fn from(number: u64) -> ReplicaId {
        ReplicaId {
            broker: BrokerId(u128::from(number).to_be_bytes()),
            nonce: 0,
        }
    }
}

/// An encoded proposal. It may hold password hashes, so it prints only its length.
#[derive(Clone, PartialEq, Eq)]
pub struct Proposal(pub Bytes);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "proposal of {} bytes", self.0.len())
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns a number from the system's source of randomness.
pub fn random() -> io::Result<u64> {
    getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
}
