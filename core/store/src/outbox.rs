//! A store's outbox: a table into which applications insert messages within their own database
//! transactions.
//!
//! The store offers an address to shard 0, which then alternates [`OutboxRequest::Fetch`] and
//! [`OutboxRequest::Finish`] until it closes the address. A row is deleted in the batch that
//! enqueues its message; see [`Op::outbox_taken`].

use crate::{MetaKind, Op};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::BrokerId;

/// A row's id, and its message as an AMQP 1.0 producer would send it or the reason why it has none.
pub type OutboxRow = (u64, Result<Vec<u8>, String>);

/// The subscriptions that another node has stored in the same database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherNode {
    /// The identity of the node.
    pub broker: BrokerId,
    /// The stored definitions of its durable subscriptions.
    pub subscriptions: Vec<Vec<u8>>,
    /// The names of its queues of virtual topics.
    pub virtual_queues: Vec<String>,
}

/// An outbox event for one address, sent by the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutboxEvent {
    /// Rows are waiting. This is not repeated before [`OutboxRequest::Close`].
    Offer,
    /// Answers a fetch with the oldest rows.
    Rows(Vec<OutboxRow>),
    /// Answers a fetch for a topic with the oldest rows, and with subscriptions that were read
    /// after them.
    TopicRows(Vec<OutboxRow>, Vec<OtherNode>),
    /// Answers a look-up.
    Found {
        /// Whether any node has a queue of the name.
        queue: bool,
        /// Whether any node has a topic of the name.
        topic: bool,
    },
}

/// An outbox request for one address, sent by the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutboxRequest {
    /// Asks for at most this many rows.
    Fetch(u32),
    /// As `Fetch`, and asks for the subscriptions on other nodes that may match the named topic.
    FetchForTopic(u32, String),
    /// Asks what the nodes of the database have under this name.
    LookUp(String),
    /// Ends a fetch, and lists the rows that were not confirmed, each by its id and with an
    /// optional error. A row with an error is not offered again.
    Finish(Vec<(u64, Option<String>)>),
    /// Ends the offer. Rows of an unfinished fetch were not used. An error applies to all rows of
    /// the address.
    Close(Option<String>),
}

impl Op {
    /// Returns the operation that deletes a fetched row. For a store without an outbox it deletes a
    /// key that was never set.
    pub fn outbox_taken(row: u64) -> Op {
        Op::meta(
            MetaKind::OutboxRow,
            Bytes::copy_from_slice(&row.to_be_bytes()),
            None,
        )
    }

    /// The inverse of [`Op::outbox_taken`].
    pub fn taken_outbox_row(&self) -> Option<u64> {
        match self {
            Op::Meta(meta) if meta.kind == MetaKind::OutboxRow as u8 => {
                meta.key[..].try_into().ok().map(u64::from_be_bytes)
            }
            _ => None,
        }
    }
}
