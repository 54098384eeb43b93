//! How links are identified, and the answers that they receive.

use super::{Body, LinksMail, Principal};
use crate::command::ClientId;
use crate::error::Error;
use bytes::Bytes;
use packhorse_model::{ConnectionId, Content, Head, LargeId, Overlay, QueueId, ShardId, TxnId};
use packhorse_queue::{ConsumerId, DeliveryKey, OpenWork};
use packhorse_txn::{Control, NoWork, ReplyTo, TxStatus};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Identifies one link of one connection. Never reused, so a late answer cannot reach another link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkRef {
    pub shard: ShardId,
    /// The connection's slot in the shard.
    pub slot: u32,
    pub connection: ConnectionId,
    /// The link's slot in the connection.
    pub link: u32,
    /// Unique among the links of the connection.
    pub generation: u32,
}

impl LinkRef {
    /// Returns the range that covers every `(key, link)` pair in a sorted set of such pairs.
    pub fn all_under<K: Copy>(key: K) -> RangeInclusive<(K, LinkRef)> {
        let first = LinkRef {
            shard: ShardId(0),
            slot: 0,
            connection: ConnectionId(0),
            link: 0,
            generation: 0,
        };
        // Links sort by their shard first, and no shard has this number.
        let last = LinkRef {
            shard: ShardId(u16::MAX),
            ..first
        };
        (key, first)..=(key, last)
    }

    /// Changes the link's address after its connection has moved to `origin`.
    pub fn move_to(&mut self, origin: LinkRef) {
        self.shard = origin.shard;
        self.slot = origin.slot;
    }

    /// Returns the id under which operators know this link.
    pub fn id(self) -> ClientId {
        ClientId {
            connection: self.connection.0,
            number: self.generation,
        }
    }

    /// Returns the name under which transaction coordinators know this link.
    pub fn control(self) -> Control {
        Control {
            connection: self.connection,
            number: self.generation,
            shard: self.shard,
        }
    }
}

/// What the peer does on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkRole {
    Producer,
    Consumer,
}

/// The unique name of a link. It includes the user, so that nobody can take over another user's
/// link.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkName {
    pub name: Arc<str>,
    pub container: Arc<str>,
    pub role: LinkRole,
    pub user: Principal,
}

/// A connection's association with a transaction. Handles ascend, and rejoining a branch gives a
/// new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TxnHandle(pub u64);

/// Progress in opening a link.
#[derive(Debug)]
pub enum OpenStep {
    /// The temporary destination that the link asked for exists.
    TemporaryCreated,
    /// The link should now look up its address, because its name has been granted or the queue that
    /// it waited for has been created.
    Resolve,
    ProducerRegistered {
        queue: QueueId,
        floor: Option<u64>,
    },
    Subscribed {
        queue: QueueId,
        consumer: ConsumerId,
    },
}

impl OpenStep {
    /// Addresses the step to `link`.
    pub fn of(self, link: LinkRef) -> Body {
        Body::Links(LinksMail::Opening { link, step: self })
    }
}

/// A message for the front end of one link. Tags are the front end's own numbers.
#[derive(Debug)]
pub enum Answer {
    Confirmed {
        first: u64,
        last: u64,
    },
    Rejected {
        tag: u64,
        error: Error,
    },
    /// The queue has refused a message whose producer has no credit and expects no confirm. The
    /// refusal has already been logged.
    Discarded(Error),
    Producer(ProducerSignal),
    Deliver(Deliver),
    /// No delivery to the halted consumer follows this answer.
    Halted,
    /// The consumer's user has been paused or resumed, so its pump must run.
    PauseChanged,
    /// The queue has nothing more for the drain that was requested with this `limit`.
    Drained {
        limit: u64,
    },
    Settled {
        tag: u64,
    },
    /// Answers a request to end a durable subscription. The subscription was removed, or was kept
    /// because it has other consumers.
    Unsubscribed,
    /// A chunk of a large message, or `None` if the file is unreadable.
    LargeLoaded(Option<Bytes>),
    Ended(Error),
}

impl Answer {
    /// Returns the confirm of a single message.
    #[inline]
    pub(crate) fn confirmed(tag: u64) -> Answer {
        Answer::Confirmed {
            first: tag,
            last: tag,
        }
    }
}

/// A change in a producer's flow control.
#[derive(Debug)]
pub enum ProducerSignal {
    /// The queue has capacity for `share` messages of this producer.
    Capacity {
        share: u64,
    },
    ExtraCredit(ExtraCredit),
    SettingsChanged,
    /// The most credit that a bridge wants to give from now on.
    BridgeWindow(u32),
    /// Back-pressure from the store has begun or ended.
    StoreChanged,
    LargeWritten {
        id: LargeId,
        written: u64,
    },
    LargeSynced(LargeId),
    /// A chunk of a spooled body, or `None` if its file is unreadable.
    SpoolRead(Option<Bytes>),
    /// The first backlogged message may be able to take its next step.
    Backlogged,
    /// The destination of the first backlogged message has been created, unless there is an error.
    DestinationCreated(Option<Box<Error>>),
    /// The work that the broker did on the link's behalf, an internal transaction or a service
    /// request, has ended. Carries the error if it failed.
    Committed(Option<Box<Error>>),
}

/// Why a connection that publishes without credit is not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pause {
    /// Free space is below the watermark.
    Disk,
    /// This queue has used up its overflow allowance.
    Queue(QueueId),
    /// The connection waits for this shard to catch up with the messages that were sent to it.
    Shard(ShardId),
}

/// An offer of credit beyond a queue's limits, for transactions that might otherwise wait forever.
#[derive(Debug)]
pub struct ExtraCredit {
    /// Messages that still fit, if they are limited.
    pub messages: Option<u64>,
    /// Bytes that still fit, if they are limited.
    pub bytes: Option<u64>,
    /// What open transactions occupy in the queue.
    pub work: OpenWork,
    /// Transactions that filled the queue earlier and are still open, in ascending order.
    pub fillers: Arc<[TxnId]>,
    /// Transactions whose messages the queue discards, in ascending order.
    pub failed: Arc<[TxnId]>,
}

/// One message for one consumer.
#[derive(Debug)]
pub struct Deliver {
    pub key: DeliveryKey,
    pub head: Head,
    pub content: Content,
    /// The body, if the link cannot read it from its own shard's cache in this turn.
    pub body: Option<Bytes>,
    /// Number of earlier deliveries.
    pub deliveries: u32,
    pub past: packhorse_queue::EarlierDeliveries,
    pub overlay: Option<Box<Overlay>>,
}

/// How a watched transaction came to its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecidedBy {
    /// A client has requested the outcome, or the transaction has failed in a way that the client's
    /// next request reports.
    Client,
    /// A timeout or an operator has rolled the transaction back.
    Broker,
    /// The transaction has failed for no fault of its messages, which use no attempt.
    Interruption,
    /// The transaction was rolled back before the watch began.
    Earlier,
    /// As `Earlier`, because of a timeout or a lost connection.
    EarlierLoss,
}

/// A message about a transaction, for a connection.
#[derive(Debug)]
pub enum TxnAnswer {
    Reply {
        to: ReplyTo,
        reply: packhorse_txn::Reply,
    },
    /// The user may not make this request, and nothing has changed.
    Denied { to: ReplyTo, error: Error },
    /// A coordinator on another shard has refused an operation, after the client had already been
    /// told that it was accepted.
    Refused {
        control: Control,
        txn: TxnId,
        why: NoWork,
    },
    /// The outcome of a commit whose reply was lost.
    Status { to: ReplyTo, status: TxStatus },
    /// A watched branch has an outcome, whoever decided it.
    Decided {
        control: Control,
        handle: TxnHandle,
        committed: bool,
        by: DecidedBy,
    },
}

impl TxnAnswer {
    /// Returns the recipient.
    pub fn control(&self) -> Control {
        match self {
            TxnAnswer::Reply { to, .. }
            | TxnAnswer::Status { to, .. }
            | TxnAnswer::Denied { to, .. } => to.control,
            TxnAnswer::Refused { control, .. } | TxnAnswer::Decided { control, .. } => *control,
        }
    }
}
