//! Delivery-tags, and an index of those in use that detects duplicates.
//!
//! The index is a hash set with a secret seed, so that a peer cannot choose tags that collide. It
//! stores only hashes: the tags are stored with their deliveries, and the caller compares them.

use alloc::vec;
use alloc::vec::Vec;

use super::serial::Serial;

/// The maximum length of a delivery-tag.
///
//= amqp10 2.8.7
pub(crate) const TAG_MAX: usize = 32;

/// A delivery-tag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tag {
    /// The bytes, padded with zeros. Whole words are copied without a call to `memcpy`.
    words: [[u8; 8]; TAG_MAX / 8],
    len: u8,
}

impl Tag {
    /// Copies a tag of at most [`TAG_MAX`] bytes.
    #[inline(always)]
    pub(crate) fn new(given: &[u8]) -> Self {
        Self {
            words: [
                word_at(given, 0),
                word_at(given, 8),
                word_at(given, 16),
                word_at(given, 24),
            ],
            len: given.len() as u8,
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.words.as_flattened()[..usize::from(self.len)]
    }
}

/// Returns the eight bytes at `offset`, padded with zeros.
#[inline(always)]
fn word_at(bytes: &[u8], offset: usize) -> [u8; 8] {
    let rest = bytes.get(offset..).unwrap_or_default();
    if let Some(word) = rest.first_chunk() {
        return *word;
    }

    let mut word = 0;
    for byte in rest.iter().rev() {
        word = word << 8 | u64::from(*byte);
    }
    word.to_le_bytes()
}

/// The highest tags that a link has received, with their first eight bytes read as a number.
///
/// Most senders use a counter as the tag, in either byte order or as decimal text. A tag that is
/// higher than all earlier ones is unique, which saves the lookup in [`Tags`].
#[derive(Debug, Default)]
pub(crate) struct HighestTags {
    little_endian: u64,
    big_endian: u64,
}

impl HighestTags {
    /// Records a tag. Returns whether it is higher than all earlier ones, in either byte order.
    #[inline]
    pub(crate) fn record(&mut self, tag: &Tag) -> bool {
        let padding_bits = 8 * (8 - tag.len.clamp(1, 8));
        let little_endian = u64::from_le_bytes(tag.words[0]);
        let big_endian = u64::from_be_bytes(tag.words[0]) >> padding_bits;
        let is_highest = little_endian > self.little_endian || big_endian > self.big_endian;

        self.little_endian = self.little_endian.max(little_endian);
        self.big_endian = self.big_endian.max(big_endian);
        is_highest
    }
}

/// Maps the hash of a link and tag to delivery-ids. Uses open addressing with linear probing and no
/// tombstones.
#[derive(Debug, Default)]
pub(crate) struct Tags {
    slots: Vec<Slot>,
    len: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slot {
    Free,
    Used { hash: u32, id: u32 },
}

/// The finalizer of splitmix64. The low bits of the result depend on every bit of `z`.
fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Hashes a link and tag by folded multiplication, which resists a peer that does not know `seed`.
/// Most tags are counters, so two tags may differ in only one bit, at any position.
pub(crate) fn hash(seed: u64, link: u32, tag: &[u8]) -> u32 {
    const K: u64 = 0x9e37_79b9_7f4a_7c15;
    let factor = mix(seed ^ K) | 1;
    let fold = |state: u64, word: u64| {
        let wide = u128::from(state ^ word ^ K) * u128::from(factor);
        (wide >> 64) as u64 ^ wide as u64
    };

    let mut state = fold(seed, u64::from(link) << 32 | tag.len() as u64);
    for chunk in tag.chunks(8) {
        let word = word_at(chunk, 0);
        state = fold(state.rotate_left(23), u64::from_le_bytes(word));
    }
    mix(state) as u32
}

impl Tags {
    /// Returns the mask that wraps an index. The number of slots is a power of two.
    fn mask(&self) -> usize {
        self.slots.len() - 1
    }

    /// Returns the number of tags.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns a delivery-id with this hash for which `same` returns true.
    pub(crate) fn find(&self, hash: u32, mut same: impl FnMut(Serial) -> bool) -> Option<Serial> {
        if self.len == 0 {
            return None;
        }

        let mut at = hash as usize & self.mask();
        while let Slot::Used { hash: held, id } = self.slots[at] {
            if held == hash && same(Serial(id)) {
                return Some(Serial(id));
            }
            at = (at + 1) & self.mask();
        }
        None
    }

    /// Adds a tag that [`Self::find`] did not find.
    pub(crate) fn insert(&mut self, hash: u32, id: Serial) {
        if self.slots.len() < 2 * (self.len + 1) {
            let grown = vec![Slot::Free; (self.slots.len() * 2).max(16)];
            for slot in core::mem::replace(&mut self.slots, grown) {
                if let Slot::Used { hash, id } = slot {
                    self.put(hash, id);
                }
            }
        }

        self.put(hash, id.0);
        self.len += 1;
    }

    fn put(&mut self, hash: u32, id: u32) {
        let mut at = hash as usize & self.mask();
        while self.slots[at] != Slot::Free {
            at = (at + 1) & self.mask();
        }
        self.slots[at] = Slot::Used { hash, id };
    }

    /// Removes the tag of delivery `id`.
    pub(crate) fn remove(&mut self, hash: u32, id: Serial) {
        if self.len == 0 {
            return;
        }

        let mask = self.mask();
        let mut at = hash as usize & mask;
        loop {
            match self.slots[at] {
                Slot::Free => return,
                slot if slot == (Slot::Used { hash, id: id.0 }) => break,
                Slot::Used { .. } => at = (at + 1) & mask,
            }
        }
        self.len -= 1;

        // Later entries shift back into the hole, so that a search can stop at the first free slot.
        let mut hole = at;
        loop {
            at = (at + 1) & mask;
            let Slot::Used { hash, .. } = self.slots[at] else {
                break;
            };
            // An entry may move only if the hole is not before the slot at which its search starts.
            let ideal = hash as usize & mask;
            let distance_from_ideal = at.wrapping_sub(ideal) & mask;
            let distance_from_hole = at.wrapping_sub(hole) & mask;
            if distance_from_ideal >= distance_from_hole {
                self.slots[hole] = self.slots[at];
                hole = at;
            }
        }
        self.slots[hole] = Slot::Free;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeMap;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn agrees_with_a_map(steps in prop::collection::vec((any::<bool>(), 0u32..60), 1..400), narrow in any::<bool>()) {
            // `narrow` makes nearly all hashes collide.
            let hash_of = |key: u32| if narrow { key % 3 + 0xffff_fffd } else { hash(99, 1, &key.to_be_bytes()) };
            let mut tags = Tags::default();
            let mut model = BTreeMap::new();
            for (add, key) in steps {
                let found = tags.find(hash_of(key), |id| id.0 == key);
                prop_assert_eq!(found.is_some(), model.contains_key(&key));
                if add && found.is_none() {
                    tags.insert(hash_of(key), Serial(key));
                    model.insert(key, ());
                } else if !add {
                    tags.remove(hash_of(key), Serial(key));
                    model.remove(&key);
                }
                prop_assert_eq!(tags.len(), model.len());
                for key in model.keys() {
                    prop_assert!(tags.find(hash_of(*key), |id| id.0 == *key).is_some());
                }
            }
        }
    }

    #[test]
    fn a_tag_of_any_length_keeps_its_bytes() {
        let bytes: Vec<u8> = (1..=32).collect();
        for len in 0..=TAG_MAX {
            assert_eq!(Tag::new(&bytes[..len]).bytes(), &bytes[..len]);
        }
    }

    #[test]
    fn a_counter_is_the_highest_tag_and_a_repetition_is_not() {
        let encodings: [fn(u32) -> Tag; 3] = [
            |n| Tag::new(&n.to_be_bytes()),
            |n| Tag::new(&u64::from(n).to_le_bytes()),
            |n| Tag::new(alloc::format!("{n}").as_bytes()),
        ];
        for encode in encodings {
            let mut highest = HighestTags::default();
            for n in 1..2000 {
                assert!(highest.record(&encode(n)));
                assert!(!highest.record(&encode(n.div_ceil(2))));
                assert!(!highest.record(&encode(n)));
            }
        }
    }

    #[test]
    fn counters_spread_whatever_the_seed() {
        for seed in [0, 1, 2, 7, u64::MAX] {
            for tag in [
                |n: u32| n.to_be_bytes(),
                |n: u32| n.to_le_bytes(),
                |n: u32| (n << 16).to_be_bytes(),
            ] {
                let mut cells = [0u32; 1024];
                for n in 0..4096u32 {
                    cells[hash(seed, 3, &tag(n)) as usize % cells.len()] += 1;
                }
                // Four are expected in each cell; by chance a cell with 20 is one in ten million.
                assert!(
                    cells.iter().all(|count| *count < 20),
                    "seed {seed}: {:?}",
                    cells.iter().max()
                );
            }
        }
    }

    #[test]
    fn the_hash_depends_on_seed_link_and_every_byte() {
        let base = hash(1, 2, b"0123456789");
        assert_ne!(base, hash(3, 2, b"0123456789"));
        assert_ne!(base, hash(1, 3, b"0123456789"));
        assert_ne!(base, hash(1, 2, b"0123456780"));
        assert_ne!(base, hash(1, 2, b"012345678"));
        assert_ne!(hash(1, 2, b""), hash(1, 2, b"\0"));
    }
}
