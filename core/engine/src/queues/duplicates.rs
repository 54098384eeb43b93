//! Duplicate detection by producer number or duplicate id
//! (`docs/decisions/0013-numbered-producers.md`).

use super::limits::Rejection;
use super::publish::Publisher;
use super::slots::Slots;
use crate::context::{Context, Notice};
use crate::error::{Error, ErrorKind};
use crate::mail::{
    Answer, Completion, Due, LinkRef, Message, Numbering, OnDuplicate, OnRefusal, OpenStep,
    Receipt, STORE_OUTBOX,
};
use packhorse_content::stored_duplicate_id;
use packhorse_model::{DuplicateId, Identity, Planted, QueueId, SortedSet, TxnId, planted};
use packhorse_queue::{self as queue, Gate, Input, Known, KnownIds};
use packhorse_txn::Cause;
use std::collections::BinaryHeap;

/// Bookkeeping for the limit on the duplicate ids that all queues of a shard remember together.
#[derive(Debug, Default)]
pub(super) struct IdBudget {
    /// Ids added since the last count.
    added: u32,
    counted: usize,
    /// Queues that have been given duplicate ids.
    queues: SortedSet<QueueId>,
}

impl IdBudget {
    /// Notes that a queue gets another id.
    pub(super) fn track(&mut self, queue: QueueId) {
        self.queues.insert(queue);
        self.added += 1;
    }

    /// Returns about how many ids the queues remember.
    pub(super) fn estimate(&self) -> u64 {
        self.counted as u64 + u64::from(self.added)
    }

    /// Counts a new id of the queue in `slot`, and enforces the shard's limit on duplicate ids.
    ///
    /// The total is recounted only after a number of additions. While it exceeds the limit, the
    /// queue with the most ids forgets the older half of them.
    fn enforce(&mut self, cx: &Context, slots: &mut Slots, slot: usize) {
        let limit = cx.config.all_duplicate_ids.max(1);
        self.track(slots[slot].id());
        if self.added < limit.div_ceil(16).min(1_024) {
            return;
        }

        self.added = 0;
        let now_ms = cx.broker_ms();
        let mut counts = BinaryHeap::new();
        self.queues.retain(|id| {
            let Some(slot) = slots.find(*id) else {
                return false;
            };
            counts.push((slots[slot].ids_known(now_ms), slot));
            true
        });

        let mut total: usize = counts.iter().map(|(count, _)| count).sum();
        while total > limit as usize
            && let Some((count, slot)) = counts.pop()
        {
            let queue = &mut slots[slot];
            queue.forget_half_of_ids();
            let left = queue.ids_known(now_ms);
            total -= count - left;
            counts.push((left, slot));
        }
        self.counted = total;
    }
}

fn transaction_of(message: &Message<'_>) -> Option<TxnId> {
    match message.completion {
        Completion::Stage(txn) => Some(txn),
        Completion::Enqueue { .. } => None,
    }
}

impl Publisher<'_> {
    /// Registers a producer that numbers its messages, and answers its link once that is durable.
    pub(super) fn open_numbered_producer(
        &mut self,
        cx: &mut Context,
        id: QueueId,
        link: LinkRef,
        numbering: Numbering,
    ) {
        let Some(slot) = self.driver.slots.find(id) else {
            return cx
                .outbox
                .answer(link, Answer::Ended(Error::deleted_while_opening()));
        };

        let Numbering {
            producer,
            lowest,
            next,
        } = numbering;
        let input = Input::OpenProducer {
            producer,
            lowest,
            next,
        };
        if let queue::Answer::Floor(floor) = self.driver.apply(cx, slot, input) {
            let step = OpenStep::ProducerRegistered {
                queue: id,
                floor: Some(floor),
            };
            cx.send_when_durable(link.shard, step.of(link));
        }
    }

    /// Returns whether a queue has stored a message with this id.
    pub fn has_id(&mut self, cx: &mut Context, queue: QueueId, id: DuplicateId) -> bool {
        let lookup = Input::Look {
            identity: Identity::Id(id),
            txn: None,
        };
        self.driver.slots.find(queue).is_some_and(|slot| {
            matches!(
                self.driver.apply(cx, slot, lookup),
                queue::Answer::Known(Known::Stored)
            )
        })
    }

    /// Returns whether a message from another node is a duplicate of one that the queue has stored.
    /// A new id is recorded, so the caller must store its message in this turn.
    pub fn is_repeated(
        &mut self,
        cx: &mut Context,
        queue: QueueId,
        id: DuplicateId,
        persistent: bool,
    ) -> bool {
        let Some(slot) = self.driver.slots.find(queue) else {
            return false;
        };

        if persistent {
            KnownIds::from(&mut self.driver.slots[slot]).forget_volatile(id);
        }

        let identity = Identity::Id(id);
        let lookup = Input::Look {
            identity,
            txn: None,
        };
        match self.driver.apply(cx, slot, lookup) {
            queue::Answer::Known(Known::Stored) => {
                cx.record_notice(
                    Some(self.driver.slots[slot].name()),
                    Notice::Duplicate,
                    || "the queue has seen the same duplicate id from another node".into(),
                );
                return true;
            }
            queue::Answer::Known(Known::New) => {
                self.id_budget.enforce(cx, &mut self.driver.slots, slot);
                self.driver.apply(
                    cx,
                    slot,
                    Input::Identify {
                        identity,
                        persistent,
                    },
                );
            }
            // If an undecided transaction has the same id, keep this message. The transaction may
            // still roll back, and this message has already been confirmed to its producer.
            _ => {}
        }
        false
    }

    /// Makes room for an id that a queue takes over from another node.
    pub fn admit_id(&mut self, cx: &Context, queue: QueueId) {
        if let Some(slot) = self.driver.slots.find(queue) {
            self.id_budget.enforce(cx, &mut self.driver.slots, slot);
        }
    }

    /// Returns whether the message passes duplicate detection. If it does not, this call has
    /// confirmed or rejected it, and the caller must not store it.
    #[inline(always)]
    pub(super) fn is_new(&mut self, cx: &mut Context, slot: usize, message: &Message<'_>) -> bool {
        message
            .identity
            .as_ref()
            .is_none_or(|identity| self.check_identity(cx, slot, identity, message))
    }

    #[inline(never)]
    fn check_identity(
        &mut self,
        cx: &mut Context,
        slot: usize,
        identity: &Identity,
        message: &Message<'_>,
    ) -> bool {
        let mut known = self.look_up(cx, slot, identity, message);
        if let (Completion::Stage(txn), Identity::Id(id)) = (message.completion, *identity) {
            let Some(judged) = self.driver.judge_sent_back(cx, slot, txn, id, known) else {
                let queue = self.driver.slots[slot].id();
                self.driver.hold_send(cx, queue, txn, message);
                return false;
            };
            known = judged;
        }

        match self.is_duplicate(cx, slot, identity, message, known) {
            Ok(false) => return true,
            Ok(true) => self.drop_duplicate(cx, slot, identity, message),
            Err(rejection) => {
                let id = self.driver.slots[slot].id();
                rejection.send(cx, self.driver, id, message);
            }
        }
        false
    }

    /// Returns what the queue knows of a message's identity.
    #[inline]
    pub(super) fn look_up(
        &mut self,
        cx: &mut Context,
        slot: usize,
        identity: &Identity,
        message: &Message<'_>,
    ) -> Known {
        if let Identity::Id(id) = *identity
            && message.head.persistent()
        {
            let mut ids = KnownIds::from(&mut self.driver.slots[slot]);
            if transaction_of(message).is_some_and(|txn| ids.has_volatile_claim(id, txn)) {
                return Known::New;
            }
            ids.forget_volatile(id);
        }

        let lookup = Input::Look {
            identity: *identity,
            txn: transaction_of(message),
        };
        let queue::Answer::Known(known) = self.driver.apply(cx, slot, lookup) else {
            unreachable!("a queue answers a lookup with what it knows")
        };
        match *identity {
            Identity::Id(id)
                if known == Known::Stored && self.is_left_to_home(slot, id, message) =>
            {
                KnownIds::from(&mut self.driver.slots[slot]).free(id, &mut cx.storage.turn(cx.now));
                Known::New
            }
            _ => known,
        }
    }

    /// Returns whether the queue has stored the message before, and logs it if so. Fails if the
    /// queue cannot tell, or if a duplicate must fail its transaction.
    #[inline]
    pub(super) fn is_duplicate(
        &mut self,
        cx: &mut Context,
        slot: usize,
        identity: &Identity,
        message: &Message<'_>,
        known: Known,
    ) -> Result<bool, Rejection> {
        let txn = transaction_of(message);

        // The queue does not know the ids of reserved copies yet. A duplicate may rely on such a
        // copy if nothing can abandon it, and if the duplicate's confirm can wait for it.
        // A copy that is not persistent cannot stand for one that is.
        let queue = self.driver.slots[slot].id();
        let known = match self.reservations.claim(queue, identity) {
            None => known,
            Some(_)
                if message.head.persistent() && self.reservations.is_volatile(queue, identity) =>
            {
                return Err(Rejection::id_is_claimed());
            }
            Some(OnRefusal::StoreOthers) if txn.is_none() => Known::Stored,
            Some(_) => return Err(Rejection::id_is_claimed()),
        };

        let (kind, cause, problem) = match known {
            Known::New => {
                if let Identity::Id(_) = identity {
                    self.driver
                        .id_holders
                        .on_new_id(cx, &self.driver.slots[slot]);
                    self.id_budget.enforce(cx, &mut self.driver.slots, slot);
                }
                return Ok(false);
            }
            Known::Stored if txn.is_none() && planted(Planted::StoreAgain) => return Ok(false),
            Known::Stored if message.on_duplicate == OnDuplicate::FailTransaction => (
                ErrorKind::Duplicate,
                Cause::DuplicateId,
                "the queue has seen its id before".to_string(),
            ),
            Known::Stored => {
                self.driver
                    .remote_homes
                    .note_repetition(&self.driver.slots[slot]);
                cx.record_notice(
                    Some(self.driver.slots[slot].name()),
                    Notice::Duplicate,
                    || match identity {
                        Identity::Number(_) => {
                            "the producer sent the same message number before".into()
                        }
                        Identity::Id(_) => "the queue has seen the same duplicate id before".into(),
                    },
                );
                return Ok(true);
            }
            Known::Lost => {
                let problem = "the queue no longer remembers whether it was stored before; \
                               check that before sending it under a new number";
                (
                    ErrorKind::DuplicateUnknown,
                    Cause::NumberLost,
                    problem.to_string(),
                )
            }
            Known::Undecided(txn) => {
                let problem = format!(
                    "it is part of the undecided transaction {txn}; send it again when that has ended"
                );
                (
                    ErrorKind::DuplicateUndecided,
                    Cause::NumberUndecided,
                    problem,
                )
            }
        };

        let subject = match identity {
            Identity::Number(numbered) => format!("message {} of this producer", numbered.number),
            Identity::Id(_) => "the message with this duplicate id".to_string(),
        };
        let error = Error::new(kind, format!("{subject} was not stored: {problem}"));
        Err(Rejection { error, cause })
    }

    /// Confirms a duplicate when its original is durable, and has reached the queue's home.
    pub(super) fn confirm_duplicate(
        &mut self,
        cx: &mut Context,
        slot: usize,
        identity: &Identity,
        receipt: Receipt,
    ) {
        let queue = self.driver.slots[slot].id();
        if self.driver.awaits_home(slot) && receipt.link.connection != STORE_OUTBOX {
            let confirm = Due::confirm(receipt.link, receipt.tag);
            self.driver.remote_homes.hold(queue, false, confirm);
        } else {
            self.reservations
                .confirm_duplicate(cx, queue, identity, receipt);
        }
    }

    /// Returns whether a message whose id this node has seen goes on to the queue's home all the same.
    /// The home may have freed the id while it could not reach this node.
    #[cold]
    fn is_left_to_home(&self, slot: usize, id: DuplicateId, message: &Message<'_>) -> bool {
        let queue = &self.driver.slots[slot];
        let stated = || stored_duplicate_id(&message.head, message.payload.bytes()?);
        transaction_of(message).is_none()
            && Gate::of(queue).is_some_and(|gate| gate.home_checks_sends)
            && !self.unchecked_ids.covers(queue.id(), &message.head)
            && stated() == Some(id)
    }

    /// Completes the publish of a duplicate without storing it. The confirm waits until the
    /// original is durable.
    #[cold]
    fn drop_duplicate(
        &mut self,
        cx: &mut Context,
        slot: usize,
        identity: &Identity,
        message: &Message<'_>,
    ) {
        cx.storage.discard(&message.payload);

        match message.completion {
            Completion::Enqueue {
                from,
                confirm: Some(tag),
            } => self.confirm_duplicate(cx, slot, identity, Receipt { link: from, tag }),
            Completion::Enqueue { confirm: None, .. } => {}
            Completion::Stage(txn) => {
                let bytes = message.payload.length();
                self.driver.apply(
                    cx,
                    slot,
                    Input::StageDuplicate {
                        txn,
                        identity: *identity,
                        bytes,
                    },
                );
            }
        }
    }
}
