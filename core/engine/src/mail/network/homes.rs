//! Messages about the home nodes of queues, between a queue's shard and the registry.

use super::LanesMail;
use crate::mail::Body;
use packhorse_catalog::Key;
use packhorse_model::BrokerId;

/// A queue's home, as the catalog has it.
#[derive(Clone, Copy, Debug)]
pub struct HomeRecord {
    pub node: BrokerId,
    pub revision: u64,
    /// Matters only on `node` itself.
    pub tenure: HomeTenure,
}

/// For how long a node may act as a queue's home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HomeTenure {
    /// Until it yields.
    Fixed,
    /// While it holds its claims.
    Leased,
    /// Not at all, because an earlier run may have lost the home.
    InDoubt,
}

/// What a home asks of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HomeChange {
    /// Stays the home through any failure. An earlier `Yield` or `Lease` can no longer apply.
    Fix,
    /// Stays the home only while this node holds its claims.
    Lease,
    /// Carries the successor, if any.
    Yield(Option<BrokerId>),
}

/// A change of one revision of a home's record.
#[derive(Debug)]
pub struct HomeRequest {
    /// The name of the record.
    pub name: String,
    pub revision: u64,
    pub change: HomeChange,
}

/// Mail about homes. It goes to the registry unless a variant says otherwise.
#[derive(Debug)]
pub enum HomesMail {
    /// The queue or subscription with this record needs a home, and this node applies.
    Wanted {
        queue: Key,
        generation: u64,
    },
    Change(HomeRequest),
    /// The note that this node is giving up the home is durable.
    ReleaseStored(HomeRequest),
    /// To every shard: the record has changed durably.
    Changed(String, Option<HomeRecord>),
    /// To every shard: whether the log takes commands.
    HasLog(bool),
}

impl From<HomesMail> for Body {
    fn from(mail: HomesMail) -> Body {
        Body::Lanes(LanesMail::Homes(Box::new(mail)))
    }
}
