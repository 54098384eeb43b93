//! Identifies the sender of a request.

use packhorse_model::{ConnectionId, ShardId};

/// An XA thread of control: an AMQP coordinator link, or a session of another protocol. It is
/// actively associated with at most one branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Control {
    /// The connection that owns the control.
    pub connection: ConnectionId,
    /// Identifies the control within its connection. Never reused on that connection.
    pub number: u32,
    /// The connection's shard.
    pub shard: ShardId,
}

/// The destination of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplyTo {
    /// The control that sent the request.
    pub control: Control,
    /// Identifies the request among those of the control.
    pub question: u32,
}
