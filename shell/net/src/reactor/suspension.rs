//! Closes all connections while the host may not serve, without sending their pending output.

use super::{Reactor, lost};
use crate::{Host, Machine};
use packhorse_broker::Lost;
use packhorse_model::Now;

impl<M: Machine, H: Host> Reactor<M, H> {
    pub(super) fn close_all_if_suspended(&mut self, now: Now) {
        if self.host.may_serve() || self.connections.is_empty() {
            return;
        }

        for (id, connection) in self.connections.drain() {
            if connection.is_open() && !self.ending.iter().any(|ending| ending.id == id) {
                self.machine
                    .handle(lost(id, Lost::Suspended), now, &mut self.effects);
            }
        }

        // The machine needs another turn to act on the lost connections.
        self.mailboxes[usize::from(self.shard.0)].wake();
    }
}
