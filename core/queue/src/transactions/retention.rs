//! Retains the entries that a transaction acknowledges.
//!
//! The operations travel with the part, and the coordinator shard writes them in the batch of the
//! commit. A prepared part stores its consumers, so that a commit after a restart can still name
//! them.

use super::Transactions;
use super::part::Part;
use crate::entries::Entries;
use crate::input::Turn;
use crate::retention::{Actor, Removal, RetainedOutcome, Section};
use crate::slot::Slot;
use alloc::vec::Vec;
use packhorse_model::{QueueId, Sequence, TxnId};
use packhorse_store::{Meta, MetaKind, Op, Retain};

/// Limits the stored consumers of one part to 1 MiB. Later settlements are recovered without one.
const MAX_STORED_BYTES: usize = 1 << 20;

/// A part's state for retention.
#[derive(Debug, Default)]
pub(super) struct PartRetention {
    /// Each change of consumer among the part's removes, with the index from which it applies.
    actors: Vec<(usize, Actor)>,
    /// The store has `actors`.
    is_stored: bool,
    /// The time in the operations that were handed to the coordinator shard, if there are any.
    left_ms: Option<u64>,
}

fn actors_op(queue: QueueId, txn: TxnId, value: Option<Vec<u8>>) -> Op {
    let key = [&queue.0.to_be_bytes()[..], &txn.to_bytes()].concat();
    Op::meta(MetaKind::BranchActors, key.into(), value.map(Into::into))
}

impl Part {
    /// Notes the consumer of the next remove.
    #[inline(never)]
    pub(super) fn note_actor(&mut self, actor: &Actor) {
        let actors = &mut self.retention.get_or_insert_default().actors;
        if actors.last().is_none_or(|(_, last)| last != actor) {
            actors.push((self.removes.len(), actor.clone()));
        }
    }

    /// Returns the consumer of the remove with this index.
    pub(super) fn actor_of(&self, index: usize) -> Actor {
        let Some(retention) = &self.retention else {
            return Actor::NOBODY;
        };
        let end = retention.actors.partition_point(|(from, _)| *from <= index);
        retention.actors[..end]
            .last()
            .map_or(Actor::NOBODY, |(_, actor)| actor.clone())
    }

    /// Returns the entry of a remove, if it is persistent and a commit acknowledges it.
    fn acknowledged(&self, index: usize, entries: &Entries) -> Option<Slot> {
        let remove = &self.removes[index];
        let slot = entries.slot_at(remove.level, remove.sequence)?;
        (remove.on_commit.is_none() && slot.packed.persistent()).then_some(*slot)
    }

    /// Stores the consumers of a part that is being prepared.
    pub(super) fn store_actors(&mut self, queue: QueueId, txn: TxnId, turn: &mut Turn<'_>) {
        let Some(retention) = &mut self.retention else {
            return;
        };

        let mut value = Vec::new();
        for (index, actor) in &retention.actors {
            value.extend(self.removes[*index].sequence.to_be_bytes());
            if value.len() > MAX_STORED_BYTES {
                value.extend_from_slice(&Actor::NOBODY.acknowledgement());
                break;
            }
            value.extend_from_slice(&actor.acknowledgement());
        }

        retention.is_stored = true;
        turn.batch.push(actors_op(queue, txn, Some(value)));
    }

    /// Returns the operations that must precede the part's commit.
    pub(super) fn retain_ops(&mut self, entries: &Entries, left_ms: u64) -> Vec<Retain> {
        let mut ops: Vec<Retain> = Vec::new();
        for index in 0..self.removes.len() {
            if let Some(slot) = self.acknowledged(index, entries) {
                let op = entries.retain_op(
                    &slot,
                    Removal::acknowledged_by(&self.actor_of(index)),
                    left_ms,
                );
                if !ops.last_mut().is_some_and(|last| last.try_extend(&op)) {
                    ops.push(op);
                }
            }
        }

        if !ops.is_empty() {
            self.retention.get_or_insert_default().left_ms = Some(left_ms);
        }
        ops
    }

    /// Reports what a decided part has retained, and deletes its stored consumers.
    pub(super) fn end_retention(
        &self,
        entries: &mut Entries,
        txn: TxnId,
        is_commit: bool,
        turn: &mut Turn<'_>,
    ) {
        let Some(retention) = &self.retention else {
            return;
        };
        if retention.is_stored {
            turn.batch.push(actors_op(entries.id(), txn, None));
        }

        if is_commit && let Some(left_ms) = retention.left_ms {
            for index in 0..self.removes.len() {
                if let Some(slot) = self.acknowledged(index, entries) {
                    entries.report_retained(&slot, Section::History, left_ms);
                }
            }
        }
    }
}

impl Transactions {
    /// Restores the consumers of a prepared part. Returns false if there is no such part.
    pub(crate) fn recover_actors(&mut self, meta: &Meta) -> bool {
        let txn = meta
            .key
            .get(size_of::<QueueId>()..)
            .and_then(TxnId::from_bytes);
        let Some(part) = txn.and_then(|txn| self.parts.get_mut(&txn)) else {
            return false;
        };
        let retention = part.retention.get_or_insert_default();
        retention.is_stored = true;

        let mut removes = part.removes.iter().enumerate();
        let mut value = meta.value.as_deref().unwrap_or_default();
        while let Some((first, rest)) = value.split_first_chunk()
            && let Some((outcome, length)) = RetainedOutcome::decode(rest)
            && let Some((index, _)) =
                removes.find(|(_, remove)| remove.sequence == Sequence::from_be_bytes(*first))
        {
            retention.actors.push((
                index,
                Actor::with_kind(outcome.kind, &outcome.user, &outcome.consumer),
            ));
            value = &rest[length..];
        }
        true
    }

    /// Returns the earliest time with which a commit in progress retains entries.
    pub(crate) fn retaining_since_ms(&self) -> Option<u64> {
        self.parts
            .values()
            .filter_map(|part| part.retention.as_ref()?.left_ms)
            .min()
    }
}
