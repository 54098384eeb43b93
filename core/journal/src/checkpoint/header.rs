//! A checkpoint's header.

use crate::block::UNIT;
use crate::bytes_io::{Reader, crc, pad_to, put_u32, put_u64};
use crate::index::Place;
use crate::segment::{READS, VERSION};

const MAGIC: &[u8; 8] = b"phCHECKP";
/// The number of header bytes that the CRC covers.
pub(super) const CHECKSUMMED_BYTES: usize = 136;

/// Header flag: the covered block records a graceful shutdown.
const STOPPED: u64 = 1;

/// The position of the log when a checkpoint begins, up to which the checkpoint replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) store: [u8; 16],
    /// The number of the current run.
    pub(crate) run: u32,
    /// The covered block: the last one issued. Recovery replays from the next block on. `chain` is
    /// this block's header CRC.
    pub(crate) block: u64,
    pub(crate) chain: u32,
    /// The position after the covered block. The next block is there, or at the start of the next
    /// segment.
    pub(crate) place: Place,
    pub(crate) broker_ms: u64,
    pub(crate) wall_ms: i64,
    /// Whether the covered block records a graceful shutdown.
    pub(crate) stopped: bool,
}

/// A checkpoint's header. It lies within the first sector of the file's first 4 KiB, and is written
/// after everything else is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) position: LogPosition,
    /// The checkpoint's number. A store numbers its checkpoints consecutively.
    pub(crate) number: u64,
    pub(crate) salt: u32,
    /// The last block that any slice may reflect. It is durable before this header is written.
    pub(crate) seen: u64,
    pub(crate) next_queue: u64,
    /// The total size of all sections, in bytes.
    pub(crate) length: u64,
    /// The last section's checksum, which is chained through all earlier sections.
    pub(crate) sum: u32,
}

impl Header {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(UNIT as usize);
        out.extend_from_slice(MAGIC);
        put_u32(&mut out, VERSION);
        put_u32(&mut out, 0);
        out.extend_from_slice(&self.position.store);
        put_u64(&mut out, self.number);
        put_u32(&mut out, self.salt);
        put_u32(&mut out, self.position.run);
        put_u64(&mut out, self.position.block);
        put_u64(&mut out, self.seen);
        put_u32(&mut out, self.position.place.segment);
        put_u32(&mut out, self.position.place.offset);
        put_u64(&mut out, self.position.broker_ms);
        put_u64(&mut out, self.position.wall_ms as u64);
        put_u64(&mut out, self.next_queue);
        put_u64(&mut out, self.length);
        put_u32(&mut out, self.position.chain);
        put_u32(&mut out, self.sum);
        put_u64(&mut out, if self.position.stopped { STOPPED } else { 0 });
        put_u64(&mut out, 0);
        put_u64(&mut out, 0);

        debug_assert_eq!(out.len(), CHECKSUMMED_BYTES);
        let sum = crc(0, &out);
        put_u32(&mut out, sum);
        pad_to(&mut out, UNIT as usize);
        out
    }

    /// Decodes a header. Returns `None` if it is corrupt, and its version as the error if that is
    /// unsupported.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Result<Header, u32>> {
        let mut reader = Reader::new(bytes);
        let magic = reader.take(8).ok()?;
        let version = reader.u32().ok()?;
        let _reserved = reader.u32().ok()?;
        let store = reader.take(16).ok()?.try_into().ok()?;
        let number = reader.u64().ok()?;
        let salt = reader.u32().ok()?;
        let run = reader.u32().ok()?;
        let block = reader.u64().ok()?;
        let seen = reader.u64().ok()?;
        let place = Place {
            segment: reader.u32().ok()?,
            offset: reader.u32().ok()?,
        };
        let broker_ms = reader.u64().ok()?;
        let wall_ms = reader.u64().ok()? as i64;
        let next_queue = reader.u64().ok()?;
        let length = reader.u64().ok()?;
        let chain = reader.u32().ok()?;
        let sum = reader.u32().ok()?;
        let stopped = reader.u64().ok()? & STOPPED != 0;
        let _reserved = reader.take(16).ok()?;

        if magic != MAGIC || reader.u32().ok()? != crc(0, bytes.get(..CHECKSUMMED_BYTES)?) {
            return None;
        }
        if !READS.contains(&version) {
            return Some(Err(version));
        }

        let position = LogPosition {
            store,
            run,
            block,
            chain,
            place,
            broker_ms,
            wall_ms,
            stopped,
        };
        Some(Ok(Header {
            position,
            number,
            salt,
            seen,
            next_queue,
            length,
            sum,
        }))
    }
}
