//! The names that earlier releases have for items of this crate.

use crate::{Capacity, Interleaving, Limit, Queue};
use packhorse_model::Sequence;

/// See [`EarlierDeliveries`](crate::EarlierDeliveries).
#[deprecated(note = "use `EarlierDeliveries`")]
pub type Past = crate::EarlierDeliveries;

impl Capacity {
    /// See [`Self::exceeds_hard_limit`].
    #[deprecated(note = "use `exceeds_hard_limit`")]
    pub fn exceeds_ceiling(&self, length: u64) -> Option<Limit> {
        self.exceeds_hard_limit(length)
    }

    /// See [`Self::free_below_hard_limit`].
    #[deprecated(note = "use `free_below_hard_limit`")]
    pub fn free_below_ceiling(&self) -> (Option<u64>, Option<u64>) {
        self.free_below_hard_limit()
    }
}

impl Interleaving<'_> {
    /// See [`Self::extra_demand`].
    #[deprecated(note = "use `extra_demand`")]
    pub fn appetite(queue: &Queue, selector: &str) -> u64 {
        Self::extra_demand(queue, selector)
    }
}

impl Queue {
    /// See [`Self::exceeds_hard_limit`].
    #[deprecated(note = "use `exceeds_hard_limit`")]
    pub fn exceeds_ceiling(&self, length: u64) -> Option<Limit> {
        self.exceeds_hard_limit(length)
    }

    /// See [`Self::free_below_hard_limit`].
    #[deprecated(note = "use `free_below_hard_limit`")]
    pub fn free_below_ceiling(&self) -> (Option<u64>, Option<u64>) {
        self.free_below_hard_limit()
    }

    /// See [`Self::dead_letter_queue_full`].
    #[deprecated(note = "use `dead_letter_queue_full`")]
    pub fn jammed(&self) -> bool {
        self.dead_letter_queue_full()
    }

    /// See [`Self::is_relocating`].
    #[deprecated(note = "use `is_relocating`")]
    pub fn is_doomed(&self, sequence: Sequence) -> bool {
        self.is_relocating(sequence)
    }
}
