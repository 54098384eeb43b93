//! The delay after a failed delivery. The store keeps its end as a keyed value for as long as the
//! entry waits.

use super::{Timer, Timers};
use crate::entries::Entries;
use crate::entry::State;
use crate::footprint::Lazy;
use crate::input::Turn;
use crate::list::Place;
use crate::paging::Pager;
use crate::slot::Slot;
use crate::verdict::{excuse_delay_ms, loss_delay_ms};
use bytes::Bytes;
use packhorse_model::{EntryKey, QueueId, Sequence, is_system_queue};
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
        let entry = EntryKey {
            queue: QueueId(number(queue)?),
            sequence: number(sequence)?,
        };
        Some(Backoff {
            entry,
            due_ms: number(meta.value.as_ref()?)?,
        })
    }
}

/// Returns the operation that stores the end of a back-off, or with `None` deletes it.
pub(super) fn record(queue: QueueId, sequence: Sequence, due_ms: Option<u64>) -> Op {
    let key = Bytes::copy_from_slice([queue.0, sequence].map(u64::to_be_bytes).as_flattened());
    let value = due_ms.map(|due_ms| Bytes::copy_from_slice(&due_ms.to_be_bytes()));
    Op::meta(MetaKind::Backoff, key, value)
}

impl Timers {
    /// Records the back-off of an entry whose delivery has failed. Returns when it ends, or `None`
    /// if there is none.
    pub(crate) fn begin_backoff(
        &mut self,
        entries: &Entries,
        slot: &Slot,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        let policy = entries.policy();
        let history = entries.histories().get(slot.packed.history);
        let configured_ms = policy.backoff_ms(history.attempts);
        let mut delay_ms = configured_ms
            .max(loss_delay_ms(policy, history))
            .max(excuse_delay_ms(policy, history));
        if delay_ms == 0 {
            return None;
        }

        // A system queue carries the messages of all users, so retries to one full destination must
        // not crowd out the rest. Limit retries to 1,000 a second: if N messages are backing off,
        // each waits N milliseconds longer.
        if is_system_queue(entries.name().as_str()) {
            delay_ms += self.backoffs.len() as u64;
        }

        // Add a millisecond, because part of the current one has passed. The back-off ends early if
        // the message expires.
        let due_ms = (turn.broker_ms + 1 + delay_ms)
            .min(slot.packed.head().expires_ms().unwrap_or(u64::MAX));

        if slot.packed.persistent() {
            turn.batch
                .push(record(entries.id(), slot.sequence, Some(due_ms)));
        }
        self.backoffs.insert(slot.sequence, due_ms);
        Some(due_ms)
    }

    /// Restores a back-off. Returns its timer if the entry is resident, so that the caller
    /// schedules it.
    pub(crate) fn recover_backoff(
        &mut self,
        entries: &Entries,
        pager: &mut Lazy<Pager>,
        backoff: Backoff,
        turn: &mut Turn<'_>,
    ) -> Option<(Timer, Place)> {
        let sequence = backoff.entry.sequence;
        let due_ms = backoff.due_ms;

        if let Some((level, place, State::Available)) = entries.find_live(sequence) {
            self.backoffs.insert(sequence, due_ms);
            return Some((Timer::new(due_ms, sequence, level), place));
        }

        if pager.contains(sequence) {
            self.backoffs.insert(sequence, due_ms);
            pager.need(sequence);
        } else {
            // Another shard's transaction record took the entry before the end of its delay was
            // durable.
            turn.batch.push(record(entries.id(), sequence, None));
        }
        None
    }

    /// Deletes the stored delays along with the queue.
    pub(crate) fn delete_backoffs(&self, entries: &Entries, turn: &mut Turn<'_>) {
        for &sequence in self.backoffs.keys() {
            // Only a persistent entry's back-off is stored. An entry that is not found may be
            // paged.
            let may_be_stored = entries
                .find_live(sequence)
                .is_none_or(|(level, place, _)| entries.slot(level, place).packed.persistent());
            if may_be_stored {
                turn.batch.push(record(entries.id(), sequence, None));
            }
        }
    }
}
