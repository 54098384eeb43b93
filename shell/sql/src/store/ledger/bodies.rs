//! Decides whether content is stored in its message's row, or once in `body` for all messages that
//! share it.

use crate::store::block::{Block, Location};
use bytes::Bytes;
use packhorse_model::SortedMap;
use packhorse_store::{Body, Op, Stored, TxnOp};

/// Shorter content is cheaper to repeat than to share.
const SHARE_FROM_BYTES: u32 = 256;

/// Identifies content by its place in memory, because several pieces of a batch may be the same
/// buffer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Address {
    start: usize,
    length: u32,
}

pub(super) struct Bodies {
    /// Ids count down from -1. Those from 0 up belong to large messages.
    lowest_id: i64,
    /// The buffers of the current batch.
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

    /// Takes the batch's buffers, and finds the content that it uses more than once.
    pub(super) fn begin_batch(&mut self, ops: &[Op], pieces: Vec<Bytes>) {
        self.pieces = pieces;

        let mut addresses = Vec::new();
        for_each_content(ops, |content| {
            if let Stored::Body(body) = content
                && body.length >= SHARE_FROM_BYTES
            {
                addresses.push(self.address(body));
            }
        });

        addresses.sort_unstable();
        self.shared = addresses
            .chunk_by(|a, b| a == b)
            .filter(|uses| uses.len() > 1)
            .map(|uses| (uses[0], None))
            .collect();
    }

    pub(super) fn end_batch(&mut self) {
        self.pieces.clear();
    }

    fn address(&self, body: Body) -> Address {
        let piece = &self.pieces[body.piece as usize];
        Address {
            start: piece.as_ptr().addr() + body.offset as usize,
            length: body.length,
        }
    }

    fn bytes(&self, body: Body) -> Bytes {
        self.pieces[body.piece as usize]
            .slice(body.offset as usize..(body.offset + body.length) as usize)
    }

    /// Returns where a message's content goes: into its own row, or into `body` if it is shared or
    /// large.
    pub(super) fn locate(
        &mut self,
        content: Stored,
        is_retained: bool,
        block: &mut Block,
    ) -> Location {
        let is_shared = |body: Body| {
            (is_retained && body.length >= SHARE_FROM_BYTES)
                || self.shared.contains_key(&self.address(body))
        };

        match content {
            Stored::Body(body) if !is_shared(body) => Location::Inline(self.bytes(body)),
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

        let address = self.address(body);
        let shared = self.shared.get_mut(&address);
        if let Some(Some(id)) = shared {
            return (*id, body.length.into());
        }

        self.lowest_id -= 1;
        let id = self.lowest_id;
        if let Some(shared_id) = shared {
            *shared_id = Some(id);
        }

        block.add_body(id, Some(self.bytes(body)));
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
            Op::Commit(commit) => {
                for (_, part) in &commit.parts {
                    added(&part.ops).for_each(&mut visit);
                }
            }
            Op::Prepare(prepare) => {
                for (_, part, _) in &prepare.parts {
                    added(&part.ops).for_each(&mut visit);
                }
            }
            _ => {}
        }
    }
}
