//! A block is what one flush writes: a header, the metadata of all its batches, and then their
//! content unchanged (`docs/formats/journal.md`, "Blocks").

use crate::bytes_io::{Reader, crc};
use bytes::Bytes;

/// The alignment of blocks and segments, which ensures that appending never rewrites a confirmed
/// block.
pub(crate) const UNIT: u64 = 4096;

/// Bytes of a block's header.
pub(crate) const HEADER: usize = 64;

const MAGIC: u32 = u32::from_le_bytes(*b"phBK");

/// A block's header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlockHeader {
    /// The number of the run that wrote the block.
    pub(crate) run: u32,
    /// The block number. Blocks are numbered consecutively from 1 across the whole store.
    pub(crate) number: u64,
    /// Highest block known durable when this one was issued.
    pub(crate) durable: u64,
    /// Broker time, ms.
    pub(crate) broker_ms: u64,
    /// Wall clock, ms since 1970.
    pub(crate) wall_ms: i64,
    /// Bytes of the whole block, without padding.
    pub(crate) length: u32,
    /// Bytes of metadata.
    pub(crate) meta: u32,
    /// The number of batches.
    pub(crate) count: u32,
    /// The header CRC of the previous block, which chains the blocks together.
    pub(crate) previous: u32,
}

impl BlockHeader {
    /// Bytes that the block takes in its segment.
    pub(crate) fn padded(&self) -> u64 {
        padded(u64::from(self.length))
    }

    /// Decodes a header and returns it with its CRC. Returns `None` if the CRC does not match under
    /// `salt`, or the lengths are invalid.
    pub(crate) fn decode(bytes: &[u8], salt: u32) -> Option<(BlockHeader, u32)> {
        let bytes = bytes.get(..HEADER)?;
        let mut reader = Reader::new(bytes);
        if reader.u32().ok()? != MAGIC {
            return None;
        }

        let header = BlockHeader {
            run: reader.u32().ok()?,
            number: reader.u64().ok()?,
            durable: reader.u64().ok()?,
            broker_ms: reader.u64().ok()?,
            wall_ms: reader.u64().ok()? as i64,
            length: reader.u32().ok()?,
            meta: reader.u32().ok()?,
            count: reader.u32().ok()?,
            previous: reader.u32().ok()?,
        };
        let _meta_crc = reader.u32().ok()?;
        let checksum = reader.u32().ok()?;

        let has_valid_lengths = u64::from(header.length) >= HEADER as u64 + u64::from(header.meta)
            && header.meta.is_multiple_of(8);
        if checksum != crc(salt, &bytes[..HEADER - 4]) || !has_valid_lengths {
            return None;
        }
        Some((header, checksum))
    }

    /// Returns whether `meta` matches the metadata CRC in the encoded header `bytes`.
    pub(crate) fn meta_matches(bytes: &[u8], meta: &[u8], salt: u32) -> bool {
        bytes
            .get(56..60)
            .is_some_and(|checksum| checksum == crc(salt, meta).to_le_bytes())
    }
}

/// Returns whether the bytes begin like a block, of any segment.
pub(crate) fn has_magic(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGIC.to_le_bytes())
}

/// Bytes rounded up to whole units.
pub(crate) fn padded(length: u64) -> u64 {
    length.next_multiple_of(UNIT)
}

/// Writes the header to the start of `out`, which holds the metadata from [`HEADER`] on. Returns
/// the header's CRC.
pub(crate) fn finish(out: &mut [u8], header: &BlockHeader, salt: u32) -> u32 {
    let meta_crc = crc(salt, &out[HEADER..]);
    let mut bytes = [0u8; HEADER];
    bytes[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    bytes[4..8].copy_from_slice(&header.run.to_le_bytes());
    bytes[8..16].copy_from_slice(&header.number.to_le_bytes());
    bytes[16..24].copy_from_slice(&header.durable.to_le_bytes());
    bytes[24..32].copy_from_slice(&header.broker_ms.to_le_bytes());
    bytes[32..40].copy_from_slice(&header.wall_ms.to_le_bytes());
    bytes[40..44].copy_from_slice(&header.length.to_le_bytes());
    bytes[44..48].copy_from_slice(&header.meta.to_le_bytes());
    bytes[48..52].copy_from_slice(&header.count.to_le_bytes());
    bytes[52..56].copy_from_slice(&header.previous.to_le_bytes());
    bytes[56..60].copy_from_slice(&meta_crc.to_le_bytes());

    let checksum = crc(salt, &bytes[..60]);
    bytes[60..64].copy_from_slice(&checksum.to_le_bytes());
    out[..HEADER].copy_from_slice(&bytes);
    checksum
}

/// Returns the zeros that pad a block of `length` bytes to a whole unit, so that no page is partly
/// written.
pub(crate) fn padding(length: u64) -> Option<Bytes> {
    match padded(length) - length {
        0 => None,
        missing => Some(crate::bytes_io::zeros(missing as usize)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> (Vec<u8>, BlockHeader) {
        let mut out = vec![0; HEADER];
        out.extend_from_slice(b"metadata");
        let header = BlockHeader {
            run: 3,
            number: 77,
            durable: 75,
            broker_ms: 1234,
            wall_ms: -5,
            length: 100,
            meta: 8,
            count: 2,
            previous: 0xdead_beef,
        };
        (out, header)
    }

    #[test]
    fn a_header_is_read_back_under_its_salt_only() {
        let (mut out, header) = sample();
        let checksum = finish(&mut out, &header, 42);
        assert_eq!(BlockHeader::decode(&out, 42), Some((header, checksum)));
        assert!(BlockHeader::meta_matches(&out, &out[HEADER..], 42));
        assert_eq!(BlockHeader::decode(&out, 43), None);
        assert!(!BlockHeader::meta_matches(&out, &out[HEADER..], 43));
        assert_eq!(BlockHeader::decode(&out[..63], 42), None);
    }

    #[test]
    fn each_flipped_bit_is_noticed() {
        let (mut out, header) = sample();
        finish(&mut out, &header, 42);
        for bit in 0..out.len() * 8 {
            let mut bad = out.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let header_ok = BlockHeader::decode(&bad, 42).is_some();
            let meta_ok = BlockHeader::meta_matches(&bad, &bad[HEADER..], 42);
            assert!(!header_ok || !meta_ok, "bit {bit}");
        }
    }
}
