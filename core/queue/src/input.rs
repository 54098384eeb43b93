//! What goes into a queue and what comes out: inputs, answers, effects.
//!
//! An [`Effect`] is at most 64 bytes, and the caller reuses the vector that collects them.

use crate::ConsumerId;
use crate::duplicates::Known;
use crate::slot::{Flag, Packed};
use alloc::boxed::Box;
use packhorse_model::{
    Content, DuplicateId, EntryKey, Head, Identity, LargeId, Now, Outcome, Overlay, ProducerId,
    Purpose, QueueSettings, Resolution, ReturnCause, Sequence, TxnId,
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
    /// The number of the oldest buffer in the body cache. Bodies in older buffers must be loaded.
    pub oldest_resident: u64,
    /// Memory for the bodies in open transactions is short, so they are written ahead sooner.
    pub short: bool,
    /// The broker time until which sends are or were refused, because the disk is full or the node
    /// is cut off. That makes consumers fail on healthy messages. So a delivery that began earlier
    /// uses no delivery attempt, and is requeued if it is rejected.
    pub refusal_ends_ms: u64,
}

/// A message for a queue.
#[derive(Clone, Debug, PartialEq)]
pub struct Enqueue {
    /// The message's head, which decides its priority level and persistence.
    pub head: Head,
    /// The location of the body in the cache, or the file of a large message.
    pub content: Content,
    /// The content's location in the turn's batch. A persistent message must have one.
    ///
    /// A non-persistent body that has one is stored until the next start, so that its buffer can be
    /// evicted. Otherwise the buffer must stay in memory.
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
    /// The serial number of the delivery in this queue. It wraps after 2^32.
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
        /// Deliveries are acknowledged as they are dispatched. Large messages and OpenWire messages
        /// still need [`Input::Settle`], because reading or converting them may fail.
        pre_settled: bool,
    },
    /// Adds a browser without credit. It sees each ready or acquired entry once, in order, and
    /// acquires none, so its outcomes must not be passed on. [`Input::Credit`] and
    /// [`Input::Unsubscribe`] apply to it too.
    Browse {
        /// The browser's id, which no consumer may have.
        consumer: ConsumerId,
    },
    /// Removes a consumer. [`crate::Queue::dispatch`] requeues its deliveries in slices, and
    /// delivers nothing meanwhile, to preserve order.
    Unsubscribe {
        /// The consumer.
        consumer: ConsumerId,
        /// Why its deliveries return. [`ReturnCause::Lost`] applies only to the oldest, and the
        /// others count as interrupted.
        cause: ReturnCause,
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
    /// front end must first merge them with [`Entries::overlay`](crate::Entries::overlay).
    Settle {
        /// The delivery.
        key: DeliveryKey,
        /// The outcome.
        outcome: Outcome,
    },
    /// Reports that a large message could not be read while it was being sent. The entry is set
    /// aside ([`Effect::Damaged`]) and not delivered again. Answer: [`Answer::Settled`].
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
        /// The location of the message's content.
        content: Content,
        /// Whether the store has the content.
        stored: bool,
        /// The delivery count that it starts with.
        deliveries: u32,
        /// The message's overlay, which may be empty.
        overlay: Box<Overlay>,
    },
    /// As [`Input::Reserve`], for a new message whose record another shard writes.
    ReserveCopy {
        /// The message's head.
        head: Head,
        /// The location of the message's content.
        content: Content,
        /// Whether the store will have it.
        stored: bool,
        /// The message's annotations, if it has any.
        overlay: Option<Box<Overlay>>,
    },
    /// Makes a reserved entry ready, because its record is durable.
    Arrived {
        /// The entry's priority level.
        level: u8,
        /// The entry's sequence number.
        sequence: Sequence,
    },
    /// Cancels a reservation.
    Abandon {
        /// The entry's priority level.
        level: u8,
        /// The entry's sequence number.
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
    /// Adds a message to a transaction. It is invisible and has no sequence number until the
    /// commit. Answer: [`Answer::Settled`]. If that is false, the transaction is already rolled
    /// back and the body is not needed.
    StageEnqueue {
        /// The transaction.
        txn: TxnId,
        /// The message's head.
        head: Head,
        /// The location of the content. `buffer` names a *piece*: one of the buffers in which the
        /// caller keeps a transaction's bodies until [`Effect::Ahead`] or [`Input::Apply`].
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
        /// The outcome, as in [`Input::Settle`].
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
    /// Returns a delivery whose settlement was dropped because its transaction had ended, flagged.
    /// Has no effect if the key is stale, or if the consumer retains its deliveries.
    ReturnUnstaged {
        /// The delivery.
        key: DeliveryKey,
    },
    /// Counts a refused operation, so that [`Input::Gather`] does not wait for it.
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
    /// Closes a transaction's part, and requests it for the record that the coordinator shard
    /// writes. [`Effect::Gathered`] follows once all operations have arrived, and those that were
    /// written ahead are durable.
    Gather {
        /// The transaction.
        txn: TxnId,
        /// The number of operations to wait for, including refused ones. [`Purpose::Decide`]
        /// repeats that of the prepare.
        operations: u64,
        /// [`Purpose::Commit`] and [`Purpose::Decide`] assign sequence numbers.
        purpose: Purpose,
    },
    /// Applies the decision of a transaction's coordinator shard.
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
    /// Drops operations that the transaction's coordinator shard has refused, including those in
    /// flight.
    ///
    /// A part that is still open consists only of such operations, and is rolled back. A closed
    /// part is unchanged. Answer: [`Answer::Settled`], which says whether a part was rolled back.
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
        /// The producer's lowest unconfirmed number.
        lowest: u64,
        /// The producer's lowest number that was never sent.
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
    /// An operation of an in-doubt branch, recovered from the store. The caller must pass all
    /// recovered entries first.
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
    /// From now on, a message that this consumer pulls singly gets a dispatch mark of its own, so
    /// that a crash does not flag its neighbors as redelivered. The rate of such marks is limited.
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
    #[inline]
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

    /// Returns whether the message has an overlay, which
    /// [`Entries::overlay`](crate::Entries::overlay) returns. A pre-settled entry is already gone,
    /// so its overlay is in the preceding [`Effect::Overlay`].
    pub fn has_overlay(&self) -> bool {
        self.packed.has(Flag::Overlay)
    }
}

/// An entry on its way to another queue.
#[derive(Clone, Debug, PartialEq)]
pub struct Relocation {
    /// The key to pass back in [`Input::Relocate`] or [`Input::RelocateFailed`].
    pub key: DeliveryKey,
    /// The token of the operator's move, or `None` for a dead letter or an expired message.
    pub token: Option<u64>,
    /// The message's head in the target queue. A dead letter has no time to live.
    pub head: Head,
    /// The location of the message's content.
    pub content: Content,
    /// Whether the store has the entry. If not, [`Input::Relocate`] writes no record.
    pub stored: bool,
    /// The message's delivery count in the target queue, which is 0 for a dead letter.
    pub deliveries: u32,
    /// The message's overlay in the target queue. A dead letter's also says where it came from.
    pub overlay: Box<Overlay>,
}

/// A transaction's part in a queue.
#[derive(Clone, Debug, PartialEq)]
pub struct Gathered {
    /// The transaction.
    pub txn: TxnId,
    /// The part's operations and sequence numbers. For [`Purpose::Decide`] it has only the numbers,
    /// because the prepare has stored the operations.
    pub part: TxnPart,
    /// Whether any operation of the part must survive a crash.
    pub persistent: bool,
    /// The number of non-persistent messages that the part adds or removes.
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
        /// The token of the request.
        token: u64,
        /// Entries that it removed.
        count: u64,
    },
    /// A move is complete, or cannot go on.
    Moved {
        /// The token of the request.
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
    /// An entry has lost so many consumers that it waits. Only its own group waits with it.
    Postponed {
        /// The entry's sequence number.
        sequence: Sequence,
        /// How long it waits.
        delay_ms: u64,
    },
    /// An entry's body cannot be read. The next entry is delivered.
    Damaged {
        /// The entry's priority level.
        level: u8,
        /// The entry's sequence number.
        sequence: Sequence,
    },
}

const _: () = assert!(
    core::mem::size_of::<Effect>() <= 64,
    "an effect is at most 64 bytes"
);
