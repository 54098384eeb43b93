//! One socket as its loop sees it.

use crate::read_size::ReadSize;
use crate::transport::Transport;
use packhorse_broker::Endpoint;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A place among the connections that the process may have; freed when dropped.
pub(crate) struct Slot {
    pub(crate) _open: Counted,
    /// Set until a connection that needs a login is known to have one.
    pub(crate) unauthenticated: Option<Counted>,
}

/// Adds one to a shared counter while it exists.
pub(crate) struct Counted(Arc<AtomicUsize>);

impl Counted {
    pub(crate) fn new(counter: &Arc<AtomicUsize>, limit: usize) -> Option<Counted> {
        let counted = Counted(Arc::clone(counter));
        (counter.fetch_add(1, Ordering::Relaxed) < limit).then_some(counted)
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

/// The end of a connection.
pub(crate) struct Closing {
    /// Bytes still to write, and how many of them are written.
    pub(crate) rest: Vec<u8>,
    pub(crate) written: usize,
    /// Our direction is shut: only the peer's end is waited for.
    pub(crate) shut: bool,
    /// Bytes dropped so far.
    pub(crate) dropped: usize,
}

pub(crate) struct Connection {
    pub(crate) transport: Transport,
    /// Set once the shard has forgotten the connection. Output then continues until a deadline, and input is dropped.
    pub(crate) closing: Option<Closing>,
    /// The end of the stream has been read.
    pub(crate) eof: bool,
    /// The shard wants no bytes now.
    pub(crate) paused: bool,
    /// A write failed with these words.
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
