//! Bodies that no store has and whose memory is wanted: which entries need them still.
//!
//! Must not know: buffers beyond their numbers, or how a body gets into the store.

use crate::Queue;
use crate::entry::State;
use crate::slot::Flag;
use packhorse_model::{Content, Head, QueueName, QueueSettings, Resident, Sequence};
use packhorse_store::{Batch, Op};

impl Queue {
    /// Makes sure that the store knows the queue. Call it before handing the store a spilled body.
    pub fn register(&mut self, batch: &mut Batch) {
        if !core::mem::replace(&mut self.registered, true) {
            // The real name may be used again before the deletion of this queue is stored.
            let name =
                QueueName::new(&alloc::format!("$transient.{}", self.id)).expect("the name is short and printable");
            batch.push(Op::QueueCreate { id: self.id, name, settings: QueueSettings::default(), reserved: 0 });
        }
    }

    /// The shard is about to give up `buffer`, into which this entry's body was put. `Some`: the entry lives, its body is
    /// nowhere else, and the caller must hand it to the store as a volatile Enqueue in the turn's batch; from now on the
    /// queue takes it as stored there.
    pub fn spill(&mut self, level: u8, sequence: Sequence, buffer: u64) -> Option<(Head, Resident)> {
        let Some(place) = self.find(level, sequence) else { return self.spill_ending(sequence, buffer) };
        let packed = &mut self.list_mut(level).slot_mut(place).packed;
        if packed.state() == State::Gone || packed.has(Flag::Stored) {
            return None;
        }
        let Content::Body(body) = packed.content() else { return None };
        if body.buffer != buffer {
            return None;
        }
        packed.set(Flag::Stored, true);
        let head = packed.head();
        if let Some(pager) = &mut self.pager {
            pager.on_spilled();
        }
        Some((head, body))
    }
}
