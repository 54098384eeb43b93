//! A checkpoint's header.

use crate::block::UNIT;
use crate::bytes_io::{Reader, crc, pad_to, put_u32, put_u64};
use crate::index::Place;
use crate::segment::{READS, VERSION};

const MAGIC: &[u8; 8] = b"phCHECKP";
/// The number of header bytes that the CRC covers.
pub(super) const SUMMED: usize = 136;

/// Header flag: the covered block records a graceful shutdown.
const STOPPED: u64 = 1;

/// The position of the log when a checkpoint begins, up to which the checkpoint replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    pub(crate) store: [u8; 16],
    /// The number of the current run.
    pub(crate) run: u32,
    /// The covered block: the last one issued. Recovery replays from the next block on. `chain` is this block's header
    /// CRC.
    pub(crate) block: u64,
    pub(crate) chain: u32,
    /// The position after the covered block. The next block is there, or at the start of the next segment.
    pub(crate) place: Place,
    pub(crate) broker_ms: u64,
    pub(crate) wall_ms: i64,
    /// Whether the covered block records a graceful shutdown.
    pub(crate) stopped: bool,
}

/// A checkpoint's header. It lies within the first sector of the file's first 4 KiB, and is written after everything
/// else is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) moment: Moment,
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
        out.extend_from_slice(&self.moment.store);
        put_u64(&mut out, self.number);
        put_u32(&mut out, self.salt);
        put_u32(&mut out, self.moment.run);
        put_u64(&mut out, self.moment.block);
        put_u64(&mut out, self.seen);
        put_u32(&mut out, self.moment.place.segment);
        put_u32(&mut out, self.moment.place.offset);
        put_u64(&mut out, self.moment.broker_ms);
        put_u64(&mut out, self.moment.wall_ms as u64);
        put_u64(&mut out, self.next_queue);
        put_u64(&mut out, self.length);
        put_u32(&mut out, self.moment.chain);
        put_u32(&mut out, self.sum);
        put_u64(&mut out, if self.moment.stopped { STOPPED } else { 0 });
        put_u64(&mut out, 0);
        put_u64(&mut out, 0);

        debug_assert_eq!(out.len(), SUMMED);
        let sum = crc(0, &out);
        put_u32(&mut out, sum);
        pad_to(&mut out, UNIT as usize);
        out
    }

    /// Decodes a header. Returns `None` if it is corrupt, and its version as the error if that is unsupported.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Result<Header, u32>> {
        let mut r = Reader::new(bytes);
        let magic = r.take(8).ok()?;
        let version = r.u32().ok()?;
        let _reserved = r.u32().ok()?;
        let store = r.take(16).ok()?.try_into().ok()?;
        let number = r.u64().ok()?;
        let salt = r.u32().ok()?;
        let run = r.u32().ok()?;
        let block = r.u64().ok()?;
        let seen = r.u64().ok()?;
        let place = Place {
            segment: r.u32().ok()?,
            offset: r.u32().ok()?,
        };
        let broker_ms = r.u64().ok()?;
        let wall_ms = r.u64().ok()? as i64;
        let next_queue = r.u64().ok()?;
        let length = r.u64().ok()?;
        let chain = r.u32().ok()?;
        let sum = r.u32().ok()?;
        let stopped = r.u64().ok()? & STOPPED != 0;
        let _reserved = r.take(16).ok()?;

        if magic != MAGIC || r.u32().ok()? != crc(0, bytes.get(..SUMMED)?) {
            return None;
        }
        if !READS.contains(&version) {
            return Some(Err(version));
        }

        let moment = Moment {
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
            moment,
            number,
            salt,
            seen,
            next_queue,
            length,
            sum,
        }))
    }
}
