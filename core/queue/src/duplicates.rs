//! Recognizes a message that is sent twice, by its producer's number or by its duplicate id.
//!
//! An undecided transaction *claims* the identities of its messages until it ends.

mod detection;
mod ids;
mod producers;

pub(crate) use detection::DuplicateDetection;
pub use ids::IdBounds;
pub use producers::Known;

use crate::footprint::{Empty, Lazy};
use crate::input::Turn;
use ids::Ids;
use packhorse_model::{
    DuplicateId, Identity, IdentityKey, Numbered, ProducerId, QueueId, SortedMap, SortedSet, TxnId,
};
use packhorse_store::{Op, RecoveredProducer, Ticket};
use producers::Producers;

/// The producers' numbers and the duplicate ids that a queue has seen.
#[derive(Debug, Default)]
pub(crate) struct Duplicates {
    producers: Producers,
    pub(crate) ids: Ids,
    /// The ticket of the batch that stores the latest duplicate id.
    ids_stored_by: Ticket,
    /// The undecided transaction that holds each duplicate id or producer number.
    claims: SortedMap<IdentityKey, TxnId>,
    /// The claimed ids whose messages are not persistent.
    volatile_claims: SortedSet<DuplicateId>,
}

impl Empty for Duplicates {
    const EMPTY: &'static Duplicates = &Duplicates {
        producers: Producers::NONE,
        ids: Ids::NONE,
        ids_stored_by: Ticket(0),
        claims: SortedMap::new(),
        volatile_claims: SortedSet::new(),
    };
}

/// A queue's duplicate ids, for moving them to another broker or forgetting them. Ages are in
/// milliseconds.
#[derive(Debug)]
pub struct KnownIds<'a> {
    pub(crate) queue: QueueId,
    pub(crate) duplicates: &'a mut Lazy<Duplicates>,
}

impl KnownIds<'_> {
    /// Returns the ids of persistent messages with their ages at this broker time, the oldest first.
    pub fn export(&self, now_ms: u64) -> impl Iterator<Item = (DuplicateId, u64)> {
        self.duplicates
            .ids
            .iter()
            .filter(|(id, _)| !self.duplicates.ids.is_volatile(*id))
            .map(move |(id, at_ms)| (id, now_ms.saturating_sub(at_ms)))
    }

    /// Forgets all ids. If there were any, returns the time that [`KnownIds::forget_before`] needs
    /// after a restart.
    pub fn forget_all(&mut self) -> Option<u64> {
        let floor_ms = self.duplicates.ids.newest_ms()? + 1;
        self.forget_before(floor_ms);
        Some(floor_ms)
    }

    /// Forgets the ids from before this broker time, whether or not they have been recovered yet.
    pub fn forget_before(&mut self, floor_ms: u64) {
        self.duplicates.ids.forget_before(floor_ms);
    }

    /// Returns whether [`KnownIds::forget_before`] has ever been called.
    pub fn has_forgotten(&self) -> bool {
        self.duplicates.ids.floor_ms() > 0
    }

    /// Forgets an id and the ids that are scoped from it, also in the store, so that the next message
    /// with that id is stored.
    pub fn free(&mut self, id: DuplicateId, turn: &mut Turn<'_>) {
        let Some(duplicates) = self.duplicates.allocated() else {
            return;
        };

        while let Some(id) = duplicates.ids.pop_with_stem(id.stem()) {
            turn.batch.push(Op::DuplicateId {
                queue: self.queue,
                id,
                at_ms: DuplicateId::FREED_AT_MS,
            });
        }
    }

    /// Forgets the identity of a message that was removed again without a confirm, so that a resend is
    /// not taken for a duplicate. A producer's lower numbers become unknown too.
    pub fn retract(&mut self, identity: Identity, turn: &mut Turn<'_>) {
        match identity {
            Identity::Id(id) => self.free(id, turn),
            Identity::Number(Numbered {
                producer, number, ..
            }) => {
                let producers = &mut self.duplicates.producers;
                if producers.knows(producer) {
                    let next = number.saturating_add(1);
                    let (floor, _) = producers.open(producer, next, next, turn.broker_ms);
                    turn.batch.push(Op::Producer {
                        queue: self.queue,
                        producer,
                        floor,
                        stored: None,
                        at_ms: turn.broker_ms,
                    });
                }
            }
        }
    }

    /// Returns whether the queue remembers no id.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.duplicates.ids.is_empty()
    }

    /// Remembers the id of a message that has arrived now, without writing it to the store.
    pub fn remember(&mut self, id: DuplicateId, persistent: bool, now_ms: u64) {
        let ids = &mut self.duplicates.ids;
        ids.record_as(id, ids.stamp(now_ms), !persistent);
    }

    /// Forgets the id of a non-persistent message. That cannot stand for a persistent one, which a
    /// restart must not lose.
    pub fn forget_volatile(&mut self, id: DuplicateId) {
        if self.duplicates.ids.is_volatile(id) {
            self.duplicates.ids.forget(id);
        }
    }

    /// Returns whether `txn` has sent only a non-persistent message with this id.
    pub fn has_volatile_claim(&self, id: DuplicateId, txn: TxnId) -> bool {
        self.duplicates.volatile_claims.contains(&id)
            && self.duplicates.claims.get(&IdentityKey::Id(id)) == Some(&txn)
    }

    /// Returns whether an undecided transaction has sent a message with this id.
    pub fn is_claimed(&self, id: DuplicateId) -> bool {
        self.duplicates.claims.contains_key(&IdentityKey::Id(id))
    }

    /// Stores an id for the rest of its retention time, unless it is known or a transaction claims
    /// it.
    pub fn import(&mut self, id: DuplicateId, age_ms: u64, turn: &mut Turn<'_>) {
        if age_ms >= self.duplicates.ids.bounds().keep_ms {
            return;
        }

        let now_ms = turn.broker_ms;
        if self.duplicates.look_up(&Identity::Id(id), None, now_ms) == Known::New {
            let arrived_ms = now_ms.saturating_sub(age_ms);
            self.duplicates.store_id(self.queue, id, arrived_ms, turn);
        }
    }
}

impl Duplicates {
    pub(crate) fn recover_producer(&mut self, producer: RecoveredProducer) {
        self.producers.recovered(producer);
    }

    pub(crate) fn recover_claim(&mut self, identity: &Identity, txn: TxnId) {
        self.claims.insert(identity.key(), txn);
    }

    /// Registers a producer that numbers its messages, and stores it if it is new. Returns its
    /// floor: the number below which the queue cannot recognize duplicates.
    #[cold]
    pub(crate) fn open_producer(
        &mut self,
        queue: QueueId,
        producer: ProducerId,
        lowest: u64,
        next: u64,
        turn: &mut Turn<'_>,
    ) -> u64 {
        let at_ms = turn.broker_ms;
        let (floor, is_new) = self.producers.open(producer, lowest, next, at_ms);
        if is_new {
            turn.batch.push(Op::Producer {
                queue,
                producer,
                floor,
                stored: None,
                at_ms,
            });
        }
        floor
    }

    /// Returns whether a message with this identity has arrived before. `txn` is the transaction
    /// that sends it now.
    #[cold]
    pub(crate) fn look_up(
        &mut self,
        identity: &Identity,
        txn: Option<TxnId>,
        now_ms: u64,
    ) -> Known {
        match (self.claims.get(&identity.key()), identity) {
            // The original is in the same transaction, so both commit or roll back together.
            (Some(claimed), _) if txn == Some(*claimed) => Known::Stored,
            (Some(claimed), _) => Known::Undecided(*claimed),
            (None, Identity::Number(numbered)) => self.producers.look_up(numbered, now_ms),
            (None, Identity::Id(id)) if self.ids.is_known(*id, now_ms) => Known::Stored,
            (None, Identity::Id(_)) => Known::New,
        }
    }

    /// Records the new identity of the message that was enqueued last.
    #[cold]
    pub(crate) fn identify(
        &mut self,
        queue: QueueId,
        identity: &Identity,
        persistent: bool,
        turn: &mut Turn<'_>,
    ) {
        let at_ms = turn.broker_ms;
        match identity {
            Identity::Number(numbered) => {
                self.ensure_known(queue, numbered, turn);
                let Numbered {
                    producer, number, ..
                } = *numbered;
                let Some(floor) = self.producers.record(numbered, at_ms) else {
                    return;
                };
                if !persistent {
                    return;
                }

                self.producers.set_last_ticket(producer, turn.ticket);
                turn.batch.push(Op::Producer {
                    queue,
                    producer,
                    floor,
                    stored: Some(number),
                    at_ms,
                });
            }
            Identity::Id(id) if persistent => self.store_id(queue, *id, at_ms, turn),
            Identity::Id(id) => self.ids.record_as(*id, self.ids.stamp(at_ms), true),
        }
    }

    /// Remembers a duplicate id, and writes it to the store.
    fn store_id(&mut self, queue: QueueId, id: DuplicateId, at_ms: u64, turn: &mut Turn<'_>) {
        let at_ms = self.ids.stamp(at_ms);
        self.ids.record(id, at_ms);

        let is_detection_enabled = self.ids.bounds().max > 0;
        if is_detection_enabled {
            self.ids_stored_by = turn.ticket;
            let at_ms = DuplicateId::stored_time(at_ms);
            turn.batch.push(Op::DuplicateId { queue, id, at_ms });
        }
    }

    /// Claims a new identity for a transaction. Returns the identity for the transaction's record,
    /// in which a numbered one carries its producer's current floor.
    pub(crate) fn claim(
        &mut self,
        queue: QueueId,
        mut identity: Identity,
        persistent: bool,
        txn: TxnId,
        turn: &mut Turn<'_>,
    ) -> Identity {
        match identity {
            Identity::Id(id) if persistent => _ = self.volatile_claims.remove(&id),
            Identity::Id(id) => _ = self.volatile_claims.insert(id),
            Identity::Number(_) => {}
        }
        if let Identity::Number(numbered) = &mut identity {
            self.ensure_known(queue, numbered, turn);
            numbered.lowest = self.producers.floor(numbered);
        }
        self.claims.insert(identity.key(), txn);
        identity
    }

    /// Ends a claim, because its transaction is committed or rolled back.
    pub(crate) fn end_claim(&mut self, identity: &Identity, is_commit: bool, at_ms: u64) {
        self.claims.remove(&identity.key());
        let is_volatile = matches!(identity, Identity::Id(id) if self.volatile_claims.remove(id));
        if !is_commit {
            return;
        }

        // The committed message is in the queue, so a resend is now a duplicate.
        match identity {
            Identity::Number(numbered) => {
                self.producers.expire(at_ms);
                self.producers.record(numbered, at_ms);
            }
            Identity::Id(id) => self.ids.record_as(*id, self.ids.stamp(at_ms), is_volatile),
        }
    }

    /// Returns the ticket after which the message with this identity is durable.
    pub(crate) fn durable_by(&self, identity: &Identity) -> Ticket {
        match identity {
            Identity::Number(numbered) => self.producers.last_ticket(numbered.producer),
            Identity::Id(_) => self.ids_stored_by,
        }
    }

    /// Returns whether `all` lists exactly the current claims, for an audit.
    pub(crate) fn are_claimed<'a>(&self, all: impl Iterator<Item = (&'a Identity, TxnId)>) -> bool {
        let mut claims = SortedMap::new();
        claims.extend(all.map(|(identity, txn)| (identity.key(), txn)));
        claims == self.claims
    }

    /// Registers a producer again if it was forgotten. Nothing is known about its earlier messages,
    /// so this message's number becomes its floor.
    fn ensure_known(&mut self, queue: QueueId, numbered: &Numbered, turn: &mut Turn<'_>) {
        if !self.producers.knows(numbered.producer) {
            self.open_producer(
                queue,
                numbered.producer,
                numbered.lowest,
                numbered.number,
                turn,
            );
        }
    }
}
