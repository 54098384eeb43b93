//! What goes into a queue and what comes out: inputs, answers, effects.
//!
//! An [`Effect`] is at most 64 bytes, and the caller reuses the vector that collects them.

use crate::ConsumerId;
use crate::duplicates::Known;
use crate::slot::{Flag, Packed};
use alloc::boxed::Box;
use packhorse_model::{
    Content, DuplicateId, EntryKey, Head, Identity, LargeId, Now, Outcome, Overlay, ProducerId,
    Purpose, QueueSettings, Resolution, Sequence, TxnId,
};
use packhorse_store::{
    Batch, Load, Loaded, RecoveredEntry, RecoveredOp, RecoveredProducer, Stored, Ticket, TxOps,
    TxnPart,
};

/// What one turn of the shard lends to its queues.
#[derive(Debug)]
pub struct Turn<'a> {
    /// The turn's time.
    pub now: Now,
    /// The turn's time in milliseconds of broker time.
    pub broker_ms: u64,
    /// The ticket that the turn's batch will get.
    pub ticket: Ticket,
    /// The turn's operations. The queue appends its own.
    pub batch: &'a mut Batch,
    /// Number of the oldest buffer of bodies still in memory. Ascends.
    pub oldest_resident: u64,
    /// Memory for the bodies in open transactions is short, so they are written ahead sooner.
    pub short: bool,
}

/// A message for a queue.
#[derive(Clone, Debug, PartialEq)]
pub struct Enqueue {
    /// Its head; decides level and persistence.
    pub head: Head,
    /// Where its body is now, or its file.
    pub content: Content,
    /// The content's location in the turn's batch, which a persistent message must have. With it, a
    /// non-persistent body is stored as volatile so that its buffer can be evicted. Without it, the
    /// buffer must stay in memory.
    pub stored: Option<Stored>,
    /// Annotations from a previous queue. They are kept only in memory, so this is for
    /// non-persistent messages.
    pub overlay: Option<Box<Overlay>>,
}

/// Identifies one delivery of an entry. The key of an earlier delivery never matches a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeliveryKey {
    /// The entry's sequence number.
    pub sequence: Sequence,
    /// Which delivery of this queue it is; wraps after 2^32.
    pub epoch: u32,
    /// The entry's priority level.
    pub level: u8,
}

/// An event or a request for [`crate::Queue::handle`].
#[derive(Debug)]
pub enum Input<'a> {
    /// A message arrives. Answer: [`Answer::Entered`].
    Enqueue(Enqueue),
    /// Batches have become durable. Needed only if they include the ticket that the queue
    /// [awaits](crate::Queue::awaits).
    Durable {
        /// The highest durable ticket.
        up_to: Ticket,
    },
    /// Adds a consumer without credit. Its id must be new to this queue.
    Subscribe {
        /// The consumer.
        consumer: ConsumerId,
        /// Its deliveries are acknowledged in the dispatching turn; those of large messages and of
        /// OpenWire messages, which have yet to be read or converted, by [`Input::Settle`].
        pre_settled: bool,
    },
    /// Adds a browser without credit. It sees each ready or acquired entry once, in order, and
    /// acquires none, so its outcomes must not be passed on. [`Input::Credit`] and
    /// [`Input::Unsubscribe`] apply to it too.
    Browse {
        /// Its id, as a consumer's.
        consumer: ConsumerId,
    },
    /// Removes a consumer. [`crate::Queue::dispatch`] requeues its deliveries in slices, and
    /// delivers nothing meanwhile, to preserve order.
    Unsubscribe {
        /// The consumer.
        consumer: ConsumerId,
        /// The connection broke (`docs/getting-started/guarantees.md`). After a graceful close, the
        /// deliveries count as unseen.
        lost: bool,
    },
    /// As [`Input::Unsubscribe`] of a lost consumer, when no message can be the cause: the
    /// deliveries return flagged as redelivered, but none uses an attempt.
    Evict {
        /// The consumer.
        consumer: ConsumerId,
    },
    /// The link of a consumer cannot send for now, although its client has credit.
    BlockedCredit {
        /// The consumer.
        consumer: ConsumerId,
        /// The client's unused credit, or 0 once the link can send again.
        credit: u32,
    },
    /// Sets a consumer's credit.
    Credit {
        /// The consumer.
        consumer: ConsumerId,
        /// The deliveries that the consumer has received since it subscribed, plus its credit. A
        /// total stays correct while deliveries are in flight. It may decrease.
        limit: u64,
    },
    /// Applies a consumer's outcome. Answer: [`Answer::Settled`]. A late or repeated outcome has no
    /// effect (invariant 2).
    ///
    /// The outcome's annotations replace all earlier ones. The queue cannot decode them, so the
    /// front end must first merge them with [`crate::Queue::overlay`].
    Settle {
        /// The delivery.
        key: DeliveryKey,
        /// The outcome.
        outcome: Outcome,
    },
    /// The content of this delivery cannot be read: a large message is read while it is sent. It is
    /// set aside ([`Effect::Damaged`]), and nobody gets it any more. Answer: [`Answer::Settled`].
    Unreadable {
        /// The delivery.
        key: DeliveryKey,
    },
    /// Bodies asked for by [`Effect::Load`].
    Loaded {
        /// The number that the shard gave to the answer's buffer.
        buffer: u64,
        /// The answer.
        loaded: &'a Loaded,
    },
    /// A recovered entry. Entries come in ascending order, before all other inputs.
    Recovered(Box<RecoveredEntry>),
    /// Reserves a position for an entry that will move here from another queue. Answer:
    /// [`Answer::Entered`].
    Reserve {
        /// The head that the entry gets.
        head: Head,
        /// Its content.
        content: Content,
        /// Whether the store has it.
        stored: bool,
        /// The delivery count that it starts with.
        deliveries: u32,
        /// Its overlay, which may be empty.
        overlay: Box<Overlay>,
    },
    /// As [`Input::Reserve`], for a new message whose record another shard writes.
    ReserveCopy {
        /// Its head.
        head: Head,
        /// Its content.
        content: Content,
        /// Whether the store will have it.
        stored: bool,
        /// Its annotations, if it has any.
        overlay: Option<Box<Overlay>>,
    },
    /// Makes a reserved entry ready, because its record is durable.
    Arrived {
        /// Its level.
        level: u8,
        /// Its sequence number.
        sequence: Sequence,
    },
    /// Cancels a reservation.
    Abandon {
        /// Its level.
        level: u8,
        /// Its sequence number.
        sequence: Sequence,
    },
    /// Records the move of an entry for which the target has handled [`Input::Reserve`], and
    /// removes it here. Answer: [`Answer::Settled`]. If that is false, the entry is already gone
    /// and the reservation must be abandoned.
    Relocate {
        /// The delivery named by [`Effect::Relocate`].
        key: DeliveryKey,
        /// Where it goes.
        to: EntryKey,
        /// The value given to [`Input::Reserve`]. If true, the store moves the body. Otherwise a
        /// copy that has since been spilled to the store is deleted.
        stored: bool,
    },
    /// The target of a relocation cannot take the entry. A dead letter is offered again after
    /// [`crate::relocate::RETRY_US`]. An operator's move ends, and the entry is ready again.
    RelocateFailed {
        /// The delivery.
        key: DeliveryKey,
    },
    /// An operator empties the queue of all that nobody holds. Answered by [`Effect::Purged`].
    Purge {
        /// Echoed in the answer.
        token: u64,
    },
    /// An operator moves what is ready to another queue, oldest first: [`Effect::Relocate`] comes
    /// for each. Answered by [`Effect::Moved`].
    Move {
        /// Echoed in the answer, and in each [`Relocation`].
        token: u64,
        /// The maximum number of entries.
        limit: u64,
        /// The time to live ends at the move: the other queue is a dead-letter queue.
        strip_ttl: bool,
    },
    /// Adds a message to a transaction. It is invisible and has no sequence number until the
    /// commit. Answer: [`Answer::Settled`]. If that is false, the transaction is already rolled
    /// back and the body is not needed.
    StageEnqueue {
        /// The transaction.
        txn: TxnId,
        /// Its head.
        head: Head,
        /// Its content: `buffer` names a piece of the transaction's bodies, which the caller keeps;
        /// see [`Effect::Ahead`] and [`Input::Apply`].
        content: Content,
        /// The message's identity, if it has one. It must be [`crate::Known::New`].
        identity: Option<&'a Identity>,
    },
    /// Settles a delivery in a transaction. A commit applies the outcome, and a rollback requeues
    /// the entry as seen. Answer: [`Answer::Settled`]. If that is false, the key was stale, but
    /// still counts as an operation.
    StageSettle {
        /// The transaction.
        txn: TxnId,
        /// The delivery.
        key: DeliveryKey,
        /// The outcome, as in [`Input::Settle`]. It must not be [`Outcome::ReturnLost`].
        outcome: Outcome,
    },
    /// As [`Input::StageSettle`] with an acknowledgement for each key. Answer: [`Answer::Settled`],
    /// which is false if any key was stale.
    StageAccept {
        /// The transaction.
        txn: TxnId,
        /// The deliveries.
        keys: &'a [DeliveryKey],
    },
    /// Returns a delivery whose settlement was dropped because its transaction had ended, as the
    /// rollback would have returned it. Has no effect if the key is stale, or if the consumer
    /// retains its deliveries.
    ReturnUnstaged {
        /// The delivery.
        key: DeliveryKey,
    },
    /// Counts an operation of a transaction that was refused.
    StageRefused {
        /// The transaction.
        txn: TxnId,
    },
    /// Counts a transactional send of a message that is [`crate::Known::Stored`]. The part is not
    /// gathered until the original is durable.
    StageDuplicate {
        /// The transaction.
        txn: TxnId,
        /// The message's identity.
        identity: Identity,
        /// Length of the message's content.
        bytes: u64,
    },
    /// Requests a transaction's part for its home shard, and closes it. [`Effect::Gathered`]
    /// follows once all operations have arrived and those that were written ahead are durable.
    Gather {
        /// The transaction.
        txn: TxnId,
        /// The number of operations to wait for, including refused ones. [`Purpose::Decide`]
        /// repeats that of the prepare.
        operations: u64,
        /// [`Purpose::Commit`] and [`Purpose::Decide`] assign sequence numbers.
        purpose: Purpose,
    },
    /// Applies the decision of a transaction's home shard.
    ///
    /// [`crate::Queue::dispatch`] carries out a commit or rollback in slices, and delivers nothing
    /// between the first and the last. A commit first waits until the entries with lower sequence
    /// numbers are durable.
    ///
    /// The rollback of an unprepared part writes [`packhorse_store::Op::TxDrop`] if operations were
    /// written ahead. Operations that are still in flight are dropped when they arrive.
    Apply {
        /// The transaction.
        txn: TxnId,
        /// The number of operations that were sent to this queue.
        operations: u64,
        /// The decision.
        resolution: Resolution,
        /// The cache buffers that the caller's pieces of bodies have become, in the order of the
        /// pieces. A prepare names the pieces with persistent bodies, a commit all that remain, and
        /// a rollback none.
        buffers: &'a [u64],
    },
    /// Drops operations that the transaction's home shard has refused, including those in flight.
    /// An open part has no others and is rolled back, while a closed part is unchanged. Answer:
    /// [`Answer::Settled`], which says whether a part was rolled back.
    DropRefused {
        /// The transaction.
        txn: TxnId,
        /// The number of refused operations.
        operations: u64,
    },
    /// Registers a producer that numbers its messages. Answer: [`Answer::Floor`], which is valid
    /// once the turn's batch is durable.
    OpenProducer {
        /// The producer.
        producer: ProducerId,
        /// Its lowest unconfirmed number.
        lowest: u64,
        /// Its lowest number that was never sent.
        next: u64,
    },
    /// Checks whether a message is a duplicate. Answer: [`Answer::Known`].
    Look {
        /// The message's identity.
        identity: Identity,
        /// The transaction that is to add its message.
        txn: Option<TxnId>,
    },
    /// The message that was enqueued last has this identity.
    Identify {
        /// The identity, which must be [`crate::Known::New`].
        identity: Identity,
        /// Whether the message is persistent.
        persistent: bool,
    },
    /// A producer from before this start.
    RecoveredProducer(Box<RecoveredProducer>),
    /// A duplicate id from before this start, and the broker time of its message, ms.
    RecoveredId(DuplicateId, u64),
    /// An operation of a branch in doubt from before this start, after all entries.
    RecoveredOp(Box<RecoveredOp>),
    /// The queue is deleted, with all its entries. The caller drops the value afterwards.
    Delete,
    /// Replaces and stores the queue's own settings.
    Settings(QueueSettings),
    /// From now on, a rollback leaves this consumer's deliveries with it.
    Retain {
        /// The consumer.
        consumer: ConsumerId,
    },
    /// From now on, a crash flags no neighbor of a message that this consumer takes on its own, at
    /// a low rate.
    MarkExactly {
        /// The consumer.
        consumer: ConsumerId,
    },
    /// A consumer has redelivered a message from its own copy.
    Redelivered {
        /// The delivery.
        key: DeliveryKey,
    },
    /// A consumer has discarded a message as expired.
    Expire {
        /// The delivery.
        key: DeliveryKey,
    },
}

/// A queue's direct answer to an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The input has no answer.
    Nothing,
    /// The new entry's sequence number.
    Entered(Sequence),
    /// Whether the input had an effect.
    Settled(bool),
    /// The queue has forgotten the producer's numbers below this one.
    Floor(u64),
    /// The result of a check for duplicates.
    Known(Known),
}

impl Answer {
    /// Returns the sequence number in [`Answer::Entered`].
    pub fn sequence(self) -> Option<Sequence> {
        match self {
            Answer::Entered(sequence) => Some(sequence),
            Answer::Nothing | Answer::Settled(_) | Answer::Floor(_) | Answer::Known(_) => None,
        }
    }

    /// Returns whether this is `Settled(true)`.
    pub fn settled(self) -> bool {
        self == Answer::Settled(true)
    }
}

/// An entry for a consumer.
#[derive(Clone, Copy, Debug)]
pub struct Deliver {
    /// The receiving consumer or browser.
    pub consumer: ConsumerId,
    /// The entry's sequence number.
    pub sequence: Sequence,
    /// The delivery's number, see [`DeliveryKey::epoch`].
    pub epoch: u32,
    /// Earlier deliveries: AMQP's delivery-count.
    pub deliveries: u32,
    pub(crate) packed: Packed,
}

impl Deliver {
    /// The delivery's identity.
    pub fn key(&self) -> DeliveryKey {
        DeliveryKey {
            sequence: self.sequence,
            epoch: self.epoch,
            level: self.packed.level(),
        }
    }

    /// The message's head.
    pub fn head(&self) -> Head {
        self.packed.head()
    }

    /// The message's content; its buffer is resident in this turn.
    pub fn content(&self) -> Content {
        self.packed.content()
    }

    /// Whether [`crate::Queue::overlay`] has something for it. For a pre-settled consumer the
    /// overlay is gone with the entry; it is in [`Effect::Overlay`], which comes just before.
    pub fn has_overlay(&self) -> bool {
        self.packed.has(Flag::Overlay)
    }
}

/// An entry on its way to another queue.
#[derive(Clone, Debug, PartialEq)]
pub struct Relocation {
    /// Names it in [`Input::Relocate`].
    pub key: DeliveryKey,
    /// The operator's move that takes it; `None`: it goes to the dead-letter queue.
    pub token: Option<u64>,
    /// Its head in the target queue. A dead letter has no time to live.
    pub head: Head,
    /// Its content.
    pub content: Content,
    /// Whether the store has it: if not there is no record to wait for, and [`Input::Relocate`]
    /// writes none.
    pub stored: bool,
    /// Its delivery count in the target queue, which is 0 for a dead letter.
    pub deliveries: u32,
    /// Its overlay in the target queue. A dead letter's also says where it came from.
    pub overlay: Box<Overlay>,
}

/// A transaction's part in a queue.
#[derive(Clone, Debug, PartialEq)]
pub struct Gathered {
    /// The transaction.
    pub txn: TxnId,
    /// Its operations, but with [`Purpose::Decide`] only the numbers.
    pub part: TxnPart,
    /// Whether anything in it must survive a crash.
    pub persistent: bool,
    /// Messages in it, added or removed, that do not survive one.
    pub volatile: u64,
}

/// What a queue wants done.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Give this entry to this consumer.
    Deliver(Deliver),
    /// The overlay of the delivery that follows, to a pre-settled consumer.
    Overlay(Box<Overlay>),
    /// Ask the store for bodies; the answer is [`Input::Loaded`].
    Load(Load),
    /// Reserve a place in the other queue ([`Input::Reserve`] there), then [`Input::Relocate`] or
    /// [`Input::RelocateFailed`] here. Attempts begin at 0 there.
    Relocate(Box<Relocation>),
    /// A purge is complete.
    Purged {
        /// As in the input.
        token: u64,
        /// Entries that it removed.
        count: u64,
    },
    /// A move is complete, or cannot go on.
    Moved {
        /// As in the input.
        token: u64,
        /// Entries that it moved.
        count: u64,
    },
    /// Write these operations as [`packhorse_store::Op::TxOps`] into the turn's batch, ahead of
    /// their transaction's record. Their bodies are in the caller's pieces, which it may then free.
    Ahead(Box<TxOps>),
    /// The answer to [`Input::Gather`]. Bodies refer to the pieces that the caller keeps.
    Gathered(Box<Gathered>),
    /// Delete the file of a large message whose transaction will never commit.
    Discard(LargeId),
    /// An entry's body cannot be read. The next entry is delivered.
    Damaged {
        /// Its level.
        level: u8,
        /// Its sequence number.
        sequence: Sequence,
    },
}

const _: () = assert!(
    core::mem::size_of::<Effect>() <= 64,
    "an effect is at most 64 bytes"
);
