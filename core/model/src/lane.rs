//! The identity of a lane, and what a message remembers of its way between brokers.

use crate::{BrokerId, QueueId, Sequence};
use bytes::Bytes;

/// The end of a lane that this broker holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LaneRole {
    /// Messages leave the local queue.
    Source,
    /// Messages arrive in the local queue.
    Target,
}

/// The local end of a lane: a one-way path between a local queue and a queue of a peer. Ordered by
/// local queue first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LaneId {
    /// The local queue, which may have been deleted. Its shard owns the lane.
    pub queue: QueueId,
    /// The direction.
    pub role: LaneRole,
    /// The other broker.
    pub peer: BrokerId,
    /// The queue at the other broker.
    pub peer_queue: QueueId,
}

impl LaneId {
    /// The lowest id that a lane of `queue` can have, for range queries.
    pub fn first_of(queue: QueueId) -> LaneId {
        LaneId {
            queue,
            role: LaneRole::Source,
            peer: BrokerId([0; 16]),
            peer_queue: QueueId(0),
        }
    }
}

/// Where a message that arrived over a lane came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The message's first queue and its path from there, encoded by the lane protocol.
    pub route: Bytes,
    /// The message's sequence number in its first queue.
    pub sequence: Sequence,
}

impl Origin {
    /// Returns the node that has lent out the message with this route (`docs/formats/homes.md`).
    ///
    /// A route is a header followed by visits of a fixed size. One extra byte at the end marks a
    /// loan, and the header then begins with the lender's id.
    pub fn lender(route: &[u8]) -> Option<BrokerId> {
        const HEADER_BYTES: usize = 29;
        const VISIT_BYTES: usize = 9;

        let is_lent = route.len().checked_sub(HEADER_BYTES)? % VISIT_BYTES == 1;
        if !is_lent {
            return None;
        }
        route.first_chunk().copied().map(BrokerId)
    }
}
