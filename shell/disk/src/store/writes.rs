//! Chooses whether a flusher writes a block through the page cache or past it
//! (`docs/decisions/0050-direct-flushes.md`).

use super::{POISONED, Shared, direct};
use crate::files::Block;
use packhorse_journal::{DiskOp, IoResult};
use std::sync::{Condvar, Mutex};

/// A block up to this size is written directly even if it will be read, because that confirms it
/// sooner.
const SMALL_BLOCK_BYTES: usize = 96 << 10;

/// Writes the blocks of one flusher.
#[derive(Default)]
pub(super) struct BlockWriter {
    /// Reused for the aligned copy of each block.
    buffer: Vec<u8>,
}

impl BlockWriter {
    /// Makes a block durable. The caller must not hold the store's lock.
    pub(super) fn write(&mut self, shared: &Shared, op: &DiskOp, expects_reads: bool) -> IoResult {
        let block = Block::of(op);
        let should_cache = expects_reads && block.length() > SMALL_BLOCK_BYTES;

        // The shards need the segment open, whichever way this block is written.
        if let Some(segment) = direct::segment(shared, block.name)
            && !should_cache
        {
            let _permit = shared.write_gate.enter(WriteKind::Direct);
            match segment.write(op, &mut self.buffer) {
                Ok(result) => return result,
                Err(refusal) => shared.lock().direct.disable(&refusal),
            }
        }

        let permit = shared.write_gate.enter(WriteKind::Buffered);
        if permit.is_overlapping {
            shared.medium.local().write_overlapping(op)
        } else {
            shared.medium.local().write_block(op)
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
enum WriteKind {
    #[default]
    Buffered,
    Direct,
}

/// Lets writes overlap only if they are of the same kind. The kernel cannot drop the stale pages of
/// a direct write from its cache while they share a folio with dirty ones.
#[derive(Default)]
pub(super) struct WriteGate {
    writes: Mutex<Writes>,
    drained: Condvar,
}

#[derive(Default)]
struct Writes {
    kind: WriteKind,
    running: usize,
    waiting: usize,
}

/// The right to write, until it is dropped.
struct Permit<'a> {
    gate: &'a WriteGate,
    /// Another write was running when this one began.
    is_overlapping: bool,
}

impl WriteGate {
    /// Waits until no write of the other kind is running.
    fn enter(&self, kind: WriteKind) -> Permit<'_> {
        let mut writes = self.writes.lock().expect(POISONED);
        while writes.running > 0 && writes.kind != kind {
            writes.waiting += 1;
            writes = self.drained.wait(writes).expect(POISONED);
            writes.waiting -= 1;
        }

        writes.kind = kind;
        writes.running += 1;
        Permit {
            gate: self,
            is_overlapping: writes.running > 1,
        }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut writes = self.gate.writes.lock().expect(POISONED);
        writes.running -= 1;

        // A notification is a system call, even if nobody waits.
        if writes.running == 0 && writes.waiting > 0 {
            self.gate.drained.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_write_waits_for_all_buffered_ones() {
        let gate = WriteGate::default();
        let first = gate.enter(WriteKind::Buffered);
        let second = gate.enter(WriteKind::Buffered);
        assert!(!first.is_overlapping && second.is_overlapping);

        std::thread::scope(|scope| {
            let direct = scope.spawn(|| gate.enter(WriteKind::Direct).is_overlapping);
            while gate.writes.lock().unwrap().waiting == 0 {
                assert!(!direct.is_finished());
                std::thread::yield_now();
            }

            drop((first, second));
            assert!(!direct.join().unwrap());
        });
    }
}
