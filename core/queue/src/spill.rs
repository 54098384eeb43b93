//! Bodies that no store has and whose memory is wanted: which entries need them still.
//!
//! Must not know: buffers beyond their numbers, or how a body gets into the store.

use crate::Queue;
use crate::entry::State;
use crate::slot::Flag;
use packhorse_model::{Content, Head, Resident, Sequence};

impl Queue {
    /// Replaces an entry's body by a `copy` if `buffer` has the only one. Returns false if the entry may still need
    /// the buffer, because a relocation or a commit in progress refers to it too.
    pub fn vacate(
        &mut self,
        level: u8,
        sequence: Sequence,
        buffer: u64,
        copy: &mut dyn FnMut(Resident) -> Resident,
    ) -> bool {
        let Some(place) = self.entries.find(level, sequence) else { return !self.transactions.has_decided() };
        if self.relocations.contains(level, sequence) {
            return false;
        }
        let packed = &mut self.entries.slot_mut(level, place).packed;
        if let Content::Body(body) = packed.content()
            && body.buffer == buffer
            && packed.state() != State::Gone
            && !packed.has(Flag::Stored)
        {
            let Resident { buffer, offset, length } = copy(body);
            packed.place(buffer, offset, length);
        }
        true
    }

    /// The shard is about to give up `buffer`, into which this entry's body was put. `Some`: the entry lives, its body is
    /// nowhere else, and the caller must hand it to the store as a volatile Enqueue in the turn's batch; from now on the
    /// queue takes it as stored there.
    pub fn spill(&mut self, level: u8, sequence: Sequence, buffer: u64) -> Option<(Head, Resident)> {
        let Some(place) = self.entries.find(level, sequence) else {
            return self.transactions.spill_ending(sequence, buffer);
        };
        let packed = &mut self.entries.slot_mut(level, place).packed;
        if packed.state() == State::Gone || packed.has(Flag::Stored) {
            return None;
        }
        let Content::Body(body) = packed.content() else { return None };
        if body.buffer != buffer {
            return None;
        }
        packed.set(Flag::Stored, true);
        let head = packed.head();
        if let Some(pager) = self.entries.pager_mut() {
            pager.on_spilled();
        }
        Some((head, body))
    }
}
