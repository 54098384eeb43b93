//! The types with which openraft is instantiated.

use crate::machine::StateMachine;
use bytes::Bytes;
use openraft::type_config::alias;
use packhorse_model::BrokerId;
use std::{fmt, io};

openraft::declare_raft_types!(
    /// Raft's information about a node is the node's name.
    pub(crate) Types: D = Proposal, R = (), NodeId = ReplicaId, Node = String
);

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;
pub(crate) type Metrics = openraft::RaftMetrics<Types>;
pub(crate) type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, ReplicaId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
/// What openraft calls a log id. In Packhorse, a log id names a whole log.
pub(crate) type EntryId = openraft::LogId<LeaderId>;
pub(crate) type Membership = openraft::Membership<ReplicaId, String>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(crate) type Entry = alias::DefaultEntryOf<Types>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;
pub(crate) type Snapshot = alias::SnapshotOf<Types, Bytes>;

/// Identifies one copy of the log. Raft is safe only if a voter never forgets anything, so a broker
/// that loses its copy returns as another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReplicaId {
    pub(crate) broker: BrokerId,
    pub(crate) nonce: u64,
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
#[cfg(test)]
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
pub(crate) struct Proposal(pub(crate) Bytes);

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

pub(crate) fn random() -> io::Result<u64> {
    getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
}
