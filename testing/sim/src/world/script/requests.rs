//! Scripts with request/reply over temporary queues.

use super::{Script, Who};
use crate::client::{Role, Rpc};

impl Script {
    /// Starts a client that sends one request to the queue.
    pub fn requester(&mut self, queue: &str) -> Who {
        self.enter(Role::Rpc(Rpc::new(queue, false)))
    }

    /// Starts a client that answers the requests in the queue.
    pub fn responder(&mut self, queue: &str) -> Who {
        self.enter(Role::Rpc(Rpc::new(queue, true)))
    }

    /// Returns two counts for a requester or responder: its sends that the broker has answered, and the messages that
    /// it has received.
    ///
    /// # Panics
    /// If the client is neither.
    pub fn exchanged(&self, who: Who) -> (usize, usize) {
        let Role::Rpc(rpc) = &self.world.people[who.0].role else {
            panic!("{who:?} does not use request/reply")
        };
        (rpc.sent, rpc.received)
    }
}
