//! The body cache: the ring of recent buffers of bodies, evicted whole and oldest first.
//!
//! An entry refers to its body by buffer number and offset ([`Resident`]), so one comparison tells
//! whether the body is still in memory. A buffer stays until its batch is durable, because the
//! store cannot serve it earlier. A buffer of non-persistent bodies is first *spilled* to the store
//! ([`BodyCache::reclaim`]).

use bytes::Bytes;
use packhorse_model::{EntryKey, Planted, Resident, planted};
use packhorse_store::Ticket;
use std::collections::VecDeque;

/// Stands in for the ticket of a buffer that has no write to wait for.
pub(super) const NO_WRITE: Ticket = Ticket(0);

/// The state of one buffer. `held` is the memory that it occupies, in bytes.
#[derive(Debug)]
enum Slot {
    /// The buffer has its number, and bodies are still being copied into it.
    Open,
    /// Bodies that are in the store, or will be once the ticket is durable.
    Stored {
        bytes: Bytes,
        held: usize,
        after: Ticket,
    },
    /// Bodies of non-persistent entries that no store has.
    Volatile {
        bytes: Bytes,
        held: usize,
        entries: Vec<(u8, EntryKey)>,
    },
    /// The buffer has no bodies that are needed.
    Empty,
}

/// A buffer with the only copy of its bodies. To free it, the caller writes the bodies of the
/// remaining entries to the store, and then calls [`BodyCache::spilled`].
#[derive(Debug)]
pub(crate) struct Spill {
    pub(crate) buffer: u64,
    pub(crate) bytes: Bytes,
    held: usize,
    /// Level and key of each entry put into the buffer.
    pub(crate) entries: Vec<(u8, EntryKey)>,
}

/// Whether the store can take non-persistent bodies now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Spilling {
    #[default]
    Allowed,
    /// Too much is unflushed. Spilling resumes after the next flush.
    Throttled,
    /// The disk is full, so non-persistent bodies cannot be spilled, and they block the eviction of
    /// later buffers. The cache may then grow to twice its budget. Consumers must still be able to
    /// load messages, because their acknowledgements free the disk.
    NoSpace,
}

/// Cache of message bodies. Evicts whole buffers, oldest first.
#[derive(Debug, Default)]
pub struct BodyCache {
    slots: VecDeque<Slot>,
    /// For each slot, the bytes that stop counting as needed when it is evicted; see
    /// [`super::working_set`].
    estimates: VecDeque<u64>,
    /// The sum of `estimates`.
    needed: u64,
    /// The number of the first slot's buffer. Numbers start at 1, because 0 means "not in memory".
    oldest: u64,
    /// Memory held by all buffers.
    bytes: u64,
    /// Memory of the bodies that open transactions hold outside the cache. It cannot be evicted.
    pinned: u64,
    /// The number of buffers whose bodies were already in the store when they were cached.
    loaded_buffers: u64,
    /// The number of [`Slot::Volatile`] buffers.
    volatile: u64,
    /// No volatile buffer has a lower number, so the search for the oldest starts here.
    volatile_from: u64,
    budget: u64,
    /// The part of the budget that is used outside the cache.
    reserved: u64,
    spilling: Spilling,
    /// Maximum bytes that transactions may pin.
    pinned_max: u64,
    /// Allocations of evicted buffers. Reusing them avoids page faults.
    spare: Vec<Vec<u8>>,
}

/// Maximum allocations that are kept for reuse.
const SPARES: usize = 16;
/// The smallest allocation that is worth keeping for reuse.
const SPARE_FROM_BYTES: usize = 16 << 10;
/// Estimated size of the result of a load.
const LOAD_BYTES: u64 = 320 << 10;
/// Maximum size of a preallocated or reused buffer.
const MAX_SPARE_BYTES: usize = 1 << 20;
/// The cache keeps at least this size, however much memory the shard uses elsewhere. That is enough
/// for the batches and loads in progress.
const MIN_CACHE_BYTES: u64 = 8 << 20;
/// The cache is trimmed when it exceeds twice the needed bytes by more than this.
const SLACK_BYTES: u64 = 4 << 20;

impl BodyCache {
    /// Creates a cache of about `budget` bytes. Transactions may pin up to `pinned_max` bytes.
    pub(crate) fn new(budget: u64, pinned_max: u64) -> BodyCache {
        BodyCache {
            oldest: 1,
            volatile_from: 1,
            budget,
            pinned_max,
            ..BodyCache::default()
        }
    }

    /// Returns the lowest buffer number that is still in memory.
    pub(crate) fn oldest(&self) -> u64 {
        self.oldest
    }

    /// Returns the shard's share of the memory limit.
    pub(crate) fn budget(&self) -> u64 {
        self.budget
    }

    /// Returns the memory of cached and pinned bodies.
    pub fn bytes(&self) -> u64 {
        self.bytes + self.pinned
    }

    /// Returns the memory of the bodies that transactions hold outside the cache.
    pub fn pinned(&self) -> u64 {
        self.pinned
    }

    /// Returns whether transactions pin more than half of their limit.
    pub(crate) fn has_pin_pressure(&self) -> bool {
        self.pinned > self.pinned_max / 2
    }

    /// Returns whether `bytes` more can be pinned within the limit.
    pub(crate) fn may_pin(&self, bytes: u64) -> bool {
        self.pinned.saturating_add(bytes) <= self.pinned_max
    }

    /// Records that a transaction now pins `after` bytes instead of `before`.
    pub(crate) fn repin(&mut self, before: u64, after: u64) {
        debug_assert!(
            before <= self.pinned + after,
            "only pinned bytes are released"
        );
        self.pinned = (self.pinned + after).saturating_sub(before);
    }

    /// Returns whether cached and pinned bodies exceed the memory limit.
    pub fn is_short(&self) -> bool {
        self.bytes() > self.limit()
    }

    /// Returns how much memory bodies may use now. See [`Spilling::NoSpace`] for why it can double.
    fn limit(&self) -> u64 {
        if self.spilling == Spilling::NoSpace && self.volatile > 0 {
            self.budget.saturating_mul(2)
        } else {
            self.budget - self.reserved
        }
    }

    /// Reduces the cache's share of the budget, given that the shard uses `bytes` outside the
    /// cache.
    pub(super) fn reserve(&mut self, bytes: u64) {
        // A quarter of the budget is always left to the store and the allocator.
        let quarter = self.budget / 4;
        // Other memory normally takes at most half, so that the cache keeps a quarter.
        let other_memory = bytes.min(self.budget / 2);
        // Once other memory exceeds three quarters, the cache gives up its last quarter too, down
        // to its minimum size.
        let max_excess = quarter.saturating_sub(MIN_CACHE_BYTES);
        let excess = bytes.saturating_sub(3 * quarter).min(max_excess);

        self.reserved = quarter + other_memory + excess;
    }

    /// Counts `bytes` as needed until the buffer that is now the newest is evicted. Returns that
    /// buffer's number.
    pub(super) fn add_needed(&mut self, bytes: u64) -> u64 {
        if let Some(estimate) = self.estimates.back_mut() {
            *estimate += bytes;
            self.needed += bytes;
        }
        self.oldest + self.slots.len() as u64 - 1
    }

    /// Stops counting bytes as needed, unless the eviction of its buffer has already done so.
    pub(super) fn unclaim(&mut self, buffer: u64, bytes: u64) {
        if let Some(index) = buffer.checked_sub(self.oldest) {
            self.estimates[index as usize] -= bytes;
            self.needed -= bytes;
        }
    }

    pub(crate) fn set_spilling(&mut self, spilling: Spilling) {
        self.spilling = spilling;
    }

    /// Returns an empty buffer for about `bytes`, reusing an allocation if one fits.
    pub(crate) fn buffer_for(&mut self, bytes: usize) -> Vec<u8> {
        let fits = |spare: &Vec<u8>| spare.capacity() >= bytes && spare.capacity() / 4 <= bytes;
        match self.spare.iter().position(fits) {
            Some(at) => self.spare.swap_remove(at),
            None => Vec::with_capacity(bytes.min(MAX_SPARE_BYTES).next_power_of_two()),
        }
    }

    /// Adds a buffer that the caller fills later, and returns its number.
    pub(crate) fn open(&mut self) -> u64 {
        self.slots.push_back(Slot::Open);
        self.estimates.push_back(0);
        self.oldest + self.slots.len() as u64 - 1
    }

    /// Returns whether another load may start while `in_flight` loads are in progress.
    pub(crate) fn has_room_for_load(&self, in_flight: u64) -> bool {
        let fits = self.bytes() + (in_flight + 1) * LOAD_BYTES <= self.limit();
        if fits {
            return true;
        }

        // One load at a time may exceed the limit, so that consumers make progress. But a cache
        // that is already over its limit must first evict the results of earlier loads.
        in_flight == 0 && (!self.is_short() || self.loaded_buffers == 0)
    }

    /// Fills an open buffer with bodies that the store has once `after` is durable. [`NO_WRITE`]
    /// means that it has them already. `held` is the buffer's memory.
    pub(crate) fn fill(&mut self, buffer: u64, bytes: Bytes, held: usize, after: Ticket) {
        let slot = if bytes.is_empty() {
            Slot::Empty
        } else {
            Slot::Stored { bytes, held, after }
        };
        self.set(buffer, slot);
    }

    /// Fills an open buffer with the only copy of the bodies of `entries`. `held` is the buffer's
    /// memory.
    pub(crate) fn fill_volatile(
        &mut self,
        buffer: u64,
        bytes: Bytes,
        held: usize,
        entries: Vec<(u8, EntryKey)>,
    ) {
        let slot = Slot::Volatile {
            bytes,
            held,
            entries,
        };
        self.set(buffer, slot);
    }

    /// Adds an entry to those whose bodies are in a volatile buffer.
    pub(crate) fn add_volatile_entry(&mut self, buffer: u64, entry: (u8, EntryKey)) {
        let slot = buffer
            .checked_sub(self.oldest)
            .and_then(|index| self.slots.get_mut(index as usize));
        if let Some(Slot::Volatile { entries, .. }) = slot {
            entries.push(entry);
        }
    }

    /// Takes back a spilled buffer, which can be evicted once `after` is durable. [`NO_WRITE`]
    /// means that none of its entries remained.
    pub(crate) fn spilled(&mut self, spill: Spill, after: Ticket) {
        let Spill {
            buffer,
            bytes,
            held,
            ..
        } = spill;
        let slot = if after == NO_WRITE {
            Slot::Empty
        } else {
            Slot::Stored { bytes, held, after }
        };
        self.set(buffer, slot);
    }

    /// Returns a shared handle to a body, or `None` if it is not in memory.
    pub fn get(&self, place: Resident) -> Option<Bytes> {
        if place.length == 0 {
            return Some(Bytes::new());
        }
        let bytes = self.buffer(place.buffer)?;
        Some(bytes.slice(place.offset as usize..place.offset as usize + place.length as usize))
    }

    /// Borrows a body. Returns `None` if it is not in memory.
    #[inline]
    pub fn look(&self, place: Resident) -> Option<&[u8]> {
        if place.length == 0 {
            return Some(&[]);
        }
        let bytes = self.buffer(place.buffer)?;
        Some(&bytes[place.offset as usize..place.offset as usize + place.length as usize])
    }

    /// Evicts durable buffers while the cache is over its limit. Returns a volatile buffer if the
    /// caller must spill it before more can be evicted.
    pub(crate) fn reclaim(&mut self, durable: Ticket) -> Option<Spill> {
        loop {
            let short = self.is_short();
            match self.slots.front() {
                Some(Slot::Empty) => {}
                Some(Slot::Stored { after, .. }) if short && *after <= durable => {}
                // Spill even if nothing can be evicted yet because the oldest buffer waits for its
                // flush. Spilled bytes count as unflushed and slow the producers down. Without
                // that, volatile buffers would pile up.
                _ if short && self.volatile > 0 && self.spilling != Spilling::Throttled => {
                    return self.oldest_volatile();
                }
                _ => return None,
            }
            self.evict_oldest();
        }
    }

    /// Evicts stored buffers while the cache far exceeds the needed bytes. Stops at a buffer of
    /// non-persistent bodies, which the caller must pass to [`BodyCache::put_back`].
    pub(super) fn trim(&mut self, durable: Ticket) -> Option<Spill> {
        while self.bytes > SLACK_BYTES + 2 * self.needed {
            match self.slots.front()? {
                Slot::Volatile { .. } => return self.oldest_volatile(),
                Slot::Stored { after, .. } if *after > durable => break,
                Slot::Open => break,
                Slot::Stored { .. } | Slot::Empty => self.evict_oldest(),
            }
        }
        None
    }

    /// Puts back a buffer that [`BodyCache::trim`] has taken out. It is freed if `spill.entries` is
    /// empty, which means that no entry needs it any more.
    pub(super) fn put_back(&mut self, spill: Spill) {
        let Spill {
            buffer,
            bytes,
            held,
            entries,
        } = spill;
        if entries.is_empty() {
            self.set(buffer, Slot::Empty);
            self.recycle(bytes);
        } else {
            self.fill_volatile(buffer, bytes, held, entries);
        }
    }

    fn evict_oldest(&mut self) {
        if let Some(Slot::Stored { bytes, held, after }) = self.slots.pop_front() {
            self.loaded_buffers -= u64::from(after == NO_WRITE);
            if planted(Planted::LeakMemory) {
                std::mem::forget(bytes);
            } else {
                self.bytes -= held as u64;
                self.recycle(bytes);
            }
        }

        self.needed -= self.estimates.pop_front().unwrap_or(0);
        self.oldest += 1;

        // Give back the memory of the tables once they are less than a quarter full.
        let enough = 2 * self.slots.len().max(1024);
        if self.slots.capacity() > 2 * enough {
            self.slots.shrink_to(enough);
            self.estimates.shrink_to(enough);
        }
    }

    /// Takes out the oldest buffer of non-persistent bodies. Its slot stays open until the caller
    /// returns the buffer.
    fn oldest_volatile(&mut self) -> Option<Spill> {
        let from = self.volatile_from.max(self.oldest);
        let index = (from - self.oldest) as usize;
        let (slot, buffer) = self
            .slots
            .iter_mut()
            .skip(index)
            .zip(from..)
            .find(|(slot, _)| matches!(slot, Slot::Volatile { .. }))?;
        let Slot::Volatile {
            bytes,
            held,
            entries,
        } = std::mem::replace(slot, Slot::Open)
        else {
            unreachable!("matched above")
        };

        self.bytes -= held as u64;
        self.volatile -= 1;
        self.volatile_from = buffer + 1;
        Some(Spill {
            buffer,
            bytes,
            held,
            entries,
        })
    }

    /// Keeps the allocation of an evicted buffer for reuse, unless it is still shared.
    fn recycle(&mut self, bytes: Bytes) {
        if self.spare.len() < SPARES
            && (SPARE_FROM_BYTES..=MAX_SPARE_BYTES).contains(&bytes.len())
            && let Ok(mut buffer) = bytes.try_into_mut()
        {
            // Clear it first, or the conversion would move its content to the front.
            buffer.clear();
            self.spare.push(Vec::from(buffer));
        }
    }

    #[inline]
    fn buffer(&self, number: u64) -> Option<&Bytes> {
        let index = number.checked_sub(self.oldest)?;
        match self.slots.get(index as usize)? {
            Slot::Stored { bytes, .. } | Slot::Volatile { bytes, .. } => Some(bytes),
            Slot::Open | Slot::Empty => None,
        }
    }

    fn set(&mut self, number: u64, slot: Slot) {
        let index = (number - self.oldest) as usize;
        debug_assert!(
            matches!(self.slots[index], Slot::Open),
            "buffer {number} is filled once"
        );

        match &slot {
            Slot::Stored { held, after, .. } => {
                self.bytes += *held as u64;
                self.loaded_buffers += u64::from(*after == NO_WRITE);
            }
            Slot::Volatile { held, .. } => {
                self.bytes += *held as u64;
                self.volatile += 1;
                self.volatile_from = self.volatile_from.min(number);
            }
            Slot::Open | Slot::Empty => {}
        }
        self.slots[index] = slot;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use packhorse_model::QueueId;

    fn place(buffer: u64, offset: u32, length: u32) -> Resident {
        Resident {
            buffer,
            offset,
            length,
        }
    }

    #[test]
    fn a_buffer_stays_until_its_ticket_is_durable() {
        let mut cache = BodyCache::new(10, 0);
        let first = cache.open();
        cache.fill(
            first,
            Bytes::from_static(b"0123456789abcdef"),
            16,
            Ticket(1),
        );
        assert_eq!(cache.look(place(first, 2, 3)), Some(&b"234"[..]));
        assert!(cache.reclaim(Ticket(0)).is_none());
        assert_eq!(cache.look(place(first, 2, 3)), Some(&b"234"[..]));
        assert!(cache.reclaim(Ticket(1)).is_none());
        assert_eq!(cache.look(place(first, 2, 3)), None);
        assert_eq!((cache.bytes(), cache.oldest()), (0, first + 1));
    }

    #[test]
    fn nothing_is_evicted_within_the_budget_and_an_open_buffer_keeps_its_place() {
        let mut cache = BodyCache::new(100, 0);
        let open = cache.open();
        let filled = cache.open();
        cache.fill(filled, Bytes::from_static(b"xyz"), 3, Ticket(0));
        assert!(cache.reclaim(Ticket(9)).is_none());
        assert_eq!(cache.look(place(filled, 0, 3)), Some(&b"xyz"[..]));
        assert_eq!(cache.look(place(open, 0, 1)), None);
        assert_eq!(
            cache.look(place(open, 0, 0)),
            Some(&[][..]),
            "of nothing there is always all"
        );
        cache.fill(open, Bytes::new(), 0, Ticket(0));
        assert!(cache.reclaim(Ticket(9)).is_none());
        assert_eq!(cache.oldest(), filled);
    }

    #[test]
    fn bodies_that_exist_nowhere_else_are_spilled_first() {
        let mut cache = BodyCache::new(4, 0);
        let key = EntryKey {
            queue: QueueId(1),
            sequence: 7,
        };
        let buffer = cache.open();
        cache.fill_volatile(buffer, Bytes::from_static(b"volatile"), 8, vec![(4, key)]);
        let spill = cache.reclaim(Ticket(0)).expect("memory is short");
        assert_eq!(
            (&spill.bytes[..], &spill.entries[..]),
            (&b"volatile"[..], &[(4, key)][..])
        );
        cache.spilled(spill, Ticket(3));
        assert_eq!(cache.look(place(buffer, 0, 8)), Some(&b"volatile"[..]));
        assert!(cache.reclaim(Ticket(2)).is_none());
        assert!(cache.reclaim(Ticket(3)).is_none());
        assert_eq!((cache.look(place(buffer, 0, 8)), cache.bytes()), (None, 0));
    }

    #[test]
    fn what_no_store_has_is_spilled_although_a_flush_is_waited_for_before_it() {
        let mut cache = BodyCache::new(4, 0);
        let first = cache.open();
        cache.fill(first, Bytes::from_static(b"stored"), 6, Ticket(1));
        let buffers = [cache.open(), cache.open()];
        let key = |sequence| {
            vec![(
                4,
                EntryKey {
                    queue: QueueId(1),
                    sequence,
                },
            )]
        };
        // Filled the other way round.
        cache.fill_volatile(buffers[1], Bytes::from_static(b"two"), 3, key(2));
        let spill = cache.reclaim(Ticket(0)).expect("memory is short");
        assert_eq!(spill.buffer, buffers[1]);
        cache.spilled(spill, Ticket(2));
        assert!(cache.reclaim(Ticket(0)).is_none());
        cache.fill_volatile(buffers[0], Bytes::from_static(b"one"), 3, key(1));
        let spill = cache.reclaim(Ticket(0)).expect("memory is short");
        assert_eq!(spill.buffer, buffers[0]);
        // Its entries have gone.
        cache.spilled(spill, Ticket(0));
        assert_eq!(cache.bytes(), 9);
        assert!(cache.reclaim(Ticket(2)).is_none());
        assert_eq!(
            (cache.bytes(), cache.oldest()),
            (3, buffers[1]),
            "within the budget again"
        );
    }

    #[test]
    fn loads_wait_while_memory_is_short_but_for_one() {
        let mut cache = BodyCache::new(1 << 20, 0);
        assert!(
            cache.has_room_for_load(0) && cache.has_room_for_load(2) && !cache.has_room_for_load(3)
        );
        let batch = cache.open();
        cache.fill(batch, Bytes::from_static(b"unflushed"), 2 << 20, Ticket(1));
        assert!(cache.has_room_for_load(0) && !cache.has_room_for_load(1));
        let read = cache.open();
        cache.fill(read, Bytes::from_static(b"read"), 300 << 10, Ticket(0));
        assert!(
            !cache.has_room_for_load(0),
            "it cannot be evicted before the batch"
        );
        assert!(cache.reclaim(Ticket(1)).is_none());
        assert!(cache.has_room_for_load(0) && cache.has_room_for_load(1));
        let mut tiny = BodyCache::new(0, 0);
        let read = tiny.open();
        tiny.fill(read, Bytes::from_static(b"read"), 4, Ticket(0));
        assert!(!tiny.has_room_for_load(0));
        assert!(tiny.reclaim(Ticket(0)).is_none());
        assert!(tiny.has_room_for_load(0), "one always goes");
    }

    #[test]
    fn the_memory_of_an_evicted_buffer_is_used_again() {
        let mut cache = BodyCache::new(0, 0);
        let mut buffer = cache.buffer_for(40_000);
        buffer.resize(40_000, 7);
        let at = buffer.as_ptr();
        let held = buffer.capacity();
        let number = cache.open();
        cache.fill(number, Bytes::from(buffer), held, Ticket(1));
        assert_eq!(cache.bytes(), held as u64);
        assert!(cache.reclaim(Ticket(1)).is_none());
        let again = cache.buffer_for(30_000);
        assert_eq!((again.as_ptr(), again.len(), cache.bytes()), (at, 0, 0));
        // Not for a few bytes: they would pin it.
        cache.spare.push(again);
        let small = cache.buffer_for(100);
        assert_ne!(small.as_ptr(), at);
    }
}
