//! Spreads the chunks of large messages over blocks, so that they delay other confirms only a
//! little.

use super::block::Block;
use super::shared::Completion;
use packhorse_model::{LargeId, ShardId, SortedMap};
use packhorse_store::{Event, LargeOp};
use std::collections::VecDeque;

const BYTES_PER_BLOCK: usize = 1 << 20;
/// A read fetches whole rows in order to verify them.
const BYTES_PER_ROW: usize = 128 << 10;

#[derive(Default)]
pub(super) struct Uploads {
    waiting: VecDeque<(ShardId, LargeOp)>,
    /// The length so far of each incomplete body.
    lengths: SortedMap<LargeId, u64>,
}

impl Uploads {
    pub(super) fn push(&mut self, shard: ShardId, op: LargeOp) {
        self.waiting.push_back((shard, op));
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Adds as many steps to a block as fit. Returns the bytes added.
    pub(super) fn write(&mut self, block: &mut Block, completion: &mut Completion) -> u64 {
        let mut added = 0;
        while let Some((shard, op)) = self.waiting.front_mut() {
            // A chunk stays at the front until all its bytes have become rows.
            if let LargeOp::Chunk { id, bytes } = op
                && !bytes.is_empty()
                && let Some(length) = self.lengths.get_mut(id)
            {
                let size = bytes.len().min(BYTES_PER_ROW);
                if added + size > BYTES_PER_BLOCK {
                    break;
                }

                block.add_chunk(id.0 as i64, *length, bytes.split_to(size));
                *length += size as u64;
                added += size;
                continue;
            }

            let event = match *op {
                LargeOp::Begin { id } => {
                    self.lengths.insert(id, 0);
                    block.add_body(id.0 as i64, None);
                    None
                }
                LargeOp::Chunk { id, .. } => self
                    .lengths
                    .get(&id)
                    .map(|&written| Event::LargeWritten { id, written }),
                LargeOp::End { id } => self
                    .lengths
                    .remove(&id)
                    .map(|length| Event::LargeSynced { id, length }),
                LargeOp::Abort { id } => {
                    self.lengths.remove(&id);
                    block.more.released.push(id.0 as i64);
                    None
                }
            };

            if let Some(event) = event {
                completion.events.push((*shard, event));
            }
            completion.requests += 1;
            self.waiting.pop_front();
        }
        added as u64
    }
}
