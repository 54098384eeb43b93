//! The connection limit and connection ids of the process, and the choice of a shard for each new
//! connection.

use crate::Host;
use crate::accept::LogThrottle;
use crate::connection::{Counted, Slot, Socket};
use crate::mailbox::{Accepted, Mailbox, Post};
use packhorse_broker::Security;
use packhorse_model::ConnectionId;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// At the connection limit, the time that a connection has for its handshakes, and again for its
/// login.
pub(crate) const GRACE_US: u64 = 1_000_000;
/// How often a thread whose connections have used up their grace checks whether the limit is
/// reached.
pub(crate) const RECHECK_US: u64 = 100_000;

/// What all threads that create connections share; see
/// [`ShardPoll::admission`](crate::ShardPoll::admission).
#[derive(Clone)]
pub struct Admission {
    /// The mailboxes of all shards, in their order.
    pub(crate) mailboxes: Arc<[Arc<Mailbox>]>,
    open: Arc<AtomicUsize>,
    /// The number of open connections in the slots for nodes.
    open_for_nodes: Arc<AtomicUsize>,
    last_id: Arc<AtomicU64>,
    /// The number of incoming connections that are not known to have logged in.
    unauthenticated: Arc<AtomicUsize>,
}

impl Admission {
    pub(crate) fn new(mailboxes: Arc<[Arc<Mailbox>]>) -> Admission {
        Admission {
            mailboxes,
            open: Arc::default(),
            open_for_nodes: Arc::default(),
            last_id: Arc::default(),
            unauthenticated: Arc::default(),
        }
    }
}

/// Admits the connections of one thread and deals them to the shards in turn.
pub(crate) struct Distributor {
    shared: Admission,
    max_connections: usize,
    next_shard: usize,
    log: LogThrottle,
}

impl Distributor {
    pub(crate) fn new(shared: Admission, max_connections: usize) -> Distributor {
        Distributor {
            shared,
            max_connections,
            next_shard: 0,
            log: LogThrottle::default(),
        }
    }

    pub(crate) fn admission(&self) -> Admission {
        self.shared.clone()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.shared.open.load(Ordering::Relaxed) >= self.max_connections
    }

    /// Returns whether connections without a login must give way. New ones wait in the backlog
    /// meanwhile.
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_full() && self.shared.unauthenticated.load(Ordering::Relaxed) > 0
    }

    /// Returns whether the slots for nodes are taken too, or there are none.
    pub(crate) fn is_exhausted(&self, host: &impl Host) -> bool {
        let open_for_nodes = self.shared.open_for_nodes.load(Ordering::Relaxed);
        self.is_full() && open_for_nodes >= host.node_connections()
    }

    /// Reserves a connection slot: an ordinary one, or else one for nodes. The error names the limit
    /// that is reached.
    pub(crate) fn slot(&self, host: &impl Host) -> Result<Slot, String> {
        let ordinary = Counted::new(&self.shared.open, self.max_connections);
        let is_for_nodes = ordinary.is_none();
        let open = ordinary
            .or_else(|| Counted::new(&self.shared.open_for_nodes, host.node_connections()))
            .ok_or_else(|| self.describe_limit())?;

        Ok(Slot {
            _open: open,
            is_for_nodes,
            unauthenticated: None,
        })
    }

    fn describe_limit(&self) -> String {
        format!(
            "amqp.max_connections = {} are open (the open file limit, ulimit -n, caps this setting)",
            self.max_connections
        )
    }

    /// Takes a slot for an incoming connection, or logs its refusal.
    pub(crate) fn admit(&mut self, peer: SocketAddr, host: &impl Host) -> Option<Slot> {
        let mut slot = match self.slot(host) {
            Ok(slot) => slot,
            Err(limit) => {
                self.log.warn(host, |count| {
                    format!("closed {count} new connections, the last from {peer}: {limit}")
                });
                return None;
            }
        };

        if slot.is_for_nodes {
            let limit = self.describe_limit();
            self.log.warn(host, |count| {
                format!(
                    "closed {count} new connections unless they came from a node, the last from {peer}: {limit}"
                )
            });
        } else if host.requires_login() {
            slot.unauthenticated = Counted::new(&self.shared.unauthenticated, usize::MAX);
        }
        Some(slot)
    }

    pub(crate) fn next_id(&self) -> ConnectionId {
        ConnectionId(self.shared.last_id.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Gives the connection an id, and posts it to the next shard in round-robin order.
    pub(crate) fn deal(&mut self, socket: Socket, mut security: Option<Security>) {
        if socket.slot.is_for_nodes {
            security.get_or_insert_default().is_for_nodes = true;
        }

        let accepted = Accepted {
            connection: self.next_id(),
            socket,
            security,
        };
        self.shared.mailboxes[self.next_shard].post(Post::Accepted(Box::new(accepted)));
        self.next_shard = (self.next_shard + 1) % self.shared.mailboxes.len();
    }
}
