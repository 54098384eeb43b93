//! Requests that links and transaction coordinators make of a queue.

use super::{Answer, ClientKey, LinkRef, TxnAnswer};
use crate::error::Error;
use bytes::Bytes;
use packhorse_model::{
    Content, Head, Identity, LargeId, Outcome, Overlay, ProducerId, Purpose, Resolution,
    ReturnCause, TxnId,
};
use packhorse_queue::{ConsumerId, ConsumerOptions, DeliveryKey, Input};

/// A request to one queue.
#[derive(Debug)]
pub enum Request {
    Publish(Message<'static>),
    /// Announces a message that is not checked under the duplicate id in its content.
    ExpectUncheckedId,
    /// Registers a producer that numbers its messages. Answered by `ProducerRegistered` once the
    /// registration is durable.
    OpenProducer {
        from: LinkRef,
        numbering: Numbering,
    },
    /// A producer of a queue with limits asks for credit. Answered when the queue has capacity.
    Capacity(Claim),
    /// A producer without an address is about to send to this queue, which has limits.
    OpenRelay {
        from: LinkRef,
    },
    /// A producer that asked for capacity or opened a relay has closed.
    CloseProducer {
        from: LinkRef,
    },
    /// Holds back the reply to a commit until the messages now in the queue are within its limits.
    WithholdCommit(Box<TxnAnswer>),
    /// Answered by `Confirmed` when the queue is not full.
    AwaitCapacity(Receipt),
    /// As `AwaitCapacity`, but answered by `Rejected` if the queue is full and rejects messages.
    AwaitCredit(Receipt),
    /// Pauses the link's connection if the queue's overflow allowance is used up. This is a
    /// separate request because a message in a transaction does not say which link sent it.
    PauseIfExhausted(LinkRef),
    /// Answered by `Subscribed` or `Ended`.
    Subscribe {
        from: LinkRef,
        subscription: Subscription,
        options: Box<ConsumerOptions>,
    },
    SetRole(ConsumerId, super::ConsumerRole),
    /// Forgets a duplicate id, because its message has become a dead letter.
    FreeId(packhorse_model::DuplicateId),
    /// Precedes a cancellation: lets the messages arrive that other nodes have for the consumer's
    /// credit. Always answered by `Settled`.
    AwaitArrivals(ConsumerId, Receipt),
    /// Withdraws all credit. Always answered by `Halted`.
    Halt {
        consumer: ConsumerId,
        answer_to: LinkRef,
    },
    /// Sets a consumer's credit. `limit` is the total number of deliveries allowed since the
    /// consumer subscribed. With `drain`, the request is answered by `Drained`.
    Credit {
        consumer: ConsumerId,
        limit: u64,
        /// The peer's credit beyond `limit`, which counts as demand for messages from other
        /// brokers.
        further: u32,
        drain: bool,
    },
    Settle {
        key: DeliveryKey,
        outcome: Outcome,
        receipt: Option<Receipt>,
    },
    /// An input that concerns only the queue, and has no answer.
    Input(Input<'static>),
    Unsubscribe {
        consumer: ConsumerId,
        reason: CloseReason,
        /// Why the consumer's unsettled deliveries return.
        cause: ReturnCause,
    },
    StageSettle {
        txn: TxnId,
        key: DeliveryKey,
        outcome: Outcome,
    },
    StageAccept {
        txn: TxnId,
        keys: Vec<DeliveryKey>,
    },
    /// The transaction's coordinator asks for the work that is staged in this queue. The queue
    /// answers once all `operations` operations have arrived.
    Gather {
        txn: TxnId,
        operations: u64,
        purpose: Purpose,
    },
    /// The transaction's coordinator tells the queue the result of a prepare, commit or rollback.
    Apply {
        txn: TxnId,
        operations: u64,
        resolution: Resolution,
    },
    /// The coordinator refused `operations` operations that were already sent to the queue.
    DropRefused {
        txn: TxnId,
        operations: u64,
    },
}

/// A producer's request for capacity.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub from: LinkRef,
    pub mean_bytes: u64,
    /// The link belongs to a bridge. A bridge waits for capacity even if the queue is set to reject
    /// messages when full.
    pub bridges: bool,
}

/// A message on its way into a queue.
#[derive(Clone, Debug)]
pub struct Message<'a> {
    pub head: Head,
    pub payload: Payload<'a>,
    /// The key for duplicate detection.
    pub identity: Option<Identity>,
    pub on_duplicate: OnDuplicate,
    pub completion: Completion,
    pub publisher: ClientKey,
    pub pacing: Pacing,
}

impl Message<'_> {
    pub(crate) fn into_owned(self) -> Message<'static> {
        let Message {
            head,
            payload,
            identity,
            on_duplicate,
            completion,
            publisher,
            pacing,
        } = self;
        Message {
            head,
            payload: payload.into_owned(),
            identity,
            on_duplicate,
            completion,
            publisher,
            pacing,
        }
    }
}

/// What a queue does with a message whose identity it has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnDuplicate {
    /// Completes the publish without storing the message.
    Skip,
    /// Fails the message's whole transaction. A duplicate id on one message then keeps the other
    /// messages of a repeated transaction from being stored twice.
    FailTransaction,
}

/// How the sender of a message is slowed down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pacing {
    Credit,
    /// The sender has no credit, but learns of a refusal from the answer or from the commit.
    Refusable,
    /// As `Refusable`, except that a full disk blocks the sender instead of refusing its message.
    Blockable,
    /// The sender has no credit and does not wait, so the last resort is to stop reading its
    /// connection.
    Unrefusable,
    /// As `Unrefusable`, for another broker that has one window of unconfirmed messages for all
    /// queues. Withheld confirms would fill that window and stall its other queues, so they are
    /// withheld only once half of the overflow allowance is used.
    Bridged,
    /// As `Refusable`, for a client that is slowed down by [`Request::AwaitCredit`], and that times
    /// out if an answer is withheld. Its confirms are withheld only once half of the overflow
    /// allowance is used, and the replies to its commits are never withheld.
    Windowed,
    /// As `Refusable`, for a dead letter or a delayed message that the broker routes. A full queue
    /// that dead-letters the message also confirms it, because the broker would send it again.
    Rerouted,
}

impl Pacing {
    /// Returns whether the sender cannot be told of a refusal.
    #[inline]
    pub fn is_unrefusable(self) -> bool {
        matches!(self, Pacing::Unrefusable | Pacing::Bridged)
    }

    /// Returns whether the sender's connection is paused while the disk is full.
    #[inline]
    pub fn waits_for_space(self) -> bool {
        self.is_unrefusable() || self == Pacing::Blockable
    }
}

/// How a publish ends.
#[derive(Clone, Copy, Debug)]
pub enum Completion {
    /// The message is enqueued, and the link is answered if it gave a tag.
    Enqueue { from: LinkRef, confirm: Option<u64> },
    /// The message is staged in a transaction whose coordinator has been told about it.
    Stage(TxnId),
}

/// The content of a published message.
#[derive(Clone, Debug)]
pub enum Payload<'a> {
    /// Borrowed from the read buffer.
    Slice(&'a [u8]),
    Shared(Bytes),
    /// In a file of its own, which is synced before the message reaches a queue.
    Large {
        id: LargeId,
        length: u64,
    },
}

impl Payload<'_> {
    /// Returns the content's length in bytes.
    pub fn length(&self) -> u64 {
        match self {
            Payload::Slice(bytes) => bytes.len() as u64,
            Payload::Shared(bytes) => bytes.len() as u64,
            Payload::Large { length, .. } => *length,
        }
    }

    /// Returns the content, unless it is in a file.
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Payload::Slice(bytes) => Some(bytes),
            Payload::Shared(bytes) => Some(bytes),
            Payload::Large { .. } => None,
        }
    }

    /// Returns the content's length, or 0 if it is in a file.
    pub fn bytes_in_memory(&self) -> u64 {
        if self.file().is_some() {
            0
        } else {
            self.length()
        }
    }

    /// Returns the file of a large message.
    pub fn file(&self) -> Option<LargeId> {
        match self {
            Payload::Large { id, .. } => Some(*id),
            Payload::Slice(_) | Payload::Shared(_) => None,
        }
    }

    /// Copies borrowed content, so that the payload can outlive its input.
    pub fn into_owned(self) -> Payload<'static> {
        match self {
            Payload::Slice(bytes) => Payload::Shared(Bytes::copy_from_slice(bytes)),
            Payload::Shared(bytes) => Payload::Shared(bytes),
            Payload::Large { id, length } => Payload::Large { id, length },
        }
    }
}

/// The state that a producer with numbered messages opens with.
#[derive(Clone, Copy, Debug)]
pub struct Numbering {
    pub producer: ProducerId,
    /// The lowest unconfirmed number.
    pub lowest: u64,
    /// The first number that was never sent.
    pub next: u64,
}

/// How a consumer receives.
#[derive(Clone, Copy, Debug)]
pub struct Subscription {
    /// The peer does not settle its deliveries.
    pub pre_settled: bool,
    /// The consumer gets copies, and the messages stay in the queue.
    pub browses: bool,
    /// The link belongs to a bridge to a plain AMQP peer.
    pub bridges: bool,
}

/// A link's request to be told when a settlement is durable.
#[derive(Clone, Copy, Debug)]
pub struct Receipt {
    pub link: LinkRef,
    pub tag: u64,
}

impl Receipt {
    /// Returns the answer that rejects the request.
    pub fn refusal(self, error: Error) -> Answer {
        Answer::Rejected {
            tag: self.tag,
            error,
        }
    }
}

/// Why a link closes. What becomes of its unsettled deliveries follows from a [`ReturnCause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    Clean,
    /// The broker is stopping.
    Shutdown,
    /// The peer closed the link with an error.
    PeerError,
    /// The broker ended the link for an error on it, and the peer may not know yet.
    Failed,
    /// The broker took the link away from a live client: for another link, for an operator, or
    /// together with its channel or connection.
    Stolen,
    /// The broker ended the link for a cause after which the client may return, such as an expired
    /// token.
    Dismissed,
    /// The connection or session broke, and the link can receive no more answers.
    Lost,
}

/// An entry that moves to another queue by reference.
#[derive(Debug)]
pub struct RelocatedEntry {
    pub(crate) head: Head,
    pub(crate) content: Content,
    /// The body, if the store does not have it and the target is on another shard.
    pub(crate) bytes: Option<Bytes>,
    pub(crate) stored: bool,
    pub(crate) deliveries: u32,
    pub(crate) overlay: Box<Overlay>,
    /// An operator moves the entry, and has not asked to drop another for it.
    pub(crate) must_fit: bool,
}
