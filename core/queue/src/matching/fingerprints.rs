//! The part of an index that covers paged entries.
//!
//! A *fingerprint* is a few bits of an entry's value, stored with its position in four bytes.
//! Beyond a budget, an entry gets only one bit, and is a candidate for every value. Either way
//! there are false positives, so a search still evaluates its selector on each candidate.

use super::Digest;
use super::cursor::Position;
use crate::paging::{Bitmap, SPAN};
use alloc::vec::Vec;
use packhorse_model::SortedMap;

/// The entries of one level in [`SPAN`] sequence numbers.
#[derive(Debug, Default)]
struct Block {
    /// The offsets of the paged entries in the block.
    members: Bitmap,
    /// One past the highest offset that was ever a member.
    end: u64,
    /// The sorted fingerprints, which stay when a member is removed. Empty for a block beyond the
    /// budget, in which every member is a candidate.
    keys: Vec<u32>,
}

/// Returns an entry's fingerprint. Its high bits come from the value, and its low bits are the
/// offset in the block. So the fingerprints of one value sort together, in queue order.
fn key(value: Digest, offset: u64) -> u32 {
    (value.0.wrapping_mul(SPAN) + offset) as u32
}

/// Returns the index of the first key that is not below `key`. Keys are spread evenly, so it is
/// near the proportional position, and a search from there touches fewer cache lines than one from
/// the middle.
fn lower_bound(keys: &[u32], key: u32) -> usize {
    let guess = ((u64::from(key) * keys.len() as u64) >> u32::BITS) as usize;
    let mut radius = 8;
    loop {
        let start = guess.saturating_sub(radius);
        let end = keys.len().min(guess + radius);
        let at = start + keys[start..end].partition_point(|other| *other < key);
        // A result at the edge of the window may really lie outside it.
        if (at > start || start == 0) && (at < end || end == keys.len()) {
            return at;
        }
        radius *= 4;
    }
}

/// Returns the start of a position's block, and its offset there.
fn split(position: Position) -> (Position, u64) {
    (
        Position::new(position.level(), position.sequence() / SPAN * SPAN),
        position.sequence() % SPAN,
    )
}

/// One step of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Candidate(Position),
    /// There is no candidate before this position.
    Skip(Position),
}

impl Probe {
    pub(super) fn position(self) -> Position {
        let (Probe::Candidate(position) | Probe::Skip(position)) = self;
        position
    }
}

#[derive(Debug, Default)]
pub(super) struct Fingerprints {
    blocks: SortedMap<Position, Block>,
    keys: u64,
}

impl Fingerprints {
    /// Adds a paged entry. A new block gets fingerprints only while there are fewer than
    /// `max_keys`.
    pub(super) fn insert(&mut self, position: Position, value: Digest, max_keys: u64) {
        let (start, offset) = split(position);
        let block = self.blocks.entry(start).or_default();

        let is_new_block = block.end == 0;
        let has_keys = if is_new_block {
            self.keys < max_keys
        } else {
            !block.keys.is_empty()
        };
        if has_keys && let Err(at) = block.keys.binary_search(&key(value, offset)) {
            block.keys.insert(at, key(value, offset));
            self.keys += 1;
        }

        block.members.insert(offset);
        block.end = block.end.max(offset + 1);
    }

    pub(super) fn remove(&mut self, position: Position) {
        let (start, offset) = split(position);
        let Some(block) = self.blocks.get_mut(&start) else {
            return;
        };

        block.members.remove(offset);
        if block.members.is_empty() {
            self.keys -= block.keys.len() as u64;
            self.blocks.remove(&start);
        }
    }

    /// Looks for `value` in the first block that reaches `from`.
    pub(super) fn probe(&self, value: Digest, from: Position) -> Option<Probe> {
        let (first, offset) = split(from);
        let (start, block) = self
            .blocks
            .range(first..)
            .find(|(start, block)| **start > first || block.end > offset)?;
        let offset = if *start == first { offset } else { 0 };

        let found = if block.keys.is_empty() {
            // The block has no fingerprints, so every member is a candidate.
            block.members.first_from(offset)
        } else {
            let keys = &block.keys[lower_bound(&block.keys, key(value, offset))..];
            let same_value = keys
                .iter()
                .take_while(|other| **other <= key(value, SPAN - 1));
            same_value
                .map(|key| u64::from(*key) % SPAN)
                .find(|offset| block.members.contains(*offset))
        };

        let at = |offset| Position::new(start.level(), start.sequence() + offset);
        match found {
            Some(offset) => Some(Probe::Candidate(at(offset))),
            None => Some(Probe::Skip(at(block.end))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn lower_bound_is_exact_for_any_spread(mut keys in prop::collection::vec(any::<u32>(), 0..300), shift in 0..32, key: u32) {
            keys.iter_mut().for_each(|key| *key >>= shift);
            keys.sort_unstable();
            for key in keys.iter().copied().chain([key, 0, u32::MAX]) {
                prop_assert_eq!(lower_bound(&keys, key), keys.partition_point(|other| *other < key));
            }
        }
    }

    #[test]
    fn lookups_are_exact_within_the_budget_and_complete_beyond_it() {
        let mut index = Fingerprints::default();
        let at = |sequence| Position::new(4, sequence);
        (0..2 * SPAN).for_each(|n| index.insert(at(n), (n % 500, 0), SPAN));
        index.remove(at(507));
        let probes = [0, 8, 1_008, SPAN].map(|from| index.probe((7, 0), at(from)).unwrap());
        assert_eq!(
            probes,
            [
                Probe::Candidate(at(7)),
                Probe::Candidate(at(1_007)),
                Probe::Skip(at(SPAN)),
                Probe::Candidate(at(SPAN))
            ]
        );
        assert_eq!(index.keys, SPAN);
        (0..2 * SPAN).for_each(|n| index.remove(at(n)));
        assert_eq!((index.keys, index.probe((7, 0), at(0))), (0, None));
    }
}
