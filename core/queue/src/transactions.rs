//! A queue's share of transactions. The sends and settlements of each wait in a *part* until the
//! transaction's coordinator shard has decided.
//!
//! A sent message counts as staged at once, but enters its list only at the commit. A settled entry
//! stays in its list. `ending` carries out commits and rollbacks.
//!
//! A part goes through these steps:
//!
//! 1. It is open, and collects adds (sends) and removes (settlements). A large part is
//!    *written ahead* to the store, which frees its bodies.
//! 2. The coordinator shard gathers it for the transaction's record, which closes it.
//! 3. In XA it is prepared, and later gathered again for the decision.
//! 4. It is decided, and waits as an `Ending` until dispatches have carried it out.

mod ending;
mod part;
mod retention;

pub(crate) use part::{Destination, OnCommit};

use crate::context::Context;
use crate::duplicates::Duplicates;
use crate::entries::Entries;
use crate::entry::{Event, State};
use crate::footprint::{Empty, Lazy};
use crate::input::{DeliveryKey, Effect, Gathered};
use crate::limits::{Capacity, OpenWork};
use crate::relocate::Relocations;
use crate::settle::Settlement;
use crate::suspects::Suspects;
use crate::timers::Commit;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use ending::Ending;
use packhorse_model::{
    Content, Head, Identity, Numbered, Outcome, Planted, Purpose, Recent, Resolution, ReturnCause,
    Sequence, SortedMap, SortedSet, TxnId, planted,
};
use packhorse_store::{Numbers, Op, RecoveredOp, RecoveredWork, Redelivery, Ticket, TxnOp};
use part::{GatherRequest, Part, PartSize, Remove};

/// A message in a transaction's part, as operators see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartItem {
    /// A message that the transaction has sent.
    Add {
        /// The message's head.
        head: Head,
        /// Length of its content, bytes.
        length: u64,
    },
    /// An entry that the transaction has settled.
    Remove {
        /// The message's sequence number.
        sequence: Sequence,
        /// The message's head.
        head: Head,
        /// Length of its content, bytes.
        length: u64,
    },
}

/// A new part preallocates memory only while fewer parts than this are undecided.
const PREALLOCATED_PARTS: usize = 16;

/// The parts that transactions have in a queue.
#[derive(Debug, Default)]
pub struct Transactions {
    /// The undecided parts.
    parts: Recent<TxnId, Part>,
    /// The decided parts, in the order in which they are carried out.
    ending: VecDeque<Ending>,
    /// For each transaction, the number of rolled-back or refused operations that are still in
    /// flight, and are dropped when they arrive. It is negative if they arrived before their
    /// refusal. A transaction listed here has no open part.
    to_drop: SortedMap<TxnId, i64>,
    /// The ticket that each part waits for before it is gathered.
    waits: SortedSet<(Ticket, TxnId)>,
    /// The first sequence number of each commit that has not been carried out.
    drawn: SortedSet<Sequence>,
    /// The size of the latest decided part, which the next part preallocates.
    last_size: PartSize,
    /// The broker is stopping, so rollbacks do not count as failed attempts.
    is_stopping: bool,
}

impl Empty for Transactions {
    const EMPTY: &'static Transactions = &Transactions {
        parts: Recent::new(),
        ending: VecDeque::new(),
        to_drop: SortedMap::new(),
        waits: SortedSet::new(),
        drawn: SortedSet::new(),
        last_size: PartSize::ZERO,
        is_stopping: false,
    };
}

impl Transactions {
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.ending.is_empty() && self.to_drop.is_empty()
    }

    /// The lowest ticket waited for.
    #[inline]
    pub(crate) fn awaits(&self) -> Option<Ticket> {
        self.waits.first().map(|(ticket, _)| *ticket)
    }

    /// Counts arriving operations and returns their part, or `None` if they must be dropped.
    #[inline]
    fn open(&mut self, txn: TxnId, operations: u64) -> Option<&mut Part> {
        let closed = match self.parts.get_mut(&txn) {
            // A transaction with an open part has no operations to drop.
            Some(part) => part.closed,
            None => self.to_drop.contains_key(&txn),
        };
        if closed {
            // These operations are dropped now, so they are no longer expected.
            self.expect_drops(txn, -(operations as i64));
            return None;
        }

        // Preallocate for a part like the last one, unless many are open and would waste memory.
        let size = if self.parts.len() < PREALLOCATED_PARTS {
            self.last_size
        } else {
            PartSize::ZERO
        };
        let part = self
            .parts
            .get_or_insert_with(txn, || Part::with_capacity(size));
        part.received += operations;
        Some(part)
    }

    /// Adds to the number of operations that are dropped when they arrive.
    #[cold]
    fn expect_drops(&mut self, txn: TxnId, operations: i64) {
        let owed = self.to_drop.entry(txn).or_default();
        *owed += operations;
        if *owed == 0 {
            self.to_drop.remove(&txn);
        }
    }

    /// Delays the gathering of a part at least until `ticket` is durable.
    fn wait(&mut self, txn: TxnId, ticket: Ticket) {
        let Some(part) = self.parts.get_mut(&txn) else {
            return;
        };
        if let Some(before) = part.awaits {
            self.waits.remove(&(before, txn));
        }

        let ticket = part.awaits.map_or(ticket, |before| before.max(ticket));
        part.awaits = Some(ticket);
        self.waits.insert((ticket, txn));
    }

    /// The transactions that have a part here and are not decided.
    pub fn undecided(&self) -> impl Iterator<Item = TxnId> + '_ {
        self.parts.keys().copied()
    }

    /// Returns whether the transaction was rolled back before all of its operations arrived.
    pub fn is_rolled_back(&self, txn: TxnId) -> bool {
        self.to_drop.contains_key(&txn)
    }

    /// Returns the number of staged messages that are rolled back but still counted.
    pub fn rolling_back(&self) -> u64 {
        self.ending
            .iter()
            .map(|ending| ending.rolling_back() as u64)
            .sum()
    }

    /// Lists a transaction's adds and then its removes: up to `max` items from index `from`.
    pub(crate) fn part(
        &self,
        entries: &Entries,
        txn: TxnId,
        from: usize,
        max: usize,
    ) -> Vec<PartItem> {
        let Some(part) = self.parts.get(&txn) else {
            return Vec::new();
        };

        let adds = part.adds.iter().map(|add| PartItem::Add {
            head: add.packed.head(),
            length: add.packed.length(),
        });
        let removes = part
            .removes
            .iter()
            .skip(from.saturating_sub(part.adds.len()));
        let removes = removes.filter_map(|remove| {
            let packed = &entries.slot_at(remove.level, remove.sequence)?.packed;
            Some(PartItem::Remove {
                sequence: remove.sequence,
                head: packed.head(),
                length: packed.length(),
            })
        });
        adds.skip(from).chain(removes).take(max).collect()
    }

    pub(crate) fn prepared(&self) -> impl Iterator<Item = TxnId> + '_ {
        self.parts
            .iter()
            .filter(|(_, part)| part.prepared)
            .map(|(txn, _)| *txn)
    }

    /// Returns whether a decided part is still to be carried out.
    #[inline]
    pub(crate) fn has_decided(&self) -> bool {
        !self.ending.is_empty()
    }

    /// The lowest sequence number that a commit in progress may still add.
    pub fn first_drawn(&self) -> Option<Sequence> {
        self.drawn.first().copied()
    }

    pub(crate) fn excuse_rollbacks(&mut self) {
        self.is_stopping = true;
    }

    pub(crate) fn excuses_rollbacks(&self) -> bool {
        self.is_stopping
    }

    pub(crate) fn count_rollbacks(&mut self) {
        self.is_stopping = false;
    }

    pub(crate) fn open_work(&self, capacity: &Capacity, length: u64) -> OpenWork {
        let mut messages = 0;
        let mut bytes = 0;
        let mut consumes = false;
        for part in self.parts.values().filter(|part| !part.closed) {
            messages += part.adds.len() as u64;
            bytes += part.added_bytes;
            consumes |= !part.removes.is_empty();
        }

        OpenWork {
            fills: messages > 0 && capacity.is_filled_with((messages, bytes), length),
            consumes,
        }
    }

    /// Returns how many messages the undecided transactions add.
    pub(crate) fn uncommitted(&self) -> u64 {
        self.parts.values().map(|part| part.adds.len() as u64).sum()
    }

    /// Returns whether the transaction has operations in this queue and can still add more.
    pub fn is_open(&self, txn: TxnId) -> bool {
        self.parts.get(&txn).is_some_and(|part| !part.closed)
    }

    /// Returns whether an undecided transaction has sent to this queue, if only a duplicate.
    pub fn has_sent(&self, txn: TxnId) -> bool {
        self.parts
            .get(&txn)
            .is_some_and(|part| !part.adds.is_empty() || part.duplicates.adds > 0)
    }

    /// Returns whether an undecided transaction has consumed from this queue.
    pub fn has_consumed(&self, txn: TxnId) -> bool {
        self.parts
            .get(&txn)
            .is_some_and(|part| !part.removes.is_empty())
    }

    /// Returns the undecided transaction in which an entry was settled. Visits all such entries.
    pub fn settled_in(&self, sequence: Sequence) -> Option<TxnId> {
        let mut parts = self.parts.iter();
        parts
            .find(|(_, part)| {
                part.removes
                    .iter()
                    .any(|remove| remove.sequence == sequence)
            })
            .map(|(txn, _)| *txn)
    }

    /// Returns all parts, each with the operations that have not been carried out.
    fn unfinished(&self) -> impl Iterator<Item = (&Part, PartSize)> {
        let undecided = self.parts.values().map(|part| (part, part.size()));
        let decided = self
            .ending
            .iter()
            .map(|ending| (&ending.part, ending.remaining()));
        undecided.chain(decided)
    }

    /// Returns how many messages the prepared parts add, and how many they remove.
    pub(crate) fn prepared_counts(&self) -> (u64, u64) {
        let mut adds = 0;
        let mut removes = 0;
        for (part, size) in self.unfinished() {
            if part.prepared {
                adds += size.adds as u64;
                removes += size.removes as u64;
            }
        }
        (adds, removes)
    }

    /// Discards the files of staged large messages that the store would not delete with the queue.
    pub(crate) fn discard_files(&self, out: &mut Vec<Effect>) {
        let undecided = self
            .parts
            .values()
            .flat_map(|part| part.adds.iter().filter_map(|add| part.unrecorded_file(add)));
        let ending = self.ending.iter().flat_map(Ending::unrecorded_files);
        out.extend(undecided.chain(ending).map(Effect::Discard));
    }

    /// Checks the parts against the lists, and describes a violation. Returns the number of staged
    /// messages.
    pub(crate) fn audit(
        &self,
        entries: &Entries,
        duplicates: &Duplicates,
    ) -> Result<u64, &'static str> {
        let mut staged = 0;
        let mut removing = 0;
        let mut drawn = SortedSet::new();
        for (part, size) in self.unfinished() {
            if let Some(numbers) = part.numbers {
                drawn.insert(numbers.first);
            }
            staged += size.adds as u64;

            for remove in &part.removes[part.removes.len() - size.removes..] {
                let slot = entries.slot_at(remove.level, remove.sequence);

                if slot.is_none_or(|slot| slot.packed.state() != State::Removing) {
                    return Err("a transaction removes an entry that is not being removed");
                }
                removing += 1;
            }
        }

        if removing != entries.counts().of(State::Removing) {
            return Err("an entry is being removed by no transaction, or by two");
        }

        let claims = self
            .parts
            .iter()
            .flat_map(|(txn, part)| part.identities.iter().map(|identity| (identity, *txn)));
        if !duplicates.are_claimed(claims) {
            return Err("what transactions claim is not what their messages are");
        }
        if drawn != self.drawn {
            return Err("the numbers drawn for parts are not those that they have");
        }
        Ok(staged)
    }

    fn part_of(&mut self, txn: TxnId) -> &mut Part {
        self.parts.get_or_insert_with(txn, Part::default)
    }
}

/// Stages the operations of transactions, hands their parts to their coordinator shards, and
/// carries out the decisions.
pub(crate) struct Parts<'a, 't> {
    pub(crate) transactions: &'a mut Transactions,
    pub(crate) cx: Context<'a, 't>,
    pub(crate) duplicates: &'a mut Lazy<Duplicates>,
    pub(crate) suspects: &'a mut Lazy<Suspects>,
    pub(crate) relocations: &'a mut Lazy<Relocations>,
}

impl<'t> Parts<'_, 't> {
    #[inline]
    fn settlement(&mut self) -> Settlement<'_, 't> {
        Settlement {
            cx: self.cx.reborrow(),
            suspects: self.suspects,
            relocations: self.relocations,
        }
    }

    /// Adds a sent message to a transaction's part. Returns false if the part takes no more.
    pub(crate) fn stage_add(
        &mut self,
        txn: TxnId,
        head: Head,
        content: Content,
        identity: Option<&Identity>,
    ) -> bool {
        let Some(part) = self.transactions.open(txn, 1) else {
            if let Content::Large { id, .. } = content {
                self.cx.out.push(Effect::Discard(id));
            }
            return false;
        };

        part.add(head, content);
        let may_advance = part.may_advance(self.cx.turn.short);
        self.cx
            .entries
            .counts_mut()
            .on_added(State::Staged, content.length());

        if let Some(identity) = identity {
            let identity = self.duplicates.claim(
                self.cx.entries.id(),
                *identity,
                head.persistent(),
                txn,
                self.cx.turn,
            );
            self.transactions
                .part_of(txn)
                .identify(identity, head.persistent());
        }

        if may_advance || identity.is_some() {
            self.advance_part(txn);
        }
        true
    }

    /// Adds a settlement to a transaction's part. Returns false if the key is stale, or if the part
    /// takes no more.
    pub(crate) fn stage_settle(&mut self, txn: TxnId, key: DeliveryKey, outcome: Outcome) -> bool {
        if self.transactions.open(txn, 1).is_none() {
            return false;
        }
        let was_held = self.stage_delivery(txn, key, outcome);
        self.advance_if_due(txn);
        was_held
    }

    /// Stages an acknowledgement for each key. Returns false if any key is stale, or if the part is
    /// closed.
    pub(crate) fn stage_accept(&mut self, txn: TxnId, keys: &[DeliveryKey]) -> bool {
        if self.transactions.open(txn, keys.len() as u64).is_none() {
            return false;
        }

        let mut are_all_held = true;
        for key in keys {
            are_all_held &= self.stage_delivery(txn, *key, Outcome::Acknowledge);
        }
        self.advance_if_due(txn);
        are_all_held
    }

    /// Requeues a delivery whose settlement came after its transaction had ended. The queue no
    /// longer knows why it ended, so this uses no attempt.
    #[cold]
    pub(crate) fn return_unstaged(&mut self, key: DeliveryKey) {
        let Some(place) = self.settlement().delivery(key) else {
            return;
        };

        let slot = self.cx.entries.slot(key.level, place);
        let history = self.cx.entries.history(slot.packed.history);
        if !self.cx.entries.consumers().get(history.consumer).retains {
            let outcome = Outcome::returned(ReturnCause::Refused);
            self.settlement().settle(key, outcome);
        }
    }

    /// Adds a settlement to an open part. Returns false if the key is stale.
    #[inline]
    fn stage_delivery(&mut self, txn: TxnId, key: DeliveryKey, outcome: Outcome) -> bool {
        let Some(place) = self.settlement().delivery(key) else {
            return false;
        };

        let DeliveryKey {
            sequence, level, ..
        } = key;
        let packed = self.cx.entries.slot(level, place).packed;
        let on_commit = self.settlement().on_commit(key, place, outcome);
        let consumer = self.cx.entries.history(packed.history).consumer;
        let consumer = self.cx.entries.consumers().get(consumer);
        let holder = consumer.retains.then_some(consumer.id);
        if self.cx.entries.base.has_retention() && packed.persistent() {
            self.transactions.part_of(txn).note_actor(&consumer.actor);
        }

        self.settlement().release_delivery(level, place);
        self.cx.transition(level, place, Event::Remove);

        let history = self.cx.entries.history(packed.history);
        // A retained delivery can be settled again before its last `Redeliver` record is durable.
        // The transaction's record may be in another shard's batch, and must not overtake that one.
        if holder.is_some()
            && history.deliveries > 0
            && let Some(ticket) = self.cx.entries.base.last_hold()
        {
            self.transactions.wait(txn, ticket);
        }

        // The record counts this delivery as failed, which is what a rollback makes of it.
        let op = packed.persistent().then(|| TxnOp::Acknowledge {
            sequence,
            deliveries: history.deliveries.saturating_add(1),
            attempts: history.attempts.saturating_add(1),
            redelivery: on_commit.as_ref().map(|on_commit| {
                Arc::new(on_commit.to_record(self.cx.entries.base.name(), history))
            }),
        });

        let part = self
            .transactions
            .parts
            .get_mut(&txn)
            .expect("it was opened");
        part.remove(
            Remove {
                level,
                sequence,
                on_commit,
                holder,
            },
            op,
        );
        true
    }

    #[inline]
    fn advance_if_due(&mut self, txn: TxnId) {
        if let Some(part) = self.transactions.parts.get_mut(&txn)
            && part.may_advance(self.cx.turn.short)
        {
            self.advance_part(txn);
        }
    }

    #[cold]
    pub(crate) fn stage_refused(&mut self, txn: TxnId) {
        if self.transactions.open(txn, 1).is_some() {
            self.advance_part(txn);
        }
    }

    /// Counts a send whose message the queue already has, without adding the message.
    #[cold]
    pub(crate) fn stage_duplicate(&mut self, txn: TxnId, identity: &Identity, bytes: u64) {
        let Some(part) = self.transactions.open(txn, 1) else {
            return;
        };
        part.duplicates.adds += 1;
        part.duplicates.bytes += bytes;

        // The transaction's record implies that the original is stored. It may be in another
        // shard's batch, so it must wait until that is true.
        let original_ticket = self.duplicates.durable_by(identity);
        if original_ticket > self.cx.entries.base.durable() {
            self.transactions.wait(txn, original_ticket);
        }
        self.advance_part(txn);
    }

    /// Writes a part's operations ahead if they are large enough, and completes a waiting gather
    /// request.
    #[cold]
    fn advance_part(&mut self, txn: TxnId) {
        let part = self
            .transactions
            .parts
            .get_mut(&txn)
            .expect("it was opened");
        if let Some(ahead) = part.take_ahead(txn, self.cx.entries.id(), self.cx.turn.short) {
            self.cx.out.push(Effect::Ahead(ahead));
            self.transactions.wait(txn, self.cx.turn.ticket);
        }
        self.try_gather(txn);
    }

    /// Registers the coordinator shard's request for a part, and answers it if the part is
    /// complete.
    #[cold]
    pub(crate) fn gather(&mut self, txn: TxnId, operations: u64, purpose: Purpose) {
        if purpose == Purpose::Decide && !self.transactions.parts.contains_key(&txn) {
            // The branch had no persistent work here, so recovery has found no part.
            let part = Part::default().take_record(purpose);
            self.cx.out.push(Effect::Gathered(Box::new(Gathered {
                txn,
                part,
                persistent: false,
                volatile: 0,
            })));
            return;
        }

        self.transactions.part_of(txn).gather_request = Some(GatherRequest {
            operations,
            purpose,
        });
        self.try_gather(txn);
    }

    /// Answers a part's gather request, once all its operations have arrived and the records that
    /// it depends on are durable.
    fn try_gather(&mut self, txn: TxnId) {
        let Some(part) = self.transactions.parts.get_mut(&txn) else {
            return;
        };
        let Some(GatherRequest {
            operations,
            purpose,
        }) = part.gather_request
        else {
            return;
        };
        if !part.closed && part.received < operations {
            return;
        }
        part.closed = true;

        let count = part.numbers_needed();
        if purpose != Purpose::Prepare && part.numbers.is_none() && count > 0 {
            self.assign_numbers(txn, count);
        }

        let part = self.transactions.part_of(txn);
        if part.awaits.is_some() {
            return;
        }

        part.gather_request = None;
        let persistent = part.persistent;
        let volatile = part.volatile;
        let mut record = part.take_record(purpose);
        if purpose == Purpose::Prepare {
            part.store_actors(self.cx.entries.id(), txn, self.cx.turn);
        } else if self.cx.entries.base.has_retention() {
            record.retained = part.retain_ops(&self.cx.entries.base, self.cx.turn.broker_ms);
        }

        self.cx.out.push(Effect::Gathered(Box::new(Gathered {
            txn,
            part: record,
            persistent,
            volatile,
        })));
    }

    /// Assigns `count` sequence numbers to the messages of a part that is about to commit.
    #[inline]
    fn assign_numbers(&mut self, txn: TxnId, count: u32) {
        let (first, reservation) = self.cx.entries.base.draw(u64::from(count), self.cx.turn);
        let numbers = Numbers { first, count };
        self.transactions.part_of(txn).numbers = Some(numbers);
        self.transactions.drawn.insert(first);

        // The transaction's record may be in another shard's batch, and must not be durable
        // before the reservation of its sequence numbers.
        if let Some(ticket) = reservation {
            self.transactions.wait(txn, ticket);
        }
        self.restart_ttls(txn, numbers);
    }

    /// Makes the time to live of a part's messages count from now, when it is about to commit.
    fn restart_ttls(&mut self, txn: TxnId, numbers: Numbers) {
        let at_ms = self.cx.turn.broker_ms;
        let part = self.transactions.part_of(txn);
        let Some(until_ms) = part.restart_ttls(at_ms, |head| {
            self.cx.entries.base.ttl_starts_when_ready(head)
        }) else {
            return;
        };

        // Some messages are already stored with their old heads. The commit's time corrects those
        // when they are read.
        let commit = Commit {
            first: numbers.first,
            end: numbers.first + u64::from(numbers.count),
            at_ms,
            until_ms,
        };
        let first_drawn = self.transactions.first_drawn().unwrap_or(numbers.first);
        self.cx
            .entries
            .store_commit_time(commit, first_drawn, self.cx.turn);

        // The transaction's record may be in another shard's batch, and must not be durable first.
        self.cx.turn.batch.require_flush();
        self.transactions.wait(txn, self.cx.turn.ticket);
    }

    /// Resumes the parts that have waited for tickets up to `up_to`.
    #[cold]
    pub(crate) fn parts_durable(&mut self, up_to: Ticket) {
        while let Some(&(ticket, txn)) = self.transactions.waits.first()
            && ticket <= up_to
        {
            self.transactions.waits.pop_first();
            if let Some(part) = self.transactions.parts.get_mut(&txn) {
                part.awaits = None;
            }
            self.try_gather(txn);
        }
    }

    /// Marks a part as prepared, or queues its commit or rollback for the next dispatch.
    #[cold]
    pub(crate) fn apply(
        &mut self,
        txn: TxnId,
        operations: u64,
        resolution: Resolution,
        buffers: &[u64],
    ) {
        let transactions = &mut self.transactions;
        if resolution == Resolution::Prepared {
            if let Some(part) = transactions.parts.get_mut(&txn) {
                part.prepare(buffers);
                for remove in &part.removes {
                    self.cx
                        .entries
                        .hold_group_in_doubt(remove.level, remove.sequence);
                }
                if let Some(released) = plant_released_remove(part) {
                    transactions.ending.push_back(released);
                }
            }
            return;
        }

        let part = transactions.parts.remove(&txn);
        if resolution != Resolution::Commit {
            // Operations that are still in flight must be dropped when they arrive. A prepared part
            // has received all of them, although its counter is 0 after a restart.
            let received = match &part {
                Some(part) if part.prepared => operations,
                Some(part) => part.received,
                None => 0,
            };
            transactions.expect_drops(txn, operations as i64 - received as i64);
        }

        if let Some(part) = part {
            self.begin_ending(txn, part, resolution, buffers);
        }
    }

    /// Releases the claims and waits of a decided part, and queues it for the next dispatch to
    /// carry out.
    #[inline]
    fn begin_ending(
        &mut self,
        txn: TxnId,
        mut part: Part,
        resolution: Resolution,
        buffers: &[u64],
    ) {
        self.transactions.last_size = part.size();
        let is_commit = resolution == Resolution::Commit;
        part.end_retention(&mut self.cx.entries.base, txn, is_commit, self.cx.turn);
        if is_commit {
            self.cx.entries.counts_mut().duplicates += part.duplicates.adds;
        } else {
            self.restore_retained(&mut part, resolution);
        }

        for identity in core::mem::take(&mut part.identities) {
            self.duplicates
                .end_claim(&identity, is_commit, self.cx.turn.broker_ms);
        }

        if !is_commit && part.must_drop_ahead() {
            self.cx.turn.batch.push(Op::TxDrop {
                txn,
                queue: self.cx.entries.id(),
            });
        }
        if let Some(ticket) = part.awaits {
            self.transactions.waits.remove(&(ticket, txn));
        }

        if is_commit {
            part.commit(buffers);
        }
        self.transactions
            .ending
            .push_back(Ending::new(part, resolution));
    }

    /// Handles [`crate::Input::DropRefused`]. Returns whether a part was rolled back.
    #[cold]
    pub(crate) fn drop_refused(&mut self, txn: TxnId, operations: u64) -> bool {
        if let Some(part) = self.transactions.parts.get(&txn)
            && part.closed
        {
            self.transactions.expect_drops(txn, operations as i64);
            return false;
        }

        // Work is refused after its transaction has timed out or lost its client. A consumer that
        // retains its deliveries reports that loss itself, so it must not count twice.
        let part = self.transactions.parts.get(&txn);
        let had_part = part.is_some();
        let is_retained =
            part.is_some_and(|part| part.removes.iter().any(|remove| remove.holder.is_some()));
        let resolution = if is_retained {
            Resolution::Interrupted
        } else {
            Resolution::Lost
        };
        self.apply(txn, operations, resolution, &[]);
        had_part
    }

    /// Restores one operation of a branch in doubt.
    #[cold]
    pub(crate) fn recovered_op(&mut self, recovered: RecoveredOp) {
        let RecoveredOp { txn, op, .. } = recovered;
        let part = self.transactions.part_of(txn);
        part.set_recovered();

        match op {
            RecoveredWork::Enqueue {
                index,
                head,
                content,
            } => {
                part.recovered_add(index, head, content);
                self.cx
                    .entries
                    .counts_mut()
                    .on_added(State::Staged, content.length());
            }
            RecoveredWork::Number {
                producer,
                number,
                floor,
            } => {
                let identity = Identity::Number(Numbered {
                    producer,
                    number,
                    lowest: floor,
                    fresh: false,
                });
                self.duplicates.recover_claim(&identity, txn);
                part.identities.push(identity);
            }
            RecoveredWork::DuplicateId(id) => {
                self.duplicates.recover_claim(&Identity::Id(id), txn);
                part.identities.push(Identity::Id(id));
            }
            RecoveredWork::Acknowledge {
                sequence,
                deliveries,
                attempts,
                redelivery,
            } => {
                self.recover_settlement(txn, sequence, deliveries, attempts, redelivery.as_deref())
            }
        }
    }

    /// Takes a recovered entry back into the branch in doubt that has settled it. The counts are
    /// those in the branch's record.
    fn recover_settlement(
        &mut self,
        txn: TxnId,
        sequence: Sequence,
        deliveries: u32,
        attempts: u32,
        redelivery: Option<&Redelivery>,
    ) {
        self.cx.entries.end_delay(sequence, self.cx.turn);
        let Some((level, place, State::Available)) = self.cx.entries.find_live(sequence) else {
            // The entry did not survive the restart, so there is nothing to acknowledge.
            return;
        };

        // The record includes this delivery, which the end of the transaction counts again.
        let deliveries = deliveries.saturating_sub(1);
        let attempts = attempts.saturating_sub(1);
        let on_commit =
            redelivery.map(|record| Box::new(OnCommit::recovered(record, deliveries, attempts)));
        self.transactions.part_of(txn).removes.push(Remove {
            level,
            sequence,
            on_commit,
            holder: None,
        });

        let history = self.cx.entries.base.ensure_history(level, place);
        history.deliveries = deliveries;
        history.attempts = attempts;
        self.cx.transition(level, place, Event::Remove);
        self.cx.entries.hold_group_in_doubt(level, sequence);
    }
}

/// The fault [`Planted::ReleaseRemove`]: rolls back one acknowledgement of a prepared part.
fn plant_released_remove(part: &mut Part) -> Option<Ending> {
    if part.removes.is_empty() || !planted(Planted::ReleaseRemove) {
        return None;
    }

    let mut released = Part::default();
    released.prepared = true;
    released.removes.extend(part.removes.pop());
    Some(Ending::new(released, Resolution::Rollback))
}
