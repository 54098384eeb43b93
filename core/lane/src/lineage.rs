//! Incarnations, by which a peer recognizes a copied or restored data directory.

use crate::wire_struct;
use alloc::vec::Vec;

/// Maximum incarnations that a broker remembers.
const MAX_INCARNATIONS: usize = 4096;

wire_struct! {
    /// The random *incarnations* of a broker, one for each run in which it talked to a peer.
    ///
    /// Two copies of a data directory draw different ones, so a peer that has seen one copy refuses
    /// the other.
    #[derive(Default)]
    pub struct Lineage {
        oldest_first: Vec<u64>,
    }
}

impl Lineage {
    /// Adds the incarnation of this run. It must be durable before a peer hears of it.
    pub fn begin(&mut self, incarnation: u64) {
        self.oldest_first.push(incarnation);

        let excess = self.oldest_first.len().saturating_sub(MAX_INCARNATIONS);
        self.oldest_first.drain(..excess);
    }

    /// Returns the latest incarnation, or 0 if there is none.
    pub fn current(&self) -> u64 {
        self.oldest_first.last().copied().unwrap_or(0)
    }

    /// Returns whether this broker is the one that was seen as `incarnation`, or a later run of it.
    pub fn descends_from(&self, incarnation: u64) -> bool {
        self.oldest_first.contains(&incarnation)
    }
}
