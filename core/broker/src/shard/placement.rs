//! Sends connections to the shards of their queues, and receives them. The link layer decides which
//! connections move.

use super::{Phase, Shard};
use crate::frontend::AnyFrontend;
use packhorse_engine::command::Command;
use packhorse_engine::io::Level;
use packhorse_engine::mail::{Body, ConnectionsMail};
use packhorse_model::{ConnectionId, ShardId};
use packhorse_session::frontend::Closing;
use packhorse_session::links::MovedLinks;
use packhorse_store::Store;

/// A connection that has left its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionMove {
    /// The connection, which keeps its id and its unwritten output.
    pub connection: ConnectionId,
    /// The shard that the socket belongs to from now on.
    pub to: ShardId,
}

/// The content of [`ConnectionsMail::Arrive`].
struct MovedConnection {
    frontend: AnyFrontend,
    links: MovedLinks,
}

impl<S: Store> Shard<S> {
    /// Takes the connections that have left in the last turn. Their new shard must get that turn's
    /// mail before any further input from their sockets.
    pub fn take_moves(&mut self) -> Vec<ConnectionMove> {
        std::mem::take(&mut self.moves)
    }

    /// Mails the connections that have a place on another shard, if they can still move.
    #[cold]
    pub(super) fn send_connections(&mut self) {
        for reservation in self.owners.links.take_due_moves() {
            let connection = reservation.link.connection;
            let to = reservation.to;
            let mut broker = self.owners.broker();

            if self.phase == Phase::Running
                && broker.may_depart(reservation.link)
                && let Some(frontend) = self.connections.take_movable(connection)
            {
                let text = format!("moves to shard {}, which has its queue", to.0);
                broker.log(Level::Debug, connection, text);

                let links = broker.depart(reservation, &frontend.session().txns);
                let mail = ConnectionsMail::Arrive(Box::new(MovedConnection { frontend, links }));
                self.owners.cx.outbox.send(to, Body::Connections(mail));
                self.moves.push(ConnectionMove { connection, to });
            } else {
                broker.cancel_move(reservation);
            }
        }
    }

    #[cold]
    pub(super) fn on_connections_mail(&mut self, mail: ConnectionsMail) {
        match mail {
            ConnectionsMail::Arrive(moved) => {
                let moved = moved
                    .downcast()
                    .expect("only this module sends connections");
                self.receive_connection(*moved);
            }
            ConnectionsMail::Command(id, command) => {
                self.run_command(id, Command::Clients(*command))
            }
        }
    }

    fn receive_connection(&mut self, moved: MovedConnection) {
        let MovedConnection {
            mut frontend,
            links,
        } = moved;
        let id = frontend.session().peer.origin.connection;
        self.connections.insert(id, |origin, _secret| {
            frontend.on_moved(origin);
            frontend
        });

        let mut broker = self.owners.broker();
        let frontend = self.connections.by_id(id).expect("it was just inserted");
        let session = frontend.session();
        for event in broker.arrive(session.peer.origin, links, &session.txns) {
            frontend.on_event(&mut broker, event);
        }

        if self.phase != Phase::Running {
            frontend.close(&mut broker, Closing::Shutdown);
        }
    }
}
