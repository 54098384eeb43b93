//! Batches that wait for sequence numbers from other shards, and the later batches that must not
//! overtake them.

use packhorse_store::{Batch, Op, Ticket};
use std::collections::VecDeque;

struct HeldBatch {
    ticket: Ticket,
    batch: Batch,
    /// The number of reports that the batch still awaits.
    awaited: usize,
}

/// A batch takes its ticket at the end of its turn, and reaches the store when no earlier one is
/// held.
#[derive(Default)]
pub(super) struct HeldBatches {
    /// The reports that the batch of this turn awaits.
    awaited: usize,
    /// Ordered by ticket, without gaps.
    batches: VecDeque<HeldBatch>,
    bytes: u64,
}

impl HeldBatches {
    /// Makes the batch of this turn wait for one more report.
    pub(super) fn hold(&mut self) {
        self.awaited += 1;
    }

    /// Returns whether neither the batch of this turn nor an earlier one is held.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.awaited == 0 && self.batches.is_empty()
    }

    /// Takes in the batch of this turn. Returns it if it can be submitted at once.
    #[inline]
    pub(super) fn pass(&mut self, ticket: Ticket, batch: Batch) -> Option<Batch> {
        if self.is_empty() {
            return Some(batch);
        }

        self.bytes += batch.content_bytes() as u64;
        self.batches.push_back(HeldBatch {
            ticket,
            batch,
            awaited: std::mem::take(&mut self.awaited),
        });
        None
    }

    /// Records that one of the reports for the held batch `ticket` has arrived. Returns the batch's
    /// operations, so that the caller can fill in the reported sequence numbers.
    pub(super) fn complete(&mut self, ticket: Ticket) -> &mut [Op] {
        let first = self.batches.front().expect("a batch is held").ticket;
        let held = &mut self.batches[(ticket.0 - first.0) as usize];
        held.awaited -= 1;
        held.batch.ops_mut()
    }

    pub(super) fn has_complete(&self) -> bool {
        self.batches.front().is_some_and(|held| held.awaited == 0)
    }

    #[inline]
    pub(super) fn pop_complete(&mut self) -> Option<(Ticket, Batch)> {
        let HeldBatch { ticket, batch, .. } =
            self.batches.pop_front_if(|held| held.awaited == 0)?;
        self.bytes -= batch.content_bytes() as u64;
        Some((ticket, batch))
    }

    /// Returns the size of the bodies in all these batches.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}
