//! The encoding of one chunk of a list's index (`docs/formats/retention.md`).

use packhorse_model::{Sequence, SortedMap};
use packhorse_queue::Section;

/// The most messages that a lookup returns.
pub(super) const MAX_HITS: usize = 1000;
/// Only an id that very many messages share makes a chunk longer than this.
const USUAL_POSTINGS: usize = 32_768;

const VERSION: u8 = 1;
/// In place of a position's difference from the previous one, says that the position follows.
const FAR: i16 = i16::MIN;

/// Says that a message has an id with this hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Posting {
    pub(super) hash: u32,
    pub(super) position: Position,
}

/// A message's sequence number, followed by one bit for its section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position(u64);

impl Position {
    pub(super) fn new(section: Section, sequence: Sequence) -> Position {
        Position(sequence << 1 | section as u64)
    }

    pub(super) fn section(self) -> Section {
        Section::ALL[(self.0 & 1) as usize]
    }

    pub(super) fn sequence(self) -> Sequence {
        self.0 >> 1
    }
}

pub(super) fn encode(mut postings: Vec<Posting>) -> Vec<u8> {
    if postings.len() > USUAL_POSTINGS {
        drop_unreachable(&mut postings);
    }

    let mut out = Vec::with_capacity(16 + 6 * postings.len());
    out.push(VERSION);
    let mut previous = 0;
    for Posting { hash, position } in postings {
        let difference = position.0.wrapping_sub(previous).cast_signed();
        let difference = i16::try_from(difference).unwrap_or(FAR);
        out.extend_from_slice(&hash.to_be_bytes());
        out.extend_from_slice(&difference.to_be_bytes());
        if difference == FAR {
            out.extend_from_slice(&position.0.to_be_bytes());
        }
        previous = position.0;
    }
    out
}

/// Keeps only so many of the last postings of each hash that a lookup can tell that there are more
/// than it returns.
fn drop_unreachable(postings: &mut Vec<Posting>) {
    let mut remaining = SortedMap::<u32, usize>::new();
    for posting in postings.iter() {
        *remaining.entry(posting.hash).or_default() += 1;
    }

    postings.retain(|posting| {
        let count = remaining.entry(posting.hash).or_default();
        *count -= 1;
        *count < 4 * MAX_HITS
    });
}

/// Passes each posting to `visit`. Returns `None` if the chunk is malformed.
pub(super) fn decode(chunk: &[u8], mut visit: impl FnMut(Posting)) -> Option<()> {
    let mut rest = chunk.strip_prefix(&[VERSION])?;
    let mut position = 0u64;
    while !rest.is_empty() {
        let hash = u32::from_be_bytes(take(&mut rest)?);
        position = match i16::from_be_bytes(take(&mut rest)?) {
            FAR => u64::from_be_bytes(take(&mut rest)?),
            difference => position.wrapping_add_signed(difference.into()),
        };
        visit(Posting {
            hash,
            position: Position(position),
        });
    }
    Some(())
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (bytes, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*bytes)
}
