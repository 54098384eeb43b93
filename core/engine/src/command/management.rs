//! Commands that carry management requests between the nodes of a cluster. The broker does not read
//! the payloads.

use bytes::Bytes;

/// The largest request or response, in bytes.
pub const MAX_MANAGEMENT_BYTES: usize = 4 << 20;

/// A step of a management request between two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ManagementCommand {
    /// Lists the other nodes. Answered by [`ManagementReply::Nodes`].
    Nodes,
    /// Sends a request to another node. Answered by [`ManagementReply::Response`].
    Ask {
        /// A name from [`ManagementReply::Nodes`], or this node's.
        node: String,
        /// How long to wait for the response.
        timeout_ms: u64,
        /// The request.
        payload: Bytes,
    },
    /// Waits for the next request from another node. It replaces any earlier `Accept` that is still
    /// waiting. Answered by [`ManagementReply::Request`].
    Accept,
    /// Responds to the request with this number. Answered by [`ManagementReply::Sent`].
    Respond(u64, Bytes),
    /// Lists the nodes that have not applied every acknowledged change of the catalog. Answered by
    /// [`ManagementReply::Behind`].
    Behind,
}

/// The reply to a [`ManagementCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ManagementReply {
    /// The other nodes, including those that are down.
    Nodes {
        /// The nodes' names, sorted. A node without a unique name is given by its broker id.
        names: Vec<String>,
        /// This node has yet to learn of the others.
        is_joining: bool,
    },
    /// The node's response, or why there is none.
    Response(Result<Bytes, NoResponse>),
    /// A request and its number.
    Request(u64, Bytes),
    /// The response is on its way.
    Sent,
    /// The names of the nodes that are behind, sorted.
    Behind(Vec<String>),
}

/// Why a node has not responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoResponse {
    /// There is no connection to the node.
    Unreachable,
    /// The node has too many open requests.
    Busy,
    /// The request exceeds [`MAX_MANAGEMENT_BYTES`].
    TooLarge,
    /// The time ran out or the connection failed. Only in this case may the request have been
    /// carried out.
    Unanswered,
}
