//! Where a message has been. The route travels and is stored beside the message, for loop control.

use crate::wire_struct;
use alloc::vec;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, QueueId};

/// Brokers that a route remembers. That is more than any hop limit allows in a row.
const LENGTH: usize = 24;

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
        let id = u128::from_be_bytes(broker.0);
        Tag {
            value: ((id >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ id as u64,
        }
    }
}

wire_struct! {
    /// The history of a message that has left its *home*, the queue that it was published to.
    pub struct Route {
        home_broker: BrokerId,
        home_queue: QueueId,
        transfers: u8,
        /// The other brokers that it has reached, each with its distance from home in hops.
        visited: Vec<(Tag, u8)>,
    }
}

impl Route {
    /// The largest encoding of a route that [`Route::extend`] builds.
    pub const MAX_BYTES: usize = 29 + 9 * LENGTH;

    /// Returns the route of a message that has never left.
    pub fn new(home_broker: BrokerId, home_queue: QueueId) -> Route {
        Route {
            home_broker,
            home_queue,
            transfers: 0,
            visited: vec![],
        }
    }

    /// Returns whether the message was published to this queue.
    pub fn is_home(&self, broker: BrokerId, queue: QueueId) -> bool {
        (self.home_broker, self.home_queue) == (broker, queue)
    }

    /// Returns how often the message has moved.
    pub fn transfers(&self) -> u8 {
        self.transfers
    }

    /// Makes another queue the one where the message regains its position. All distances stay as they are.
    pub fn rebase(&mut self, broker: BrokerId, queue: QueueId) {
        let former = core::mem::replace(&mut self.home_broker, broker);
        self.home_queue = queue;
        self.extend(former, 0);
        self.forgive_transfers();
    }

    /// Counts the transfers so far as one, because they have served consumers.
    pub fn forgive_transfers(&mut self) {
        self.transfers = self.transfers.min(1);
    }

    /// Forgets the visits to the other nodes of `broker`'s cluster, which are all equally far from home.
    pub fn forget_other_nodes(&mut self, broker: BrokerId) {
        let own_hops = self.hops_to(broker);
        self.visited
            .retain(|(tag, hops)| *tag == broker.into() || Some(*hops) != own_hops);
        self.forgive_transfers();
    }

    /// Returns the hops from home to `broker`, if the message has been there.
    pub fn hops_to(&self, broker: BrokerId) -> Option<u8> {
        let visit = self.visited.iter().find(|(tag, _)| *tag == broker.into());
        visit
            .map(|(_, hops)| *hops)
            .or((broker == self.home_broker).then_some(0))
    }

    /// Adds a transfer to `broker`, which is `hops` from home unless the message has been there before.
    pub fn extend(&mut self, broker: BrokerId, hops: u8) {
        self.transfers = self.transfers.saturating_add(1);
        if self.hops_to(broker).is_none() {
            self.visited.push((broker.into(), hops));
            self.visited
                .drain(..self.visited.len().saturating_sub(LENGTH));
        }
    }
}
