//! Rescues non-persistent bodies from a buffer that the shard is about to evict.
//!
//! The buffer has the only copy of such a body. So the body is either *spilled* to the store, or
//! copied to a newer buffer.

use crate::footprint::Lazy;
use crate::indexed::IndexedEntries;
use crate::relocate::Relocations;
use crate::slot::Flag;
use crate::transactions::Transactions;
use packhorse_model::{Head, Resident, Sequence};

/// The eviction of one buffer, with everything in a queue that may refer to it.
pub struct Eviction<'a> {
    pub(crate) buffer: u64,
    pub(crate) entries: &'a mut IndexedEntries,
    pub(crate) transactions: &'a mut Lazy<Transactions>,
    pub(crate) relocations: &'a Lazy<Relocations>,
}

impl Eviction<'_> {
    /// Returns an entry's head and body if `buffer`, which the shard is about to evict, has the
    /// only copy. The caller must then write a volatile `Enqueue` in the turn's batch, because the
    /// entry now counts as stored.
    #[inline]
    pub fn spill(self, level: u8, sequence: Sequence) -> Option<(Head, Resident)> {
        let Some(place) = self.entries.find(level, sequence) else {
            return self.transactions.spill_ending(sequence, self.buffer);
        };

        let packed = &mut self.entries.slot_mut(level, place).packed;
        let body = packed.only_copy_in(self.buffer)?;
        packed.set(Flag::Stored, true);
        let head = packed.head();

        if let Some(pager) = self.entries.pager_mut() {
            pager.on_spilled();
        }
        Some((head, body))
    }

    /// Replaces an entry's body by a `copy` if `buffer` has the only one. Returns false if the
    /// entry may still need the buffer, because a relocation or a commit in progress refers to it
    /// too.
    #[inline]
    pub fn vacate(
        self,
        level: u8,
        sequence: Sequence,
        copy: &mut dyn FnMut(Resident) -> Resident,
    ) -> bool {
        let Some(place) = self.entries.find(level, sequence) else {
            // The entry is gone, unless a commit in progress has yet to insert it.
            return !self.transactions.has_decided();
        };
        if self.relocations.contains(level, sequence) {
            return false;
        }

        let packed = &mut self.entries.slot_mut(level, place).packed;
        if let Some(body) = packed.only_copy_in(self.buffer) {
            let copied = copy(body);
            packed.place(copied.buffer, copied.offset, copied.length);
        }
        true
    }
}
