//! The state that a reactor keeps for each connection.

use crate::read_size::ReadSize;
use crate::transport::Transport;
use packhorse_broker::Endpoint;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts toward the connection limit of the process until it is dropped.
pub(crate) struct Slot {
    pub(crate) _open: Counted,
    /// The slot is one of those for the nodes of the cluster.
    pub(crate) is_for_nodes: bool,
    /// Set until a connection that needs a login is known to have one.
    pub(crate) unauthenticated: Option<Counted>,
}

/// Adds one to a shared counter while it exists.
pub(crate) struct Counted(Arc<AtomicUsize>);

impl Counted {
    /// Increments the counter, unless it has reached `limit`.
    pub(crate) fn new(counter: &Arc<AtomicUsize>, limit: usize) -> Option<Counted> {
        let counted = Counted(Arc::clone(counter));
        let before = counter.fetch_add(1, Ordering::Relaxed);

        // Above the limit, dropping `counted` undoes the increment.
        if before < limit { Some(counted) } else { None }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A connection that is ready for a shard.
pub(crate) struct Socket {
    pub(crate) transport: Transport,
    pub(crate) endpoint: Endpoint,
    pub(crate) slot: Slot,
}

/// The state of a graceful close.
pub(crate) struct Closing {
    /// Bytes still to write, and how many of them are written.
    pub(crate) rest: Vec<u8>,
    pub(crate) written: usize,
    /// The write side is shut down, and only the peer's end of stream is awaited.
    pub(crate) shut: bool,
    /// Bytes of input discarded since the close began.
    pub(crate) dropped: usize,
}

pub(crate) struct Connection {
    pub(crate) transport: Transport,
    /// Set once the shard has forgotten the connection. Output then continues until a deadline, and
    /// input is dropped.
    pub(crate) closing: Option<Closing>,
    /// The end of the stream has been read.
    pub(crate) eof: bool,
    /// The shard has paused reading, as back-pressure.
    pub(crate) paused: bool,
    /// The error of a failed write. It is reported once the remaining input has been read.
    pub(crate) broken: Option<String>,
    /// In the queue of connections to read.
    pub(crate) queued: bool,
    /// In the list of connections to write in this turn.
    pub(crate) dirty: bool,
    pub(crate) read_size: ReadSize,
    pub(crate) slot: Slot,
}

impl Connection {
    pub(crate) fn new(transport: Transport, slot: Slot) -> Connection {
        Connection {
            transport,
            closing: None,
            eof: false,
            paused: false,
            broken: None,
            queued: false,
            dirty: false,
            read_size: ReadSize::new(),
            slot,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.closing.is_none()
    }
}
