//! The `HEAD` file: the last block known to be durable, recorded outside the segments
//! (`docs/formats/journal.md`, "HEAD").
//!
//! A log that has lost its end looks like a shorter log. `HEAD` lets recovery tell the two apart.
//! It is written after each flush and synced only at a start, so it can lag after a power cut but
//! never leads. A missing or unreadable `HEAD` proves nothing.

use crate::bytes_io::{Reader, crc, put_u32, put_u64};
use crate::io::{DiskOp, FileName};
use bytes::Bytes;

const MAGIC: &[u8; 8] = b"phHEAD1\n";

/// The position up to which the log is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogHead {
    pub(crate) store: [u8; 16],
    pub(crate) block: u64,
    /// The segment that holds `block`.
    pub(crate) segment: u32,
}

impl LogHead {
    /// Length of the file.
    pub(crate) const BYTES: usize = 40;

    /// The number of the last durable block.
    pub fn block(&self) -> u64 {
        self.block
    }

    /// The unsynced write that records this position. Its failure is harmless.
    pub fn write(&self) -> DiskOp {
        DiskOp::Write {
            name: FileName::Head,
            offset: 0,
            pieces: vec![Bytes::from(self.encode())],
            sync: false,
        }
    }

    /// Returns the content of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(LogHead::BYTES);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&self.store);
        put_u64(&mut out, self.block);
        put_u32(&mut out, self.segment);
        let checksum = crc(0, &out);
        put_u32(&mut out, checksum);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<LogHead> {
        let mut reader = Reader::new(bytes.strip_prefix(MAGIC)?);
        let head = LogHead {
            store: reader.take(16).ok()?.try_into().ok()?,
            block: reader.u64().ok()?,
            segment: reader.u32().ok()?,
        };

        if reader.u32().ok()? != crc(0, &bytes[..LogHead::BYTES - 4]) {
            return None;
        }
        Some(head)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_is_fixed_and_every_flip_or_truncation_is_detected() {
        let head = LogHead {
            store: *b"0123456789abcdef",
            block: 0x0102,
            segment: 7,
        };
        let bytes = head.encode();
        assert_eq!(
            bytes[..36],
            *b"phHEAD1\n0123456789abcdef\x02\x01\0\0\0\0\0\0\x07\0\0\0"
        );
        assert_eq!(bytes[36..], crc32c::crc32c(&bytes[..36]).to_le_bytes());
        assert_eq!(LogHead::decode(&bytes), Some(head));
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                (LogHead::decode(&bad), LogHead::decode(&bytes[..bit / 8])),
                (None, None),
                "bit {bit}"
            );
        }
    }
}
