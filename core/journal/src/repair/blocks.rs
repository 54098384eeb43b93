//! Finds the readable blocks of a segment, wherever they are.

use super::layout::SegmentFile;
use super::source::Source;
use crate::block::{BlockHeader, HEADER, UNIT, has_magic};
use crate::bytes_io::crc;
use crate::index::Place;
use crate::recover::{POLYNOMIAL, flipped_bit};
use crate::replay_state::ReplayState;
use bytes::Bytes;

const WINDOW_BYTES: u32 = 256 * 1024;
/// The offsets of the two checksums in a block's header.
const META_SUM: usize = 56;
const HEADER_SUM: usize = 60;

/// A block with a valid header.
pub(super) struct Block {
    pub(super) header: BlockHeader,
    /// The header's checksum, which the next block repeats.
    pub(super) sum: u32,
    pub(super) offset: u64,
    /// Where its bodies begin.
    pub(super) content: Place,
    /// `None` if it is damaged.
    pub(super) meta: Option<Bytes>,
    /// One bit of the header or the metadata was wrong.
    pub(super) corrected: bool,
}

/// A cursor over the blocks of a segment, which skips unreadable units.
pub(super) struct Blocks {
    file: SegmentFile,
    salt: u32,
    offset: u64,
    window_start: u64,
    window: Bytes,
}

impl Blocks {
    pub(super) fn new(file: SegmentFile, salt: u32, offset: u64) -> Blocks {
        Blocks {
            file,
            salt,
            offset,
            window_start: 0,
            window: Bytes::new(),
        }
    }

    pub(super) fn next(&mut self, source: &mut Source<'_>) -> Option<Block> {
        while self.offset < self.file.size {
            let block = self.block_at(source, self.offset);
            self.offset += block.as_ref().map_or(UNIT, |block| block.header.padded());
            if block.is_some() {
                return block;
            }
        }
        None
    }

    /// Reads part of the segment through a read-ahead buffer. The result is short at the file's
    /// end.
    fn read(&mut self, source: &mut Source<'_>, offset: u64, length: u32) -> Bytes {
        let length = u64::from(length).min(self.file.size.saturating_sub(offset));
        if offset < self.window_start
            || offset + length > self.window_start + self.window.len() as u64
        {
            self.window_start = offset;
            self.window = source.read(self.file.name, offset, WINDOW_BYTES.max(length as u32));
        }

        let from = (offset - self.window_start) as usize;
        self.window
            .slice(from..self.window.len().min(from + length as usize))
    }

    /// Reads the block at `offset`, and corrects at most one flipped bit in its header or metadata.
    /// A block with an intact header is returned even if its metadata is lost.
    fn block_at(&mut self, source: &mut Source<'_>, offset: u64) -> Option<Block> {
        let mut head: [u8; HEADER] = self.read(source, offset, HEADER as u32)[..]
            .try_into()
            .ok()?;
        let mut corrected = BlockHeader::decode(&head, self.salt).is_none();
        if corrected {
            correct_header(&mut head, self.salt)?;
        }
        let (header, sum) = BlockHeader::decode(&head, self.salt)?;

        let start = offset + HEADER as u64;
        let content = Place {
            segment: self.file.id,
            offset: u32::try_from(start + u64::from(header.meta)).ok()?,
        };
        let stored = self.read(source, start, header.meta);
        let meta = if BlockHeader::meta_matches(&head, &stored, self.salt) {
            Some(stored)
        } else if corrected {
            // At most one bit of a block is corrected.
            return None;
        } else {
            let meta = self.correct_meta(source, &stored, field(&head, META_SUM), content);
            corrected = meta.is_some();
            meta
        };

        Some(Block {
            header,
            sum,
            offset,
            content,
            meta,
            corrected,
        })
    }

    /// Corrects one flipped bit in metadata. Other damage can look like that by chance, so the
    /// result must also parse and match all its bodies.
    fn correct_meta(
        &mut self,
        source: &mut Source<'_>,
        damaged: &[u8],
        sum: u32,
        content: Place,
    ) -> Option<Bytes> {
        let bit = flipped_bit(self.salt, damaged, sum)?;
        let mut meta = damaged.to_vec();
        meta[bit / 8] ^= 1 << (bit % 8);

        for (place, length, checksum) in ReplayState::bodies_of(&meta, content).ok()? {
            let body = self.read(source, place.offset.into(), length);
            if crc(0, &body) != checksum {
                return None;
            }
        }
        Some(meta.into())
    }
}

fn field(head: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]])
}

/// Corrects one flipped bit in a block's header. Returns `None` if that cannot explain the damage.
fn correct_header(head: &mut [u8; HEADER], salt: u32) -> Option<()> {
    let wrong_magic_bits = (field(head, 0) ^ field(b"phBK", 0)).count_ones();
    if wrong_magic_bits > 1 {
        return None;
    }

    let fields = &head[..HEADER_SUM];
    let sum = field(head, HEADER_SUM);
    let difference = crc(salt, fields) ^ sum;
    let bit = if difference.is_power_of_two() {
        // The flipped bit is in the checksum itself.
        HEADER_SUM * 8 + difference.trailing_zeros() as usize
    } else {
        flipped_bit(salt, fields, sum)?
    };
    head[bit / 8] ^= 1 << (bit % 8);
    Some(())
}

/// Recovers the salt of a segment whose header is lost. The salt seeds both checksums of a block,
/// so it can be computed from the checksum of a block's header and verified with the other one.
pub(super) fn find_salt(source: &mut Source<'_>, file: &SegmentFile) -> Option<u32> {
    let mut blocks = Blocks::new(*file, 0, UNIT);
    for offset in (UNIT..file.size).step_by(UNIT as usize) {
        let head = blocks.read(source, offset, HEADER as u32);
        if head.len() != HEADER || !has_magic(&head) {
            continue;
        }

        let salt = seed_of(&head[..HEADER_SUM], field(&head, HEADER_SUM));
        let Some((header, _)) = BlockHeader::decode(&head, salt) else {
            continue;
        };
        let meta = blocks.read(source, offset + HEADER as u64, header.meta);
        if BlockHeader::meta_matches(&head, &meta, salt) {
            return Some(salt);
        }
    }
    None
}

/// Runs CRC32C backwards: returns the seed under which `bytes` have the checksum `sum`.
fn seed_of(bytes: &[u8], sum: u32) -> u32 {
    let mut state = !sum;
    for byte in bytes.iter().rev() {
        for _ in 0..8 {
            state = if state >> 31 == 1 {
                (state ^ POLYNOMIAL) << 1 | 1
            } else {
                state << 1
            };
        }
        state ^= u32::from(*byte);
    }
    !state
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_follows_from_the_checksum() {
        for seed in [0, 1, 0xdead_beef, u32::MAX] {
            assert_eq!(
                seed_of(b"a block header", crc(seed, b"a block header")),
                seed
            );
        }
    }
}
