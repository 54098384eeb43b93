//! The delay after a failed delivery. The store keeps its end as a keyed value for as long as the entry waits.

use crate::entry::State;
use crate::input::Turn;
use crate::list::Place;
use crate::queue::Queue;
use bytes::Bytes;
use packhorse_model::{EntryKey, QueueId, Sequence};
use packhorse_store::{Meta, MetaKind, Op};

/// The kind of the keyed values that hold a [`Backoff`] (`docs/formats/journal.md`).
pub const BACKOFF_KIND: u8 = MetaKind::Backoff as u8;

/// A recovered redelivery delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The entry that waits.
    pub entry: EntryKey,
    due_ms: u64,
}

impl Backoff {
    /// Decodes a keyed value of [`BACKOFF_KIND`].
    pub fn decode(meta: &Meta) -> Option<Backoff> {
        let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
        let (queue, sequence) = meta.key.split_at_checked(8)?;
        let entry = EntryKey { queue: QueueId(number(queue)?), sequence: number(sequence)? };
        Some(Backoff { entry, due_ms: number(meta.value.as_ref()?)? })
    }
}

pub(super) fn record(queue: QueueId, sequence: Sequence, due_ms: Option<u64>) -> Op {
    let key = Bytes::copy_from_slice([queue.0, sequence].map(u64::to_be_bytes).as_flattened());
    let value = due_ms.map(|due_ms| Bytes::copy_from_slice(&due_ms.to_be_bytes()));
    Op::meta(MetaKind::Backoff, key, value)
}

impl Queue {
    /// Starts the timers of an entry that is ready again after a failed delivery.
    #[cold]
    pub(crate) fn back_off(&mut self, level: u8, place: Place, turn: &mut Turn<'_>) {
        let slot = *self.entries.slot(level, place);
        let delay_ms = self.entries.policy().backoff_ms(self.entries.histories().get(slot.packed.history).attempts);
        if delay_ms == 0 {
            return self.start_timers(level, slot.sequence, turn);
        }
        // Part of the current millisecond has passed.
        let due_ms = (turn.broker_ms + 1 + delay_ms).min(slot.packed.head().expires_ms().unwrap_or(u64::MAX));
        if slot.packed.persistent() {
            turn.batch.push(record(self.entries.id(), slot.sequence, Some(due_ms)));
        }
        self.timers.backoffs.insert(slot.sequence, due_ms);
        self.schedule((due_ms, slot.sequence, level), place, turn);
    }

    /// Restores a redelivery delay, after all entries, branches and lanes.
    pub fn recover_backoff(&mut self, backoff: Backoff, turn: &mut Turn<'_>) {
        let Backoff { entry: EntryKey { sequence, .. }, due_ms } = backoff;
        self.end_delay(sequence, turn);
        if let Some((level, place, State::Available)) = self.entries.find_live(sequence) {
            self.timers.backoffs.insert(sequence, due_ms);
            self.schedule((due_ms, sequence, level), place, turn);
        } else if self.is_paged(sequence) {
            self.timers.backoffs.insert(sequence, due_ms);
            self.need(sequence);
        } else {
            // Another shard's transaction record took the entry before the end of its delay was durable.
            turn.batch.push(record(self.entries.id(), sequence, None));
        }
    }

    /// Deletes the stored delays along with the queue.
    pub(crate) fn delete_backoffs(&self, turn: &mut Turn<'_>) {
        for &sequence in self.timers.backoffs.keys() {
            if self
                .entries
                .find_live(sequence)
                .is_none_or(|(level, place, _)| self.entries.slot(level, place).packed.persistent())
            {
                turn.batch.push(record(self.entries.id(), sequence, None));
            }
        }
    }
}
