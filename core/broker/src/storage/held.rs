//! Batches that are complete but for what other shards have yet to report, and the batches behind them.

use packhorse_store::{Batch, Op, Ticket};
use std::collections::VecDeque;

/// A batch takes its ticket at the end of its turn, and reaches the store when no earlier one is held.
#[derive(Default)]
pub(super) struct HeldBatches {
    /// The reports that the batch of this turn awaits.
    awaited: usize,
    /// In the order of their tickets, each with the reports that it awaits.
    batches: VecDeque<(Ticket, Batch, usize)>,
    bytes: u64,
}

impl HeldBatches {
    /// Makes the batch of this turn wait for one more report.
    pub(super) fn hold(&mut self) {
        self.awaited += 1;
    }

    /// Takes in the batch of this turn. Returns it if it can be submitted at once.
    #[inline]
    pub(super) fn pass(&mut self, ticket: Ticket, batch: Batch) -> Option<Batch> {
        if self.awaited == 0 && self.batches.is_empty() {
            return Some(batch);
        }
        self.bytes += batch.content_bytes() as u64;
        self.batches
            .push_back((ticket, batch, std::mem::take(&mut self.awaited)));
        None
    }

    /// Counts a report, and lends the operations that it completes.
    pub(super) fn complete(&mut self, ticket: Ticket) -> &mut [Op] {
        let first = self.batches.front().expect("a batch is held").0;
        let (_, batch, awaited) = &mut self.batches[(ticket.0 - first.0) as usize];
        *awaited -= 1;
        batch.ops_mut()
    }

    pub(super) fn has_complete(&self) -> bool {
        self.batches
            .front()
            .is_some_and(|(.., awaited)| *awaited == 0)
    }

    #[inline]
    pub(super) fn pop_complete(&mut self) -> Option<(Ticket, Batch)> {
        let (ticket, batch, _) = self.batches.pop_front_if(|(.., awaited)| *awaited == 0)?;
        self.bytes -= batch.content_bytes() as u64;
        Some((ticket, batch))
    }

    /// Returns the size of the bodies in all these batches.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}
