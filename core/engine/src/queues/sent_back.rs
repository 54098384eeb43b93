//! Stores a duplicate if its transaction also consumes a message with that id. Skipping the send
//! would remove the only copy.
//!
//! The acknowledgement may come after the send, and may go to a queue of another shard. So:
//!
//! 1. A queue *holds* a transaction's duplicate, and its later sends, to keep their order.
//! 2. At the commit or prepare, it asks all shards which of those ids the transaction consumes.
//! 3. It publishes the held messages again. One with a consumed id now counts as new.
//!
//! A large transaction also asks after each [`ASK_BYTES`], and then holds only what is still open.

use super::driver::Driver;
use super::id_holders::free_on_other_nodes;
use super::publish::Publisher;
use crate::context::Context;
use crate::mail::{IdQuestion, IdsMail, Message, REGISTRY};
use packhorse_model::{DuplicateId, Identity, Purpose, QueueId, SortedMap, SortedSet, TxnId};
use packhorse_queue::{Input, Known, KnownIds};
use std::sync::Arc;

/// How many bytes of messages are held before the shards are asked ahead of the commit.
const ASK_BYTES: u64 = 256 << 10;

/// The sends of one transaction that one queue holds. All ids are [stems](DuplicateId::stem).
#[derive(Debug, Default)]
struct HeldSends {
    messages: Vec<Message<'static>>,
    /// The length of the messages that have come since the last question.
    unasked_bytes: u64,
    question: Option<OpenQuestion>,
    /// The ids that the transaction is known to consume.
    consumed: SortedSet<DuplicateId>,
    /// Messages are being published again, and must not be held a second time.
    is_releasing: bool,
}

#[derive(Debug)]
struct OpenQuestion {
    missing_answers: usize,
    /// The question covers this many of the first messages.
    messages: usize,
    /// The transaction consumes nothing more.
    is_final: bool,
    delivered: SortedSet<DuplicateId>,
}

/// The held sends of this shard's queues, until their transactions are prepared or decided.
#[derive(Debug, Default)]
pub(super) struct Holds(SortedMap<(QueueId, TxnId), HeldSends>);

fn stem_of(message: &Message<'_>) -> Option<DuplicateId> {
    match message.identity {
        Some(Identity::Id(id)) => Some(id.stem()),
        Some(Identity::Number(_)) | None => None,
    }
}

impl HeldSends {
    /// Drops the messages, and returns their number.
    fn discard(self, cx: &mut Context) -> usize {
        for message in &self.messages {
            cx.storage.repin(message.payload.bytes_in_memory(), 0);
            cx.storage.discard(&message.payload);
        }
        self.messages.len()
    }
}

impl Holds {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a further send of the transaction must wait behind held ones.
    pub(super) fn has_messages(&self, queue: QueueId, txn: TxnId) -> bool {
        let held = self.0.get(&(queue, txn));
        held.is_some_and(|held| !held.is_releasing && !held.messages.is_empty())
    }

    pub(super) fn remove_queue(&mut self, cx: &mut Context, queue: QueueId) {
        for (_, held) in self.0.extract_if(.., |(id, _), _| *id == queue) {
            held.discard(cx);
        }
    }
}

impl Driver {
    /// Decides what a transaction's send with the id `id` counts as, given what its queue knows.
    /// Returns `None` if the send must be held.
    pub(super) fn judge_sent_back(
        &mut self,
        cx: &mut Context,
        slot: usize,
        txn: TxnId,
        id: DuplicateId,
        known: Known,
    ) -> Option<Known> {
        let queue = self.slots[slot].id();
        let may_be_skipped = match known {
            // A claimed id is repeated within the transaction, which stores its first message.
            Known::Stored => !KnownIds::from(&mut self.slots[slot]).is_claimed(id),
            // The home node would skip it after the commit.
            Known::New => self.remote_homes.contains(queue) && self.id_holders.is_delivered(id),
            Known::Lost | Known::Undecided(_) => false,
        };

        let held = self.staged.holds.0.get(&(queue, txn));
        let is_consumed = held.is_some_and(|held| held.consumed.contains(&id.stem()));
        if may_be_skipped && is_consumed {
            free_on_other_nodes(cx, queue, id);
            return Some(Known::New);
        }

        let is_releasing = held.is_some_and(|held| held.is_releasing);
        if may_be_skipped && !is_releasing && !self.slots[slot].transactions().is_rolled_back(txn) {
            return None;
        }
        Some(known)
    }

    #[cold]
    pub(super) fn hold_send(
        &mut self,
        cx: &mut Context,
        queue: QueueId,
        txn: TxnId,
        message: &Message<'_>,
    ) {
        cx.storage.repin(0, message.payload.bytes_in_memory());

        let held = self.staged.holds.0.entry((queue, txn)).or_default();
        held.unasked_bytes += message.payload.bytes_in_memory();
        held.messages.push(message.clone().into_owned());
        self.ask_if_due(cx, queue, txn);
    }

    /// Asks the shards about the held ids, if the transaction is ending or has sent many bytes.
    pub(super) fn ask_if_due(&mut self, cx: &mut Context, queue: QueueId, txn: TxnId) {
        if self.staged.holds.is_empty() {
            return;
        }

        let purpose = self.staged.purpose(queue, txn);
        let Some(held) = self.staged.holds.0.get_mut(&(queue, txn)) else {
            return;
        };
        let is_due = purpose.is_some() || held.unasked_bytes >= ASK_BYTES;
        if !is_due || held.question.is_some() || held.messages.is_empty() {
            return;
        }

        let question = Arc::new(IdQuestion {
            queue,
            txn,
            purpose,
            ids: held.messages.iter().filter_map(stem_of).collect(),
        });

        // The question must not overtake an acknowledgement, so it passes through the shard that has
        // sent those. The connections of an XA branch may be on any shard.
        let shards = usize::from(cx.config.shards);
        let relays = if txn.home == REGISTRY {
            cx.outbox
                .send_to_all(|| IdsMail::Relay(question.clone()).into());
            shards
        } else {
            cx.outbox.send(txn.home, IdsMail::Relay(question).into());
            1
        };

        held.unasked_bytes = 0;
        held.question = Some(OpenQuestion {
            missing_answers: relays * shards,
            messages: held.messages.len(),
            is_final: purpose.is_some(),
            delivered: SortedSet::new(),
        });
    }

    fn answer(&self, cx: &mut Context, question: &IdQuestion) {
        // A transaction manager may put the receive and the send into two branches. A queue cannot
        // tell which branches belong together, so for a prepare every undecided transaction counts.
        let is_prepare = question.purpose == Some(Purpose::Prepare);
        let consumed_here = self
            .staged
            .consumed_ids(|txn| is_prepare || txn == question.txn);

        let mut consumed = Vec::new();
        let mut delivered = Vec::new();
        for &id in &question.ids {
            if consumed_here.contains(&id) {
                consumed.push(id);
            } else if self.id_holders.is_delivered(id) {
                delivered.push(id);
            }
        }

        let answer = IdsMail::Answer {
            queue: question.queue,
            txn: question.txn,
            consumed,
            delivered,
        };
        cx.outbox
            .send(cx.outbox.owner(question.queue), answer.into());
    }

    /// Forgets a transaction that is prepared or has ended. Only a rollback leaves held sends, which
    /// the queue still expects.
    pub(super) fn end_hold(&mut self, cx: &mut Context, queue: QueueId, txn: TxnId) {
        let Some(held) = self.staged.holds.0.remove(&(queue, txn)) else {
            return;
        };
        for _ in 0..held.discard(cx) {
            self.apply_to(cx, queue, Input::StageRefused { txn });
        }
    }
}

impl Publisher<'_> {
    pub(super) fn on_ids_mail(&mut self, cx: &mut Context, mail: IdsMail) {
        match mail {
            IdsMail::TopicHasIds => self.driver.id_holders.topics_have_ids = true,
            IdsMail::DelayQueueHasIds(queue) => self.driver.id_holders.delay_queue = Some(queue),
            IdsMail::FreeInTopics(queue, id) => {
                for slot in self.topics.sources_feeding(queue) {
                    self.driver.forget_id(cx, slot, id);
                }
            }
            IdsMail::Relay(question) => cx
                .outbox
                .send_to_all(|| IdsMail::Ask(question.clone()).into()),
            IdsMail::Ask(question) => self.driver.answer(cx, &question),
            IdsMail::Answer {
                queue,
                txn,
                consumed,
                delivered,
            } => {
                let Some(held) = self.driver.staged.holds.0.get_mut(&(queue, txn)) else {
                    return;
                };
                let Some(question) = &mut held.question else {
                    return;
                };

                held.consumed.extend(consumed);
                question.delivered.extend(delivered);
                question.missing_answers -= 1;
                if question.missing_answers == 0 {
                    self.release_answered(cx, queue, txn);
                }
            }
        }
    }

    /// Publishes the held messages that the completed question has decided.
    fn release_answered(&mut self, cx: &mut Context, queue: QueueId, txn: TxnId) {
        let Some(slot) = self.driver.slots.find(queue) else {
            return;
        };
        let Some(mut held) = self.driver.staged.holds.0.remove(&(queue, txn)) else {
            return;
        };
        let question = held.question.take().expect("a question was answered");

        let unasked = held.messages.split_off(question.messages);
        let mut released = Vec::new();
        for message in std::mem::take(&mut held.messages) {
            let id = stem_of(&message);
            let is_consumed = id.is_some_and(|id| held.consumed.contains(&id));
            let is_delivered = id.is_some_and(|id| question.delivered.contains(&id));
            let is_open = is_delivered && !is_consumed && !question.is_final;

            // A message that will be skipped has no place in the order, so it need not wait.
            let is_next = held.messages.is_empty();
            if !is_open && (is_next || (!is_consumed && self.is_stored(cx, slot, &message))) {
                released.push(message);
            } else {
                held.messages.push(message);
            }
        }
        held.messages.extend(unasked);

        held.is_releasing = true;
        self.driver.staged.holds.0.insert((queue, txn), held);
        for mut message in released {
            cx.storage.repin(message.payload.bytes_in_memory(), 0);
            self.publish(cx, queue, &mut message);
        }

        if let Some(held) = self.driver.staged.holds.0.get_mut(&(queue, txn)) {
            held.is_releasing = false;
        }
        self.driver.ask_if_due(cx, queue, txn);
    }

    fn is_stored(&mut self, cx: &mut Context, slot: usize, message: &Message<'_>) -> bool {
        let identity = message.identity.as_ref();
        identity.is_some_and(|identity| self.look_up(cx, slot, identity, message) == Known::Stored)
    }
}
