//! The uncommitted work of transactions in this shard's queues. One transaction's work in one queue
//! is called a *part*.
//!
//! The bodies of staged messages stay pinned in memory until they are written ahead or the
//! transaction ends.

mod pieces;

use super::driver::Driver;
use super::forward;
use super::id_holders::HeldId;
use super::sent_back::Holds;
use super::subscribers::merge_earlier_annotations;
use super::topics::Source;
use crate::context::Context;
use crate::mail::{ClientKey, CoordinatorInput, Message, Pacing, Request};
use packhorse_model::{
    Content, DuplicateId, EntryKey, HeadFlags, Outcome, Purpose, QueueId, Recent, Resolution,
    Sequence, ShardId, SortedSet, TxnId,
};
use packhorse_queue::{self as queue, DeliveryKey, Input};
use packhorse_store::{Op, RecoveredOp, TxOps, TxnPart};
use packhorse_txn::{Cause, Gathered};
use pieces::{Kind, Piece, Pieces};

/// One transaction's work in one queue.
#[derive(Debug, Default)]
struct Part {
    pieces: Pieces,
    stage: Stage,
    /// The sequence number of the first message that the part adds, once that is assigned.
    first: Option<Sequence>,
    publisher: ClientKey,
    /// Why the coordinator has asked for the part, once it has.
    purpose: Option<Purpose>,
    /// The stems of the duplicate ids of the messages that the part removes.
    consumed_ids: Vec<DuplicateId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Open,
    /// The coordinator waits for the part.
    Requested,
    /// The coordinator has the part and may have written its record.
    HandedOver,
    Prepared,
}

impl Part {
    /// Changes the bodies and keeps the count of pinned bytes up to date.
    #[inline]
    fn edit<R>(
        &mut self,
        cx: &mut Context,
        change: impl FnOnce(&mut Pieces, &mut Context) -> R,
    ) -> R {
        let before = self.pieces.bytes();
        let result = change(&mut self.pieces, cx);
        cx.storage.repin(before, self.pieces.bytes());
        result
    }
}

#[derive(Debug, Default)]
pub(super) struct Staged {
    parts: Recent<(QueueId, TxnId), Part>,
    /// Sends that are not yet in their parts.
    pub(super) holds: Holds,
}

impl Staged {
    pub(super) fn len(&self) -> usize {
        self.parts.len()
    }

    pub(super) fn contains(&self, queue: QueueId, txn: TxnId) -> bool {
        self.parts.get(&(queue, txn)).is_some()
    }

    /// Returns why the coordinator has asked for a part, once it has.
    pub(super) fn purpose(&self, queue: QueueId, txn: TxnId) -> Option<Purpose> {
        self.parts.get(&(queue, txn))?.purpose
    }

    /// Returns the stems of the duplicate ids that the chosen transactions consume on this shard.
    pub(super) fn consumed_ids(&self, is_chosen: impl Fn(TxnId) -> bool) -> SortedSet<DuplicateId> {
        let mut ids = SortedSet::new();
        for ((_, txn), part) in self.parts.iter() {
            if is_chosen(*txn) {
                ids.extend(part.consumed_ids.iter().copied());
            }
        }
        ids
    }

    /// Returns whether an unflushed transaction record may name this queue. A deletion must not
    /// precede that record.
    pub(super) fn has_record_in_flight(&self, id: QueueId) -> bool {
        self.stages(id).any(|(_, stage)| stage == Stage::HandedOver)
    }

    /// Lists the transactions that have a part in `queue`, each with the stage of that part.
    fn stages(&self, queue: QueueId) -> impl Iterator<Item = (TxnId, Stage)> {
        let first = TxnId {
            run: 0,
            number: 0,
            home: ShardId(0),
        };
        let last = TxnId {
            run: u64::MAX,
            number: u64::MAX,
            home: ShardId(u16::MAX),
        };
        self.parts
            .range((queue, first)..=(queue, last))
            .map(|((_, txn), part)| (*txn, part.stage))
    }

    #[inline]
    fn part(&mut self, queue: QueueId, txn: TxnId) -> &mut Part {
        self.parts.get_or_insert_with((queue, txn), Part::default)
    }

    fn remove(&mut self, cx: &mut Context, queue: QueueId, txn: TxnId) -> Option<Part> {
        let part = self.parts.remove(&(queue, txn))?;
        cx.storage.repin(part.pieces.bytes(), 0);
        Some(part)
    }

    /// Drops the body of a message that arrived after its transaction was rolled back.
    #[cold]
    fn remove_last(
        &mut self,
        cx: &mut Context,
        queue: QueueId,
        txn: TxnId,
        kind: Kind,
        content: Content,
    ) {
        let part = self.part(queue, txn);
        part.edit(cx, |pieces, _| pieces.remove_last(kind, content));
        if part.stage == Stage::Open && part.pieces.is_empty() {
            self.remove(cx, queue, txn);
        }
    }

    /// Drops the transactions' parts in a deleted queue. A coordinator that has already requested
    /// its part is told now. Any other coordinator finds out when it requests the part.
    pub(super) fn remove_queue(&mut self, cx: &mut Context, queue: QueueId) {
        self.holds.remove_queue(cx, queue);
        for (txn, stage) in self.stages(queue).collect::<Vec<_>>() {
            self.remove(cx, queue, txn);
            if stage == Stage::Requested {
                hand_over_deleted(cx, queue, txn);
            }
        }
    }

    /// Sends a complete part, with its bodies, to the coordinator.
    pub(super) fn hand_over(
        &mut self,
        cx: &mut Context,
        queue: QueueId,
        gathered: queue::Gathered,
        topic: Option<&mut Source>,
    ) {
        let queue::Gathered {
            txn,
            mut part,
            persistent,
            volatile,
        } = gathered;

        let staged = self.part(queue, txn);
        staged.stage = Stage::HandedOver;
        if let Some(topic) = topic {
            topic.note_part(cx, queue, txn, part.numbers, staged.publisher);
        }
        if let Some(numbers) = part.numbers {
            staged.first = Some(numbers.first);
        }
        part.pieces = staged.pieces.share(&mut part.ops);

        cx.outbox.tell_coordinator(CoordinatorInput::Gathered {
            txn,
            queue,
            answer: Gathered::Ready {
                part,
                persistent,
                volatile,
            },
        });
    }

    /// Writes operations of a large part ahead of the transaction's record.
    pub(super) fn write_ahead(&mut self, cx: &mut Context, mut ahead: Box<TxOps>) {
        if let Some(part) = self.parts.get_mut(&(ahead.queue, ahead.txn)) {
            part.edit(cx, |pieces, cx| {
                pieces.hand_over(&mut ahead.ops, cx.storage.batch())
            });
        }
        cx.storage.batch().push(Op::TxOps(ahead));
    }

    /// Applies a prepare, commit or rollback to the bodies of a part. Returns the cache buffers
    /// that bodies were moved to.
    ///
    /// A prepare moves the persistent bodies to the cache, since the store has them now. A commit
    /// moves all remaining bodies, and a rollback drops them.
    pub(super) fn resolve(
        &mut self,
        cx: &mut Context,
        queue: QueueId,
        txn: TxnId,
        resolution: Resolution,
    ) -> Vec<u64> {
        let mut first_sequence = 0;
        let pieces = if resolution == Resolution::Prepared {
            let Some(part) = self.parts.get_mut(&(queue, txn)) else {
                return Vec::new();
            };
            part.stage = Stage::Prepared;
            part.edit(cx, |pieces, _| pieces.take_persistent())
        } else {
            let Some(part) = self.remove(cx, queue, txn) else {
                return Vec::new();
            };
            if resolution != Resolution::Commit {
                return Vec::new();
            }
            first_sequence = part.first.unwrap_or(0);
            part.pieces.take_all()
        };

        // The cache must know the entries of non-persistent bodies, to spill them. A commit gives
        // the part's messages consecutive sequence numbers.
        let to_entry = |(level, index): (u8, u32)| {
            let sequence = first_sequence + u64::from(index);
            (level, EntryKey { queue, sequence })
        };
        let move_to_cache = |piece: Piece| {
            let bytes = piece.bytes.into_bytes();
            match piece.kind {
                Kind::Persistent => cx.storage.cache_stored(bytes),
                Kind::Volatile => {
                    let entries = piece.adds.into_iter().map(to_entry).collect();
                    cx.storage.cache_volatile(bytes, entries)
                }
            }
        };
        pieces.into_iter().map(move_to_cache).collect()
    }
}

/// Fails a transaction because a queue that it uses was deleted.
///
/// Transient queues are exempt, since they may disappear with their messages at any time. The
/// result is the same as if the transaction had committed just before the deletion.
pub(super) fn fail_for_deletion(cx: &mut Context, queue: QueueId, txn: TxnId) {
    if !queue.is_transient() {
        cx.outbox.tell_coordinator(CoordinatorInput::Failed {
            txn,
            cause: Cause::QueueGone,
        });
    }
}

/// Answers a coordinator that asks for its part in a deleted queue, by the rule of
/// [`fail_for_deletion`].
pub(super) fn hand_over_deleted(cx: &mut Context, queue: QueueId, txn: TxnId) {
    let empty = Gathered::Ready {
        part: TxnPart::default(),
        persistent: false,
        volatile: 0,
    };
    let answer = if queue.is_transient() {
        empty
    } else {
        Gathered::Gone
    };
    cx.outbox
        .tell_coordinator(CoordinatorInput::Gathered { txn, queue, answer });
}

/// Adds operations to parts, and gathers the parts for their coordinators.
impl Driver {
    /// Adds a new message to a transaction's part in the queue in `slot`.
    #[inline]
    pub(super) fn stage(
        &mut self,
        cx: &mut Context,
        slot: usize,
        txn: TxnId,
        message: &Message<'_>,
    ) {
        let Message {
            mut head,
            ref payload,
            ref identity,
            publisher,
            pacing,
            ..
        } = *message;

        // RabbitMQ's clients expect a TTL to count from the commit, and they are the only producers
        // without credit that send a relative TTL. A queue declared over AMQP 0-9-1 counts that way
        // by itself. Any other queue does so only with `TTL_IMPLIED`.
        if head.has_relative_ttl()
            && pacing != Pacing::Credit
            && self.slots[slot].policy().queue_type.is_none()
        {
            head.flags = head.flags.with(HeadFlags::TTL_IMPLIED);
        }

        let id = self.slots[slot].id();
        let kind = Kind::of(&head);
        let part = self.staged.part(id, txn);
        part.publisher = publisher;
        let content = part.edit(cx, |pieces, _| pieces.add(head.level(), kind, payload));

        let input = Input::StageEnqueue {
            txn,
            head,
            content,
            identity: identity.as_ref(),
        };
        let is_staged = self.apply(cx, slot, input).settled();
        if !is_staged {
            self.staged.remove_last(cx, id, txn, kind, content);
        }
    }

    pub(super) fn stage_settle(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        txn: TxnId,
        key: DeliveryKey,
        mut outcome: Outcome,
    ) {
        if outcome != Outcome::Acknowledge
            && let Some(queue) = self.slots.get(id)
        {
            merge_earlier_annotations(queue, key, &mut outcome);
        }
        super::spans::on_staged(&mut self.tracer, id, txn, &[key], &outcome);
        let consumes = matches!(outcome, Outcome::Acknowledge | Outcome::Reject { .. });
        let input = Input::StageSettle { txn, key, outcome };
        if self.stage_removal(cx, id, txn, &[key], input) && consumes {
            self.note_consumed_ids(id, txn, &[key]);
        }
    }

    /// Stages the acknowledgement of several deliveries from a queue of any shard.
    pub(super) fn stage_accept(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        txn: TxnId,
        keys: &[DeliveryKey],
    ) {
        if cx.owns(id) {
            super::spans::on_staged(&mut self.tracer, id, txn, keys, &Outcome::Acknowledge);
            if self.stage_removal(cx, id, txn, keys, Input::StageAccept { txn, keys }) {
                self.note_consumed_ids(id, txn, keys);
            }
        } else {
            let request = Request::StageAccept {
                txn,
                keys: keys.to_vec(),
            };
            forward(cx, id, request);
        }
    }

    /// Remembers the duplicate ids of deliveries that a transaction removes.
    #[inline]
    fn note_consumed_ids(&mut self, queue: QueueId, txn: TxnId, keys: &[DeliveryKey]) {
        if self.id_holders.is_empty() {
            return;
        }

        for &DeliveryKey { sequence, .. } in keys {
            if let Some(HeldId { id, .. }) = self.id_holders.id_of(EntryKey { queue, sequence }) {
                self.staged.part(queue, txn).consumed_ids.push(id);
            }
        }
    }

    /// Stages the settlement of the deliveries `keys`. If the queue refuses it, fails the transaction
    /// and returns false.
    fn stage_removal(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        txn: TxnId,
        keys: &[DeliveryKey],
        input: Input<'_>,
    ) -> bool {
        let Some(slot) = self.slots.find(id) else {
            fail_for_deletion(cx, id, txn);
            return false;
        };

        // The queue's effects run last. They may hand the completed part to the coordinator, which
        // must have learned of a failure by then.
        let is_staged = self.handle(cx, slot, input).settled();
        if !is_staged {
            cx.outbox.tell_coordinator(CoordinatorInput::Failed {
                txn,
                cause: Cause::Stale,
            });
            // If the rollback overtook this operation, the queue still has the deliveries as
            // acquired. Their link has forgotten them, so nothing else would return them before the
            // consumer closes.
            for &key in keys {
                self.handle(cx, slot, Input::ReturnUnstaged { key });
            }
        }
        self.run_effects(cx, slot);
        is_staged
    }

    /// Asks a queue for a transaction's part.
    pub(super) fn gather(
        &mut self,
        cx: &mut Context,
        slot: usize,
        txn: TxnId,
        operations: u64,
        purpose: Purpose,
    ) {
        let id = self.slots[slot].id();
        let part = self.staged.part(id, txn);
        part.stage = Stage::Requested;
        part.purpose = Some(purpose);
        self.ask_if_due(cx, id, txn);

        let input = Input::Gather {
            txn,
            operations,
            purpose,
        };
        self.apply(cx, slot, input);
    }

    pub(super) fn drop_refused(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        txn: TxnId,
        operations: u64,
    ) {
        let Some(slot) = self.slots.find(id) else {
            return;
        };
        let input = Input::DropRefused { txn, operations };
        if self.apply(cx, slot, input).settled() {
            self.staged.remove(cx, id, txn);
        }
        self.end_hold(cx, id, txn);
    }

    pub(super) fn recover_branch_op(&mut self, cx: &mut Context, op: Box<RecoveredOp>) {
        let Some(slot) = self.slots.find(op.queue) else {
            return;
        };
        self.staged.part(op.queue, op.txn).stage = Stage::Prepared;
        self.apply(cx, slot, Input::RecoveredOp(op));
    }
}
