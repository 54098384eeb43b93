//! Commands on the messages of one queue. Each does a bounded amount of work; a long operation is a
//! series of them.

use super::{ClientId, QueueReport, Refusal};
use bytes::Bytes;
use packhorse_content::{NewMessage, StoredMessage};
use packhorse_model::{BrokerId, DeadLetter, Head, Overlay, QueueId, Sequence, TxnId};
use packhorse_queue::Pace;
use packhorse_queue::entry::State;
use packhorse_selector::Selector;
use std::borrow::Cow;

/// What to do with the messages of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageCommand {
    /// Reads the next messages and changes nothing. Answered by [`MessageReply::Slice`].
    Scan(Scan),
    /// Finds out why the message with this sequence number is not being delivered. With `None`,
    /// examines the whole queue. Answered by [`MessageReply::Diagnosis`].
    Explain(Option<Sequence>),
    /// Takes messages out of the queue, except those that are in use. Answered by
    /// [`MessageReply::Done`] when durable.
    Remove {
        /// The id of the queue that the sequence numbers were read from. It protects a newer queue
        /// of the same name, in which they would mean other messages.
        queue: QueueId,
        /// The messages.
        sequences: Vec<Sequence>,
        /// What becomes of them.
        removal: Removal,
    },
    /// Appends messages without duplicate detection, and creates the queue if an attach would.
    /// Answered by [`MessageReply::Done`] when durable.
    Insert(Vec<NewMessage>),
    /// Pauses (`true`) or resumes delivery on this node. Answered by [`MessageReply::Done`] when
    /// durable.
    Pause(bool),
    /// Records in the cluster's catalog whether the queue is paused on all nodes. Answered by
    /// [`MessageReply::PauseRecorded`].
    RecordPause(bool),
    /// Finds out where the queue's messages are. The queue's home first *gathers* them: it takes
    /// back what it has lent and no consumer holds, and lends nothing until the gathering with this
    /// id ends or its lease runs out. Answered by [`MessageReply::Placement`].
    Gather(u64),
    /// Ends the gathering with this id. Answered by [`MessageReply::Done`].
    EndGathering(u64),
    /// Asks how far a purge is. Answered by [`MessageReply::Purging`].
    PurgeProgress {
        /// The id of the command that began the purge.
        command: u64,
        /// Ends the purge early. Its command is still answered.
        stop: bool,
    },
}

packhorse_lane::wire_enum! {
    /// Where the messages of a queue are, as one node of a cluster sees it.
    #[derive(Copy)]
    pub enum Placement {
        /// Any node can have messages, so a command needs all nodes.
        0 => Spread,
        /// The queue is unused, temporary or exclusive. A command needs no particular node.
        1 => Homeless,
        /// The catalog names this home, which is another node or does not serve the queue yet. A
        /// leased home is empty.
        2 => Named { home: BrokerId, is_leased: bool },
        /// This node is the home, and has all confirmed messages that no consumer holds.
        3 => Gathered,
        /// This node is the home, and has failed to gather the queue. It lacks the messages that it
        /// has lent to `borrower`, or else has run out of time.
        4 => Incomplete { borrower: Option<BrokerId> },
    }
}

/// What a purge or a deletion must leave. The default has no limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovalLimits {
    /// A purge leaves the messages from this sequence number on.
    pub keeps_from: Option<Sequence>,
    /// The forced deletion of a queue or a subscription takes only the messages of the node with
    /// this name. It is refused if another node uses the queue or does not answer.
    pub node: Option<String>,
}

/// What becomes of removed messages. After a crash, a moved or retried message is in exactly one of
/// the two queues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The messages are discarded.
    Delete,
    /// The messages go to the end of the named queue, which is created if an attach would create
    /// it.
    Move(String),
    /// The messages go to the end of an existing queue, without their dead-letter record and
    /// delivery count.
    Retry {
        /// The queue.
        to: String,
        /// An edited message to enqueue in place of each original.
        edited: Option<Box<NewMessage>>,
    },
}

/// The part of a queue to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The lowest sequence number.
    pub from: Sequence,
    /// The exclusive upper bound of the sequence numbers.
    pub below: Sequence,
    /// Only messages in one of these states. Empty means all that count toward the depth.
    pub states: Vec<State>,
    /// Only dead letters with this reason.
    pub reason: Option<String>,
    /// Only dead letters from the queue of this name.
    pub origin: Option<String>,
    /// Maximum number of messages. The slice may end earlier.
    pub limit: usize,
    /// How much to read of a large message. With 0, no message's content is read.
    pub content_bytes: u64,
    /// Finds the letters of dead-letter exchanges even if `content_bytes` is 0, for which the
    /// broker must read each message. `reason` and `origin` imply this.
    pub finds_dead_letters: bool,
}

impl Default for Scan {
    fn default() -> Scan {
        Scan {
            from: 0,
            below: Sequence::MAX,
            states: Vec::new(),
            reason: None,
            origin: None,
            limit: usize::MAX,
            content_bytes: 0,
            finds_dead_letters: false,
        }
    }
}

/// The reply to a [`MessageCommand`].
#[derive(Clone, Debug, PartialEq)]
pub enum MessageReply {
    /// Messages in sequence order.
    Slice(Box<Slice>),
    /// Why messages do not move.
    Diagnosis(Box<Diagnosis>),
    /// The messages that a purge has removed so far, or `None` if it is not running.
    Purging(Option<u64>),
    /// Whether the catalog records pauses of this queue. It does not outside a cluster, or for a
    /// temporary or exclusive queue.
    PauseRecorded(bool),
    /// Where the queue's messages are.
    Placement {
        /// The result.
        placement: Placement,
        /// The name of the node that `placement` refers to.
        node: Option<String>,
    },
    /// The change is durable.
    Done {
        /// Messages that were removed or inserted.
        messages: u64,
        /// Why the destination did not take the rest.
        stopped: Option<Refusal>,
    },
}

/// The result of a [`Scan`].
#[derive(Clone, Debug, PartialEq)]
pub struct Slice {
    /// The queue at the time of the scan.
    pub queue: QueueReport,
    /// The matching messages.
    pub messages: Vec<MessageReport>,
    /// Messages that were looked at, matching or not.
    pub scanned: u64,
    /// Where to continue, unless the range is exhausted.
    pub next: Option<Sequence>,
    /// The queue's next sequence number. Messages that arrive after the scan get this or a higher
    /// one.
    pub end: Sequence,
}

/// One message in a queue.
#[derive(Clone, Debug, PartialEq)]
pub struct MessageReport {
    /// The message's sequence number.
    pub sequence: Sequence,
    /// The message's state.
    pub state: State,
    /// The message's head.
    pub head: Head,
    /// The length of its content.
    pub bytes: u64,
    /// The message's content, or the start of it. `None` if that was not asked for or cannot be
    /// read.
    pub content: Option<Bytes>,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// Deliveries that count toward the delivery limit.
    pub attempts: u32,
    /// The message's dead-letter record, and annotations that consumers added.
    pub overlay: Overlay,
    /// Set if a dead-letter exchange has routed the message to this queue.
    pub routed_letter: Option<Box<RoutedLetter>>,
    /// The consumer that has received the message and not yet settled it.
    pub holder: Option<Holder>,
    /// Milliseconds until a delayed message becomes ready.
    pub due_in_ms: Option<u64>,
    /// The broker time of this report, in milliseconds.
    pub now_ms: u64,
}

impl MessageReport {
    /// Returns the message for reading its fields and its body.
    pub fn stored(&self) -> StoredMessage<'_> {
        let MessageReport {
            head,
            bytes,
            deliveries,
            ref overlay,
            now_ms,
            ..
        } = *self;
        StoredMessage {
            head,
            content: self.content.clone(),
            bytes,
            deliveries,
            overlay,
            now_ms,
        }
    }

    /// Returns why and from where the message was dead-lettered, directly or through an exchange.
    pub fn dead_letter(&self) -> Option<&DeadLetter> {
        let routed = self.routed_letter.as_ref().map(|routed| &routed.letter);
        self.overlay.dead_letter.as_deref().or(routed)
    }

    /// Returns the queue to which a retry returns the message.
    pub fn retry_target(&self) -> Option<&str> {
        if self
            .routed_letter
            .as_ref()
            .is_some_and(|routed| !routed.is_verified)
        {
            return None;
        }
        Some(self.dead_letter()?.address.as_str())
    }

    /// Returns whether all of the content was read.
    pub fn is_complete(&self) -> bool {
        self.stored().is_complete()
    }

    /// Returns whether a consumer with this selector could get the message.
    pub fn matches(&self, selector: &Selector) -> bool {
        selector.matches(&self.stored().fields())
    }

    /// Returns the message id as a JMS client prints it.
    pub fn jms_id(&self) -> Option<String> {
        self.stored().jms_id()
    }

    /// See [`StoredMessage::encoded`].
    pub fn encoded(&self) -> Option<Vec<u8>> {
        self.stored().encoded()
    }

    /// See [`StoredMessage::as_amqp10`].
    pub fn as_amqp10(&self) -> Cow<'_, MessageReport> {
        let stored = self.stored();
        let Cow::Owned(StoredMessage {
            head,
            content,
            bytes,
            ..
        }) = stored.as_amqp10()
        else {
            return Cow::Borrowed(self);
        };
        Cow::Owned(MessageReport {
            head,
            content,
            bytes,
            ..self.clone()
        })
    }

    /// See [`StoredMessage::openwire`].
    pub fn openwire(&self) -> Option<Vec<u8>> {
        self.stored().openwire()
    }
}

/// The latest death of a message that a dead-letter exchange has routed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedLetter {
    /// Where and why the message died.
    pub letter: DeadLetter,
    /// The broker has recorded this. Otherwise it is from `x-death`, which any sender can write.
    pub is_verified: bool,
}

/// One consumer of a queue, and how fast it works.
#[derive(Clone, Debug, PartialEq)]
pub struct ConsumerReport {
    /// The consumer's link.
    pub link: ClientId,
    /// The client's name and network address.
    pub client: String,
    /// The start of the consumer's selector.
    pub selector: Option<String>,
    /// The consumer's recent work.
    pub pace: Pace,
}

/// A consumer with an unsettled message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The consumer's link.
    pub link: ClientId,
    /// The message.
    pub sequence: Sequence,
    /// Milliseconds since the delivery.
    pub held_ms: u64,
}

/// The reply to [`MessageCommand::Explain`].
#[derive(Clone, Debug, PartialEq)]
pub struct Diagnosis {
    /// The queue.
    pub queue: QueueReport,
    /// The message that was asked about.
    pub message: Option<MessageReport>,
    /// Whether the oldest ready message, or the one asked about, is a dead letter.
    pub is_dead_letter: bool,
    /// Why delivery does not proceed. A single message has exactly one cause. A whole queue has at
    /// least one, and the most specific comes first.
    pub causes: Vec<Cause>,
    /// Set while consumers work steadily on a backlog.
    pub rates: Option<Rates>,
    /// Up to 200 consumers of the queue, those with the oldest deliveries first.
    pub consumers: Vec<ConsumerReport>,
}

/// The recent rates of a queue, in messages per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rates {
    /// Messages that arrived.
    pub enqueued: f64,
    /// Messages that consumers acknowledged. Always above zero.
    pub acknowledged: f64,
}

impl Rates {
    /// Rates within this factor of each other count as equal.
    const TOLERANCE: f64 = 1.05;

    /// Returns whether the backlog grows.
    pub fn is_falling_behind(&self) -> bool {
        self.enqueued > self.acknowledged * Rates::TOLERANCE
    }

    /// Returns whether the backlog shrinks.
    pub fn is_catching_up(&self) -> bool {
        self.acknowledged > self.enqueued * Rates::TOLERANCE
    }
}

/// What a message waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The queue has no messages.
    Empty,
    /// The message waits only for its turn or for a flush.
    Delivering,
    /// An operator has paused the queue.
    Paused,
    /// The queue has no consumer.
    NoConsumer,
    /// No consumer that may get the message has credit.
    NoCredit {
        /// One such consumer.
        link: ClientId,
        /// The queue's oldest unsettled delivery.
        oldest: Option<Holder>,
    },
    /// The message matches no consumer's selector. Lists some of the selectors.
    NoMatchingSelector(Vec<String>),
    /// Every consumer that may get the message has refused it as undeliverable. The field is one of
    /// those consumers.
    Refused(ClientId),
    /// The message's group belongs to a consumer that cannot take it.
    GroupOwner {
        /// The group's id.
        group: String,
        /// The consumer.
        owner: ClientId,
    },
    /// The group with this id belongs to a consumer at another broker.
    GroupAtPeer(String),
    /// The queue's home node has not released the message to this node's consumers. The field is
    /// that node's name, or `None` if the queue has no home yet.
    Home(Option<String>),
    /// The queue's exclusive consumer cannot take the message.
    ExclusiveConsumer(ClientId),
    /// A consumer has not settled the message.
    Held(Holder),
    /// The message becomes ready in this many milliseconds.
    Scheduled(u64),
    /// The message is part of an open transaction.
    InTransaction(TxnId),
    /// The message is part of a prepared XA branch.
    InDoubt(TxnId),
    /// The peer at the other end of the lane with this id has not confirmed the message.
    Moving(String),
    /// The dead-letter or expiry queue cannot take the message.
    TargetFull {
        /// That queue's name.
        target: String,
        /// Messages that wait for it.
        waiting: u64,
    },
    /// The queue has reached a limit, which affects its producers.
    Full,
    /// The content of this message cannot be read.
    Damaged(Sequence),
}
