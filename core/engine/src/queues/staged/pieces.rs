//! The bodies of the messages that a transaction adds to one queue.
//!
//! Bodies are packed into buffers called *pieces*. The queue refers to a body by its offset and the
//! number of its piece. Piece numbers ascend over the life of the part. This module knows nothing
//! of queues, transactions or the body cache.

use crate::mail::Payload;
use bytes::Bytes;
use packhorse_model::{Content, Head, Resident};
use packhorse_store::{Batch, Body, Stored, TxnOp};

/// A body of at least this size that arrived in several frames becomes a piece of its own instead
/// of being copied.
const SHARE_FROM_BYTES: usize = 64 << 10;

/// Maximum capacity of a piece that holds several bodies. It equals the amount that is written
/// ahead at once.
const MAX_CAPACITY: usize = 1 << 20;

/// Minimum capacity of a piece that is not the first of its kind.
const MIN_CAPACITY: usize = 4 << 10;

/// The kind of the messages whose bodies a piece holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The messages survive a crash, so the store gets their bodies.
    Persistent,
    /// The piece is the only copy of the bodies.
    Volatile,
}

impl Kind {
    pub(super) fn of(head: &Head) -> Kind {
        if head.persistent() {
            Kind::Persistent
        } else {
            Kind::Volatile
        }
    }
}

/// The bytes of a piece.
#[derive(Debug)]
pub(super) enum Bodies {
    /// Further bodies may be appended within the capacity, so the buffer is never reallocated.
    Growing(Vec<u8>),
    /// Nothing more is appended.
    Sealed(Bytes),
}

impl Bodies {
    fn len(&self) -> usize {
        match self {
            Bodies::Growing(bytes) => bytes.len(),
            Bodies::Sealed(bytes) => bytes.len(),
        }
    }

    pub(super) fn into_bytes(self) -> Bytes {
        match self {
            Bodies::Growing(mut bytes) => {
                if bytes.len() < bytes.capacity() / 2 {
                    bytes.shrink_to_fit();
                }
                Bytes::from(bytes)
            }
            Bodies::Sealed(bytes) => bytes,
        }
    }
}

#[derive(Debug)]
pub(super) struct Piece {
    number: u64,
    pub(super) kind: Kind,
    pub(super) bytes: Bodies,
    /// The number of its bodies that have not been written ahead.
    unwritten: u32,
    /// For a volatile piece, each message's priority level and its index among the messages of the
    /// part.
    pub(super) adds: Vec<(u8, u32)>,
}

impl Piece {
    /// Closes the piece to further bodies, and returns a shared handle to its bytes.
    fn seal(&mut self) -> Bytes {
        let bytes = std::mem::replace(&mut self.bytes, Bodies::Growing(Vec::new())).into_bytes();
        self.bytes = Bodies::Sealed(bytes.clone());
        bytes
    }
}

/// The pieces of one part.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    /// Sorted by number.
    pieces: Vec<Piece>,
    last_number: u64,
    /// Messages added so far.
    adds: u32,
    /// The total length of the pieces.
    bytes: u64,
}

impl Pieces {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Stores the body of the next message. Returns the content by which the queue refers to it.
    pub(super) fn add(&mut self, level: u8, kind: Kind, payload: &Payload<'_>) -> Content {
        let index = self.adds;
        self.adds += 1;

        let content = match *payload {
            Payload::Large { id, length } => return Content::Large { id, length },
            Payload::Slice(bytes) => self.copy(kind, bytes),
            Payload::Shared(ref bytes) if bytes.len() < SHARE_FROM_BYTES => self.copy(kind, bytes),
            Payload::Shared(ref bytes) => {
                let length = bytes.len() as u32;
                let piece = self.open(kind, Bodies::Sealed(bytes.clone()));
                piece.unwritten = 1;
                Resident {
                    buffer: piece.number,
                    offset: 0,
                    length,
                }
            }
        };

        self.bytes += u64::from(content.length);
        if kind == Kind::Volatile
            && let Some(piece) = self.find(content.buffer)
        {
            piece.adds.push((level, index));
        }
        Content::Body(content)
    }

    /// Appends a body to the last piece of its kind, or to a new piece if it does not fit there.
    fn copy(&mut self, kind: Kind, bytes: &[u8]) -> Resident {
        // Piece numbers must ascend over the bodies of one kind, so only the last piece of that
        // kind can grow.
        let last = self.pieces.iter().rposition(|piece| piece.kind == kind);
        let fits = |bodies: &Bodies| match bodies {
            Bodies::Growing(buffer) => buffer.capacity() - buffer.len() >= bytes.len(),
            Bodies::Sealed(_) => false,
        };
        let piece = match last {
            Some(at) if fits(&self.pieces[at].bytes) => &mut self.pieces[at],
            last => {
                // The first piece fits exactly one body, because many transactions have no more.
                // Each later piece is twice as large as the previous one.
                let previous = last.map(|at| self.pieces[at].bytes.len());
                let capacity =
                    previous.map_or(0, |length| (2 * length).clamp(MIN_CAPACITY, MAX_CAPACITY));
                self.open(
                    kind,
                    Bodies::Growing(Vec::with_capacity(capacity.max(bytes.len()))),
                )
            }
        };

        piece.unwritten += 1;
        let Bodies::Growing(buffer) = &mut piece.bytes else {
            unreachable!("the piece can grow")
        };
        let offset = buffer.len() as u32;
        buffer.extend_from_slice(bytes);
        Resident {
            buffer: piece.number,
            offset,
            length: bytes.len() as u32,
        }
    }

    fn open(&mut self, kind: Kind, bytes: Bodies) -> &mut Piece {
        self.last_number += 1;
        self.pieces.push(Piece {
            number: self.last_number,
            kind,
            bytes,
            unwritten: 0,
            adds: Vec::new(),
        });
        self.pieces.last_mut().expect("a piece was just pushed")
    }

    fn find(&mut self, number: u64) -> Option<&mut Piece> {
        let at = self
            .pieces
            .binary_search_by_key(&number, |piece| piece.number)
            .ok()?;
        self.pieces.get_mut(at)
    }

    /// Undoes the latest [`Pieces::add`].
    pub(super) fn remove_last(&mut self, kind: Kind, content: Content) {
        self.adds -= 1;
        let Content::Body(body) = content else { return };
        let Ok(at) = self
            .pieces
            .binary_search_by_key(&body.buffer, |piece| piece.number)
        else {
            return;
        };

        let piece = &mut self.pieces[at];
        if let Bodies::Growing(buffer) = &mut piece.bytes {
            buffer.truncate(body.offset as usize);
        }
        if kind == Kind::Volatile {
            piece.adds.pop();
        }

        piece.unwritten -= 1;
        self.bytes -= u64::from(body.length);
        if piece.unwritten == 0 {
            self.pieces.remove(at);
        }
    }

    /// Returns shared handles to the pieces that `ops` refer to, and renumbers the references to
    /// index that list.
    pub(super) fn share(&mut self, ops: &mut [TxnOp]) -> Vec<Bytes> {
        let mut shared: Vec<Bytes> = Vec::new();
        let mut last = None;
        for body in bodies(ops) {
            let number = u64::from(body.piece);
            if last != Some(number) {
                let piece = self
                    .find(number)
                    .expect("the queue refers only to existing pieces");
                shared.push(piece.seal());
                last = Some(number);
            }
            body.piece = shared.len() as u32 - 1;
        }
        shared
    }

    /// Adds the pieces that `ops` use to the batch, and drops those whose bodies are now all
    /// written.
    pub(super) fn hand_over(&mut self, ops: &mut [TxnOp], batch: &mut Batch) {
        // The bodies of one piece are adjacent. Remember the previous piece's number and its index
        // in the batch, so that each piece is added once.
        let mut last = None;
        for body in bodies(ops) {
            let number = u64::from(body.piece);
            let piece = self
                .find(number)
                .expect("the queue refers only to existing pieces");
            piece.unwritten -= 1;
            body.piece = match last {
                Some((previous, index)) if previous == number => index,
                _ => batch.share_piece(piece.seal()),
            };
            last = Some((number, body.piece));
        }

        let written = self.pieces.extract_if(.., |piece| piece.unwritten == 0);
        self.bytes -= written.map(|piece| piece.bytes.len() as u64).sum::<u64>();
    }

    /// Removes and returns the pieces of persistent messages.
    pub(super) fn take_persistent(&mut self) -> Vec<Piece> {
        let taken: Vec<Piece> = self
            .pieces
            .extract_if(.., |piece| piece.kind == Kind::Persistent)
            .collect();
        self.bytes -= taken
            .iter()
            .map(|piece| piece.bytes.len() as u64)
            .sum::<u64>();
        taken
    }

    pub(super) fn take_all(self) -> Vec<Piece> {
        self.pieces
    }
}

/// Returns the bodies that `ops` refer to. Within a part, they are ordered by piece.
fn bodies(ops: &mut [TxnOp]) -> impl Iterator<Item = &mut Body> {
    ops.iter_mut().filter_map(|op| match op {
        TxnOp::Enqueue {
            content: Stored::Body(body),
            ..
        } => Some(body),
        TxnOp::Enqueue { .. }
        | TxnOp::Acknowledge { .. }
        | TxnOp::Number { .. }
        | TxnOp::DuplicateId(_) => None,
    })
}
