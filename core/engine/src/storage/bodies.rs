//! Where message bodies are kept: in the batch, in the cache, and in the store when memory is
//! short.

use super::Storage;
use super::cache::{NO_WRITE, Spill, Spilling};
use crate::mail::Payload;
use bytes::Bytes;
use packhorse_model::{Content, EntryKey, Head, QueueId, Resident, Sequence};
use packhorse_store::{Batch, Body, Load, Loaded, Op, Retain, Stored};

/// Size from which a body that already has its own buffer is shared instead of copied.
const SHARE_FROM_BYTES: usize = 64 << 10;
/// The byte limit of a *peek*, a load that bypasses the cache. No queue uses this limit, so the
/// result of a peek cannot be mistaken for that of a queue's load.
const PEEK_BYTES: u32 = 255 << 10;
/// Estimated overhead of a cache buffer. It is counted because it can exceed a small body.
const BUFFER_BYTES: usize = 128;

/// Copying fewer bytes than this costs less than caching a partly used buffer.
const FEW_BYTES: usize = 16 << 10;
/// The largest buffer that passes from one batch to the next. It holds the input of a whole turn.
const MAX_REUSED_BYTES: usize = 384 << 10;

/// Stands for a buffer that has not been opened. The cache numbers its buffers from 1.
const NO_BUFFER: u64 = 0;

/// Who waits for a load that is not cached.
#[derive(Clone, Copy)]
pub enum Peeker {
    /// The operator's command with this id.
    Command(u64),
    /// An entry that becomes persistent as it moves to another queue.
    Promotion,
    /// A list of retained messages.
    Retention,
    /// A shutdown that stores non-persistent messages.
    Preservation,
}

/// The open cache buffer that non-persistent bodies are copied into.
#[derive(Default)]
pub(super) struct VolatileBuffer {
    /// The buffer's number in the cache, or 0 if none is open.
    number: u64,
    bytes: Vec<u8>,
    /// Priority level and key of each entry with a body in `bytes`.
    entries: Vec<(u8, EntryKey)>,
}

impl Storage {
    /// Puts a new message's body into the cache and, if it is persistent, into the batch. Returns
    /// the reference for the queue's entry, and the reference for the store's record if the store
    /// has the body.
    ///
    /// If the store does not get the body, the caller must pass its entry to
    /// [`Storage::register_volatile`].
    #[inline(always)]
    pub fn keep(&mut self, payload: &Payload<'_>, persistent: bool) -> (Content, Option<Stored>) {
        let bytes: &[u8] = match *payload {
            Payload::Slice(bytes) => bytes,
            Payload::Shared(ref bytes) if bytes.len() < SHARE_FROM_BYTES => bytes,
            Payload::Shared(ref bytes) => return self.share(bytes.clone(), persistent),
            Payload::Large { id, length } => {
                let stored = Stored::Large { id, length };
                return (Content::Large { id, length }, Some(stored));
            }
        };
        self.copy(bytes, persistent)
    }

    fn share(&mut self, bytes: Bytes, persistent: bool) -> (Content, Option<Stored>) {
        if persistent {
            let body = self.batch.share_body(bytes);
            return self.in_batch(body);
        }

        let length = bytes.len() as u32;
        let place = Resident {
            buffer: self.cache_volatile(bytes, Vec::new()),
            offset: 0,
            length,
        };
        (Content::Body(place), None)
    }

    #[inline(always)]
    fn copy(&mut self, bytes: &[u8], persistent: bool) -> (Content, Option<Stored>) {
        if persistent {
            let body = self.batch.copy_body(bytes);
            return self.in_batch(body);
        }
        (Content::Body(self.copy_volatile(bytes)), None)
    }

    #[inline]
    pub(super) fn copy_volatile(&mut self, bytes: &[u8]) -> Resident {
        if self.volatile.number == NO_BUFFER {
            self.volatile.number = self.cache.open();
        }

        let offset = self.volatile.bytes.len() as u32;
        self.volatile.bytes.extend_from_slice(bytes);
        Resident {
            buffer: self.volatile.number,
            offset,
            length: bytes.len() as u32,
        }
    }

    /// Returns the cache and store references of a body that was just added to the batch. Its cache
    /// buffer only gets a number now, and is filled when the batch is submitted.
    #[inline(always)]
    fn in_batch(&mut self, body: Body) -> (Content, Option<Stored>) {
        let piece = body.piece as usize;
        if self.piece_buffers.len() <= piece {
            self.piece_buffers.resize(piece + 1, NO_BUFFER);
        }
        if self.piece_buffers[piece] == NO_BUFFER {
            self.piece_buffers[piece] = self.cache.open();
        }

        let resident = Resident {
            buffer: self.piece_buffers[piece],
            offset: body.offset,
            length: body.length,
        };
        (Content::Body(resident), Some(Stored::Body(body)))
    }

    /// Records that the cache holds the only copy of an entry's body, which must be spilled before
    /// eviction.
    pub fn register_volatile(&mut self, content: Content, level: u8, key: EntryKey) {
        match content {
            Content::Body(place) if place.buffer == self.volatile.number => {
                self.volatile.entries.push((level, key))
            }
            Content::Body(place) => self.cache.add_volatile_entry(place.buffer, (level, key)),
            Content::Large { .. } => {}
        }
    }

    /// Releases the payload of a message that is not stored.
    pub fn discard(&mut self, payload: &Payload<'_>) {
        if let Some(id) = payload.file() {
            self.large.abort(id);
        }
    }

    /// Caches bodies that the store has. Returns the buffer's number.
    pub(crate) fn cache_stored(&mut self, bytes: Bytes) -> u64 {
        let buffer = self.cache.open();
        let held = BUFFER_BYTES + bytes.len();
        self.cache.fill(buffer, bytes, held, NO_WRITE);
        buffer
    }

    /// Caches bodies that the store does not have. Returns the buffer's number.
    pub(crate) fn cache_volatile(&mut self, bytes: Bytes, entries: Vec<(u8, EntryKey)>) -> u64 {
        let buffer = self.cache.open();
        let held = BUFFER_BYTES + allocated_bytes(bytes.len());
        self.cache.fill_volatile(buffer, bytes, held, entries);
        buffer
    }

    /// Accounts for a change in the bytes that a transaction holds outside the cache.
    #[inline]
    pub(crate) fn repin(&mut self, before: u64, after: u64) {
        self.cache.repin(before, after);
    }

    pub(crate) fn load(&mut self, load: Load) {
        self.loads.push_back(load);
    }

    /// Loads bodies for an operator's command.
    pub fn peek(&mut self, command: u64, queue: QueueId, level: u8, from: Sequence, count: u32) {
        let load = Load {
            queue,
            level,
            from,
            count,
            bytes: PEEK_BYTES,
        };
        self.peeks.push((load, Peeker::Command(command)));
        self.load(load);
    }

    /// Loads the body of an entry that becomes persistent as it moves to another queue.
    pub(crate) fn peek_for_promotion(&mut self, entry: EntryKey, level: u8) {
        let load = Load {
            queue: entry.queue,
            level,
            from: entry.sequence,
            count: 1,
            bytes: PEEK_BYTES,
        };
        self.peeks.push((load, Peeker::Promotion));
        self.load(load);
    }

    /// Loads spilled bodies from `first` on, which a shutdown stores again as persistent.
    pub(crate) fn peek_for_preservation(&mut self, first: EntryKey, level: u8, count: u32) {
        let load = Load {
            queue: first.queue,
            level,
            from: first.sequence,
            count,
            bytes: PEEK_BYTES,
        };
        self.peeks.push((load, Peeker::Preservation));
        self.load(load);
    }

    /// Loads bodies from one of a queue's retention queues.
    pub(crate) fn peek_retained(&mut self, retention_queue: QueueId, from: Sequence, count: u32) {
        let load = Load {
            queue: retention_queue,
            level: Retain::LEVEL,
            from,
            count,
            bytes: PEEK_BYTES,
        };
        self.peeks.push((load, Peeker::Retention));
        self.load(load);
    }

    /// Completes a peek, and returns who waits for it. Returns `None` if `load` is an ordinary load
    /// of a queue.
    pub fn finish_peek(&mut self, load: Load) -> Option<Peeker> {
        let index = self.peeks.iter().position(|(peek, _)| *peek == load)?;
        self.loads_in_flight -= 1;
        let (_, peeker) = self.peeks.remove(index);
        Some(peeker)
    }

    /// Caches the result of a load. Returns the buffer's number.
    pub(crate) fn on_loaded(&mut self, loaded: &Loaded) -> u64 {
        self.loads_in_flight -= 1;
        self.cache_stored(loaded.buffer.clone())
    }

    /// Makes the non-persistent bodies copied so far readable.
    #[inline]
    pub fn seal_volatile(&mut self) {
        if self.volatile.number != NO_BUFFER {
            self.seal_open_buffer();
        }
    }

    #[inline(never)]
    fn seal_open_buffer(&mut self) {
        let next = VolatileBuffer {
            bytes: self.cache.buffer_for(self.volatile.bytes.len()),
            ..Default::default()
        };
        let VolatileBuffer {
            number,
            mut bytes,
            entries,
        } = std::mem::replace(&mut self.volatile, next);
        if bytes.len() < bytes.capacity() / 2 {
            bytes.shrink_to_fit();
        }

        // Count the list of entries too. When many subscriptions share the bodies, it can be larger
        // than they are.
        let held =
            BUFFER_BYTES + bytes.capacity() + entries.capacity() * size_of::<(u8, EntryKey)>();
        self.cache
            .fill_volatile(number, Bytes::from(bytes), held, entries);
    }

    /// Takes the turn's batch unless it is empty. Its bodies stay in the cache.
    pub(super) fn take_batch(&mut self) -> Option<Batch> {
        if self.batch.is_empty() {
            debug_assert!(
                self.piece_buffers.is_empty(),
                "every body belongs to an operation"
            );
            return None;
        }

        let mut next = Batch::with_buffer(self.next_buffer());
        next.reserve(self.batch.ops().len());

        let mut batch = std::mem::replace(&mut self.batch, next);
        batch.shrink();
        let capacity = batch.copied_capacity();
        let pieces = batch.seal().iter().zip(self.piece_buffers.drain(..));
        for (index, (piece, buffer)) in pieces.enumerate() {
            if buffer != NO_BUFFER {
                // Piece 0 holds the copied bodies, and may have unused capacity.
                let allocated = if index == 0 {
                    capacity
                } else {
                    allocated_bytes(piece.len())
                };
                let held = BUFFER_BYTES + allocated;
                self.cache.fill(buffer, piece.clone(), held, self.ticket);
            }
        }
        Some(batch)
    }

    /// Returns the buffer for the bodies of the next batch.
    ///
    /// A batch with few bodies takes a copy of them and leaves its buffer, which then need not grow
    /// again after each batch of acknowledgements.
    fn next_buffer(&mut self) -> Vec<u8> {
        let copied = self.batch.copied_bytes();
        let capacity = self.batch.copied_capacity();
        let has_few_bodies = copied < FEW_BYTES || copied < capacity / 2;
        if has_few_bodies && capacity <= MAX_REUSED_BYTES {
            return self.batch.release_buffer();
        }

        // The next turn will probably need about as much as this one.
        self.cache.buffer_for(copied)
    }

    /// Returns whether bodies that no producer waits for must wait for the next flush, because too
    /// much is unflushed. That also keeps the batch well below the size of a journal segment.
    pub(crate) fn is_throttled(&self) -> bool {
        let in_batch = self.batch.content_bytes() as u64;
        let limit = self.capacity.unflushed_bytes;
        self.unflushed_bytes + in_batch > limit || in_batch > limit / 2
    }

    /// Evicts what the cache can drop, and returns the next buffer of non-persistent bodies that
    /// must be written to the store to free more.
    fn next_spill(&mut self) -> Option<Spill> {
        let spilling = if self.is_throttled() {
            Spilling::Throttled
        } else if self.can_store(0) {
            Spilling::Allowed
        } else {
            Spilling::NoSpace
        };
        self.cache.set_spilling(spilling);
        self.cache.reclaim(self.waiters.durable())
    }

    /// Evicts bodies while the cache is over budget. Non-persistent bodies are written to the store
    /// first.
    ///
    /// `spill_entry(level, key, buffer, batch)` marks an entry as stored, or returns `None` if the
    /// entry is gone.
    pub(crate) fn evict(
        &mut self,
        mut spill_entry: impl FnMut(u8, EntryKey, u64, &mut Batch) -> Option<(Head, Resident)>,
    ) {
        while let Some(spill) = self.next_spill() {
            let mut piece = None;
            for &(level, key) in &spill.entries {
                let Some((head, place)) = spill_entry(level, key, spill.buffer, &mut self.batch)
                else {
                    continue;
                };

                let piece =
                    *piece.get_or_insert_with(|| self.batch.share_piece(spill.bytes.clone()));
                let content = Stored::Body(Body {
                    piece,
                    offset: place.offset,
                    length: place.length,
                });
                self.batch.push(Op::Enqueue {
                    queue: key.queue,
                    sequence: key.sequence,
                    head,
                    content,
                    volatile: true,
                });
            }
            // The buffer can be evicted once this batch is durable, or at once if none of its
            // entries remained.
            let is_written = piece.is_some();
            let ticket = if is_written { self.ticket } else { NO_WRITE };
            self.cache.spilled(spill, ticket);
        }
    }
}

/// Estimates the memory of a buffer whose capacity is unknown. The allocator rounds up to one of
/// four sizes per doubling, so a body just above 64 KiB takes 80 KiB.
fn allocated_bytes(length: usize) -> usize {
    if length < SHARE_FROM_BYTES {
        return length;
    }
    length.next_multiple_of(length.next_power_of_two() / 8)
}
