//! Keeps the totals of an empty, idle queue in a few bytes.

use super::Counts;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};

/// Dereferences to the counts. A shared borrow shows no totals while they are packed: read them
/// with [`PackedCounts::with_totals`]. A mutable borrow unpacks them.
#[derive(Debug)]
pub(crate) enum PackedCounts {
    Unpacked(Box<Counts>),
    /// For each total that is not zero: its index, its length, and its bytes in little-endian
    /// order.
    Packed(Box<[u8]>),
}

impl Default for PackedCounts {
    fn default() -> PackedCounts {
        PackedCounts::Packed(Box::default())
    }
}

impl PackedCounts {
    /// Replaces the counts by their packed totals, if the queue is empty.
    pub(crate) fn pack(&mut self) {
        let PackedCounts::Unpacked(counts) = self else {
            return;
        };
        if counts.live() != (0, 0) {
            return;
        }

        let mut bytes = Vec::new();
        for (index, total) in (0u8..).zip(counts.totals()) {
            if *total == 0 {
                continue;
            }
            let length = total.ilog2() as usize / 8 + 1;
            bytes.extend([index, length as u8]);
            bytes.extend(&total.to_le_bytes()[..length]);
        }
        *self = PackedCounts::Packed(bytes.as_slice().into());
    }

    /// Returns a copy of the counts that includes the totals, whether or not they are packed.
    pub(crate) fn with_totals(&self) -> Counts {
        let mut bytes = match self {
            PackedCounts::Unpacked(counts) => return (**counts).clone(),
            PackedCounts::Packed(bytes) if bytes.is_empty() => return Counts::EMPTY,
            PackedCounts::Packed(bytes) => &**bytes,
        };

        let mut counts = Counts::EMPTY;
        for (index, total) in (0u8..).zip(counts.totals()) {
            if let [next, length, rest @ ..] = bytes
                && *next == index
            {
                let (value, rest) = rest.split_at(usize::from(*length));
                let mut little_endian = [0; 8];
                little_endian[..value.len()].copy_from_slice(value);
                *total = u64::from_le_bytes(little_endian);
                bytes = rest;
            }
        }
        counts
    }

    #[cold]
    #[inline(never)]
    fn unpack(&mut self) {
        *self = PackedCounts::Unpacked(Box::new(self.with_totals()));
    }
}

impl Deref for PackedCounts {
    type Target = Counts;

    #[inline(always)]
    fn deref(&self) -> &Counts {
        match self {
            PackedCounts::Unpacked(counts) => counts,
            PackedCounts::Packed(_) => const { &Counts::EMPTY },
        }
    }
}

impl DerefMut for PackedCounts {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Counts {
        if let PackedCounts::Packed(_) = self {
            self.unpack();
        }
        match self {
            PackedCounts::Unpacked(counts) => counts,
            PackedCounts::Packed(_) => unreachable!("the counts were just unpacked"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::State;

    #[test]
    fn totals_of_any_size_survive_packing() {
        let values = [0, 1, 255, 256, 0, 0, 1 << 32, u64::MAX, 65_535];
        for skip in 0..values.len() {
            let mut counts = PackedCounts::default();
            counts
                .totals()
                .zip(values.into_iter().cycle().skip(skip))
                .for_each(|(total, value)| *total = value);
            let before = counts.clone();
            counts.pack();
            assert_eq!((&*counts, &counts.with_totals()), (&Counts::EMPTY, &before));
            assert_eq!(*counts.deref_mut(), before);
        }
    }

    #[test]
    fn a_queue_with_an_entry_stays_unpacked() {
        let mut counts = PackedCounts::default();
        counts.on_added(State::Available, 0);
        counts.pack();
        assert_eq!(counts.of(State::Available), 1);
    }
}
