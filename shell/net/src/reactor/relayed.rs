//! Takes the notices of the pipes that carry relayed clients.

use super::{Ending, Reactor, enqueue, lost};
use crate::{Host, Machine};
use packhorse_broker::Lost;
use packhorse_model::Now;

impl<M: Machine, H: Host> Reactor<M, H> {
    pub(super) fn on_pipe_ready(&mut self, id: u64, now: Now) {
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };

        let was_blocked = !connection.transport.is_writable();
        connection.transport.on_pipe_ready();
        enqueue(&mut self.ready, id, connection);
        if was_blocked {
            self.unblocked.push(id);
        }

        // No read would notice the loss of a paused connection.
        if let Some(how) = connection.transport.relay_loss()
            && connection.paused
            && connection.is_open()
            && self.ending.iter().all(|ending| ending.id != id)
        {
            let abort = how != Lost::RelayStopping;
            self.machine.handle(lost(id, how), now, &mut self.effects);
            self.ending.push(Ending { id, abort });
        }
    }
}
