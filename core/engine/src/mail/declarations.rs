//! The exchanges, bindings and queues of AMQP 0-9-1, and the requests that change them.

use super::CloseReason;
use crate::command::Placement;
use packhorse_catalog::{ConsumerState, DeclaredQueue, Exchange, ExchangeBinding};
use packhorse_lane::wire_struct;
use packhorse_model::{PolicyPatch, QueueName};

wire_struct! {
    /// The limits of a virtual host.
    #[derive(Copy, Default)]
    pub struct HostLimits {
        /// Maximum connections on each node.
        pub connections: Option<u32>,
        pub queues: Option<u32>,
    }
}

/// A request about an exchange or a binding.
#[derive(Debug)]
pub enum ExchangeChange {
    /// Only checks that the exchange exists.
    Inspect(String),
    Declare(String, Exchange),
    Delete {
        name: String,
        if_unused: bool,
    },
    Bind(ExchangeBinding),
    Unbind(ExchangeBinding),
}

impl ExchangeChange {
    /// Returns the queue that the request binds or unbinds.
    pub fn queue(&self) -> Option<&str> {
        match self {
            ExchangeChange::Bind(binding) | ExchangeChange::Unbind(binding)
                if !binding.to_exchange =>
            {
                Some(&binding.destination)
            }
            _ => None,
        }
    }
}

/// Identifies a `basic.consume` on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PendingConsumerKey {
    pub connection: u64,
    pub number: u64,
}

/// A consumer that asks to be admitted to a queue.
#[derive(Clone, Copy, Debug)]
pub struct PendingConsumer {
    pub key: PendingConsumerKey,
    pub is_exclusive: bool,
}

/// A request about a queue of AMQP 0-9-1.
#[derive(Debug)]
pub enum QueueAction {
    Inspect,
    Declare(DeclaredQueue, PolicyPatch),
    /// As `Inspect`, for a client that is about to become a consumer. It is admitted unless the
    /// counts [exclude](QueueCounts::excludes) it. [`Declaration::Withdraw`] must follow.
    Consume(PendingConsumer),
    /// As `Inspect`, for a client that is about to take one message.
    Get,
    Purge,
    Delete {
        if_unused: bool,
        if_empty: bool,
    },
    /// Deletes the queue if it is exclusive to the connection with this number. With `None`,
    /// deletes it if it was exclusive to a connection of an earlier run of this node.
    Release(Option<u64>),
    /// Deletes an auto-delete queue whose last consumer has left by itself.
    Collect,
    /// Deletes a queue that no node has used for its `x-expires`, or an auto-delete queue whose
    /// consumer has not returned.
    Expire,
    /// Stores the state of the queue's consumers. Any but `Active` needs a count that finds none.
    Record(ConsumerState),
}

/// A request that `Event::Declared` answers.
#[derive(Debug)]
pub enum Declaration {
    Exchange(ExchangeChange),
    Queue(QueueName, QueueAction),
    /// As `Queue`, for a name that this broker has just generated, and so no other node uses.
    ServerNamed(QueueName, QueueAction),
    /// Ends a [`QueueAction::Consume`]: the request has failed, an ordinary consumer's link is open,
    /// or an exclusive consumer has ended. There is no answer.
    Withdraw(PendingConsumerKey),
    /// Waits until this node has deleted the auto-delete queues that have lost their last consumer,
    /// so that the client finds them gone on other nodes too.
    AwaitCollection,
    /// Deletes the exclusive queues of the asking connection. Later requests wait for the
    /// deletions, and in a cluster so does the answer.
    Release(CloseReason),
    /// Precedes the `Release` of a connection that the shell has dropped, and makes dead letters of
    /// the messages. There is no answer.
    Dismiss,
    /// Admits the connection to the virtual host with this prefix. If the host is deleted later,
    /// the connection gets `Answer::Ended`.
    Enter(String),
    /// Removes the connection from the virtual host with this prefix. There is no answer.
    Leave(String),
}

/// Who waits for the result of a [`Declaration`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    Link(super::LinkRef),
    Command(u64),
}

wire_struct! {
    /// The message and consumer counts of a queue, on one node or summed over all nodes. Requests
    /// of AMQP 0-9-1 report them, and check conditions such as `if-unused` against them.
    #[derive(Copy, Default)]
    pub struct QueueCounts {
        /// The messages that are ready, or that were purged.
        pub messages: u64,
        pub depth: u64,
        pub consumers: u64,
        pub has_sole_consumer: bool,
        /// The queue must not expire yet: it was used recently, or dead letters have yet to leave.
        pub is_recent: bool,
        /// The queue's `x-consumer-timeout`. Only the asking node fills this in.
        pub timeout_ms: Option<u64>,
        /// The queue was declared as a classic queue, whose redeliveries have no
        /// `x-delivery-count`. Only the asking node fills this in.
        pub is_classic: bool,
        /// The part of `depth` that consumers hold.
        pub unacknowledged: u64,
        /// A prepared transaction has work in the queue, so the queue cannot be deleted.
        pub is_in_doubt: bool,
        /// In one node's count, the sequence number that its next message gets.
        pub next_sequence: Option<u64>,
        /// In one node's count, its monotonic time in milliseconds.
        pub clock_ms: u64,
        /// Since the queue's last use, a node has had an outage or has ended a consumer.
        pub is_interrupted: bool,
        /// In one node's count of a whole queue, where that node sees the messages.
        pub placement: Option<Placement>,
    }
}

impl QueueCounts {
    /// Returns the count of a node that lacks the queue.
    pub fn absent() -> QueueCounts {
        QueueCounts {
            next_sequence: Some(0),
            ..QueueCounts::default()
        }
    }

    /// Returns whether the counted consumers rule out a new one.
    pub fn excludes(&self, pending_consumer: PendingConsumer) -> bool {
        self.has_sole_consumer || (pending_consumer.is_exclusive && self.consumers > 0)
    }

    /// Adds the counts of another node.
    pub fn add(&mut self, other: QueueCounts) {
        self.messages += other.messages;
        self.depth += other.depth;
        self.unacknowledged += other.unacknowledged;
        self.consumers += other.consumers;
        self.has_sole_consumer |= other.has_sole_consumer;
        self.is_recent |= other.is_recent;
        self.is_in_doubt |= other.is_in_doubt;
        self.is_interrupted |= other.is_interrupted;
    }
}

/// How a consumer of AMQP 0-9-1 counts in [`QueueCounts`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerRole {
    Shared,
    /// The consumer excludes all others.
    Sole,
    /// The consumer is not counted. It only serves `basic.get` or holds unacknowledged messages.
    Passive(packhorse_queue::Passive),
}

impl ConsumerRole {
    pub(crate) fn is_passive(self) -> bool {
        matches!(self, ConsumerRole::Passive(_))
    }
}

/// How the last consumer of a queue on one node has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// A consumer with a [role](ConsumerRole) has left by itself, which ends an auto-delete queue.
    Final,
    /// As `Final`, but messages that the consumer had credit for may not have reached its node.
    Premature,
    /// A consumer without a role has left by itself. Its protocol has no auto-delete queues, and may
    /// use one consumer per message, so it has not given up the backlog.
    Ordinary,
    /// The consumer has not left by itself.
    Involuntary,
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_catalog::{ExchangeKind, HashInput};
    use packhorse_lane::wire::Wire;

    #[test]
    fn the_first_stored_formats_still_open() {
        let exchange = Exchange {
            kind: ExchangeKind::Topic,
            durable: true,
            alternate: Some("a".into()),
            ..Exchange::default()
        };
        assert_eq!(
            Exchange::decode(b"\x02\0\x01\0\0\x01\0\0\0\x01a\0"),
            Ok(exchange)
        );
        let by_header = Exchange::decode(b"\x04\x01\0\0\0\x01h\0\x01\0\0\0\0").unwrap();
        assert_eq!(
            by_header.kind,
            ExchangeKind::ConsistentHash(HashInput::Header("h".into()))
        );
        let binding = ExchangeBinding {
            source: "e".into(),
            destination: "q".into(),
            key: "k".into(),
            ..Default::default()
        };
        assert_eq!(
            ExchangeBinding::decode(b"\0\0\0\x01e\0\0\0\0\x01q\0\0\0\x01k\0\0\0\0"),
            Ok(binding)
        );
        assert_eq!(
            HostLimits::decode(b"\0\x01\0\0\0\x07"),
            Ok(HostLimits {
                connections: None,
                queues: Some(7)
            })
        );
        let queue =
            DeclaredQueue::decode(b"\x01\0\0\0\0\0\x01\0\0\0\x09x-expires\0\0\0\x015\0").unwrap();
        assert_eq!(
            (queue.durable, queue.auto_delete, queue.expires_ms()),
            (true, false, Some(5))
        );
    }
}
