//! A batch: the operations of one turn and the bytes that they refer to, stored atomically.

use crate::retain::Retain;
use crate::{Body, Op};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use packhorse_model::{QueueId, Sequence};

/// The number of a submitted batch. Each shard counts from 1 in every run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

impl Ticket {
    /// The ticket after this one.
    #[must_use]
    pub fn next(self) -> Ticket {
        Ticket(self.0 + 1)
    }
}

/// An ordered list of operations, with their bodies in buffers called pieces. Small bodies are
/// copied into piece 0, and all other pieces are shared without copying.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    ops: Vec<Op>,
    small: Vec<u8>,
    pieces: Vec<Bytes>,
    urgent: bool,
    sealed: bool,
}

impl Batch {
    /// Creates an empty batch that copies small bodies into `buffer`, which must be empty.
    pub fn with_buffer(buffer: Vec<u8>) -> Batch {
        debug_assert!(buffer.is_empty(), "the buffer of a new batch is empty");
        Batch {
            small: buffer,
            ..Batch::default()
        }
    }

    /// Reserves capacity for `ops` more operations.
    pub fn reserve(&mut self, ops: usize) {
        self.ops.reserve(ops);
    }

    /// Bytes of bodies copied so far; 0 once the batch is sealed.
    pub fn copied_bytes(&self) -> usize {
        self.small.len()
    }

    /// Shrinks the buffer of copied bodies if more than half of it is unused, because it stays
    /// allocated as long as any of those bodies.
    pub fn shrink(&mut self) {
        if self.small.len() < self.small.capacity() / 2 {
            self.small.shrink_to_fit();
        }
    }

    /// Moves the copied bodies to a buffer of their exact size. Returns the former one, emptied.
    pub fn release_buffer(&mut self) -> Vec<u8> {
        let exact = self.small.clone();
        let mut buffer = core::mem::replace(&mut self.small, exact);
        buffer.clear();
        buffer
    }

    /// Returns the capacity of the buffer of copied bodies in bytes, or 0 once the batch is sealed.
    pub fn copied_capacity(&self) -> usize {
        self.small.capacity()
    }

    /// Whether there is nothing to submit.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// The operations so far.
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// Lends the operations, to fill in details that were unknown when they were added.
    pub fn ops_mut(&mut self) -> &mut [Op] {
        &mut self.ops
    }

    /// Bytes of bodies so far.
    pub fn content_bytes(&self) -> usize {
        self.small.len() + self.pieces.iter().map(Bytes::len).sum::<usize>()
    }

    /// Returns whether a caller waits for this batch, so that its flush must not be delayed.
    pub fn urgent(&self) -> bool {
        self.urgent
    }

    /// Marks the batch as urgent because a caller waits for an operation that is not urgent by
    /// itself, such as an acknowledgement that needs a reply.
    pub fn require_flush(&mut self) {
        self.urgent = true;
    }

    /// Copies a small body to the end of piece 0.
    #[inline]
    pub fn copy_body(&mut self, bytes: &[u8]) -> Body {
        debug_assert!(!self.sealed, "a sealed batch takes no more bytes");
        let offset = self.small.len() as u32;
        self.small.extend_from_slice(bytes);
        Body {
            piece: 0,
            offset,
            length: bytes.len() as u32,
        }
    }

    /// Adds a body as a separate piece, without copying it.
    pub fn share_body(&mut self, bytes: Bytes) -> Body {
        let length = bytes.len() as u32;
        let piece = self.share_piece(bytes);
        Body {
            piece,
            offset: 0,
            length,
        }
    }

    /// Adds a piece that holds any number of bodies, and returns its index.
    pub fn share_piece(&mut self, bytes: Bytes) -> u32 {
        debug_assert!(!self.sealed, "a sealed batch takes no more bytes");
        self.pieces.push(bytes);
        // Sealing inserts piece 0 at the front, which moves this piece up by one.
        self.pieces.len() as u32
    }

    /// Appends an operation. The settings, producers and lanes of transient queues are left out.
    #[inline(always)]
    pub fn push(&mut self, op: Op) {
        if op.is_for_unrecovered_queue() {
            return;
        }
        self.urgent |= op.urgent();
        self.ops.push(op);
    }

    /// Takes the last operation back if it matches, so that the caller can extend it and push it
    /// again.
    pub fn pop_if(&mut self, matches: impl FnOnce(&Op) -> bool) -> Option<Op> {
        self.ops.pop_if(|op| matches(op))
    }

    /// Appends an acknowledgement, or extends the previous operation if that acknowledges the
    /// preceding entry.
    #[inline]
    pub fn acknowledge(&mut self, queue: QueueId, sequence: Sequence) {
        if let Some(Op::Acknowledge {
            queue: previous_queue,
            last,
            ..
        }) = self.ops.last_mut()
            && *previous_queue == queue
            && *last + 1 == sequence
        {
            *last = sequence;
            return;
        }

        self.push(Op::Acknowledge {
            queue,
            first: sequence,
            last: sequence,
        });
    }

    /// Appends an [`Op::Retain`], or extends the previous one. The acknowledgement of the previous
    /// one's entries may lie between them.
    pub fn retain(&mut self, retain: Retain) {
        let previous = match &mut self.ops[..] {
            [.., Op::Retain(previous)] => Some(previous),
            [.., Op::Retain(previous), Op::Acknowledge { last, .. }] if *last < retain.first => {
                Some(previous)
            }
            _ => None,
        };

        if !previous.is_some_and(|previous| previous.try_extend(&retain)) {
            self.push(Op::Retain(Box::new(retain)));
        }
    }

    /// Closes the batch to further bodies and returns its pieces, so that a cache can share them.
    /// Piece 0 holds the copied bodies.
    pub fn seal(&mut self) -> &[Bytes] {
        if !self.sealed {
            self.sealed = true;
            self.pieces
                .insert(0, Bytes::from(core::mem::take(&mut self.small)));
        }
        &self.pieces
    }

    /// Splits the batch into its operations and pieces. Piece 0 holds the copied bodies.
    pub fn into_parts(mut self) -> (Vec<Op>, Vec<Bytes>) {
        self.seal();
        (self.ops, self.pieces)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbouring_acknowledgements_are_one_range() {
        let mut batch = Batch::default();
        for (queue, sequence) in [(1, 5), (1, 6), (1, 8), (2, 9), (2, 10)] {
            batch.acknowledge(QueueId(queue), sequence);
        }
        let ranges: Vec<_> = batch
            .ops()
            .iter()
            .map(|op| match op {
                Op::Acknowledge { queue, first, last } => (queue.0, *first, *last),
                _ => unreachable!("only acknowledgements were pushed"),
            })
            .collect();
        assert_eq!(ranges, [(1, 5, 6), (1, 8, 8), (2, 9, 10)]);
        assert!(!batch.urgent());
        batch.require_flush();
        assert!(batch.urgent());
    }

    #[test]
    fn pieces_keep_their_index_when_sealed() {
        let mut batch = Batch::default();
        let shared = batch.share_body(Bytes::from_static(b"shared"));
        let copied = batch.copy_body(b"copied");
        assert_eq!((shared.piece, copied.piece), (1, 0));
        assert_eq!(batch.content_bytes(), 12);
        batch.seal();
        assert_eq!(batch.content_bytes(), 12);
        let (_, pieces) = batch.into_parts();
        assert_eq!(&pieces[0][..], b"copied");
        assert_eq!(&pieces[1][..], b"shared");
    }
}
