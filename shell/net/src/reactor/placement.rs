//! Passes a socket to the shard that its connection has moved to.

use super::{Reactor, lost};
use crate::connection::Connection;
use crate::mailbox::{Moved, Post};
use crate::{Host, Machine};
use packhorse_broker::{ConnectionMove, Lost};
use packhorse_model::Now;
use std::io;

impl<M: Machine, H: Host> Reactor<M, H> {
    /// Posts a socket behind the mail that carries its connection. Both arrive in the same turn.
    #[cold]
    pub(super) fn send_socket(&mut self, moved: ConnectionMove) {
        let id = moved.connection.0;
        let connection = self.deregister(id);
        let post = Post::Moved(Box::new(Moved { id, connection }));
        self.outgoing[usize::from(moved.to.0)].push(post);
    }

    fn deregister(&mut self, id: u64) -> io::Result<Connection> {
        let mut connection = self
            .connections
            .remove(&id)
            .ok_or(io::ErrorKind::NotConnected)?;
        connection.transport.deregister(self.poll.registry())?;

        // These refer to this reactor's lists. Only a connection with a login moves.
        connection.queued = false;
        connection.dirty = false;
        connection.slot.unauthenticated = None;
        Ok(connection)
    }

    #[cold]
    pub(super) fn on_moved(&mut self, Moved { id, connection }: Moved, now: Now) {
        match connection.and_then(|connection| self.watch(id, connection)) {
            // The transport may hold output that the machine no longer knows of.
            Ok(()) => self.unblocked.push(id),
            Err(error) => {
                let how = Lost::Error(error.to_string());
                self.machine.handle(lost(id, how), now, &mut self.effects);
            }
        }
    }
}
