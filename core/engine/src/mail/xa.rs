//! Requests about transactions that may belong to another node of the cluster.

use super::{Body, Caller, LinksMail, Principal};
use packhorse_model::{Token, Xid};
use packhorse_txn::state::Verb;
use packhorse_txn::{ReplyTo, Start};

/// How a connection's XA requests are to be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum XaMode {
    #[default]
    Explicit,
    /// A start may mean a join or a resume.
    Implicit,
    /// As `Implicit`, and the client will repeat its branches if it loses this connection.
    Failover,
    /// As `Implicit`, and any request may repeat one of an earlier connection.
    Replaying,
}

/// A question about transactions that may be on any node.
#[derive(Debug)]
pub enum XaQuery {
    Branch {
        xid: Xid,
        verb: Verb,
        start: Option<Start>,
    },
    Recover {
        after: Option<Xid>,
        max: u32,
    },
    Status(Token),
    /// Fails the branch on whichever node has it. The answer comes when it cannot commit.
    WorkDropped(Xid),
}

/// An [`XaQuery`], with its user and the address for the answer.
#[derive(Debug)]
pub struct XaRequest {
    pub to: ReplyTo,
    pub user: Principal,
    pub mode: XaMode,
    pub query: XaQuery,
}

/// Mail for the service that finds XA branches in a cluster.
#[derive(Debug)]
pub enum XaMail {
    Request(XaRequest),
    /// Cancels a pending XA start, because the link that asked for it has closed. The branch would
    /// otherwise begin after its link is gone.
    CancelStart(ReplyTo),
    /// The start that the search with this token is about has become durable here.
    StartStored(u64),
    /// Another node's start has become durable here, so its response may leave.
    Witnessed {
        caller: Caller,
        response: Vec<u8>,
    },
    /// To every shard: an OpenWire or Core client of this node uses XA.
    InUse,
    /// To every shard, at a shutdown: the sender has closed its OpenWire and Core connections.
    ShardFinished,
}

impl From<XaMail> for Body {
    fn from(mail: XaMail) -> Body {
        Body::Links(LinksMail::Xa(Box::new(mail)))
    }
}
