//! The interface between a node and its ordered log, as plain data.
//!
//! A log keeps a [`State`](crate::State) of its own. It applies each committed proposal to that
//! state, reports those that were accepted, and compacts itself to the state's snapshot. Requests
//! and events each keep their order. [`contract`](crate::contract) checks an implementation.

use crate::LogId;
use bytes::Bytes;
use packhorse_model::BrokerId;

/// What a node asks of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogRequest {
    /// The first request of a run. Answered by [`LogEvent::Missing`] or [`LogEvent::Snapshot`].
    Open {
        /// This node.
        node: BrokerId,
        /// Its name.
        name: String,
        /// The node's store has gone back in time, so a local log must not be trusted.
        is_restored: bool,
        /// What the node's store has applied. A local log that ends before it has lost entries.
        applied: Applied,
    },
    /// Starts a log from this snapshot, and is always answered by a snapshot. It replaces a local
    /// log, and makes this node the only voter. A shared log that exists already stays.
    Found(Bytes),
    /// Drops any other local log, and gets this one from the peers. The node must receive the log
    /// and be able to propose before it is a member.
    Follow(LogId),
    /// Appends an encoded [`Proposal`](crate::Proposal). It may be lost, delayed or repeated.
    Propose(Bytes),
    /// Asks a log with voters for its end, without writing. The request may be lost. The number
    /// returns in [`LogEvent::Read`].
    Read(u64),
    /// The nodes that [`LogEvent::Send`] can reach from now on.
    Peers(Vec<BrokerId>),
    /// What another node's log has sent.
    Received {
        /// The sender.
        from: BrokerId,
        /// The message.
        bytes: Bytes,
    },
    /// Prepares the others to go on without this node. Answered by [`LogEvent::HandedOver`]. Even
    /// after that answer, the log keeps trying to pass on a [needed vote](LogStatus::needs_vote_of)
    /// until it is closed.
    HandOver,
    /// The last request of a run.
    Close,
}

/// A position in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The log, or 0 for none.
    pub log_id: LogId,
    /// The position of the last change.
    pub position: u64,
}

/// What a log tells its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// There is no log to read, until one is founded or followed.
    Missing,
    /// An encoded state, which the next entries follow. It comes first, and after each gap.
    ///
    /// It may be older than what the node has seen. But a log that has lost entries which it has
    /// reported in this run must continue under a new id.
    Snapshot(Bytes),
    /// The next accepted proposals, which are durable in the log.
    Entries(Vec<Entry>),
    /// Answers [`LogRequest::Read`].
    Read {
        /// The request's number.
        number: u64,
        /// No entry beyond this position was committed before the request.
        position: u64,
    },
    /// The log's status has changed.
    Status(LogStatus),
    /// A message of at most 4 MiB for another node's log. It may be lost.
    Send {
        /// The recipient.
        to: BrokerId,
        /// The message.
        bytes: Bytes,
    },
    /// The hand-over has got as far as it can for now. The status tells whether the others still
    /// [need this node's vote](LogStatus::needs_vote_of).
    HandedOver,
}

/// An accepted proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The state's position after the proposal.
    pub position: u64,
    /// The encoded proposal.
    pub bytes: Bytes,
}

/// The health of a log, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogStatus {
    /// The node that orders proposals. A database has none.
    pub leader: Option<BrokerId>,
    /// The nodes of which a majority must store each entry. A database has none. This node stays
    /// listed until the loss of its vote is committed.
    pub voters: Vec<BrokerId>,
    /// Proposals can be expected to commit. While this is false, the node holds commands back.
    pub has_majority: bool,
    /// How long an outage of the log the node's store survives, or 0. Claims last at least this
    /// long, and so does the read lease of a cluster's only member.
    pub tolerated_outage_ms: u64,
}

impl LogStatus {
    /// Returns whether the other voters are too few to form a majority without `node`.
    pub fn needs_vote_of(&self, node: BrokerId) -> bool {
        self.voters.len() <= 2 && self.voters.contains(&node)
    }
}
