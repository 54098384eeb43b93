//! The mail by which a connection moves to the shard of its queue.

use super::{Body, LinkRef};
use crate::command::ClientCommand;
use packhorse_model::{ConnectionId, QueueId};
use std::any::Any;

/// Mail between the shard that has accepted a connection and the shard of its queue.
#[derive(Debug)]
pub enum PlacementMail {
    /// To the queue's shard: reserve a place for the link's connection.
    Reserve(LinkRef, QueueId),
    /// From the queue's shard: the connection may come.
    Reserved(LinkRef, QueueId),
    /// From the queue's shard: the queue has no place left.
    Refused(LinkRef),
    /// To the queue's shard: the connection does not use its place.
    Cancel(ConnectionId, QueueId),
    /// To the queue's shard: another connection of the same client session has taken over.
    Superseded(ConnectionId),
    /// From the queue's shard: the connection has ended, and needs no more forwarding.
    Ended(ConnectionId),
}

impl From<PlacementMail> for Body {
    fn from(mail: PlacementMail) -> Body {
        Body::Links(super::LinksMail::Placement(mail))
    }
}

/// Mail for another shard's table of connections.
#[derive(Debug)]
pub enum ConnectionsMail {
    /// A connection that is moving. Its type belongs to a higher layer.
    Arrive(Box<dyn Any + Send + Sync>),
    /// The operator's command with this id concerns a connection that has moved.
    Command(u64, Box<ClientCommand>),
}
