//! Messages between connections and the registry's table of client ids.

use packhorse_model::{ConnectionId, ShardId};
use std::sync::Arc;

/// What happens when two connections have the same client id, and one wants it for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusivity {
    RefuseNew,
    CloseOld,
}

/// A connection's claim to a client id.
#[derive(Debug)]
pub struct ClientIdClaim {
    pub connection: ConnectionId,
    pub shard: ShardId,
    pub user: Option<Arc<str>>,
    pub exclusivity: Option<Exclusivity>,
}

/// Mail for the registry of client ids.
#[derive(Debug)]
pub enum ClientIdMail {
    Claim(ClientIdClaim),
    Release(ConnectionId),
}

/// What a connection learns about its claim to a client id.
#[derive(Clone, Copy, Debug)]
pub enum ClientIdEvent {
    Granted,
    /// Another connection has the id. The claim is still granted if that ends before the claim is
    /// released.
    InUse,
    /// Another connection wants this one's id. Writing to the socket reveals whether the peer has
    /// restarted.
    Contested,
    /// This connection must close, because a newer one takes its id.
    Evicted,
    /// This connection must close, because an unreachable node may have a holder of its id.
    Unavailable,
}
