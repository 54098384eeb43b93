//! Reads and checks the content of messages, for inspections and for the scrub.

use crate::block::UNIT;
use crate::bytes_io::crc;
use crate::index::{Place, Stored};
use crate::io::{BlockingDisk, DiskOp, FileName, IoDone, IoErrorKind};
use crate::large;
use bytes::Bytes;
use packhorse_model::LargeId;

/// Bodies at most this far apart share a read.
const GAP_BYTES: u32 = 16 * 1024;
/// The size of a read of several bodies, and of a part of a large message.
pub(crate) const READ_BYTES: u32 = 1 << 20;

/// Reads part of a file. The result is short if the file is.
pub(crate) type Read<'a> = &'a mut dyn FnMut(FileName, u64, u32) -> Bytes;

/// Reads part of a file. After an error it reads each 4 KiB separately, and returns zeros for those
/// that fail again, with the offset and text of the first failure. A missing file is empty.
pub(crate) fn read_around_errors(
    disk: &mut dyn BlockingDisk,
    name: FileName,
    offset: u64,
    length: u32,
) -> (Bytes, Option<(u64, String)>) {
    let mut read = |offset, length| match disk.run(DiskOp::Read {
        name,
        offset,
        length,
    }) {
        Ok(IoDone::Read(bytes)) => Ok(bytes),
        Err(error) if error.kind != IoErrorKind::NotFound => Err(error),
        _ => Ok(Bytes::new()),
    };
    if let Ok(bytes) = read(offset, length) {
        return (bytes, None);
    }

    let mut bytes = Vec::new();
    let mut failure = None;
    while bytes.len() < length as usize {
        let at = offset + bytes.len() as u64;
        let step = ((UNIT - at % UNIT) as usize).min(length as usize - bytes.len());
        match read(at, step as u32) {
            Ok(part) if part.is_empty() => break,
            Ok(part) => bytes.extend_from_slice(&part),
            Err(error) => {
                failure.get_or_insert((at, error.text));
                bytes.resize(bytes.len() + step, 0);
            }
        }
    }
    (bytes.into(), failure)
}

/// A body to read. Bodies sort by place.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Body {
    place: Place,
    length: u32,
    crc: u32,
    /// The body's position in the caller's list.
    position: usize,
}

/// Calls `visit` with the position in `all` and the bytes of each body, or `None` if it is damaged.
/// Skips large messages.
pub(crate) fn read_bodies(
    read: Read<'_>,
    all: &[Stored],
    mut visit: impl FnMut(usize, Option<Bytes>),
) {
    let bodies = all
        .iter()
        .enumerate()
        .filter_map(|(position, stored)| match *stored {
            Stored::Body { place, length, crc } => Some(Body {
                place,
                length,
                crc,
                position,
            }),
            Stored::Large { .. } => None,
        });
    let mut bodies: Vec<Body> = bodies.collect();
    bodies.sort_unstable();

    let mut rest = &bodies[..];
    while let Some(first) = rest.first() {
        // Extend the read over the bodies that follow closely.
        let start = first.place;
        let mut span = first.length;
        let mut count = 1;
        for Body { place, length, .. } in rest[1..]
            .iter()
            .take_while(|body| body.place.segment == start.segment)
        {
            let from = place.offset - start.offset;
            if from > span.saturating_add(GAP_BYTES)
                || from.saturating_add(*length) > READ_BYTES.max(span)
            {
                break;
            }
            span = span.max(from + length);
            count += 1;
        }

        let bytes = read(FileName::Segment(start.segment), start.offset.into(), span);
        for &Body {
            place,
            length,
            crc: sum,
            position,
        } in &rest[..count]
        {
            let from = if length == 0 {
                0
            } else {
                (place.offset - start.offset) as usize
            };
            let body = bytes
                .get(from..from + length as usize)
                .filter(|body| crc(0, body) == sum);
            visit(position, body.map(|body| bytes.slice_ref(body)));
        }
        rest = &rest[count..];
    }
}

/// The parts of a large message in order; `None` for one that is damaged.
pub(crate) fn large_parts(
    read: Read<'_>,
    id: LargeId,
    length: u64,
) -> impl Iterator<Item = Option<Bytes>> {
    (0..length).step_by(READ_BYTES as usize).map(move |start| {
        let size = (length - start).min(READ_BYTES.into()) as u32;
        let DiskOp::Read {
            name,
            offset,
            length,
        } = large::read_op(id, start, size)
        else {
            unreachable!("it is a read")
        };
        large::extract(id, start, size, read(name, offset, length))
            .filter(|part| part.len() == size as usize)
    })
}

/// The state of the header of a large message's file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LargeHeader {
    Intact,
    /// The content may still be intact, because each unit has its own checksum.
    Damaged,
    /// The file belongs to another store. The checksums of its units do not show that.
    Foreign,
}

impl LargeHeader {
    /// Classifies a file's header. It counts as foreign only if its checksum is valid, because a
    /// different store id could otherwise be damage.
    pub(crate) fn of(bytes: &[u8], id: LargeId, store: &[u8; 16]) -> LargeHeader {
        const STORE: std::ops::Range<usize> = 16..32;
        const CHECKSUMMED_BYTES: usize = 40;
        let is_valid = bytes
            .get(CHECKSUMMED_BYTES..CHECKSUMMED_BYTES + 4)
            .is_some_and(|sum| sum == crc(0, &bytes[..CHECKSUMMED_BYTES]).to_le_bytes());
        if large::is_header_of(id, store, bytes) {
            LargeHeader::Intact
        } else if is_valid && bytes[STORE] != *store {
            LargeHeader::Foreign
        } else {
            LargeHeader::Damaged
        }
    }
}

pub(crate) fn large_header(read: Read<'_>, id: LargeId, store: &[u8; 16]) -> LargeHeader {
    LargeHeader::of(
        &read(FileName::Large(id.0), 0, large::HEADER as u32),
        id,
        store,
    )
}
