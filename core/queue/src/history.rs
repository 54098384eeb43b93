//! The data that most waiting entries do not need: delivery counts, the overlay, and the current
//! delivery.
//!
//! Histories are kept in chunks and reused, so that a steady flow allocates nothing. Their indexes
//! start at 1. The deliveries of each consumer form a linked list, oldest first.

use crate::entry::Transition;
use crate::footprint::Empty;
use crate::suspects::Doubt;
use alloc::boxed::Box;
use alloc::vec::Vec;
use packhorse_model::{Overlay, Sequence};
use packhorse_store::after_interruption;

/// Histories per chunk.
const CHUNK: usize = 1 << 10;
/// A table of more chunks is released when its last history is removed; a smaller one is kept for
/// reuse.
const CHUNKS_KEPT: usize = 16;

/// The index that stands for no history.
pub(crate) const NONE: u32 = 0;
/// The index that stands for no consumer.
pub(crate) const NOBODY: u32 = u32::MAX;

/// The delivery counts, the overlay and the current delivery of one entry.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) sequence: Sequence,
    /// The number of earlier deliveries, as consumers see it.
    pub(crate) deliveries: u32,
    /// The failed deliveries, which count toward the delivery limit.
    pub(crate) attempts: u32,
    /// The [`crate::DeliveryKey::epoch`] of the entry's latest delivery.
    pub(crate) epoch: u32,
    /// Index of the consumer that holds the entry, or [`NOBODY`].
    pub(crate) consumer: u32,
    /// When that consumer got it, in milliseconds of broker time.
    pub(crate) acquired_ms: u64,
    /// `previous` and `next` link the deliveries of one consumer's [`Chain`].
    previous: u32,
    next: u32,
    pub(crate) level: u8,
    pub(crate) doubt: Doubt,
    /// For a suspect, the consecutive broker crashes right after its delivery.
    pub(crate) crashes: u8,
    /// For a suspect, the broker crashes after it had passed its isolation period.
    pub(crate) passed: u8,
    /// For a suspect, when its mark became durable, in wrapping seconds.
    pub(crate) marked_s: u16,
    /// A delivery has failed, so the redelivery delay starts when the entry is ready again. For a
    /// consumer that retains the entry, that can be much later.
    pub(crate) owes_backoff: bool,
    /// The lost consumers that have used no attempt, since the last failure that has used one.
    pub(crate) free_losses: u8,
    /// The consecutive rejections that were not obeyed, because the broker was refusing sends.
    pub(crate) excused_rejections: u8,
    /// The reported failures that have used no attempt for that reason, since the last that has used one.
    pub(crate) excused_failures: u8,
    pub(crate) overlay: Option<Box<Overlay>>,
}

impl History {
    /// Returns whether the consumer may have failed on this delivery because a send was refused.
    pub(crate) fn is_excused(&self, refusal_ends_ms: u64) -> bool {
        self.acquired_ms < refusal_ends_ms
    }

    /// Counts the end of a delivery. The broker has survived it, so the entry is no longer a
    /// suspect.
    pub(crate) fn count(&mut self, transition: &Transition) {
        let is_interruption = transition.deliveries == 1 && transition.attempts == 0;
        self.deliveries = if is_interruption {
            after_interruption(self.deliveries, self.attempts)
        } else {
            self.deliveries.saturating_add(transition.deliveries)
        };
        self.attempts = self.attempts.saturating_add(transition.attempts);

        self.doubt = Doubt::No;
        self.crashes = 0;
        self.passed = 0;
    }

    /// Returns whether the history differs from that of an entry that was never delivered.
    pub(crate) fn is_needed(&self) -> bool {
        self.deliveries != 0
            || self.attempts != 0
            || self.overlay.is_some()
            || self.doubt != Doubt::No
    }
}

/// A chain of deliveries, oldest first.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Chain {
    pub(crate) first: u32,
    last: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Histories {
    chunks: Vec<Vec<History>>,
    /// The head of the free list, which is linked by `next`.
    free: u32,
    live: usize,
}

impl Empty for Histories {
    const EMPTY: &'static Histories = &Histories {
        chunks: Vec::new(),
        free: 0,
        live: 0,
    };
}

impl Histories {
    /// Creates a history without a consumer, and returns its index.
    #[inline(always)]
    pub(crate) fn add(&mut self, level: u8, sequence: Sequence) -> u32 {
        self.live += 1;
        if self.free == NONE {
            self.grow();
        }

        let index = self.free;
        let fresh = History {
            sequence,
            level,
            consumer: NOBODY,
            ..History::default()
        };
        let reused = core::mem::replace(self.get_mut(index), fresh);
        self.free = reused.next;
        index
    }

    /// Puts a new history on the empty free list.
    #[cold]
    fn grow(&mut self) {
        if self.chunks.last().is_none_or(|chunk| chunk.len() == CHUNK) {
            // The first chunk grows on demand, because most queues need few histories.
            let capacity = if self.chunks.is_empty() { 0 } else { CHUNK };
            self.chunks.push(Vec::with_capacity(capacity));
        }

        let chunk = self.chunks.len() - 1;
        self.chunks[chunk].push(History::default());

        // Indexes start at 1, so the new history's index is the total number of histories.
        self.free = (chunk * CHUNK + self.chunks[chunk].len()) as u32;
    }

    /// Frees a history that is in no chain, and returns its overlay.
    #[inline(always)]
    pub(crate) fn remove(&mut self, index: u32) -> Option<Box<Overlay>> {
        let free = self.free;
        let history = self.get_mut(index);
        debug_assert_eq!(
            (history.previous, history.next),
            (NONE, NONE),
            "a freed history is in no chain"
        );

        let overlay = history.overlay.take();
        history.consumer = NOBODY;
        history.next = free;
        self.free = index;
        self.live -= 1;

        if self.live == 0 && self.chunks.len() > CHUNKS_KEPT {
            self.release_memory();
        }
        overlay
    }

    #[cold]
    fn release_memory(&mut self) {
        *self = Histories::default();
    }

    pub(crate) fn get(&self, index: u32) -> &History {
        let at = index as usize - 1;
        &self.chunks[at / CHUNK][at % CHUNK]
    }

    pub(crate) fn get_mut(&mut self, index: u32) -> &mut History {
        let at = index as usize - 1;
        &mut self.chunks[at / CHUNK][at % CHUNK]
    }

    /// Returns the number of histories in use.
    pub(crate) fn len(&self) -> usize {
        self.live
    }

    /// Appends a history to a chain, and returns it.
    #[inline(always)]
    pub(crate) fn link(&mut self, chain: &mut Chain, index: u32) -> &mut History {
        let last = chain.last;
        if last == NONE {
            chain.first = index;
        } else {
            self.get_mut(last).next = index;
        }
        chain.last = index;

        let history = self.get_mut(index);
        history.previous = last;
        history
    }

    /// Removes a history from its chain.
    #[inline(always)]
    pub(crate) fn unlink(&mut self, chain: &mut Chain, index: u32) {
        let history = self.get_mut(index);
        let previous = history.previous;
        let next = history.next;
        history.previous = NONE;
        history.next = NONE;

        if previous == NONE {
            chain.first = next;
        } else {
            self.get_mut(previous).next = next;
        }

        if next == NONE {
            chain.last = previous;
        } else {
            self.get_mut(next).previous = previous;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chained(all: &Histories, chain: &Chain) -> Vec<u32> {
        let mut out = Vec::new();
        let mut at = chain.first;
        while at != NONE {
            out.push(at);
            at = all.get(at).next;
        }
        out
    }

    #[test]
    fn chains_keep_order_and_freed_places_are_used_again() {
        let mut all = Histories::default();
        let mut chain = Chain::default();
        let indexes: Vec<u32> = (0..3000).map(|n| all.add(4, n)).collect();
        for &index in &indexes {
            all.link(&mut chain, index);
        }
        for &index in indexes.iter().filter(|i| *i % 3 != 0) {
            all.unlink(&mut chain, index);
            all.remove(index);
        }
        let left: Vec<u32> = indexes.iter().copied().filter(|i| i % 3 == 0).collect();
        assert_eq!(chained(&all, &chain), left);
        assert_eq!(all.len(), left.len());
        let again = all.add(4, 7);
        assert!(
            again % 3 != 0 && again <= 3000,
            "a freed place is used first"
        );
        assert_eq!(all.get(again).sequence, 7);
        for index in left {
            all.unlink(&mut chain, index);
        }
        assert_eq!((chain.first, chain.last), (NONE, NONE));
    }

    #[test]
    fn the_memory_of_a_burst_is_released() {
        let mut histories = Histories::default();
        let all: Vec<u32> = (0..20_000)
            .map(|sequence| histories.add(4, sequence))
            .collect();
        all.into_iter()
            .for_each(|index| drop(histories.remove(index)));
        let index = histories.add(4, 7);
        assert_eq!(
            (histories.chunks.len(), histories.get(index).sequence),
            (1, 7)
        );
    }
}
