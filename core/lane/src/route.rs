//! Where a message has been. The route travels and is stored beside the message, for loop control.

use crate::wire_struct;
use alloc::vec;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, QueueId};

/// Maximum brokers that a route remembers. That is more than any hop limit allows in a row.
const MAX_VISITS: usize = 24;

wire_struct! {
    /// A short form of a broker id. A collision can delay a message, but not lose it.
    #[derive(Copy)]
    pub struct Tag {
        /// The two halves of the id, mixed.
        pub value: u64,
    }
}

impl From<BrokerId> for Tag {
    fn from(broker: BrokerId) -> Tag {
        // Multiplying by an odd constant (2^64 divided by the golden ratio) keeps equal halves from
        // canceling out.
        let id = u128::from_be_bytes(broker.0);
        let high = (id >> 64) as u64;
        let low = id as u64;
        Tag {
            value: high.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ low,
        }
    }
}

wire_struct! {
    /// A broker that a message has reached.
    struct Visit {
        broker: Tag,
        /// The broker's distance from the message's origin.
        hops: u8,
    }
}

wire_struct! {
    /// The history of a message that has left its origin, the queue that it was published to.
    pub struct Route {
        origin_broker: BrokerId,
        origin_queue: QueueId,
        transfers: u8,
        /// The brokers other than its origin that the message has reached, oldest first.
        visited: Vec<Visit>,
    }
}

impl Route {
    /// The largest encoding of a route that [`Route::extend`] builds: a header of 29 bytes, and 9
    /// bytes per visit.
    pub const MAX_BYTES: usize = 29 + 9 * MAX_VISITS;

    /// Returns the route of a message that has never left.
    pub fn new(origin_broker: BrokerId, origin_queue: QueueId) -> Route {
        Route {
            origin_broker,
            origin_queue,
            transfers: 0,
            visited: vec![],
        }
    }

    /// Returns whether the message was published to this queue.
    pub fn is_origin(&self, broker: BrokerId, queue: QueueId) -> bool {
        self.origin_broker == broker && self.origin_queue == queue
    }

    /// Returns how often the message has moved.
    pub fn transfers(&self) -> u8 {
        self.transfers
    }

    /// Makes another queue the origin, where the message regains its position. All distances stay
    /// as they are.
    pub fn rebase(&mut self, broker: BrokerId, queue: QueueId) {
        let former_origin = core::mem::replace(&mut self.origin_broker, broker);
        self.origin_queue = queue;

        // An origin is not listed among the visits, so the former one must be added now.
        self.extend(former_origin, 0);
        self.forgive_transfers();
    }

    /// Counts the transfers so far as one, because they have served consumers.
    pub fn forgive_transfers(&mut self) {
        self.transfers = self.transfers.min(1);
    }

    /// Forgets the visits to the other nodes of `broker`'s cluster. They are recognized by having
    /// the same distance from the origin as `broker`.
    pub fn forget_other_nodes(&mut self, broker: BrokerId) {
        let own_hops = self.hops_to(broker);
        self.visited
            .retain(|visit| visit.broker == broker.into() || Some(visit.hops) != own_hops);
        self.forgive_transfers();
    }

    /// Returns the hops from the origin to `broker`, if the message has been there.
    pub fn hops_to(&self, broker: BrokerId) -> Option<u8> {
        let tag = Tag::from(broker);
        match self.visited.iter().find(|visit| visit.broker == tag) {
            Some(visit) => Some(visit.hops),
            None if broker == self.origin_broker => Some(0),
            None => None,
        }
    }

    /// Adds a transfer to `broker`, which is `hops` from the origin unless the message has been
    /// there before.
    pub fn extend(&mut self, broker: BrokerId, hops: u8) {
        self.transfers = self.transfers.saturating_add(1);
        if self.hops_to(broker).is_some() {
            return;
        }

        self.visited.push(Visit {
            broker: broker.into(),
            hops,
        });
        let excess = self.visited.len().saturating_sub(MAX_VISITS);
        self.visited.drain(..excess);
    }
}
