//! Decides whether content is stored in its message's row, or once in `body` for all messages that share it.

use crate::store::block::{Block, Location};
use bytes::Bytes;
use packhorse_model::SortedMap;
use packhorse_store::{Body, Op, Stored, TxnOp};

/// Shorter content is cheaper to repeat than to share.
const SHARE_FROM_BYTES: u32 = 256;

/// Identifies content by its place in memory, because several pieces of a batch may be the same buffer.
type Address = (usize, u32);

pub(super) struct Bodies {
    /// Ids count down from -1. Those from 0 up belong to large messages.
    lowest_id: i64,
    pieces: Vec<Bytes>,
    /// Content that the batch uses more than once, with its id once it is stored.
    shared: SortedMap<Address, Option<i64>>,
}

impl Bodies {
    pub(super) fn new(lowest_id: i64) -> Bodies {
        Bodies {
            lowest_id,
            pieces: Vec::new(),
            shared: SortedMap::new(),
        }
    }

    pub(super) fn begin_batch(&mut self, ops: &[Op], pieces: Vec<Bytes>) {
        self.pieces = pieces;
        let mut addresses = Vec::new();
        for_each_content(ops, |content| match content {
            Stored::Body(body) if body.length >= SHARE_FROM_BYTES => {
                addresses.push(self.address(body))
            }
            _ => {}
        });
        addresses.sort_unstable();
        self.shared = addresses
            .chunk_by(|a, b| a == b)
            .filter_map(|uses| Some((*uses.get(1)?, None)))
            .collect();
    }

    pub(super) fn end_batch(&mut self) {
        self.pieces.clear();
    }

    fn address(&self, body: Body) -> Address {
        (
            self.pieces[body.piece as usize].as_ptr().addr() + body.offset as usize,
            body.length,
        )
    }

    fn bytes(&self, body: Body) -> Bytes {
        self.pieces[body.piece as usize]
            .slice(body.offset as usize..(body.offset + body.length) as usize)
    }

    pub(super) fn locate(&mut self, content: Stored, block: &mut Block) -> Location {
        match content {
            Stored::Body(body) if !self.shared.contains_key(&self.address(body)) => {
                Location::Inline(self.bytes(body))
            }
            _ => {
                let (id, length) = self.store(content, block);
                Location::Body { id, length }
            }
        }
    }

    /// Puts content into `body` unless it is there. Returns its id and length.
    pub(super) fn store(&mut self, content: Stored, block: &mut Block) -> (i64, u64) {
        let body = match content {
            Stored::Body(body) => body,
            Stored::Large { id, length } => return (id.0 as i64, length),
        };
        let (address, bytes) = (self.address(body), self.bytes(body));
        let id = *self
            .shared
            .get_mut(&address)
            .unwrap_or(&mut None)
            .get_or_insert_with(|| {
                self.lowest_id -= 1;
                block.add_body(self.lowest_id, Some(bytes));
                self.lowest_id
            });
        (id, body.length.into())
    }
}

/// Releases the content of a message whose queue is gone.
pub(super) fn discard(content: Stored, block: &mut Block) {
    if let Stored::Large { id, .. } = content {
        block.more.released.push(id.0 as i64);
    }
}

/// The contents that a transaction's operations add.
pub(super) fn added(ops: &[TxnOp]) -> impl Iterator<Item = Stored> {
    ops.iter().filter_map(|op| {
        if let TxnOp::Enqueue { content, .. } = op {
            Some(*content)
        } else {
            None
        }
    })
}

fn for_each_content(ops: &[Op], mut visit: impl FnMut(Stored)) {
    for op in ops {
        match op {
            Op::Enqueue { content, .. } | Op::Reinsert { content, .. } => visit(*content),
            Op::TxOps(ahead) => added(&ahead.ops).for_each(&mut visit),
            Op::Commit(commit) => commit
                .parts
                .iter()
                .flat_map(|part| added(&part.1.ops))
                .for_each(&mut visit),
            Op::Prepare(prepare) => prepare
                .parts
                .iter()
                .flat_map(|part| added(&part.1.ops))
                .for_each(&mut visit),
            _ => {}
        }
    }
}
