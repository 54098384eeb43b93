//! Accounts for the memory of queues, and frees what consumed messages and idle queues leave
//! behind.

use super::slots::Slots;
use crate::context::Context;
use crate::idle::IdleSlots;
use crate::per_slot::PerSlot;
use crate::storage::CacheEstimate;
use packhorse_model::QueueId;
use packhorse_queue::Queue;
use packhorse_store::Loaded;

/// Estimated memory of an empty queue and of a duplicate id, each with its part in the store.
const QUEUE_BYTES: u64 = 1 << 10;
const DUPLICATE_ID_BYTES: u64 = 272;
/// Estimated extra memory of a non-empty queue, excluding its entries.
const BACKLOG_BYTES: u64 = 2560;
/// A shard never counts as crowded below this much queue memory, however small its budget. It is
/// enough for a few hundred non-empty queues.
const MIN_CROWDED_BYTES: u64 = 1 << 20;

/// The memory that is charged to one queue.
#[derive(Debug, Default)]
struct Footprint {
    claim: CacheEstimate,
    index_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Memory {
    footprints: PerSlot<Footprint>,
    /// The sum over all footprints.
    index_bytes: u64,
    idle: IdleSlots,
    /// The queue of the latest recovered entry or page.
    recovering: Option<QueueId>,
}

impl Memory {
    /// Updates the footprint of a queue after its dispatch.
    #[inline]
    pub(super) fn update(&mut self, cx: &mut Context, slot: usize, queue: &Queue) {
        let footprint = self.footprints.get_or_default(slot);
        cx.storage
            .update_estimate(&mut footprint.claim, queue.indexed().unpaged());

        self.index_bytes -= footprint.index_bytes;
        footprint.index_bytes = match queue.indexed().index_bytes() {
            0 => 0,
            entry_bytes => entry_bytes + BACKLOG_BYTES,
        };
        self.index_bytes += footprint.index_bytes;

        self.idle.mark_used(slot, cx.now.mono_us);
    }

    pub(super) fn remove_queue(&mut self, cx: &mut Context, slot: usize) {
        let Some(mut footprint) = self.footprints.remove(slot) else {
            return;
        };
        cx.storage.update_estimate(&mut footprint.claim, (0, 0));
        self.index_bytes -= footprint.index_bytes;
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.idle.next_deadline()
    }

    /// Estimates the memory of the queues and their entries outside the body cache.
    pub(super) fn estimate(&self, queues: usize, duplicate_ids: u64) -> u64 {
        queues as u64 * QUEUE_BYTES + duplicate_ids * DUPLICATE_ID_BYTES + self.index_bytes
    }

    /// Returns whether the non-empty queues use more than three quarters of the shard's memory
    /// budget, not counting message bodies.
    #[inline]
    pub(super) fn is_crowded(&self, cx: &Context) -> bool {
        self.index_bytes > MIN_CROWDED_BYTES
            && self.index_bytes * u64::from(cx.config.shards) > cx.config.memory_bytes / 4 * 3
    }

    pub(super) fn note_loaded_bytes(&mut self, cx: &mut Context, slot: usize, loaded: &Loaded) {
        cx.storage
            .note_loaded_bytes(&mut self.footprints.get_or_default(slot).claim, loaded);
    }

    /// Shrinks the previous queue when recovery moves on to `queue`. The idle sweep would not free
    /// its memory until all queues are recovered.
    pub(super) fn on_recovered(&mut self, slots: &mut Slots, queue: QueueId) {
        if let Some(previous) = self.recovering.replace(queue)
            && previous != queue
            && let Some(slot) = slots.find(previous)
        {
            slots[slot].shrink_to_fit();
        }
    }

    /// Shrinks the queues that have become idle, and calls `on_idle` with the slot of each.
    pub(super) fn shrink_idle(
        &mut self,
        slots: &mut Slots,
        now_us: u64,
        mut on_idle: impl FnMut(usize),
    ) {
        self.idle.sweep(now_us, |slot| {
            let Some(queue) = slots.occupant(slot) else {
                return;
            };

            queue.shrink_to_fit();
            self.footprints.remove_if(slot, |footprint| {
                footprint.index_bytes == 0 && footprint.claim.is_empty()
            });
            on_idle(slot);
        });
    }
}
