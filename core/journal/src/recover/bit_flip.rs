//! Corrects one flipped bit in the last blocks of the log, which nothing proves to have been
//! confirmed.
//!
//! A torn write leaves whole sectors unchanged. It never leaves a block whose checksums all hold
//! except for one bit. Such a block was therefore written completely, and may have been confirmed.
//! The checksum locates the bit, which is corrected on the disk before anything is built on the
//! block. A flipped bit in a body is left alone: as in any other block, only that entry is lost,
//! when it is read.
//!
//! Must not handle blocks that are known to have been confirmed: damage there fails the start.

use super::scan::{PendingBlock, Scan};
use super::{FoundSegment, UNCONFIRMED_BYTES};
use crate::block::{BlockHeader, HEADER, UNIT};
use crate::bytes_io::crc;
use crate::error::JournalError;
use crate::io::{DiskOp, FileName};
use bytes::Bytes;

/// CRC32C's polynomial, reflected.
pub(crate) const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Finds the bit that makes the checksum match when it is flipped. Bits are counted from the lowest
/// of the first byte.
pub(crate) fn flipped_bit(seed: u32, bytes: &[u8], expected: u32) -> Option<usize> {
    let wrong = crc(seed, bytes) ^ expected;
    // The effect of a flipped bit on the checksum depends only on the number of bits after it.
    let mut effect = POLYNOMIAL;
    for bit in (0..bytes.len() * 8).rev() {
        if effect == wrong {
            return Some(bit);
        }
        effect = (effect >> 1) ^ if effect & 1 == 1 { POLYNOMIAL } else { 0 };
    }
    None
}

fn flip(bytes: &mut [u8], bit: usize) {
    bytes[bit / 8] ^= 1 << (bit % 8);
}

impl Scan<'_, '_> {
    /// Corrects the missing block if it is at this place and intact except for one bit of its
    /// header or metadata. Returns whether it did.
    pub(super) fn correct_flipped_bit(
        &mut self,
        at: usize,
        offset: u64,
    ) -> Result<bool, JournalError> {
        let FoundSegment {
            header: segment,
            size,
            ..
        } = self.segments[at];
        let mut head = self.bytes(at, offset, HEADER as u32)?.to_vec();
        if head.len() < HEADER {
            return Ok(false);
        }

        let is_next = |header: &BlockHeader| {
            header.run == segment.run
                && header.number == self.end.number
                && header.previous == self.end.chain
                && offset + header.padded() <= size
                && u64::from(header.length) <= UNCONFIRMED_BYTES
        };
        let decode = |head: &[u8]| {
            BlockHeader::decode(head, segment.salt)
                .map(|(header, _)| header)
                .filter(is_next)
        };

        // If the header is invalid, try flipping each of its bits.
        let mut bit = None;
        let mut found = decode(&head);
        for candidate in 0..HEADER * 8 {
            if found.is_some() {
                break;
            }
            flip(&mut head, candidate);
            found = decode(&head);
            match found {
                Some(_) => bit = Some(candidate),
                None => flip(&mut head, candidate),
            }
        }
        let Some(header) = found else {
            return Ok(false);
        };

        // The metadata may hold the flipped bit, but only if the header did not.
        let mut meta = self
            .bytes(at, offset + HEADER as u64, header.meta)?
            .to_vec();
        if meta.len() < header.meta as usize {
            return Ok(false);
        }
        if !BlockHeader::meta_matches(&head, &meta, segment.salt) {
            // Bytes 56 to 59 of the header hold the metadata's checksum.
            let expected = u32::from_le_bytes([head[56], head[57], head[58], head[59]]);
            match flipped_bit(segment.salt, &meta, expected) {
                Some(in_meta) if bit.is_none() => {
                    flip(&mut meta, in_meta);
                    bit = Some(HEADER * 8 + in_meta);
                }
                _ => return Ok(false),
            }
        }
        let Some(bit) = bit else { return Ok(false) };

        let block = PendingBlock {
            segment: at,
            offset,
            header,
            meta: Bytes::from(meta),
        };
        if !self.has_intact_bodies(&block)? {
            return Ok(false);
        }

        self.flip_on_disk(FileName::Segment(segment.id), offset, bit)?;
        self.end.corrected.push((segment.id, offset));
        Ok(true)
    }

    /// Flips one bit of the block at `offset`, by rewriting the unit that holds the bit.
    fn flip_on_disk(
        &mut self,
        name: FileName,
        offset: u64,
        bit: usize,
    ) -> Result<(), JournalError> {
        let unit = offset + (bit as u64 / 8) / UNIT * UNIT;
        let mut bytes = self.disk.read(name, unit, UNIT as u32)?.to_vec();
        flip(&mut bytes, bit - (unit - offset) as usize * 8);
        let pieces = vec![Bytes::from(bytes)];
        self.disk.run(DiskOp::Write {
            name,
            offset: unit,
            pieces,
            sync: true,
        })?;

        // The read-ahead buffer still holds the old bytes.
        self.window = super::Window::default();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bit_is_found_wherever_it_is_and_only_if_it_is_one() {
        let bytes: Vec<u8> = (0..300u32).map(|n| ((n * n) >> 3) as u8).collect();
        let sum = crc(9, &bytes);
        assert_eq!(flipped_bit(9, &bytes, sum), None, "nothing is wrong");
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            flip(&mut bad, bit);
            assert_eq!(flipped_bit(9, &bad, sum), Some(bit));
            flip(&mut bad, (bit * 7 + 13) % (bytes.len() * 8));
            assert_eq!(flipped_bit(9, &bad, sum), None, "two are too many");
        }
        // A sector that was never written.
        let mut torn = vec![3; 2048];
        let sum = crc(1, &torn);
        torn[512..1024].fill(0);
        assert_eq!(flipped_bit(1, &torn, sum), None);
        assert_eq!(flipped_bit(1, &[], 5), None);
    }
}
