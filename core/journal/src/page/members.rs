//! The set of sequences that are live in a page.

use super::MAX_ENTRIES;
use crate::bytes_io::{Malformed, Reader, put_u64, put_varint};
use packhorse_model::Sequence;

/// A set that only shrinks. It needs no heap memory while it is a single range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    first: Sequence,
    len: usize,
    /// A sparse bitmap: `sequence / 64` and the bits of that word, ascending and never 0. Empty for
    /// a single range.
    words: Box<[(u64, u64)]>,
}

/// The bits of a word that lie in an inclusive range, which must overlap the word.
fn mask(word: u64, first: Sequence, last: Sequence) -> u64 {
    let low = first.saturating_sub(word * 64);
    let high = (last - word * 64).min(63);
    (u64::MAX << low) & (u64::MAX >> (63 - high))
}

impl Members {
    /// The set of these ascending sequences.
    pub(crate) fn new(sequences: impl Iterator<Item = Sequence>) -> Members {
        let mut words: Vec<(u64, u64)> = Vec::new();
        for sequence in sequences {
            match words.last_mut() {
                Some((word, bits)) if *word == sequence / 64 => *bits |= 1 << (sequence % 64),
                _ => words.push((sequence / 64, 1 << (sequence % 64))),
            }
        }
        Members::from_words(words)
    }

    /// Builds the set from a sparse bitmap: pairs of `sequence / 64` and the bits of that word,
    /// ascending. The bitmap is dropped if the members form a single range.
    fn from_words(mut words: Vec<(u64, u64)>) -> Members {
        words.retain(|(_, bits)| *bits != 0);
        let Some(&(word, bits)) = words.first() else {
            return Members::default();
        };

        let len = words
            .iter()
            .map(|(_, bits)| bits.count_ones() as usize)
            .sum();
        let mut members = Members {
            first: word * 64 + u64::from(bits.trailing_zeros()),
            len,
            words: words.into(),
        };

        let is_single_range = members.last() - members.first == len as u64 - 1;
        if is_single_range {
            members.words = Box::default();
        }
        members
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn has_gaps(&self) -> bool {
        !self.words.is_empty()
    }

    pub(crate) fn first(&self) -> Sequence {
        self.first
    }

    pub(crate) fn last(&self) -> Sequence {
        match self.words.last() {
            Some((word, bits)) => word * 64 + u64::from(bits.ilog2()),
            None => self.first + (self.len as u64).saturating_sub(1),
        }
    }

    /// The lowest member at or above `from`.
    pub(crate) fn next(&self, from: Sequence) -> Option<Sequence> {
        if !self.has_gaps() {
            if self.is_empty() || from > self.last() {
                return None;
            }
            return Some(from.max(self.first));
        }

        let start = self.words.partition_point(|(word, _)| *word < from / 64);
        for &(word, bits) in &self.words[start..] {
            let bits = bits & mask(word, from, Sequence::MAX);
            if bits != 0 {
                return Some(word * 64 + u64::from(bits.trailing_zeros()));
            }
        }
        None
    }

    pub(crate) fn contains(&self, sequence: Sequence) -> bool {
        self.next(sequence) == Some(sequence)
    }

    /// Returns whether a member lies in this inclusive range.
    pub(crate) fn intersects(&self, first: Sequence, last: Sequence) -> bool {
        self.next(first).is_some_and(|next| next <= last)
    }

    /// Removes an inclusive range. Returns whether it held a member.
    pub(crate) fn remove(&mut self, first: Sequence, last: Sequence) -> bool {
        if !self.intersects(first, last) {
            return false;
        }

        if !self.has_gaps() {
            let end = self.last();
            // Removing a prefix, as a consumer does, leaves a single range.
            if first <= self.first {
                self.first = last.saturating_add(1);
                self.len = end.saturating_sub(last) as usize;
                return true;
            }

            // Any other removal may leave a gap, so convert the range to a bitmap.
            self.words = (self.first / 64..=end / 64)
                .map(|word| (word, mask(word, self.first, end)))
                .collect();
        }

        let mut words = std::mem::take(&mut self.words).into_vec();
        for (word, bits) in words
            .iter_mut()
            .filter(|(word, _)| (first / 64..=last / 64).contains(word))
        {
            *bits &= !mask(*word, first, last);
        }
        *self = Members::from_words(words);
        true
    }

    /// The members as maximal inclusive ranges, ascending.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (Sequence, Sequence)> {
        // Take the runs of set bits out of each word, lowest first. A word without bits has 64
        // trailing zeros, so `checked_shr` ends it.
        let runs = self.words.iter().flat_map(|&(word, mut bits)| {
            std::iter::from_fn(move || {
                let low = bits.trailing_zeros();
                let length = bits.checked_shr(low)?.trailing_ones();
                let first = word * 64 + u64::from(low);
                let last = word * 64 + u64::from(low + length - 1);
                bits &= !mask(word, first, last);
                Some((first, last))
            })
        });

        let single = if self.has_gaps() || self.is_empty() {
            None
        } else {
            Some((self.first, self.last()))
        };

        // Join the runs that continue in the next word.
        let mut runs = runs.chain(single).peekable();
        std::iter::from_fn(move || {
            let (first, mut last) = runs.next()?;
            while let Some((_, end)) = runs.next_if(|&(start, _)| start - 1 == last) {
                last = end;
            }
            Some((first, last))
        })
    }

    /// Writes the number of bitmap words, and then the words. A single range has no words, and is
    /// written as its first sequence and its length instead.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.words.len() as u64);
        if !self.has_gaps() {
            put_varint(out, self.first);
            put_varint(out, self.len as u64);
            return;
        }

        // Each word is preceded by the number of empty words that were skipped before it.
        let mut next = 0;
        for &(word, bits) in &self.words {
            put_varint(out, word - next);
            put_u64(out, bits);
            next = word + 1;
        }
    }

    /// Reads what [`Members::put`] wrote. An empty set is malformed.
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Members, Malformed> {
        let mut words = Vec::new();
        let mut next = 0;
        for _ in 0..reader.varint()? {
            let word = reader
                .varint()?
                .checked_add(next)
                .filter(|word| *word < u64::MAX / 64)
                .ok_or(Malformed)?;
            words.push((word, reader.u64()?));
            next = word + 1;
        }

        let members = if words.is_empty() {
            Members {
                first: reader.varint()?,
                len: reader.varint32()? as usize,
                words: Box::default(),
            }
        } else {
            Members::from_words(words)
        };
        let fits = (1..=MAX_ENTRIES).contains(&members.len)
            && members.first.checked_add(members.len as u64).is_some();
        if fits { Ok(members) } else { Err(Malformed) }
    }
}
