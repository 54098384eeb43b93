//! Messages between connections and the registry's table of client ids.

use packhorse_model::{ConnectionId, ShardId};
use std::sync::Arc;

/// What happens when two connections have the same client id, and one wants it for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exclusivity {
    RefuseNew,
    CloseOld,
}

#[derive(Debug)]
pub(crate) struct ClientIdClaim {
    pub(crate) connection: ConnectionId,
    pub(crate) shard: ShardId,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) exclusivity: Option<Exclusivity>,
}

#[derive(Debug)]
pub(crate) enum ClientIdMail {
    Claim(ClientIdClaim),
    Release(ConnectionId),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum ClientIdEvent {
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
