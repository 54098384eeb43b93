//! A read-only view of entries and consumers, for operators.

use crate::consumers::ConsumerId;
use crate::entry::State;
use crate::history::{History, NOBODY, NONE};
use crate::queue::Queue;
use crate::slot::Slot;
use alloc::vec::Vec;
use packhorse_model::{Content, Head, Overlay, Reason, Sequence, TxnId};

/// One live entry.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct EntryView<'a> {
    /// Its sequence number.
    pub sequence: Sequence,
    /// Its state.
    pub state: State,
    /// Its head.
    pub head: Head,
    /// Its content, which may not be resident.
    pub content: Content,
    /// Earlier deliveries.
    pub deliveries: u32,
    /// Deliveries that count toward the delivery limit.
    pub attempts: u32,
    /// What was added to the message since it was stored.
    pub overlay: Option<&'a Overlay>,
    /// The consumer that holds it, and since when, in milliseconds of broker time.
    pub holder: Option<(ConsumerId, u64)>,
}

impl Queue {
    /// Returns the resident entries of all priorities in sequence order, beginning at `from`.
    pub fn entries(&self, from: Sequence) -> impl Iterator<Item = EntryView<'_>> {
        let is_live = |slot: &&Slot| slot.packed.state() != State::Gone;
        let mut levels: Vec<_> = self.entries.lists().map(|list| list.from(from).filter(is_live).peekable()).collect();
        core::iter::from_fn(move || {
            let fronts = levels.iter_mut().filter_map(|slots| Some((slots.peek()?.sequence, slots)));
            fronts.min_by_key(|(sequence, _)| *sequence)?.1.next().map(|slot| self.view(slot))
        })
    }

    /// Returns the entry with this sequence number, unless it is gone or paged.
    pub fn entry(&self, sequence: Sequence) -> Option<EntryView<'_>> {
        self.entries.find_live(sequence).map(|(level, place, _)| self.view(self.entries.slot(level, place)))
    }

    fn view(&self, slot @ Slot { sequence, packed }: &Slot) -> EntryView<'_> {
        let history = self.entries.history_of(slot);
        EntryView {
            sequence: *sequence,
            state: packed.state(),
            head: packed.head(),
            content: packed.content(),
            deliveries: history.map_or(0, |history| history.deliveries),
            attempts: history.map_or(0, |history| history.attempts),
            overlay: history.and_then(|history| history.overlay.as_deref()),
            holder: history
                .filter(|history| history.consumer != NOBODY)
                .map(|history| (self.consumers.get(history.consumer).id, history.acquired_ms)),
        }
    }

    /// Returns the lowest sequence number among the ready entries, or a lower bound if that entry may be paged.
    pub fn first_ready(&mut self) -> Option<Sequence> {
        self.oldest_ready().map(|(_, sequence, _)| sequence).or(self.first_barrier().map(|(barrier, _)| barrier))
    }

    /// Returns when the oldest unsettled delivery began, in milliseconds of broker time. Visits every consumer.
    pub fn oldest_acquired_ms(&self) -> Option<u64> {
        self.oldest_delivery().map(|history| history.acquired_ms)
    }

    /// Returns the entry that has been unsettled for the longest time. Visits every consumer.
    pub fn longest_held(&self) -> Option<EntryView<'_>> {
        self.entry(self.oldest_delivery()?.sequence)
    }

    fn oldest_delivery(&self) -> Option<&History> {
        let firsts = self.consumers.attached().map(|consumer| consumer.chain.first).filter(|first| *first != NONE);
        firsts
            .map(|first| self.entries.histories().get(first))
            .min_by_key(|history| (history.acquired_ms, history.sequence))
    }

    /// Returns why an entry is on its way to a dead-letter or expiry queue, if it is.
    pub fn leaves_for(&self, entry: &EntryView<'_>) -> Option<Reason> {
        self.rare.relocating.get(&(entry.head.level(), entry.sequence))?.reason()
    }

    /// Returns the attached consumers, without browsers.
    pub fn consumer_ids(&self) -> impl Iterator<Item = ConsumerId> {
        self.consumers.attached().map(|consumer| consumer.id)
    }

    /// Returns whether a consumer has asked not to get an entry again.
    pub fn has_refused(&self, consumer: ConsumerId, entry: &EntryView<'_>) -> bool {
        self.exclusions.contains(consumer, entry.head.level(), entry.sequence)
    }

    /// Returns the undecided transaction in which an entry was settled. Visits all such entries.
    pub fn settled_in(&self, sequence: Sequence) -> Option<TxnId> {
        let mut parts = self.transactions.parts.iter();
        parts.find(|(_, part)| part.removes.iter().any(|remove| remove.sequence == sequence)).map(|(txn, _)| *txn)
    }
}
